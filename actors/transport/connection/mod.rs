//! The protocol of one link after the handshake: what each frame means, and when the link closes.
//! This module does no I/O.
//!
//! ```text
//! frames ──▶ receive ──▶ effect        tick ──▶ ping, expired requests, silence
//! ```
//!
//! Every received byte counts as proof that the peer is alive, because a pong may be queued behind
//! other data. The peer enforces the deadlines of requests and replies to every request. The sender
//! therefore does not have to estimate the transfer time of a request on a working link.
//!
//! Packet headers make up most of an idle link's traffic. To reduce it, one side sends its ping in
//! the same packet as its pong. In addition, a bulk link *rests* while it carries no messages: it
//! pings rarely, and is not closed for being silent.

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
    MESSAGE_HEAD_BYTES_MAX, PIECE_BYTES_MAX, PING_INTERVAL_BUSY_MS, PING_INTERVAL_IDLE_MS,
    PING_INTERVAL_MS, PING_LEAD_MS,
};
use troupe_base::request_context::RequestOrigin;

/// The action that the caller must take for a received frame. `A` is the recipient of a request's
/// result.
#[derive(PartialEq, Eq, Debug)]
pub enum Effect<A> {
    /// Serve a request, and abandon it after `deadline`. Afterwards, call `LinkProtocol::served`
    /// with the size of `body`.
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
    /// Send this message to the peer.
    Reply(OutgoingMessage<A>),
    /// Send the peer the address at which this node sees `node`, if the roster (the table of known
    /// peers) has that address.
    AddrWanted { node: NodeId },
    /// Record in the roster (the table of known peers) that the peer sees `node` at `addr`.
    AddrSeen { node: NodeId, addr: SocketAddr },
    /// Reply to a ping with a pong that echoes `sent_us`, compare the cluster ids, and record the
    /// peer's condition.
    Pinged {
        sent_us: u64,
        cluster: Option<ClusterId>,
        condition: NodeCondition,
    },
    /// A pong for the ping `sent_us` arrived, and the round-trip time was measured. Record `pings`,
    /// the number of this node's pings that the peer's process has answered.
    Measured { sent_us: u64, pings: u64 },
    /// The peer skipped a frame of type `kind`, because it runs an older build that does not know
    /// the type.
    NotUnderstood { kind: u8 },
}

/// The reason why a link was closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LinkError {
    /// The received bytes are not valid frames.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame's format version is older than the version agreed in the handshake, or is not
    /// supported.
    #[error("a frame of format version {0}")]
    Version(u8),
    /// A message that is being reassembled from several frames exceeds the message size limit.
    #[error("a message of more than {MESSAGE_BYTES_MAX} bytes")]
    MessageTooLong,
    /// The peer sent a frame that is not allowed at this point, such as a hello after the
    /// handshake.
    #[error("an unexpected frame")]
    OutOfPlace,
    /// The peer closed the link with a reason.
    #[error("{0}")]
    Goodbye(Goodbye),
    #[error("the peer answered no ping, and has been silent for {} ms", .0.as_millis())]
    Silent(Duration),
}

/// The work that a timer tick of a link produces: a ping to send, and requests to fail.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Due<A> {
    pub(crate) ping: Option<u64>,
    /// The recipients of the requests that got no response in time.
    pub(crate) expired: Vec<A>,
}

/// The protocol state of one link.
pub struct LinkProtocol<A> {
    version: u8,
    timeouts: LinkTimeouts,
    link: Link,
    /// Whether this side pings first. The other side then sends its own ping together with its
    /// pong.
    is_leading: bool,
    opened: Instant,
    last_received: Instant,
    /// The time of the last tick at which this was an idle (resting) bulk link. Silence before this
    /// time does not count towards the timeout.
    rested: Instant,
    /// Whether the bytes received so far end with an incomplete frame.
    is_within_frame: bool,
    pinged: Option<Instant>,
    ticked: Instant,
    /// The send time of the first ping since `last_received`, moved forward by any time for which
    /// this process was paused. `None` if no ping has been sent since then.
    unanswered: Option<Instant>,
    /// The time since which the socket has been unable to accept all queued data. `None` while the
    /// socket keeps up.
    blocked: Option<Instant>,
    pending: Pending<A>,
    round_trip: RoundTrip,
    /// The pieces of a long message received so far.
    assembly: Vec<u8>,
    served: usize,
    /// The total body size of the peer's requests that are being served: short requests at index 0,
    /// and requests longer than `PIECE_BYTES_MAX` at index 1.
    served_bytes: [usize; 2],
    /// The error to report for the requests that are still pending when the link closes.
    unanswered_error: RequestError,
}

