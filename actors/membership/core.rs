use super::identity::{About, Member, MemberId, MemberState, Members};
use super::message::Message;
use foca::{
    Config, Foca, Header, Identity, NoCustomBroadcast, Notification, PeriodicParams, PostcardCodec,
    Runtime, State, Timer,
};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;
use troupe_base::cluster_time::ClockReport;
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    LINK_TICK_MS, MEMBERS_MAX, MEMBERSHIP_PACKET_BYTES_MAX, PEER_CLOCK_DELAY_MS_MAX,
    PING_INTERVAL_MS,
};

/// The granularity of a peer's clock offset, in milliseconds. A new offset causes the member list
/// to be republished only if it crosses a multiple of this step.
const CLOCK_STEP_MS: u64 = 500;

/// The minimum interval between publications of the member list. When a thousand nodes start at
/// once, rebuilding the list for each update would take most of a node's time.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);

/// How often this node announces itself to linked peers that it does not consider up. The first
/// announcement may be lost, and foca does not repeat it for a node that knows no live member.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);

/// The clock readings at the time of a membership event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// Monotonic time from an arbitrary origin, for durations.
    pub monotone: Duration,
    /// This node's clock report, which is sent to peers with each gossip packet.
    pub clock: ClockReport,
}

/// An input of the membership protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A link to the given peer came up. This node then announces itself to the peer.
    LinkUp(NodeId),
    /// The last link to the given peer went down. This alone does not make the peer suspected,
    /// because other nodes may still reach it.
    LinkDown(NodeId),
    /// A node sent a [`Message::Gossip`].
    Gossip {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The sender's wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
        packet: Vec<u8>,
    },
    /// A node sent a [`Message::About`].
    About {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The sender's build version and host name.
        about: About,
    },
    /// The worst timing measurements among the links that are up. Reported before each tick.
    Links {
        /// The longest time since any linked peer last answered a ping.
        silence: Duration,
        /// The longest transit time of any link. See [`troupe_transport::LinkState::transit`].
        transit: Duration,
    },
    /// The timer set by the last [`Effect::WakeAt`] has fired.
    Tick,
    /// This node is stopping. It notifies the other nodes, so that they need not detect a failure.
    Leave,
}

/// An action that the membership actor must perform. The order matters only for packets to the same
/// node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a message, which may be lost.
    Tell {
        to: NodeId,
        message: Message,
    },
    /// Deliver [`Event::Tick`] at this monotonic time. Replaces the previous timer.
    WakeAt(Duration),
    Changed(Arc<Members>),
    /// Log that a message was dropped.
    Dropped {
        from: NodeId,
        why: Dropped,
    },
}

/// Why a message was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Dropped {
    /// The packet cannot be parsed.
    #[error("it cannot be parsed")]
    Malformed,
    /// The sender in the packet's header is not the node that the link has authenticated.
    #[error("its sender is not the node at the other end of the link")]
    AnotherSender,
    /// The member table is full.
    #[error("more than {MEMBERS_MAX} nodes are known already")]
    TooManyMembers,
}

type Protocol = Foca<MemberId, PostcardCodec, StdRng, NoCustomBroadcast>;

/// The membership state machine, which tracks one node's view of which nodes are up. It wraps the
/// SWIM implementation `foca`, and does no I/O.
pub struct MembershipCore {
    foca: Protocol,
    about: About,
    timers: Timers,
    linked: BTreeSet<NodeId>,
    clocks_ahead_ms: BTreeMap<NodeId, i64>,
    abouts: BTreeMap<NodeId, Arc<About>>,
    members: Arc<Members>,
    /// A hash of foca's state when `members` was built, to detect changes cheaply.
    fingerprint: u64,
    /// Whether a peer's clock offset or description changed since `members` was built.
    is_stale: bool,
    /// The earliest time at which `members` is rebuilt.
    publish_at: Duration,
    wake_at: Option<Duration>,
    announce_at: Duration,
    /// The time at which this process last resumed after being stopped, suspended or starved of
    /// CPU.
    resumed_at: Duration,
    /// The multiplier for all probe and suspicion timeouts. It is 1, unless the links are too slow
    /// for [`PROBE_PERIOD`].
    stretch: f64,
    /// The time until which recent link pings confirm that every linked peer is alive.
    confirmed_until: Duration,
    /// The time until which probes must not be postponed, because a link or this node's clock has
    /// recently changed.
    probes_until: Duration,
    probed_at: Duration,
    /// The offsets of this node's wall clock and of its trusted time from the monotonic clock, as
    /// last announced.
    own_clock_ms: Option<[i128; 2]>,
}

