//! The servers of the admin API: one on a Unix socket for the `troupe` commands, and optionally one
//! on a configured address.

use super::disk::Disk;
use super::parts::NodeParts;
use super::{NodeError, servers};
use actix_http::Request;
use actix_web::App;
use actix_web::dev::ServerHandle;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use troupe_admin::console::{Console, ConsoleItems};
use troupe_admin::limits::LINK_LIFETIME;
use troupe_admin::tickets::Tickets;
use troupe_admin::{
    Admin, Build, ConsoleEntrance, ListenerAuth, NodeIdentity, PortTokens, StoredData, alarms,
    socket,
};
use troupe_base::job::Progress;
use troupe_base::{blocking, job};
use troupe_config::{Config, ConsistencySetting, ListenAddr};
use troupe_control::layout::{Consistency, LayoutParameters};
use troupe_gateway::edge;
use troupe_gateway::edge::{BoundSocket, Certificate, ConnectionLimits, Listener};
use troupe_gateway::watchdog::Beats;
use troupe_transport::DiskState;

/// The number of worker threads of each admin listener. Admin calls are rare, so one thread is
/// enough.
const WORKERS: usize = 1;

/// How long a stopping admin server waits for calls in flight, in seconds.
const DRAIN_S: u64 = 5;

pub(super) struct AdminServers {
    /// The TCP address of the admin port. `None` if `admin.api_bind_addr` is not set or is a Unix
    /// socket.
    pub(super) addr: Option<SocketAddr>,
    /// The admin API's handler, used for the calls that other nodes forward to this node.
    pub(super) api: Admin,
    /// The local URL of the K2V port, which the console shows together with a newly created access
    /// key.
    local_k2v_url: Arc<OnceLock<String>>,
    handles: Vec<ServerHandle>,
    /// The task that logs alarms.
    logging: JoinHandle<()>,
    /// The task that runs [`keep_socket`].
    socket_keeper: JoinHandle<()>,
    /// The server on the admin socket that [`keep_socket`] most recently recreated, if any.
    replacement: Progress<Option<ServerHandle>>,
    socket: PathBuf,
}

/// The settings that all servers of the admin API share.
#[derive(Clone)]
struct ServerSettings {
    connection_limits: ConnectionLimits,
    failures: UnboundedSender<NodeError>,
}

pub(super) struct AdminParts {
    pub(super) node: Arc<NodeParts>,
    pub(super) data: Arc<dyn StoredData>,
    pub(super) build: Build,
    pub(super) rpc_addr: SocketAddr,
}

impl AdminServers {
    /// Starts the admin API on its Unix socket and, if configured, on its port together with the
    /// console. The caller must have locked the store, which guarantees that no other process uses
    /// the socket in this `metadata_dir`.
    pub(super) fn start(
        config: &Config,
        parts: AdminParts,
        connection_limits: ConnectionLimits,
        failures: &UnboundedSender<NodeError>,
    ) -> Result<AdminServers, NodeError> {
        let certificate = parts.node.certificates.admin.clone();
        let disk = parts.node.prober.disk.clone();
        let engine = &parts.node.engine;
        let items = ConsoleItems::new(
            engine.replicas.clone(),
            engine.control.clone(),
            config.requests.value_bytes_max,
        );

        let bind = |addr| {
            BoundSocket::bind(addr)
                .map(|bound| (addr, bound))
                .map_err(cannot_listen(addr))
        };
        let port = config.admin.bind_addr.as_ref().map(bind).transpose()?;
        let console = port
            .as_ref()
            .map(|(_, bound)| Arc::new(entrance(config, bound, certificate.is_some())));
        let admin = Admin {
            console,
            ..admin_of(config, parts)
        };

        let socket = config.admin_socket();
        let settings = ServerSettings {
            connection_limits,
            failures: failures.clone(),
        };
        let bound = BoundSocket::Unix(socket::listen(&socket)?);
        let on_socket = settings
            .serve(admin.clone(), None, bound, None)
            .map_err(cannot_listen(&ListenAddr::Unix(socket.clone())))?;

        let replacement = Progress::default();
        let socket_keeper = actix_rt::spawn(keep_socket(
            socket.clone(),
            disk,
            admin.clone(),
            settings.clone(),
            replacement.clone(),
        ));
        let mut servers = AdminServers {
            addr: None,
            api: admin.clone(),
            local_k2v_url: Arc::default(),
            handles: vec![on_socket],
            logging: actix_rt::spawn(alarms::keep_logging(admin.clone())),
            socket_keeper,
            replacement,
            socket,
        };

        if let Some((addr, bound)) = port {
            let admin = Admin {
                access: ListenerAuth::Port,
                ..admin
            };
            let console = Console::new(
                admin.clone(),
                items,
                certificate.is_some(),
                config.requests.log_partition_keys,
                Arc::clone(&servers.local_k2v_url),
            );
            servers.addr = bound.addrs().first().copied();
            let on_port = settings
                .serve(admin, Some(console), bound, certificate)
                .map_err(cannot_listen(addr))?;
            servers.handles.push(on_port);
        }
        Ok(servers)
    }

