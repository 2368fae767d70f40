//! The servers of the admin API: one on the Unix socket for the commands, and one on a port if
//! configured.

use super::parts::NodeParts;
use super::{NodeError, servers};
use actix_http::Request;
use actix_web::App;
use actix_web::dev::ServerHandle;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use troupe_admin::console::{Console, ConsoleItems};
use troupe_admin::limits::LINK_LIFETIME;
use troupe_admin::tickets::Tickets;
use troupe_admin::{
    Admin, ConsoleEntrance, ListenerAuth, NodeIdentity, PortTokens, Program, StoredData, findings,
    socket,
};
use troupe_config::{Config, ConsistencySetting, ListenAddr};
use troupe_control::layout::{Consistency, LayoutParameters};
use troupe_gateway::edge;
use troupe_gateway::edge::{BoundSocket, Certificate, ConnectionLimits, Listener};
use troupe_gateway::metrics::Top;
use troupe_gateway::watchdog::Beats;

/// Administration is rare: one thread per listener is plenty.
const WORKERS: usize = 1;

/// How long a stop waits for calls in progress.
const DRAIN_S: u64 = 5;

pub(super) struct AdminServers {
    /// The address of the port; `None` if there is none or if it is a second Unix socket.
    pub(super) addr: Option<SocketAddr>,
    /// The API itself, for the calls that other nodes forward.
    pub(super) api: Admin,
    handles: Vec<ServerHandle>,
    /// The task that logs findings.
    logging: JoinHandle<()>,
    socket: PathBuf,
    failures: UnboundedSender<NodeError>,
}

pub(super) struct AdminParts {
    pub(super) node: Arc<NodeParts>,
    pub(super) data: Arc<dyn StoredData>,
    pub(super) program: Program,
    pub(super) rpc_addr: SocketAddr,
    pub(super) top: Arc<Top>,
}

impl AdminServers {
    /// Starts both servers. No other process serves this `metadata_dir`, because the store is
    /// locked.
    pub(super) fn start(
        config: &Config,
        parts: AdminParts,
        connection_limits: ConnectionLimits,
        failures: &UnboundedSender<NodeError>,
    ) -> Result<AdminServers, NodeError> {
        let certificate = parts.node.certificates.admin.clone();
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
        let failures = failures.clone();
        let bound = BoundSocket::Unix(socket::listen(&socket)?);
        let logging = actix_rt::spawn(findings::keep_logging(admin.clone()));
        let handles = Vec::new();
        let path = socket.clone();
        let mut servers = AdminServers {
            addr: None,
            api: admin.clone(),
            handles,
            logging,
            socket: path,
            failures,
        };
        servers
            .serve(admin.clone(), None, bound, None, connection_limits)
            .map_err(cannot_listen(&ListenAddr::Unix(socket)))?;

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
            );
            servers.addr = bound.addrs().first().copied();
            servers
                .serve(admin, Some(console), bound, certificate, connection_limits)
                .map_err(cannot_listen(addr))?;
        }
        Ok(servers)
    }

    /// Stops accepting calls and finishes those in progress.
    pub(super) async fn stop(self) {
        self.logging.abort();
        for handle in &self.handles {
            handle.stop(true).await;
        }
        // A leftover socket is harmless: a command finds no listener and reports that the node is
        // not running.
        let _ = std::fs::remove_file(&self.socket);
    }

    fn serve(
        &mut self,
        admin: Admin,
        console: Option<Console>,
        bound: BoundSocket,
        certificate: Option<Arc<Certificate>>,
        connection_limits: ConnectionLimits,
    ) -> io::Result<()> {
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
            region: self.api.identity.region.as_str().into(),
            bound,
            certificate,
            workers: Some(WORKERS),
            drain_s: DRAIN_S,
            capacity: connection_limits.admin(),
            control: None,
            // Not watched: a slow admin call must not get a node restarted that still serves its
            // clients.
            beats: Beats::default(),
        };
        let server = edge::serve(listener, app, check_expect)?;
        self.handles.push(server.handle());
        servers::run("admin API", server, &self.failures);
        Ok(())
    }
}

fn entrance(config: &Config, bound: &BoundSocket, is_tls: bool) -> ConsoleEntrance {
    let scheme = if is_tls { "https" } else { "http" };
    let local = bound
        .addrs()
        .first()
        .map(|addr| format!("{scheme}://{}", reachable(*addr)));
    ConsoleEntrance {
        origin: config.public.admin_endpoint.clone().or(local),
        links: Tickets::new(LINK_LIFETIME),
    }
}

/// The address at which this machine reaches a listener.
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
        program,
        rpc_addr,
        top,
    } = parts;
    let identity = NodeIdentity {
        node: node.prober.node,
        program,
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
        garage: node.upkeep.garage.clone(),
        activity: Arc::clone(&node.calls.activity),
        node,
        data,
        top,
        identity,
        tokens,
        guesses: Arc::default(),
        allowed_hosts: config.admin.allowed_hosts.clone(),
        access: ListenerAuth::Socket,
        console: None,
    }
}

/// The parameters of a first layout version that this node creates, from the configuration file.
/// Later, the layout itself holds them.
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
