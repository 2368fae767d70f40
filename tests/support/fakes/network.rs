//! An in-process transport for tests, which can delay and drop messages.
//!
//! ```text
//! MemoryNetwork ── per direction: lost? delay ──┐
//!   MemoryNode A ── request ────────────────────┴──▶ Services of B
//! ```

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    DIAL_STAGGER_MS, LINK_SUSPECT_MS, MESSAGE_BYTES_MAX, PING_INTERVAL_BUSY_MS, PING_INTERVAL_MS,
    PING_TIMEOUT_MS,
};
use troupe_base::probation::{Probation, RecentHealth};
use troupe_base::request_context::RequestOrigin;
use troupe_transport::{
    Link, LinkState, NodeCondition, NotSent, OnResult, Refusal, RequestError, Services, Subsystem,
    Transport, UnknownResult,
};

/// The nodes and the paths between them. Clones share the same network.
#[derive(Clone)]
pub struct MemoryNetwork {
    inner: Arc<Mutex<NetworkState>>,
    runtime: Handle,
}

/// One node of a [`MemoryNetwork`].
pub struct MemoryNode {
    id: NodeId,
    network: MemoryNetwork,
}

#[derive(Default)]
struct NetworkState {
    nodes: BTreeMap<NodeId, MemoryEndpoint>,
    /// By sender and receiver. A path without an entry delivers at once.
    paths: BTreeMap<(NodeId, NodeId), PathFaults>,
    /// Keyed with the smaller id first. A pair without an entry is up.
    pairs: BTreeMap<(NodeId, NodeId), MemoryLink>,
    traffic: MemoryTraffic,
    measures_delays: bool,
    is_backlogged: bool,
}

/// The messages sent, whether or not they arrived, except the gossip of membership and the control
/// plane.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryTraffic {
    /// Requests, answers and tells.
    pub messages: u64,
    /// Bytes of their bodies.
    pub bytes: u64,
}

struct MemoryEndpoint {
    services: Services,
    boot: u64,
    /// Its health as its last ping has reported it, and when that was.
    pinged: (RecentHealth, Instant),
}

#[derive(Clone, Copy, Default)]
struct PathFaults {
    loses_all: bool,
    loses_next: usize,
    delay: Duration,
}

#[derive(Default)]
struct MemoryLink {
    is_severed: bool,
    packet_bytes_max: Option<usize>,
    /// Since when a message that is too long has blocked all others, as a lost packet does in TCP.
    blocked: Option<Instant>,
    probation: Probation,
    /// Notified whenever the link goes down, which fails its pending requests. A `watch` channel
    /// would wake them in random order.
    went_down: Arc<Notify>,
}

