//! The known peers and addresses: when to dial each, and which of two connections to keep. It does
//! no I/O.
//!
//! ```text
//! address ──▶ connecting ──▶ greeting ──▶ link up ──▶ link down ─┐
//!                  └─────────────┴──▶ failed: later ◀────────────┘
//! ```
//!
//! All addresses of a peer are dialed at once, so that a dead one delays no other. Only the first
//! connection that reaches the peer sends a hello.
//!
//! If both sides dial at once, each independently keeps the link that the node with the smaller id
//! dialed. The other link gets no new messages, and stays open for those under way. A newer process
//! of a peer replaces the links of its older one. If the older one is still running, the node was
//! copied: see [`PeerProcess`].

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

/// Where an address comes from. That decides when it is forgotten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddrSource {
    /// Another node passed it on, or the peer connected from there. It may be stale or wrong, so it
    /// supersedes only earlier gossip.
    Gossip,
    /// The peer advertised it. It supersedes gossip, and what the peer advertised before.
    Hello,
    /// `node connect`. It may work where the advertised address does not, so only the next such
    /// call supersedes it.
    Operator,
    /// `bootstrap_peers`. Nothing supersedes it.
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
    /// As `host:port`.
    pub addr: String,
    pub source: AddrSource,
}

/// A connection to be made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Dial {
    pub(crate) addr: String,
    /// The node that must answer there.
    pub(crate) expects: Option<NodeId>,
    pub(crate) link: Link,
    /// How many dials in a row have failed before this one.
    pub(crate) failures: u32,
}

/// A link that has completed its handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EstablishedLink {
    /// Unique among the links of this process.
    pub(crate) sequence_number: u64,
    pub(crate) dialer: NodeId,
    /// The peer's process.
    pub(crate) run: u64,
}

/// A process with a peer's key, as described by its hello. Two that run at once are a node and its
/// copy, and the one that has run longer stays. Every peer that sees both reaches the same decision
/// independently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PeerProcess {
    /// The process's random id.
    pub(crate) id: u64,
    /// Its location, for display.
    pub(crate) location: String,
    /// Where this node sees it: the address that was dialed, or else its port at the address that
    /// it connected from. `None` for this node's own process.
    pub(crate) addr: Option<SocketAddr>,
    /// When its hello arrived.
    pub(crate) seen_at: Instant,
    /// Its uptime at that moment.
    pub(crate) uptime: Duration,
}

impl PeerProcess {
    /// The process that sent `hello`, and is seen at `addr`.
    pub(crate) fn of(now: Instant, hello: &Hello, addr: SocketAddr) -> PeerProcess {
        let from = addr.ip();
        let location = match &hello.public_addr {
            // Copies of a configuration name the same address.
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

    /// Whether this process has run longer than `other`.
    pub(crate) fn is_older_than(&self, other: &PeerProcess) -> bool {
        let now = self.seen_at.max(other.seen_at);
        let age = |run: &PeerProcess| {
            run.uptime
                .saturating_add(now.saturating_duration_since(run.seen_at))
        };
        (age(self), self.id) > (age(other), other.id)
    }

    /// The report about this process and `other` as duplicates of `node`.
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

/// How a new link relates to the existing link of the same kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkConflict {
    /// There is no other link.
    First,
    /// It replaces the other link, which is dead.
    Replaces,
    /// It was dialed at the same time as the other link, and is kept.
    Wins,
    /// It was dialed at the same time as another link, which is kept instead.
    Loses,
}

struct DialTarget {
    /// The node that must answer there, as configured or given by an operator.
    pinned: Option<NodeId>,
    /// The node that was last seen there.
    learned: Option<NodeId>,
    source: AddrSource,
    attempts: [Attempt; 2],
    /// When it was last dialed.
    dialed_at: Instant,
    problem: Option<DialError>,
}

/// Why there is no link to an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DialError {
    /// A description for display.
    pub(crate) text: String,
    /// The reason, if a node there rejected this one.
    pub(crate) goodbye: Option<Goodbye>,
    /// Whether a node answered there.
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
    /// Name resolution, TCP and TLS.
    Connecting,
    /// The hellos. Two at once could reach the two sides in different orders, and each would end
    /// the other's link.
    Greeting,
}

impl DialTarget {
    fn node(&self) -> Option<NodeId> {
        self.pinned.or(self.learned)
    }

    /// Whether it is configured for whichever node answers there.
    fn is_for_any_node(&self) -> bool {
        self.source == AddrSource::Configuration && self.pinned.is_none()
    }

