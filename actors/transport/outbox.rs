//! The send queue of a link. Long messages are sent one at a time, with short messages between their pieces.
//!
//! ```text
//! short  ▪▪▪▪▪▪▪ ─┐
//!                 ├─▶ ▪▪▪▪▪▪▪ [piece] ▪▪ [piece] ▪▪▪ [piece] ─▶
//! long   ▬▬▬ ▬▬ ──┘
//! ```

use super::frame::{self, Head};
use super::{NotSent, Refusal};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use troupe_base::limits::{
    LINK_QUEUE_BYTES_MAX, LINK_QUEUE_MESSAGES_MAX, LINK_REQUESTS_IN_FLIGHT_MAX, LINK_WRITE_BYTES,
    MESSAGE_BYTES_MAX, PIECE_BYTES_MAX,
};
use troupe_base::request_context::RequestOrigin;

/// The memory that a message costs in addition to its body.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// A message to be sent. `A` is the recipient of a request's outcome.
#[derive(PartialEq, Eq, Debug)]
pub enum OutgoingMessage<A> {
    /// A request, which is not sent after `until`.
    Request {
        subsystem: u8,
        body: Bytes,
        until: Instant,
        recipient: A,
        origin: RequestOrigin,
    },
    Answer {
        id: u64,
        answer: Result<Bytes, Refusal>,
    },
    /// A message without an answer.
    Tell {
        subsystem: u8,
        body: Bytes,
    },
    /// A message about the link itself.
    Link(Head),
}

impl<A> OutgoingMessage<A> {
    fn body_bytes(&self) -> usize {
        match self {
            OutgoingMessage::Request { body, .. } | OutgoingMessage::Answer { answer: Ok(body), .. } => {
                body.len()
            }
            OutgoingMessage::Tell { body, .. } => body.len(),
            OutgoingMessage::Answer { answer: Err(_), .. } | OutgoingMessage::Link(_) => 0,
        }
    }

    fn cost_bytes(&self) -> usize {
        self.body_bytes() + MESSAGE_OVERHEAD_BYTES
    }

    fn is_long(&self) -> bool {
        self.body_bytes() > PIECE_BYTES_MAX
    }
}

/// A long message that is partly encoded.
struct PartialMessage {
    head: Vec<u8>,
    body: Bytes,
    done_bytes: usize,
    cost_bytes: usize,
    answers: usize,
}

/// The queue of one link.
pub(crate) struct Outbox<A> {
    short: VecDeque<OutgoingMessage<A>>,
    long: VecDeque<OutgoingMessage<A>>,
    partial: Option<PartialMessage>,
    short_load: QueueLoad,
    long_load: QueueLoad,
    answer_bytes: usize,
    refuses: Option<NotSent>,
}

/// The queued volume of short or of long messages. The limits are separate, so that a long message does not block short
/// ones.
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
    }
}

/// The result of encoding queued messages.
pub(crate) struct Encoded<A> {
    /// Requests that were not sent in time.
    pub(crate) late: Vec<A>,
    /// The number of answers that are fully encoded.
    pub(crate) answers: usize,
    pub(crate) frames: u64,
}

impl<A> Outbox<A> {
    /// An empty queue.
    pub(crate) fn new() -> Outbox<A> {
        Outbox {
            short: VecDeque::new(),
            long: VecDeque::new(),
            partial: None,
            short_load: QueueLoad::default(),
            long_load: QueueLoad::default(),
            answer_bytes: 0,
            refuses: None,
        }
    }

    /// Queues a message, unless a limit refuses it.
    pub(crate) fn push(&mut self, message: OutgoingMessage<A>) -> Result<(), NotSent> {
        if let Some(why) = self.refuses {
            return Err(why);
        }
        if message.body_bytes() > MESSAGE_BYTES_MAX {
            return Err(NotSent::TooLong);
        }
        let load = if message.is_long() { self.long_load } else { self.short_load };
        if !load.has_capacity_for(message.cost_bytes()) {
            return Err(NotSent::QueueFull);
        }
        self.push_always(message);
        Ok(())
    }

    /// Queues a message that is bounded elsewhere: answers by the requests being served, pings by time. Does nothing
    /// once the link is closed.
    pub(crate) fn push_always(&mut self, message: OutgoingMessage<A>) {
        if self.refuses.is_some() {
            return;
        }
        if let OutgoingMessage::Answer { .. } = message {
            self.answer_bytes += message.cost_bytes();
        }
        let (queue, load) = match message.is_long() {
            true => (&mut self.long, &mut self.long_load),
            false => (&mut self.short, &mut self.short_load),
        };
        load.take(message.cost_bytes());
        queue.push_back(message);
    }

    /// Whether every message is encoded, also the last piece of a long one.
    pub(crate) fn is_empty(&self) -> bool {
        self.short.is_empty() && self.long.is_empty() && self.partial.is_none()
    }

