//! The task that runs one link: it reads frames, serves requests and writes frames. A received
//! message is handled on this task, without passing through a channel or waking another task.
//! Messages that were queued since the last poll are batched into one write.

use super::buffers::{Incoming, Unsent};
use super::handle::{LinkHandle, LinkSignal};
use super::hub::Hub;
use super::network::PeerSocket;
use crate::connection::{Effect, LATE, LinkError, LinkProtocol, not_understood};
use crate::frame::{self, Head, Read};
use crate::hello::{Goodbye, agree};
use crate::outbox::OutgoingMessage;
use crate::{Link, NotSent, OnResult, PendingAnswer, PingCount, Refusal, Services, UnknownResult};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsStream;
use troupe_base::clock;
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::ids::NodeId;
use troupe_base::limits::{LINK_READ_YIELD_BYTES, LINK_TICK_MS, PING_INTERVAL_MS, RETIRED_LINK_MS};

#[derive(Debug, thiserror::Error)]
pub(super) enum LinkEnd {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the peer closed it")]
    Closed,
    #[error("{0}")]
    Link(#[from] LinkError),
    #[error("a newer link replaces it, or the node was removed")]
    Replaced,
    #[error("this node is stopping")]
    Stopping,
    #[error("the peer has joined another cluster")]
    ClusterIdMismatch,
}

/// A connection whose handshake is complete, together with the bytes that the handshake left in its
/// read and write buffers.
pub(super) struct LinkSocket {
    pub(super) stream: TlsStream<Box<dyn PeerSocket>>,
    pub(super) incoming: Incoming,
    pub(super) unsent: Unsent,
}

pub(super) struct LinkTask {
    hub: Arc<Hub>,
    services: Services,
    peer: NodeId,
    link: Link,
    handle: Arc<LinkHandle>,
    stream: TlsStream<Box<dyn PeerSocket>>,
    connection: LinkProtocol<OnResult>,
    incoming: Incoming,
    unsent: Unsent,
    serving: FuturesUnordered<BoxFuture<'static, FinishedRequest>>,
    tick: Pin<Box<Sleep>>,
    /// The number of the newest liveness probe that was sent, and the `sent_us` of the ping that
    /// was sent for it.
    probe: (u64, u64),
    /// If another link is kept in place of this link, the time from which this link rejects new
    /// requests.
    retires: Option<Instant>,
    /// After this side has sent a goodbye, the deadline for the peer to close the connection. This
    /// side closes it after the deadline.
    closes: Option<Instant>,
    has_named_cluster: bool,
    /// The bytes of frames sent that have not been added to the peer's published `LinkState` yet.
    sent_bytes: u64,
    received_bytes: u64,
}

impl Future for LinkTask {
    type Output = LinkEnd;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<LinkEnd> {
        let this = self.get_mut();
        this.handle.wake_later(cx);
        match this.run_once(cx) {
            Ok(()) => Poll::Pending,
            Err(_) if this.retires.is_some() => Poll::Ready(LinkEnd::Replaced),
            Err(_) if this.closes.is_some() => Poll::Ready(LinkEnd::Stopping),
            Err(ended) => Poll::Ready(ended),
        }
    }
}

impl LinkTask {
    pub(super) fn new(
        hub: Arc<Hub>,
        services: Services,
        peer: NodeId,
        link: Link,
        version: u8,
        handle: Arc<LinkHandle>,
        socket: LinkSocket,
    ) -> LinkTask {
        let LinkSocket {
            stream,
            incoming,
            unsent,
        } = socket;
        let is_leading = hub.own() < peer;
        let connection = LinkProtocol::new(
            clock::monotonic_now(),
            version,
            hub.timeouts(),
            link,
            is_leading,
        );

        LinkTask {
            hub,
            services,
            peer,
            link,
            handle,
            stream,
            connection,
            incoming,
            unsent,
            serving: FuturesUnordered::new(),
            tick: Box::pin(tokio::time::sleep_until(Instant::now())),
            probe: (0, 0),
            retires: None,
            closes: None,
            has_named_cluster: false,
            sent_bytes: 0,
            received_bytes: 0,
        }
    }

    pub(super) fn peer(&self) -> NodeId {
        self.peer
    }

    pub(super) fn link(&self) -> Link {
        self.link
    }

