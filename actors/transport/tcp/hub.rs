//! The state that a transport's threads share: the known peers and the links to each.

use super::TcpOptions;
use super::handle::{LinkHandle, LinkSignal};
use crate::hello::{ConnectionSide, Goodbye, Hello, HelloCheck};
use crate::ping_counts::PingCounts;
use crate::roster::{EstablishedLink, LinkConflict, PeerProcess, Roster};
use crate::{
    AddrSource, DiskState, Duplicate, Link, LinkState, LinkTimeouts, NodeCondition, NotSent,
    RpcSecret, Services,
};
use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use troupe_base::clock;
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::{DUPLICATE_REPORTED_MS, DUPLICATES_REPORTED_MAX, LINK_TICK_MS};
use troupe_base::lock;
use troupe_base::probation::RecentHealth;

type PeerLinks = [Option<Arc<LinkHandle>>; 2];

/// The shared state of a transport.
pub(super) struct Hub {
    own: NodeId,
    secret: RpcSecret,
    public_addr: Option<String>,
    /// The port on which this node listens.
    port: u16,
    boot: u64,
    /// The random id of this process.
    run: u64,
    started: Instant,
    timeouts: LinkTimeouts,
    /// The last time at which any link was draining a send backlog.
    backlog: Mutex<Option<Instant>>,
    disk: Arc<dyn Fn() -> DiskState + Send + Sync>,
    /// The duplicate nodes (two processes running with one node key) that this node has seen, each
    /// with the time at which it was last seen.
    duplicates: Mutex<BTreeMap<NodeId, (Duplicate, Instant)>>,
    /// Set when an older process with this node's key is running. This process must then exit.
    superseded: watch::Sender<Option<Duplicate>>,
    ping_counts: Mutex<PingCounts>,
    /// Set when a peer has proven that this process was resumed from an older memory snapshot. This
    /// process must then exit.
    is_reverted: watch::Sender<bool>,
    cluster: Mutex<Option<ClusterId>>,
    /// The cluster's format version, or 0 if the node has not joined a cluster yet.
    format: AtomicU8,
    roster: Mutex<Roster>,
    routes: ArcSwap<BTreeMap<NodeId, PeerLinks>>,
    states: ArcSwap<BTreeMap<NodeId, LinkState>>,
    /// Whether the roster has changes that have not been published in `states` yet.
    is_stale: AtomicBool,
    /// The earliest time, in milliseconds of uptime, at which stale `states` are published again.
    publish_at_ms: AtomicU64,
    last_sequence_number: AtomicU64,
    wanted: Notify,
    traffic: Mutex<Traffic>,
    /// Incremented when the roster changes.
    changes: watch::Sender<u64>,
    stopping: watch::Sender<bool>,
    is_stopping: AtomicBool,
}

impl Hub {
    pub(super) fn new(options: TcpOptions, port: u16) -> Hub {
        let now = clock::monotonic_now();
        let mut roster = Roster::new(options.node, options.removed);
        for known in options.remembered {
            roster.learn(now, &known.addr, Some(known.node), known.source);
        }
        for peer in options.peers {
            roster.learn(now, &peer.addr, peer.node, AddrSource::Configuration);
            if let Some(node) = peer.node {
                roster.pin(&peer.addr, Some(node));
            }
        }

        let states = roster.states();
        Hub {
            own: options.node,
            secret: options.secret,
            public_addr: options.public_addr,
            port,
            boot: options.boot,
            run: options.run,
            started: now,
            timeouts: options.timeouts,
            backlog: Mutex::default(),
            disk: options.disk,
            duplicates: Mutex::default(),
            superseded: watch::Sender::new(None),
            ping_counts: Mutex::new(PingCounts::new(options.run, options.ping_counts)),
            is_reverted: watch::Sender::new(false),
            cluster: Mutex::new(options.cluster),
            format: AtomicU8::new(0),
            roster: Mutex::new(roster),
            routes: ArcSwap::default(),
            states: ArcSwap::from_pointee(states),
            is_stale: AtomicBool::new(false),
            publish_at_ms: AtomicU64::new(0),
            last_sequence_number: AtomicU64::new(0),
            wanted: Notify::new(),
            traffic: Mutex::default(),
            changes: watch::Sender::new(0),
            stopping: watch::Sender::new(false),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub(super) fn own(&self) -> NodeId {
        self.own
    }

    pub(super) fn timeouts(&self) -> LinkTimeouts {
        self.timeouts
    }

    pub(super) fn record_backlog(&self, now: Instant) {
        *lock(&self.backlog) = Some(now);
    }

    /// Returns the time that remains of the timeout `limit` after `waited`. The part of the wait up
    /// to the most recent send backlog is not counted, up to the transfer timeout. See
    /// [`crate::Transport::time_left`].
    pub(super) fn time_left(&self, waited: Duration, limit: Duration) -> Duration {
        let backlog = *lock(&self.backlog);
        let since_backlog = backlog.map_or(waited, |at| {
            clock::monotonic_now().saturating_duration_since(at)
        });
        let excused = waited
            .saturating_sub(since_backlog)
            .min(self.timeouts.transfer);
        (limit + excused).saturating_sub(waited)
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.traffic)
    }

    pub(super) fn roster(&self) -> MutexGuard<'_, Roster> {
        lock(&self.roster)
    }

