//! The protocol of one link after the handshake: what each frame means, and when the link ends. It
//! does no I/O.
//!
//! ```text
//! frames ──▶ receive ──▶ effect        tick ──▶ ping, expired requests, silence
//! ```
//!
//! Every byte that arrives is a sign of life, since a pong may wait behind other bytes. The peer
//! enforces the deadlines of requests, and replies to each one. So a request on a working link
//! needs no estimate of how long its bytes will take.
//!
//! Headers are most of an idle link's bytes. So the pings of both sides share packets, and a bulk
//! link *rests* while it carries nothing: it seldom pings, and its silence does not count.

use super::frame::{self, Frame, FrameError, Head};
use super::hello::Goodbye;
use super::outbox::{Encoded, OutgoingMessage, Pending};
use super::{
    Link, LinkTimeouts, NodeCondition, NotSent, Refusal, RequestError, Subsystem, UnknownResult,
};
use bytes::Bytes;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::{
    LINK_ANSWER_BYTES_MAX, LINK_BACKLOG_MS, LINK_ROUND_TRIP_MS_MAX, LINK_ROUND_TRIPS,
    LINK_SERVED_BYTES_MAX, LINK_SERVED_MAX, LINK_SUSPECT_MS, LINK_TICK_MS, MESSAGE_BYTES_MAX,
    MESSAGE_HEAD_BYTES_MAX, PIECE_BYTES_MAX, PING_INTERVAL_BUSY_MS, PING_INTERVAL_MS,
    PING_INTERVAL_RESTING_MS, PING_LEAD_MS,
};
use troupe_base::request_context::RequestOrigin;

/// The action that a frame causes. `A` is the recipient of a request's outcome.
#[derive(PartialEq, Eq, Debug)]
pub enum Effect<A> {
    /// Serve a request, then call `LinkProtocol::served` with its size. It is given up after
    /// `deadline`.
    Serve {
        id: u64,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        origin: RequestOrigin,
    },
    /// Deliver a one-way message.
    Tell { subsystem: Subsystem, body: Bytes },
    Ended {
        recipient: A,
        result: Result<Bytes, RequestError>,
    },
    /// Send this back.
    Reply(OutgoingMessage<A>),
    /// Tell the peer where this node sees `node`, if the roster knows that.
    AddrWanted { node: NodeId },
    /// Pass this address to the roster.
    AddrSeen { node: NodeId, addr: SocketAddr },
    /// Answer the ping with the same number, compare cluster ids, and record the peer's condition.
    Pinged {
        sent_us: u64,
        cluster: Option<ClusterId>,
        condition: NodeCondition,
    },
    /// The ping with this number was answered, and the round trip measured. Record the peer's count
    /// of `pings`.
    Measured { sent_us: u64, pings: u64 },
    /// The peer skipped a frame of this kind, because it runs an older version.
    NotUnderstood { kind: u8 },
}

/// Why a link ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LinkError {
    /// The received bytes are not valid frames.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame has an older format version than was agreed on, or an unknown one.
    #[error("a frame of format version {0}")]
    Version(u8),
    /// The pieces of a message exceed the message limit.
    #[error("a message of more than {MESSAGE_BYTES_MAX} bytes")]
    MessageTooLong,
    /// A frame that is not allowed after the handshake.
    #[error("an unexpected frame")]
    OutOfPlace,
    /// The peer closed the link with a reason.
    #[error("{0}")]
    Goodbye(Goodbye),
    #[error("the peer answered no ping, and has been silent for {} ms", .0.as_millis())]
    Silent(Duration),
}

/// The work that is due at a tick.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Due<A> {
    pub(crate) ping: Option<u64>,
    /// These requests have not been answered in time.
    pub(crate) expired: Vec<A>,
}

