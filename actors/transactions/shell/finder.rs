//! Collects the inputs of [`LeaderRanking`]: probes links that come back up, and looks for nodes
//! that can relay transactions to a leader.

use crate::leader_selection::{HealthRank, LeaderRanking, LeaderRole, LinkTrust, ReplicaView};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{
    LARGE_PACKET_BYTES, LINK_PROBE_INTERVAL_MS, RELAY_KEPT_MS, RELAY_PROBE_MS,
    REPLICA_READ_TIMEOUT_S,
};
use troupe_base::lock;
use troupe_base::probation::RecentHealth;
use troupe_control::layout::Layout;
use troupe_quorum::message::{Message, decode};
use troupe_quorum::router::Router;
use troupe_transport::{Link, LinkState, Peers, Subsystem};

type Links = BTreeMap<NodeId, LinkState>;

/// Tracks how this node can reach the leaders of shards: which direct links work, and which peers
/// can act as relays.
#[derive(Default)]
pub struct LeaderFinder {
    /// For each connected peer, whether the current link has carried a large probe packet. Each new
    /// link gets a new flag, so that a late response on an old link cannot confirm a newer link.
    link_probes: Mutex<BTreeMap<NodeId, Arc<AtomicBool>>>,
    /// The state of the search for a relay, for each leader that needs one.
    relays: Arc<Mutex<BTreeMap<NodeId, RelaySearch>>>,
    /// Notified whenever a relay probe completes.
    probe_answered: Arc<Notify>,
}

/// The state of the search for a third node that can relay transactions to a leader.
#[derive(Default)]
struct RelaySearch {
    last_probe: Option<Instant>,
    /// The deadline until which transactions wait for the first probe response of a new search.
    /// `None` once a probe has completed.
    awaited_until: Option<Instant>,
    found: Option<Relay>,
}

#[derive(Clone, Copy)]
struct Relay {
    node: NodeId,
    leader_health: RecentHealth,
    valid_until: Instant,
}

impl LeaderFinder {
    /// Starts probing the link to `peer` with a large packet if it came up, or discards the probe
    /// result if it went down. Must be called whenever the request link to `peer` comes up or goes
    /// down.
    pub fn link_changed(&self, router: &Router, peer: NodeId, is_up: bool) {
        if !is_up {
            lock(&self.link_probes).remove(&peer);
            return;
        }

        let has_passed = Arc::new(AtomicBool::new(false));
        let probe = probe_link(
            Arc::clone(router.peers()),
            peer,
            Arc::downgrade(&has_passed),
        );
        lock(&self.link_probes).insert(peer, has_passed);
        router.spawn(probe);
    }

    /// Checks whether this node can relay transactions to `leader`, including large ones, by
    /// sending the leader a large probe. Returns the leader's health if so, and `None` otherwise.
    ///
    /// A working link alone is not enough, because the leader may be hung or shutting down.
    pub async fn offer_relay(&self, router: &Router, leader: NodeId) -> Option<RecentHealth> {
        let replica_view = self.replica_view(router, leader);
        if !replica_view.link.works() {
            return None;
        }

        let padding = &" ".repeat(LARGE_PACKET_BYTES);
        let answer = router
            .ask(leader, &Message::Probe { leader, padding })
            .await;
        answer.is_ok().then_some(replica_view.health)
    }

    /// Returns the replicas that this node ranks below a healthier replica in at least one shard,
    /// each with the health rank that explains why.
    pub fn passed_over(&self, router: &Router) -> BTreeMap<NodeId, HealthRank> {
        let layout = router.layout();
        let mut passed_over = BTreeMap::new();
        if layout.is_assigned() {
            for shard in ShardIndex::all() {
                passed_over.extend(self.observe(router, &layout, shard).passed_over());
            }
        }
        passed_over
    }

    /// Returns the current leader ranking of the shard's replicas. Also starts a background search
    /// for any relays that are needed.
    pub(crate) fn leader_ranking(
        &self,
        router: &Router,
        layout: &Layout,
        shard: ShardIndex,
    ) -> LeaderRanking {
        let leader_ranking = self.observe(router, layout, shard);
        for leader in leader_ranking.in_need_of_relay() {
            self.seek_relay(router, leader, &leader_ranking.replica_views);
        }
        leader_ranking
    }

