//! The roster: the table of known peers and their addresses. It decides when to dial each address,
//! and which of two connections to keep. This module does no I/O.
//!
//! ```text
//! address ──▶ connecting ──▶ greeting ──▶ link up ──▶ link down ─┐
//!                  └─────────────┴──▶ failed: later ◀────────────┘
//! ```
//!
//! All addresses of a peer are dialed concurrently, so that an unreachable address does not delay
//! the rest. Only the first connection that reaches the peer sends a hello.
//!
//! If two nodes dial each other at the same time, each independently keeps the link that was dialed
//! by the node with the smaller id. The redundant link gets no new messages, but stays open for the
//! messages in flight. Links to a newer process of a peer replace the links to its older process.
//! If the older process is still running, the node was cloned: see [`PeerProcess`].

use super::hello::{ConnectionSide, Goodbye, Hello};
use super::{Duplicate, Link, LinkState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    DIAL_BACKOFF_MS, DIAL_RECHECK_MS, DIAL_STAGGER_MS, HANDSHAKE_MS_MAX, LINK_TICK_MS,
    PEER_ADDR_BYTES_MAX, PEER_ADDRS_MAX,
};
use troupe_base::probation::Probation;

/// How a peer's address was learned. The source determines which later addresses replace the
/// address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddrSource {
    /// Another node reported the address, or the peer connected from it. Such an address may be
    /// stale or wrong, so it replaces only earlier gossip addresses.
    Gossip,
    /// The peer advertised the address in its hello. It replaces gossip addresses and the peer's
    /// previously advertised address.
    Hello,
    /// An operator gave the address with `node connect`. It may work where the advertised address
    /// does not, so only a later `node connect` replaces it.
    Operator,
    /// The address is listed in `bootstrap_peers`, and is never replaced.
    Configuration,
}

impl AddrSource {
    fn supersedes(self, older: AddrSource) -> bool {
        match self {
            AddrSource::Hello => matches!(older, AddrSource::Hello | AddrSource::Gossip),
            AddrSource::Gossip | AddrSource::Operator => older == self,
            AddrSource::Configuration => false,
        }
    }
}

/// An address at which a node was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KnownAddr {
    pub node: NodeId,
    /// The address as `host:port`.
    pub addr: String,
    pub source: AddrSource,
}

/// An outgoing connection attempt that the roster asks the transport to make.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Dial {
    pub(crate) addr: String,
    /// The node id that the server at `addr` must have, or `None` to accept any node.
    pub(crate) expects: Option<NodeId>,
    pub(crate) link: Link,
    /// The number of consecutive failed dials before this attempt.
    pub(crate) failures: u32,
}

/// A link that has completed its handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EstablishedLink {
    /// The link's number, which is unique among the links of this process.
    pub(crate) sequence_number: u64,
    pub(crate) dialer: NodeId,
    /// The random id of the peer's process.
    pub(crate) run: u64,
}

/// A process that uses a peer's node key, as described by its hello.
///
/// If two such processes run at the same time, one is a clone of the other, and only the process
/// that has run longer may continue. Every peer that sees both processes reaches the same decision
/// independently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PeerProcess {
    /// The process's random id.
    pub(crate) id: u64,
    /// The process's network location, for messages to operators.
    pub(crate) location: String,
    /// The address at which this node sees the process: the dialed address for an outgoing
    /// connection, or the source IP address with the process's listening port for an incoming
    /// connection. `None` for this node's own process.
    pub(crate) addr: Option<SocketAddr>,
    /// The time at which the process's hello arrived.
    pub(crate) seen_at: Instant,
    /// The process's uptime at `seen_at`.
    pub(crate) uptime: Duration,
}

impl PeerProcess {
    /// Describes the process that sent `hello` and is seen at `addr`.
    pub(crate) fn of(now: Instant, hello: &Hello, addr: SocketAddr) -> PeerProcess {
        let from = addr.ip();
        let location = match &hello.public_addr {
            // Clones that share a configuration advertise the same address, so add the source
            // address if it differs.
            Some(addr) if from.is_loopback() || addr.contains(&from.to_string()) => addr.clone(),
            Some(addr) => format!("{addr} (connected from {from})"),
            None => from.to_string(),
        };
        let uptime = Duration::from_micros(hello.uptime_us);
        PeerProcess {
            id: hello.run,
            location,
            addr: Some(addr),
            seen_at: now,
            uptime,
        }
    }

