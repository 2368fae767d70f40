//! Creates certificates, and TLS clients that trust them.

use crate::{Request, Response};
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fs::{self, Permissions};
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A private certificate authority, and a certificate that it signed for 127.0.0.1.
pub struct Signed {
    pub authority: String,
    pub certificate: String,
    key: String,
}

impl Signed {
    pub fn new() -> Signed {
        Signed::valid_until(4000)
    }

    /// A certificate that expires at the end of `year`.
    pub fn valid_until(year: i32) -> Signed {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate().unwrap();
        let authority = params.self_signed(&authority_key).unwrap().pem();
        let key = KeyPair::generate().unwrap();
        let issuer = Issuer::new(params, authority_key);
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 12, 31);
        let certificate = params.signed_by(&key, &issuer).unwrap().pem();
        Signed {
            authority,
            certificate,
            key: key.serialize_pem(),
        }
    }

    /// Writes both files into `folder`. Returns the lines of a configuration that name them.
    pub fn install(&self, folder: &Path) -> String {
        let certificate = folder.join("cert.pem");
        let key = folder.join("key.pem");
        fs::write(&certificate, &self.certificate).unwrap();
        fs::write(&key, &self.key).unwrap();
        fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        format!("tls_cert_file = {certificate:?}\ntls_key_file = {key:?}\n")
    }
}

pub type Tls = BufReader<StreamOwned<ClientConnection, TcpStream>>;

/// Trusts the authority, and offers these protocols.
pub fn client_config(signed: &Signed, protocols: &[&[u8]]) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(signed.authority.as_bytes()).unwrap())
        .unwrap();
    let mut config =
        ClientConfig::builder_with_provider(Arc::new(troupe_transport::crypto::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    config
}

/// Opens an HTTP/1.1 connection.
pub fn connect(addr: SocketAddr, signed: &Signed) -> io::Result<Tls> {
    handshake(TcpStream::connect(addr)?, signed, b"http/1.1")
}

pub fn handshake(tcp: TcpStream, signed: &Signed, protocol: &[u8]) -> io::Result<Tls> {
    let config = Arc::new(client_config(signed, &[protocol]));
    tcp.set_read_timeout(Some(Duration::from_secs(60)))?;
    tcp.set_nodelay(true)?;
    let mut stream = StreamOwned::new(
        ClientConnection::new(config, Ipv4Addr::LOCALHOST.into()).unwrap(),
        tcp,
    );
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    assert_eq!(stream.conn.alpn_protocol(), Some(protocol));
    Ok(BufReader::new(stream))
}

pub fn call(connection: &mut Tls, request: &Request) -> io::Result<Response> {
    connection.get_mut().write_all(&request.to_bytes())?;
    Response::read(connection, false)
}