/// The protocol state of one link.
pub struct LinkProtocol<A> {
    version: u8,
    timeouts: LinkTimeouts,
    link: Link,
    /// Whether this side pings first.
    is_leading: bool,
    opened: Instant,
    last_received: Instant,
    /// The last tick at which the link was resting.
    rested: Instant,
    /// Whether a part of a frame has arrived.
    is_within_frame: bool,
    pinged: Option<Instant>,
    ticked: Instant,
    /// When the first ping after `last_received` was sent, plus the time for which this node has
    /// been paused since.
    unanswered: Option<Instant>,
    /// Since when the socket has not kept up with the queue.
    blocked: Option<Instant>,
    pending: Pending<A>,
    round_trip: RoundTrip,
    /// The pieces of a long message received so far.
    assembly: Vec<u8>,
    served: usize,
    /// Bytes of the short and of the long requests that are being served.
    served_bytes: [usize; 2],
    /// The error of the requests that are pending when the link ends.
    unanswered_error: RequestError,
}

impl<A> LinkProtocol<A> {
    /// A link on which both sides have agreed on the format version `version`. Exactly one side
    /// `is_leading`.
    pub fn new(
        now: Instant,
        version: u8,
        timeouts: LinkTimeouts,
        link: Link,
        is_leading: bool,
    ) -> LinkProtocol<A> {
        LinkProtocol {
            version,
            timeouts,
            link,
            is_leading,
            opened: now,
            last_received: now,
            rested: now,
            is_within_frame: false,
            pinged: None,
            ticked: now,
            unanswered: None,
            blocked: None,
            pending: Pending::new(),
            round_trip: RoundTrip::default(),
            assembly: Vec::new(),
            served: 0,
            served_bytes: [0; 2],
            unanswered_error: UnknownResult::LinkLost.into(),
        }
    }

    /// The version with which the link began.
    pub(crate) fn version(&self) -> u8 {
        self.version
    }

    /// Requests that wait for their answers.
    pub fn pending(&mut self) -> &mut Pending<A> {
        &mut self.pending
    }

    /// The peer's response times.
    pub(crate) fn round_trip(&self) -> &RoundTrip {
        &self.round_trip
    }

    /// Records that bytes have arrived, whether or not they complete a frame.
    pub(crate) fn heard(&mut self, now: Instant) {
        debug_assert!(now >= self.last_received, "time goes forward");
        self.last_received = now;
        self.unanswered = None;
    }

    /// Records whether the bytes so far end within a frame.
    pub(crate) fn set_within_frame(&mut self, is_within_frame: bool) {
        self.is_within_frame = is_within_frame;
    }

    /// Records whether the socket has left anything unwritten. Returns whether the link is working
    /// off a backlog.
    pub(crate) fn wrote(&mut self, now: Instant, is_blocked: bool) -> bool {
        self.blocked = is_blocked.then(|| self.blocked.unwrap_or(now));
        let is_lasting = |since| now >= since + Duration::from_millis(LINK_BACKLOG_MS);
        self.blocked.is_some_and(is_lasting) && !self.is_suspected(now)
    }

    /// See [`crate::LinkState::is_backlogged`].
    pub(crate) fn is_backlogged(&self, now: Instant) -> bool {
        let lasting = Duration::from_millis(LINK_BACKLOG_MS)..self.timeouts.transfer;
        self.blocked
            .is_some_and(|since| lasting.contains(&now.saturating_duration_since(since)))
    }

    /// Handles a frame. `answer_bytes` is the size of the answers that wait to be sent.
    pub fn receive(
        &mut self,
        now: Instant,
        frame: Frame<'_>,
        answer_bytes: usize,
    ) -> Result<Option<Effect<A>>, LinkError> {
        // The peer switches as soon as it learns that the cluster's version has risen.
        let has_risen =
            frame.version > self.version && SUPPORTED.contains(FormatVersion(frame.version));
        if frame.version != self.version && !has_risen {
            return Err(LinkError::Version(frame.version));
        }

        let Head::Piece { is_last } = frame.head else {
            return self.message(now, frame.head, frame.body, answer_bytes);
        };
        if self.assembly.len() + frame.body.len() > MESSAGE_BYTES_MAX + MESSAGE_HEAD_BYTES_MAX {
            return Err(LinkError::MessageTooLong);
        }
        self.assembly.extend_from_slice(frame.body);
        if !is_last {
            return Ok(None);
        }

        let message = std::mem::take(&mut self.assembly);
        let (head, body) = frame::read_message(&message)?;
        self.message(now, head, body, answer_bytes)
    }

