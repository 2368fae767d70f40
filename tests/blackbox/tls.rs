//! Tests TLS on a node's ports: with the client library, during certificate changes, and with
//! clients that never finish the handshake.

use crate::remote::Workstation;
use k2v_client::K2vClient;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::symlink;
use std::sync::Arc;
use troupe_harness::tls::{Signed, Tls, call, client_config, connect};
use troupe_harness::{
    BUCKET, Client, Config, Connection, Home, KEY, Node, PROVISIONED, Request, Response, bystander,
    check_error, flood, free_address, wait_for_text, wait_until,
};

fn get(connection: &mut Tls, path: &str) -> Response {
    try_get(connection, path).unwrap()
}

fn try_get(connection: &mut Tls, path: &str) -> io::Result<Response> {
    call(
        connection,
        &Request::new("GET", path, "").with("host", "node"),
    )
}

pub(crate) struct Secure {
    pub(crate) node: Node,
    pub(crate) k2v: SocketAddr,
    pub(crate) admin: SocketAddr,
}

impl Secure {
    pub(crate) fn start(signed: &Signed, extra: &str) -> Secure {
        let home = Home::new();
        let admin = free_address();
        let files = signed.install(home.path());
        let config = Config::new(1).ending_with(&format!(
            "{files}[admin]\napi_bind_addr = \"{admin}\"\n{files}{extra}"
        ));
        let mut node = Node::server_unawaited(home, &config, PROVISIONED, &[]);
        node.process()
            .wait_for(|| connect(config.k2v, signed).is_ok());
        Secure {
            node,
            k2v: config.k2v,
            admin,
        }
    }

    /// Builds and signs requests. It cannot send them, as it speaks no TLS.
    pub(crate) fn client(&self) -> Client {
        self.node.client()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.node.pid()
    }

    /// The value of one of the node's metrics.
    pub(crate) fn gauge(&self, signed: &Signed, name: &str) -> u64 {
        get(&mut connect(self.admin, signed).unwrap(), "/metrics")
            .expect(200)
            .metric(name)
    }

    /// Makes the node reload its certificates, and waits until it logs the result.
    fn reload(&self, result: &str) {
        let said = || self.node.log().matches(result).count();
        let before = said();
        self.node.signal("HUP");
        wait_until("each port logs the result", || {
            if said() >= before + 2 {
                Ok(())
            } else {
                Err(self.node.log())
            }
        });
    }
}

#[test]
fn commands_verify_the_admin_port_and_metrics_follow_its_certificate() {
    let signed = Signed::valid_until(2999);
    let secure = Secure::start(&signed, "admin_token = \"token\"\n");
    let endpoint = format!("https://{}", secure.admin);
    let mut remote = Workstation {
        home: Home::new(),
        endpoint,
        token: "token".to_owned(),
    };
    let renewed = Signed::valid_until(3000);
    remote.home.write("ca.pem", &signed.authority);
    remote.home.write("other.pem", &renewed.authority);
    remote.check("bucket list --ca-file ca.pem", 0, BUCKET);
    remote.check(
        "bucket list --ca-file other.pem",
        3,
        "invalid peer certificate",
    );
    remote.endpoint = format!("http://{}", secure.admin);
    remote.check("bucket list --ca-file ca.pem", 2, "needs an https endpoint");

    let expiry = "troupe_certificate_expiry_timestamp_seconds{port=\"admin\"}";
    assert_eq!(secure.gauge(&signed, expiry), 32_503_593_600);
    renewed.install(secure.node.home.path());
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
    let client = client
        .root_certificates_pem(signed.authority.clone())
        .build()
        .unwrap();
    let bucket = client.bucket(BUCKET);
    bucket.insert_item("pk", "sk", "value", None).await.unwrap();
    assert_eq!(
        bucket.read_item("pk", "sk").await.unwrap().values,
        ["value".into()]
    );
    let unauthenticated_client = K2vClient::builder("garage", &endpoint, key_id, secret);
    let unauthenticated_client = unauthenticated_client
        .root_certificates_pem(Signed::new().authority)
        .build()
        .unwrap();
    assert!(
        unauthenticated_client
            .bucket(BUCKET)
            .read_item("pk", "sk")
            .await
            .is_err()
    );
}

