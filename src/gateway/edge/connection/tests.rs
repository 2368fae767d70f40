use super::*;

struct Fixture {
    connection: ConnectionCore,
    now: Instant,
}

impl Fixture {
    fn begin() -> Fixture {
        let now = Instant::now();
        Fixture {
            connection: ConnectionCore::new(now),
            now,
        }
    }

    fn after(&mut self, time: Duration) -> &mut ConnectionCore {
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
    let mut fixture = Fixture::begin();
    fixture.after(HEAD_TIMEOUT - JUST_BEFORE);
    fixture.check(None);
    fixture.after(JUST_BEFORE);
    fixture.check(Some(CloseReason::SlowHead));
}

#[test]
fn the_second_head_has_a_deadline_too_from_its_first_byte_on() {
    let mut fixture = Fixture::begin();
    fixture.read(100);
    let now = fixture.now;
    fixture.connection.begin(false, now);
    fixture
        .after(Duration::from_secs(600))
        .end(now + Duration::from_secs(600));
    fixture.after(KEEP_ALIVE - JUST_BEFORE);
    fixture.check(None);
    fixture.read(1);
    fixture.after(HEAD_TIMEOUT - JUST_BEFORE);
    fixture.read(1);
    fixture.check(None);
    fixture.after(JUST_BEFORE);
    fixture.check(Some(CloseReason::SlowHead));
}

#[test]
fn an_idle_connection_is_kept_for_a_while() {
    let mut fixture = Fixture::begin();
    let now = fixture.now;
    fixture.connection.begin(false, now);
    fixture.connection.end(now);
    fixture.after(KEEP_ALIVE);
    fixture.check(Some(CloseReason::Idle));
}

#[test]
fn a_pipelined_head_has_a_deadline() {
    let mut fixture = Fixture::begin();
    let now = fixture.now;
    fixture.connection.begin(false, now);
    fixture.connection.keep(5);
    assert!(fixture.connection.end(now), "it has its turn now");
    fixture.after(HEAD_TIMEOUT);
    fixture.check(Some(CloseReason::SlowHead));
}

#[test]
fn bytes_after_a_body_wait_for_the_response() {
    let mut fixture = Fixture::begin();
    let now = fixture.now;
    fixture.connection.begin(true, now);
    fixture.read(64 << 20);
    assert!(!fixture.connection.is_ahead());
    fixture.connection.end_body(true, now);
    assert!(fixture.connection.is_ahead());
    assert!(!fixture.connection.end(now), "nothing came");
    assert!(!fixture.connection.is_ahead());
}

#[test]
fn a_connection_of_http2_is_idle_while_it_has_no_request() {
    let mut fixture = Fixture::begin();
    let now = fixture.now;
    fixture.connection.multiplex(now);
    fixture.after(KEEP_ALIVE - JUST_BEFORE);
    assert!(fixture.connection.begin_stream(now) && fixture.connection.begin_stream(now));
    fixture.after(10 * KEEP_ALIVE);
    let now = fixture.now;
    fixture.connection.end_stream(now);
    assert_eq!(fixture.connection.waited(now), None, "one is left");
    fixture.connection.end_stream(now);
    // Frames that belong to no request, such as pings, do not keep the connection alive.
    fixture.after(KEEP_ALIVE - JUST_BEFORE);
    fixture.read(17);
    fixture.check(None);
    fixture.after(JUST_BEFORE);
    fixture.check(Some(CloseReason::Idle));
    assert!(!fixture.connection.begin_stream(now));
}

#[test]
fn an_unread_body_is_limited_in_length_and_time() {
    for (bytes, time) in [
        (LEFTOVER_BYTES_MAX + 1, Duration::ZERO),
        (1, LEFTOVER_TIMEOUT),
    ] {
        let mut fixture = Fixture::begin();
        let now = fixture.now;
        fixture.connection.begin(true, now);
        fixture.connection.end_body(false, now);
        fixture.connection.end(now);
        fixture.read(LEFTOVER_BYTES_MAX);
        fixture.check(None);
        if bytes > LEFTOVER_BYTES_MAX {
            fixture.read(1);
        }
        fixture.after(time);
        fixture.check(Some(CloseReason::Leftover));
    }
}

#[test]
fn each_head_has_its_own_room_and_a_body_needs_none() {
    let mut fixture = Fixture::begin();
    fixture.read(HEAD_BYTES_MAX);
    assert_eq!(
        (fixture.connection.head_room(), fixture.connection.head()),
        (0, HeadProgress::Part)
    );
    let now = fixture.now;
    fixture.connection.begin(true, now);
    fixture.read(HEAD_BYTES_MAX);
    assert_eq!(fixture.connection.head_room(), HEAD_BYTES_MAX);
    fixture.connection.end_body(true, now);
    fixture.connection.end(now);
    assert_eq!(fixture.connection.head(), HeadProgress::Nothing);
    fixture.read(1);
    assert_eq!(fixture.connection.head_room(), HEAD_BYTES_MAX - 1);
}