    fn message(
        &mut self,
        now: Instant,
        head: Head,
        body: &[u8],
        answer_bytes: usize,
    ) -> Result<Option<Effect<A>>, LinkError> {
        // Bodies are copied, so that keeping a small one does not pin the whole read buffer.
        let body = || Bytes::copy_from_slice(body);
        match head {
            Head::Request {
                id,
                deadline_ms,
                subsystem,
                origin,
            } => {
                let effect = self.request(id, deadline_ms, subsystem, origin, body(), answer_bytes);
                Ok(Some(effect))
            }
            Head::Answer { id } => Ok(self.ended(now, id, Ok(body()))),
            Head::Refused { id, refusal } => Ok(self.ended(now, id, Err(refusal.into()))),
            Head::Expired { id } => Ok(self.ended(now, id, Err(UnknownResult::Deadline.into()))),
            Head::Tell { subsystem } => {
                Ok(
                    Subsystem::from_number(subsystem).map(|subsystem| Effect::Tell {
                        subsystem,
                        body: body(),
                    }),
                )
            }
            Head::Ping {
                sent_us,
                cluster,
                mut condition,
            } => {
                condition.truncate();
                Ok(Some(Effect::Pinged {
                    sent_us,
                    cluster,
                    condition,
                }))
            }
            Head::Pong { sent_us, pings } => {
                if let Some(time_us) = self.micros(now).checked_sub(sent_us) {
                    self.round_trip.pong(Duration::from_micros(time_us));
                }
                Ok(Some(Effect::Measured { sent_us, pings }))
            }
            Head::AddrWanted { node } => Ok(Some(Effect::AddrWanted { node })),
            Head::AddrSeen { node, addr } => Ok(Some(Effect::AddrSeen { node, addr })),
            Head::NotUnderstood { kind } => Ok(Some(Effect::NotUnderstood { kind })),
            Head::Goodbye(goodbye) => {
                // A stopping peer has replied to every request that it began.
                if goodbye == Goodbye::Stopping {
                    self.unanswered_error = Refusal::Stopping.into();
                }
                Err(LinkError::Goodbye(goodbye))
            }
            Head::Hello(_) | Head::Piece { .. } => Err(LinkError::OutOfPlace),
        }
    }

    fn request(
        &mut self,
        id: u64,
        deadline_ms: u32,
        subsystem: u8,
        origin: RequestOrigin,
        body: Bytes,
        answer_bytes: usize,
    ) -> Effect<A> {
        let refuse = |refusal| {
            Effect::Reply(OutgoingMessage::Answer {
                id,
                answer: Err(refusal),
            })
        };

        // A refusal also counts, until it is encoded like any answer.
        self.served += 1;
        // Short and long requests have a budget each, and the first request always fits.
        let held_bytes = &mut self.served_bytes[usize::from(body.len() > PIECE_BYTES_MAX)];
        let is_too_much = *held_bytes > 0 && *held_bytes + body.len() > LINK_SERVED_BYTES_MAX;
        if self.served > LINK_SERVED_MAX || is_too_much || answer_bytes > LINK_ANSWER_BYTES_MAX {
            return refuse(Refusal::Busy);
        }
        let Some(subsystem) = Subsystem::from_number(subsystem) else {
            return refuse(Refusal::NotServed);
        };

        *held_bytes += body.len();
        Effect::Serve {
            id,
            subsystem,
            body,
            deadline: Duration::from_millis(deadline_ms.into()),
            origin,
        }
    }

    /// Records that a request of `body_bytes` was answered or timed out.
    pub(crate) fn served(&mut self, body_bytes: usize, is_answered: bool) {
        self.served_bytes[usize::from(body_bytes > PIECE_BYTES_MAX)] -= body_bytes;
        if !is_answered {
            self.served -= 1;
        }
        debug_assert!(
            self.served > 0 || self.served_bytes == [0; 2],
            "bytes are held for no request"
        );
    }

    /// Records that queued messages were encoded as frames.
    pub(crate) fn record_encoded(&mut self, encoded: &Encoded<A>) {
        debug_assert!(
            encoded.answers <= self.served,
            "an answer without a request"
        );
        self.served -= encoded.answers;
    }

