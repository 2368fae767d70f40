//! Peers that violate the protocol.

use super::*;
use crate::frame::{self, Head, Read};
use crate::hello::{ConnectionSide, Goodbye, Hello};
use crate::{PeerService, Refusal, UnknownResult};
use buffers::{Incoming, Unsent};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use std::future::poll_fn;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsStream;
use troupe_base::format::{FormatRange, SUPPORTED};
use troupe_base::limits::{FRAME_BYTES_MAX, HANDSHAKE_MS_MAX};

const VERSION: u8 = SUPPORTED.oldest.0;

/// A timeout that no expected event reaches.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Records every request and answers it.
struct Recorder(mpsc::UnboundedSender<NodeId>);

impl PeerService for Recorder {
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        // The test may have dropped the receiver.
        let _ = self.0.send(from);
        ready(Ok(body)).boxed()
    }

    fn on_tell(&self, from: NodeId, _: Bytes) {
        let _ = self.0.send(from);
    }

    fn link(&self, _: NodeId, _: bool) {}
}

/// The node under test.
struct NodeUnderTest {
    tcp: Arc<Tcp>,
    addr: String,
    served: mpsc::UnboundedReceiver<NodeId>,
}

fn identity(number: u8) -> (NodeId, [u8; 32]) {
    let key = [number; 32];
    (
        NodeId(
            ed25519_dalek::SigningKey::from_bytes(&key)
                .verifying_key()
                .to_bytes(),
        ),
        key,
    )
}

fn secret() -> RpcSecret {
    RpcSecret::new([9; 32])
}

impl NodeUnderTest {
    fn start() -> NodeUnderTest {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let (node, key) = identity(1);
        let options = TcpOptions {
            node,
            key,
            secret: secret(),
            cluster: None,
            boot: 1,
            run: 1,
            public_addr: None,
            timeouts: LinkTimeouts::default(),
            disk: Arc::new(DiskState::default),
            peers: Vec::new(),
            remembered: Vec::new(),
            removed: BTreeSet::new(),
            ping_counts: Vec::new(),
        };
        let tcp = Tcp::new(options, listener).unwrap();
        let (recorder, served) = mpsc::unbounded_channel();
        let recorder = Arc::new(Recorder(recorder));
        let services = Services::default().with(Subsystem::Merge, recorder.clone());
        tcp.start(services.with(Subsystem::Membership, recorder))
            .unwrap();
        NodeUnderTest { tcp, addr, served }
    }

    /// Checks that a well-behaved peer is served, which also shows that earlier connections were
    /// processed.
    async fn is_well(&self) {
        let mut peer = RawPeer::linked(self, 7).await;
        peer.send(&[(request(), b"fine")]).await;
        peer.receive_until(|head| *head == Head::Answer { id: 1 })
            .await;
        peer.send(&[(Head::Goodbye(Goodbye::Stopping), b"")]).await;
        peer.is_cut_off().await;
    }
}

fn request() -> Head {
    Head::Request {
        id: 1,
        deadline_ms: 1000,
        subsystem: Subsystem::Merge as u8,
        origin: RequestOrigin::default(),
    }
}

/// A client that has completed TLS.
struct RawPeer {
    stream: TlsStream<TcpStream>,
    session: [u8; 32],
    incoming: Incoming,
    /// The process id in its hello.
    run: u64,
}

impl RawPeer {
    async fn connect(target: &NodeUnderTest, number: u8) -> RawPeer {
        let (node, key) = identity(number);
        let tls = Tls::new(node, &key).unwrap();
        let tcp = TcpStream::connect(&target.addr).await.unwrap();
        let (stream, peer, session) = tls.handshake(ConnectionSide::Dialer, tcp).await.unwrap();
        assert_eq!(peer, identity(1).0);
        RawPeer {
            stream,
            session,
            incoming: Incoming::default(),
            run: 2,
        }
    }

    fn hello(&self) -> Hello {
        Hello {
            build: SUPPORTED,
            format: None,
            proof: secret().prove(ConnectionSide::Dialer, &self.session),
            cluster: None,
            boot: 1,
            run: self.run,
            uptime_us: 0,
            link: Link::Request,
            public_addr: None,
            duplicate: None,
            previous_proof: None,
            port: 0,
            ping_counts: Vec::new(),
        }
    }

