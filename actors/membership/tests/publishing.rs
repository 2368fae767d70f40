//! Tests of what one membership core publishes about a peer, and of when it announces itself.

use super::{About, Effect, Event, MemberId, MemberState, MembershipCore, Message, Now, WallMs};
use crate::Dropped;
use std::time::Duration;
use troupe_base::cluster_time::ClockReport;
use troupe_test_fakes::gossip::node_id;

const WALL_MS: u64 = 1_000_000;

/// Node 0. Its only timers are those that a test fires.
struct Watcher {
    core: MembershipCore,
    now: Duration,
}

fn member(node: usize, boot: u64) -> MemberId {
    MemberId::new(node_id(node), boot, None)
}

fn about(hostname: &str) -> About {
    About {
        version: "troupe".to_owned(),
        hostname: hostname.to_owned(),
    }
}

/// A packet of node 1, whose clock is so far ahead.
fn packet(boot: u64, ahead_ms: i64, message: foca::Message<MemberId>) -> Event {
    let header = foca::Header {
        src: member(1, boot),
        src_incarnation: 0,
        dst: member(0, 1),
        message,
    };
    let packet = postcard::to_vec(&header).unwrap();
    Event::Gossip {
        from: node_id(1),
        wall_ms: WALL_MS.saturating_add_signed(ahead_ms),
        packet,
    }
}

fn gossip(boot: u64, ahead_ms: i64) -> Event {
    packet(boot, ahead_ms, foca::Message::Gossip)
}

impl Watcher {
    fn new() -> Watcher {
        Watcher {
            core: MembershipCore::new(member(0, 1), about("own"), 1),
            now: Duration::ZERO,
        }
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        self.now += Duration::from_millis(100);
        self.core.step(
            Now {
                monotone: self.now,
                clock: ClockReport {
                    wall: WallMs(WALL_MS),
                    ..ClockReport::default()
                },
            },
            event,
        )
    }

    fn publishes(&mut self, event: Event) -> bool {
        self.step(event)
            .iter()
            .any(|effect| matches!(effect, Effect::Changed(_)))
    }
}

#[test]
fn the_clock_and_description_of_a_peer_are_published_when_they_change_noticeably() {
    let mut watcher = Watcher::new();
    for (ahead_ms, is_news) in [
        (0, true),
        (499, false),
        (500, true),
        (999, false),
        (-999, true),
        (-500, false),
    ] {
        assert_eq!(
            watcher.publishes(gossip(1, ahead_ms)),
            is_news,
            "{ahead_ms}"
        );
    }
    for (hostname, is_news) in [("a", true), ("a", false), ("b", true)] {
        assert_eq!(
            watcher.publishes(Event::About {
                from: node_id(1),
                about: about(hostname)
            }),
            is_news
        );
    }
}

#[test]
fn a_member_keeps_its_description_and_its_age_until_it_restarts() {
    let mut watcher = Watcher::new();
    watcher.step(Event::LinkUp(node_id(1)));
    watcher.step(Event::About {
        from: node_id(1),
        about: about("early"),
    });
    for (boot, ahead_ms, since_ms) in [(1, 0, 300), (1, 5_000, 300), (2, 5_000, 500)] {
        watcher.step(gossip(boot, ahead_ms));
        let member = watcher.core.members().get(node_id(1)).unwrap();
        assert_eq!(
            (member.since.as_millis(), member.about.as_deref()),
            (since_ms, Some(&about("early")))
        );
    }
}

#[test]
fn a_node_announces_itself_to_a_silent_link_again_and_at_once_after_it_was_declared_down() {
    let mut watcher = Watcher::new();
    let effects = watcher.step(Event::LinkUp(node_id(2)));
    assert!(
        effects.contains(&Effect::WakeAt(Duration::from_secs(10))),
        "{effects:?}"
    );
    let mut announces = |message| {
        let is_announcement = |effect: &Effect| matches!(effect, Effect::Tell { to, message: Message::Gossip { .. } } if *to == node_id(2));
        watcher
            .step(packet(1, 0, message))
            .iter()
            .any(is_announcement)
    };
    assert!(!announces(foca::Message::Gossip));
    assert!(announces(foca::Message::TurnUndead));
}

#[test]
fn a_sound_packet_that_comes_over_the_link_of_another_node_is_dropped() {
    let mut watcher = Watcher::new();
    let from = node_id(2);
    let Event::Gossip {
        wall_ms, packet, ..
    } = gossip(1, 0)
    else {
        panic!()
    };
    assert_eq!(
        watcher.step(Event::Gossip {
            from,
            wall_ms,
            packet
        }),
        [Effect::Dropped {
            from,
            why: Dropped::AnotherSender
        }]
    );
}

#[test]
fn a_member_that_another_has_just_suspected_is_not_declared_down() {
    let mut watcher = Watcher::new();
    let mut rumour = gossip(1, 0);
    let Event::Gossip { packet, .. } = &mut rumour else {
        panic!()
    };
    // The number of updates, and the updates.
    packet.extend(1_u16.to_be_bytes());
    packet.extend(
        postcard::to_vec(&foca::Member::new(member(2, 1), 0, foca::State::Suspect)).unwrap(),
    );
    watcher.step(rumour);
    watcher.step(Event::Tick);
    assert_eq!(
        watcher.core.members().get(node_id(2)).unwrap().state,
        MemberState::Suspected
    );
}
