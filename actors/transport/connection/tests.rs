use super::*;
use crate::outbox::Outbox;
use troupe_base::limits::{
    LINK_SILENCE_MS_MAX, PIECE_BYTES_MAX, PING_TIMEOUT_MS, TRANSFER_MS_DEFAULT,
};

type Conn = LinkProtocol<&'static str>;

struct Linked {
    connection: Conn,
    now: Instant,
}

impl Linked {
    fn new() -> Linked {
        Linked::of(Link::Request, false)
    }

    fn of(link: Link, is_leading: bool) -> Linked {
        let now = troupe_base::clock::monotonic_now();
        Linked {
            connection: LinkProtocol::new(now, 1, LinkTimeouts::default(), link, is_leading),
            now,
        }
    }

    fn receive(
        &mut self,
        head: Head,
        body: &[u8],
    ) -> Result<Option<Effect<&'static str>>, LinkError> {
        self.connection.heard(self.now);
        self.connection.receive(
            self.now,
            Frame {
                version: 1,
                head,
                body,
                bytes: 0,
            },
            0,
        )
    }

    fn request(&mut self, subsystem: u8, body: &[u8]) -> Effect<&'static str> {
        self.receive(
            Head::Request {
                id: 7,
                deadline_ms: 50,
                subsystem,
                origin: RequestOrigin::default(),
            },
            body,
        )
        .unwrap()
        .unwrap()
    }

    /// Ticks for `time_ms`, with a peer that answers pings or does not. The error is the time until
    /// the link was lost.
    fn run(&mut self, time_ms: u64, answers_pings: bool) -> Result<(), u64> {
        for tick in 1..=time_ms / LINK_TICK_MS {
            self.now += Duration::from_millis(LINK_TICK_MS);
            let due = self
                .connection
                .tick(self.now)
                .map_err(|_| tick * LINK_TICK_MS)?;
            if let Some(sent_us) = due.ping.filter(|_| answers_pings) {
                self.receive(Head::Pong { sent_us, pings: 1 }, b"").unwrap();
            }
        }
        Ok(())
    }

    /// Receives a pong after this round trip.
    fn measure(&mut self, time_ms: u64) {
        let sent_us = self.connection.ping(self.now);
        self.now += Duration::from_millis(time_ms);
        self.receive(Head::Pong { sent_us, pings: 1 }, b"").unwrap();
        self.connection.tick(self.now).unwrap();
    }

    fn with_a_waiting_request() -> Linked {
        let mut linked = Linked::new();
        linked
            .connection
            .pending()
            .ask(linked.now, linked.now + Duration::from_secs(60), "asker");
        linked
    }
}

fn refused(refusal: Refusal) -> Effect<&'static str> {
    Effect::Reply(OutgoingMessage::Answer {
        id: 7,
        answer: Err(refusal),
    })
}

#[test]
fn a_request_is_served_and_an_answer_ends_one() {
    let mut linked = Linked::new();
    let deadline = Duration::from_millis(50);
    let body = Bytes::from_static(b"hi");
    let expected = Effect::Serve {
        id: 7,
        subsystem: Subsystem::Merge,
        body: body.clone(),
        deadline,
        origin: RequestOrigin::default(),
    };
    assert_eq!(linked.request(3, b"hi"), expected);
    let id = linked
        .connection
        .pending()
        .ask(linked.now, linked.now + deadline, "asker");
    let ended = Effect::Ended {
        recipient: "asker",
        result: Ok(body),
    };
    assert_eq!(linked.receive(Head::Answer { id }, b"hi"), Ok(Some(ended)));
    assert_eq!(
        linked.receive(Head::Answer { id }, b"hi"),
        Ok(None),
        "the request is no longer pending"
    );
}

#[test]
fn what_is_not_known_is_refused_and_the_link_stays() {
    let mut linked = Linked::new();
    assert_eq!(linked.request(99, b""), refused(Refusal::NotServed));
    assert_eq!(linked.receive(Head::Tell { subsystem: 99 }, b""), Ok(None));
    let effect = not_understood::<()>(42);
    assert_eq!(
        effect,
        Effect::Reply(OutgoingMessage::Link(Head::NotUnderstood { kind: 42 }))
    );
}

