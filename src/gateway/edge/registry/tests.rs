use super::*;
use crate::edge::Purpose;
use crate::edge::limits::{ANSWER_GRACE_S, CONNECTIONS_MAX_DEFAULT};
use futures_util::future::AbortHandle;
use std::time::Duration;
use troupe_base::tenant::Tenant;

const KEY: Tenant = Tenant::of_key([1; 12]);

struct Fixture {
    registry: Arc<Registry>,
    now: Instant,
}

impl Fixture {
    fn admit(&self, after_ms: u64) -> Option<Arc<ClientLink>> {
        self.registry
            .admit(self.now + Duration::from_millis(after_ms), None)
    }
}

fn begin(connections_max: usize) -> Fixture {
    Fixture {
        registry: Registry::start(Capacity::new(connections_max), None),
        now: Instant::now(),
    }
}

fn is_cut(link: &ClientLink) -> bool {
    link.with(|connection| connection.close_reason().is_some())
}

#[actix_rt::test]
async fn a_full_listener_sheds_the_stalest_connection() {
    let fixture = begin(2);
    let oldest = fixture.admit(0).unwrap();
    let second = fixture.admit(1000).unwrap();
    let new_connection = fixture.admit(2000).unwrap();
    assert!(is_cut(&oldest) && !is_cut(&second) && !is_cut(&new_connection));
}

#[actix_rt::test]
async fn a_flood_of_unfinished_heads_spares_a_probe_from_its_address_that_is_late() {
    let fixture = begin(8);
    let unfinished = |ms| {
        let link = fixture.admit(ms).unwrap();
        link.with(|connection| connection.read(1, || fixture.now));
        link
    };
    let probe = fixture.admit(0).unwrap();
    let flood: Vec<_> = (1..100).map(unfinished).collect();
    assert!(is_cut(&flood[0]) && !is_cut(&probe));
}

#[actix_rt::test]
async fn a_client_that_waits_for_its_response_is_not_shed() {
    let fixture = begin(1);
    let busy = fixture.admit(0).unwrap();
    busy.handle(busy.begin(false, fixture.now).unwrap())
        .claim(KEY, Purpose::Call, None)
        .unwrap();
    assert!(fixture.admit(60_000).is_none());
    assert!(!is_cut(&busy));
    drop(busy);
    assert!(fixture.admit(60_000).is_some());
}

#[actix_rt::test]
async fn the_sweep_checks_every_deadline_and_removes_closed_connections() {
    let fixture = begin(2);
    let slow = fixture.admit(0).unwrap();
    let gone = fixture.admit(0).unwrap();
    drop(gone);
    fixture
        .registry
        .sweep(fixture.now + super::super::limits::HEAD_TIMEOUT);
    assert!(is_cut(&slow));
    assert_eq!(fixture.registry.lock().links.len(), 1);
}

#[actix_rt::test]
async fn ten_thousand_users_have_a_poll_each_and_further_ones_displace_the_oldest() {
    let fixture = begin(CONNECTIONS_MAX_DEFAULT);
    let poll = |user: u32| {
        let link = fixture.admit(0).unwrap();
        let request = link.handle(link.begin(false, fixture.now).unwrap());
        request
            .claim(KEY.user("bucket", &user.to_string()), Purpose::Poll, None)
            .map(|()| link)
    };
    let first: Vec<_> = (0..10_000).map(|user| poll(user).unwrap()).collect();
    assert!(!first.iter().any(|link| is_cut(link)));
    let late: Vec<_> = (10_000..10_200).map(|user| poll(user).unwrap()).collect();
    assert!(is_cut(&first[0]) && !first[200..].iter().chain(&late).any(|link| is_cut(link)));
    assert!(poll(5000).is_err(), "no user holds more than this one");
}

#[actix_rt::test]
async fn an_answer_that_is_not_taken_ends_and_a_request_that_waits_for_the_node_does_not() {
    let fixture = begin(2);
    let [unread, waiting] = [0, 0].map(|ms| fixture.admit(ms).unwrap());
    unread.answer(
        unread.begin(false, fixture.now).unwrap(),
        false,
        fixture.now,
    );
    waiting.begin(false, fixture.now).unwrap();
    for _ in 0..=ANSWER_GRACE_S {
        assert!(!is_cut(&unread));
        fixture.registry.sweep(fixture.now);
    }
    assert!(is_cut(&unread) && !is_cut(&waiting));
}

/// Regression test: a worker used to shed only its own connections. If it was delayed while the
/// others took all slots, it refused clients despite any number of idle connections.
#[actix_rt::test]
async fn a_worker_without_connections_sheds_those_of_another() {
    let fixture = begin(2);
    std::thread::scope(|workers| {
        let all = workers.spawn(|| (fixture.admit(0).unwrap(), fixture.admit(1000).unwrap()));
        let (oldest, second) = all.join().unwrap();
        let new_connection = workers
            .spawn(|| fixture.admit(2000))
            .join()
            .unwrap()
            .unwrap();
        assert!(is_cut(&oldest) && !is_cut(&second) && !is_cut(&new_connection));
    });
}

#[actix_rt::test]
async fn workers_that_are_full_at_once_shed_one_connection_for_each_new_connection() {
    let fixture = begin(40);
    let old: Vec<_> = (0..40).map(|i| fixture.admit(i).unwrap()).collect();
    let new_connections: Vec<_> = std::thread::scope(|workers| {
        let workers: Vec<_> = (0..4)
            .map(|_| {
                workers.spawn(|| {
                    (0..5)
                        .map(|_| fixture.admit(1000).unwrap())
                        .collect::<Vec<_>>()
                })
            })
            .collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });
    assert_eq!(
        old.iter().map(|link| is_cut(link)).collect::<Vec<_>>(),
        [[true; 20], [false; 20]].concat()
    );
    assert!(!new_connections.iter().any(|link| is_cut(link)));
}

#[actix_rt::test]
async fn a_verified_request_is_shed_only_once_it_stalls_and_a_cut_connection_begins_none() {
    let fixture = begin(1);
    let link = fixture.admit(0).unwrap();
    let request = link.begin(true, fixture.now).unwrap();
    link.handle(request)
        .claim(KEY, Purpose::Call, None)
        .unwrap();
    link.report(request, |progress| progress.wait(fixture.now));
    assert!(fixture.admit(999).is_none());
    assert!(fixture.admit(1000).is_some());
    assert_eq!(link.begin(false, fixture.now), None);
}

#[actix_rt::test]
async fn a_stream_is_shed_without_the_others_of_its_connection_and_is_not_served_afterwards() {
    let fixture = begin(2);
    let link = fixture.admit(0).unwrap();
    let [(unsigned, reset), (poll, kept)] =
        [None, fixture.registry.slot(fixture.now)].map(|slot| {
            let (abort, _) = AbortHandle::new_pair();
            (
                link.begin_stream(slot, abort.clone(), fixture.now).unwrap(),
                abort,
            )
        });
    link.handle(poll).claim(KEY, Purpose::Poll, None).unwrap();
    assert!(fixture.admit(0).is_some());
    assert!(reset.is_aborted() && !kept.is_aborted() && !is_cut(&link));
    assert!(
        link.handle(unsigned)
            .claim(KEY, Purpose::Call, None)
            .is_err()
    );
}
