//! Servers of a running node: the node does not go on without one of them.

use super::NodeError;
use super::served::Prober;
use crate::edge::Gate;
use actix_web::dev::Server;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout};
use troupe_actors::control::Readiness;
use troupe_actors::limits::SHARD_COUNT;

/// How long clients are refused while they cannot be served. From then on they are told why.
const OPEN_AFTER: Duration = Duration::from_secs(5);

/// The same of a node that knows of no layout: it may be new, and there is nothing to wait for.
const OPEN_EMPTY_AFTER: Duration = Duration::from_secs(1);

/// Between two looks whether it can.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// The K2V API's port. It opens once requests that come are served: right after a start a node has to hear from the others first.
#[derive(Default)]
pub(super) struct Door {
    /// Until it is open.
    closed: Rc<RefCell<Option<Closed>>>,
    opening: Option<JoinHandle<()>>,
}

/// What it takes to open.
pub(super) struct Closed {
    pub(super) server: Server,
    pub(super) gate: Gate,
    /// What the log says then.
    pub(super) line: String,
    /// Set when it is open.
    pub(super) is_open: Arc<AtomicBool>,
    pub(super) failures: UnboundedSender<NodeError>,
}

impl Door {
    pub(super) fn new(closed: Closed) -> Door {
        Door { closed: Rc::new(RefCell::new(Some(closed))), opening: None }
    }

    /// Opens it as soon as the node can serve: at once if it needs nobody else for that.
    pub(super) fn open(&mut self, prober: Prober) {
        if prober.control.status().readiness == Readiness::Alone {
            return Closed::open(&self.closed);
        }
        let closed = Rc::clone(&self.closed);
        let is_empty = !prober.control.snapshot().layout.is_assigned();
        let patience = if is_empty { OPEN_EMPTY_AFTER } else { OPEN_AFTER };
        self.opening = Some(actix_rt::spawn(async move {
            if timeout(patience, until_served(prober)).await.is_err() {
                log::warn!(
                    "the K2V API opens although requests cannot be served yet: `troupe status` says why"
                );
            }
            Closed::open(&closed);
        }));
    }

    /// Keeps it closed from now on, if it is. Whether it had been opened.
    pub(super) fn was_opened(&mut self) -> bool {
        if let Some(opening) = self.opening.take() {
            opening.abort();
        }
        self.closed.take().is_none()
    }
}

impl Closed {
    fn open(closed: &RefCell<Option<Closed>>) {
        let Some(Closed { server, gate, line, is_open, failures }) = closed.take() else { return };
        if let Err(source) = gate.open() {
            // Without a receiver the node is stopping already.
            let _ = failures.send(NodeError::Server { what: "K2V API", reason: source.to_string() });
            return;
        }
        run("K2V API", server, &failures);
        is_open.store(true, Ordering::Relaxed);
        log::info!("{line}");
    }
}

/// Returns once every shard can be read and written, or there is nothing to be served yet.
async fn until_served(prober: Prober) {
    let mut looks = interval(LOOK_INTERVAL);
    loop {
        looks.tick().await;
        let is_empty = !prober.control.snapshot().layout.is_assigned();
        if prober.control.serves() && (is_empty || prober.clone().ask().await.by_quorum == SHARD_COUNT) {
            return;
        }
    }
}

/// Runs a server until it is stopped. If it ends in another way, as when the system gives it no threads, `failures` is told.
pub(super) fn run(what: &'static str, server: Server, failures: &UnboundedSender<NodeError>) {
    let (server, failures) = (actix_rt::spawn(server), failures.clone());
    actix_rt::spawn(async move {
        let reason = match server.await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(error) if error.is_cancelled() => return,
            Err(_) => "its threads cannot be started".to_owned(),
        };
        // Without a receiver the node is stopping already.
        let _ = failures.send(NodeError::Server { what, reason });
    });
}