#[test]
fn a_peer_that_asks_too_much_at_once_is_refused_until_answers_are_sent() {
    let mut linked = Linked::new();
    for _ in 0..LINK_SERVED_MAX {
        assert!(matches!(linked.request(3, b""), Effect::Serve { .. }));
    }
    assert_eq!(linked.request(3, b""), refused(Refusal::Busy));
    linked.connection.record_encoded(&Encoded {
        late: Vec::new(),
        answers: 1,
        frames: 0,
    });
    assert_eq!(
        linked.request(3, b""),
        refused(Refusal::Busy),
        "the refusal has to be sent, too"
    );
    linked.connection.record_encoded(&Encoded {
        late: Vec::new(),
        answers: 2,
        frames: 0,
    });
    assert!(matches!(linked.request(3, b""), Effect::Serve { .. }));
}

#[test]
fn the_bytes_that_a_peer_has_served_are_bounded_and_a_long_request_is_taken_alone() {
    let mut linked = Linked::new();
    let too_long = vec![0; LINK_SERVED_BYTES_MAX + 1];
    let long = vec![0; PIECE_BYTES_MAX + 1];
    assert!(matches!(linked.request(3, &too_long), Effect::Serve { .. }));
    assert_eq!(linked.request(3, &long), refused(Refusal::Busy));
    assert!(
        matches!(linked.request(3, b"short"), Effect::Serve { .. }),
        "it is not held up by long ones"
    );
    linked.connection.served(too_long.len(), true);
    assert!(matches!(linked.request(3, &long), Effect::Serve { .. }));
    let frame = Frame {
        version: 1,
        head: Head::Request {
            id: 7,
            deadline_ms: 1,
            subsystem: 3,
            origin: RequestOrigin::default(),
        },
        body: b"x",
        bytes: 0,
    };
    let effect = linked
        .connection
        .receive(linked.now, frame, LINK_ANSWER_BYTES_MAX + 1);
    assert_eq!(
        effect,
        Ok(Some(refused(Refusal::Busy))),
        "unsent answers count"
    );
}

#[test]
fn pieces_make_up_a_message_between_others() {
    let mut sender = Linked::new();
    let body = Bytes::from(
        (0..=255)
            .cycle()
            .take(3 * PIECE_BYTES_MAX)
            .collect::<Vec<u8>>(),
    );
    let mut outbox = Outbox::new();
    outbox
        .push(OutgoingMessage::Request {
            subsystem: 5,
            body: body.clone(),
            asked: sender.now,
            deadline: Duration::from_secs(1),
            recipient: "x",
            origin: RequestOrigin::default(),
        })
        .unwrap();
    outbox
        .push(OutgoingMessage::Tell {
            subsystem: 2,
            body: Bytes::from_static(b"told"),
        })
        .unwrap();
    let mut bytes = Vec::new();
    while outbox
        .fill(sender.now, 1, sender.connection.pending(), &mut bytes)
        .frames
        > 0
    {}
    let mut receiver = Linked::new();
    let mut rest = bytes.as_slice();
    let mut effects = Vec::new();
    while let Ok(frame::Read::Frame(frame)) = frame::read(rest) {
        rest = &rest[frame.bytes..];
        effects.extend(receiver.connection.receive(receiver.now, frame, 0).unwrap());
    }
    let deadline = Duration::from_secs(1);
    let tell = Effect::Tell {
        subsystem: Subsystem::Membership,
        body: Bytes::from_static(b"told"),
    };
    let serve = Effect::Serve {
        id: 1,
        subsystem: Subsystem::AntiEntropy,
        body,
        deadline,
        origin: RequestOrigin::default(),
    };
    assert_eq!(effects, [tell, serve]);
}

#[test]
fn a_message_whose_pieces_exceed_the_limit_ends_the_link() {
    let mut linked = Linked::new();
    let piece = vec![0; PIECE_BYTES_MAX];
    for _ in 0..MESSAGE_BYTES_MAX / PIECE_BYTES_MAX {
        assert_eq!(
            linked.receive(Head::Piece { is_last: false }, &piece),
            Ok(None)
        );
    }
    let result = linked.receive(Head::Piece { is_last: false }, &piece);
    assert_eq!(result, Err(LinkError::MessageTooLong));
}

#[test]
fn frames_out_of_place_end_the_link() {
    let mut linked = Linked::new();
    let goodbye = linked.receive(Head::Goodbye(Goodbye::Removed), b"");
    assert_eq!(goodbye, Err(LinkError::Goodbye(Goodbye::Removed)));
    let piece = frame::head_bytes(&Head::Piece { is_last: true });
    let nested = linked.receive(Head::Piece { is_last: true }, &piece);
    assert_eq!(nested, Err(LinkError::OutOfPlace));
    let other = Frame {
        version: 2,
        head: Head::Pong {
            sent_us: 0,
            pings: 1,
        },
        body: b"",
        bytes: 0,
    };
    assert_eq!(
        linked.connection.receive(linked.now, other, 0),
        Err(LinkError::Version(2))
    );
}

