//! The connections of one listener: looked at every second, and shed when there are too many.
//!
//! At the cap, room is made for a newcomer in the order of [`shedding`]. A verified request that makes progress or waits for the
//! server is never shed: if nothing else is left, the newcomer is refused. There is no cap per address: the users behind one proxy
//! share one.
//!
//! The workers of a listener share its registry, as they share its capacity: one that sheds its own connections only has nothing
//! to shed if its thread was held up while the others took all seats. Its lock is taken when a client connects or opens a
//! stream beside another, and once a second.

use super::capacity::{Capacity, Seat};
use super::connection::Connection;
use super::limits::{SHED_DIVISOR, STRANGERS_DIVISOR, SWEEP_INTERVAL};
use super::link::Link;
use super::shedding::{self, Source};
use crate::budget::Share;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;

/// The connections of one listener.
#[derive(Debug)]
pub(super) struct Registry {
    capacity: Arc<Capacity>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Since the last look.
    turned_away: usize,
    /// Closed ones stay listed until the next look.
    links: Vec<Weak<Link>>,
}

impl Registry {
    /// A registry, and the task that looks after it until it is dropped.
    pub(super) fn start(capacity: Arc<Capacity>) -> Arc<Registry> {
        let registry = Arc::new(Registry { capacity, state: Mutex::default() });
        let weak = Arc::downgrade(&registry);
        actix_rt::spawn(async move {
            let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
            loop {
                ticks.tick().await;
                let Some(registry) = weak.upgrade() else { return };
                registry.sweep(Instant::now());
            }
        });
        registry
    }

    /// Takes in a connection; `None` if it has to be turned away.
    pub(super) fn admit(&self, now: Instant, source: Source, head_share: Share) -> Option<Arc<Link>> {
        let mut state = self.lock();
        let seat = self.seat_among(&mut state, now)?;
        let link = Arc::new(Link::new(Connection::new(now, head_share), seat, source));
        state.links.push(Arc::downgrade(&link));
        Some(link)
    }

    /// A place for one more request of a connection that has some; `None` if it has to be turned away.
    pub(super) fn seat(&self, now: Instant) -> Option<Seat> {
        self.seat_among(&mut self.lock(), now)
    }

    /// The lock is held from the shedding on, so that no other worker's newcomer takes the seat.
    fn seat_among(&self, state: &mut State, now: Instant) -> Option<Seat> {
        let seat = self.capacity.seat().or_else(|| {
            shed(&state.links, self.capacity.connections_max.div_ceil(STRANGERS_DIVISOR), now);
            self.capacity.seat()
        });
        state.turned_away += usize::from(seat.is_none());
        seat
    }

