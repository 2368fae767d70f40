//! TLS: trusted certificates and protocol negotiation.

use std::error::Error as _;
use std::sync::Arc;

use k2v_client::{Bucket, Error, InvalidArgument, K2vClient, RetryPolicy, TlsFailure};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::PrivateKeyDer;
use tokio_rustls::TlsAcceptor;

use crate::server::{BUCKET, KEY, REGION, SECRET, Server};

/// A server for `127.0.0.1` that offers these protocols, and its certificate as PEM.
async fn start(protocols: &[&[u8]]) -> (Server, String) {
    start_as("127.0.0.1", IsCa::NoCa, protocols).await
}

async fn start_as(name: &str, is_ca: IsCa, protocols: &[&[u8]]) -> (Server, String) {
    let signing_key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = is_ca;
    let cert = params.self_signed(&signing_key).unwrap();

    let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
    // These are the groups of a node.
    let provider = Arc::new(CryptoProvider {
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        ..troupe_transport::crypto::provider()
    });
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)
        .unwrap();
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    (
        Server::start_tls(TlsAcceptor::from(Arc::new(config))).await,
        cert.pem(),
    )
}

fn bucket(server: &Server, trusted: &str) -> Bucket {
    server
        .builder()
        .root_certificates_pem(trusted)
        .build()
        .unwrap()
        .bucket(BUCKET)
}

async fn check_version(protocols: &[&[u8]], expected: http::Version) {
    let (server, certificate) = start(protocols).await;
    let bucket = bucket(&server, &certificate);
    bucket.insert_item("a/b", "s", "v", None).await.unwrap();
    assert_eq!(
        bucket.read_item("a/b", "s").await.unwrap().values,
        ["v".into()]
    );
    assert!(
        server
            .arrived()
            .iter()
            .all(|arrived| arrived.version == expected)
    );
}

#[tokio::test]
async fn the_server_chooses_the_http_version() {
    check_version(&[b"h2", b"http/1.1"], http::Version::HTTP_2).await;
    check_version(&[b"http/1.1"], http::Version::HTTP_11).await;
    check_version(&[], http::Version::HTTP_11).await;
}

#[tokio::test]
async fn a_handshake_with_a_node_needs_no_second_attempt() {
    let (server, certificate) = start(&[]).await;
    let bucket = bucket(&server, &certificate);
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    assert_eq!(server.repeated_handshakes(), 0);
}

#[tokio::test]
async fn an_unknown_certificate_is_not_trusted_and_nothing_is_sent() {
    let (server, _) = start(&[]).await;
    let (_, other_certificate) = start(&[]).await;
    let error = bucket(&server, &other_certificate)
        .read_item("p", "s")
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Tls { .. }), "{error:?}");
    assert!(error.source().is_some());
    assert!(server.arrived().is_empty());
}

#[tokio::test]
async fn a_trusted_certificate_that_cannot_serve_is_refused_with_its_flaw() {
    let authority = IsCa::Ca(BasicConstraints::Unconstrained);
    for (name, is_ca, flaw) in [
        ("127.0.0.1", authority, TlsFailure::AuthorityAsServer),
        ("elsewhere", IsCa::NoCa, TlsFailure::WrongName),
    ] {
        let (server, certificate) = start_as(name, is_ca, &[]).await;
        let read = bucket(&server, &certificate).read_item("p", "s").await;
        assert!(
            matches!(read, Err(Error::Tls { reason, .. }) if reason == flaw),
            "{read:?}"
        );
    }
}

#[tokio::test]
async fn a_server_without_tls_is_a_tls_error() {
    let server = Server::start().await;
    let (_, certificate) = start(&[]).await;
    let endpoint = server.endpoint().replace("http://", "https://");
    let client = K2vClient::builder(REGION, endpoint, KEY, SECRET)
        .root_certificates_pem(certificate)
        .retry(RetryPolicy::none())
        .build()
        .unwrap();
    let error = client.read_item(BUCKET, "p", "s").await.unwrap_err();
    assert!(matches!(error, Error::Tls { .. }), "{error:?}");
}

#[test]
fn an_invalid_certificate_is_refused_when_building() {
    let builder = |pem: &str| {
        let builder = K2vClient::builder(REGION, "https://localhost", KEY, SECRET);
        builder.root_certificates_pem(pem).build().err()
    };
    for pem in [
        "",
        "no pem",
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    ] {
        let refused = builder(pem);
        assert!(
            matches!(
                refused,
                Some(Error::InvalidArgument(InvalidArgument::NoCertificate))
            ),
            "{pem:?}: {refused:?}"
        );
    }
    let broken = builder("-----BEGIN CERTIFICATE-----\n???\n-----END CERTIFICATE-----\n").unwrap();
    assert!(
        matches!(broken, Error::InvalidArgument(InvalidArgument::Pem(_))),
        "{broken:?}"
    );
    assert!(
        std::error::Error::source(&broken).is_some(),
        "it says what is wrong with the text"
    );
}