    async fn linked(target: &NodeUnderTest, number: u8) -> RawPeer {
        let mut client = RawPeer::connect(target, number).await;
        let hello = client.hello();
        client.send(&[(Head::Hello(Box::new(hello)), b"")]).await;
        client
            .receive_until(|head| matches!(head, Head::Hello(_)))
            .await;
        client
    }

    async fn send(&mut self, frames: &[(Head, &[u8])]) {
        let mut bytes = Vec::new();
        frames
            .iter()
            .for_each(|(head, body)| frame::write(&mut bytes, VERSION, head, body));
        self.send_bytes(&bytes).await;
    }

    async fn send_bytes(&mut self, bytes: &[u8]) {
        let mut unsent = Unsent::default();
        unsent.next().extend_from_slice(bytes);
        // The node may have closed the connection already.
        let _ = poll_fn(|cx| unsent.poll_write(&mut self.stream, cx)).await;
    }

    /// The next frame's head; `None` at the end of the connection.
    async fn receive(&mut self) -> Option<Head> {
        loop {
            if let Ok(Read::Frame(frame)) = frame::read(self.incoming.bytes()) {
                let head = frame.head;
                let bytes = frame.bytes;
                self.incoming.take(bytes);
                return Some(head);
            }
            let read = tokio::time::timeout(
                TIMEOUT,
                poll_fn(|cx| self.incoming.poll_read(&mut self.stream, cx)),
            );
            match read.await.expect("it is answered or cut off in time") {
                Ok(1..) => {}
                Ok(0) | Err(_) => return None,
            }
        }
    }

    async fn receive_until(&mut self, is_it: impl Fn(&Head) -> bool) {
        while !is_it(&self.receive().await.expect("it comes before the end")) {}
    }

    async fn is_cut_off(&mut self) {
        while self.receive().await.is_some() {}
    }
}

#[tokio::test]
async fn what_is_sent_without_a_proof_is_never_served() {
    let mut target = NodeUnderTest::start();
    let mut client = RawPeer::connect(&target, 2).await;
    client
        .send(&[(request(), b"x"), (Head::Tell { subsystem: 3 }, b"x")])
        .await;
    client.is_cut_off().await;

    let mut client = RawPeer::connect(&target, 2).await;
    let wrong = Hello {
        proof: [0; 32],
        ..client.hello()
    };
    client
        .send(&[(Head::Hello(Box::new(wrong)), b""), (request(), b"x")])
        .await;
    assert_eq!(
        client.receive().await,
        Some(Head::Goodbye(Goodbye::RpcSecretMismatch))
    );
    client.is_cut_off().await;

    // The proof of another session, as an eavesdropper would replay it.
    let other = RawPeer::connect(&target, 2).await;
    let mut client = RawPeer::connect(&target, 2).await;
    client
        .send(&[
            (Head::Hello(Box::new(other.hello())), b""),
            (request(), b"x"),
        ])
        .await;
    assert_eq!(
        client.receive().await,
        Some(Head::Goodbye(Goodbye::RpcSecretMismatch))
    );
    client.is_cut_off().await;

    target.is_well().await;
    assert_eq!(target.served.recv().await, Some(identity(7).0));
    assert!(target.served.try_recv().is_err(), "nobody else was served");
}

#[tokio::test]
async fn a_client_without_tls_is_disconnected() {
    let target = NodeUnderTest::start();
    for garbage in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        &[0; 4096],
        &[0x16, 0x03, 0x01, 0xff, 0xff, 0x01],
    ] {
        let tcp = TcpStream::connect(&target.addr).await.unwrap();
        tcp.try_write(garbage).unwrap();
        let mut stream = tcp;
        let mut incoming = Incoming::default();
        let ended = async {
            while matches!(
                poll_fn(|cx| incoming.poll_read(&mut stream, cx)).await,
                Ok(1..)
            ) {
                incoming.take(incoming.bytes().len());
            }
        };
        tokio::time::timeout(TIMEOUT, ended)
            .await
            .expect("it is cut off");
    }
    target.is_well().await;
}

