use crate::core;
use foca::{AccumulatingRuntime, Foca, Member, PostcardCodec, State};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::time::Duration;
use troupe_test_fakes::gossip::{AdvertisedAddr, Event, MemberState, World, node_id};

const SECOND: Duration = Duration::from_secs(1);

fn converged(nodes: usize, seed: u64) -> World {
    let mut world = World::new(nodes, seed);
    assert!(
        world.time_until(5 * SECOND, World::is_converged).is_some(),
        "{nodes} nodes meet"
    );
    world
}

#[test]
fn nodes_that_are_linked_know_of_each_other_at_once() {
    let mut world = World::new(3, 1);
    let took = world.time_until(5 * SECOND, World::is_converged).unwrap();
    assert!(took <= Duration::from_millis(400), "{took:?}");
    let member = world.nodes[0].core.members().get(node_id(1)).unwrap();
    assert_eq!(
        member.addr,
        Some(AdvertisedAddr::new("10.0.0.1:3901").unwrap())
    );
    assert_eq!(member.about.as_ref().unwrap().hostname, "node1");
}

#[test]
fn a_node_that_is_killed_is_down_everywhere_within_ten_seconds() {
    for seed in 0..50 {
        let mut world = converged(5, seed);
        world.kill(2);
        let took = world.time_until(10 * SECOND, |world| world.all_see(2, MemberState::Down));
        assert!(took.is_some(), "seed {seed}");
        world.run(30 * SECOND);
        assert!(
            world.is_converged(),
            "nobody else is taken for down, seed {seed}"
        );
    }
}

/// Three nodes whose links have not changed for so long that they seldom probe.
fn quiet(seed: u64) -> World {
    let mut world = converged(3, seed);
    world.run(20 * SECOND + Duration::from_millis(seed * 211));
    world
}

#[test]
fn nodes_whose_links_answer_seldom_probe_and_still_find_a_hang_within_ten_seconds() {
    for seed in 0..50 {
        let mut world = quiet(seed);
        let before = world.nodes[0].bytes_sent;
        world.run(60 * SECOND);
        // Probes and their answers alone would be 15,000 bytes.
        assert!(
            world.nodes[0].bytes_sent - before < 4000,
            "{}",
            world.nodes[0].bytes_sent - before
        );
        world.hang(2);
        let took = world.time_until(10 * SECOND, |world| world.all_see(2, MemberState::Down));
        assert!(took.is_some(), "seed {seed}");
    }
}

#[test]
fn a_jump_of_a_clock_is_announced_at_once_and_repeated() {
    for seed in 0..20 {
        let mut world = quiet(seed);
        world.nodes[0].clock_ahead_ms = -5000;
        world.run(Duration::from_millis(300));
        for by in [1, 2] {
            let ahead_ms = world.nodes[by]
                .core
                .members()
                .get(node_id(0))
                .unwrap()
                .clock_ahead_ms;
            assert!(
                ahead_ms.unwrap().abs_diff(-5000) < 100,
                "seed {seed}: {ahead_ms:?}"
            );
        }
        // A setback is believed only if a report after three seconds confirms it.
        world.run(3 * SECOND);
        let before = world.nodes[0].bytes_sent;
        world.run(4 * SECOND);
        assert!(world.nodes[0].bytes_sent - before >= 4 * 100, "seed {seed}");
    }
}

#[test]
fn no_member_is_suspected_because_its_link_is_slow() {
    let mut world = converged(3, 1);
    for latency_ms in (100..=1500).step_by(100) {
        world.latency = Duration::from_millis(latency_ms);
        assert_eq!(
            world.time_until(30 * SECOND, |world| !world.is_converged()),
            None,
            "{latency_ms} ms"
        );
    }
    world.kill(2);
    assert!(
        world
            .time_until(120 * SECOND, |world| world.all_see(2, MemberState::Down))
            .is_some()
    );
}

