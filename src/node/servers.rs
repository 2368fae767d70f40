//! Runs the servers of a node. If one of them fails, the node stops.

use super::availability::Prober;
use super::parts::NodeParts;
use super::resources::Resources;
use super::{NodeError, StopSignals};
use actix_web::dev::Server;
use std::cell::RefCell;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::Signal;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};
use troupe_base::blocking;
use troupe_base::limits::SHARD_COUNT;
use troupe_config::{Config, ListenAddr, TlsFiles};
use troupe_control::Readiness;
use troupe_gateway::edge::{AcceptGate, Certificate, ConnectionLimits};
use troupe_gateway::http::server::{self, K2vParts, K2vStop};

/// How long the K2V port stays closed at startup while requests cannot be served. After this time
/// the port opens anyway, and clients get an error that gives the reason.
const OPEN_AFTER: Duration = Duration::from_secs(5);

/// How long the K2V port stays closed at startup on a node without a layout. This is shorter than
/// `OPEN_AFTER` because such a node may be new, with no cluster to wait for.
const OPEN_EMPTY_AFTER: Duration = Duration::from_secs(1);

/// The interval at which a certificate file is compared with the certificate in use.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The interval at which a starting node checks whether it can serve requests and open the K2V
/// port.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The interval at which a starting node checks whether a configured listen address has been
/// assigned to this machine.
const BIND_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The number of checks between warnings that a listen address is still missing. This gives one
/// warning per minute.
const BIND_CHECKS_PER_WARNING: u32 = 120;

/// The K2V API's listening port. It is opened only once requests can be served, because a node that
/// has just started must first contact the other nodes.
#[derive(Default)]
pub(super) struct K2vPort {
    /// The server that is waiting to be started. `None` once the port has been opened or the
    /// opening was cancelled.
    closed: Rc<RefCell<Option<UnopenedPort>>>,
    opening: Option<JoinHandle<()>>,
}

/// The K2V server after its address has been bound. Clients can connect only after
/// [`K2vPort::open`].
pub(super) struct ReservedK2vPort {
    /// The bound address, or `None` for a Unix socket.
    pub(super) addr: Option<SocketAddr>,
    pub(super) port: K2vPort,
    pub(super) stop: K2vStop,
}

struct UnopenedPort {
    server: Server,
    gate: AcceptGate,
    /// The message to log when the port opens.
    line: String,
    /// The flag to set when the port opens.
    is_open: Arc<AtomicBool>,
    failures: UnboundedSender<NodeError>,
}

impl ReservedK2vPort {
    pub(super) fn bind(
        config: &Config,
        listen_addr: &ListenAddr,
        connection_limits: ConnectionLimits,
        node: &NodeParts,
        resources: &Resources,
    ) -> Result<ReservedK2vPort, NodeError> {
        let disk = resources.disk.clone();
        let parts = K2vParts {
            replicas: node.engine.replicas.clone(),
            control: node.engine.control.clone(),
            is_disk_stuck: Arc::new(move || disk.is_stuck()),
            capacity: connection_limits.k2v(),
            beats: resources.beats.clone(),
            metrics: Arc::clone(&node.calls),
            top: Arc::clone(&node.top),
            certificate: node.certificates.k2v.clone(),
        };
        let k2v = server::bind(listen_addr, config, parts).map_err(|source| NodeError::Bind {
            what: "K2V API",
            addr: listen_addr.to_string(),
            source,
        })?;

        let addr = k2v.addrs.first().copied();
        let addr_text = addr.map_or_else(|| listen_addr.to_string(), |addr| addr.to_string());
        let unopened = UnopenedPort {
            server: k2v.server,
            gate: k2v.gate,
            line: format!(
                "node {} started: K2V API on {addr_text}, RPC on {}",
                resources.node, resources.rpc.addr
            ),
            is_open: Arc::clone(&node.is_open),
            failures: resources.failures.clone(),
        };
        Ok(ReservedK2vPort {
            addr,
            port: K2vPort {
                closed: Rc::new(RefCell::new(Some(unopened))),
                opening: None,
            },
            stop: k2v.stop,
        })
    }
}

