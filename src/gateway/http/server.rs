//! Starts and stops the HTTP server of the K2V API.

use super::gateway::Gateway;
use super::k2v::Service;
use super::limits::{DRAIN_S, HANDSHAKE, LEAVE, LEAVE_ROUNDS_MAX, WORKER_DRAIN};
use super::request_log::RequestLog;
use super::sigv4::VerifierConfig;
use crate::budget::Budgets;
use crate::edge::{self, AcceptGate, BoundSocket, Capacity, Certificate, Listener};
use crate::metrics::{CallMetrics, Top};
use crate::rate::RateLimiter;
use crate::watchdog::Beats;
use actix_http::Request;
use actix_web::App;
use actix_web::dev::{Server, ServerHandle, ServiceRequest, ServiceResponse, fn_service};
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;
use troupe_base::job::Stop;
use troupe_base::tenant::cpu::run_scheduler;
use troupe_base::wake::batch_wakes;
use troupe_config::{Config, ListenAddr};
use troupe_control::Control;
use troupe_data_plane::Replicas;

/// The dependencies of the K2V server.
pub struct K2vParts {
    /// The interface for reading and writing the replicas of all shards.
    pub replicas: Replicas,
    /// The control plane, which provides buckets, access keys, permissions and the layout.
    pub control: Control,
    /// Returns whether this node's disk has completed no write for seconds.
    pub is_disk_stuck: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The listener's connection limit.
    pub capacity: Arc<Capacity>,
    /// The watchdog's heartbeats.
    pub beats: Beats,
    /// The metrics in which the server counts its requests.
    pub metrics: Arc<CallMetrics>,
    /// Where operations are counted for `troupe top`.
    pub top: Arc<Top>,
    /// The certificate, if the port speaks TLS.
    pub certificate: Option<Arc<Certificate>>,
}

/// The K2V server, bound and ready to be run.
pub struct K2vServer {
    /// The bound TCP addresses, or an empty list for a Unix socket.
    pub addrs: Vec<SocketAddr>,
    /// The future that runs the server. Await or spawn it.
    pub server: Server,
    /// The handle that starts listening on the port. TCP connections are refused until it is
    /// opened.
    pub gate: AcceptGate,
    pub stop: K2vStop,
}

/// Stops the K2V server in two steps.
///
/// First, [`K2vStop::take_leave`] drains the server: each response carries `Connection: close`, so
/// active clients disconnect by themselves. Then [`K2vStop::stop`] answers waiting polls and closes
/// the remaining connections. A request that races with that close gets a 408, and its client must
/// retry it.
pub struct K2vStop {
    handle: ServerHandle,
    leaving: Stop,
    stopping: Stop,
    capacity: Arc<Capacity>,
    gate: AcceptGate,
    /// Used to wait for all workers during shutdown. Each worker holds a receiver until it has
    /// [admitted its queued connections](report_empty_queue).
    queues: watch::Sender<()>,
}

impl K2vStop {
    /// Drains the server, so that clients move to other nodes: refuses new connections, and adds
    /// `Connection: close` to responses. Then waits a limited time for clients to disconnect.
    pub async fn take_leave(&self) {
        self.gate.stop_accepting();
        tokio::time::sleep(HANDSHAKE).await;
        self.handle.pause().await;
        self.gate.close();
        self.leaving.begin();

        // An accepted connection is not counted while it waits in a worker's queue, and would be
        // reset if a busy worker handled the stop command first. So wait for the workers, with a
        // timeout in case a worker hangs.
        let _ = tokio::time::timeout(WORKER_DRAIN, self.queues.closed()).await;

        for _ in (0..LEAVE_ROUNDS_MAX).take_while(|_| self.capacity.is_in_use()) {
            let before = self.capacity.open_connections();
            tokio::time::sleep(LEAVE).await;
            if self.capacity.open_connections() >= before {
                break;
            }
        }
    }

    /// Stops the server: accepts no more connections, answers waiting polls with 304, ends event
    /// streams, and gives other requests a grace period to finish.
    pub async fn stop(&self) {
        self.leaving.begin();
        self.stopping.begin();
        // A slow handshake may have entered the backlog since the port was closed.
        self.gate.close();
        self.handle.stop(true).await;
    }
}

/// Runs on each worker. Once shutdown begins, lets the worker admit the connections that were
/// already accepted for it, and then drops `pending` to signal that its queue is empty.
async fn report_empty_queue(leaving: Stop, pending: watch::Receiver<()>) {
    leaving.wait().await;
    // The worker first starts a task for each connection, and that task admits it.
    tokio::task::yield_now().await;
    drop(pending);
}

/// Binds the K2V server to `addr`.
///
/// # Errors
/// The address cannot be bound.
pub fn bind(addr: &ListenAddr, config: &Config, parts: K2vParts) -> io::Result<K2vServer> {
    let leaving = Stop::default();
    let stopping = Stop::default();
    let budgets = Budgets::default();
    let gateway = Gateway {
        service: Service {
            replicas: parts.replicas,
            value_bytes_max: config.requests.value_bytes_max,
            control: parts.control.clone(),
            stopping: stopping.clone(),
            answers: budgets.answers,
            requests: budgets.requests,
        },
        leaving: leaving.clone(),
        is_disk_stuck: parts.is_disk_stuck,
        rates: Arc::new(RateLimiter::new()),
        log: RequestLog {
            metrics: parts.metrics,
            top: parts.top,
            slow_after: config.requests.slow_request,
            shows_partition_keys: config.requests.log_partition_keys,
        },
        verifier: VerifierConfig {
            region: config.k2v.region.clone(),
            clock_skew_max: config.requests.clock_skew_max,
        },
        body_bytes_max: config.requests.body_bytes_max,
        item_limits: super::item_limits::document(config),
    };

    let judge = {
        let gateway = gateway.clone();
        move |request: &Request| gateway.judge(request)
    };
    let queues = watch::Sender::new(());
    let queues_of_workers = queues.clone();
    let app = move || {
        let pending = queues_of_workers.subscribe();
        actix_rt::spawn(report_empty_queue(gateway.leaving.clone(), pending));
        tokio::spawn(batch_wakes());
        actix_rt::spawn(run_scheduler());
        // One gateway per worker, so that requests do not contend for its reference count.
        let gateway = Rc::new(gateway.clone());
        let serve = move |mut request: ServiceRequest| {
            let gateway = Rc::clone(&gateway);
            async move {
                let response = gateway.serve(&mut request).await;
                Ok::<_, actix_web::Error>(ServiceResponse::new(request.into_parts().0, response))
            }
        };
        App::new().default_service(fn_service(serve))
    };

    let bound = BoundSocket::reserve(addr)?;
    let addrs = bound.addrs();
    let gate = bound.gate()?;
    let closing = bound.gate()?;
    let listener = Listener {
        name: "K2V API",
        region: config.k2v.region.as_str().into(),
        bound,
        certificate: parts.certificate,
        workers: config.http_workers.map(NonZeroUsize::get),
        drain_s: DRAIN_S,
        capacity: Arc::clone(&parts.capacity),
        control: Some(parts.control),
        beats: parts.beats,
    };
    let server = edge::serve(listener, app, judge)?;

    let stop = K2vStop {
        handle: server.handle(),
        leaving,
        stopping,
        capacity: parts.capacity,
        gate: closing,
        queues,
    };
    Ok(K2vServer {
        addrs,
        server,
        gate,
        stop,
    })
}