#[test]
fn of_two_nodes_one_sees_the_other_go_and_come_back() {
    let mut world = converged(2, 3);
    world.kill(1);
    assert!(
        world
            .time_until(10 * SECOND, |world| world.all_see(1, MemberState::Down))
            .is_some()
    );
    world.run(60 * SECOND);
    world.start(1, 0, "");
    assert!(world.time_until(SECOND, World::is_converged).is_some());
}

/// A node gossips a suspicion to one member and dies. The suspect receives nothing until the gossip
/// has ended.
#[test]
fn a_suspicion_that_outlives_the_node_that_had_it_ends() {
    for seed in 0..50 {
        let mut world = converged(6, seed);
        let packet = rumour(&world, 5, 2);
        world.kill(5);
        (0..5).for_each(|peer| world.cut_one_way(peer, 2));
        world.step(
            0,
            Event::Gossip {
                from: node_id(5),
                wall_ms: 0,
                packet,
            },
        );
        world.run(Duration::from_millis(20));
        assert_eq!(world.state(0, 2), MemberState::Suspected);
        world.run(Duration::from_millis(880));
        world.reconnect();
        assert!(
            world.time_until(30 * SECOND, World::is_converged).is_some(),
            "seed {seed}"
        );
    }
}

/// What `by` sends to node 0 if it suspects `suspect`.
fn rumour(world: &World, by: usize, suspect: usize) -> Vec<u8> {
    let identity = |node: usize| world.nodes[node].core.identity().clone();
    let mut foca = Foca::new(
        identity(by),
        core::config(),
        StdRng::seed_from_u64(1),
        PostcardCodec,
    );
    let mut runtime = AccumulatingRuntime::new();
    let known = [
        Member::alive(identity(0)),
        Member::new(identity(suspect), 0, State::Suspect),
    ];
    foca.apply_many(known.into_iter(), true, &mut runtime)
        .unwrap();
    foca.gossip(&mut runtime).unwrap();
    let sent = std::iter::from_fn(|| runtime.to_send());
    sent.filter(|(to, _)| to.node == node_id(0))
        .map(|(_, packet)| packet.to_vec())
        .last()
        .unwrap()
}

#[test]
fn a_node_that_leaves_is_down_at_once() {
    let mut world = converged(5, 1);
    world.step(4, Event::Leave);
    world.kill(4);
    assert!(
        world
            .time_until(2 * SECOND, |world| world.all_see(4, MemberState::Down))
            .is_some()
    );
}

#[test]
fn a_node_that_hung_and_goes_on_is_up_again_by_itself() {
    for seed in 0..30 {
        let mut world = converged(5, seed);
        world.hang(3);
        assert!(
            world
                .time_until(10 * SECOND, |world| world.all_see(3, MemberState::Down))
                .is_some()
        );
        world.run(20 * SECOND);
        let generation = world.nodes[3].core.identity().generation();
        world.resume(3);
        assert!(
            world.time_until(2 * SECOND, World::is_converged).is_some(),
            "seed {seed}"
        );
        assert!(
            world.nodes[3].core.identity().generation() > generation,
            "it took a higher generation"
        );
        world.run(10 * SECOND);
        assert!(
            world.is_converged(),
            "it declares no node down for being silent during the hang, seed {seed}"
        );
    }
}

#[test]
fn a_node_that_is_cut_off_one_way_stays_up_by_way_of_others() {
    for seed in 0..30 {
        let mut world = converged(5, seed);
        world.cut_one_way(0, 1);
        world.run(60 * SECOND);
        assert!(
            (0..5).all(|seen| !world.all_see(seen, MemberState::Down)),
            "seed {seed}"
        );
        let is_up = |world: &World| world.state(0, 1) != MemberState::Down;
        assert!(
            is_up(&world),
            "what 0 asks 1 by way of others is answered, seed {seed}"
        );
    }
}