    /// Tells the console the address of the K2V port, which is bound after the admin port.
    pub(super) fn set_k2v_addr(&self, addr: SocketAddr, is_tls: bool) {
        self.local_k2v_url.get_or_init(|| local_url(addr, is_tls));
    }

    /// Stops accepting admin calls, waits for the calls in flight, and removes the socket file.
    pub(super) async fn stop(self) {
        self.logging.abort();
        self.socket_keeper.abort();
        for handle in self.handles.iter().chain(&self.replacement.get()) {
            handle.stop(true).await;
        }
        // A leftover socket is harmless: a command finds no listener and reports that the node is
        // not running.
        let _ = std::fs::remove_file(&self.socket);
    }
}

impl ServerSettings {
    /// Starts a server of the admin API on `bound`.
    fn serve(
        &self,
        admin: Admin,
        console: Option<Console>,
        bound: BoundSocket,
        certificate: Option<Arc<Certificate>>,
    ) -> io::Result<ServerHandle> {
        let region = admin.identity.region.as_str().into();
        let check_expect = {
            let admin = admin.clone();
            move |request: &Request| admin.check_expect(request)
        };
        let app = move || {
            App::new().configure(|app| {
                console.iter().for_each(|console| console.configure(app));
                admin.clone().configure(app);
            })
        };

        let listener = Listener {
            name: "admin API",
            region,
            bound,
            certificate,
            workers: Some(WORKERS),
            drain_s: DRAIN_S,
            capacity: self.connection_limits.admin(),
            control: None,
            // The watchdog does not monitor these threads, because a slow admin call must not cause
            // the restart of a node that still serves its clients.
            beats: Beats::default(),
        };
        let server = edge::serve(listener, app, check_expect)?;
        let handle = server.handle();
        servers::run("admin API", server, &self.failures);
        Ok(handle)
    }
}

/// Recreates the admin socket whenever it has disappeared together with the store's files, so that
/// the operator can still export the data. Stores the new server in `replacement`. Never returns.
///
/// A missing directory is not recreated, because an operator's `mv` would then move the original
/// directory into the new directory instead of back to its path. The original server keeps running,
/// because its socket may be moved back.
async fn keep_socket(
    path: PathBuf,
    disk: Disk,
    admin: Admin,
    settings: ServerSettings,
    replacement: Progress<Option<ServerHandle>>,
) {
    let mut has_warned = false;
    loop {
        job::next_second().await;
        if disk.state() != DiskState::StoreMissing || !is_vacant(&path).await {
            continue;
        }

        // A server removes the file at its path when it stops, so it must stop before the next one
        // starts.
        let previous = replacement.lock().take();
        if let Some(previous) = previous {
            previous.stop(true).await;
        }

        let served = socket::listen(&path)
            .map_err(io::Error::other)
            .and_then(|bound| settings.serve(admin.clone(), None, BoundSocket::Unix(bound), None));
        match &served {
            Ok(_) => log::info!("the admin API listens on {} again", path.display()),
            Err(error) if !has_warned => log::warn!("commands cannot reach this node: {error}"),
            Err(_) => {}
        }
        has_warned = served.is_err();
        *replacement.lock() = served.ok();
    }
}

