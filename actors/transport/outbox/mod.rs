//! The send queue of a link, and the table of its requests that are waiting for a response.
//!
//! Messages are divided into three size classes, each with its own queue. The queues are served
//! round-robin, so a small message waits for at most one pass over the queues.
//!
//! ```text
//! small   ▪▪▪▪▪▪▪ ─┐
//! medium  ▬ ▬ ▬ ───┼─▶ ▪▪▪▪ ▬ ▬ [piece] │ ▪▪▪ ▬ [piece] │ [piece] ─▶
//! long    ▬▬▬ ▬▬ ──┘
//! ```

use super::frame::{self, Head};
use super::{NotSent, Refusal};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use troupe_base::limits::{
    LINK_QUEUE_BYTES_MAX, LINK_QUEUE_MESSAGES_MAX, LINK_REQUESTS_IN_FLIGHT_MAX, MESSAGE_BYTES_MAX,
    PIECE_BYTES_MAX, SMALL_MESSAGE_BYTES_MAX,
};
use troupe_base::request_context::RequestOrigin;

/// The bytes that a queued message counts towards the queue limit in addition to its body.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// A message to be sent to a peer. `A` is the recipient of a request's result.
#[derive(PartialEq, Eq, Debug)]
pub enum OutgoingMessage<A> {
    /// A request. `asked` is the time at which the caller made it, and `deadline` is how long the
    /// peer may work on it.
    Request {
        subsystem: u8,
        body: Bytes,
        asked: Instant,
        deadline: Duration,
        recipient: A,
        origin: RequestOrigin,
    },
    Answer {
        id: u64,
        answer: Result<Bytes, Refusal>,
    },
    /// A one-way message, which gets no response.
    Tell { subsystem: u8, body: Bytes },
    /// A control message of the link protocol, such as a ping.
    Link(Head),
}

impl<A> OutgoingMessage<A> {
    fn body_bytes(&self) -> usize {
        match self {
            OutgoingMessage::Request { body, .. }
            | OutgoingMessage::Answer {
                answer: Ok(body), ..
            } => body.len(),
            OutgoingMessage::Tell { body, .. } => body.len(),
            OutgoingMessage::Answer { answer: Err(_), .. } | OutgoingMessage::Link(_) => 0,
        }
    }

    fn cost_bytes(&self) -> usize {
        self.body_bytes() + MESSAGE_OVERHEAD_BYTES
    }

    fn size(&self) -> Size {
        match self.body_bytes() {
            bytes if bytes > PIECE_BYTES_MAX => Size::Long,
            // All one-way messages that fit into a frame use the same queue, so that they stay in
            // order.
            _ if matches!(self, OutgoingMessage::Tell { .. }) => Size::Small,
            bytes if bytes > SMALL_MESSAGE_BYTES_MAX => Size::Medium,
            _ => Size::Small,
        }
    }

    /// Returns whether this message is a request whose deadline passed at least `grace` ago.
    fn is_overdue(&self, now: Instant, grace: Duration) -> bool {
        matches!(self, OutgoingMessage::Request { asked, deadline, .. } if *asked + *deadline + grace <= now)
    }

    fn into_recipient(self) -> Option<A> {
        match self {
            OutgoingMessage::Request { recipient, .. } => Some(recipient),
            OutgoingMessage::Answer { .. }
            | OutgoingMessage::Tell { .. }
            | OutgoingMessage::Link(_) => None,
        }
    }
}

#[derive(Clone, Copy)]
enum Size {
    Small,
    Medium,
    /// A message whose body exceeds `PIECE_BYTES_MAX`. Such messages are sent in pieces, one
    /// message at a time.
    Long,
}

/// A long message of which only some pieces have been encoded so far.
struct PartialMessage {
    head: Vec<u8>,
    body: Bytes,
    done_bytes: usize,
    cost_bytes: usize,
    answers: usize,
}