impl MembershipCore {
    /// Creates the state of a node that knows no members yet. `seed` determines all random choices.
    pub fn new(own: MemberId, about: About, seed: u64) -> MembershipCore {
        MembershipCore {
            foca: Foca::new(own, config(), StdRng::seed_from_u64(seed), PostcardCodec),
            about,
            timers: Timers::default(),
            linked: BTreeSet::new(),
            clocks_ahead_ms: BTreeMap::new(),
            abouts: BTreeMap::new(),
            members: Arc::default(),
            fingerprint: 0,
            is_stale: false,
            publish_at: Duration::ZERO,
            wake_at: None,
            announce_at: ANNOUNCE_INTERVAL,
            resumed_at: Duration::ZERO,
            stretch: 1.0,
            confirmed_until: Duration::ZERO,
            probes_until: Duration::ZERO,
            probed_at: Duration::ZERO,
            own_clock_ms: None,
        }
    }

    /// This node's current identity.
    pub fn identity(&self) -> &MemberId {
        self.foca.identity()
    }

    /// Returns the last published snapshot of the other members.
    pub fn members(&self) -> &Arc<Members> {
        &self.members
    }

    /// Handles one event and returns the effects to run.
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Effect> {
        let abandoned = if event == Event::Tick {
            self.abandoned_suspects(now)
        } else {
            Vec::new()
        };

        let has_clock_changed = event == Event::Tick && self.has_clock_changed(now);
        if has_clock_changed || matches!(event, Event::LinkUp(_) | Event::LinkDown(_)) {
            // Long enough to probe every member twice.
            let round = PROBE_PERIOD * u32::try_from(2 * self.linked.len()).unwrap_or(u32::MAX);
            self.probes_until = now.monotone + round.max(QUIET_PROBE_PERIOD);
        }

        let is_quiet = event == Event::Tick && self.is_quiet(now.monotone);
        let stretch = self.stretch;
        let mut runtime = FocaRuntime {
            now,
            stretch,
            timers: &mut self.timers,
            effects: Vec::new(),
            has_rejoined: false,
        };

        let result = match event {
            Event::Links { silence, transit } => {
                self.confirmed_until = now.monotone + PONG_OVERDUE.saturating_sub(silence);
                self.stretch = transit.div_duration_f64(PROBE_PERIOD).max(1.0);
                return Vec::new();
            }
            Event::LinkUp(peer) => {
                self.linked.insert(peer);
                runtime.effects.push(Effect::Tell {
                    to: peer,
                    message: Message::About(self.about.clone()),
                });
                self.foca.announce(MemberId::any(peer), &mut runtime)
            }
            Event::LinkDown(peer) => {
                self.linked.remove(&peer);
                Ok(())
            }
            Event::Gossip {
                from,
                wall_ms,
                packet,
            } => match drop_reason(&self.members, from, &packet) {
                Some(why) => {
                    runtime.effects.push(Effect::Dropped { from, why });
                    Ok(())
                }
                None => {
                    let ahead_ms =
                        i64::try_from(i128::from(wall_ms) - i128::from(now.clock.wall.0));
                    let ahead_ms = ahead_ms.unwrap_or(i64::MAX);
                    let before = self.clocks_ahead_ms.insert(from, ahead_ms);
                    self.is_stale |= before.map(clock_steps) != Some(clock_steps(ahead_ms));

                    let result = self.foca.handle_data(&packet, &mut runtime);
                    if result.is_err() {
                        runtime.effects.push(Effect::Dropped {
                            from,
                            why: Dropped::Malformed,
                        });
                    }
                    result
                }
            },
            Event::About { from, about } => {
                self.is_stale |= self
                    .abouts
                    .get(&from)
                    .is_none_or(|before| **before != about);
                self.abouts.insert(from, Arc::new(about));
                Ok(())
            }
            Event::Tick => {
                self.wake_at = None;
                if Self::run_due_timers(&mut self.foca, is_quiet, &mut runtime) {
                    self.probed_at = now.monotone;
                }
                self.foca
                    .apply_many(abandoned.into_iter(), true, &mut runtime)
            }
            Event::Leave => self.foca.leave_cluster(&mut runtime),
        };
        // Except for unreadable packets, foca recovers from its errors by itself: a late probe
        // starts again.
        drop(result);

        let is_announcement_due = now.monotone >= self.announce_at;
        if is_announcement_due {
            self.announce_at = now.monotone + ANNOUNCE_INTERVAL;
        }
        if is_announcement_due || runtime.has_rejoined || has_clock_changed {
            Self::announce_to_linked(
                &mut self.foca,
                &self.linked,
                has_clock_changed,
                &mut runtime,
            );
        }

        let effects = runtime.effects;
        self.finish(now, effects)
    }