    /// Returns whether this process has run longer than `other`. Ties are broken by process id.
    pub(crate) fn is_older_than(&self, other: &PeerProcess) -> bool {
        let now = self.seen_at.max(other.seen_at);
        let age = |run: &PeerProcess| {
            run.uptime
                .saturating_add(now.saturating_duration_since(run.seen_at))
        };
        (age(self), self.id) > (age(other), other.id)
    }

    /// Builds the report that this process and `other` both run as `node`, stating which of the two
    /// is older.
    pub(crate) fn duplicate_with(&self, node: NodeId, other: &PeerProcess) -> Duplicate {
        let (older, newer) = if self.is_older_than(other) {
            (self, other)
        } else {
            (other, self)
        };
        Duplicate {
            node,
            older: older.location.clone(),
            newer: newer.location.clone(),
        }
    }
}

/// How a new link relates to the existing link of the same kind (request or bulk) to the same peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkConflict {
    /// There is no existing link.
    First,
    /// The new link replaces the existing link, which is dead.
    Replaces,
    /// Both nodes dialed at the same time, and the new link is kept.
    Wins,
    /// Both nodes dialed at the same time, and the existing link is kept.
    Loses,
}

struct DialTarget {
    /// The only node that is accepted at this address, if the configuration or an operator
    /// specified a node.
    pinned: Option<NodeId>,
    /// The node that was last seen at this address.
    learned: Option<NodeId>,
    source: AddrSource,
    attempts: [Attempt; 2],
    /// The time at which this address was last dialed.
    dialed_at: Instant,
    problem: Option<DialError>,
}

/// The reason why the last dial of an address failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DialError {
    /// A description for display.
    pub(crate) text: String,
    /// The reason for the rejection, if a node at the address rejected the local node.
    pub(crate) goodbye: Option<Goodbye>,
    /// Whether a Troupe node responded at the address, as opposed to a closed port or another
    /// service.
    pub(crate) is_from_node: bool,
}

#[derive(Clone, Copy)]
struct Attempt {
    stage: DialStage,
    failures: u32,
    due: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DialStage {
    Idle,
    /// Name resolution, the TCP connection or the TLS handshake is in progress.
    Connecting,
    /// The hellos are being exchanged. Only one dial per peer and link kind may be in this stage.
    /// Otherwise the two nodes could see two connections in different orders, and each would close
    /// the link that the other kept.
    Greeting,
}

impl DialTarget {
    fn node(&self) -> Option<NodeId> {
        self.pinned.or(self.learned)
    }

    /// Returns whether this address comes from the configuration without a node id, so that any
    /// node is accepted there.
    fn is_for_any_node(&self) -> bool {
        self.source == AddrSource::Configuration && self.pinned.is_none()
    }

    /// Returns the node and the link kind of each hello exchange in progress at this address.
    fn greetings(&self) -> impl Iterator<Item = (NodeId, Link)> {
        let links = Link::ALL
            .into_iter()
            .filter(|link| self.attempts[*link as usize].stage == DialStage::Greeting);
        links.filter_map(|link| Some((self.node()?, link)))
    }
}

#[derive(Default)]
struct KnownPeer {
    links: [Option<EstablishedLink>; 2],
    /// The peer's process to which the links are, or were last, connected.
    run: Option<PeerProcess>,
    state: LinkState,
}

impl KnownPeer {
    fn is_up(&self) -> bool {
        self.links[Link::Request as usize].is_some()
    }
}

/// The most recent request for a node's address: which peer was asked, and when.
struct AddrQuestion {
    peer: NodeId,
    asked_at: Instant,
}

/// The table of known peers, their links and the addresses to dial.
pub(crate) struct Roster {
    own: NodeId,
    targets: BTreeMap<String, DialTarget>,
    peers: BTreeMap<NodeId, KnownPeer>,
    /// The most recent address requests, keyed by the node whose address is wanted.
    questions: BTreeMap<NodeId, AddrQuestion>,
    removed: BTreeSet<NodeId>,
}

impl Roster {
    /// Creates an empty roster for the local node `own`. Links to the nodes in `removed` are
    /// rejected.
    pub(crate) fn new(own: NodeId, removed: BTreeSet<NodeId>) -> Roster {
        Roster {
            own,
            targets: BTreeMap::new(),
            peers: BTreeMap::new(),
            questions: BTreeMap::new(),
            removed,
        }
    }