    /// The node and the kinds of link for which hellos are being exchanged.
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
    /// The process that the links lead to.
    run: Option<PeerProcess>,
    state: LinkState,
}

impl KnownPeer {
    fn is_up(&self) -> bool {
        self.links[Link::Request as usize].is_some()
    }
}

/// The latest question for the address of a node.
struct AddrQuestion {
    peer: NodeId,
    asked_at: Instant,
}

/// Peers and addresses.
pub(crate) struct Roster {
    own: NodeId,
    targets: BTreeMap<String, DialTarget>,
    peers: BTreeMap<NodeId, KnownPeer>,
    /// By the node whose address is wanted.
    questions: BTreeMap<NodeId, AddrQuestion>,
    removed: BTreeSet<NodeId>,
}

impl Roster {
    /// The roster of node `own`, which refuses the nodes in `removed`.
    pub(crate) fn new(own: NodeId, removed: BTreeSet<NodeId>) -> Roster {
        Roster {
            own,
            targets: BTreeMap::new(),
            peers: BTreeMap::new(),
            questions: BTreeMap::new(),
            removed,
        }
    }

    /// Adds an address to dial, with the node last seen there if known. Returns whether the address
    /// was new.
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

    /// Records the address that `node` advertises in its hello, and forgets those that it
    /// supersedes.
    pub(crate) fn advertised(&mut self, now: Instant, node: NodeId, addr: &str) {
        self.supersede(node, addr, AddrSource::Hello);
        self.learn(now, addr, Some(node), AddrSource::Hello);
        self.note(node, |state| state.addr = Some(addr.to_owned()));
    }

    /// Records the address that gossip names for `node`, unless a linked node's own hello says more
    /// about either. Returns whether the address was new.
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

    /// Records that the hello of `node` names no address. The one at which it is seen stands in.
    /// `side` is this node's side of the connection.
    pub(crate) fn advertised_nothing(&mut self, now: Instant, node: NodeId, side: ConnectionSide) {
        let Some(addr) = self.seen_addr(node) else {
            return;
        };
        self.note(node, |state| state.addr = Some(addr.to_string()));

        // A dialer has an address that works already.
        if matches!(side, ConnectionSide::Listener) {
            self.guess(now, node, addr);
        }
    }

    /// The linked peer to ask now where it sees `node`. Peers take turns, because they may see it
    /// in different networks, and each answer gets the time of a handshake.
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

        // Nodes that have left the cluster are never asked for again.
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

    /// Where this node sees `node`, if that can be of use to `asker`.
    pub(crate) fn addr_to_pass_on(&self, node: NodeId, asker: NodeId) -> Option<SocketAddr> {
        let addr = self.seen_addr(node)?;
        let is_asker_local = self.seen_addr(asker)?.ip().is_loopback();
        (is_asker_local || !addr.ip().is_loopback()).then_some(addr)
    }

    /// Records that `peer` sees `node` at `addr`, if it was asked. Returns whether the address was
    /// new.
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

    /// Where a linked node is seen.
    fn seen_addr(&self, node: NodeId) -> Option<SocketAddr> {
        let peer = self.peers.get(&node).filter(|peer| peer.is_up())?;
        peer.run.as_ref()?.addr
    }