    /// Runs foca's timers that are due, and returns whether a member was probed. If `is_quiet` is
    /// set, a due probe is postponed instead.
    fn run_due_timers(foca: &mut Protocol, is_quiet: bool, runtime: &mut FocaRuntime<'_>) -> bool {
        let now = runtime.now.monotone;
        let mut has_probed = false;
        let mut postponed = None;
        for timer in runtime.timers.due(now) {
            if matches!(timer, Timer::ProbeRandomMember(_)) {
                if is_quiet {
                    postponed = Some(timer);
                    continue;
                }
                has_probed = true;
            }
            // A timer that fails does not affect the others.
            let _ = foca.handle_timer(timer, &mut *runtime);
        }

        if let Some(probe) = postponed {
            // Reuse the wake-up for the next gossip, instead of adding one.
            let latest = now + GOSSIP_PERIOD;
            let next = runtime.timers.next();
            let at = next.map_or(latest, |next| next.min(latest));
            runtime.timers.insert(at, probe);
        }
        has_probed
    }

    /// Returns whether the next SWIM probe can be postponed, because the transport's own pings
    /// already confirm the state of every member.
    fn is_quiet(&self, now: Duration) -> bool {
        let is_confirmed = |(node, member): (NodeId, &Member)| {
            member.state
                == if self.linked.contains(&node) {
                    MemberState::Up
                } else {
                    MemberState::Down
                }
        };
        let until = self
            .confirmed_until
            .min(self.probed_at + QUIET_PROBE_PERIOD);
        (self.probes_until..until).contains(&now) && self.members.iter().all(is_confirmed)
    }

    /// Returns whether this node's clock has changed noticeably since it was last announced, and if
    /// so records the new offsets. The caller must then announce the clock to all peers.
    fn has_clock_changed(&mut self, now: Now) -> bool {
        let offset_ms = i128::from(now.clock.wall.0) - now.monotone.as_millis().cast_signed();
        let clock_ms = [offset_ms, offset_ms - i128::from(now.clock.untrusted_ms)];
        let known_ms = self.own_clock_ms.get_or_insert(clock_ms);
        let has_changed = std::iter::zip(*known_ms, clock_ms)
            .any(|(known, present)| known.abs_diff(present) > u128::from(PEER_CLOCK_DELAY_MS_MAX));
        if has_changed {
            *known_ms = clock_ms;
        }
        has_changed
    }

    /// Returns the members that have been suspected for too long, with their state set to down.
    ///
    /// In foca, only the node that raised a suspicion runs its timeout. If that node stops or
    /// renews its identity, the other nodes would forever suspect a member that never learned of
    /// the suspicion. Declaring a live member down is safe, because the member rejoins.
    fn abandoned_suspects(&mut self, now: Now) -> Vec<foca::Member<MemberId>> {
        if self.timers.pause(now.monotone).is_some() {
            self.resumed_at = now.monotone;
        }
        let is_abandoned = |node: NodeId| {
            let member = self
                .members
                .get(node)
                .filter(|member| member.state == MemberState::Suspected);
            member.is_some_and(|member| {
                now.monotone
                    .saturating_sub(member.since.max(self.resumed_at))
                    >= SUSPICION_OF_OTHERS.mul_f64(self.stretch)
            })
        };
        let suspects = self
            .foca
            .iter_membership_state()
            .filter(|known| known.state() == State::Suspect);
        let abandoned = suspects.filter(|known| is_abandoned(known.id().node));
        abandoned
            .map(|known| foca::Member::new(known.id().clone(), known.incarnation(), State::Down))
            .collect()
    }