impl<A> LinkProtocol<A> {
    /// Creates the state of a link whose two sides have agreed on the format version `version`.
    /// `is_leading` selects the side that pings first, and must be true on exactly one side.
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

    /// Returns the format version that was agreed in the handshake.
    pub(crate) fn version(&self) -> u8 {
        self.version
    }

    /// Returns the requests that were sent on this link and are waiting for a response.
    pub fn pending(&mut self) -> &mut Pending<A> {
        &mut self.pending
    }

    /// Returns the link's statistics of ping and response times.
    pub(crate) fn round_trip(&self) -> &RoundTrip {
        &self.round_trip
    }

    /// Records that bytes have arrived, whether or not they complete a frame.
    pub(crate) fn heard(&mut self, now: Instant) {
        debug_assert!(now >= self.last_received, "time goes forward");
        self.last_received = now;
        self.unanswered = None;
    }

    /// Records whether the bytes received so far end with an incomplete frame.
    pub(crate) fn set_within_frame(&mut self, is_within_frame: bool) {
        self.is_within_frame = is_within_frame;
    }

    /// Records whether the last write to the socket left data unwritten (`is_blocked`). Returns
    /// whether the link is draining a backlog: the socket has been blocked for at least
    /// `LINK_BACKLOG_MS`, and the peer is not suspected to be down.
    pub(crate) fn wrote(&mut self, now: Instant, is_blocked: bool) -> bool {
        self.blocked = is_blocked.then(|| self.blocked.unwrap_or(now));
        let is_lasting = |since| now >= since + Duration::from_millis(LINK_BACKLOG_MS);
        self.blocked.is_some_and(is_lasting) && !self.is_suspected(now)
    }

    /// Returns whether the socket has been blocked for at least `LINK_BACKLOG_MS`, but for less
    /// than the transfer timeout. See [`crate::LinkState::is_backlogged`].
    pub(crate) fn is_backlogged(&self, now: Instant) -> bool {
        let lasting = Duration::from_millis(LINK_BACKLOG_MS)..self.timeouts.transfer;
        self.blocked
            .is_some_and(|since| lasting.contains(&now.saturating_duration_since(since)))
    }