impl K2vPort {
    /// Opens the K2V port immediately if the node needs no other node to serve. Otherwise spawns a
    /// task that opens the port once requests can be served, or after a timeout.
    pub(super) fn open(&mut self, prober: Prober) {
        if prober.control.status().readiness == Readiness::Alone {
            return UnopenedPort::open(&self.closed);
        }
        let closed = Rc::clone(&self.closed);
        let is_empty = !prober.control.snapshot().layout.is_assigned();
        let time_limit = if is_empty {
            OPEN_EMPTY_AFTER
        } else {
            OPEN_AFTER
        };
        self.opening = Some(actix_rt::spawn(async move {
            if timeout(time_limit, until_served(prober)).await.is_err() {
                log::warn!(
                    "the K2V API opens although requests cannot be served yet: `troupe status` says why"
                );
            }
            UnopenedPort::open(&closed);
        }));
    }

    /// Prevents the port from opening if it is still closed, and returns whether it had already
    /// been opened. Call this only once, because any later call returns true.
    pub(super) fn was_opened(&mut self) -> bool {
        if let Some(opening) = self.opening.take() {
            opening.abort();
        }
        self.closed.take().is_none()
    }
}

impl UnopenedPort {
    fn open(closed: &RefCell<Option<UnopenedPort>>) {
        let Some(UnopenedPort {
            server,
            gate,
            line,
            is_open,
            failures,
        }) = closed.take()
        else {
            return;
        };

        if let Err(source) = gate.open() {
            // If the receiver is gone, the node is already stopping.
            let _ = failures.send(NodeError::Server {
                what: "K2V API",
                reason: source.to_string(),
            });
            return;
        }

        run("K2V API", server, &failures);
        is_open.store(true, Ordering::Relaxed);
        log::info!("{line}");
    }
}

/// Waits until the control plane is serving, and either every shard can be read and written or the
/// cluster has no layout yet.
async fn until_served(prober: Prober) {
    let mut checks = interval(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let is_empty = !prober.control.snapshot().layout.is_assigned();
        if prober.control.serves()
            && (is_empty || prober.clone().ask().await.by_quorum == SHARD_COUNT)
        {
            return;
        }
    }
}

/// Waits until every configured listen address is assigned to this machine. With DHCP or a VPN,
/// that can happen long after the process starts. Returns `false` if SIGTERM or SIGINT arrives
/// first.
///
/// # Errors
/// [`NodeError::Signals`] if the signal handlers cannot be installed.
pub async fn await_bind_addrs(config: &Config) -> Result<bool, NodeError> {
    let mut signals = StopSignals::listen()?;
    let listeners = [
        ("RPC", Some(&config.rpc.bind_addr)),
        ("K2V API", config.k2v.bind_addr.as_ref()),
        ("admin API", config.admin.bind_addr.as_ref()),
    ];
    for (what, addr) in listeners {
        let Some(ListenAddr::Tcp(addr)) = addr else {
            continue;
        };
        tokio::select! {
            biased;
            name = signals.wait() => {
                log::info!("the node stops before it has started: {name}");
                return Ok(false);
            }
            () = await_bind_addr(what, addr) => {}
        }
    }
    Ok(true)
}

async fn await_bind_addr(what: &str, addr: &str) {
    let mut checks = interval(BIND_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reason = why_absent(addr);
    for check in (0..BIND_CHECKS_PER_WARNING).cycle() {
        let Some(absent) = reason else { return };
        if check == 0 {
            log::warn!(
                "waiting to listen on {addr} ({what}): {absent}. The node starts once the address is there; if it is wrong, \
                 correct the configuration"
            );
        }
        checks.tick().await;
        // Check on another thread, because a name lookup may take seconds and must not delay a
        // signal. If the check cannot run, stop waiting and let the bind report the problem.
        let addr = addr.to_owned();
        reason = blocking::run_or_inline(move || why_absent(&addr))
            .await
            .ok()
            .flatten();
    }
}

/// Returns the reason why `addr` cannot be bound yet: its name does not resolve, or no interface
/// has the address. Returns `None` if the address is present, or if binding fails for a reason that
/// waiting would not fix.
fn why_absent(addr: &str) -> Option<String> {
    let mut found = match addr.to_socket_addrs() {
        Ok(found) => found,
        Err(error) => return Some(error.to_string()),
    };
    let is_absent = |mut addr: SocketAddr| {
        addr.set_port(0);
        UdpSocket::bind(addr).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
    };
    found
        .all(is_absent)
        .then(|| "no interface of this machine has that address".to_owned())
}

/// Runs `server` in a background task until it is stopped. If the server ends for any other reason,
/// such as a failure to start its threads, the error is sent to `failures`.
pub(super) fn run(what: &'static str, server: Server, failures: &UnboundedSender<NodeError>) {
    let server = actix_rt::spawn(server);
    let failures = failures.clone();
    actix_rt::spawn(async move {
        let reason = match server.await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(error) if error.is_cancelled() => return,
            Err(_) => "its threads cannot be started".to_owned(),
        };
        // If the receiver is gone, the node is already stopping.
        let _ = failures.send(NodeError::Server { what, reason });
    });
}