    /// Announces this node to all linked peers if `to_all` is set, and otherwise only to linked
    /// peers that it does not consider up. The latter lets two nodes recover after each has
    /// declared the other down.
    fn announce_to_linked(
        foca: &mut Protocol,
        linked: &BTreeSet<NodeId>,
        to_all: bool,
        runtime: &mut FocaRuntime<'_>,
    ) {
        let active: BTreeSet<NodeId> = foca.iter_members().map(|member| member.id().node).collect();
        for peer in linked
            .iter()
            .filter(|peer| to_all || !active.contains(peer))
        {
            // An identity without an address fits into any packet.
            let _ = foca.announce(MemberId::any(*peer), &mut *runtime);
        }
    }

    fn finish(&mut self, now: Now, mut effects: Vec<Effect>) -> Vec<Effect> {
        let mut wake_at = self.timers.next();
        if !self.linked.is_empty() {
            wake_at = Some(wake_at.map_or(self.announce_at, |at| at.min(self.announce_at)));
        }
        if now.monotone >= self.publish_at {
            self.publish_at = now.monotone + PUBLISH_INTERVAL;
            effects.extend(self.refreshed(now).map(Effect::Changed));
        } else {
            wake_at = Some(wake_at.map_or(self.publish_at, |at| at.min(self.publish_at)));
        }
        if wake_at != self.wake_at {
            self.wake_at = wake_at;
            effects.extend(wake_at.map(Effect::WakeAt));
        }
        self.assert_invariants();
        effects
    }

    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        let wakes_by = |due| self.wake_at.is_some_and(|at| at <= due);
        debug_assert!(
            self.timers.next().is_none_or(wakes_by),
            "the shell wakes the core for its next timer"
        );
        debug_assert!(
            !self.is_stale || wakes_by(self.publish_at),
            "a change is published without a further event"
        );
        debug_assert!(
            self.linked.is_empty() || wakes_by(self.announce_at),
            "a linked node keeps announcing itself"
        );
        debug_assert!(
            self.members.get(self.identity().node).is_none(),
            "a node is not among its own peers"
        );
    }

    /// Rebuilds and returns the member list if it has changed since it was last published.
    /// Otherwise returns `None`.
    fn refreshed(&mut self, now: Now) -> Option<Arc<Members>> {
        let fingerprint = self.fingerprint();
        if fingerprint == self.fingerprint && !self.is_stale {
            return None;
        }
        self.fingerprint = fingerprint;
        self.is_stale = false;

        let own = self.foca.identity().node;
        let mut members = BTreeMap::new();
        for known in self
            .foca
            .iter_membership_state()
            .filter(|known| known.id().node != own)
        {
            let id = known.id();
            let state = state_of(known.state());
            let before = self.members.get(id.node);
            let since = before.filter(|before| before.state == state && before.boot == id.boot);
            members.insert(
                id.node,
                Member {
                    state,
                    since: since.map_or(now.monotone, |before| before.since),
                    boot: id.boot,
                    generation: id.generation(),
                    addr: id.addr.clone(),
                    clock_ahead_ms: self.clocks_ahead_ms.get(&id.node).copied(),
                    about: self.abouts.get(&id.node).cloned(),
                },
            );
        }

        // A linked node may send its description before it is a member.
        let is_kept = |node: &NodeId| members.contains_key(node) || self.linked.contains(node);
        self.clocks_ahead_ms.retain(|node, _| is_kept(node));
        self.abouts.retain(|node, _| is_kept(node));
        self.members = Arc::new(Members(members));
        Some(Arc::clone(&self.members))
    }

    /// Returns an order-independent hash of all member states in foca.
    fn fingerprint(&self) -> u64 {
        let mixed = |known: &foca::Member<MemberId>| {
            let word = known
                .id()
                .node
                .0
                .first_chunk()
                .map_or(0, |bytes| u64::from_le_bytes(*bytes));
            let kind = (state_of(known.state()) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let folded = word ^ known.id().generation().rotate_left(17) ^ kind;
            folded
                .wrapping_mul(0xff51_afd7_ed55_8ccd)
                .rotate_left(31)
                .wrapping_mul(0xc4ce_b9fe_1a85_ec53)
        };
        self.foca
            .iter_membership_state()
            .map(mixed)
            .fold(0, u64::wrapping_add)
    }
}

impl std::fmt::Debug for MembershipCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MembershipCore")
            .field("own", self.foca.identity())
            .finish_non_exhaustive()
    }
}

