//! Runs the servers of a node. If one of them fails, the node stops.

use super::availability::Prober;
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
use troupe_gateway::edge::{AcceptGate, Certificate};

/// How long the port stays closed while requests cannot be served. After that it opens, and clients
/// get an error with the reason.
const OPEN_AFTER: Duration = Duration::from_secs(5);

/// The same for a node without a layout. It may be new, and then has nothing to wait for.
const OPEN_EMPTY_AFTER: Duration = Duration::from_secs(1);

/// The interval at which a certificate file is compared with the certificate in use.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The interval between readiness checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The interval between checks for a listener's address.
const BIND_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A missing address is logged once a minute.
const BIND_CHECKS_PER_WARNING: u32 = 120;

/// The K2V API's port. It opens once requests can be served, because a node that has just started
/// must first contact the others.
#[derive(Default)]
pub(super) struct K2vPort {
    /// `Some` until the port is opened.
    closed: Rc<RefCell<Option<UnopenedPort>>>,
    opening: Option<JoinHandle<()>>,
}

pub(super) struct UnopenedPort {
    pub(super) server: Server,
    pub(super) gate: AcceptGate,
    /// The line to log on opening.
    pub(super) line: String,
    /// Set when it is open.
    pub(super) is_open: Arc<AtomicBool>,
    pub(super) failures: UnboundedSender<NodeError>,
}

impl K2vPort {
    pub(super) fn new(closed: UnopenedPort) -> K2vPort {
        K2vPort {
            closed: Rc::new(RefCell::new(Some(closed))),
            opening: None,
        }
    }

    /// Opens the port as soon as the node can serve: at once if it needs no other node.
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

    /// Cancels a pending opening. Returns whether the port had been opened.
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

/// Returns once every shard can be read and written, or there is nothing to be served yet.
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

/// Waits until this machine has the address of every listener, which DHCP or a VPN may bring long
/// after the start. Returns `false` if SIGTERM or SIGINT comes first.
///
/// # Errors
/// [`NodeError::Signals`].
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
        // A lookup may take seconds, and must not delay a signal. After an error, binding reports
        // what is wrong.
        let addr = addr.to_owned();
        reason = blocking::run_or_inline(move || why_absent(&addr))
            .await
            .ok()
            .flatten();
    }
}

/// Why `addr` is not an address of this machine. `None` if it is one, or if waiting would not help.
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

/// Runs a server until it is stopped. Any other end, such as a failure to start its threads, is
/// sent to `failures`.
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

    /// Reloads a certificate when its file changes, and all certificates on each signal. Open
    /// connections are not affected.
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