#[test]
fn a_link_pings_more_often_while_a_request_waits_and_is_lost_in_silence() {
    let mut linked = Linked::new();
    linked
        .connection
        .pending()
        .ask(linked.now, linked.now + Duration::from_secs(1), "late");
    let mut pings = Vec::new();
    let mut expired = Vec::new();
    let mut waited_ms = 0;
    let silent = loop {
        match linked.connection.tick(linked.now) {
            Ok(due) => {
                pings.extend(due.ping);
                expired.extend(due.expired);
            }
            Err(error) => break error,
        }
        linked.now += Duration::from_millis(LINK_TICK_MS);
        waited_ms += LINK_TICK_MS;
    };
    assert_eq!(
        (silent, waited_ms),
        (
            LinkError::Silent(Duration::from_millis(PING_TIMEOUT_MS)),
            PING_TIMEOUT_MS
        )
    );
    assert_eq!(
        pings,
        [0, 500_000, 1_000_000, 1_500_000, 2_500_000, 3_500_000]
    );
    assert_eq!(expired, ["late"]);
}

#[test]
fn while_bytes_arrive_a_link_needs_no_pong_and_a_request_waits_for_the_transfer_timeout() {
    let mut linked = Linked::with_a_waiting_request();
    let expired_after_s = (0..1000).find(|_| {
        let due = linked.connection.tick(linked.now).unwrap();
        linked.now += Duration::from_secs(1);
        linked.connection.heard(linked.now);
        due.expired == ["asker"]
    });
    assert_eq!(expired_after_s, Some(60 + TRANSFER_MS_DEFAULT / 1000));
}

#[test]
fn the_peer_ends_a_request_at_its_deadline() {
    let mut linked = Linked::with_a_waiting_request();
    let ended = Effect::Ended {
        recipient: "asker",
        result: Err(UnknownResult::Deadline.into()),
    };
    assert_eq!(
        linked.receive(Head::Expired { id: 1 }, b""),
        Ok(Some(ended))
    );
}

#[test]
fn the_wait_for_a_sign_of_life_follows_the_setting_and_the_latest_round_trip() {
    for (ping_ms, round_trips_ms, lost_after_ms) in [
        (4000, &[0][..], 4500),
        (10_000, &[0], 10_500),
        (4000, &[0, 1000], 8000),
        (4000, &[3000, 0], 4500),
        (4000, &[60_000], 24_000),
    ] {
        let mut linked = Linked::new();
        linked.connection.timeouts.ping = Duration::from_millis(ping_ms);
        linked
            .connection
            .pending()
            .ask(linked.now, linked.now + Duration::from_secs(600), "asker");
        round_trips_ms
            .iter()
            .for_each(|time_ms| linked.measure(*time_ms));
        assert_eq!(
            linked.run(60_000, false),
            Err(lost_after_ms),
            "{round_trips_ms:?}"
        );
    }
}

#[test]
fn a_backlog_is_a_socket_that_stays_behind_while_the_peer_lives() {
    let mut linked = Linked::new();
    let start = linked.now;
    let at = |ms| start + Duration::from_millis(ms);
    let link = &mut linked.connection;
    assert!(!link.wrote(at(0), true) && !link.wrote(at(900), false) && !link.wrote(at(1000), true));
    assert!(link.wrote(at(1000 + LINK_BACKLOG_MS), true));
    let moments = [
        1999,
        2000,
        999 + TRANSFER_MS_DEFAULT,
        1000 + TRANSFER_MS_DEFAULT,
    ];
    assert_eq!(
        moments.map(|ms| link.is_backlogged(at(ms))),
        [false, true, true, false]
    );
    link.ping(at(3000));
    assert!(!link.wrote(at(3000 + LINK_SUSPECT_MS), true));
}

#[test]
fn a_request_waits_for_a_slow_peer_and_fails_within_five_seconds_of_a_hang() {
    for hangs_after_ms in (30_000..31_000).step_by(100) {
        let mut linked = Linked::with_a_waiting_request();
        assert_eq!(linked.run(hangs_after_ms, true), Ok(()));
        let lost_after_ms = linked.run(10_000, false).unwrap_err();
        // The rest of the five seconds is for the next replica:
        // `actors/engine/tests/replicas/hangs.rs`.
        assert!((4000..=4500).contains(&lost_after_ms), "{lost_after_ms} ms");
    }
}

