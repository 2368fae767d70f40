//! The transport's thread: it takes over authenticated connections, dials peers and runs the links.

use super::handshake::{Handshake, HandshakeError, ProvenConnection};
use super::link::{LinkEnd, LinkTask};
use crate::Link;
use crate::hello::Goodbye;
use crate::roster::{Dial, DialError};
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use troupe_base::clock;
use troupe_base::limits::{HANDSHAKES_MAX, LINK_TICK_MS};
use troupe_base::tenant::cpu::run_scheduler;
use troupe_base::wake::batch_wakes;

/// How long a stopping node waits for its peers to read the remaining responses.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Calls [`run`] on a thread that is dedicated to the transport, after spawning the thread's helper
/// tasks.
pub(super) async fn run_on_own_thread(handshake: Handshake, proven: Receiver<ProvenConnection>) {
    tokio::spawn(batch_wakes());
    tokio::spawn(run_scheduler());
    run(handshake, proven).await;
}

/// Runs the transport's main loop, which dials peers and turns authenticated incoming connections
/// into links. When the node stops, waits up to `STOP_TIMEOUT` for the links to close.
pub(super) async fn run(handshake: Handshake, proven: Receiver<ProvenConnection>) {
    let hub = Arc::clone(handshake.hub());
    let listening = tokio::spawn(answer_all(handshake.clone(), proven));
    let mut stopping = hub.subscribe_stopping();

    while !hub.is_stopping() {
        let now = clock::monotonic_now();
        let due = hub.roster().due(now);
        for dial in due {
            tokio::spawn(dial_and_run(handshake.clone(), dial));
        }

        let pause = hub.roster().until_due(now);
        tokio::select! {
            biased;
            () = tokio::time::sleep(pause) => {}
            () = hub.dial_wanted() => {}
            // An error means that the transport was dropped.
            changed = stopping.changed() => if changed.is_err() { break },
        }
    }

    // This also stops the `handshakes` thread, which closes the listening port.
    listening.abort();

    // Each link closes by itself once its responses are sent.
    let all_over = async {
        while hub.has_links() {
            tokio::time::sleep(Duration::from_millis(LINK_TICK_MS)).await;
        }
    };
    if tokio::time::timeout(STOP_TIMEOUT, all_over).await.is_err() {
        log::warn!("peers have not read all their responses within {STOP_TIMEOUT:?}");
    }
}

/// Performs one dial and records its result in the roster. If the dial produces a link, runs the
/// link until it closes.
async fn dial_and_run(handshake: Handshake, dial: Dial) {
    let hub = handshake.hub();
    let result = handshake.dial(&dial).await;
    match result {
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
            let is_from_node = goodbye.is_some()
                || matches!(
                    error,
                    HandshakeError::OtherNode(_) | HandshakeError::Duplicate(_)
                );
            let problem = DialError {
                text: error.to_string(),
                goodbye,
                is_from_node,
            };
            let is_new = hub.roster().failed(now, &dial, problem, handshake.jitter());
            hub.changed();

            let level = if is_new {
                log::Level::Warn
            } else {
                log::Level::Debug
            };
            log::log!(level, "no link to the peer at {}: {error}", dial.addr);
        }
    }
}

/// Completes the handshake of each connection that the `handshakes` thread has authenticated, and
/// spawns a task for the resulting link.
async fn answer_all(handshake: Handshake, mut proven: Receiver<ProvenConnection>) {
    let handshake = &handshake;
    let answer = |proven: ProvenConnection| async move {
        let from = proven.remote_addr();
        match handshake.answer(proven).await {
            Ok(link) => drop(tokio::spawn(run_link(link))),
            Err(error) => log_rejection(&error, from),
        }
    };
    stream::poll_fn(|cx| proven.poll_recv(cx))
        .for_each_concurrent(HANDSHAKES_MAX, answer)
        .await;
}

/// Logs a rejected incoming connection. Only errors caused by a node that knows `rpc_secret` are
/// logged as warnings, because anyone could flood the log with the other errors.
pub(super) fn log_rejection(error: &HandshakeError, from: std::net::SocketAddr) {
    let level = match error {
        HandshakeError::NotAdmitted(Goodbye::ClusterIdMismatch | Goodbye::FormatVersionMismatch(_) | Goodbye::Removed)
        | HandshakeError::Reverted => log::Level::Warn,
        HandshakeError::NotAdmitted(
            Goodbye::RpcSecretMismatch
            | Goodbye::Oneself
            | Goodbye::Malformed
            | Goodbye::Stopping,
        )
        | HandshakeError::Io(_)
        | HandshakeError::NoHost
        | HandshakeError::TooSlow
        | HandshakeError::OtherNode(_)
        | HandshakeError::NoNode
        | HandshakeError::Rejected(_)
        // Already logged where it was detected.
        | HandshakeError::Duplicate(_) => log::Level::Debug,
    };
    log::log!(level, "rejected a connection from {from}: {error}");
}

async fn run_link(task: LinkTask) {
    let peer = task.peer();
    let link = task.link();
    let level = if link == Link::Request {
        log::Level::Info
    } else {
        log::Level::Debug
    };
    log::log!(level, "linked with node {peer} ({link:?})");
    match task.await {
        LinkEnd::Replaced => log::debug!("a link with node {peer} ({link:?}) was replaced"),
        ended @ (LinkEnd::Io(_)
        | LinkEnd::Closed
        | LinkEnd::Link(_)
        | LinkEnd::Stopping
        | LinkEnd::ClusterIdMismatch) => {
            log::log!(level, "the link with node {peer} ({link:?}) ended: {ended}");
        }
    }
}