    fn sweep(&self, now: Instant) {
        let (turned_away, links) = {
            let mut state = self.lock();
            let mut links = Vec::with_capacity(state.links.len());
            state.links.retain(|link| {
                let link = link.upgrade();
                let is_open = link.is_some();
                links.extend(link);
                is_open
            });
            (std::mem::take(&mut state.turned_away), links)
        };
        if turned_away > 0 {
            log::warn!(
                "{turned_away} clients were turned away: all {} connections are busy (`connections_max`)",
                self.capacity.connections_max
            );
        }
        for link in links {
            link.sweep(now);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Frees some seats, if there are places that can be shed.
fn shed(links: &[Weak<Link>], strangers_share: usize, now: Instant) {
    let links: Vec<Arc<Link>> = links.iter().filter_map(Weak::upgrade).collect();
    let (mut places, mut candidates) = (Vec::new(), Vec::new());
    for link in &links {
        link.candidates(now, |request, candidate| {
            places.push((link, request));
            candidates.push(candidate);
        });
    }
    let in_order =
        shedding::order(&candidates, strangers_share, rand::random).into_iter().map(|at| places[at]);
    // A place may have made progress since it was looked at: then the next goes.
    let shed = in_order.filter(|(link, request)| link.shed(*request, now));
    let count = shed.take(candidates.len().div_ceil(SHED_DIVISOR)).count();
    log::debug!("{count} connections and streams were closed to make room");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::{Budget, Owner};
    use crate::edge::{Party, Purpose};
    use futures_util::future::AbortHandle;
    use std::time::Duration;

    struct Story {
        registry: Arc<Registry>,
        now: Instant,
    }

    impl Story {
        fn admit(&self, after_ms: u64) -> Option<Arc<Link>> {
            let share = Budget::new(0, 0).empty_share(Owner::Anonymous);
            self.registry.admit(self.now + Duration::from_millis(after_ms), Source::default(), share)
        }
    }

    fn begin(connections_max: usize) -> Story {
        Story { registry: Registry::start(Capacity::new(connections_max)), now: Instant::now() }
    }

    fn is_cut(link: &Link) -> bool {
        link.with(|connection| connection.cut_reason().is_some())
    }

    #[actix_web::test]
    async fn at_the_cap_the_stalest_makes_room() {
        let story = begin(2);
        let oldest = story.admit(0).unwrap();
        let second = story.admit(1000).unwrap();
        let newcomer = story.admit(2000).unwrap();
        assert!(is_cut(&oldest) && !is_cut(&second) && !is_cut(&newcomer));
    }

    #[actix_web::test]
    async fn whoever_waits_for_an_answer_is_not_shed_for_a_newcomer() {
        let story = begin(1);
        let busy = story.admit(0).unwrap();
        busy.claim(busy.begin(false, story.now).unwrap(), Party::Operator, Purpose::Call).unwrap();
        assert!(story.admit(60_000).is_none());
        assert!(!is_cut(&busy));
        drop(busy);
        assert!(story.admit(60_000).is_some());
    }

    #[actix_web::test]
    async fn the_time_of_every_connection_is_looked_at_and_closed_ones_are_forgotten() {
        let story = begin(2);
        let (slow, gone) = (story.admit(0).unwrap(), story.admit(0).unwrap());
        drop(gone);
        story.registry.sweep(story.now + super::super::limits::HEAD_TIMEOUT);
        assert!(is_cut(&slow));
        assert_eq!(story.registry.lock().links.len(), 1);
    }

    /// At the cap a worker once shed only its own connections: one whose thread was held up while the others took all
    /// seats had nothing to shed, and turned clients away beside any number of idle connections.
    #[actix_web::test]
    async fn a_worker_without_connections_makes_room_among_those_of_another() {
        let story = begin(2);
        std::thread::scope(|workers| {
            let all = workers.spawn(|| (story.admit(0).unwrap(), story.admit(1000).unwrap()));
            let (oldest, second) = all.join().unwrap();
            let newcomer = workers.spawn(|| story.admit(2000)).join().unwrap().unwrap();
            assert!(is_cut(&oldest) && !is_cut(&second) && !is_cut(&newcomer));
        });
    }

    #[actix_web::test]
    async fn workers_that_are_full_at_once_shed_one_connection_for_each_newcomer() {
        let story = begin(40);
        let old: Vec<_> = (0..40).map(|i| story.admit(i).unwrap()).collect();
        let newcomers: Vec<_> = std::thread::scope(|workers| {
            let workers: Vec<_> = (0..4)
                .map(|_| workers.spawn(|| (0..5).map(|_| story.admit(1000).unwrap()).collect::<Vec<_>>()))
                .collect();
            workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
        });
        assert_eq!(
            old.iter().map(|link| is_cut(link)).collect::<Vec<_>>(),
            [[true; 20], [false; 20]].concat()
        );
        assert!(!newcomers.iter().any(|link| is_cut(link)));
    }

    #[actix_web::test]
    async fn a_verified_request_is_shed_only_once_it_stalls_and_a_cut_connection_begins_none() {
        let story = begin(1);
        let link = story.admit(0).unwrap();
        let request = link.begin(true, story.now).unwrap();
        link.claim(request, Party::Operator, Purpose::Call).unwrap();
        link.report(request, |progress| progress.wait(story.now));
        assert!(story.admit(999).is_none());
        assert!(story.admit(1000).is_some());
        assert_eq!(link.begin(false, story.now), None);
    }

    #[actix_web::test]
    async fn a_stream_is_shed_without_the_others_of_its_connection_and_is_not_served_afterwards() {
        let story = begin(2);
        let link = story.admit(0).unwrap();
        let [(unsigned, reset), (poll, kept)] = [None, story.registry.seat(story.now)].map(|seat| {
            let (abort, _) = AbortHandle::new_pair();
            (link.begin_stream(seat, abort.clone(), story.now).unwrap(), abort)
        });
        link.claim(poll, Party::Operator, Purpose::Poll).unwrap();
        assert!(story.admit(0).is_some());
        assert!(reset.is_aborted() && !kept.is_aborted() && !is_cut(&link));
        assert!(link.claim(unsigned, Party::Operator, Purpose::Call).is_err());
    }
}