#[test]
fn a_new_certificate_is_taken_while_connections_go_on_and_a_bad_one_is_not() {
    let old = Signed::new();
    let new = Signed::new();
    let secure = Secure::start(&old, "");
    let mut open = connect(secure.admin, &old).unwrap();
    get(&mut open, "/livez").expect(200);

    new.install(secure.node.home.path());
    secure.reload("is in use from now on");
    get(&mut connect(secure.admin, &new).unwrap(), "/livez").expect(200);
    assert!(
        connect(secure.k2v, &old).is_err(),
        "the old authority did not sign the new certificate"
    );
    get(&mut open, "/livez").expect(200);

    // The key of another certificate, no certificate at all, and a malformed intermediate.
    let junk = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let with_junk = format!("{}{junk}", new.certificate);
    for certificate in [old.certificate.as_str(), "garbage", &with_junk] {
        secure.node.home.write("cert.pem", certificate);
        secure.reload("the previous certificate stays in use");
        get(&mut connect(secure.admin, &new).unwrap(), "/livez").expect(200);
    }
    // A file that is only half written.
    let half = &new.certificate[..new.certificate.len() / 2];
    secure.node.home.write("cert.pem", half);
    secure.reload("the previous certificate stays in use");
    for text in [
        "cert.pem: the file is incomplete",
        "of the chain is malformed",
        "key.pem: the private key does not match the certificate",
        "Install a complete, valid certificate",
    ] {
        wait_for_text(text, || secure.node.log());
    }
    // One that has expired, with its key.
    Signed::valid_until(2020).install(secure.node.home.path());
    secure.reload("the previous certificate stays in use");
    assert!(
        secure.node.log().contains("2020-12-31T00:00:00Z"),
        "{}",
        secure.node.log()
    );
    get(&mut connect(secure.admin, &new).unwrap(), "/livez").expect(200);
    get(&mut open, "/livez").expect(200);
}

#[test]
fn a_changed_certificate_is_used_without_a_signal_as_soon_as_its_key_is_there() {
    let first = Signed::new();
    let secure = Secure::start(&first, "");
    let home = secure.node.home.path();
    let wait_until_used = |signed: &Signed| {
        for port in [secure.k2v, secure.admin] {
            wait_until("the port uses the certificate", || {
                connect(port, signed)
                    .map(drop)
                    .map_err(|_| secure.node.log())
            });
        }
    };
    let install = |name: &str| {
        let signed = Signed::new();
        fs::create_dir(home.join(name)).unwrap();
        signed.install(&home.join(name));
        signed
    };
    let link = |name: &str, target: &str| {
        symlink(target, home.join("link")).unwrap();
        fs::rename(home.join("link"), home.join(name)).unwrap();
    };
    let second = install("second");
    let third = install("third");
    link("data", "second");

    // The certificate is replaced before its key.
    link("cert.pem", "data/cert.pem");
    wait_for_text("has changed, but cannot be used yet", || secure.node.log());
    wait_until_used(&first);
    link("key.pem", "data/key.pem");
    wait_until_used(&second);

    // Kubernetes replaces only the link to the directory, and the files may be older than that.
    link("data", "third");
    wait_until_used(&third);
}

#[test]
fn plaintext_http_is_refused_with_the_advice_to_use_https() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "");
    let client = secure.client();
    let put = client.sign(client.put_request("pk", "sk", None, vec![1; 10_000]));
    let requests = [put.to_bytes(), put.with("expect", "100-continue").head()];

    for port in [secure.k2v, secure.admin] {
        for request in &requests {
            let mut connection = Connection::open_at(port).unwrap();
            connection.send(request).unwrap();
            let answer = connection.receive().unwrap();
            assert!(check_error(&answer, 400, "InvalidRequest").contains("use https://"));
        }
    }
}

