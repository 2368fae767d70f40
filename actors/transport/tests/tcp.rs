//! Links over TCP: admission, duplicate connections, and the handling of addresses.

use crate::echo::Call;
use crate::world::{NodeConfig, TIMEOUT, TcpNode, id_of};
use bytes::Bytes;
use std::net::TcpListener;
use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::ClusterId;
use troupe_test_fakes::effort::tried;
use troupe_transport::{AddrSource, KnownAddr, Link, NotSent, PeerAddr, Subsystem, Transport};

fn any_node_at(addr: &str) -> PeerAddr {
    PeerAddr {
        node: None,
        addr: addr.to_owned(),
    }
}

/// Starts two nodes, connects the second to the first, and returns the outcome.
async fn connect(first: NodeConfig, second: NodeConfig) -> (TcpNode, TcpNode, Result<(), String>) {
    let first = TcpNode::start(first);
    let second = TcpNode::start(second);
    let result = tokio::time::timeout(TIMEOUT, second.tcp.connect(&any_node_at(&first.addr))).await;
    let result = result
        .expect("it comes to an end")
        .map(|node| assert_eq!(node, first.node.id));
    (first, second, result)
}

async fn check_rejected(first: NodeConfig, second: NodeConfig, reason: &str) {
    let (first, second, result) = connect(first, second).await;
    let error = result.expect_err("the connection is rejected");
    assert!(error.contains(reason), "{error}");
    for (node, peer) in [(&first, &second), (&second, &first)] {
        assert_eq!(
            node.node.ask(peer.node.id, "x").await,
            Err(NotSent::NoLink.into())
        );
    }
}

#[tokio::test]
async fn nodes_with_different_secrets_do_not_link() {
    check_rejected(
        NodeConfig::of(1),
        NodeConfig {
            secret: [8; 32],
            ..NodeConfig::of(2)
        },
        "rpc_secret",
    )
    .await;
}

#[tokio::test]
async fn nodes_of_different_clusters_do_not_link_and_one_without_joins_either() {
    let of = |number, cluster| NodeConfig {
        cluster,
        ..NodeConfig::of(number)
    };
    check_rejected(of(1, Some(1)), of(2, Some(2)), "different clusters").await;
    assert_eq!(connect(of(3, Some(1)), of(4, None)).await.2, Ok(()));
    assert_eq!(connect(of(5, Some(1)), of(6, Some(1))).await.2, Ok(()));
}

#[tokio::test]
async fn nodes_that_turn_out_to_be_of_different_clusters_part() {
    let (mut first, second, result) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    assert_eq!(result, Ok(()));
    first.tcp.set_cluster(ClusterId([1; 32]));
    second.tcp.set_cluster(ClusterId([2; 32]));
    first.node.wait_for_link(second.node.id, false).await;
}

#[tokio::test]
async fn an_unexpected_node_at_a_pinned_address_is_rejected() {
    let first = TcpNode::start(NodeConfig::of(1));
    let second = TcpNode::start(NodeConfig::of(2));
    let wrong = PeerAddr {
        node: Some(id_of(3)),
        addr: first.addr.clone(),
    };
    let error = second
        .tcp
        .connect(&wrong)
        .await
        .expect_err("another node is there");
    assert!(error.contains(&first.node.id.to_string()), "{error}");
}

#[tokio::test]
async fn a_node_is_connected_with_itself() {
    let node = TcpNode::start(NodeConfig::of(1));
    assert_eq!(
        node.tcp.connect(&any_node_at(&node.addr)).await,
        Ok(node.node.id)
    );
    assert_eq!(node.tcp.connect(&node.at()).await, Ok(node.node.id));
    assert!(node.tcp.links().is_empty());
    assert!(node.tcp.duplicates().is_empty());
}

/// The listener accepts connections and sends nothing.
#[tokio::test]
async fn connecting_to_a_silent_listener_times_out_and_leaves_no_state() {
    let node = TcpNode::start(NodeConfig::of(1));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap().to_string();
    let peer = PeerAddr {
        node: Some(id_of(2)),
        addr,
    };
    let result = tokio::time::timeout(TIMEOUT, node.tcp.connect(&peer)).await;
    result
        .expect("it comes to an end")
        .expect_err("no node answers there");
    assert!(node.tcp.links().is_empty(), "{:?}", node.tcp.links());
    assert_eq!(node.tcp.known().addrs, []);
}