    /// Adds an address to dial, or updates a known address. `node` is the node last seen there, if
    /// known.
    ///
    /// Returns whether the address was added. An address is not added if it is too long, if it
    /// belongs to the local node or a removed node, or if the table is full and the address is not
    /// from the configuration.
    pub(crate) fn learn(
        &mut self,
        now: Instant,
        addr: &str,
        node: Option<NodeId>,
        source: AddrSource,
    ) -> bool {
        if let Some(target) = self.targets.get_mut(addr) {
            target.learned = node.or(target.learned);
            if source != AddrSource::Gossip && target.source != AddrSource::Configuration {
                target.source = source;
            }
            return false;
        }

        let is_removed = node.is_some_and(|node| self.removed.contains(&node));
        let is_usable = node != Some(self.own) && !is_removed && addr.len() <= PEER_ADDR_BYTES_MAX;
        let has_room = self.targets.len() < PEER_ADDRS_MAX || source == AddrSource::Configuration;
        if !is_usable || !has_room {
            return false;
        }

        let attempt = Attempt {
            stage: DialStage::Idle,
            failures: 0,
            due: now,
        };
        let target = DialTarget {
            pinned: None,
            learned: node,
            source,
            attempts: [attempt; 2],
            dialed_at: now,
            problem: None,
        };
        self.targets.insert(addr.to_owned(), target);
        if let Some(node) = node {
            self.peers
                .entry(node)
                .or_default()
                .state
                .addr
                .get_or_insert_with(|| addr.to_owned());
        }
        true
    }

    /// Records the address that `node` advertises in its hello, and forgets the node's gossip
    /// addresses and previously advertised addresses.
    pub(crate) fn advertised(&mut self, now: Instant, node: NodeId, addr: &str) {
        self.supersede(node, addr, AddrSource::Hello);
        self.learn(now, addr, Some(node), AddrSource::Hello);
        self.note(node, |state| state.addr = Some(addr.to_owned()));
    }

    /// Records an address that gossip reports for `node`, and returns whether the address was new.
    ///
    /// The report is ignored if `node` is connected, or if `addr` is the current address of another
    /// connected node, because a node's own hello is more reliable than gossip.
    pub(crate) fn gossiped(&mut self, now: Instant, node: NodeId, addr: &str) -> bool {
        let owner = self
            .targets
            .get(addr)
            .and_then(|target| self.peers.get(&target.node()?));
        let is_taken =
            owner.is_some_and(|owner| owner.is_up() && owner.state.addr.as_deref() == Some(addr));
        if is_taken || self.is_up(node) {
            return false;
        }
        let is_new = self.learn(now, addr, Some(node), AddrSource::Gossip);
        if is_new {
            self.supersede(node, addr, AddrSource::Gossip);
        }
        is_new
    }

    /// Records that the hello of `node` advertises no address, and uses the address at which the
    /// node is seen instead. `side` is the local node's side of the connection.
    pub(crate) fn advertised_nothing(&mut self, now: Instant, node: NodeId, side: ConnectionSide) {
        let Some(addr) = self.seen_addr(node) else {
            return;
        };
        self.note(node, |state| state.addr = Some(addr.to_string()));

        // If the local node dialed, it already has a working address for `node`.
        if matches!(side, ConnectionSide::Listener) {
            self.guess(now, node, addr);
        }
    }

    /// Chooses the connected peer to ask for the address of `node`, and records the request.
    /// Returns `None` if `node` is connected or removed, if no peer is connected, or if the last
    /// request was less than `HANDSHAKE_MS_MAX` ago.
    ///
    /// Peers are asked in turn, because they may see `node` on different networks. The interval
    /// leaves time to try each reported address.
    pub(crate) fn peer_to_ask(&mut self, now: Instant, node: NodeId) -> Option<NodeId> {
        if self.is_up(node) || self.removed.contains(&node) {
            self.questions.remove(&node);
            return None;
        }

        let last = self.questions.get(&node);
        let pause = Duration::from_millis(HANDSHAKE_MS_MAX);
        if last.is_some_and(|last| now < last.asked_at + pause) {
            return None;
        }

        let linked = || self.peers.keys().copied().filter(|peer| self.is_up(*peer));
        let next = last.and_then(|last| linked().find(|peer| *peer > last.peer));
        let peer = next.or_else(|| linked().next())?;

        // Drop old entries, because nothing else removes the entry of a node that has left the
        // cluster.
        self.questions
            .retain(|_, question| now < question.asked_at + 2 * pause);
        self.questions.insert(
            node,
            AddrQuestion {
                peer,
                asked_at: now,
            },
        );
        Some(peer)
    }