/// The send queue of one link.
pub(crate) struct Outbox<A> {
    /// The queued messages, with one queue for each [`Size`].
    queues: [VecDeque<OutgoingMessage<A>>; 3],
    /// The usage of each queue, indexed by [`Size`]. A long message counts until its last piece is
    /// encoded.
    loads: [QueueLoad; 3],
    partial: Option<PartialMessage>,
    answer_bytes: usize,
    refuses: Option<NotSent>,
}

/// The number and total size of the queued messages of one size class. Each class is limited
/// separately, so that large messages cannot fill the queue and block small messages.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct QueueLoad {
    bytes: usize,
    messages: usize,
}

impl QueueLoad {
    fn has_capacity_for(self, bytes: usize) -> bool {
        let fits = self.messages == 0 || self.bytes + bytes <= LINK_QUEUE_BYTES_MAX;
        fits && self.messages < LINK_QUEUE_MESSAGES_MAX
    }

    fn take(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.messages += 1;
    }

    fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.messages -= 1;
        debug_assert_eq!(
            self.bytes == 0,
            self.messages == 0,
            "a message is released at the cost that it took"
        );
    }
}

/// The result of encoding queued messages.
pub(crate) struct Encoded<A> {
    /// The recipients of the requests that were not sent because too many requests are in flight.
    pub(crate) late: Vec<A>,
    /// The number of responses that were completely encoded.
    pub(crate) answers: usize,
    pub(crate) frames: u64,
}

impl<A> Outbox<A> {
    /// Creates an empty send queue.
    pub(crate) fn new() -> Outbox<A> {
        Outbox {
            queues: Default::default(),
            loads: Default::default(),
            partial: None,
            answer_bytes: 0,
            refuses: None,
        }
    }

    /// Queues a message. Fails if the link is closed, the message is too long, or the queue of its
    /// size class is full.
    pub(crate) fn push(&mut self, message: OutgoingMessage<A>) -> Result<(), NotSent> {
        if let Some(why) = self.refuses {
            return Err(why);
        }
        if message.body_bytes() > MESSAGE_BYTES_MAX {
            return Err(NotSent::TooLong);
        }
        if !self.loads[message.size() as usize].has_capacity_for(message.cost_bytes()) {
            return Err(NotSent::QueueFull);
        }
        self.push_always(message);
        Ok(())
    }

    /// Queues a message without checking the queue limits. Does nothing if the link is closed.
    ///
    /// Use this only for messages whose number is bounded in another way: responses by the limit on
    /// requests being served, and pings by their interval.
    pub(crate) fn push_always(&mut self, message: OutgoingMessage<A>) {
        if self.refuses.is_some() {
            return;
        }
        if let OutgoingMessage::Answer { .. } = message {
            self.answer_bytes += message.cost_bytes();
        }
        let size = message.size() as usize;
        self.loads[size].take(message.cost_bytes());
        self.queues[size].push_back(message);
    }