#[test]
fn unfinished_handshakes_are_shed_for_clients() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "[troupe]\nconnections_max = 2\n");
    let mut idle: Vec<TcpStream> = (0..8)
        .map(|_| TcpStream::connect(secure.k2v).unwrap())
        .collect();
    // The beginning of a handshake, and bytes that are not TLS.
    idle[0]
        .write_all(&[0x16, 0x03, 0x01, 0x02, 0x00, 0x01])
        .unwrap();
    idle[1]
        .write_all(b"GET / HTTP/1.1\r\nhost: node\r\n\r\n")
        .unwrap();
    for _ in 0..4 {
        // The node may accept an idle connection after a client that connected later, and then
        // sheds that client.
        let serves =
            || connect(secure.k2v, &signed).and_then(|mut client| try_get(&mut client, "/"));
        let answer =
            (0..=idle.len()).find_map(|_| serves().ok().filter(|answer| !answer.is_unapplied()));
        answer
            .expect("there are not more idle ones than that")
            .expect(403);
    }
}

/// The first byte of a TLS record that continues a handshake, and of one that refuses it.
const HANDSHAKE_RECORD: u8 = 0x16;
const ALERT_RECORD: u8 = 0x15;

fn begin_handshake(config: ClientConfig, addr: SocketAddr) -> (ClientConnection, Vec<u8>) {
    let mut session = ClientConnection::new(Arc::new(config), addr.ip().into()).unwrap();
    let mut hello = Vec::new();
    session.write_tls(&mut hello).unwrap();
    (session, hello)
}

fn first_byte(tcp: &TcpStream) -> u8 {
    let mut first = [0];
    tcp.peek(&mut first).unwrap();
    first[0]
}

#[test]
fn replayed_hellos_get_nothing_dearer_than_p256_and_leave_tenants_served() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "");
    let [x25519, p256, p384] =
        [kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1].map(|group| {
            let provider = Arc::new(CryptoProvider {
                kx_groups: vec![group],
                ..troupe_transport::crypto::provider()
            });
            let config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap();
            begin_handshake(
                config
                    .with_root_certificates(RootCertStore::empty())
                    .with_no_client_auth(),
                secure.k2v,
            )
            .1
        });
    for addr in [secure.k2v, secure.admin] {
        let answers =
            [&x25519, &p256, &p384].map(|hello| first_byte(&flood::send(addr, hello, 1)[0]));
        assert_eq!(answers, [HANDSHAKE_RECORD, HANDSHAKE_RECORD, ALERT_RECORD]);
    }
    let client = secure.client();
    let mut open = connect(secure.k2v, &signed).unwrap();
    let index = client.credentials.sign(client.request("GET", None, &[]));
    let read = || drop(call(&mut open, &index).unwrap().expect(200));
    bystander::calling_during("replayed hellos", read, || {
        for _ in 0..4 {
            let replayed = flood::send(secure.k2v, &p256, 25);
            call(&mut connect(secure.k2v, &signed).unwrap(), &index)
                .unwrap()
                .expect(200);
            assert!(
                replayed
                    .iter()
                    .all(|tcp| first_byte(tcp) == HANDSHAKE_RECORD)
            );
        }
    });
}

#[test]
fn the_handshake_of_a_distant_client_outlasts_younger_connections_that_send_nothing() {
    let signed = Signed::new();
    let secure = Secure::start(
        &signed,
        "[troupe]\nconnections_max = 16\nhttp_workers = 1\n",
    );
    let (session, hello) = begin_handshake(client_config(&signed, &[]), secure.k2v);
    let distant = flood::send(secure.k2v, &hello, 1).remove(0);
    assert_eq!(first_byte(&distant), HANDSHAKE_RECORD);
    let mut silent = flood::send(secure.k2v, b"", 48);
    assert_eq!(silent[16].read(&mut [0]).unwrap(), 0);
    get(
        &mut Tls::new(rustls::StreamOwned::new(session, distant)),
        "/",
    )
    .expect(403);
}
