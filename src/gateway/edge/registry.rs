//! The connections of one listener. The registry checks their deadlines every second and sheds some when it is full.
//!
//! A full listener frees a slot for a new client in the order of [`shedding`]. It never sheds a verified request that
//! makes progress or waits for the server. If only those remain, it refuses the new client. There is no limit per
//! address, because the users behind a proxy share one.
//!
//! All workers of a listener share its registry and its capacity. With a registry per worker, a worker that was delayed
//! while the others took all slots would have nothing to shed. The lock is taken when a client connects or opens an
//! additional stream, and once a second.

use super::capacity::{Capacity, Slot};
use super::connection::ConnectionCore;
use super::limits::{SHED_DIVISOR, SWEEP_INTERVAL, UNAUTHENTICATED_DIVISOR};
use super::link::{self, ClientLink};
use crate::budget::Share;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;
use troupe_control::Control;

/// The connections of one listener.
pub struct Registry {
    control: Option<Control>,
    capacity: Arc<Capacity>,
    state: Mutex<RegistryState>,
}

#[derive(Debug, Default)]
struct RegistryState {
    /// Clients refused since the last sweep.
    refused: usize,
    /// Closed connections stay listed until the next sweep.
    links: Vec<Weak<ClientLink>>,
}

impl Registry {
    /// Creates a registry and spawns its sweep task, which ends when the registry is dropped. The task checks the
    /// credentials of requests against `control`.
    pub fn start(capacity: Arc<Capacity>, control: Option<Control>) -> Arc<Registry> {
        let registry = Arc::new(Registry { control, capacity, state: Mutex::default() });
        let weak = Arc::downgrade(&registry);
        actix_rt::spawn(async move {
            let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let Some(registry) = weak.upgrade() else { return };
                registry.sweep(Instant::now());
            }
        });
        registry
    }

    /// Admits a connection; `None` if it must be refused.
    pub fn admit(&self, now: Instant, address: Option<IpAddr>, head_share: Share) -> Option<Arc<ClientLink>> {
        let mut state = self.lock();
        let slot = self.take_slot(&mut state, now)?;
        let link = Arc::new(ClientLink::new(ConnectionCore::new(now, head_share), slot, address));
        state.links.push(Arc::downgrade(&link));
        Some(link)
    }

    /// A slot for an additional request on a connection; `None` if it must be refused.
    pub(super) fn slot(&self, now: Instant) -> Option<Slot> {
        self.take_slot(&mut self.lock(), now)
    }

    /// The caller holds the lock during shedding, so that no other worker takes the freed slot.
    fn take_slot(&self, state: &mut RegistryState, now: Instant) -> Option<Slot> {
        let slot = self.capacity.slot().or_else(|| {
            shed(&state.links, self.capacity.connections_max.div_ceil(UNAUTHENTICATED_DIVISOR), now);
            self.capacity.slot()
        });
        state.refused += usize::from(slot.is_none());
        slot
    }

    fn sweep(&self, now: Instant) {
        let (refused, links) = {
            let mut state = self.lock();
            let mut links = Vec::with_capacity(state.links.len());
            state.links.retain(|link| {
                let link = link.upgrade();
                let is_open = link.is_some();
                links.extend(link);
                is_open
            });
            (std::mem::take(&mut state.refused), links)
        };
        if refused > 0 {
            log::warn!(
                "{refused} clients were refused: all {} connections are busy (`connections_max`)",
                self.capacity.connections_max
            );
        }
        for link in links {
            link.sweep(now, |credential| {
                self.control.as_ref().is_none_or(|control| credential.is_valid(control))
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, RegistryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Frees some slots, if any can be shed.
fn shed(links: &[Weak<ClientLink>], unauthenticated_share: usize, now: Instant) {
    let links: Vec<Arc<ClientLink>> = links.iter().filter_map(Weak::upgrade).collect();
    let mut slots = Vec::new();
    let mut candidates = Vec::new();
    for link in &links {
        link.candidates(now, |request, candidate| {
            slots.push((link, request));
            candidates.push(candidate);
        });
    }
    let in_order =
        link::order(&candidates, unauthenticated_share, rand::random).into_iter().map(|at| slots[at]);
    // A candidate may have made progress since it was listed. The next one is shed instead.
    let shed = in_order.filter(|(link, request)| link.shed(*request, now));
    let count = shed.take(candidates.len().div_ceil(SHED_DIVISOR)).count();
    log::debug!("{count} connections and streams were closed to free slots");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::edge::Purpose;
    use crate::edge::limits::{ANSWER_GRACE_S, CONNECTIONS_MAX_DEFAULT};
    use futures_util::future::AbortHandle;
    use std::time::Duration;
    use troupe_base::account::Account;

    const KEY: Account = Account::of_key([1; 12]);

    struct Fixture {
        registry: Arc<Registry>,
        now: Instant,
    }

    impl Fixture {
        fn admit(&self, after_ms: u64) -> Option<Arc<ClientLink>> {
            let share = Budget::new(0, 0).anonymous_share();
            self.registry.admit(self.now + Duration::from_millis(after_ms), None, share)
        }
    }

    fn begin(connections_max: usize) -> Fixture {
        Fixture { registry: Registry::start(Capacity::new(connections_max), None), now: Instant::now() }
    }

    fn is_cut(link: &ClientLink) -> bool {
        link.with(|connection| connection.close_reason().is_some())
    }

    #[actix_rt::test]
    async fn a_full_listener_sheds_the_stalest_connection() {
        let fixture = begin(2);
        let oldest = fixture.admit(0).unwrap();
        let second = fixture.admit(1000).unwrap();
        let newcomer = fixture.admit(2000).unwrap();
        assert!(is_cut(&oldest) && !is_cut(&second) && !is_cut(&newcomer));
    }

    #[actix_rt::test]
    async fn a_client_that_waits_for_its_response_is_not_shed() {
        let fixture = begin(1);
        let busy = fixture.admit(0).unwrap();
        busy.handle(busy.begin(false, fixture.now).unwrap()).claim(KEY, Purpose::Call, None).unwrap();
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
        fixture.registry.sweep(fixture.now + super::super::limits::HEAD_TIMEOUT);
        assert!(is_cut(&slow));
        assert_eq!(fixture.registry.lock().links.len(), 1);
    }

    #[actix_rt::test]
    async fn ten_thousand_users_have_a_poll_each_and_further_ones_displace_the_oldest() {
        let fixture = begin(CONNECTIONS_MAX_DEFAULT);
        let poll = |user: u32| {
            let link = fixture.admit(0).unwrap();
            let request = link.handle(link.begin(false, fixture.now).unwrap());
            request.claim(KEY.user("bucket", &user.to_string()), Purpose::Poll, None).map(|()| link)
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
        unread.answer(unread.begin(false, fixture.now).unwrap(), false, fixture.now);
        waiting.begin(false, fixture.now).unwrap();
        for _ in 0..=ANSWER_GRACE_S {
            assert!(!is_cut(&unread));
            fixture.registry.sweep(fixture.now);
        }
        assert!(is_cut(&unread) && !is_cut(&waiting));
    }

    /// Regression test: a worker used to shed only its own connections. If it was delayed while the others took all
    /// slots, it refused clients despite any number of idle connections.
    #[actix_rt::test]
    async fn a_worker_without_connections_sheds_those_of_another() {
        let fixture = begin(2);
        std::thread::scope(|workers| {
            let all = workers.spawn(|| (fixture.admit(0).unwrap(), fixture.admit(1000).unwrap()));
            let (oldest, second) = all.join().unwrap();
            let newcomer = workers.spawn(|| fixture.admit(2000)).join().unwrap().unwrap();
            assert!(is_cut(&oldest) && !is_cut(&second) && !is_cut(&newcomer));
        });
    }

    #[actix_rt::test]
    async fn workers_that_are_full_at_once_shed_one_connection_for_each_newcomer() {
        let fixture = begin(40);
        let old: Vec<_> = (0..40).map(|i| fixture.admit(i).unwrap()).collect();
        let newcomers: Vec<_> = std::thread::scope(|workers| {
            let workers: Vec<_> = (0..4)
                .map(|_| workers.spawn(|| (0..5).map(|_| fixture.admit(1000).unwrap()).collect::<Vec<_>>()))
                .collect();
            workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
        });
        assert_eq!(
            old.iter().map(|link| is_cut(link)).collect::<Vec<_>>(),
            [[true; 20], [false; 20]].concat()
        );
        assert!(!newcomers.iter().any(|link| is_cut(link)));
    }

    #[actix_rt::test]
    async fn a_verified_request_is_shed_only_once_it_stalls_and_a_cut_connection_begins_none() {
        let fixture = begin(1);
        let link = fixture.admit(0).unwrap();
        let request = link.begin(true, fixture.now).unwrap();
        link.handle(request).claim(KEY, Purpose::Call, None).unwrap();
        link.report(request, |progress| progress.wait(fixture.now));
        assert!(fixture.admit(999).is_none());
        assert!(fixture.admit(1000).is_some());
        assert_eq!(link.begin(false, fixture.now), None);
    }

    #[actix_rt::test]
    async fn a_stream_is_shed_without_the_others_of_its_connection_and_is_not_served_afterwards() {
        let fixture = begin(2);
        let link = fixture.admit(0).unwrap();
        let [(unsigned, reset), (poll, kept)] = [None, fixture.registry.slot(fixture.now)].map(|slot| {
            let (abort, _) = AbortHandle::new_pair();
            (link.begin_stream(slot, abort.clone(), fixture.now).unwrap(), abort)
        });
        link.handle(poll).claim(KEY, Purpose::Poll, None).unwrap();
        assert!(fixture.admit(0).is_some());
        assert!(reset.is_aborted() && !kept.is_aborted() && !is_cut(&link));
        assert!(link.handle(unsigned).claim(KEY, Purpose::Call, None).is_err());
    }
}