/// The certificates of the ports that use TLS.
#[derive(Clone)]
pub struct Certificates {
    pub(super) k2v: Option<Arc<Certificate>>,
    pub(super) admin: Option<Arc<Certificate>>,
}

impl Certificates {
    pub(super) fn read(config: &Config) -> Result<Certificates, NodeError> {
        let read = |what, files: &Option<TlsFiles>| {
            let certificate = files.as_ref().map(Certificate::read).transpose();
            certificate.map_err(|source| NodeError::Certificate {
                what,
                source: Box::new(source),
            })
        };
        Ok(Certificates {
            k2v: read("K2V API", &config.k2v.tls)?,
            admin: read("admin API", &config.admin.tls)?,
        })
    }

    /// Reloads a TLS certificate when its file changes, and reloads all certificates each time
    /// `signal` (SIGHUP) arrives. Open connections are not affected.
    pub async fn follow(self, mut signal: Signal) {
        for certificate in self.k2v.iter().chain(&self.admin) {
            actix_rt::spawn(reload_on_change(Arc::clone(certificate)));
        }

        while signal.recv().await.is_some() {
            let certificates = self.clone();
            if let Err(error) = blocking::run(move || certificates.reload()).await {
                log::error!("SIGHUP: the previous certificates stay in use: {error}");
            }
        }
    }

    fn reload(&self) {
        let certificates = || self.k2v.iter().chain(&self.admin);
        if certificates().next().is_none() {
            log::info!("SIGHUP: no port uses TLS, so there is no certificate to reload");
        }
        for certificate in certificates() {
            match certificate.reload() {
                Ok(()) => log::info!(
                    "SIGHUP: {} is in use from now on",
                    certificate.path().display()
                ),
                Err(error) => log::error!(
                    "SIGHUP: the previous certificate stays in use: {error}. {CERTIFICATE_ADVICE}, and send SIGHUP again"
                ),
            }
        }
    }
}

/// The advice that is logged when a certificate cannot be reloaded.
const CERTIFICATE_ADVICE: &str =
    "Install a complete, valid certificate and its matching key as files that the node can read";

/// Reloads `certificate` whenever its file differs from the certificate in use.
///
/// The file's content is polled, because that also detects a replaced symbolic link, which is how
/// Kubernetes updates a Secret. A failed reload is repeated at each check, because the key may be
/// replaced later than the certificate, and a certificate may not be valid yet.
async fn reload_on_change(certificate: Arc<Certificate>) {
    let path = certificate.path().display();
    let mut logged_error = None;
    loop {
        tokio::time::sleep(CERTIFICATE_CHECK_INTERVAL).await;
        let checked = Arc::clone(&certificate);
        let reload = move || checked.has_changed().then(|| checked.reload());
        // If no thread can be started, this check is skipped.
        let Ok(result) = blocking::run(reload).await else {
            continue;
        };

        match result {
            None => logged_error = None,
            Some(Ok(())) => {
                log::info!("{path} has changed, and new connections use the new certificate");
                logged_error = None;
            }
            Some(Err(error)) => {
                let error = error.to_string();
                if logged_error.as_ref() != Some(&error) {
                    log::warn!(
                        "{path} has changed, but cannot be used yet: {error}. The previous certificate stays in use. \
                         {CERTIFICATE_ADVICE}; the node then loads them automatically"
                    );
                }
                logged_error = Some(error);
            }
        }
    }
}