    fn run_once(&mut self, cx: &mut Context<'_>) -> Result<(), LinkEnd> {
        self.run_timers(cx)?;
        self.probe_peer();
        self.read(cx)?;
        while let Poll::Ready(Some(done)) = self.serving.poll_next_unpin(cx) {
            self.answer(done);
        }
        self.write(cx)?;

        // Send the goodbye only after everything else is written. It is a short message, so it
        // would otherwise be sent before the remaining pieces of a long response.
        let is_done =
            || self.serving.is_empty() && self.unsent.is_empty() && self.handle.outbox().is_empty();
        if self.is_closing()
            && self.closes.is_none()
            && is_done()
            && (self.hub.is_stopping() || !self.connection.pending().is_any_waiting())
        {
            // The goodbye tells the peer that its requests in transit will not be executed. Let the
            // peer close the connection: closing a socket that has unread bytes resets the
            // connection, which could discard the last responses.
            self.send(OutgoingMessage::Link(Head::Goodbye(Goodbye::Stopping)));
            self.closes = Some(Instant::now() + Duration::from_millis(PING_INTERVAL_MS));
            self.write(cx)?;
        }
        Ok(())
    }

    /// Returns whether the link rejects new requests and only finishes the requests in flight,
    /// because the node is stopping or another link has taken over.
    fn is_closing(&self) -> bool {
        self.hub.is_stopping() || self.retires.is_some_and(|at| at <= Instant::now())
    }

    fn is_current(&self) -> Result<(), LinkEnd> {
        if self.handle.take(LinkSignal::End) {
            Err(LinkEnd::Replaced)
        } else {
            Ok(())
        }
    }

    /// Sends a ping if a new liveness probe has been requested.
    fn probe_peer(&mut self) {
        let asked = self.handle.newest_probe();
        if asked > self.probe.0 {
            let sent_us = self.connection.ping(clock::monotonic_now());
            self.probe = (asked, sent_us);
            self.ping(sent_us);
        }
    }

    fn ping(&mut self, sent_us: u64) {
        // Sending the cluster id once is enough to detect a mismatch: the side that joins a cluster
        // last sends its id to a peer that already has its own id.
        let cluster = self.hub.cluster().filter(|_| !self.has_named_cluster);
        self.has_named_cluster |= cluster.is_some();
        let condition = self.hub.condition(self.services.disk_health());
        self.send(OutgoingMessage::Link(Head::Ping {
            sent_us,
            cluster,
            condition,
        }));
    }

    fn run_timers(&mut self, cx: &mut Context<'_>) -> Result<(), LinkEnd> {
        self.is_current()?;
        if self.handle.take(LinkSignal::Retire) {
            self.retires = Some(Instant::now() + Duration::from_millis(RETIRED_LINK_MS));
        }
        if self.handle.take(LinkSignal::Doubt) {
            self.connection.doubt(clock::monotonic_now())?;
        }

        while self.tick.as_mut().poll(cx).is_ready() {
            let now = clock::monotonic_now();
            let due = self.connection.tick(now)?;
            for recipient in due.expired {
                recipient(Err(UnknownResult::Deadline.into()));
            }
            let grace = self.connection.grace(now);
            let late = self.handle.outbox().expired(now, grace);
            late.into_iter().for_each(|recipient| recipient(Err(LATE)));

            if let Some(sent_us) = due.ping {
                self.ping(sent_us);
            }
            if self.link == Link::Request {
                let is_suspected = self.connection.is_suspected(now);
                let is_backlogged = self.connection.is_backlogged(now);
                self.hub.roster().note(self.peer, |state| {
                    state.is_suspected |= is_suspected;
                    state.is_backlogged = is_backlogged;
                });
                self.hub.publish_soon();
            }

            let allowance = self.connection.allowance();
            if self
                .closes
                .is_some_and(|end| end + allowance <= Instant::now())
            {
                return Err(LinkEnd::Replaced);
            }

            self.report_bytes();
            let pause = self.connection.until_tick(now);
            self.tick.as_mut().reset(Instant::now() + pause);
        }
        Ok(())
    }

    /// Schedules the next tick at most `LINK_TICK_MS` from now. Called when a request with a
    /// deadline is pending or a send backlog may be starting.
    fn tick_soon(&mut self) {
        let soon = Instant::now() + Duration::from_millis(LINK_TICK_MS);
        if self.tick.deadline() > soon {
            self.tick.as_mut().reset(soon);
        }
    }

