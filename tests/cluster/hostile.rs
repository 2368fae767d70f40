//! Tests that a peer that misbehaves or is not a member of the cluster is disconnected, and does
//! not affect the other nodes.

use rand::RngExt;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use troupe_harness::memory::{Watch, anonymous_kib};
use troupe_harness::raw_peer::{RawPeer, connect, is_let_go};
use troupe_harness::{Cluster, RPC_SECRET};

/// How much a node's memory may grow during these attacks.
const GROWTH_KIB_MAX: u64 = 32 << 10;

/// The frame kinds that these tests use, see `actors/transport/frame/mod.rs`.
const HELLO: u8 = 0;
const GOODBYE: u8 = 1;
const REQUEST: u8 = 2;

fn secret() -> [u8; 32] {
    hex::decode(RPC_SECRET).unwrap().try_into().unwrap()
}

fn random(bytes: usize) -> Vec<u8> {
    let mut random = rand::rng();
    (0..bytes).map(|_| random.random()).collect()
}

/// Connections that speak no TLS, or begin it and stop.
fn without_tls(addr: SocketAddr) -> Vec<TcpStream> {
    let beginnings = [
        random(64 << 10),
        b"GET / HTTP/1.1\r\nhost: x\r\n\r\n".to_vec(),
        vec![0x16, 3, 1, 0x40],
        vec![],
    ];
    let begin = |beginning: Vec<u8>| {
        let mut stream = connect(addr);
        // The node may disconnect before everything is sent.
        let _ = stream.write_all(&beginning);
        stream
    };
    beginnings.into_iter().map(begin).collect()
}

/// A peer that knows the secret, and was admitted.
fn admitted(addr: SocketAddr, number: u8) -> RawPeer {
    let mut raw_peer = RawPeer::connect(addr, number);
    raw_peer.greet(&secret(), None);
    let hello = raw_peer.hear().expect("who knows the secret is greeted");
    assert_eq!(hello[0], HELLO, "{hello:?}");
    raw_peer
}

#[test]
fn unknown_peers_and_peers_that_send_garbage_are_disconnected_and_cost_nothing() {
    let mut cluster = Cluster::start(3);
    let addr = cluster.members[0].rpc_addr;
    cluster.client(0).put("pk", "before", None, "x").expect(204);
    let before_kib = anonymous_kib(cluster.node(0).pid());
    let watch = Watch::begin(cluster.node(0).pid());

    let mut silent = without_tls(addr);
    let frames: [&[u8]; 4] = [
        // An oversized frame, an empty one, a truncated one, and a malformed hello.
        &[0xff; 64],
        &[0; 64],
        &[0, 0, 1, 0, 1, HELLO],
        &[0, 0, 0, 4, 1, HELLO, 1, 1],
    ];
    let mut unknown_peers: Vec<RawPeer> = (1..)
        .zip(frames)
        .map(|(number, frame)| {
            let mut raw_peer = RawPeer::connect(addr, number);
            raw_peer.write(frame);
            raw_peer
        })
        .collect();

    // The node sends the reason: 0 for another secret, 1 for another cluster.
    for (secret, cluster, reason) in [([7; 32], None, 0), (secret(), Some([7; 32]), 1)] {
        let mut raw_peer = RawPeer::connect(addr, 10 + reason);
        raw_peer.greet(&secret, cluster);
        assert_eq!(raw_peer.hear(), Some(vec![GOODBYE, reason]));
        unknown_peers.push(raw_peer);
    }

    // Admitted, and then no frames.
    let mut noise = admitted(addr, 20);
    noise.write(&random(4096));
    unknown_peers.push(noise);

    for stream in &mut silent {
        assert!(is_let_go(stream), "who speaks no TLS is let go");
    }
    for raw_peer in &mut unknown_peers {
        assert!(
            is_let_go(&mut raw_peer.stream),
            "who sends no frames is let go"
        );
    }

    // Malformed requests are refused, whichever subsystem they address.
    let mut asker = admitted(addr, 22);
    for subsystem in 0..=8 {
        for id in 0..50 {
            asker.say(&[&[REQUEST, id, 100, subsystem, 0, 0, 0][..], &random(40)].concat());
        }
    }
    drop(asker);

    let growth_kib = watch.peak_kib().saturating_sub(before_kib);
    drop(watch);
    println!("{growth_kib} KiB more at most");
    assert!(growth_kib < GROWTH_KIB_MAX, "{growth_kib} KiB more");
    cluster.client(0).put("pk", "after", None, "x").expect(204);
    for at in 0..3 {
        cluster.client(at).get("pk", "after").expect(200);
        assert!(
            !cluster.node(at).log().contains("panicked"),
            "{}",
            cluster.node(at).log()
        );
    }
    cluster.stop(0);
}
