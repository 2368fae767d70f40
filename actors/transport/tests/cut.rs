//! Links over a network that is slow, or silently drops traffic.

use crate::world::{NodeConfig, TIMEOUT, TcpNode};
use bytes::Bytes;
use futures_util::FutureExt;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use troupe_base::clock::monotonic_now;
use troupe_transport::{
    Link, LinkTimeouts, NotSent, PeerAddr, Refusal, RequestError, Subsystem, Transport,
    UnknownResult, wait_for_peers,
};

/// The directions in which traffic is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Dropped {
    Nothing,
    ToServer,
    ToDialer,
    Both,
    /// Both, from the first packet on that a tunnel would drop.
    LargePackets,
}

/// A proxy between two nodes.
struct Network {
    addr: String,
    dropped: watch::Sender<Dropped>,
}

impl Network {
    /// Each 4 KiB take at least `pause`.
    async fn to(server: String, pause: Duration) -> Network {
        let listener = TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port is free");
        let addr = listener.local_addr().expect("it is bound").to_string();
        let (dropped, watched) = watch::channel(Dropped::Nothing);
        tokio::spawn(async move {
            while let Ok((dialer, _)) = listener.accept().await {
                let server = TcpStream::connect(&server).await.expect("the node listens");
                let dialer = Arc::new(dialer);
                let server = Arc::new(server);
                let to_server = [Dropped::ToServer, Dropped::Both];
                tokio::spawn(carry(
                    Arc::clone(&dialer),
                    Arc::clone(&server),
                    watched.clone(),
                    to_server,
                    pause,
                ));
                tokio::spawn(carry(
                    server,
                    dialer,
                    watched.clone(),
                    [Dropped::ToDialer, Dropped::Both],
                    pause,
                ));
            }
        });
        Network { addr, dropped }
    }
}