    /// Returns whether every queued message has been encoded, including the last piece of a long
    /// message.
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty) && self.partial.is_none()
    }

    /// Returns the total size in bytes of the queued responses, including the overhead per message.
    pub(crate) fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }

    /// Encodes queued messages as frames and appends them to `to`, taking about [`PIECE_BYTES_MAX`]
    /// bytes from each size class. Registers the encoded requests in `pending`.
    ///
    /// If nothing is appended, the queue is empty afterwards.
    pub(crate) fn fill(
        &mut self,
        now: Instant,
        version: u8,
        pending: &mut Pending<A>,
        to: &mut Vec<u8>,
    ) -> Encoded<A> {
        let mut encoded = Encoded {
            late: Vec::new(),
            answers: 0,
            frames: 0,
        };

        for size in [Size::Small, Size::Medium] {
            let turn_end = to.len() + PIECE_BYTES_MAX;
            while to.len() < turn_end {
                let Some(message) = self.queues[size as usize].pop_front() else {
                    break;
                };
                self.loads[size as usize].release(message.cost_bytes());
                if let Some((head, body)) = self.send(now, pending, message, &mut encoded) {
                    frame::write(to, version, &head, &body);
                    encoded.frames += 1;
                }
            }
        }

        // Encode only one piece of a long message per call, so that it does not delay shorter
        // messages.
        if let Some(partial) = self
            .partial
            .take()
            .or_else(|| self.begin_long(now, pending, &mut encoded))
        {
            self.write_piece(partial, version, to, &mut encoded);
        }

        debug_assert!(
            encoded.frames > 0 || self.is_empty(),
            "the link would go idle with messages queued"
        );
        debug_assert!(
            !self.is_empty() || (self.loads, self.answer_bytes) == Default::default(),
            "a load has leaked"
        );
        encoded
    }

    /// Converts a dequeued message into the head and body to send, and registers a request in
    /// `pending`. If too many requests are in flight, adds the request's recipient to
    /// `encoded.late` and returns `None`.
    fn send(
        &mut self,
        now: Instant,
        pending: &mut Pending<A>,
        message: OutgoingMessage<A>,
        encoded: &mut Encoded<A>,
    ) -> Option<(Head, Bytes)> {
        let cost_bytes = message.cost_bytes();
        match message {
            OutgoingMessage::Request { recipient, .. } if !pending.has_capacity() => {
                encoded.late.push(recipient);
                None
            }
            OutgoingMessage::Request {
                subsystem,
                body,
                asked,
                deadline,
                recipient,
                origin,
            } => {
                let deadline_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
                let id = pending.ask(now, asked + deadline, recipient);
                let head = Head::Request {
                    id,
                    deadline_ms,
                    subsystem,
                    origin,
                };
                Some((head, body))
            }
            OutgoingMessage::Answer { id, answer } => {
                self.answer_bytes -= cost_bytes;
                encoded.answers += 1;
                Some(match answer {
                    Ok(body) => (Head::Answer { id }, body),
                    Err(refusal) => (Head::Refused { id, refusal }, Bytes::new()),
                })
            }
            OutgoingMessage::Tell { subsystem, body } => Some((Head::Tell { subsystem }, body)),
            OutgoingMessage::Link(head) => Some((head, Bytes::new())),
        }
    }

    fn begin_long(
        &mut self,
        now: Instant,
        pending: &mut Pending<A>,
        encoded: &mut Encoded<A>,
    ) -> Option<PartialMessage> {
        loop {
            let message = self.queues[Size::Long as usize].pop_front()?;
            let cost_bytes = message.cost_bytes();
            let answers_before = encoded.answers;
            let Some((head, body)) = self.send(now, pending, message, encoded) else {
                self.loads[Size::Long as usize].release(cost_bytes);
                continue;
            };

            // A response counts as encoded only when its last piece is encoded.
            let answers = encoded.answers - answers_before;
            encoded.answers = answers_before;
            return Some(PartialMessage {
                head: frame::head_bytes(&head),
                body,
                done_bytes: 0,
                cost_bytes,
                answers,
            });
        }
    }

    fn write_piece(
        &mut self,
        mut partial: PartialMessage,
        version: u8,
        to: &mut Vec<u8>,
        encoded: &mut Encoded<A>,
    ) {
        debug_assert!(
            partial.done_bytes < partial.body.len(),
            "a finished message was kept"
        );
        debug_assert_eq!(
            partial.head.is_empty(),
            partial.done_bytes > 0,
            "the head is in the first piece"
        );

        let end = partial.body.len().min(partial.done_bytes + PIECE_BYTES_MAX);
        let is_last = end == partial.body.len();
        let mut piece = std::mem::take(&mut partial.head);
        piece.extend_from_slice(&partial.body[partial.done_bytes..end]);
        frame::write(to, version, &Head::Piece { is_last }, &piece);
        encoded.frames += 1;

        partial.done_bytes = end;
        if is_last {
            self.loads[Size::Long as usize].release(partial.cost_bytes);
            encoded.answers += partial.answers;
        } else {
            self.partial = Some(partial);
        }
    }

    /// Removes the queued requests whose deadlines passed at least `grace` ago, and returns their
    /// recipients.
    pub(crate) fn expired(&mut self, now: Instant, grace: Duration) -> Vec<A> {
        let mut expired = Vec::new();
        for (queue, load) in self.queues.iter_mut().zip(&mut self.loads) {
            for _ in 0..queue.len() {
                match queue.pop_front() {
                    Some(message) if message.is_overdue(now, grace) => {
                        load.release(message.cost_bytes());
                        expired.extend(message.into_recipient());
                    }
                    Some(message) => queue.push_back(message),
                    None => break,
                }
            }
        }
        expired
    }

    /// Closes the queue, so that further messages are rejected with `why`. Discards the queued
    /// messages, and returns the recipients of the requests among them.
    pub(crate) fn close(&mut self, why: NotSent) -> Vec<A> {
        let closed = Outbox {
            refuses: self.refuses.or(Some(why)),
            ..Outbox::new()
        };
        let queued = std::mem::replace(self, closed).queues.into_iter().flatten();
        queued.filter_map(OutgoingMessage::into_recipient).collect()
    }
}