    /// Bytes of the queued answers.
    pub(crate) fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }

    /// Appends frames to `to` until it holds [`LINK_WRITE_BYTES`] or the queue is empty.
    pub(crate) fn fill(
        &mut self,
        now: Instant,
        version: u8,
        pending: &mut Pending<A>,
        to: &mut Vec<u8>,
    ) -> Encoded<A> {
        let mut encoded = Encoded { late: Vec::new(), answers: 0, frames: 0 };
        while to.len() < LINK_WRITE_BYTES {
            let round_end = to.len() + PIECE_BYTES_MAX;
            while to.len() < round_end {
                let Some(message) = self.short.pop_front() else { break };
                self.short_load.release(message.cost_bytes());
                if let Some((head, body)) = self.send(now, pending, message, &mut encoded) {
                    frame::write(to, version, &head, &body);
                    encoded.frames += 1;
                }
            }
            if !self.write_piece(now, version, pending, to, &mut encoded) && self.short.is_empty() {
                break;
            }
        }
        encoded
    }

    /// The head and body of a message that is sent now. `None` for a request that is too late.
    fn send(
        &mut self,
        now: Instant,
        pending: &mut Pending<A>,
        message: OutgoingMessage<A>,
        encoded: &mut Encoded<A>,
    ) -> Option<(Head, Bytes)> {
        let cost_bytes = message.cost_bytes();
        match message {
            OutgoingMessage::Request { recipient, until, .. } if until <= now || !pending.has_capacity() => {
                encoded.late.push(recipient);
                None
            }
            OutgoingMessage::Request { subsystem, body, until, recipient, origin } => {
                let left_ms = until.duration_since(now).as_millis();
                let deadline_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
                let id = pending.ask(now, until, recipient);
                Some((Head::Request { id, deadline_ms, subsystem, origin }, body))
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

    /// Writes the next piece of a long message. Returns whether there was a long message.
    fn write_piece(
        &mut self,
        now: Instant,
        version: u8,
        pending: &mut Pending<A>,
        to: &mut Vec<u8>,
        encoded: &mut Encoded<A>,
    ) -> bool {
        let mut partial = match self.partial.take() {
            Some(partial) => partial,
            None => {
                let Some(message) = self.long.pop_front() else { return false };
                let cost_bytes = message.cost_bytes();
                let answers_before = encoded.answers;
                let Some((head, body)) = self.send(now, pending, message, encoded) else {
                    self.long_load.release(cost_bytes);
                    return true;
                };
                // An answer counts as encoded with its last piece.
                let answers = std::mem::replace(&mut encoded.answers, answers_before) - answers_before;
                PartialMessage { head: frame::head_bytes(&head), body, done_bytes: 0, cost_bytes, answers }
            }
        };
        let end = partial.body.len().min(partial.done_bytes + PIECE_BYTES_MAX);
        let is_last = end == partial.body.len();
        let mut piece = std::mem::take(&mut partial.head);
        piece.extend_from_slice(&partial.body[partial.done_bytes..end]);
        frame::write(to, version, &Head::Piece { is_last }, &piece);
        encoded.frames += 1;
        partial.done_bytes = end;
        if is_last {
            self.long_load.release(partial.cost_bytes);
            encoded.answers += partial.answers;
        } else {
            self.partial = Some(partial);
        }
        true
    }

    /// Removes the requests that timed out.
    pub(crate) fn expired(&mut self, now: Instant) -> Vec<A> {
        let mut expired = Vec::new();
        let short = (&mut self.short, &mut self.short_load);
        for (queue, load) in [short, (&mut self.long, &mut self.long_load)] {
            for _ in 0..queue.len() {
                match queue.pop_front() {
                    Some(OutgoingMessage::Request { recipient, until, body, .. }) if until <= now => {
                        load.release(body.len() + MESSAGE_OVERHEAD_BYTES);
                        expired.push(recipient);
                    }
                    Some(message) => queue.push_back(message),
                    None => break,
                }
            }
        }
        expired
    }

    /// Refuses all further messages, and returns the recipients of the queued requests.
    pub(crate) fn close(&mut self, why: NotSent) -> Vec<A> {
        self.refuses.get_or_insert(why);
        let queued = self.short.drain(..).chain(self.long.drain(..));
        let recipients = queued.filter_map(|message| match message {
            OutgoingMessage::Request { recipient, .. } => Some(recipient),
            OutgoingMessage::Answer { .. } | OutgoingMessage::Tell { .. } | OutgoingMessage::Link(_) => None,
        });
        recipients.collect()
    }
}

#[cfg(test)]
mod tests;

/// Pending requests by id. `A` is the recipient of a request's outcome.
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
    /// An empty table.
    pub(crate) fn new() -> Pending<A> {
        Pending { last_id: 0, waiting: BTreeMap::new() }
    }

    /// Whether one more request is within the limit.
    fn has_capacity(&self) -> bool {
        self.waiting.len() < LINK_REQUESTS_IN_FLIGHT_MAX
    }

    /// Whether any request is pending.
    pub(crate) fn is_any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the deadline of any request is at or before `moment`.
    pub(crate) fn is_any_due_by(&self, moment: Instant) -> bool {
        self.waiting.values().any(|waiting| waiting.until <= moment)
    }

    /// Registers a request that is sent now, and returns its id.
    pub fn ask(&mut self, now: Instant, until: Instant, recipient: A) -> u64 {
        self.last_id += 1;
        self.waiting.insert(self.last_id, PendingRequest { recipient, sent: now, until });
        self.last_id
    }

    /// Removes request `id`, and returns its recipient and its duration. `None` if it is no longer pending.
    pub(crate) fn answered(&mut self, now: Instant, id: u64) -> Option<(A, Duration)> {
        let waiting = self.waiting.remove(&id)?;
        Some((waiting.recipient, now.saturating_duration_since(waiting.sent)))
    }

    /// Removes the requests that timed out.
    pub(crate) fn expired(&mut self, now: Instant) -> impl Iterator<Item = A> + use<'_, A> {
        let expired = self.waiting.extract_if(.., move |_, waiting| waiting.until <= now);
        expired.map(|(_, waiting)| waiting.recipient)
    }

    /// The recipients of all pending requests, for when the link is lost.
    pub(crate) fn into_recipients(self) -> impl Iterator<Item = A> {
        self.waiting.into_values().map(|waiting| waiting.recipient)
    }
}