#[tokio::test]
async fn a_hello_that_never_comes_is_not_waited_for() {
    let target = NodeUnderTest::start();
    let mut client = RawPeer::connect(&target, 2).await;
    let begun = clock::monotonic_now();
    // Half a frame.
    client.send_bytes(&[0, 0, 0]).await;
    client.is_cut_off().await;
    let waited = begun.elapsed();
    assert!(
        waited < Duration::from_millis(2 * HANDSHAKE_MS_MAX),
        "{waited:?}"
    );
}

#[tokio::test]
async fn a_peer_that_breaks_the_rules_loses_its_link_and_nothing_else() {
    let target = NodeUnderTest::start();
    let too_long = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_be_bytes();
    let mut format_version_mismatch = Vec::new();
    frame::write(
        &mut format_version_mismatch,
        SUPPORTED.newest.0 + 1,
        &request(),
        b"x",
    );
    let mut nested = Vec::new();
    frame::write(
        &mut nested,
        VERSION,
        &Head::Piece { is_last: true },
        &frame::head_bytes(&Head::Piece { is_last: true }),
    );
    for bytes in [
        &too_long[..],
        &[0xff; 9],
        &[0, 0, 0, 0],
        &[0, 0, 0, 2, VERSION, 2],
        &format_version_mismatch,
        &nested,
    ] {
        let mut peer = RawPeer::linked(&target, 2).await;
        peer.send_bytes(bytes).await;
        peer.is_cut_off().await;
    }
    let mut peer = RawPeer::linked(&target, 2).await;
    let again = peer.hello();
    peer.send(&[(Head::Hello(Box::new(again)), b"")]).await;
    peer.is_cut_off().await;
    target.is_well().await;
}

#[tokio::test]
async fn a_peer_that_falls_silent_loses_its_link() {
    let target = NodeUnderTest::start();
    let mut peer = RawPeer::linked(&target, 2).await;
    let waiting = target.tcp.request(
        identity(2).0,
        Link::Request,
        Subsystem::Merge,
        Bytes::new(),
        TIMEOUT,
    );
    assert_eq!(waiting.await, Err(UnknownResult::LinkLost.into()));
    peer.is_cut_off().await;
}

#[tokio::test]
async fn a_node_that_stops_says_goodbye_and_executes_nothing_afterwards() {
    let mut target = NodeUnderTest::start();
    let mut peer = RawPeer::linked(&target, 2).await;
    peer.send(&[(request(), b"before")]).await;
    peer.receive_until(|head| *head == Head::Answer { id: 1 })
        .await;
    let leave = async {
        peer.receive_until(|head| *head == Head::Goodbye(Goodbye::Stopping))
            .await;
        peer.send(&[(request(), b"after")]).await;
        peer.is_cut_off().await;
    };
    tokio::join!(target.tcp.stop(), leave);
    assert_eq!(
        std::iter::from_fn(|| target.served.try_recv().ok()).count(),
        1
    );
}

#[tokio::test]
async fn a_request_that_crosses_the_goodbye_of_a_stopping_peer_is_refused_and_not_unknown() {
    let target = NodeUnderTest::start();
    let mut peer = RawPeer::linked(&target, 2).await;
    let waiting = target.tcp.request(
        identity(2).0,
        Link::Request,
        Subsystem::Merge,
        Bytes::new(),
        TIMEOUT,
    );
    peer.receive_until(|head| matches!(head, Head::Request { .. }))
        .await;
    peer.send(&[(Head::Goodbye(Goodbye::Stopping), b"")]).await;
    assert_eq!(waiting.await, Err(Refusal::Stopping.into()));
}

