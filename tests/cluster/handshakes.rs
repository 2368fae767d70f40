//! Handshakes of unknown peers on the RPC port are cheap and rate-limited, and lock no node out.

use rustls::crypto::ring::kx_group;
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{AlertDescription, ClientConfig, ClientConnection, Error, RootCertStore};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Instant;
use troupe_base::limits::{HANDSHAKES_MAX, HANDSHAKES_PER_SECOND_MAX};
use troupe_harness::raw_peer::{RawPeer, connect, is_let_go};
use troupe_harness::{Cluster, RPC_SECRET, bystander};

/// The first byte of a TLS record that continues a handshake.
const HANDSHAKE_RECORD: u8 = 0x16;

#[test]
fn handshakes_of_unknown_peers_are_cheap_and_rationed_and_keep_no_node_out() {
    let cluster = Cluster::start(3);
    let addr = cluster.members[0].rpc_addr;
    for group in [kx_group::SECP256R1, kx_group::SECP384R1] {
        assert_eq!(
            refusal_of(addr, group),
            Error::AlertReceived(AlertDescription::HandshakeFailure)
        );
    }

    let hello = recorded_client_hello(&cluster);
    let per_second = bystander::during("replayed hellos", &cluster.client(0), || {
        replay(addr, &hello)
    });
    assert!(
        per_second < 1.1 * f64::from(HANDSHAKES_PER_SECOND_MAX),
        "{per_second} handshakes a second"
    );

    // A distant node is the oldest pending connection when the others arrive.
    let mut distant = RawPeer::connect(addr, 9);
    let mut silent: Vec<_> = (0..HANDSHAKES_MAX).map(|_| connect(addr)).collect();
    assert!(is_let_go(&mut silent[0]));
    distant.greet(&hex::decode(RPC_SECRET).unwrap().try_into().unwrap(), None);
    assert!(distant.hear().is_some(), "the distant node was evicted");
}

/// The error of a handshake that offers only this group.
fn refusal_of(addr: SocketAddr, group: &'static dyn SupportedKxGroup) -> Error {
    let provider = Arc::new(CryptoProvider {
        kx_groups: vec![group],
        ..troupe_transport::crypto::provider()
    });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = config
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let mut session = ClientConnection::new(Arc::new(config), addr.ip().into()).unwrap();
    let error = session.complete_io(&mut connect(addr)).unwrap_err();
    assert!(
        session.negotiated_cipher_suite().is_none(),
        "the node answered {group:?} with a ServerHello"
    );
    error.downcast().unwrap()
}

/// The first TLS record that a node sends when it dials.
fn recorded_client_hello(cluster: &Cluster) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let recording = std::thread::spawn(move || {
        let (mut tcp, _) = listener.accept().unwrap();
        let mut record = vec![0; 5];
        tcp.read_exact(&mut record).unwrap();
        let length = u16::from_be_bytes([record[3], record[4]]);
        tcp.take(length.into()).read_to_end(&mut record).unwrap();
        record
    });
    assert!(
        !cluster
            .try_command(1, &["node", "connect", &addr])
            .is_success()
    );
    recording.join().unwrap()
}

/// Replays `hello` as fast as it is answered. Returns the answers per second.
fn replay(addr: SocketAddr, hello: &[u8]) -> f64 {
    const ROUNDS: u32 = 12;
    const AT_ONCE: u32 = 25;
    let begun = Instant::now();
    for _ in 0..ROUNDS {
        let mut connections: Vec<_> = (0..AT_ONCE).map(|_| connect(addr)).collect();
        connections
            .iter_mut()
            .for_each(|tcp| tcp.write_all(hello).unwrap());
        for mut tcp in connections {
            let mut first = [0];
            tcp.read_exact(&mut first).unwrap();
            assert_eq!(first, [HANDSHAKE_RECORD]);
        }
    }
    f64::from(ROUNDS * AT_ONCE) / begun.elapsed().as_secs_f64()
}