impl MemoryNetwork {
    /// An empty network, whose messages are delivered by tasks of the current Tokio runtime.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    pub fn new() -> MemoryNetwork {
        MemoryNetwork {
            inner: Arc::default(),
            runtime: Handle::current(),
        }
    }

    /// Creates a node's transport. The node is reachable after [`MemoryNetwork::start`].
    pub fn node(&self, id: NodeId) -> Arc<MemoryNode> {
        Arc::new(MemoryNode {
            id,
            network: self.clone(),
        })
    }

    /// Starts node `id` with the boot number `boot`. A running node is stopped first.
    pub fn start(&self, id: NodeId, boot: u64, services: Services) {
        self.stop(id);
        let mut inner = self.lock();
        inner.nodes.insert(
            id,
            MemoryEndpoint {
                services,
                boot,
                pinged: (RecentHealth::default(), monotonic_now()),
            },
        );
        let up = inner.linked_with(id);
        drop(inner);
        up.iter().for_each(|end| end.services.link(end.peer, true));
    }

    /// Stops the node `id` as a crash does: its links go down.
    pub fn stop(&self, id: NodeId) {
        let mut inner = self.lock();
        let down = inner.linked_with(id);
        for end in &down {
            inner.pair(end.at, end.peer).went_down.notify_waiters();
        }
        let stopped = inner.nodes.remove(&id);
        drop(inner);
        // The stopped node gets no more link events.
        down.iter()
            .filter(|end| end.at != id)
            .for_each(|end| end.services.link(end.peer, false));
        drop(stopped);
    }

    /// Loses everything that `from` sends to `to` from now on; the link stays up.
    pub fn lose(&self, from: NodeId, to: NodeId) {
        self.lock().path(from, to).loses_all = true;
    }

    /// Loses the next `count` messages from `from` to `to`: requests, answers and tells.
    pub fn lose_next(&self, from: NodeId, to: NodeId, count: usize) {
        self.lock().path(from, to).loses_next = count;
    }

    /// Delays everything that `from` sends to `to` from now on. Later messages may overtake earlier
    /// ones when the delay is shortened.
    pub fn delay(&self, from: NodeId, to: NodeId, delay: Duration) {
        self.lock().path(from, to).delay = delay;
    }

    /// From now on the links report the delays of their paths as round trips. Otherwise they report
    /// a microsecond.
    pub fn measure_delays(&self) {
        self.lock().measures_delays = true;
    }

    /// Whether all links report a backlog. They deliver as before.
    pub fn set_backlogged(&self, is_backlogged: bool) {
        self.lock().is_backlogged = is_backlogged;
    }

    /// Drops everything between two nodes in both directions. The link stays up, like a real one
    /// before its timeout.
    pub fn cut(&self, a: NodeId, b: NodeId) {
        self.lose(a, b);
        self.lose(b, a);
    }

    /// Puts a tunnel between two nodes. A longer message blocks their link until it times out, and
    /// then the link returns.
    pub fn drop_above(&self, a: NodeId, b: NodeId, bytes: usize) {
        self.lock().pair(a, b).packet_bytes_max = Some(bytes);
    }

    async fn time_out_and_return(self, a: NodeId, b: NodeId) {
        tokio::time::sleep(Duration::from_millis(
            PING_INTERVAL_BUSY_MS + PING_TIMEOUT_MS,
        ))
        .await;
        self.sever(a, b);
        tokio::time::sleep(Duration::from_millis(DIAL_STAGGER_MS)).await;
        self.lock().pair(a, b).blocked = None;
        self.lock().pair(a, b).probation.fail(monotonic_now());
        self.reconnect(a, b);
    }

    /// Loses a link and restores it, which puts it on probation.
    pub fn flap(&self, a: NodeId, b: NodeId) {
        self.sever(a, b);
        self.lock().pair(a, b).probation.fail(monotonic_now());
        self.reconnect(a, b);
    }

    /// Takes the link between two nodes down, and notifies both.
    pub fn sever(&self, a: NodeId, b: NodeId) {
        let mut inner = self.lock();
        let pair = inner.pair(a, b);
        if std::mem::replace(&mut pair.is_severed, true) {
            return;
        }
        pair.went_down.notify_waiters();
        let both = inner.ends(a, b);
        drop(inner);
        both.iter()
            .for_each(|end| end.services.link(end.peer, false));
    }

    /// Removes all faults between two nodes, and restores their link if it was severed.
    pub fn reconnect(&self, a: NodeId, b: NodeId) {
        let mut inner = self.lock();
        *inner.path(a, b) = PathFaults::default();
        *inner.path(b, a) = PathFaults::default();
        let was_severed = std::mem::replace(&mut inner.pair(a, b).is_severed, false);
        let both = if was_severed {
            inner.ends(a, b)
        } else {
            Vec::new()
        };
        drop(inner);
        both.iter()
            .for_each(|end| end.services.link(end.peer, true));
    }

    /// The total traffic so far.
    pub fn traffic(&self) -> MemoryTraffic {
        self.lock().traffic
    }

    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        troupe_base::lock(&self.inner)
    }

    /// Waits for the path's delay and counts the traffic. Returns `None` if the message is lost.
    async fn travel(
        &self,
        from: NodeId,
        to: NodeId,
        subsystem: Subsystem,
        bytes: usize,
    ) -> Option<()> {
        let path = {
            let mut inner = self.lock();
            if !matches!(subsystem, Subsystem::Control | Subsystem::Membership) {
                inner.traffic.messages += 1;
                inner.traffic.bytes += bytes as u64;
            }
            *inner.path(from, to)
        };
        if !path.delay.is_zero() {
            tokio::time::sleep(path.delay).await;
        }
        let mut inner = self.lock();
        let pair = inner.pair(from, to);
        if pair.blocked.is_none()
            && pair
                .packet_bytes_max
                .is_some_and(|bytes_max| bytes > bytes_max)
        {
            pair.blocked = Some(monotonic_now());
            self.runtime
                .spawn(self.clone().time_out_and_return(from, to));
        }
        if pair.blocked.is_some() {
            return None;
        }
        let path = inner.path(from, to);
        let is_lost = path.loses_all || path.loses_next > 0;
        path.loses_next = path.loses_next.saturating_sub(1);
        (!is_lost).then_some(())
    }

    fn services(&self, id: NodeId) -> Option<Services> {
        self.lock().nodes.get(&id).map(|node| node.services.clone())
    }

    /// Delivers a request and returns its answer.
    async fn deliver(
        &self,
        from: NodeId,
        to: NodeId,
        subsystem: Subsystem,
        origin: RequestOrigin,
        body: Bytes,
    ) -> Option<DeliveryResult> {
        self.travel(from, to, subsystem, body.len()).await?;
        let services = self.services(to)?;
        let answer = match services.serve(from, subsystem, origin, body) {
            Ok(answer) => answer.await,
            Err(refusal) => Err(refusal),
        };
        self.travel(to, from, subsystem, answer.as_ref().map_or(0, Bytes::len))
            .await?;
        Some(answer)
    }
}

