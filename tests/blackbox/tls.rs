//! Ports that speak TLS: for the client library, while certificates change, and towards those who only knock.

use crate::harness::node::{Process, free_address};
use crate::harness::{Home, Node, Request, Response};
use crate::remote::Workstation;
use k2v_client::K2vClient;
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fs::{self, Permissions};
use std::io::{self, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) const KEY: &str =
    "GK31c2f218a2e44f485b94239e:b892c0665f0ada8a4755dae98baa3b133590e11dae3bcc1f9d769d67f16c3835";

/// An authority of its own, and what it signed for 127.0.0.1.
pub(crate) struct Signed {
    authority: String,
    certificate: String,
    key: String,
}

impl Signed {
    pub(crate) fn new() -> Signed {
        Signed::valid_until(4000)
    }

    /// Until the end of a year.
    fn valid_until(year: i32) -> Signed {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate().unwrap();
        let authority = params.self_signed(&authority_key).unwrap().pem();
        let key = KeyPair::generate().unwrap();
        let issuer = Issuer::new(params, authority_key);
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 12, 31);
        let certificate = params.signed_by(&key, &issuer).unwrap().pem();
        Signed { authority, certificate, key: key.serialize_pem() }
    }

    /// Puts both files in their places.
    fn install(&self, home: &Home) {
        home.write("cert.pem", &self.certificate);
        let key = home.write("key.pem", &self.key);
        fs::set_permissions(key, Permissions::from_mode(0o600)).unwrap();
    }
}

type Tls = BufReader<StreamOwned<ClientConnection, TcpStream>>;

/// Trusts the authority, and offers these protocols.
pub(crate) fn client_config(signed: &Signed, protocols: &[&[u8]]) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(signed.authority.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    config
}

fn connect(addr: SocketAddr, signed: &Signed) -> io::Result<Tls> {
    let config = client_config(signed, &[b"http/1.1"]);
    let name = ServerName::from(addr.ip());
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let mut stream = StreamOwned::new(connection, stream);
    stream.flush()?;
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    assert_eq!(stream.conn.alpn_protocol(), Some(b"http/1.1".as_slice()));
    Ok(BufReader::new(stream))
}

fn get(connection: &mut Tls, path: &str) -> Response {
    try_get(connection, path).unwrap()
}

fn try_get(connection: &mut Tls, path: &str) -> io::Result<Response> {
    connection.get_mut().write_all(&Request::new("GET", path, "").with("host", "node").to_bytes())?;
    Response::read(connection, false)
}

pub(crate) struct Secure {
    pub(crate) process: Process,
    home: Home,
    pub(crate) k2v: SocketAddr,
    admin: SocketAddr,
}

