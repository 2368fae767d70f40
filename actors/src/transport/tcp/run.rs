//! The transport's thread: it takes over authenticated connections, dials peers and runs the links.

use super::handshake::{Handshake, HandshakeError, Proven};
use super::link::{Ended, LinkTask};
use crate::clock;
use crate::limits::{HANDSHAKES_MAX, LINK_TICK_MS};
use crate::transport::Link;
use crate::transport::hello::Goodbye;
use crate::transport::roster::{Dial, Problem};
use futures_util::{StreamExt, stream};
use rand::Rng;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

/// How long a stopping node waits for its peers to read their answers.
const STOP_PATIENCE: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub(super) async fn run(handshake: Handshake, proven: Receiver<Proven>) {
    let hub = Arc::clone(handshake.hub());
    let listening = tokio::spawn(answer_all(handshake.clone(), proven));
    let mut stopping = hub.subscribe_stopping();
    let mut tick = tokio::time::interval(Duration::from_millis(LINK_TICK_MS));
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !hub.is_stopping() {
        tokio::select! {
            _ = tick.tick() => {}
            () = hub.dial_wanted() => {}
            // An error means that the transport was dropped.
            changed = stopping.changed() => if changed.is_err() { break },
        }
        hub.publish_if_stale();
        let due = hub.roster().due(clock::monotonic_now());
        for dial in due {
            tokio::spawn(make(handshake.clone(), dial));
        }
    }
    // This also ends the thread `handshakes`, which closes the port.
    listening.abort();
    // Links end by themselves once their answers are sent.
    let all_over = async {
        while hub.has_links() {
            tick.tick().await;
        }
    };
    if tokio::time::timeout(STOP_PATIENCE, all_over).await.is_err() {
        log::warn!("peers have not taken all their answers in {STOP_PATIENCE:?}");
    }
}

/// Dials one connection and runs its link.
async fn make(handshake: Handshake, dial: Dial) {
    let (hub, outcome) = (handshake.hub(), handshake.dial(&dial).await);
    match outcome {
        Ok(link) => {
            hub.roster().dialed(&dial);
            hub.changed();
            if let Some(link) = link {
                run_link(link).await;
            }
        }
        Err(error) => {
            let now = clock::monotonic_now();
            let goodbye = error.goodbye();
            let is_of_node = goodbye.is_some()
                || matches!(error, HandshakeError::OtherNode(_) | HandshakeError::Duplicate(_));
            let problem = Problem { text: error.to_string(), goodbye, is_of_node };
            let is_news = hub.roster().failed(now, &dial, problem, chance());
            hub.changed();
            let level = if is_news { log::Level::Warn } else { log::Level::Debug };
            log::log!(level, "no link to the peer at {}: {error}", dial.addr);
        }
    }
}

/// Turns the connections that the thread `handshakes` has authenticated into links.
async fn answer_all(handshake: Handshake, mut proven: Receiver<Proven>) {
    let handshake = &handshake;
    let answer = |proven: Proven| async move {
        let from = proven.remote_addr();
        match handshake.answer(proven).await {
            Ok(link) => drop(tokio::spawn(run_link(link))),
            Err(error) => log_turned_away(&error, from),
        }
    };
    stream::poll_fn(|cx| proven.poll_recv(cx)).for_each_concurrent(HANDSHAKES_MAX, answer).await;
}

/// Logs a rejected connection. Only nodes with the right secret cause a warning, as anyone can cause the other errors
/// in bulk.
pub(super) fn log_turned_away(error: &HandshakeError, from: std::net::SocketAddr) {
    let level = match error {
        HandshakeError::NotAdmitted(Goodbye::OtherCluster | Goodbye::OtherVersion | Goodbye::Removed) => {
            log::Level::Warn
        }
        HandshakeError::NotAdmitted(
            Goodbye::WrongSecret
            | Goodbye::Oneself
            | Goodbye::Malformed
            | Goodbye::Stopping,
        )
        | HandshakeError::Io(_)
        | HandshakeError::NoHost
        | HandshakeError::TooSlow
        | HandshakeError::OtherNode(_)
        | HandshakeError::NoNode
        | HandshakeError::TurnedAway(_)
        // Already logged where it was detected.
        | HandshakeError::Duplicate(_) => log::Level::Debug,
    };
    log::log!(level, "turned away a connection from {from}: {error}");
}

async fn run_link(task: LinkTask) {
    let (peer, link) = (task.peer(), task.link());
    let level = if link == Link::Request { log::Level::Info } else { log::Level::Debug };
    log::log!(level, "linked with node {peer} ({link:?})");
    match task.await {
        Ended::Replaced => log::debug!("a link with node {peer} ({link:?}) was replaced"),
        ended @ (Ended::Io(_) | Ended::Closed | Ended::Link(_) | Ended::Stopping | Ended::OtherCluster) => {
            log::log!(level, "the link with node {peer} ({link:?}) ended: {ended}");
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "nodes that fail together must not retry together, and strangers must not predict evictions"
)]
pub(super) fn chance() -> u32 {
    rand::rng().next_u32()
}