    /// Like [`LeaderFinder::leader_ranking`], but first waits for the result of any newly started
    /// search for a relay. Otherwise the first transaction after a link failure would go to a
    /// fallback leader, which would preempt a leader that is still active.
    pub(crate) async fn leader_ranking_with_relays(
        &self,
        router: &Router,
        layout: &Layout,
        shard: ShardIndex,
    ) -> LeaderRanking {
        let leader_ranking = self.leader_ranking(router, layout, shard);
        let mut has_waited = false;
        for leader in leader_ranking.in_need_of_relay() {
            if !leader.answers() {
                self.await_first_probe(leader.node).await;
                has_waited = true;
            }
        }

        if has_waited {
            self.observe(router, layout, shard)
        } else {
            leader_ranking
        }
    }

    pub(crate) fn is_preferred(&self, router: &Router, shard: ShardIndex) -> bool {
        self.leader_ranking(router, &router.layout(), shard)
            .is_self_preferred()
    }

    pub(crate) fn leader_role(&self, router: &Router, shard: ShardIndex) -> LeaderRole {
        let is_stalled = router.shards().committer().is_stalled();
        self.leader_ranking(router, &router.layout(), shard)
            .leader_role(is_stalled)
    }

    pub(crate) fn replica_view(&self, router: &Router, node: NodeId) -> ReplicaView {
        self.replica_view_by(router, &router.peers().links(), node, monotonic_now())
    }

    /// Returns the shard's other reachable replicas in all live layout versions. The nearest come
    /// first, except that replicas whose link is unreliable come last.
    pub(crate) fn acceptors(
        &self,
        router: &Router,
        layout: &Layout,
        shard: ShardIndex,
    ) -> Vec<NodeId> {
        let replica_nodes = layout.replica_nodes(shard).into_iter();
        let others: Vec<NodeId> = replica_nodes
            .filter(|node| *node != router.node())
            .collect();

        let links = router.peers().links();
        let now = monotonic_now();
        let mut acceptors = router.nearest(&others);
        acceptors.sort_by_key(|node| !self.trust(&links, *node, now).works());
        acceptors
    }

    /// Stops using the relay to `leader`, until a probe finds one again.
    pub(crate) fn forget_relay(&self, leader: NodeId) {
        lock(&self.relays).entry(leader).or_default().found = None;
    }

    fn observe(&self, router: &Router, layout: &Layout, shard: ShardIndex) -> LeaderRanking {
        let links = router.peers().links();
        let now = monotonic_now();
        let replica_view = |node| self.replica_view_by(router, &links, node, now);
        LeaderRanking {
            own: router.node(),
            replica_views: layout.leaders(shard).map(replica_view).collect(),
        }
    }

    fn replica_view_by(
        &self,
        router: &Router,
        links: &Links,
        node: NodeId,
        now: Instant,
    ) -> ReplicaView {
        if node == router.node() {
            let probations = links.values().map(|link| link.probation);
            let health = router
                .shards()
                .committer()
                .health()
                .with_links(probations, now);
            return ReplicaView {
                node,
                link: LinkTrust::Steady,
                relay: None,
                health,
                round_trip_ms: 0,
            };
        }

        let link = self.trust(links, node, now);
        let found = match link {
            LinkTrust::Steady => None,
            _ => lock(&self.relays)
                .get(&node)
                .and_then(|search| search.found),
        };
        let relay = found.filter(|relay| {
            now < relay.valid_until && link.is_worse_than(self.trust(links, relay.node, now))
        });

        let health = match (relay, links.get(&node)) {
            (Some(relay), _) if !link.works() => relay.leader_health,
            (_, Some(state)) => state.condition.health,
            (_, None) => RecentHealth::default(),
        };
        let round_trip_us = links.get(&node).and_then(|state| state.round_trip_us);
        ReplicaView {
            node,
            link,
            relay: relay.map(|relay| relay.node),
            health,
            round_trip_ms: round_trip_us.unwrap_or(0) / 1000,
        }
    }

    fn trust(&self, links: &Links, peer: NodeId, now: Instant) -> LinkTrust {
        match links.get(&peer).filter(|link| link.is_up) {
            None => LinkTrust::Down,
            Some(link) if link.is_suspected => LinkTrust::Silent,
            Some(link) if link.is_steady(now) => LinkTrust::Steady,
            Some(_) if self.has_passed_link_probe(peer) => LinkTrust::Healed,
            Some(_) => LinkTrust::Unprobed,
        }
    }