    /// Returns the address at which this node sees `node`, to be sent to `asker`. Returns `None` if
    /// either node is not connected, or if the address is a loopback address and `asker` is on
    /// another machine.
    pub(crate) fn addr_to_pass_on(&self, node: NodeId, asker: NodeId) -> Option<SocketAddr> {
        let addr = self.seen_addr(node)?;
        let is_asker_local = self.seen_addr(asker)?.ip().is_loopback();
        (is_asker_local || !addr.ip().is_loopback()).then_some(addr)
    }

    /// Records the report of `peer` that it sees `node` at `addr`. The report is ignored unless
    /// `peer` was the last peer asked for that node's address. Returns whether the address was new.
    pub(crate) fn passed_on(
        &mut self,
        now: Instant,
        peer: NodeId,
        node: NodeId,
        addr: SocketAddr,
    ) -> bool {
        let question = self.questions.get(&node);
        question.is_some_and(|question| question.peer == peer) && self.guess(now, node, addr)
    }

    /// Returns the address at which this node sees `node`, or `None` if `node` is not connected.
    fn seen_addr(&self, node: NodeId) -> Option<SocketAddr> {
        let peer = self.peers.get(&node).filter(|peer| peer.is_up())?;
        peer.run.as_ref()?.addr
    }

    /// Adds an address at which `node` was observed, but which it did not advertise, to the
    /// addresses to dial. Returns whether the address was new.
    fn guess(&mut self, now: Instant, node: NodeId, addr: SocketAddr) -> bool {
        // Behind NAT, several nodes are seen at the same address, which reaches at most one of
        // them. A known address is therefore reassigned only if its current node has since been
        // seen elsewhere.
        let text = addr.to_string();
        if let Some(target) = self.targets.get(&text) {
            let owner_seen_at = target.node().and_then(|owner| self.seen_addr(owner));
            let has_owner_moved = owner_seen_at.is_some_and(|seen| seen != addr);
            if !has_owner_moved || target.source != AddrSource::Gossip {
                return false;
            }
        }

        self.supersede(node, &text, AddrSource::Gossip);
        self.learn(now, &text, Some(node), AddrSource::Gossip)
    }

    /// Forgets the addresses of `node` that are replaced by the new address `addr` from `source`.
    /// Keeps any address at which a hello exchange is in progress.
    pub(crate) fn supersede(&mut self, node: NodeId, addr: &str, source: AddrSource) {
        self.targets.retain(|other, target| {
            let is_older =
                other != addr && target.node() == Some(node) && source.supersedes(target.source);
            !is_older || target.greetings().next().is_some()
        });
    }

    /// Sets the only node that is accepted at the known address `addr`. With `None`, any node is
    /// accepted. Returns the previous setting.
    pub(crate) fn pin(&mut self, addr: &str, node: Option<NodeId>) -> Option<NodeId> {
        let target = self.targets.get_mut(addr)?;
        std::mem::replace(&mut target.pinned, node)
    }

    /// Stops dialing `addr`, and forgets any node that was known only through that address.
    pub(crate) fn forget_addr(&mut self, addr: &str) {
        self.targets.remove(addr);
        let named: BTreeSet<NodeId> = self.targets.values().filter_map(DialTarget::node).collect();
        self.peers
            .retain(|node, peer| peer.run.is_some() || named.contains(node));
    }

    /// Dials `addr` as soon as possible, and clears its last error.
    pub(crate) fn retry_now(&mut self, now: Instant, addr: &str) {
        if let Some(target) = self.targets.get_mut(addr) {
            target.problem = None;
            for attempt in &mut target.attempts {
                attempt.due = now;
                attempt.failures = 0;
            }
        }
    }

