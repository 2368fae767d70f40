//! TLS 1.3 between nodes. Each side presents a raw Ed25519 public key (RFC 7250), which is its node
//! id, and proves that it has the secret key. There are no certificates, as nothing but the key
//! would be read from them.

use super::TcpError;
use crate::hello::ConnectionSide;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::{cipher_suite, kx_group, sign};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ConnectionCommon, DigitallySignedStruct, DistinguishedName,
    Error, PeerIncompatible, ServerConfig, SideData, SignatureScheme,
};
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use troupe_base::ids::NodeId;

/// The DER bytes that precede the key in `SubjectPublicKeyInfo { algorithm: id-Ed25519,
/// subjectPublicKey: 32 bytes }` (RFC 8410, section 4).
const PUBLIC_KEY_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

/// The DER bytes that precede the key in `PrivateKeyInfo { version: 0, algorithm: id-Ed25519,
/// privateKey: 32 bytes }` (RFC 8410, section 7).
const PRIVATE_KEY_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The label for exporting the TLS keying material over which a node proves that it knows
/// `rpc_secret`.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-troupe-rpc-secret";

/// This node's TLS configuration for outgoing and incoming connections.
#[derive(Clone)]
pub(super) struct Tls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl Tls {
    /// Creates the TLS configuration for the node whose public key is `node` and whose secret key
    /// is `key`.
    pub(super) fn new(node: NodeId, key: &[u8; 32]) -> Result<Tls, TcpError> {
        let mut provider = crate::crypto::provider();
        // AES-128 is faster than AES-256, and no weaker than the other keys used here.
        provider.cipher_suites = vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ];
        // Offer only one key exchange group, because the client chooses the group and an attacker
        // would choose the most expensive.
        provider.kx_groups = vec![kx_group::X25519];
        let provider = Arc::new(provider);

        let key = PrivatePkcs8KeyDer::from([PRIVATE_KEY_PREFIX.as_slice(), key].concat());
        let key = sign::any_eddsa_type(&key).map_err(|_| TcpError::Key)?;
        let presented = CertificateDer::from([PUBLIC_KEY_PREFIX.as_slice(), &node.0].concat());
        let certified = Arc::new(CertifiedKey::new(vec![presented], key));
        let verifier = Arc::new(AnyNode(Arc::clone(&provider)));

        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                Arc::clone(&certified),
            )));
        client.resumption = Resumption::disabled();
        client.enable_sni = false;

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(certified)));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        Ok(Tls {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
        })
    }

    /// Performs the TLS handshake. Returns the stream, the peer's node id, and the exported keying
    /// material over which both sides prove that they know `rpc_secret`.
    pub(super) async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        side: ConnectionSide,
        tcp: S,
    ) -> io::Result<(TlsStream<S>, NodeId, [u8; 32])> {
        match side {
            ConnectionSide::Dialer => {
                // The name is not checked: a node is identified by its key.
                let name = ServerName::try_from("node.invalid").map_err(io::Error::other)?;
                let mut stream = self.connector.connect(name, tcp).await?;
                // The link limits the size of its own writes. The default buffer limit would split
                // each write into several system calls.
                stream.get_mut().1.set_buffer_limit(None);
                let (node, session) = peer_identity(stream.get_ref().1)?;
                Ok((TlsStream::Client(stream), node, session))
            }
            ConnectionSide::Listener => {
                let mut stream = self.acceptor.accept(tcp).await?;
                stream.get_mut().1.set_buffer_limit(None);
                let (node, session) = peer_identity(stream.get_ref().1)?;
                Ok((TlsStream::Server(stream), node, session))
            }
        }
    }
}

fn peer_identity<D, S>(session: &D) -> io::Result<(NodeId, [u8; 32])>
where
    D: Deref<Target = ConnectionCommon<S>>,
    S: SideData,
{
    let presented = session.peer_certificates().and_then(<[_]>::first);
    let node = presented
        .and_then(node_of)
        .ok_or_else(|| io::Error::other("the peer presented no key"))?;
    let export = session
        .export_keying_material([0; 32], EXPORTER_LABEL, None)
        .map_err(io::Error::other)?;
    Ok((node, export))
}

fn node_of(presented: &CertificateDer<'_>) -> Option<NodeId> {
    let key = presented.as_ref().strip_prefix(&PUBLIC_KEY_PREFIX)?;
    key.try_into().ok().map(NodeId)
}

/// A TLS verifier that accepts any peer that proves ownership of its Ed25519 key. Whether the node
/// is admitted is decided afterwards, from its hello.
#[derive(Debug)]
struct AnyNode(Arc<CryptoProvider>);

impl AnyNode {
    fn is_node(presented: &CertificateDer<'_>) -> Result<(), Error> {
        node_of(presented)
            .map(|_| ())
            .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
    }

    fn verify(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(presented.as_ref());
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
    }
}

/// The error for a TLS 1.2 signature, which is never accepted because only TLS 1.3 is offered.
const TLS12: Error = Error::PeerIncompatible(PeerIncompatible::ServerDoesNotSupportTls12Or13);

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        AnyNode::is_node(end_entity).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(TLS12)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for AnyNode {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        AnyNode::is_node(end_entity).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(TLS12)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