/// Returns the reason to drop a gossip `packet` received from the node `from`, or `None` if the
/// packet is acceptable.
fn drop_reason(members: &Members, from: NodeId, packet: &[u8]) -> Option<Dropped> {
    match postcard::take_from_bytes::<Header<MemberId>>(packet) {
        Err(_) => Some(Dropped::Malformed),
        Ok((header, _)) if header.src.node != from => Some(Dropped::AnotherSender),
        Ok(_) if members.0.len() >= MEMBERS_MAX && members.get(from).is_none() => {
            Some(Dropped::TooManyMembers)
        }
        Ok(_) => None,
    }
}

/// Returns the sign of a peer's clock offset and its size in whole `CLOCK_STEP_MS` steps, so that
/// small fluctuations compare as equal.
fn clock_steps(ahead_ms: i64) -> (bool, u64) {
    (ahead_ms < 0, ahead_ms.unsigned_abs() / CLOCK_STEP_MS)
}

fn state_of(state: State) -> MemberState {
    match state {
        State::Alive => MemberState::Up,
        State::Suspect => MemberState::Suspected,
        State::Down => MemberState::Down,
    }
}

/// The adapter through which foca sends packets and sets timers. It collects them instead of doing
/// I/O.
struct FocaRuntime<'c> {
    now: Now,
    stretch: f64,
    timers: &'c mut Timers,
    effects: Vec<Effect>,
    /// Whether this node was declared down and renewed its identity.
    has_rejoined: bool,
}

impl Runtime<MemberId> for FocaRuntime<'_> {
    fn notify(&mut self, notification: Notification<'_, MemberId>) {
        // The members are read from foca as a whole, because notifications omit suspicions.
        self.has_rejoined |= matches!(notification, Notification::Rejoin(_));
    }

    fn send_to(&mut self, to: MemberId, packet: &[u8]) {
        let message = Message::gossip(self.now.clock, packet.to_vec());
        self.effects.push(Effect::Tell {
            to: to.addr(),
            message,
        });
    }

    fn submit_after(&mut self, timer: Timer<MemberId>, after: Duration) {
        let awaits_answer = matches!(
            timer,
            Timer::ProbeRandomMember(_)
                | Timer::SendIndirectProbe { .. }
                | Timer::ChangeSuspectToDown { .. }
        );
        let after = if awaits_answer {
            after.mul_f64(self.stretch)
        } else {
            after
        };
        self.timers
            .insert(self.now.monotone.saturating_add(after), timer);
    }
}

/// A timer that is this late means that the process was paused: stopped, suspended, or starved of
/// CPU.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The pending timers that foca has set, sorted so that the earliest is last.
#[derive(Debug, Default)]
struct Timers {
    waiting: Vec<(Duration, Timer<MemberId>)>,
}

impl Timers {
    /// Schedules `timer` at the time `due`. A `RemoveDown` timer replaces any earlier such timer
    /// for the same node, so that a flapping node does not accumulate timers.
    fn insert(&mut self, due: Duration, timer: Timer<MemberId>) {
        if let Timer::RemoveDown(down) = &timer {
            self.waiting.retain(
                |(_, other)| !matches!(other, Timer::RemoveDown(other) if other.node == down.node),
            );
        }
        let place = self
            .waiting
            .partition_point(|(other_due, _)| *other_due > due);
        self.waiting.insert(place, (due, timer));
    }

    /// Removes and returns the timers that are due. If the process was paused, suspicion timers are
    /// first extended by the length of the pause, because this node could not receive refutations
    /// meanwhile.
    fn due(&mut self, now: Duration) -> Vec<Timer<MemberId>> {
        if let Some(pause) = self.pause(now) {
            let (suspicions, others) = std::mem::take(&mut self.waiting)
                .into_iter()
                .partition(|(_, timer)| matches!(timer, Timer::ChangeSuspectToDown { .. }));
            self.waiting = others;
            for (due, timer) in suspicions {
                self.insert(due.saturating_add(pause), timer);
            }
        }
        debug_assert!(
            self.waiting.iter().rev().is_sorted_by_key(|(due, _)| *due),
            "the timers are ordered, the earliest last"
        );
        let first_due = self.waiting.partition_point(|(due, _)| *due > now);
        self.waiting
            .split_off(first_due)
            .into_iter()
            .rev()
            .map(|(_, timer)| timer)
            .collect()
    }