#[test]
fn a_pause_of_this_node_is_not_held_against_the_peer_unless_the_link_was_silent_too_long() {
    for (delay_ms, is_kept) in [(PING_TIMEOUT_MS + 500, true), (LINK_SILENCE_MS_MAX, false)] {
        let mut linked = Linked::with_a_waiting_request();
        assert_eq!(linked.run(LINK_TICK_MS, false), Ok(()));
        linked.now += Duration::from_millis(delay_ms);
        assert_eq!(
            linked.connection.tick(linked.now).is_ok(),
            is_kept,
            "{delay_ms} ms"
        );
    }
}

#[test]
fn the_pings_of_both_sides_come_to_share_packets_at_any_phase() {
    for phase_ms in (0..1000).step_by(50) {
        let mut leader = Linked::of(Link::Request, true);
        let mut follower = Linked::new();
        let start = follower.now;
        let mut ticks = [start, start + Duration::from_millis(phase_ms)];
        let mut alone = 0;
        let mut shared = 0;
        for ms in 0..30_000 {
            let now = start + Duration::from_millis(ms);
            leader.now = now;
            follower.now = now;
            let [leads, follows] = [(&mut leader, 0), (&mut follower, 1)].map(|(side, at)| {
                if now < ticks[at] {
                    return None;
                }
                let ping = side.connection.tick(now).unwrap().ping;
                ticks[at] = now + side.connection.until_tick(now);
                side.connection.heard(now);
                ping
            });
            let is_settled = ms >= 15_000;
            assert_eq!(
                follows.and_then(|_| leader.connection.ping_with_pong(now)),
                None
            );
            alone += usize::from(is_settled && follows.is_some());
            let joins = leads.and_then(|_| follower.connection.ping_with_pong(now));
            follower.connection.heard(now);
            shared += usize::from(is_settled && joins.is_some());
        }
        assert_eq!((alone, shared), (0, 16), "{phase_ms} ms apart");
    }
}

#[test]
fn an_idle_link_is_suspected_and_lost_on_time_with_the_ticks_that_it_asks_for() {
    for is_leading in [false, true] {
        let Linked {
            mut connection,
            now: start,
        } = Linked::of(Link::Request, is_leading);
        let mut now = start;
        let mut suspected = None;
        while connection.tick(now).is_ok() {
            suspected = suspected.or(connection.is_suspected(now).then_some(now));
            now += connection.until_tick(now);
        }
        let ticks =
            [suspected.unwrap(), now].map(|at| (at - start).as_millis() as u64 / LINK_TICK_MS);
        assert_eq!(
            ticks,
            [LINK_SUSPECT_MS, PING_TIMEOUT_MS].map(|ms| ms / LINK_TICK_MS)
        );
    }
}

/// A bulk link that has had its first pong, and has then carried nothing for twenty seconds.
fn resting() -> Linked {
    let mut linked = Linked::of(Link::Bulk, false);
    linked.measure(0);
    assert_eq!(linked.run(20_000, false), Ok(()));
    linked
}

#[test]
fn an_idle_bulk_link_pings_twice_a_minute() {
    assert_eq!(
        resting().run(60_000, false),
        Err(PING_INTERVAL_IDLE_MS - 20_000 + PING_TIMEOUT_MS)
    );
}

#[test]
fn a_bulk_link_pings_as_soon_as_it_sends_serves_or_receives() {
    let uses: [fn(&mut Linked); 4] = [
        |linked| {
            _ = linked
                .connection
                .pending()
                .ask(linked.now, linked.now, "asker");
        },
        |linked| _ = linked.request(3, b""),
        |linked| _ = linked.receive(Head::Piece { is_last: false }, b"long"),
        |linked| linked.connection.set_within_frame(true),
    ];
    for begin in uses {
        let mut linked = resting();
        begin(&mut linked);
        assert_eq!(
            linked.run(60_000, false),
            Err(LINK_TICK_MS + PING_TIMEOUT_MS)
        );
    }
}