/// The requests that were sent on a link and are waiting for a response, by request id. `A` is the
/// recipient of a request's result.
pub struct Pending<A> {
    last_id: u64,
    waiting: BTreeMap<u64, PendingRequest<A>>,
}

struct PendingRequest<A> {
    recipient: A,
    sent: Instant,
    until: Instant,
}

impl<A> Pending<A> {
    /// Creates a table with no pending requests.
    pub(crate) fn new() -> Pending<A> {
        Pending {
            last_id: 0,
            waiting: BTreeMap::new(),
        }
    }

    /// Returns whether another request can be sent without exceeding `LINK_REQUESTS_IN_FLIGHT_MAX`.
    fn has_capacity(&self) -> bool {
        self.waiting.len() < LINK_REQUESTS_IN_FLIGHT_MAX
    }

    /// Returns whether any request is waiting for a response.
    pub(crate) fn is_any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Registers a request that is sent at `now` and has the deadline `until`. Returns the id of
    /// the request.
    pub fn ask(&mut self, now: Instant, until: Instant, recipient: A) -> u64 {
        debug_assert!(self.has_capacity(), "too many requests are in flight");
        self.last_id += 1;
        self.waiting.insert(
            self.last_id,
            PendingRequest {
                recipient,
                sent: now,
                until,
            },
        );
        self.last_id
    }

    /// Removes the request `id` because its response has arrived. Returns the request's recipient
    /// and the time since it was sent, or `None` if the request is no longer pending.
    pub(crate) fn answered(&mut self, now: Instant, id: u64) -> Option<(A, Duration)> {
        let waiting = self.waiting.remove(&id)?;
        Some((
            waiting.recipient,
            now.saturating_duration_since(waiting.sent),
        ))
    }

    /// Removes the pending requests whose deadlines passed at least `grace` ago, and returns their
    /// recipients.
    pub(crate) fn expired(
        &mut self,
        now: Instant,
        grace: Duration,
    ) -> impl Iterator<Item = A> + use<'_, A> {
        let expired = self
            .waiting
            .extract_if(.., move |_, waiting| waiting.until + grace <= now);
        expired.map(|(_, waiting)| waiting.recipient)
    }

    /// Returns the recipients of all pending requests, so that the requests can be failed when the
    /// link is lost.
    pub(crate) fn into_recipients(self) -> impl Iterator<Item = A> {
        self.waiting.into_values().map(|waiting| waiting.recipient)
    }
}

#[cfg(test)]
mod tests;