    /// Returns the result of dialing `addr`: the connected node or an error message. Returns `None`
    /// as long as no Troupe node has responded at the address.
    pub(crate) fn result(&self, addr: &str) -> Option<Result<NodeId, String>> {
        let Some(target) = self.targets.get(addr) else {
            return Some(Err(
                "the address is rejected: it is too long, or this node knows too many addresses"
                    .to_owned(),
            ));
        };
        if let Some(problem) = &target.problem {
            // A closed port, a port that does not respond and another service must be
            // indistinguishable, in timing too. Otherwise callers could use this to scan ports.
            return problem.is_from_node.then(|| Err(problem.text.clone()));
        }

        let node = target.node()?;
        if node == self.own {
            // While a dial is in progress, a clone of this node may still respond.
            return (target.attempts[Link::Request as usize].stage == DialStage::Idle)
                .then_some(Ok(node));
        }
        if self.removed.contains(&node) {
            let text = format!(
                "node {node} was removed from the layout: `troupe node connect {node}@{addr}` readmits it"
            );
            return Some(Err(text));
        }
        self.is_up(node).then_some(Ok(node))
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(KnownPeer::is_up)
    }

    /// Allows links to the previously removed `node` again.
    pub(crate) fn readmit(&mut self, node: NodeId) {
        self.removed.remove(&node);
    }

    /// Marks `node` as removed, so that its links are rejected from now on, and stops dialing it.
    /// The caller must close the node's existing links.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.removed.insert(node);
        self.targets
            .retain(|_, target| target.node() != Some(node) || target.is_for_any_node());
        // Keep dialing a configured address, because a replacement node may get the same host name.
        for target in self
            .targets
            .values_mut()
            .filter(|target| target.learned == Some(node))
        {
            target.learned = None;
        }
    }

    /// Returns the dials that should start now, and marks them as in progress. For each dial, the
    /// caller must later call [`Roster::dialed`] or [`Roster::failed`].
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Dial> {
        let greetings: BTreeSet<_> = self
            .targets
            .values()
            .flat_map(DialTarget::greetings)
            .collect();
        let is_any_peer_missing = self
            .peers
            .iter()
            .any(|(node, peer)| !peer.is_up() && !self.removed.contains(node));

        let mut dials = Vec::new();
        for (addr, target) in &mut self.targets {
            // The missing peer may have taken over a name or an address at which another node was
            // found.
            let is_recheck_due = is_any_peer_missing
                && target.is_for_any_node()
                && now >= target.dialed_at + Duration::from_millis(DIAL_RECHECK_MS);
            for link in Link::ALL {
                let is_wanted = match target.node() {
                    Some(node) if greetings.contains(&(node, link)) => false,
                    Some(_) if is_recheck_due && link == Link::Request => true,
                    Some(node) if node == self.own || self.removed.contains(&node) => false,
                    Some(node) => {
                        let links = self
                            .peers
                            .get(&node)
                            .map_or([None, None], |peer| peer.links);
                        is_missing(self.own, &links, link)
                    }
                    None => link == Link::Request,
                };

                let attempt = &mut target.attempts[link as usize];
                if is_wanted && attempt.stage == DialStage::Idle && attempt.due <= now {
                    attempt.stage = DialStage::Connecting;
                    target.dialed_at = now;
                    dials.push(Dial {
                        addr: addr.clone(),
                        expects: target.pinned,
                        link,
                        failures: attempt.failures,
                    });
                }
            }
        }
        dials
    }

    /// Returns how long the caller can wait before calling [`Roster::due`] again, provided that no
    /// link or address changes.
    pub(crate) fn until_due(&self, now: Instant) -> Duration {
        let attempts = self.targets.values().flat_map(|target| &target.attempts);
        let pauses = attempts.filter_map(|attempt| match attempt.stage == DialStage::Idle {
            true => attempt
                .due
                .checked_duration_since(now)
                .filter(|pause| !pause.is_zero()),
            false => Some(Duration::from_millis(LINK_TICK_MS)),
        });
        pauses.fold(Duration::from_millis(*DIAL_BACKOFF_MS.end()), Duration::min)
    }