#[tokio::test]
async fn a_wrong_id_does_not_block_a_known_address() {
    let (first, second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    let wrong = PeerAddr {
        node: Some(id_of(3)),
        addr: first.addr.clone(),
    };
    // The address already has a link to another node, so it is not dialed again.
    let result = tokio::time::timeout(TIMEOUT, second.tcp.connect(&wrong))
        .await
        .expect("it comes to an end");
    result.expect_err("another node is there");
    assert_eq!(
        second.tcp.links().keys().copied().collect::<Vec<_>>(),
        [first.node.id]
    );
    assert_eq!(
        second.tcp.connect(&any_node_at(&first.addr)).await,
        Ok(first.node.id)
    );
}

/// The folder of a node was copied, and both are started.
#[tokio::test]
async fn a_copy_of_a_running_node_is_superseded_and_the_original_stays() {
    let (mut witness, original, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    witness.node.wait_for_link(original.node.id, true).await;
    let peers = vec![witness.at()];
    let copy = TcpNode::start(NodeConfig {
        peers,
        ..NodeConfig::of(2)
    });
    let duplicate = tokio::time::timeout(TIMEOUT, copy.tcp.superseded())
        .await
        .expect("the copy is superseded in time");
    assert_eq!(
        (duplicate.node, &duplicate.older, &duplicate.newer),
        (original.node.id, &original.addr, &copy.addr)
    );
    assert_eq!(witness.tcp.duplicates(), [duplicate]);
    assert_eq!(
        witness.node.ask(original.node.id, "x").await,
        Ok("x".into())
    );
    assert_eq!(
        original.node.ask(witness.node.id, "x").await,
        Ok("x".into())
    );
    while let Ok(call) = witness.node.calls.try_recv() {
        assert!(
            !matches!(call, Call::Link(..)),
            "the link to the original stays as it was: {call:?}"
        );
    }
}

#[tokio::test]
async fn an_untrusted_peer_cannot_make_a_node_exit() {
    let (mut witness, original, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    witness.node.wait_for_link(original.node.id, true).await;
    let copy = TcpNode::start(NodeConfig {
        trusts_peers: false,
        ..NodeConfig::of(2)
    });
    let refusal = copy
        .tcp
        .connect(&witness.at())
        .await
        .expect_err("the witness turns it away");
    assert!(refusal.contains("runs twice"), "{refusal}");
    assert_eq!(
        futures_util::FutureExt::now_or_never(copy.tcp.superseded()),
        None
    );
}

/// Started while the original was away, a copy looks like a node that has moved.
#[tokio::test]
async fn an_original_that_comes_back_while_it_still_runs_takes_its_place_again() {
    let mut witness = TcpNode::start(NodeConfig::of(1));
    let original = TcpNode::start(NodeConfig::of(2));
    tokio::time::sleep(Duration::from_millis(50)).await;
    let copy = TcpNode::start(NodeConfig {
        peers: vec![witness.at()],
        ..NodeConfig::of(2)
    });
    witness.node.wait_for_link(copy.node.id, true).await;
    assert_eq!(
        original.tcp.connect(&witness.at()).await,
        Ok(witness.node.id)
    );
    let duplicate = tokio::time::timeout(TIMEOUT, copy.tcp.superseded())
        .await
        .expect("the copy is superseded in time");
    assert_eq!(
        (&duplicate.older, &duplicate.newer),
        (&original.addr, &copy.addr)
    );
    original.reaches(witness.node.id).await;
}

/// Two processes that know no other node but each other.
#[tokio::test]
async fn a_copy_that_connects_to_its_original_ends() {
    let original = TcpNode::start(NodeConfig::of(2));
    // Longer than a message takes: two that start in the same moment may each take the other one
    // for older.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let copy = TcpNode::start(NodeConfig::of(2));
    // Whichever of the two connects.
    for (from, to) in [(&copy, &original), (&original, &copy)] {
        let result = from.tcp.connect(&any_node_at(&to.addr)).await;
        assert!(result.is_err() || from.node.id == result.unwrap());
        let duplicate = tokio::time::timeout(TIMEOUT, copy.tcp.superseded())
            .await
            .expect("the copy is superseded in time");
        assert_eq!(
            (&duplicate.older, &duplicate.newer),
            (&original.addr, &copy.addr)
        );
    }
}

#[tokio::test]
async fn a_removed_node_is_cut_off_until_it_is_connected_to_again() {
    let (mut first, mut second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    first.node.wait_for_link(second.node.id, true).await;
    first.tcp.forget(second.node.id);
    first.node.wait_for_link(second.node.id, false).await;
    second.node.wait_for_link(first.node.id, false).await;
    assert_eq!(
        first.node.ask(second.node.id, "x").await,
        Err(NotSent::NoLink.into())
    );
    let error = second
        .tcp
        .connect(&first.at())
        .await
        .expect_err("it was removed");
    assert!(error.contains("removed"), "{error}");
    assert!(first.tcp.known().removed.contains(&second.node.id));
    assert_eq!(first.tcp.connect(&second.at()).await, Ok(second.node.id));
    second.node.wait_for_link(first.node.id, true).await;
}

#[tokio::test]
async fn nodes_that_connect_to_each_other_at_once_keep_one_link_of_each_kind() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addrs = listeners
        .each_ref()
        .map(|listener| listener.local_addr().unwrap().to_string());
    let [mut a, mut b] = {
        let mut numbers = 1..;
        listeners.map(|listener| {
            let peers = addrs.iter().map(|addr| any_node_at(addr)).collect();
            let config = NodeConfig {
                peers,
                ..NodeConfig::of(numbers.next().unwrap())
            };
            TcpNode::start_at(config, listener)
        })
    };
    a.reaches(b.node.id).await;
    b.reaches(a.node.id).await;
    // Several ping intervals are enough to replace any redundant link.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let id_a = a.node.id;
    let id_b = b.node.id;
    for (node, peer) in [(&mut a, id_b), (&mut b, id_a)] {
        let mut ups = 0;
        while let Ok(call) = node.node.calls.try_recv() {
            match call {
                Call::Link(of, is_up) if of == peer => ups += if is_up { 1 } else { -1 },
                Call::Link(..) | Call::Request(..) | Call::Tell(..) => {}
            }
        }
        assert_eq!(ups, 1);
        assert_eq!(node.node.ask(peer, "x").await, Ok("x".into()));
        let known = node.tcp.known().addrs;
        assert_eq!(known.len(), 1, "{known:?}");
    }
}

/// Sends requests back to back from the start, and returns how many were answered.
async fn ask_all_the_time(node: &TcpNode, peer: &TcpNode) -> u32 {
    let end = monotonic_now() + Duration::from_millis(800);
    let mut answered = 0;
    while monotonic_now() < end {
        match node.node.ask(peer.node.id, "x").await {
            Ok(_) => answered += 1,
            Err(error) if error == NotSent::NoLink.into() && answered == 0 => {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Err(error) => panic!("after {answered} answers: {error}"),
        }
    }
    answered
}

#[tokio::test]
async fn no_request_is_lost_because_two_nodes_connected_to_each_other_at_once() {
    for _ in 0..tried(10, 2) {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addrs = listeners
            .each_ref()
            .map(|listener| listener.local_addr().unwrap().to_string());
        let mut numbers = 1..;
        let nodes = listeners.map(|listener| {
            let peers = addrs.iter().map(|addr| any_node_at(addr)).collect();
            TcpNode::start_at(
                NodeConfig {
                    peers,
                    ..NodeConfig::of(numbers.next().unwrap())
                },
                listener,
            )
        });
        let [a, b] = &nodes;
        let (of_a, of_b) = tokio::join!(ask_all_the_time(a, b), ask_all_the_time(b, a));
        assert!(of_a > 0 && of_b > 0, "{of_a}, {of_b}");
    }
}

#[tokio::test]
async fn a_node_without_an_address_is_reached_over_the_connection_it_dialed() {
    let second = NodeConfig {
        advertises_addr: false,
        ..NodeConfig::of(2)
    };
    let (first, second, result) = connect(NodeConfig::of(1), second).await;
    assert_eq!(result, Ok(()));
    first.reaches(second.node.id).await;
    assert_eq!(first.tcp.links()[&second.node.id].addr, Some(second.addr));
}

#[tokio::test]
async fn a_node_that_moved_is_found_at_its_advertised_address() {
    let (mut first, second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    first.node.wait_for_link(second.node.id, true).await;
    second.tcp.stop().await;
    first.node.wait_for_link(second.node.id, false).await;
    let peers = vec![first.at()];
    let second = TcpNode::start(NodeConfig {
        boot: 2,
        peers,
        ..NodeConfig::of(2)
    });
    first.node.wait_for_link(second.node.id, true).await;
    assert_eq!(
        first.tcp.links()[&second.node.id].addr,
        Some(second.addr.clone())
    );
    let moved = KnownAddr {
        node: second.node.id,
        addr: second.addr,
        source: AddrSource::Hello,
    };
    assert_eq!(
        first.tcp.known().addrs,
        [moved],
        "the old address is forgotten"
    );
}

/// Each dead address accepts connections and sends nothing. Trying them in turn would take over a
/// minute.
#[tokio::test]
async fn a_peer_is_reached_however_many_dead_addresses_are_remembered() {
    let first = TcpNode::start(NodeConfig::of(1));
    let silent = [(); 16].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let dead = |listener: &TcpListener| KnownAddr {
        node: first.node.id,
        addr: listener.local_addr().unwrap().to_string(),
        source: AddrSource::Hello,
    };
    let remembered = silent.iter().map(dead).collect();
    let second = TcpNode::start(NodeConfig {
        remembered,
        ..NodeConfig::of(2)
    });
    let by_name = PeerAddr {
        addr: first.addr.replace("127.0.0.1", "localhost"),
        ..first.at()
    };
    assert_eq!(second.tcp.connect(&by_name).await, Ok(first.node.id));
    second.reaches(first.node.id).await;
    let known: Vec<String> = second
        .tcp
        .known()
        .addrs
        .into_iter()
        .map(|known| known.addr)
        .collect();
    assert_eq!(known, [first.addr, by_name.addr]);
}

#[tokio::test]
async fn short_requests_do_not_wait_for_long_ones_on_the_same_link() {
    let (first, second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    let long = Bytes::from(vec![1; 100 << 20]);
    let ask_long = || {
        let body = long.clone();
        second.tcp.request(
            first.node.id,
            Link::Request,
            Subsystem::Merge,
            body,
            TIMEOUT,
        )
    };
    let started = monotonic_now();
    let waiting = ask_long();
    let mut short_times = Vec::new();
    tokio::pin!(waiting);
    loop {
        let before = monotonic_now();
        tokio::select! {
            biased;
            answer = &mut waiting => {
                assert_eq!(answer.unwrap().len(), long.len());
                break;
            }
            answer = second.node.ask(first.node.id, "short") => {
                assert_eq!(answer, Ok("short".into()));
                short_times.push(before.elapsed());
            }
        }
    }
    let long_time = started.elapsed();
    short_times.sort_unstable();
    let median = short_times[short_times.len() / 2];
    assert!(
        median * 5 < long_time,
        "{median:?} beside {long_time:?}, {} times",
        short_times.len()
    );
}

#[tokio::test]
async fn a_node_that_stops_answers_what_it_took_and_refuses_what_comes_later() {
    let (first, second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    let waiting = second.node.ask(first.node.id, "wait");
    // The answer to a later request shows that the first one has come.
    assert_eq!(second.node.ask(first.node.id, "x").await, Ok("x".into()));
    let stopping = tokio::spawn({
        let tcp = first.tcp.clone();
        async move { tcp.stop().await }
    });
    first.node.echo.go_on.notify_one();
    assert_eq!(waiting.await, Ok("wait".into()));
    stopping.await.unwrap();
    assert_eq!(
        second.node.ask(first.node.id, "x").await,
        Err(NotSent::NoLink.into())
    );
}

#[tokio::test]
async fn concurrent_requests_share_writes_to_the_socket() {
    let (first, second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    second.reaches(first.node.id).await;
    let before = second.tcp.traffic();
    let asked: Vec<_> = (0..1000)
        .map(|_| second.node.ask(first.node.id, "x"))
        .collect();
    for result in asked {
        assert_eq!(result.await, Ok("x".into()));
    }

    // A link counts the frames of a read after it has delivered them, and before its next read.
    assert_eq!(second.node.ask(first.node.id, "x").await, Ok("x".into()));
    let after = second.tcp.traffic();
    let frames = after.frames_sent - before.frames_sent;
    let writes = after.writes - before.writes;
    assert!(
        frames >= 1000 && writes < frames / 2,
        "{frames} frames in {writes} writes"
    );
    assert!(after.frames_received - before.frames_received >= 1000);
    assert!(after.bytes_received > before.bytes_received && after.bytes_sent > before.bytes_sent);
}

#[tokio::test]
async fn the_bytes_of_both_links_are_counted_for_their_peer() {
    let (first, mut second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    second.reaches(first.node.id).await;
    for link in Link::ALL {
        // The subsystem is not served, so that the reply is short.
        let asked = second.tcp.request(
            first.node.id,
            link,
            Subsystem::Control,
            vec![0; 1 << 20].into(),
            TIMEOUT,
        );
        asked.await.unwrap_err();
    }
    second.tcp.stop().await;
    second.node.wait_for_link(first.node.id, false).await;
    let state = &second.tcp.links()[&first.node.id];
    let traffic = second.tcp.traffic();
    assert_eq!(
        (state.sent_bytes, state.received_bytes),
        (traffic.bytes_sent, traffic.bytes_received)
    );
    assert!(
        state.sent_bytes > 2 << 20 && (1..1 << 20).contains(&state.received_bytes),
        "{state:?}"
    );
}

#[tokio::test]
async fn as_many_requests_as_may_be_in_progress_are_served_at_once() {
    let (first, second, _) = connect(NodeConfig::of(1), NodeConfig::of(2)).await;
    second.reaches(first.node.id).await;
    let ask = |body: &'static str| {
        let body = Bytes::from_static(body.as_bytes());
        second.tcp.request(
            first.node.id,
            Link::Request,
            Subsystem::Merge,
            body,
            Duration::MAX,
        )
    };
    let waiting: Vec<_> = (0..10_000).map(|_| ask("wait")).collect();
    assert_eq!(ask("x").await, Ok("x".into()));
    for result in waiting {
        first.node.echo.go_on.notify_one();
        assert_eq!(result.await, Ok("wait".into()));
    }
}