#[tokio::test]
async fn what_a_newer_version_sends_is_refused_and_the_link_stays() {
    let target = NodeUnderTest::start();
    let mut peer = RawPeer::connect(&target, 2).await;
    let newer = Hello {
        build: FormatRange {
            oldest: SUPPORTED.oldest,
            ..SUPPORTED.next()
        },
        ..peer.hello()
    };
    peer.send(&[(Head::Hello(Box::new(newer)), b"a field of a later version")])
        .await;
    peer.receive_until(|head| matches!(head, Head::Hello(_)))
        .await;
    peer.send_bytes(&[0, 0, 0, 4, VERSION, 100, 1, 2]).await;
    peer.receive_until(|head| *head == Head::NotUnderstood { kind: 100 })
        .await;
    peer.send(&[(
        Head::Request {
            id: 5,
            deadline_ms: 1000,
            subsystem: 77,
            origin: RequestOrigin::default(),
        },
        b"",
    )])
    .await;
    peer.receive_until(|head| {
        *head
            == Head::Refused {
                id: 5,
                refusal: Refusal::NotServed,
            }
    })
    .await;

    let mut newest = RawPeer::connect(&target, 3).await;
    let hello = Hello {
        build: SUPPORTED.next().next(),
        ..newest.hello()
    };
    newest.send(&[(Head::Hello(Box::new(hello)), b"")]).await;
    assert!(matches!(
        newest.receive().await,
        Some(Head::Goodbye(Goodbye::FormatVersionMismatch(_)))
    ));
}

#[tokio::test]
async fn nothing_of_an_old_link_is_served_once_a_newer_one_is_up() {
    let mut target = NodeUnderTest::start();
    let mut old = RawPeer::linked(&target, 2).await;
    let mut new = RawPeer::linked(&target, 2).await;
    old.send(&[(request(), b"late")]).await;
    old.is_cut_off().await;
    new.send(&[(request(), b"x")]).await;
    new.receive_until(|head| *head == Head::Answer { id: 1 })
        .await;
    assert_eq!(target.served.recv().await, Some(identity(2).0));
    assert!(
        target.served.try_recv().is_err(),
        "only one of the two was served"
    );
}

/// Regression: the redundant link was closed after two seconds, with the forwarded transactions
/// that it carried.
#[tokio::test]
async fn the_redundant_one_of_two_crossed_links_stays_until_its_requests_are_answered() {
    let target = NodeUnderTest::start();
    // The link that the smaller id has dialed is kept.
    let number = (2..)
        .find(|number| identity(*number).0 > identity(1).0)
        .unwrap();
    let (node, key) = identity(number);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    target
        .tcp
        .learn(node, &listener.local_addr().unwrap().to_string());
    let (tcp, _) = listener.accept().await.unwrap();
    let tls = Tls::new(node, &key).unwrap();
    let (stream, _, session) = tls.handshake(ConnectionSide::Listener, tcp).await.unwrap();
    let mut kept = RawPeer {
        stream,
        session,
        incoming: Incoming::default(),
        run: 2,
    };
    kept.receive_until(|head| matches!(head, Head::Hello(_)))
        .await;

    let mut redundant = RawPeer::linked(&target, number).await;
    let waiting = target
        .tcp
        .request(node, Link::Request, Subsystem::Merge, Bytes::new(), TIMEOUT);
    let id = loop {
        if let Head::Request { id, .. } = redundant.receive().await.unwrap() {
            break id;
        }
    };
    let hello = Hello {
        proof: secret().prove(ConnectionSide::Listener, &session),
        ..kept.hello()
    };
    kept.send(&[(Head::Hello(Box::new(hello)), b"")]).await;
    let refused = Head::Refused {
        id: 1,
        refusal: Refusal::Stopping,
    };
    loop {
        let head = redundant.receive().await.expect("the link stays");
        if head == refused {
            break;
        }
        if matches!(head, Head::Ping { .. }) {
            redundant.send(&[(request(), b"")]).await;
        }
    }
    redundant.send(&[(Head::Answer { id }, b"late")]).await;
    assert_eq!(waiting.await, Ok("late".into()));
    redundant
        .receive_until(|head| *head == Head::Goodbye(Goodbye::Stopping))
        .await;
}