impl Secure {
    pub(crate) fn start(signed: &Signed, extra: &str) -> Secure {
        let (home, k2v, admin) = (Home::new(), free_address(), free_address());
        signed.install(&home);
        let path = |name: &str| home.path().join(name).display().to_string();
        let files =
            format!("tls_cert_file = \"{}\"\ntls_key_file = \"{}\"\n", path("cert.pem"), path("key.pem"));
        let config = format!(
            "metadata_dir = \"{}\"\nreplication_factor = 1\nrpc_bind_addr = \"{}\"\n\
             [k2v_api]\napi_bind_addr = \"{k2v}\"\n{files}[admin]\napi_bind_addr = \"{admin}\"\n{files}{extra}",
            path("meta"),
            free_address(),
        );
        let arguments = ["--single-node", "--default-bucket", "first", "--default-key", KEY];
        let answers = || connect(k2v, signed).is_ok();
        let process = Node::server_process(&home, &config, &arguments, &[], answers);
        Secure { process, home, k2v, admin }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// One of its numbers.
    pub(crate) fn gauge(&self, signed: &Signed, name: &str) -> u64 {
        let metrics = get(&mut connect(self.admin, signed).unwrap(), "/metrics").expect(200);
        let line = metrics.text().lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap().parse().unwrap()
    }

    /// Has the node read its certificates again, and waits until it says what came of it.
    fn reload(&self, outcome: &str) {
        let said = || self.process.log().matches(outcome).count();
        let before = said();
        let script = format!("kill -HUP {}", self.process.id());
        assert!(std::process::Command::new("sh").args(["-c", &script]).status().unwrap().success());
        let deadline = Instant::now() + Duration::from_secs(30);
        // One line for each port.
        while said() < before + 2 {
            assert!(Instant::now() < deadline, "{}", self.process.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

#[test]
fn commands_verify_the_admin_port_and_metrics_follow_its_certificate() {
    let signed = Signed::valid_until(2999);
    let secure = Secure::start(&signed, "admin_token = \"token\"\n");
    let endpoint = format!("https://{}", secure.admin);
    let mut remote = Workstation { home: Home::new(), endpoint, token: "token".to_owned() };
    let renewed = Signed::valid_until(3000);
    remote.home.write("ca.pem", &signed.authority);
    remote.home.write("other.pem", &renewed.authority);
    remote.check("bucket list --ca-file ca.pem", 0, "first");
    remote.check("bucket list --ca-file other.pem", 3, "invalid peer certificate");
    remote.endpoint = format!("http://{}", secure.admin);
    remote.check("bucket list --ca-file ca.pem", 2, "needs an https endpoint");

    let expiry = "troupe_certificate_expiry_timestamp_seconds{port=\"admin\"}";
    assert_eq!(secure.gauge(&signed, expiry), 32_503_593_600);
    renewed.install(&secure.home);
    secure.reload("is in use from now on");
    assert_eq!(secure.gauge(&renewed, expiry), 32_535_129_600);
}

#[tokio::test]
async fn the_client_library_speaks_https_with_an_authority_of_its_own() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "");
    let (key_id, secret) = KEY.split_once(':').unwrap();
    let endpoint = format!("https://{}", secure.k2v);
    let client = K2vClient::builder("garage", &endpoint, key_id, secret);
    let client = client.root_certificates_pem(signed.authority.clone()).build().unwrap();
    let bucket = client.bucket("first");
    bucket.insert_item("pk", "sk", "value", None).await.unwrap();
    assert_eq!(bucket.read_item("pk", "sk").await.unwrap().values, ["value".into()]);
    let stranger = K2vClient::builder("garage", &endpoint, key_id, secret);
    let stranger = stranger.root_certificates_pem(Signed::new().authority).build().unwrap();
    assert!(stranger.bucket("first").read_item("pk", "sk").await.is_err());
}

#[test]
fn a_new_certificate_is_taken_while_connections_go_on_and_a_bad_one_is_not() {
    let (old, new) = (Signed::new(), Signed::new());
    let secure = Secure::start(&old, "");
    let mut open = connect(secure.admin, &old).unwrap();
    get(&mut open, "/livez").expect(200);

    new.install(&secure.home);
    secure.reload("is in use from now on");
    get(&mut connect(secure.admin, &new).unwrap(), "/livez").expect(200);
    assert!(connect(secure.k2v, &old).is_err(), "the old authority did not sign the new certificate");
    get(&mut open, "/livez").expect(200);

    // The key of another certificate, and no certificate at all.
    for certificate in [old.certificate.as_str(), "garbage"] {
        secure.home.write("cert.pem", certificate);
        secure.reload("the certificate before stays in use");
        get(&mut connect(secure.admin, &new).unwrap(), "/livez").expect(200);
    }
    // One that has expired, with its key.
    Signed::valid_until(2020).install(&secure.home);
    secure.reload("the certificate before stays in use");
    assert!(secure.process.log().contains("2020-12-31T00:00:00Z"), "{}", secure.process.log());
    get(&mut connect(secure.admin, &new).unwrap(), "/livez").expect(200);
    get(&mut open, "/livez").expect(200);
}

#[test]
fn whoever_never_finishes_a_handshake_makes_room_for_clients() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "[troupe]\nconnections_max = 2\n");
    let mut idle: Vec<TcpStream> = (0..8).map(|_| TcpStream::connect(secure.k2v).unwrap()).collect();
    // The beginning of a handshake, and what is none.
    idle[0].write_all(&[0x16, 0x03, 0x01, 0x02, 0x00, 0x01]).unwrap();
    idle[1].write_all(b"GET / HTTP/1.1\r\nhost: node\r\n\r\n").unwrap();
    for _ in 0..4 {
        // The node may hear of an idle one later than of a client that came after it, and then has the client make room.
        let serves = || connect(secure.k2v, &signed).and_then(|mut client| try_get(&mut client, "/"));
        let answer = (0..=idle.len()).find_map(|_| serves().ok());
        answer.expect("there are not more idle ones than that").expect(403);
    }
}