impl Default for MemoryNetwork {
    fn default() -> MemoryNetwork {
        MemoryNetwork::new()
    }
}

type DeliveryResult = Result<Bytes, Refusal>;

/// One end of a link.
struct LinkEndpoint {
    at: NodeId,
    services: Services,
    peer: NodeId,
}

impl NetworkState {
    fn path(&mut self, from: NodeId, to: NodeId) -> &mut PathFaults {
        self.paths.entry((from, to)).or_default()
    }

    fn pair(&mut self, a: NodeId, b: NodeId) -> &mut MemoryLink {
        self.pairs.entry((a.min(b), a.max(b))).or_default()
    }

    fn is_up(&self, a: NodeId, b: NodeId) -> bool {
        let is_severed = self
            .pairs
            .get(&(a.min(b), a.max(b)))
            .is_some_and(|pair| pair.is_severed);
        a != b && !is_severed && self.nodes.contains_key(&a) && self.nodes.contains_key(&b)
    }

    /// Renews the health that each node reports, if its ping is due.
    fn ping(&mut self, now: Instant) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for (id, node) in &mut self.nodes {
            if now < node.pinged.1 + Duration::from_millis(PING_INTERVAL_MS) {
                continue;
            }
            let probations = ids.iter().filter(|peer| *peer != id).map(|peer| {
                let pair = self.pairs.get(&(*id.min(peer), *id.max(peer)));
                pair.map_or_default(|pair| pair.probation)
            });
            node.pinged = (node.services.disk_health().with_links(probations, now), now);
        }
    }

    /// Both ends of a link between running nodes.
    fn ends(&self, a: NodeId, b: NodeId) -> Vec<LinkEndpoint> {
        let (Some(at_a), Some(at_b)) = (self.nodes.get(&a), self.nodes.get(&b)) else {
            return Vec::new();
        };
        let end = |at, node: &MemoryEndpoint, peer| LinkEndpoint {
            at,
            services: node.services.clone(),
            peer,
        };
        vec![end(a, at_a, b), end(b, at_b, a)]
    }

    /// Both ends of every link of `id` that is up.
    fn linked_with(&self, id: NodeId) -> Vec<LinkEndpoint> {
        let peers = self.nodes.keys().filter(|peer| self.is_up(id, **peer));
        peers.flat_map(|peer| self.ends(id, *peer)).collect()
    }
}