/// A machine loses power and returns before its old connection has timed out.
#[tokio::test]
async fn an_unresponsive_process_is_replaced_by_the_next_one() {
    let mut target = NodeUnderTest::start();
    let old = RawPeer::linked(&target, 2).await;
    let mut new = RawPeer::connect(&target, 2).await;
    new.run = 3;
    let hello = new.hello();
    new.send(&[(Head::Hello(Box::new(hello)), b"")]).await;
    // It must prove that it is running, as its hello may be old.
    new.receive_until(|head| matches!(head, Head::Ping { .. }))
        .await;
    new.send(&[(
        Head::Pong {
            sent_us: 0,
            pings: 1,
        },
        b"",
    )])
    .await;
    new.receive_until(|head| matches!(head, Head::Hello(hello) if hello.duplicate.is_none()))
        .await;
    new.send(&[(request(), b"x")]).await;
    new.receive_until(|head| *head == Head::Answer { id: 1 })
        .await;
    assert_eq!(target.served.recv().await, Some(identity(2).0));
    assert_eq!(target.tcp.duplicates(), []);
    drop(old);
}

#[tokio::test]
async fn a_hello_of_a_dead_process_displaces_no_link() {
    let target = NodeUnderTest::start();
    let mut present = RawPeer::linked(&target, 2).await;
    let mut late = RawPeer::connect(&target, 2).await;
    late.run = 3;
    let hello = Hello {
        uptime_us: 1_000_000,
        ..late.hello()
    };
    late.send(&[(Head::Hello(Box::new(hello)), b"")]).await;
    late.receive_until(|head| matches!(head, Head::Ping { .. }))
        .await;
    drop(late);
    present.send(&[(request(), b"x")]).await;
    present
        .receive_until(|head| *head == Head::Answer { id: 1 })
        .await;
    assert_eq!(target.tcp.duplicates(), []);
}

#[tokio::test]
async fn a_node_that_is_behind_its_own_pongs_serves_nothing_and_ends_its_links() {
    let mut target = NodeUnderTest::start();
    let mut bystander = RawPeer::linked(&target, 3).await;
    let mut peer = RawPeer::linked(&target, 2).await;
    let condition = crate::NodeCondition::default();
    peer.send(&[(
        Head::Ping {
            sent_us: 7,
            cluster: None,
            condition,
        },
        b"",
    )])
    .await;
    peer.receive_until(|head| {
        *head
            == Head::Pong {
                sent_us: 7,
                pings: 1,
            }
    })
    .await;
    let hello = |peer: &RawPeer, pings| {
        Head::Hello(Box::new(Hello {
            ping_counts: vec![PingCount { run: 1, pings }],
            ..peer.hello()
        }))
    };

    let mut peer = RawPeer::connect(&target, 2).await;
    peer.send(&[(hello(&peer, 1), b"")]).await;
    peer.receive_until(|head| matches!(head, Head::Hello(_)))
        .await;

    let mut peer = RawPeer::connect(&target, 2).await;
    peer.send(&[(hello(&peer, 2), b""), (request(), b"x")])
        .await;
    assert_eq!(peer.receive().await, None);
    target.tcp.reverted().await;
    bystander.send(&[(request(), b"x")]).await;
    bystander.is_cut_off().await;
    assert!(target.served.try_recv().is_err());
}

#[test]
fn an_id_is_optional_and_a_port_is_not() {
    let node = NodeId([0xab; 32]);
    for addr in [
        "node1:3901",
        "[::1]:3901",
        "10.0.0.1:1",
        "node1.example.org:65535",
    ] {
        let expected = PeerAddr {
            node: None,
            addr: addr.to_owned(),
        };
        assert_eq!(addr.parse(), Ok(expected.clone()));
        assert_eq!(expected.to_string(), addr);
        let expected = PeerAddr {
            node: Some(node),
            ..expected
        };
        assert_eq!(format!("{node}@{addr}").parse(), Ok(expected.clone()));
        assert_eq!(expected.to_string(), format!("{node}@{addr}"));
    }
    for addr in [
        "",
        "node1",
        "node1:",
        ":3901",
        "::1:3901",
        "a b:1",
        "node1:0",
        "node1:65536",
        "node1:x",
    ] {
        assert_eq!(
            addr.parse::<PeerAddr>(),
            Err(NotAPeerAddr::HostAndPort(addr.to_owned()))
        );
    }
    assert_eq!(
        "abc@node1:1".parse::<PeerAddr>(),
        Err(NotAPeerAddr::NodeId("abc".to_owned()))
    );
}