    /// Records that `peer` completed the TLS handshake at the address of `dial`. Returns whether to
    /// continue with the hello exchange.
    ///
    /// Returns false if the link already exists, if another dial is exchanging hellos with `peer`,
    /// or if `peer` is the local node or a removed node.
    pub(crate) fn found(&mut self, dial: &Dial, peer: NodeId) -> bool {
        debug_assert!(
            dial.expects.is_none_or(|expected| expected == peer),
            "another node was accepted"
        );
        let is_linked = self
            .peers
            .get(&peer)
            .is_some_and(|peer| peer.links[dial.link as usize].is_some());
        let is_greeted = self
            .targets
            .values()
            .flat_map(DialTarget::greetings)
            .any(|greeted| greeted == (peer, dial.link));
        let Some(target) = self.targets.get_mut(&dial.addr) else {
            return false;
        };
        target.learned = Some(peer);
        if is_linked || is_greeted || peer == self.own || self.removed.contains(&peer) {
            return false;
        }
        target.attempts[dial.link as usize].stage = DialStage::Greeting;
        true
    }

    /// Records that a dial succeeded or turned out to be unnecessary, and resets the address's
    /// backoff.
    pub(crate) fn dialed(&mut self, dial: &Dial) {
        if let Some(target) = self.targets.get_mut(&dial.addr) {
            let attempt = &mut target.attempts[dial.link as usize];
            attempt.stage = DialStage::Idle;
            attempt.failures = 0;
            target.problem = None;
        }
    }

    /// Records a failed dial and schedules a retry with exponential backoff, randomized by
    /// `jitter`. Returns whether `problem` differs from the address's previous error.
    pub(crate) fn failed(
        &mut self,
        now: Instant,
        dial: &Dial,
        problem: DialError,
        jitter: u32,
    ) -> bool {
        let Some(target) = self.targets.get_mut(&dial.addr) else {
            return false;
        };
        let attempt = &mut target.attempts[dial.link as usize];
        attempt.stage = DialStage::Idle;
        attempt.due = now + pause(attempt.failures, jitter);
        attempt.failures = attempt.failures.saturating_add(1);
        let is_new = target.problem.as_ref() != Some(&problem);
        target.problem = Some(problem);
        is_new
    }

    /// Returns the addresses at which a node rejected the local node, each with the reason. Omits
    /// the addresses of nodes that are now connected.
    pub(crate) fn rejections(&self) -> Vec<(String, Goodbye)> {
        let apart = self
            .targets
            .iter()
            .filter(|(_, target)| !target.node().is_some_and(|node| self.is_up(node)));
        apart
            .filter_map(|(addr, target)| Some((addr.clone(), target.problem.as_ref()?.goodbye?)))
            .collect()
    }

    /// Returns the process of `peer` to which the links are, or were last, connected.
    pub(crate) fn process(&self, peer: NodeId) -> Option<PeerProcess> {
        self.peers.get(&peer)?.run.clone()
    }

    /// Registers a link that has completed its handshake, and returns how it relates to the
    /// existing link of the same kind. The caller must already have established that any other
    /// connected process of `peer` is dead or is the newer of the two.
    ///
    /// # Errors
    /// Returns `Goodbye::Removed` if `peer` was removed from the cluster.
    pub(crate) fn link_up(
        &mut self,
        peer: NodeId,
        link: Link,
        up: EstablishedLink,
    ) -> Result<LinkConflict, Goodbye> {
        debug_assert_ne!(peer, self.own, "a node has no link to itself");
        debug_assert!(
            up.dialer == self.own || up.dialer == peer,
            "one of the two ends has dialed"
        );
        if self.removed.contains(&peer) {
            return Err(Goodbye::Removed);
        }

        let present = &mut self.peers.entry(peer).or_default().links[link as usize];
        debug_assert!(
            present.is_none_or(|present| present.sequence_number < up.sequence_number),
            "serials ascend"
        );
        let conflict = present.map_or(LinkConflict::First, |present| {
            resolve_conflict(self.own, peer, present, up)
        });
        if conflict != LinkConflict::Loses {
            *present = Some(up);
        }
        Ok(conflict)
    }

    /// Records that an accepted link to `peer` leads to the process `run`, and updates the peer's
    /// record of link failures (its probation). `new` is the kind of the link, or `None` if both
    /// nodes dialed at the same time.
    ///
    /// A new request link to the same process counts as a failure, because the previous link must
    /// have been lost. A new bulk link counts only if there are recent failures already. A new
    /// process starts without failures, because it cannot know about the earlier ones.
    pub(crate) fn set_process(&mut self, peer: NodeId, run: PeerProcess, new: Option<Link>) {
        let now = run.seen_at;
        let KnownPeer {
            run: known,
            state: LinkState { probation, .. },
            ..
        } = self.peers.entry(peer).or_default();
        if known.as_ref().is_none_or(|known| known.id != run.id) {
            *probation = Probation::default();
        } else if new.is_some_and(|link| link == Link::Request || probation.failures(now) > 0) {
            probation.fail(now);
        }
        *known = Some(run);
    }

