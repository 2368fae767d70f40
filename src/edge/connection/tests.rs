use super::*;
use crate::budget::{Budget, Owner};

struct Story {
    connection: Connection,
    now: Instant,
}

impl Story {
    fn begin(budget_bytes: usize) -> Story {
        let share = Budget::new(budget_bytes, budget_bytes).empty_share(Owner::Anonymous);
        let now = Instant::now();
        Story { connection: Connection::new(now, share), now }
    }

    fn after(&mut self, time: Duration) -> &mut Connection {
        self.now += time;
        self.connection.check_time(self.now);
        &mut self.connection
    }

    fn read(&mut self, bytes: usize) {
        let now = self.now;
        self.connection.read(bytes, || now);
    }

    #[track_caller]
    fn check(&self, cut: Option<CloseReason>) {
        assert_eq!(self.connection.close_reason(), cut);
    }
}

const JUST_BEFORE: Duration = Duration::from_millis(1);

#[test]
fn a_silent_new_connection_has_the_head_deadline() {
    let mut story = Story::begin(0);
    story.after(HEAD_TIMEOUT - JUST_BEFORE);
    story.check(None);
    story.after(JUST_BEFORE);
    story.check(Some(CloseReason::SlowHead));
}

#[test]
fn the_second_head_has_a_deadline_too_from_its_first_byte_on() {
    let mut story = Story::begin(0);
    story.read(100);
    let now = story.now;
    story.connection.begin(false, now);
    story.after(Duration::from_secs(600)).end(now + Duration::from_secs(600));
    story.after(KEEP_ALIVE - JUST_BEFORE);
    story.check(None);
    story.read(1);
    story.after(HEAD_TIMEOUT - JUST_BEFORE);
    story.read(1);
    story.check(None);
    story.after(JUST_BEFORE);
    story.check(Some(CloseReason::SlowHead));
}

#[test]
fn an_idle_connection_is_kept_for_a_while() {
    let mut story = Story::begin(0);
    let now = story.now;
    story.connection.begin(false, now);
    story.connection.end(now);
    story.after(KEEP_ALIVE);
    story.check(Some(CloseReason::Idle));
}

#[test]
fn a_pipelined_head_has_a_deadline() {
    let mut story = Story::begin(0);
    let now = story.now;
    story.connection.begin(false, now);
    story.connection.keep(5);
    assert!(story.connection.end(now), "it has its turn now");
    story.after(HEAD_TIMEOUT);
    story.check(Some(CloseReason::SlowHead));
}

#[test]
fn bytes_after_a_body_wait_for_the_response() {
    let mut story = Story::begin(0);
    let now = story.now;
    story.connection.begin(true, now);
    story.read(64 << 20);
    assert!(!story.connection.is_ahead());
    story.connection.end_body(true, now);
    assert!(story.connection.is_ahead());
    assert!(!story.connection.end(now), "nothing came");
    assert!(!story.connection.is_ahead());
}

#[test]
fn a_connection_of_http2_is_idle_while_it_has_no_request() {
    let mut story = Story::begin(0);
    let now = story.now;
    story.connection.multiplex(now);
    story.after(KEEP_ALIVE - JUST_BEFORE);
    assert!(story.connection.begin_stream(now) && story.connection.begin_stream(now));
    story.after(10 * KEEP_ALIVE);
    let now = story.now;
    story.connection.end_stream(now);
    assert_eq!(story.connection.waited(now), None, "one is left");
    story.connection.end_stream(now);
    // Frames that belong to no request, such as pings, do not keep the connection alive.
    story.after(KEEP_ALIVE - JUST_BEFORE);
    story.read(17);
    story.check(None);
    story.after(JUST_BEFORE);
    story.check(Some(CloseReason::Idle));
    assert!(!story.connection.begin_stream(now));
}

#[test]
fn an_unread_body_is_limited_in_length_and_time() {
    for (bytes, time) in [(LEFTOVER_BYTES_MAX + 1, Duration::ZERO), (1, LEFTOVER_TIMEOUT)] {
        let mut story = Story::begin(0);
        let now = story.now;
        story.connection.begin(true, now);
        story.connection.end_body(false, now);
        story.connection.end(now);
        story.read(LEFTOVER_BYTES_MAX);
        story.check(None);
        if bytes > LEFTOVER_BYTES_MAX {
            story.read(1);
        }
        story.after(time);
        story.check(Some(CloseReason::Leftover));
    }
}

#[test]
fn long_heads_are_counted_until_their_answer_is_sent() {
    let mut story = Story::begin(64 << 10);
    story.read(32 << 10);
    story.check(None);
    let now = story.now;
    story.connection.begin(false, now);
    story.connection.end(now);
    story.read(30 << 10);
    story.check(None);
    story.read(10 << 10);
    story.check(Some(CloseReason::BudgetExhausted));
}