    /// Returns how late the next timer is, if it is so late (at least `PAUSE_MIN`) that the process
    /// must have been paused.
    fn pause(&self, now: Duration) -> Option<Duration> {
        self.next()
            .map(|due| now.saturating_sub(due))
            .filter(|late| *late >= PAUSE_MIN)
    }

    /// Returns the time at which the next timer is due, if there is one.
    fn next(&self) -> Option<Duration> {
        self.waiting.last().map(|(due, _)| *due)
    }
}

/// The SWIM probe period. A member that has not responded by the end of the period is suspected.
///
/// The period must cover a direct and an indirect probe, which take three round trips. If four
/// measured round trips take longer than this, the probe and suspicion timeouts are scaled up in
/// proportion.
const PROBE_PERIOD: Duration = Duration::from_secs(1);

/// The longer probe period that is used while every member answers the transport's pings. These
/// probes are only needed to exchange clock reports.
const QUIET_PROBE_PERIOD: Duration = Duration::from_secs(10);

/// How long a pong counts as proof that its sender is alive: until the next pong should have
/// arrived and been published in the link state.
const PONG_OVERDUE: Duration = Duration::from_millis(PING_INTERVAL_MS + 2 * LINK_TICK_MS);

/// How long a direct probe waits before other members are asked to probe indirectly. A later answer
/// still counts.
const PROBE_ROUND_TRIP: Duration = Duration::from_millis(400);

/// How long a suspected member has to refute the suspicion. The suspicion must reach the member,
/// and the refutation must reach all members. Each takes about ten gossip rounds in a cluster of a
/// thousand nodes.
const SUSPICION: Duration = Duration::from_secs(3);

/// How long a node waits for the result of a suspicion that another node raised, before it declares
/// the suspected member down itself. The result is normally decided after [`SUSPICION`], and
/// reaches all members within about ten gossip rounds.
const SUSPICION_OF_OTHERS: Duration = Duration::from_secs(10);

/// How long a member that is down stays in the member list. The member can rejoin with a higher
/// generation at any time.
const DOWN_REMEMBERED: Duration = Duration::from_secs(24 * 60 * 60);

/// How often pending updates are gossiped.
const GOSSIP_PERIOD: Duration = Duration::from_millis(200);

/// The number of times that each member gossips one update. This is enough to reach a cluster of
/// thousands of nodes.
const TRANSMISSIONS: u8 = 12;

pub(super) fn config() -> Config {
    let every = |frequency, members| PeriodicParams {
        frequency,
        num_members: at_least_one(members),
    };
    Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_ROUND_TRIP,
        num_indirect_probes: at_least_one(3),
        max_transmissions: NonZeroU8::new(TRANSMISSIONS).unwrap_or(NonZeroU8::MIN),
        suspect_to_down_after: SUSPICION,
        remove_down_after: Some(DOWN_REMEMBERED),
        max_packet_size: at_least_one(MEMBERSHIP_PACKET_BYTES_MAX),
        notify_down_members: true,
        periodic_announce: Some(every(Duration::from_secs(30), 1)),
        periodic_announce_to_down_members: Some(every(Duration::from_secs(10), 2)),
        periodic_gossip: Some(every(GOSSIP_PERIOD, 3)),
    }
}

fn at_least_one(number: usize) -> NonZeroUsize {
    NonZeroUsize::new(number).unwrap_or(NonZeroUsize::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_takes_packets_only_from_its_members() {
        let node = |number: usize| NodeId(std::array::from_fn(|at| number.to_le_bytes()[at % 4]));
        let state = MemberState::Up;
        let since = Duration::ZERO;
        let member = Member {
            state,
            since,
            boot: 0,
            generation: 0,
            addr: None,
            clock_ahead_ms: None,
            about: None,
        };
        let members = Members(
            (0..MEMBERS_MAX)
                .map(|number| (node(number), member.clone()))
                .collect(),
        );
        let reason = |from| {
            let src = MemberId::any(from);
            let dst = MemberId::any(node(1));
            let header = Header {
                src,
                src_incarnation: 0,
                dst,
                message: foca::Message::Gossip,
            };
            drop_reason(&members, from, &postcard::to_vec(&header).unwrap())
        };
        assert_eq!(
            [0, MEMBERS_MAX].map(node).map(reason),
            [None, Some(Dropped::TooManyMembers)]
        );
    }
}
