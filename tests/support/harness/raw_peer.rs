//! A client of the RPC port that can send anything, with or without TLS.

use crate::free_address;
use ed25519_dalek::SigningKey;
use hmac::{Hmac, KeyInit, Mac};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::sign;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned,
};
use sha2::Sha256;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

const WIRE_VERSION: u8 = 12;

/// The format version of the frames after the hello. A new cluster rejects peers without it.
const NEWEST_VERSION: u8 = 13;

/// What comes before the 32 bytes of an Ed25519 key (RFC 8410).
const PUBLIC_KEY_PREFIX: &str = "302a300506032b6570032100";
const PRIVATE_KEY_PREFIX: &str = "302e020100300506032b657004220420";

/// Nodes disconnect a silent peer long before this timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A connection without TLS.
pub fn connect(addr: SocketAddr) -> TcpStream {
    let tcp = TcpStream::connect(addr).expect("the port is open");
    tcp.set_read_timeout(Some(TIMEOUT)).expect("it is a socket");
    tcp
}

/// Whether the node closes the connection. Anything that it sends first is ignored.
pub fn is_let_go(stream: &mut impl Read) -> bool {
    let mut said = [0; 4096];
    loop {
        match stream.read(&mut said) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => {
                return !matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                );
            }
        }
    }
}

/// A TLS session with a node.
pub struct RawPeer {
    pub stream: StreamOwned<ClientConnection, TcpStream>,
}

impl RawPeer {
    /// Connects with a key derived from a number.
    pub fn connect(addr: SocketAddr, number: u8) -> RawPeer {
        RawPeer::try_connect(addr, number).expect("nodes speak TLS with anybody")
    }

    /// Connects to a node that may be down.
    pub fn try_connect(addr: SocketAddr, number: u8) -> io::Result<RawPeer> {
        let seed = [number; 32];
        let der = |prefix: &str, key: &[u8]| {
            [&hex::decode(prefix).expect("hex digits")[..], key].concat()
        };
        let shown = der(
            PUBLIC_KEY_PREFIX,
            SigningKey::from_bytes(&seed).verifying_key().as_bytes(),
        );
        let key = PrivatePkcs8KeyDer::from(der(PRIVATE_KEY_PREFIX, &seed));
        let key = sign::any_eddsa_type(&key).expect("an Ed25519 key");
        let certified = CertifiedKey::new(vec![CertificateDer::from(shown)], key);
        let config =
            ClientConfig::builder_with_provider(Arc::new(troupe_transport::crypto::provider()))
                .with_protocol_versions(&[&TLS13])
                .expect("the provider knows TLS 1.3")
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyNode))
                .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                    Arc::new(certified),
                )));
        let name = ServerName::try_from("node.invalid").expect("a name");
        let mut session = ClientConnection::new(Arc::new(config), name).expect("a session");
        let mut tcp = TcpStream::connect(addr)?;
        tcp.set_read_timeout(Some(TIMEOUT))?;
        while session.is_handshaking() {
            session.complete_io(&mut tcp)?;
        }
        Ok(RawPeer {
            stream: StreamOwned::new(session, tcp),
        })
    }

    /// Sends the hello of a node that knows the secret.
    pub fn greet(&mut self, secret: &[u8; 32], cluster: Option<[u8; 32]>) {
        let label = b"EXPORTER-troupe-rpc-secret";
        let session = self
            .stream
            .conn
            .export_keying_material([0; 32], label, None)
            .expect("a session");
        let mut proof = Hmac::<Sha256>::new_from_slice(secret).expect("a key of any length");
        proof.update(b"troupe rpc dialer");
        proof.update(&session);
        let mut hello = vec![0, WIRE_VERSION, NEWEST_VERSION];
        hello.extend_from_slice(&proof.finalize().into_bytes());
        match cluster {
            Some(cluster) => hello.extend([&[1][..], &cluster].concat()),
            None => hello.push(0),
        }
        // First start, new process, a link for requests, its address, no duplicate
        // reported, one secret, no format version, no counts of pings, no port.
        let addr = free_address().to_string();
        hello.extend([
            1,
            9,
            0,
            0,
            1,
            u8::try_from(addr.len()).expect("it is short"),
        ]);
        hello.extend_from_slice(addr.as_bytes());
        hello.extend([0, 0, 0, 0, 0]);
        self.send_frame(WIRE_VERSION, &hello);
    }

    /// Sends a frame with this content.
    pub fn say(&mut self, message: &[u8]) {
        self.send_frame(NEWEST_VERSION, message);
    }

    fn send_frame(&mut self, version: u8, message: &[u8]) {
        let length = u32::try_from(message.len() + 1).expect("a short frame");
        self.write(&[&length.to_be_bytes()[..], &[version], message].concat());
    }

    /// Sends these bytes. The node may have disconnected already.
    pub fn write(&mut self, bytes: &[u8]) {
        let _ = self
            .stream
            .write_all(bytes)
            .and_then(|()| self.stream.flush());
    }

    /// The content of the next frame; `None` once the connection has ended.
    pub fn hear(&mut self) -> Option<Vec<u8>> {
        let mut prefix = [0; 5];
        self.stream.read_exact(&mut prefix).ok()?;
        let length = u32::from_be_bytes(prefix[..4].try_into().ok()?) as usize;
        let mut message = vec![0; length - 1];
        self.stream.read_exact(&mut message).ok()?;
        Some(message)
    }
}

/// Accepts any node's certificate.
#[derive(Debug)]
struct AnyNode;

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        unreachable!("only TLS 1.3 is offered")
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