    /// Dials `node` also at an address that it was seen at. Returns whether the address was new.
    fn guess(&mut self, now: Instant, node: NodeId, addr: SocketAddr) -> bool {
        // Behind NAT several nodes are seen at one address, which leads to one of them at most. So
        // a guess takes an address only from a node that has since been seen elsewhere.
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

    /// Forgets the addresses of `node` that `addr` from `source` supersedes, except one that is
    /// just being greeted.
    pub(crate) fn supersede(&mut self, node: NodeId, addr: &str, source: AddrSource) {
        self.targets.retain(|other, target| {
            let is_older =
                other != addr && target.node() == Some(node) && source.supersedes(target.source);
            !is_older || target.greetings().next().is_some()
        });
    }

    /// Accepts only `node` at the known address `addr`, or any node for `None`. Returns the
    /// previous pin.
    pub(crate) fn pin(&mut self, addr: &str, node: Option<NodeId>) -> Option<NodeId> {
        let target = self.targets.get_mut(addr)?;
        std::mem::replace(&mut target.pinned, node)
    }

    /// Stops dialing `addr`, and drops any node that was known only through it.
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

    /// The result of dialing `addr`: the linked node or an error. `None` until a node answers
    /// there.
    pub(crate) fn result(&self, addr: &str) -> Option<Result<NodeId, String>> {
        let Some(target) = self.targets.get(addr) else {
            return Some(Err(
                "the address is refused: it is too long, or this node knows too many addresses"
                    .to_owned(),
            ));
        };
        if let Some(problem) = &target.problem {
            // A closed port, a silent one and another service must look alike, also in time:
            // callers could scan ports.
            return problem.is_from_node.then(|| Err(problem.text.clone()));
        }

        let node = target.node()?;
        if node == self.own {
            // While a dial is in progress, a copy of this node may still answer.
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

    /// Accepts a removed node again.
    pub(crate) fn readmit(&mut self, node: NodeId) {
        self.removed.remove(&node);
    }

    /// Refuses `node` from now on. The caller must end its links.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.removed.insert(node);
        self.targets
            .retain(|_, target| target.node() != Some(node) || target.is_for_any_node());
        // Its successor may get the same name.
        for target in self
            .targets
            .values_mut()
            .filter(|target| target.learned == Some(node))
        {
            target.learned = None;
        }
    }

    /// The dials that are due. Each must be followed by [`Roster::dialed`] or [`Roster::failed`].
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

    /// How long [`Roster::due`] need not be called, unless a link or an address changes.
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

    /// Records that `peer` answered at the address of `dial`. Returns whether this connection is to
    /// become the link.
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

    /// Records that a dial succeeded or was not needed.
    pub(crate) fn dialed(&mut self, dial: &Dial) {
        if let Some(target) = self.targets.get_mut(&dial.addr) {
            let attempt = &mut target.attempts[dial.link as usize];
            attempt.stage = DialStage::Idle;
            attempt.failures = 0;
            target.problem = None;
        }
    }

    /// Records a failed dial and schedules a retry, with `jitter` as jitter. Returns whether the
    /// problem is new.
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

    /// The addresses at which a node rejected this one, with the reason.
    pub(crate) fn rejections(&self) -> Vec<(String, Goodbye)> {
        let apart = self
            .targets
            .iter()
            .filter(|(_, target)| !target.node().is_some_and(|node| self.is_up(node)));
        apart
            .filter_map(|(addr, target)| Some((addr.clone(), target.problem.as_ref()?.goodbye?)))
            .collect()
    }

    /// The process that the links to `peer` lead to.
    pub(crate) fn process(&self, peer: NodeId) -> Option<PeerProcess> {
        self.peers.get(&peer)?.run.clone()
    }

    /// Registers a link that has completed its handshake. Any other linked process of `peer` must
    /// be known to be dead or newer.
    ///
    /// # Errors
    /// The reason for rejecting the link.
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

    /// Records the process that an accepted link to `peer` leads to. `new` is its kind, unless it
    /// has crossed another.
    ///
    /// A new request link to the same process means that one has failed. A new bulk link only
    /// prolongs a probation. A new process cannot know of one, and so has none.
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

    /// Records that a link ended. Returns whether it was the current one.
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

    /// Updates the published state of `peer`, if it is known.
    pub(crate) fn note(&mut self, peer: NodeId, change: impl FnOnce(&mut LinkState)) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            change(&mut peer.state);
        }
    }

    /// The published state of every peer.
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

    /// The addresses whose node is known.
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

    /// Nodes that were removed.
    pub(crate) fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }
}

/// Whether node `own` should dial `link`, given the existing `links`. The node that dialed the
/// request link also dials the bulk link, as it is known to get through.
fn is_missing(own: NodeId, links: &[Option<EstablishedLink>; 2], link: Link) -> bool {
    let is_ready = match link {
        Link::Request => true,
        Link::Bulk => links[Link::Request as usize].is_some_and(|up| up.dialer == own),
    };
    is_ready && links[link as usize].is_none()
}

/// Decides between the links `present` and `new` of nodes `own` and `peer`.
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

/// The retry delay. It doubles with each failure, and `jitter` adds up to half as jitter.
fn pause(failures: u32, jitter: u32) -> Duration {
    let doubled_ms = DIAL_BACKOFF_MS
        .start()
        .saturating_mul(1 << failures.min(16));
    let delay_ms = doubled_ms.min(*DIAL_BACKOFF_MS.end());
    Duration::from_millis(delay_ms + delay_ms * u64::from(jitter % 512) / 1024)
}

#[cfg(test)]
mod tests;