    fn ended(
        &mut self,
        now: Instant,
        id: u64,
        result: Result<Bytes, RequestError>,
    ) -> Option<Effect<A>> {
        let (recipient, time) = self.pending.answered(now, id)?;
        if result.is_ok() {
            self.round_trip.answer(time);
        }
        Some(Effect::Ended { recipient, result })
    }

    /// Returns the work that is due, or an error if the link timed out. Ticks are at most
    /// [`PING_INTERVAL_MS`] apart, unless this node is paused.
    pub(crate) fn tick(&mut self, now: Instant) -> Result<Due<A>, LinkError> {
        let since = |moment| now.saturating_duration_since(moment);
        // The answer to a ping may have arrived while this node could not read it.
        let paused = since(std::mem::replace(&mut self.ticked, now))
            .saturating_sub(Duration::from_millis(PING_INTERVAL_MS));
        self.unanswered = self.unanswered.map(|sent| sent + paused);
        let timeout = self.timeouts.ping + self.allowance();
        if self.unanswered.is_some_and(|sent| since(sent) >= timeout)
            || since(self.last_received.max(self.rested))
                >= timeout + Duration::from_millis(PING_INTERVAL_MS)
        {
            return Err(LinkError::Silent(since(self.last_received)));
        }
        if self.is_resting() {
            self.rested = now;
        }
        let ping = self.until_ping(now).is_zero().then(|| self.ping(now));
        let grace = self.grace(now);
        Ok(Due {
            ping,
            expired: self.pending.expired(now, grace).collect(),
        })
    }

    /// The time from the tick at `now` to the next one. Deadlines and an overdue pong need a finer
    /// tick than pings.
    pub(crate) fn until_tick(&self, now: Instant) -> Duration {
        let fine = Duration::from_millis(LINK_TICK_MS);
        if self.pending.is_any_waiting() || self.unanswered.is_some_and(|sent| now >= sent + fine) {
            return fine;
        }
        self.until_ping(now)
            .min(Duration::from_millis(PING_INTERVAL_MS))
    }

    fn until_ping(&self, now: Instant) -> Duration {
        let idle_ms = if self.is_resting() {
            PING_INTERVAL_RESTING_MS
        } else {
            PING_INTERVAL_MS
        };
        let interval_ms = match self.pending.is_any_waiting() {
            true => PING_INTERVAL_BUSY_MS,
            false if self.is_leading => idle_ms - PING_LEAD_MS,
            false => idle_ms,
        };
        let due = self
            .pinged
            .map_or(now, |pinged| pinged + Duration::from_millis(interval_ms));
        due.saturating_duration_since(now)
    }

    fn is_resting(&self) -> bool {
        let is_receiving = self.is_within_frame || !self.assembly.is_empty();
        let is_working = self.pending.is_any_waiting() || self.served > 0;
        self.link == Link::Bulk && !is_receiving && !is_working && self.unanswered.is_none()
    }

    /// The number of a ping to send together with a pong, if one would be due soon.
    pub(crate) fn ping_with_pong(&mut self, now: Instant) -> Option<u64> {
        let is_recent = |pinged| now < pinged + Duration::from_millis(PING_INTERVAL_BUSY_MS);
        (!self.is_leading && !self.pinged.is_some_and(is_recent)).then(|| self.ping(now))
    }

    /// The request link was lost, so the silence of this link counts after all. If it stays, it
    /// pings at the next tick.
    pub(crate) fn doubt(&mut self, now: Instant) -> Result<(), LinkError> {
        self.pinged = None;
        let silence = now.saturating_duration_since(self.last_received);
        if silence >= self.timeouts.ping + self.allowance() && !self.pending.is_any_waiting() {
            return Err(LinkError::Silent(silence));
        }
        Ok(())
    }

    /// What every wait for a sign of life adds for the distance. It follows the latest round trip
    /// and not an average, because a modem's queue fills within seconds, and a peer's pause must be
    /// forgotten as quickly.
    pub(crate) fn allowance(&self) -> Duration {
        self.round_trip
            .latest
            .min(Duration::from_millis(LINK_ROUND_TRIP_MS_MAX))
            * LINK_ROUND_TRIPS
    }