/// Returns whether the directory of `path` exists and has no entry of that name. An existing socket
/// may belong to another process.
async fn is_vacant(path: &Path) -> bool {
    let path = path.to_owned();
    let check = move || path.parent().is_some_and(Path::is_dir) && !path.exists();
    blocking::run(check).await.unwrap_or(false)
}

fn entrance(config: &Config, bound: &BoundSocket, is_tls: bool) -> ConsoleEntrance {
    let local = bound.addrs().first().map(|addr| local_url(*addr, is_tls));
    ConsoleEntrance {
        origin: config.public.admin_endpoint.clone().or(local),
        links: Tickets::new(LINK_LIFETIME),
    }
}

/// Returns the URL at which this machine reaches a listener.
fn local_url(addr: SocketAddr, is_tls: bool) -> String {
    let scheme = if is_tls { "https" } else { "http" };
    format!("{scheme}://{}", reachable(addr))
}

/// Returns the address at which a client on this machine can reach a listener that is bound to
/// `addr`. A wildcard address is replaced with `127.0.0.1`.
pub fn reachable(addr: SocketAddr) -> SocketAddr {
    if addr.ip().is_unspecified() {
        // `[::]` includes IPv4, and not every machine has `::1`.
        ([127, 0, 0, 1], addr.port()).into()
    } else {
        addr
    }
}

fn cannot_listen(addr: &ListenAddr) -> impl Fn(io::Error) -> NodeError {
    move |source| NodeError::Bind {
        what: "admin API",
        addr: addr.to_string(),
        source,
    }
}

fn admin_of(config: &Config, parts: AdminParts) -> Admin {
    let AdminParts {
        node,
        data,
        build,
        rpc_addr,
    } = parts;
    let identity = NodeIdentity {
        node: node.prober.node,
        build,
        rpc_addr: config
            .rpc
            .public_addr
            .clone()
            .unwrap_or_else(|| rpc_addr.to_string()),
        region: config.k2v.region.clone(),
        public: config.public.clone(),
        configured: parameters(config),
    };
    let tokens = PortTokens {
        admin: config.admin.admin_token.clone(),
        metrics: config.admin.metrics_token.clone(),
        metrics_require_token: config.admin.metrics_require_token,
    };

    Admin {
        control: node.engine.control.clone(),
        garage: node.maintenance.garage.clone(),
        activity: Arc::clone(&node.calls.activity),
        top: Arc::clone(&node.top),
        node,
        data,
        identity,
        tokens,
        guesses: Arc::default(),
        allowed_hosts: config.admin.allowed_hosts.clone(),
        access: ListenerAuth::Socket,
        console: None,
    }
}

/// Returns the configured replication factor and consistency mode as layout parameters. They apply
/// only if this node creates the cluster's first layout version. After that, the parameters stored
/// in the layout apply.
pub(super) fn parameters(config: &Config) -> LayoutParameters {
    let copies = u8::try_from(config.replication_factor.get()).unwrap_or(u8::MAX);
    let consistency = match config.consistency_mode {
        ConsistencySetting::Consistent => Consistency::Consistent,
        ConsistencySetting::Degraded => Consistency::Degraded,
        ConsistencySetting::Dangerous => Consistency::Dangerous,
    };
    LayoutParameters {
        consistency,
        ..LayoutParameters::replicated(copies)
    }
}