    fn send(&self, message: OutgoingMessage<OnResult>) {
        self.handle.outbox().push_always(message);
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Result<(), LinkEnd> {
        let mut polled_bytes = 0;
        while let Poll::Ready(read_bytes) = self.incoming.poll_read(&mut self.stream, cx) {
            let read_bytes = read_bytes?;
            if read_bytes == 0 {
                return Err(LinkEnd::Closed);
            }
            self.take_frames()?;
            polled_bytes += read_bytes;
            if polled_bytes >= LINK_READ_YIELD_BYTES {
                cx.waker().wake_by_ref();
                break;
            }
        }
        Ok(())
    }

    fn take_frames(&mut self) -> Result<(), LinkEnd> {
        let now = clock::monotonic_now();
        self.connection.heard(now);
        let mut incoming = std::mem::take(&mut self.incoming);
        let answer_bytes = self.handle.outbox().answer_bytes();
        let mut frames = 0;
        let unread_bytes = incoming.bytes().len();

        loop {
            self.is_current()?;
            let effect = match frame::read(incoming.bytes()).map_err(LinkError::from)? {
                Read::Incomplete => break,
                Read::Unknown { kind, bytes } => {
                    incoming.take(bytes);
                    Some(not_understood(kind))
                }
                Read::Frame(frame) => {
                    let bytes = frame.bytes;
                    frames += 1;
                    let effect = self.connection.receive(now, frame, answer_bytes)?;
                    incoming.take(bytes);
                    effect
                }
            };
            if let Some(effect) = effect {
                self.run(effect)?;
            }
        }

        self.connection
            .set_within_frame(!incoming.bytes().is_empty());
        let taken_bytes = unread_bytes - incoming.bytes().len();
        let mut traffic = self.hub.traffic();
        traffic.frames_received += frames;
        traffic.bytes_received += taken_bytes as u64;
        self.received_bytes += taken_bytes as u64;
        self.incoming = incoming;
        Ok(())
    }

    fn run(&mut self, effect: Effect<OnResult>) -> Result<(), LinkEnd> {
        match effect {
            Effect::Serve {
                id,
                subsystem,
                body,
                deadline,
                origin,
            } => {
                let body_bytes = body.len();
                let started = match self.is_closing() {
                    true => Err(Refusal::Stopping),
                    false => self.services.serve(self.peer, subsystem, origin, body),
                };
                match started {
                    Ok(answer) => self.serve(id, body_bytes, deadline, answer),
                    Err(refusal) => self.answer((id, body_bytes, Some(Err(refusal)))),
                }
            }
            Effect::Tell { subsystem, body } => self.services.on_tell(self.peer, subsystem, body),
            Effect::Ended { recipient, result } => recipient(result),
            Effect::Reply(message) => self.send(message),
            Effect::AddrWanted { node } => {
                let addr = self.hub.roster().addr_to_pass_on(node, self.peer);
                if let Some(addr) = addr {
                    self.send(OutgoingMessage::Link(Head::AddrSeen { node, addr }));
                }
            }
            Effect::AddrSeen { node, addr } => {
                let now = clock::monotonic_now();
                if self.hub.roster().passed_on(now, self.peer, node, addr) {
                    self.hub.want_dial();
                }
            }
            Effect::Pinged {
                sent_us,
                cluster,
                condition,
            } => {
                if let (Some(own), Some(other)) = (self.hub.cluster(), cluster)
                    && own != other
                {
                    return Err(LinkEnd::ClusterIdMismatch);
                }

                let pings = self.hub.ping_counts().count_ping(self.peer);
                self.send(OutgoingMessage::Link(Head::Pong { sent_us, pings }));
                if let Some(own_us) = self.connection.ping_with_pong(clock::monotonic_now()) {
                    self.ping(own_us);
                }

                self.hub
                    .roster()
                    .note(self.peer, |state| state.condition = condition);
                self.hub.publish_soon();
            }
            Effect::Measured { sent_us, pings } => self.on_pong(sent_us, pings),
            Effect::NotUnderstood { kind } => {
                log::warn!(
                    "node {} does not understand frames of kind {kind}",
                    self.peer
                );
            }
        }
        Ok(())
    }

    /// Handles the pong for the ping `sent_us`: records the peer's count of answered `pings`,
    /// completes any waiting liveness probe, and publishes the request link's timing statistics.
    fn on_pong(&mut self, sent_us: u64, pings: u64) {
        let count = PingCount {
            run: self.handle.run(),
            pings,
        };
        self.hub.ping_counts().record(self.peer, count);

        // The pong for an earlier ping does not prove that the peer was running when the probe was
        // requested.
        let (number, asked_us) = self.probe;
        if sent_us >= asked_us {
            self.handle.probe_answered(number);
        }

        if self.link != Link::Request {
            return;
        }
        let times = self.connection.round_trip();
        let round_trip_us = times.smoothed_us();
        let least_round_trip_us = times.least_us();
        let answer_p95_us = times.answer_p95_us();
        self.hub.roster().note(self.peer, |state| {
            state.round_trip_us = round_trip_us;
            state.least_round_trip_us = least_round_trip_us;
            state.answer_p95_us = answer_p95_us;
            state.answered_at = Some(clock::monotonic_now());
            state.is_suspected = false;
        });
        self.hub.publish_soon();
    }

    fn report_bytes(&mut self) {
        self.hub.roster().note(self.peer, |state| {
            state.sent_bytes += std::mem::take(&mut self.sent_bytes);
            state.received_bytes += std::mem::take(&mut self.received_bytes);
        });
    }

    /// Runs the future `answer` of a peer's request until it completes or `deadline` passes, and
    /// then queues the reply.
    ///
    /// A future that is ready immediately needs no slot in `serving` and no timer. Any other future
    /// is polled again during the same poll of the link's task, which registers its waker.
    fn serve(&mut self, id: u64, body_bytes: usize, deadline: Duration, mut answer: PendingAnswer) {
        if let Some(answer) = (&mut answer).now_or_never() {
            return self.answer((id, body_bytes, Some(answer)));
        }
        let hub = Arc::clone(&self.hub);
        self.serving.push(Box::pin(async move {
            tokio::select! {
                biased;
                answer = answer => (id, body_bytes, Some(answer)),
                () = time_is_up(hub, deadline) => (id, body_bytes, None),
            }
        }));
    }

    fn answer(&mut self, (id, body_bytes, answer): FinishedRequest) {
        self.connection.served(body_bytes, answer.is_some());
        self.send(match answer {
            Some(answer) => OutgoingMessage::Answer { id, answer },
            None => OutgoingMessage::Link(Head::Expired { id }),
        });
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), LinkEnd> {
        let is_blocked = loop {
            // Encode more messages only after the socket has accepted the previous batch, so that
            // small messages queued later can still be sent before large messages.
            if self.unsent.poll_write(&mut self.stream, cx)?.is_pending() {
                break true;
            }
            self.encode_round()?;
            if self.unsent.is_empty() {
                break false;
            }
        };
        let now = clock::monotonic_now();
        if self.connection.wrote(now, is_blocked) {
            self.hub.record_backlog(now);
        }
        if is_blocked || self.connection.pending().is_any_waiting() {
            self.tick_soon();
        }
        Ok(())
    }

    fn encode_round(&mut self) -> Result<(), LinkEnd> {
        let connection = &mut self.connection;
        let cluster = self
            .hub
            .format()
            .max(Some(FormatVersion(connection.version())));
        let FormatVersion(version) = agree(cluster, SUPPORTED, self.handle.build())
            .map_err(|mismatch| LinkError::Goodbye(Goodbye::FormatVersionMismatch(mismatch)))?;

        let frames = self.unsent.next();
        let encoded = self.handle.outbox().fill(
            clock::monotonic_now(),
            version,
            connection.pending(),
            frames,
        );
        connection.record_encoded(&encoded);

        if encoded.frames > 0 {
            let mut traffic = self.hub.traffic();
            traffic.frames_sent += encoded.frames;
            traffic.bytes_sent += frames.len() as u64;
            traffic.writes += 1;
            self.sent_bytes += frames.len() as u64;
        }
        encoded
            .late
            .into_iter()
            .for_each(|recipient| recipient(Err(LATE)));
        Ok(())
    }
}

impl Drop for LinkTask {
    fn drop(&mut self) {
        self.handle.mark_closed();
        let why = if self.hub.is_stopping() {
            NotSent::Stopping
        } else {
            NotSent::NoLink
        };
        let queued = self.handle.outbox().close(why);
        queued
            .into_iter()
            .for_each(|recipient| recipient(Err(why.into())));
        let (recipients, error) = self.connection.close();
        recipients.for_each(|recipient| recipient(Err(error)));
        self.report_bytes();
        self.hub.link_down(
            &self.services,
            self.peer,
            self.link,
            self.handle.sequence_number(),
        );
    }
}

/// A peer's request that this node has finished serving: its id, the size of its body in bytes, and
/// the response, which is `None` if the deadline passed first.
type FinishedRequest = (u64, usize, Option<Result<Bytes, Refusal>>);

/// Waits until the `deadline` of a request that is being served has passed. The deadline is
/// extended while a link is draining a backlog, because the request may itself be waiting for other
/// peers, as a forwarded write does.
async fn time_is_up(hub: Arc<Hub>, deadline: Duration) {
    let began = Instant::now();
    let mut left = deadline;
    while !left.is_zero() {
        tokio::time::sleep(left).await;
        left = hub.time_left(began.elapsed(), deadline);
    }
}