    /// Records that the link with `sequence_number` has closed. Returns whether it was the current
    /// link of its kind to `peer`, rather than a link that had already been replaced.
    pub(crate) fn link_down(
        &mut self,
        now: Instant,
        peer: NodeId,
        link: Link,
        sequence_number: u64,
    ) -> bool {
        let Some(entry) = self.peers.get_mut(&peer) else {
            return false;
        };
        let present = &mut entry.links[link as usize];
        if present.is_none_or(|present| present.sequence_number != sequence_number) {
            return false;
        }
        *present = None;

        // The node with the greater id waits, so that the two rarely dial each other at once.
        let stagger_ms = if peer < self.own { DIAL_STAGGER_MS } else { 0 };
        let due = now + Duration::from_millis(stagger_ms);
        for target in self
            .targets
            .values_mut()
            .filter(|target| target.node() == Some(peer))
        {
            let attempt = &mut target.attempts[link as usize];
            attempt.due = attempt.due.max(due);
        }
        true
    }

    /// Applies `change` to the link state that is published for `peer`. Does nothing if the peer is
    /// unknown.
    pub(crate) fn note(&mut self, peer: NodeId, change: impl FnOnce(&mut LinkState)) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            change(&mut peer.state);
        }
    }

    /// Returns the link state of every known peer that has not been removed.
    pub(crate) fn states(&self) -> BTreeMap<NodeId, LinkState> {
        let peers = self
            .peers
            .iter()
            .filter(|(node, _)| !self.removed.contains(node));
        peers
            .map(|(node, peer)| {
                (
                    *node,
                    LinkState {
                        is_up: peer.is_up(),
                        ..peer.state.clone()
                    },
                )
            })
            .collect()
    }

    /// Returns the addresses that are known to belong to a particular peer.
    pub(crate) fn addrs(&self) -> Vec<KnownAddr> {
        let known = self.targets.iter().filter_map(|(addr, target)| {
            let node = target.node().filter(|node| *node != self.own)?;
            Some(KnownAddr {
                node,
                addr: addr.clone(),
                source: target.source,
            })
        });
        known.collect()
    }

    /// Returns the nodes that were removed from the cluster, whose links are rejected.
    pub(crate) fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }
}

/// Returns whether the local node `own` should dial `link`, given its existing `links` to a peer.
/// Only the node that dialed the request link dials the bulk link, because connections in that
/// direction are known to work.
fn is_missing(own: NodeId, links: &[Option<EstablishedLink>; 2], link: Link) -> bool {
    let is_ready = match link {
        Link::Request => true,
        Link::Bulk => links[Link::Request as usize].is_some_and(|up| up.dialer == own),
    };
    is_ready && links[link as usize].is_none()
}

/// Decides which link to keep when the nodes `own` and `peer` establish the link `new` while the
/// link `present` of the same kind exists.
fn resolve_conflict(
    own: NodeId,
    peer: NodeId,
    present: EstablishedLink,
    new: EstablishedLink,
) -> LinkConflict {
    // A node dials again only if its earlier link is dead.
    if new.run != present.run || new.dialer == present.dialer {
        LinkConflict::Replaces
    } else if new.dialer == own.min(peer) {
        LinkConflict::Wins
    } else {
        LinkConflict::Loses
    }
}

/// Returns the backoff before the next dial. It doubles with each failure up to the end of
/// `DIAL_BACKOFF_MS`, and the random number `jitter` adds up to 50%.
fn pause(failures: u32, jitter: u32) -> Duration {
    let doubled_ms = DIAL_BACKOFF_MS
        .start()
        .saturating_mul(1 << failures.min(16));
    let delay_ms = doubled_ms.min(*DIAL_BACKOFF_MS.end());
    Duration::from_millis(delay_ms + delay_ms * u64::from(jitter % 512) / 1024)
}

#[cfg(test)]
mod tests;