#[test]
fn an_idle_bulk_link_ends_with_a_hang_of_this_node_and_with_the_request_link() {
    let mut hung = resting();
    assert!(
        hung.connection
            .tick(hung.now + Duration::from_millis(LINK_SILENCE_MS_MAX))
            .is_err()
    );
    let mut doubted = resting();
    assert_eq!(
        doubted.connection.doubt(doubted.now),
        Err(LinkError::Silent(Duration::from_secs(20)))
    );
    doubted.connection.heard(doubted.now);
    assert_eq!(doubted.connection.doubt(doubted.now), Ok(()));
    assert_eq!(
        doubted.run(60_000, false),
        Err(LINK_TICK_MS + PING_TIMEOUT_MS)
    );
}

#[test]
fn a_pong_measures_the_round_trip_and_a_false_one_does_no_harm() {
    let mut linked = Linked::new();
    linked.now += Duration::from_micros(500);
    assert_eq!(
        linked.receive(
            Head::Pong {
                sent_us: 100,
                pings: 1
            },
            b""
        ),
        Ok(Some(Effect::Measured {
            sent_us: 100,
            pings: 1
        }))
    );
    assert_eq!(linked.connection.round_trip().smoothed_us(), Some(400));
    assert_eq!(
        linked.receive(
            Head::Pong {
                sent_us: u64::MAX,
                pings: 1
            },
            b""
        ),
        Ok(Some(Effect::Measured {
            sent_us: u64::MAX,
            pings: 1
        }))
    );
    assert_eq!(linked.connection.round_trip().smoothed_us(), Some(400));
}

#[test]
fn a_lost_link_ends_its_requests_as_unknown() {
    let mut linked = Linked::new();
    linked
        .connection
        .pending()
        .ask(linked.now, linked.now + Duration::from_secs(1), "asker");
    let (recipients, error) = linked.connection.close();
    assert_eq!(recipients.collect::<Vec<_>>(), ["asker"]);
    assert_eq!(error, RequestError::Unknown(UnknownResult::LinkLost));
}

#[test]
fn what_a_stopping_peer_has_not_replied_to_was_not_executed() {
    let mut linked = Linked::with_a_waiting_request();
    linked
        .receive(Head::Goodbye(Goodbye::Stopping), b"")
        .unwrap_err();
    assert_eq!(
        linked.connection.close().1,
        RequestError::Refused(Refusal::Stopping)
    );
}

#[test]
fn a_peer_is_suspected_while_a_ping_stays_unanswered() {
    let mut linked = Linked::new();
    let sent_us = linked.connection.ping(linked.now);
    assert!(
        !linked
            .connection
            .is_suspected(linked.now + Duration::from_millis(LINK_SUSPECT_MS - 1))
    );
    linked.now += Duration::from_millis(LINK_SUSPECT_MS);
    assert!(linked.connection.is_suspected(linked.now));
    linked
        .receive(Head::Pong { sent_us, pings: 1 }, b"")
        .unwrap();
    assert!(!linked.connection.is_suspected(linked.now));
}

#[test]
fn the_percentile_is_of_the_latest_answers() {
    let mut round_trip = RoundTrip::default();
    assert_eq!(round_trip.answer_p95_us(), None);
    round_trip.answer(Duration::from_micros(7));
    assert_eq!(round_trip.answer_p95_us(), Some(7));
    (0..2 * ANSWERS).for_each(|_| round_trip.answer(Duration::from_secs(9)));
    (1..=100).for_each(|time_us| round_trip.answer(Duration::from_micros(time_us)));
    assert_eq!(round_trip.answer_p95_us(), Some(9_000_000));
    (1..=100).for_each(|time_us| round_trip.answer(Duration::from_micros(time_us)));
    assert_eq!(round_trip.answer_p95_us(), Some(97));
}

#[test]
fn one_late_pong_moves_the_smoothed_time_by_an_eighth() {
    let mut round_trip = RoundTrip::default();
    round_trip.pong(Duration::from_micros(800));
    round_trip.pong(Duration::from_micros(8800));
    assert_eq!(round_trip.smoothed_us(), Some(1800));
    assert_eq!(round_trip.least_us(), Some(800));
}

#[test]
fn a_new_link_forgets_its_late_pongs_at_the_first_timely_one() {
    let after_late_pongs = |count: u8| {
        let mut round_trip = RoundTrip::default();
        (0..count).for_each(|_| round_trip.pong(Duration::from_micros(47_000)));
        round_trip.pong(Duration::from_micros(200));
        round_trip.smoothed_us()
    };
    assert_eq!(
        [1, SETTLING_PONGS - 1].map(after_late_pongs),
        [Some(200); 2]
    );
    assert_eq!(
        [SETTLING_PONGS, u8::MAX].map(after_late_pongs),
        [Some(41_150); 2]
    );
}
