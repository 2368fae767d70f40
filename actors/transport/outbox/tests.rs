use super::*;
use crate::frame::{Read, read};
use std::time::Duration;
use troupe_base::limits::FRAME_BYTES_MAX;

struct Sent {
    outbox: Outbox<&'static str>,
    pending: Pending<&'static str>,
    now: Instant,
}

impl Sent {
    fn new() -> Sent {
        Sent {
            outbox: Outbox::new(),
            pending: Pending::new(),
            now: troupe_base::clock::monotonic_now(),
        }
    }

    fn request(&self, bytes: usize, recipient: &'static str) -> OutgoingMessage<&'static str> {
        OutgoingMessage::Request {
            subsystem: 3,
            body: vec![1; bytes].into(),
            asked: self.now,
            deadline: Duration::from_secs(1),
            recipient,
            origin: RequestOrigin::default(),
        }
    }

    fn push(&mut self, bytes: usize, recipient: &'static str) -> Option<NotSent> {
        let message = self.request(bytes, recipient);
        self.outbox.push(message).err()
    }

    /// The heads of the frames that one fill makes, and the requests that are late.
    fn fill(&mut self) -> (Vec<Head>, Vec<&'static str>) {
        let mut bytes = Vec::new();
        let encoded = self.outbox.fill(self.now, 1, &mut self.pending, &mut bytes);
        assert!(bytes.len() <= 2 * PIECE_BYTES_MAX + 3 * FRAME_BYTES_MAX);
        let mut rest = bytes.as_slice();
        let mut heads = Vec::new();
        while let Ok(Read::Frame(frame)) = read(rest) {
            rest = &rest[frame.bytes..];
            heads.push(frame.head);
        }
        assert!(rest.is_empty());
        (heads, encoded.late)
    }
}

fn is_piece(head: &Head) -> bool {
    matches!(head, Head::Piece { .. })
}

#[test]
fn short_messages_are_sent_between_the_pieces_of_a_long_one() {
    let mut sent = Sent::new();
    assert_eq!(sent.push(4 << 20, "long"), None);
    assert_eq!(sent.push(10, "short"), None);
    let (heads, _) = sent.fill();
    assert!(
        !is_piece(&heads[0]) && heads[1..].iter().all(is_piece),
        "{heads:?}"
    );
    assert_eq!(sent.push(10, "short"), None);
    let (heads, _) = sent.fill();
    assert!(
        !is_piece(&heads[0]) && heads[1..].iter().all(is_piece),
        "{heads:?}"
    );
    let rest: usize =
        std::iter::from_fn(|| Some(sent.fill().0.len()).filter(|count| *count > 0)).sum();
    assert!(rest > 0);
    assert_eq!(sent.outbox.loads, [QueueLoad::default(); 3]);
}

#[test]
fn each_size_has_its_turn_in_every_round() {
    let mut sent = Sent::new();
    assert_eq!(sent.push(2 * PIECE_BYTES_MAX, "long"), None);
    (0..100).for_each(|_| assert_eq!(sent.push(PIECE_BYTES_MAX, "medium"), None));
    (0..100).for_each(|_| assert_eq!(sent.push(SMALL_MESSAGE_BYTES_MAX, "small"), None));
    sent.fill();
    let sent: Vec<&str> = sent.pending.into_recipients().collect();
    assert_eq!(sent, [&["small"; 8][..], &["medium", "long"]].concat());
}

#[test]
fn one_way_messages_keep_their_order_and_pass_no_small_request() {
    let mut sent = Sent::new();
    sent.push(SMALL_MESSAGE_BYTES_MAX, "small");
    for (subsystem, bytes) in [(1, 2 * SMALL_MESSAGE_BYTES_MAX), (2, 1)] {
        sent.outbox
            .push(OutgoingMessage::Tell {
                subsystem,
                body: vec![0; bytes].into(),
            })
            .unwrap();
    }
    let (heads, _) = sent.fill();
    assert!(matches!(
        heads[..],
        [
            Head::Request { .. },
            Head::Tell { subsystem: 1 },
            Head::Tell { subsystem: 2 }
        ]
    ));
}

#[test]
fn requests_beyond_the_limit_of_those_in_flight_are_not_sent_and_hold_up_nothing() {
    let mut sent = Sent::new();
    (0..LINK_REQUESTS_IN_FLIGHT_MAX)
        .for_each(|_| _ = sent.pending.ask(sent.now, sent.now, "in flight"));
    sent.push(1, "small");
    sent.push(1 << 20, "long");
    sent.outbox
        .push(OutgoingMessage::Tell {
            subsystem: 2,
            body: vec![0; 1 << 20].into(),
        })
        .unwrap();
    assert_eq!(
        sent.fill(),
        (vec![Head::Piece { is_last: false }], vec!["small", "long"])
    );
}

#[test]
fn a_full_queue_refuses_and_an_empty_one_takes_any_message() {
    let mut sent = Sent::new();
    assert_eq!(sent.push(LINK_QUEUE_BYTES_MAX + 1, "alone"), None);
    assert_eq!(sent.push(1 << 20, "more"), Some(NotSent::QueueFull));
    assert_eq!(
        sent.push(1, "short"),
        None,
        "a long message keeps no short one out"
    );
    assert_eq!(
        sent.push(MESSAGE_BYTES_MAX + 1, "too long"),
        Some(NotSent::TooLong)
    );
    while !sent.fill().0.is_empty() {}
    (0..LINK_QUEUE_MESSAGES_MAX).for_each(|_| assert_eq!(sent.push(1, "x"), None));
    assert_eq!(sent.push(1, "more"), Some(NotSent::QueueFull));
    // Answers are bounded by what is served.
    sent.outbox.push_always(OutgoingMessage::Answer {
        id: 1,
        answer: Ok(Bytes::new()),
    });
    assert!(sent.outbox.answer_bytes() > 0);
}

#[test]
fn a_request_that_has_waited_keeps_its_whole_deadline_until_its_grace_ends() {
    let mut sent = Sent::new();
    let second = Duration::from_secs(1);
    sent.push(10, "waits");
    sent.now += 2 * second;
    assert!(matches!(
        sent.fill().0[..],
        [Head::Request {
            deadline_ms: 1000,
            ..
        }]
    ));
    assert_eq!(
        (
            sent.push(10, "a"),
            sent.push(1 << 20, "b"),
            sent.push(10, "c")
        ),
        (None, None, None)
    );
    assert_eq!(
        sent.outbox.expired(sent.now + second, second),
        Vec::<&str>::new()
    );
    assert_eq!(
        sent.outbox.expired(sent.now + 2 * second, second),
        ["a", "c", "b"]
    );
    assert_eq!(sent.outbox.loads, [QueueLoad::default(); 3]);
}

#[test]
fn a_queue_that_closes_gives_back_what_was_not_sent() {
    let mut sent = Sent::new();
    sent.push(1 << 20, "under way");
    sent.fill();
    sent.push(10, "a");
    sent.push(1 << 20, "b");
    assert_eq!(sent.outbox.close(NotSent::NoLink), ["a", "b"]);
    assert_eq!(sent.push(1, "c"), Some(NotSent::NoLink));
    assert_eq!(
        sent.pending.into_recipients().collect::<Vec<_>>(),
        ["under way"]
    );
}

#[test]
fn an_answer_counts_as_encoded_with_its_last_piece() {
    let mut sent = Sent::new();
    let answer = Ok(vec![0; PIECE_BYTES_MAX + 1].into());
    sent.outbox
        .push_always(OutgoingMessage::Answer { id: 7, answer });
    let mut bytes = Vec::new();
    assert_eq!(
        sent.outbox
            .fill(sent.now, 1, &mut sent.pending, &mut bytes)
            .answers,
        0
    );
    bytes.clear();
    assert_eq!(
        sent.outbox
            .fill(sent.now, 1, &mut sent.pending, &mut bytes)
            .answers,
        1
    );
}

#[test]
fn an_answer_is_delivered_once_and_not_after_its_deadline() {
    let start = troupe_base::clock::monotonic_now();
    let second = Duration::from_secs(1);
    let mut pending = Pending::new();
    let a = pending.ask(start, start + second, "a");
    let b = pending.ask(start, start + 3 * second, "b");
    assert_eq!(pending.expired(start + second, second).count(), 0);
    assert_eq!(
        pending
            .expired(start + second, Duration::ZERO)
            .collect::<Vec<_>>(),
        ["a"]
    );
    assert_eq!(pending.answered(start + second, a), None);
    assert_eq!(
        pending.answered(start + 2 * second, b),
        Some(("b", 2 * second))
    );
    assert_eq!(pending.answered(start + 2 * second, b), None);
    pending.ask(start, start, "c");
    assert_eq!(pending.into_recipients().collect::<Vec<_>>(), ["c"]);
}