    /// Handles a received frame, and returns the action that the caller must take, if any.
    /// `answer_bytes` is the total size of the responses that are waiting to be sent. New requests
    /// are rejected while that size exceeds its limit.
    pub fn receive(
        &mut self,
        now: Instant,
        frame: Frame<'_>,
        answer_bytes: usize,
    ) -> Result<Option<Effect<A>>, LinkError> {
        // The peer switches to a newer format version as soon as it learns that the cluster's
        // version was raised.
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
                // A stopping peer has replied to every request that it started, so the requests
                // that are still pending were not executed.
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

        // A rejected request also counts as being served, until its rejection is encoded like any
        // other response.
        self.served += 1;
        // Short and long requests have separate byte budgets. A request is always within an unused
        // budget, whatever its size.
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

    /// Records that this node has finished serving a request whose body had `body_bytes` bytes, and
    /// releases those bytes from the budget. If `is_answered`, the request still counts as being
    /// served until its response is encoded.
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

    /// Records that queued messages were encoded as frames. The requests whose responses were among
    /// them no longer count as being served.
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

    /// Handles a timer tick. Returns the ping to send and the requests that have expired, or an
    /// error if the peer has been silent for too long. Ticks must be at most [`PING_INTERVAL_MS`]
    /// apart: a longer gap is treated as a pause of this process.
    pub(crate) fn tick(&mut self, now: Instant) -> Result<Due<A>, LinkError> {
        let since = |moment| now.saturating_duration_since(moment);
        // Do not count a pause of this process against the peer: the pong may have arrived while
        // this node could not read it.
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

    /// Returns the delay from the tick at `now` to the next tick. The delay is `LINK_TICK_MS` while
    /// requests are pending or a pong is overdue. Otherwise the next tick is when a ping is due,
    /// but at most `PING_INTERVAL_MS` away.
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
            PING_INTERVAL_IDLE_MS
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

    /// Records a ping to send in the same packet as a pong, and returns the ping's number. Returns
    /// `None` on the side that pings first, or if this side has pinged within
    /// `PING_INTERVAL_BUSY_MS`.
    pub(crate) fn ping_with_pong(&mut self, now: Instant) -> Option<u64> {
        let is_recent = |pinged| now < pinged + Duration::from_millis(PING_INTERVAL_BUSY_MS);
        (!self.is_leading && !self.pinged.is_some_and(is_recent)).then(|| self.ping(now))
    }

    /// Checks this bulk link after the request link to the same peer was lost.
    ///
    /// Returns an error if no requests are pending and the link has been silent for the ping
    /// timeout, even if it was idle (resting). Otherwise the link sends a ping at the next tick.
    pub(crate) fn doubt(&mut self, now: Instant) -> Result<(), LinkError> {
        self.pinged = None;
        let silence = now.saturating_duration_since(self.last_received);
        if silence >= self.timeouts.ping + self.allowance() && !self.pending.is_any_waiting() {
            return Err(LinkError::Silent(silence));
        }
        Ok(())
    }

    /// Returns the extra time that liveness timeouts allow for network latency: `LINK_ROUND_TRIPS`
    /// times the latest ping round-trip time.
    ///
    /// The latest value is used instead of an average, because a modem's queue can fill within
    /// seconds, and the effect of a peer's pause must wear off just as quickly.
    pub(crate) fn allowance(&self) -> Duration {
        self.round_trip
            .latest
            .min(Duration::from_millis(LINK_ROUND_TRIP_MS_MAX))
            * LINK_ROUND_TRIPS
    }

    /// Returns how long past its deadline a request may wait to be sent or to get its response: the
    /// transfer timeout, or zero if the peer is suspected to be down.
    pub(crate) fn grace(&self, now: Instant) -> Duration {
        if self.is_suspected(now) {
            Duration::ZERO
        } else {
            self.timeouts.transfer
        }
    }

    /// Returns whether the peer is suspected to be down, because nothing has arrived after a ping
    /// for [`LINK_SUSPECT_MS`] plus the allowance for latency.
    pub(crate) fn is_suspected(&self, now: Instant) -> bool {
        self.unanswered.is_some_and(|sent| {
            now >= sent + Duration::from_millis(LINK_SUSPECT_MS) + self.allowance()
        })
    }

    /// Records that a ping is sent, and returns its number: the microseconds since the link opened.
    /// The numbers therefore ascend.
    pub(crate) fn ping(&mut self, now: Instant) -> u64 {
        debug_assert!(
            self.pinged.is_none_or(|pinged| pinged <= now),
            "the numbers of pings ascend"
        );
        self.pinged = Some(now);
        self.unanswered.get_or_insert(now);
        self.micros(now)
    }

    /// Closes the link. Returns the recipients of all pending requests, and the error to report to
    /// them.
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

/// Returns the reply that tells the peer that this build does not know the frame type `kind`.
pub(crate) fn not_understood<A>(kind: u8) -> Effect<A> {
    Effect::Reply(OutgoingMessage::Link(Head::NotUnderstood { kind }))
}

/// The error for a request that was never sent, because it timed out in the send queue or too many
/// requests were in flight.
pub(crate) const LATE: RequestError = RequestError::NotSent(NotSent::QueueFull);

/// The number of recent response times from which the 95th percentile is computed. At 1,000
/// requests per second, this covers an eighth of a second.
const ANSWERS: usize = 128;

/// The number of initial pongs on a link during which a faster pong replaces the smoothed
/// round-trip time, instead of moving it by an eighth (RFC 6298).
///
/// A peer that has just started is busy, so the first samples can be too high, whereas a sample can
/// never be too low.
const SETTLING_PONGS: u8 = 8;

/// Statistics of the ping round-trip times and the response times of one link.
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
    /// Records a ping round-trip time.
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

    /// Records the response time of a request. Once `ANSWERS` samples are stored, replaces the
    /// oldest sample.
    pub(crate) fn answer(&mut self, time: Duration) {
        let time_us = u32::try_from(micros(time)).unwrap_or(u32::MAX);
        if self.answers_us.len() < ANSWERS {
            self.answers_us.push(time_us);
        } else {
            self.answers_us[self.oldest] = time_us;
            self.oldest = (self.oldest + 1) % ANSWERS;
        }
    }

    /// Returns the smoothed ping round-trip time in microseconds, or `None` before the first pong.
    pub(crate) fn smoothed_us(&self) -> Option<u64> {
        self.smoothed_us
    }

    /// Returns the shortest ping round-trip time in microseconds, or `None` before the first pong.
    pub(crate) fn least_us(&self) -> Option<u64> {
        self.least_us
    }

    /// Returns the 95th percentile of the recent response times in microseconds, or `None` before
    /// the first response.
    pub(crate) fn answer_p95_us(&self) -> Option<u64> {
        let mut sorted = self.answers_us.clone();
        sorted.sort_unstable();
        // With up to 20 samples, this selects the slowest.
        let at = (sorted.len() * 19 / 20).min(sorted.len().checked_sub(1)?);
        sorted.get(at).map(|time_us| u64::from(*time_us))
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