/// Forwards bytes in one direction. Once that direction is cut, nothing more is forwarded, not even
/// the close.
async fn carry(
    from: Arc<TcpStream>,
    to: Arc<TcpStream>,
    mut dropped: watch::Receiver<Dropped>,
    cut: [Dropped; 2],
    pause: Duration,
) {
    let mut bytes = [0; 4096];
    loop {
        if from.readable().await.is_err() {
            return;
        }
        let count = match from.try_read(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Ok(0) | Err(_) => 0,
            Ok(count) => count,
        };
        let dropping = *dropped.borrow_and_update();
        if cut.contains(&dropping) || (dropping == Dropped::LargePackets && count > 1380) {
            // The connection is as good as lost: TCP cannot leave out bytes.
            std::future::pending::<()>().await;
        }
        let mut rest = &bytes[..count];
        if rest.is_empty() {
            // The other end may have closed already.
            let _ = socket2::SockRef::from(&*to).shutdown(std::net::Shutdown::Write);
            return;
        }
        tokio::time::sleep(pause).await;
        while !rest.is_empty() {
            if to.writable().await.is_err() {
                return;
            }
            match to.try_write(rest) {
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    }
}

/// Both nodes notice a cut within seconds, and are linked again soon after it ends.
async fn check_cut(dropped: Dropped) {
    let mut server = TcpNode::start(NodeConfig {
        is_hidden: true,
        ..NodeConfig::of(1)
    });
    let network = Network::to(server.addr.clone(), Duration::ZERO).await;
    let peers = vec![PeerAddr {
        node: None,
        addr: network.addr.clone(),
    }];
    let mut dialer = TcpNode::start(NodeConfig {
        is_hidden: true,
        peers,
        ..NodeConfig::of(2)
    });
    dialer.node.wait_for_link(server.node.id, true).await;
    server.node.wait_for_link(dialer.node.id, true).await;
    dialer.reaches(server.node.id).await;

    network.dropped.send_replace(dropped);
    let begun = monotonic_now();
    let tcp = Arc::clone(&dialer.tcp);
    let id = server.node.id;
    let ask = || {
        tcp.request(
            id,
            Link::Request,
            Subsystem::Merge,
            Bytes::from_static(b"x"),
            TIMEOUT,
        )
    };
    assert_eq!(
        ask().await,
        Err(RequestError::Unknown(UnknownResult::LinkLost)),
        "{dropped:?}"
    );
    dialer.node.wait_for_link(server.node.id, false).await;
    server.node.wait_for_link(dialer.node.id, false).await;
    assert!(
        begun.elapsed() < Duration::from_secs(12),
        "{dropped:?}: noticed after {:?}",
        begun.elapsed()
    );
    assert_eq!(ask().await, Err(NotSent::NoLink.into()), "{dropped:?}");

    network.dropped.send_replace(Dropped::Nothing);
    let begun = monotonic_now();
    dialer.node.wait_for_link(server.node.id, true).await;
    server.node.wait_for_link(dialer.node.id, true).await;
    assert!(
        begun.elapsed() < Duration::from_secs(10),
        "{dropped:?}: back after {:?}",
        begun.elapsed()
    );
    assert_eq!(ask().await, Ok("x".into()));
}

/// The bulk link rests, so no ping of its own notices the cut.
#[tokio::test]
async fn a_request_is_not_lost_on_a_bulk_link_from_before_a_cut() {
    let server = TcpNode::start(NodeConfig {
        is_hidden: true,
        ..NodeConfig::of(1)
    });
    let network = Network::to(server.addr.clone(), Duration::ZERO).await;
    let peers = vec![PeerAddr {
        node: None,
        addr: network.addr.clone(),
    }];
    let mut dialer = TcpNode::start(NodeConfig {
        is_hidden: true,
        peers,
        ..NodeConfig::of(2)
    });
    let tcp = Arc::clone(&dialer.tcp);
    let ask = async || loop {
        match tcp
            .request(
                server.node.id,
                Link::Bulk,
                Subsystem::Merge,
                "x".into(),
                TIMEOUT,
            )
            .await
        {
            Err(RequestError::NotSent(_)) => tokio::time::sleep(Duration::from_millis(10)).await,
            result => return result,
        }
    };
    dialer.node.wait_for_link(server.node.id, true).await;
    assert_eq!(ask().await, Ok("x".into()));
    // The first pongs have arrived by then.
    tokio::time::sleep(Duration::from_secs(2)).await;

    network.dropped.send_replace(Dropped::Both);
    dialer.node.wait_for_link(server.node.id, false).await;
    // Both links have their tasks on one thread, so the bulk link has had its turn after a further
    // ping's time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let during = tcp
        .request(
            server.node.id,
            Link::Bulk,
            Subsystem::Merge,
            "x".into(),
            TIMEOUT,
        )
        .await;
    assert_eq!(during, Err(NotSent::NoLink.into()));
    network.dropped.send_replace(Dropped::Nothing);
    assert_eq!(ask().await, Ok("x".into()));
}

#[tokio::test]
async fn a_network_that_carries_nothing_is_noticed_and_its_return_too() {
    check_cut(Dropped::Both).await;
}

#[tokio::test]
async fn a_network_that_carries_nothing_to_one_side_is_noticed_by_both() {
    tokio::join!(check_cut(Dropped::ToServer), check_cut(Dropped::ToDialer));
}

/// At 200 kB/s at most, the two long requests take several times as long as their deadlines and the
/// wait for them.
#[tokio::test]
async fn on_a_thin_link_long_requests_outlast_their_deadlines_and_a_small_one_passes_them() {
    let timeouts = LinkTimeouts {
        transfer: 3 * TIMEOUT,
        ..LinkTimeouts::default()
    };
    let config = |number| NodeConfig {
        is_hidden: true,
        timeouts,
        ..NodeConfig::of(number)
    };
    let server = TcpNode::start(config(1));
    let network = Network::to(server.addr.clone(), Duration::from_millis(20)).await;
    let dialer = TcpNode::start(NodeConfig {
        peers: vec![PeerAddr {
            node: None,
            addr: network.addr,
        }],
        ..config(2)
    });
    dialer.reaches(server.node.id).await;

    // The subsystem is not served, so that the reply is short.
    let ask = |bytes| {
        let deadline = Duration::from_secs(1);
        dialer.tcp.request(
            server.node.id,
            Link::Request,
            Subsystem::Control,
            vec![0; bytes].into(),
            deadline,
        )
    };
    let refused = Err(RequestError::Refused(Refusal::NotServed));
    let mut first = ask(1 << 20);
    let second = ask(768 << 10);
    while dialer.tcp.traffic().bytes_sent < 100_000 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(ask(1).await, refused);
    assert_eq!(
        (&mut first).now_or_never(),
        None,
        "the small request has passed"
    );
    assert_eq!(
        wait_for_peers(&*dialer.tcp, Duration::from_secs(3), first).await,
        Some(refused.clone())
    );
    assert_eq!(second.await, refused);
    assert_eq!(
        dialer.tcp.time_left(5 * TIMEOUT, TIMEOUT),
        Duration::ZERO,
        "a backlog excuses only so much"
    );
}

/// Regression: the link returned after each large request, and was trusted with the next one.
#[tokio::test]
#[ignore = "slow: run `.ci/run slow_tests`"]
async fn a_link_that_loses_large_packets_stays_on_probation_and_carries_small_requests() {
    let timeouts = LinkTimeouts {
        ping: Duration::from_secs(1),
        ..LinkTimeouts::default()
    };
    let config = |number| NodeConfig {
        is_hidden: true,
        timeouts,
        ..NodeConfig::of(number)
    };
    let server = TcpNode::start(config(1));
    let network = Network::to(server.addr.clone(), Duration::ZERO).await;
    let peers = vec![PeerAddr {
        node: None,
        addr: network.addr.clone(),
    }];
    let dialer = TcpNode::start(NodeConfig { peers, ..config(2) });
    let id = server.node.id;
    dialer.reaches(id).await;
    network.dropped.send_replace(Dropped::LargePackets);
    let large = dialer.tcp.request(
        id,
        Link::Request,
        Subsystem::Merge,
        vec![0; 3000].into(),
        TIMEOUT,
    );
    assert_eq!(large.await, Err(UnknownResult::LinkLost.into()));
    let failures = || {
        server.tcp.links()[&dialer.node.id]
            .probation
            .failures(monotonic_now())
    };
    let keeps_failing = async {
        while failures() < 4 || dialer.node.ask(id, "small").await.is_err() {
            // As a node tries a link that has returned.
            let large = vec![0; 3000].into();
            let probe = dialer
                .tcp
                .request(id, Link::Bulk, Subsystem::Merge, large, TIMEOUT);
            assert!(probe.await.is_err());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(6 * TIMEOUT, keeps_failing)
        .await
        .expect("each loss of the bulk link prolongs the probation");
}