    fn has_passed_link_probe(&self, peer: NodeId) -> bool {
        let link_probes = lock(&self.link_probes);
        link_probes
            .get(&peer)
            .is_some_and(|has_passed| has_passed.load(Ordering::Relaxed))
    }

    /// Sends probes that ask the other `replicas` whether they can reach `leader`. Does nothing if
    /// probes were sent within the last [`RELAY_PROBE_MS`].
    fn seek_relay(&self, router: &Router, leader: &ReplicaView, replicas: &[ReplicaView]) {
        let now = monotonic_now();
        let mut relays = lock(&self.relays);
        let search = relays.entry(leader.node).or_default();
        let was_probed_within = |time_ms| {
            let time = Duration::from_millis(time_ms);
            search.last_probe.is_some_and(|last| now < last + time)
        };
        if was_probed_within(RELAY_PROBE_MS) {
            return;
        }

        let candidates = replicas.iter().filter(|replica| {
            replica.node != router.node() && leader.link.is_worse_than(replica.link)
        });
        let Some(round_trip_ms) = candidates.clone().map(|one| one.round_trip_ms).max() else {
            return;
        };
        if !was_probed_within(RELAY_KEPT_MS) {
            // A probe makes a round trip to the relay, and another from the relay to the leader.
            let time_limit = Duration::from_millis(RELAY_PROBE_MS + 2 * round_trip_ms);
            search.awaited_until = Some(now + time_limit);
        }
        search.last_probe = Some(now);
        drop(relays);

        for replica in candidates {
            self.probe_relay(router, leader.node, replica.node);
        }
    }

    /// Waits until a newly started search for a relay to `leader` gets its first response or times
    /// out. Returns immediately if there is no such search.
    async fn await_first_probe(&self, leader: NodeId) {
        loop {
            // Subscribe before the check, so that no response is missed.
            let answered = self.probe_answered.notified();
            let until = lock(&self.relays)
                .get(&leader)
                .and_then(|search| search.awaited_until);
            let left = until.map(|until| until.saturating_duration_since(monotonic_now()));
            let Some(left) = left.filter(|left| !left.is_zero()) else {
                return;
            };
            if timeout(left, answered).await.is_err() {
                return;
            }
        }
    }

    fn probe_relay(&self, router: &Router, leader: NodeId, node: NodeId) {
        let answer = router.ask(
            node,
            &Message::Probe {
                leader,
                padding: "",
            },
        );
        let relays = Arc::clone(&self.relays);
        let probe_answered = Arc::clone(&self.probe_answered);
        router.spawn(async move {
            let health = answer
                .await
                .ok()
                .and_then(|body| decode::<RecentHealth>(&body).ok());
            let valid_until = monotonic_now() + Duration::from_millis(RELAY_KEPT_MS);

            let mut relays = lock(&relays);
            let search = relays.entry(leader).or_default();
            search.awaited_until = None;
            let found = &mut search.found;
            match health {
                Some(leader_health) => {
                    *found = Some(Relay {
                        node,
                        leader_health,
                        valid_until,
                    });
                }
                None => *found = found.filter(|relay| relay.node != node),
            }
            probe_answered.notify_waiters();
        });
    }
}

/// Repeatedly asks `peer` to echo a large packet, and sets `has_passed` on success. Also stops if
/// the link goes down or its probation ends.
///
/// The packet is sent on the bulk link. If the MTU is wrong, only that link fails, which extends
/// the probation without blocking any request.
async fn probe_link(peers: Peers, peer: NodeId, has_passed: Weak<AtomicBool>) {
    let is_on_probation = |link: &LinkState| link.probation.failures(monotonic_now()) > 0;
    let deadline = Duration::from_secs(REPLICA_READ_TIMEOUT_S);

    while let Some(has_passed) = has_passed.upgrade() {
        if !peers.links().get(&peer).is_some_and(is_on_probation) {
            return;
        }

        let padding = &" ".repeat(LARGE_PACKET_BYTES);
        let probe = Message::Probe {
            leader: peer,
            padding,
        }
        .encode();
        let echo = peers.request(
            peer,
            Link::Bulk,
            Subsystem::Replication,
            probe.into(),
            deadline,
        );
        if echo.await.is_ok() {
            return has_passed.store(true, Ordering::Relaxed);
        }
        sleep(Duration::from_millis(LINK_PROBE_INTERVAL_MS)).await;
    }
}