#[test]
fn a_node_whose_packets_are_lost_is_down_until_they_arrive_again() {
    let mut world = converged(5, 7);
    (0..4).for_each(|peer| world.cut_one_way(4, peer));
    assert!(
        world
            .time_until(12 * SECOND, |world| (0..4)
                .all(|by| world.state(by, 4) == MemberState::Down))
            .is_some()
    );
    world.run(60 * SECOND);
    world.reconnect();
    assert!(world.time_until(30 * SECOND, World::is_converged).is_some());
}

#[test]
fn two_halves_that_took_each_other_for_down_meet_again() {
    let mut world = converged(6, 9);
    for (a, b) in (0..3).flat_map(|a| (3..6).map(move |b| (a, b))) {
        world.cut_one_way(a, b);
        world.cut_one_way(b, a);
    }
    world.run(120 * SECOND);
    assert_eq!(world.state(0, 3), MemberState::Down);
    assert_eq!(world.state(0, 1), MemberState::Up);
    world.reconnect();
    assert!(world.time_until(30 * SECOND, World::is_converged).is_some());
}

/// The remaining node knows no live member, and the other nodes do not know it.
#[test]
fn nodes_meet_although_their_first_announcements_were_lost() {
    let mut world = converged(3, 10);
    for other in 0..2 {
        world.cut_one_way(2, other);
        world.cut_one_way(other, 2);
        world.kill(other);
        world.start(other, 0, "");
    }
    world.run(60 * SECOND);
    assert!((0..2).all(|other| world.state(2, other) == MemberState::Down));
    world.reconnect();
    assert!(world.time_until(15 * SECOND, World::is_converged).is_some());
}

#[test]
fn a_node_comes_back_under_another_address() {
    let mut world = converged(4, 11);
    world.kill(1);
    world.run(3 * SECOND);
    world.start(1, 0, "elsewhere.example:3901");
    let moved = |world: &World, addr: &str| {
        let addr_at = |by: usize| {
            world.nodes[by]
                .core
                .members()
                .get(node_id(1))
                .unwrap()
                .addr
                .clone()
        };
        world.is_converged()
            && [0, 2, 3]
                .into_iter()
                .all(|by| addr_at(by).unwrap().as_str() == addr)
    };
    assert!(
        world
            .time_until(2 * SECOND, |world| moved(world, "elsewhere.example:3901"))
            .is_some()
    );
}

#[test]
fn a_node_whose_clock_was_put_back_by_a_day_is_up_within_seconds() {
    let mut world = converged(4, 13);
    world.kill(2);
    assert!(
        world
            .time_until(10 * SECOND, |world| world.all_see(2, MemberState::Down))
            .is_some()
    );
    world.start(2, -24 * 60 * 60 * 1000, "");
    assert!(world.time_until(5 * SECOND, World::is_converged).is_some());
    let ahead_ms = world.nodes[0]
        .core
        .members()
        .get(node_id(2))
        .unwrap()
        .clock_ahead_ms
        .unwrap();
    assert!(ahead_ms.abs_diff(-24 * 60 * 60 * 1000) < 100, "{ahead_ms}");
}

#[test]
fn a_packet_in_the_name_of_another_node_is_dropped() {
    let mut world = converged(3, 17);
    let wall_ms = 0;
    world.step(
        0,
        Event::Gossip {
            from: node_id(1),
            wall_ms,
            packet: vec![1; 40],
        },
    );
    assert_eq!(world.nodes[0].dropped, 1);
    let mut header = vec![];
    header.extend(node_id(2).0);
    header.extend([0xff; 60]);
    world.step(
        0,
        Event::Gossip {
            from: node_id(1),
            wall_ms,
            packet: header,
        },
    );
    assert_eq!(world.nodes[0].dropped, 2);
    assert!(world.is_converged());
}

#[test]
fn the_same_seed_makes_the_same_run() {
    let run = |seed| {
        let mut world = converged(7, seed);
        world.kill(3);
        world.run(20 * SECOND);
        world
            .nodes
            .iter()
            .map(|node| node.bytes_sent)
            .collect::<Vec<_>>()
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5), run(6));
}