    pub(super) fn ping_counts(&self) -> MutexGuard<'_, PingCounts> {
        lock(&self.ping_counts)
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        *lock(&self.cluster)
    }

    pub(super) fn set_cluster(&self, cluster: ClusterId) {
        *lock(&self.cluster) = Some(cluster);
    }

    pub(super) fn format(&self) -> Option<FormatVersion> {
        Some(FormatVersion(self.format.load(Ordering::Acquire))).filter(|version| version.0 > 0)
    }

    pub(super) fn raise_format(&self, version: FormatVersion) {
        self.format.fetch_max(version.0, Ordering::AcqRel);
    }

    /// Returns the health that this node reports to its peers in pings. `of_disk` is the recent
    /// health of its disk.
    pub(super) fn condition(&self, of_disk: RecentHealth) -> NodeCondition {
        // The published states are current enough: a link's failure count changes only when the
        // link comes up, which is published immediately.
        let links = self.states.load();
        let probations = links.values().map(|link| link.probation);
        NodeCondition {
            disk: (self.disk)(),
            duplicates: self.duplicates(),
            health: of_disk.with_links(probations, clock::monotonic_now()),
        }
    }

    /// Returns the duplicate nodes that this node has seen within `DUPLICATE_REPORTED_MS`, and
    /// forgets older entries.
    pub(super) fn duplicates(&self) -> Vec<Duplicate> {
        let now = clock::monotonic_now();
        let mut seen = lock(&self.duplicates);
        let reported_for = Duration::from_millis(DUPLICATE_REPORTED_MS);
        seen.retain(|_, (_, at)| now.saturating_duration_since(*at) < reported_for);
        seen.values()
            .map(|(duplicate, _)| duplicate.clone())
            .collect()
    }

    /// Records that two processes run with the same node key, and logs an error unless the same
    /// report was recorded recently.
    pub(super) fn record_duplicate(&self, duplicate: &Duplicate) {
        let is_new = !self.duplicates().contains(duplicate);
        let mut seen = lock(&self.duplicates);
        if seen.len() < DUPLICATES_REPORTED_MAX || seen.contains_key(&duplicate.node) {
            seen.insert(duplicate.node, (duplicate.clone(), clock::monotonic_now()));
        }
        if is_new {
            log::error!("{duplicate}");
        }
    }

    fn uptime(&self) -> Duration {
        clock::monotonic_now().saturating_duration_since(self.started)
    }

    /// Returns a description of the local process, for comparing its age with that of a clone.
    pub(super) fn own_run(&self) -> PeerProcess {
        let location = self
            .public_addr
            .clone()
            .unwrap_or_else(|| "an unknown address".to_owned());
        PeerProcess {
            id: self.run,
            location,
            addr: None,
            seen_at: clock::monotonic_now(),
            uptime: self.uptime(),
        }
    }

    /// Returns the connected process of `peer` and a link to it, if its process id differs from
    /// `run`.
    pub(super) fn competitor(
        &self,
        peer: NodeId,
        run: u64,
    ) -> Option<(PeerProcess, Arc<LinkHandle>)> {
        self.roster()
            .process(peer)
            .zip(self.handles(peer, Some(run)).next())
    }

    /// Closes the links to `peer`, except for links to the process with the id `spared`.
    pub(super) fn end_links(&self, peer: NodeId, spared: Option<u64>) {
        self.handles(peer, spared)
            .for_each(|handle| handle.signal(LinkSignal::End));
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.stopping.send_replace(true);
        self.all_handles().iter().for_each(|handle| handle.wake());
    }

    pub(super) fn subscribe_stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// Records that an older process with this node's key is running, which means that the local
    /// process must exit.
    pub(super) fn supersede(&self, duplicate: Duplicate) {
        self.superseded.send_replace(Some(duplicate));
    }

    pub(super) fn subscribe_superseded(&self) -> watch::Receiver<Option<Duplicate>> {
        self.superseded.subscribe()
    }

    /// Stops the transport because this process was resumed from an older memory snapshot. All
    /// links are closed immediately, and no new link is accepted.
    pub(super) fn stop_as_reverted(&self) {
        self.stop();
        self.all_handles()
            .iter()
            .for_each(|handle| handle.signal(LinkSignal::End));
        self.is_reverted.send_replace(true);
    }

    pub(super) fn subscribe_reverted(&self) -> watch::Receiver<bool> {
        self.is_reverted.subscribe()
    }

    pub(super) fn has_links(&self) -> bool {
        !self.all_handles().is_empty()
    }

    fn all_handles(&self) -> Vec<Arc<LinkHandle>> {
        self.routes
            .load()
            .values()
            .flatten()
            .flatten()
            .cloned()
            .collect()
    }

    /// Notifies subscribers that the roster (the table of peers and addresses) has changed.
    pub(super) fn changed(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    pub(super) fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Wakes the transport's thread, because a dial may be due.
    pub(super) fn want_dial(&self) {
        self.wanted.notify_one();
    }

    /// Waits until [`Hub::want_dial`] is called.
    pub(super) async fn dial_wanted(&self) {
        self.wanted.notified().await;
    }

    /// Returns the local state against which a peer's hello is checked. `session` is the keying
    /// material exported from the TLS session.
    pub(super) fn hello_check(&self, session: [u8; 32]) -> HelloCheck<'_> {
        HelloCheck {
            own: self.own,
            run: self.run,
            secret: &self.secret,
            cluster: self.cluster(),
            format: self.format(),
            session,
        }
    }

    /// Builds the hello that this node sends to `peer`, including its proof of `rpc_secret` for the
    /// TLS session `session`.
    pub(super) fn hello(
        &self,
        peer: NodeId,
        side: ConnectionSide,
        session: &[u8; 32],
        link: Link,
    ) -> Hello {
        Hello {
            build: SUPPORTED,
            format: self.format(),
            proof: self.secret.prove(side, session),
            cluster: self.cluster(),
            boot: self.boot,
            run: self.run,
            uptime_us: u64::try_from(self.uptime().as_micros()).unwrap_or(u64::MAX),
            link,
            public_addr: self.public_addr.clone(),
            duplicate: None,
            previous_proof: self.secret.prove_previous(side, session),
            ping_counts: self.ping_counts().of(peer),
            port: self.port,
        }
    }

    /// Returns the handle of the current `link` to `peer`. Fails if that link is down.
    pub(super) fn route(&self, peer: NodeId, link: Link) -> Result<Arc<LinkHandle>, NotSent> {
        let routes = self.routes.load();
        let handle = routes
            .get(&peer)
            .and_then(|route| route[link as usize].clone());
        handle.ok_or_else(|| {
            if self.is_stopping() {
                NotSent::Stopping
            } else {
                NotSent::NoLink
            }
        })
    }

    /// Returns the state of the link to each peer, at most `LINK_TICK_MS` out of date. The caller
    /// must not hold the roster's lock.
    pub(super) fn states(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        if self.is_stale.load(Ordering::Relaxed) {
            let now_ms = u64::try_from(self.uptime().as_millis()).unwrap_or(u64::MAX);
            if now_ms >= self.publish_at_ms.load(Ordering::Relaxed)
                && self.is_stale.swap(false, Ordering::Relaxed)
            {
                self.publish_at_ms
                    .store(now_ms + LINK_TICK_MS, Ordering::Relaxed);
                self.publish(&self.roster());
            }
        }
        self.states.load_full()
    }

    /// Registers a link that has completed its handshake, and returns its handle. Closes any link
    /// that it replaces, and notifies `services` if it is a new request link.
    ///
    /// Must be called on the transport's thread, where the callbacks of `services` then also run.
    pub(super) fn link_up(
        &self,
        services: &Services,
        peer: NodeId,
        side: ConnectionSide,
        hello: &Hello,
        run: PeerProcess,
    ) -> Result<Arc<LinkHandle>, Goodbye> {
        if self.is_stopping() {
            return Err(Goodbye::Stopping);
        }

        let sequence_number = self.last_sequence_number.fetch_add(1, Ordering::Relaxed) + 1;
        let dialer = match side {
            ConnectionSide::Dialer => self.own,
            ConnectionSide::Listener => peer,
        };
        let link = hello.link;
        let handle = Arc::new(LinkHandle::new(sequence_number, hello.run, hello.build));

        let mut roster = self.roster();
        let conflict = roster.link_up(
            peer,
            link,
            EstablishedLink {
                sequence_number,
                dialer,
                run: hello.run,
            },
        )?;

        let new = matches!(conflict, LinkConflict::First | LinkConflict::Replaces).then_some(link);
        roster.set_process(peer, run, new);
        roster.note(peer, |state| {
            state.boot = hello.boot;
            state.build = Some(hello.build);
        });
        match &hello.public_addr {
            Some(addr) => roster.advertised(clock::monotonic_now(), peer, addr),
            None => roster.advertised_nothing(clock::monotonic_now(), peer, side),
        }

        match conflict {
            LinkConflict::First => {}
            LinkConflict::Replaces => self.signal(peer, link, LinkSignal::End),
            LinkConflict::Wins => self.signal(peer, link, LinkSignal::Retire),
            LinkConflict::Loses => {
                handle.signal(LinkSignal::Retire);
                return Ok(handle);
            }
        }
        self.set_route(roster, peer, link, Some(Arc::clone(&handle)));

        if new == Some(Link::Request) {
            if conflict != LinkConflict::First {
                self.request_link_lost(services, peer);
            }
            services.link(peer, true);
        }
        Ok(handle)
    }

    /// Unregisters a link that has ended.
    pub(super) fn link_down(
        &self,
        services: &Services,
        peer: NodeId,
        link: Link,
        sequence_number: u64,
    ) {
        let mut roster = self.roster();
        if roster.link_down(clock::monotonic_now(), peer, link, sequence_number) {
            self.set_route(roster, peer, link, None);
            if link == Link::Request {
                self.request_link_lost(services, peer);
            }
        }
    }

    fn request_link_lost(&self, services: &Services, peer: NodeId) {
        self.signal(peer, Link::Bulk, LinkSignal::Doubt);
        services.link(peer, false);
    }

    fn signal(&self, peer: NodeId, link: Link, signal: LinkSignal) {
        if let Ok(handle) = self.route(peer, link) {
            handle.signal(signal);
        }
    }

    /// Returns the current links to `peer`, except for links to the process with the id `spared`.
    fn handles(
        &self,
        peer: NodeId,
        spared: Option<u64>,
    ) -> impl Iterator<Item = Arc<LinkHandle>> + use<> {
        let links = self.routes.load().get(&peer).cloned().unwrap_or_default();
        links
            .into_iter()
            .flatten()
            .filter(move |handle| Some(handle.run()) != spared)
    }

    /// Sets or clears the handle used to send on `link` to `peer`, publishes the link states and
    /// notifies subscribers.
    ///
    /// Takes the roster's lock guard, so that routes are updated in the same order as the roster's
    /// links.
    fn set_route(
        &self,
        roster: MutexGuard<'_, Roster>,
        peer: NodeId,
        link: Link,
        to: Option<Arc<LinkHandle>>,
    ) {
        let mut routes = BTreeMap::clone(&self.routes.load());
        routes.entry(peer).or_default()[link as usize] = to;
        self.routes.store(Arc::new(routes));
        self.publish(&roster);
        drop(roster);
        self.changed();
        self.want_dial();
    }

    /// Marks the published link states as stale, so that a later call of `states` refreshes them.
    pub(super) fn publish_soon(&self) {
        self.is_stale.store(true, Ordering::Relaxed);
    }

    pub(super) fn publish(&self, roster: &Roster) {
        self.states.store(Arc::new(roster.states()));
    }
}

/// The traffic on all links of a node since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    /// The number of frames sent. Each message is one frame, unless it is long enough to be split
    /// into pieces.
    pub frames_sent: u64,
    /// The total size in bytes of the frames sent, before TLS encryption.
    pub bytes_sent: u64,
    /// The number of socket writes used to send the frames. Fewer writes mean better batching.
    pub writes: u64,
    pub frames_received: u64,
    /// The total size in bytes of the frames received, after TLS decryption.
    pub bytes_received: u64,
}