impl MemoryNode {
    /// Checks that `body` can be sent, and returns what signals the loss of the link.
    fn link_to(&self, to: NodeId, body: &Bytes) -> Result<Arc<Notify>, NotSent> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(NotSent::TooLong);
        }
        let mut inner = self.network.lock();
        if !inner.nodes.contains_key(&self.id) {
            return Err(NotSent::Stopping);
        }
        if !inner.is_up(self.id, to) {
            return Err(NotSent::NoLink);
        }
        Ok(Arc::clone(&inner.pair(self.id, to).went_down))
    }
}

impl Transport for MemoryNode {
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        on_result: OnResult,
    ) -> Result<(), NotSent> {
        let went_down = self.link_to(to, &body)?.notified_owned();
        let network = self.network.clone();
        let from = self.id;
        let origin = RequestOrigin::current();
        // The bulk link is a connection of its own, so a packet that it loses blocks no request.
        let bytes_max = network.lock().pair(from, to).packet_bytes_max;
        let is_lost = link == Link::Bulk && bytes_max.is_some_and(|max| body.len() > max);
        // A separate task: the peer keeps working even if the link or the caller goes away.
        let carried = self.network.runtime.spawn(async move {
            let delivered = async {
                if is_lost {
                    std::future::pending::<()>().await;
                }
                match network.deliver(from, to, subsystem, origin, body).await {
                    Some(answer) => answer,
                    None => std::future::pending().await,
                }
            };
            tokio::time::timeout(deadline, delivered).await
        });
        self.network.runtime.spawn(async move {
            on_result(tokio::select! {
                biased;
                () = went_down => Err(UnknownResult::LinkLost.into()),
                result = carried => match result {
                    Ok(Ok(answer)) => answer.map_err(RequestError::Refused),
                    Ok(Err(_)) | Err(_) => Err(UnknownResult::Deadline.into()),
                },
            });
        });
        Ok(())
    }

    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent> {
        self.link_to(to, &body)?;
        let network = self.network.clone();
        let from = self.id;
        self.network.runtime.spawn(async move {
            network.travel(from, to, subsystem, body.len()).await?;
            let services = network.services(to)?;
            services.on_tell(from, subsystem, body);
            Some(())
        });
        Ok(())
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        let mut inner = self.network.lock();
        let now = monotonic_now();
        inner.ping(now);
        // The bulk link of a peer on probation keeps failing in a tunnel, each time after a ping's
        // timeout.
        let is_due = |failed_at| now >= failed_at + Duration::from_millis(PING_TIMEOUT_MS);
        let tunnels = inner
            .pairs
            .values_mut()
            .filter(|pair| pair.packet_bytes_max.is_some());
        let due = tunnels.filter(|pair| pair.probation.failed_at(now).is_some_and(is_due));
        due.for_each(|pair| pair.probation.fail(now));
        let others = inner.nodes.iter().filter(|(id, _)| **id != self.id);
        let states = others.map(|(id, node)| {
            let delay = |path| {
                inner
                    .paths
                    .get(&path)
                    .map_or(Duration::ZERO, |faults| faults.delay)
            };
            let round_trip = delay((self.id, *id)) + delay((*id, self.id));
            let measured_us = u64::try_from(round_trip.as_micros())
                .ok()
                .filter(|_| inner.measures_delays);
            let pair = inner.pairs.get(&(self.id.min(*id), self.id.max(*id)));
            let suspected_after = Duration::from_millis(PING_INTERVAL_BUSY_MS + LINK_SUSPECT_MS);
            let state = LinkState {
                is_suspected: pair
                    .and_then(|pair| pair.blocked)
                    .is_some_and(|at| now >= at + suspected_after),
                probation: pair.map_or_default(|pair| pair.probation),
                condition: NodeCondition {
                    health: node.pinged.0,
                    ..NodeCondition::default()
                },
                is_up: inner.is_up(self.id, *id),
                addr: Some("memory:0".to_owned()),
                round_trip_us: measured_us.or(Some(1)),
                least_round_trip_us: measured_us.or(Some(1)),
                answer_p95_us: measured_us.is_none().then_some(1),
                is_backlogged: inner.is_backlogged,
                boot: node.boot,
                ..LinkState::default()
            };
            (*id, state)
        });
        Arc::new(states.collect())
    }
}