    /// How long past their deadlines requests may wait for their turn or for their reply.
    pub(crate) fn grace(&self, now: Instant) -> Duration {
        if self.is_suspected(now) {
            Duration::ZERO
        } else {
            self.timeouts.transfer
        }
    }

    /// Whether nothing has arrived after a ping for [`LINK_SUSPECT_MS`] and the allowance.
    pub(crate) fn is_suspected(&self, now: Instant) -> bool {
        self.unanswered.is_some_and(|sent| {
            now >= sent + Duration::from_millis(LINK_SUSPECT_MS) + self.allowance()
        })
    }

    /// Records a ping and returns its number. The numbers ascend.
    pub(crate) fn ping(&mut self, now: Instant) -> u64 {
        debug_assert!(
            self.pinged.is_none_or(|pinged| pinged <= now),
            "the numbers of pings ascend"
        );
        self.pinged = Some(now);
        self.unanswered.get_or_insert(now);
        self.micros(now)
    }

    /// Closes the link. Returns the recipients of all pending requests, and the error for them.
    pub(crate) fn close(&mut self) -> (impl Iterator<Item = A> + use<A>, RequestError) {
        (
            std::mem::replace(&mut self.pending, Pending::new()).into_recipients(),
            self.unanswered_error,
        )
    }

    fn micros(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.opened).as_micros()).unwrap_or(u64::MAX)
    }
}

/// The action for a frame of a kind that this version does not know.
pub(crate) fn not_understood<A>(kind: u8) -> Effect<A> {
    Effect::Reply(OutgoingMessage::Link(Head::NotUnderstood { kind }))
}

/// The error for a request that timed out in the queue, or found too many in flight.
pub(crate) const LATE: RequestError = RequestError::NotSent(NotSent::QueueFull);

/// The window of the percentile: an eighth of a second at a thousand requests per second.
const ANSWERS: usize = 128;

/// How many pongs the smoothed time of a new link takes to settle. A pong can be late but never
/// early, and a peer that has just started is busy. So until then a faster pong replaces the
/// estimate, instead of moving it by an eighth (RFC 6298).
const SETTLING_PONGS: u8 = 8;

/// The response times of one link.
#[derive(Default)]
pub(crate) struct RoundTrip {
    latest: Duration,
    smoothed_us: Option<u64>,
    least_us: Option<u64>,
    pongs: u8,
    answers_us: Vec<u32>,
    oldest: usize,
}

impl RoundTrip {
    /// A pong came after `time`.
    fn pong(&mut self, time: Duration) {
        self.latest = time;
        let time_us = micros(time);
        self.pongs = self.pongs.saturating_add(1);
        self.least_us = Some(time_us.min(self.least_us.unwrap_or(u64::MAX)));
        self.smoothed_us = Some(match self.smoothed_us {
            None => time_us,
            Some(smoothed_us) if self.pongs <= SETTLING_PONGS && time_us < smoothed_us => time_us,
            Some(smoothed_us) => (7 * smoothed_us + time_us) / 8,
        });
    }

    /// An answer came after `time`.
    pub(crate) fn answer(&mut self, time: Duration) {
        let time_us = u32::try_from(micros(time)).unwrap_or(u32::MAX);
        if self.answers_us.len() < ANSWERS {
            self.answers_us.push(time_us);
        } else {
            self.answers_us[self.oldest] = time_us;
            self.oldest = (self.oldest + 1) % ANSWERS;
        }
    }

    /// The smoothed ping time, in microseconds.
    pub(crate) fn smoothed_us(&self) -> Option<u64> {
        self.smoothed_us
    }

    /// The shortest ping time, in microseconds.
    pub(crate) fn least_us(&self) -> Option<u64> {
        self.least_us
    }

    /// The 95th percentile of the latest answers, in microseconds.
    pub(crate) fn answer_p95_us(&self) -> Option<u64> {
        let mut sorted = self.answers_us.clone();
        sorted.sort_unstable();
        // Of up to 20 answers, this is the slowest.
        let at = (sorted.len() * 19 / 20).min(sorted.len().checked_sub(1)?);
        sorted.get(at).map(|time_us| u64::from(*time_us))
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
