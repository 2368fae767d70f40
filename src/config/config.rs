//! The checked configuration, and its defaults.

use super::secret::Secret;
use std::fmt;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use troupe_base::limits;
use troupe_transport::{LinkTimeouts, PeerAddr};

#[derive(Clone, Debug)]
pub struct Config {
    /// The node's own directory: its key, its admin socket, its store.
    pub metadata_dir: PathBuf,
    /// Whether a `metadata_dir` without a node gets a new one.
    pub create_if_missing: bool,
    /// The number of nodes that store each item.
    pub replication_factor: NonZeroUsize,
    /// How many of them a read or write waits for.
    pub consistency_mode: ConsistencySetting,
    /// Whether secret files may be readable by other users.
    pub allow_world_readable_secrets: bool,
    /// How the nodes of a cluster find and authenticate each other.
    pub rpc: RpcConfig,
    pub bootstrap: BootstrapConfig,
    pub k2v: K2vConfig,
    pub public: PublicEndpoints,
    /// The admin API's port. The commands use a Unix socket in `metadata_dir` instead.
    pub admin: AdminConfig,
    pub store: StoreConfig,
    pub snapshots: SnapshotConfig,
    /// The continuous backup, if a repository is set.
    pub backup: Option<BackupConfig>,
    /// The Garage that this node follows, if any.
    pub garage: Option<GarageConfig>,
    pub requests: RequestConfig,
    /// HTTP threads; by default one per core.
    pub http_workers: Option<NonZeroUsize>,
    /// The connection limit of the K2V API; by default derived from the file descriptors, up to a
    /// maximum.
    pub connections_max: Option<NonZeroUsize>,
    /// Threads that run shard actors; by default chosen by the node.
    pub shard_workers: Option<NonZeroUsize>,
    /// How long a node keeps serving after a stop signal, so that load balancers notice.
    pub stop_delay: Duration,
    /// Lines to log about the configuration, such as ignored keys and unused engines.
    pub notices: Vec<String>,
}

/// How many replicas a request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConsistencySetting {
    /// A majority for reads and for writes: a read sees every acknowledged write.
    Consistent,
    /// A majority for writes, one replica for reads.
    Degraded,
    /// One replica for either.
    Dangerous,
}

/// The ports and secrets of the cluster.
#[derive(Clone, Debug)]
pub struct RpcConfig {
    /// Where other nodes connect.
    pub bind_addr: ListenAddr,
    /// The host and port that other nodes use to reach this one.
    pub public_addr: Option<String>,
    /// The secret that a node needs to join; ideally 64 hex digits.
    pub secret: Option<Secret>,
    /// A second secret that is valid while the first one is rotated.
    pub previous_secret: Option<Secret>,
    /// Nodes to connect to at first.
    pub bootstrap_peers: Vec<PeerAddr>,
    pub timeouts: LinkTimeouts,
}

/// Automatic creation of a new cluster's first layout.
#[derive(Clone, Default, Debug)]
pub struct BootstrapConfig {
    /// How many nodes must have connected and offered a role. Without it, an operator creates the
    /// first layout.
    pub expect: Option<NonZeroUsize>,
    /// The zone of this node's role.
    pub zone: Option<String>,
    /// This node's capacity in bytes; by default the size of its disk.
    pub capacity_bytes: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct K2vConfig {
    /// Where clients connect. A node that serves needs it.
    pub bind_addr: Option<ListenAddr>,
    /// The region in the scope of every signature.
    pub region: String,
    /// The TLS files; without them the port uses plain HTTP.
    pub tls: Option<TlsFiles>,
}

/// The URLs that the admin API tells applications. The node does not use them.
#[derive(Clone, Default, Debug)]
pub struct PublicEndpoints {
    pub k2v_endpoint: Option<String>,
    /// Of this node's admin port, for the links to its console.
    pub admin_endpoint: Option<String>,
    /// Of a Garage beside this cluster.
    pub s3_endpoint: Option<String>,
    /// Whether that Garage wants a bucket's name in the path, and not in the host name.
    pub is_s3_path_style: Option<bool>,
}

/// A certificate and its key, as PEM.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The certificate and its chain.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Whether others may read the key.
    pub is_open_key_allowed: bool,
}

/// The admin API's port.
#[derive(Clone, Default, Debug)]
pub struct AdminConfig {
    /// Where it listens; without it there is only the Unix socket.
    pub bind_addr: Option<ListenAddr>,
    /// The bearer token with all permissions.
    pub admin_token: Option<Secret>,
    /// The bearer token that may read `/metrics`.
    pub metrics_token: Option<Secret>,
    /// Whether `/metrics` needs a token even if none is configured here.
    pub metrics_require_token: bool,
    /// Public names under which browsers may use the port without TLS: in lower case, without a
    /// port.
    pub allowed_hosts: Vec<String>,
    /// The TLS files; without them the port uses plain HTTP.
    pub tls: Option<TlsFiles>,
}

#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// When a write counts as durable.
    pub durability: DurabilitySetting,
    /// How large an LMDB map may grow, in bytes.
    pub map_size_bytes: u64,
}

/// The settings for snapshots of a running node.
#[derive(Clone, Default, Debug)]
pub struct SnapshotConfig {
    /// The folder for snapshots; by default inside the node's own directory.
    pub dir: Option<PathBuf>,
    /// The interval between automatic snapshots; by default none are taken.
    pub interval: Option<Duration>,
}

/// A Garage whose keys and buckets are followed. The node parses the URL when it starts.
#[derive(Clone, Default, Debug)]
pub struct GarageConfig {
    /// Its admin API.
    pub url: String,
    /// A token for that API.
    pub token: Secret,
}

/// The settings of the continuous backup. The node parses the repository and the recipient when it
/// starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupConfig {
    /// A folder, or `s3://bucket/prefix`.
    pub repository: String,
    /// The public key that backups are encrypted to.
    pub recipient: Option<String>,
    /// The key that authenticates the backups for that recipient.
    pub auth_key: Option<Secret>,
    /// Whether backups hold the secrets of access keys even without encryption.
    pub has_plaintext_secrets: bool,
    /// The time from one backup to the next.
    pub interval: Duration,
}

impl Default for BackupConfig {
    fn default() -> BackupConfig {
        let interval = BACKUP_INTERVAL_DEFAULT;
        BackupConfig {
            repository: String::new(),
            recipient: None,
            auth_key: None,
            has_plaintext_secrets: false,
            interval,
        }
    }
}

/// When a write counts as durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DurabilitySetting {
    /// After an fsync, one per group of writes.
    Strict,
    /// After the write, without an fsync. A power cut may lose the latest writes, but never
    /// corrupts the store.
    Relaxed,
}

#[derive(Clone, Debug)]
pub struct RequestConfig {
    pub value_bytes_max: usize,
    pub body_bytes_max: usize,
    /// Most concurrent values of one item before a write needs a causality token.
    pub concurrent_values_max: usize,
    /// Most bytes of concurrent values of one item before a write needs a causality token.
    pub item_bytes_max: usize,
    /// How long a tombstone stays visible to range pollers before it is collected.
    pub tombstone_delay: Duration,
    /// How far a signature's date may be from the cluster's time, either way.
    pub clock_skew_max: Duration,
    /// A request that takes longer is logged.
    pub slow_request: Duration,
    /// Whether the logs name partitions by their keys, and not by their hashes.
    pub log_partition_keys: bool,
}

/// LMDB reserves address space, not memory or disk, so a map may be larger than its disk.
pub const MAP_SIZE_BYTES_DEFAULT: u64 = 1 << 40;

const REGION_DEFAULT: &str = "garage";
const RPC_ADDR_DEFAULT: &str = "[::]:3901";
const CLOCK_SKEW_MAX_DEFAULT: Duration = Duration::from_secs(15 * 60);
const BACKUP_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const SLOW_REQUEST_DEFAULT: Duration = Duration::from_secs(1);

impl Config {
    /// The default configuration of a single node in `metadata_dir`, without listen addresses.
    pub fn single_node(metadata_dir: PathBuf) -> Config {
        Config {
            metadata_dir,
            create_if_missing: true,
            replication_factor: NonZeroUsize::MIN,
            consistency_mode: ConsistencySetting::Consistent,
            allow_world_readable_secrets: false,
            rpc: RpcConfig {
                bind_addr: ListenAddr::Tcp(RPC_ADDR_DEFAULT.to_owned()),
                public_addr: None,
                secret: None,
                previous_secret: None,
                bootstrap_peers: Vec::new(),
                timeouts: LinkTimeouts::default(),
            },
            bootstrap: BootstrapConfig::default(),
            k2v: K2vConfig {
                bind_addr: None,
                region: REGION_DEFAULT.to_owned(),
                tls: None,
            },
            public: PublicEndpoints::default(),
            admin: AdminConfig::default(),
            store: StoreConfig {
                durability: DurabilitySetting::Strict,
                map_size_bytes: MAP_SIZE_BYTES_DEFAULT,
            },
            snapshots: SnapshotConfig::default(),
            backup: None,
            garage: None,
            requests: RequestConfig {
                value_bytes_max: limits::VALUE_BYTES_MAX_DEFAULT,
                body_bytes_max: limits::BODY_BYTES_MAX_DEFAULT,
                concurrent_values_max: limits::CONCURRENT_VALUES_MAX_DEFAULT,
                item_bytes_max: limits::ITEM_BYTES_MAX_DEFAULT,
                tombstone_delay: Duration::from_millis(limits::TOMBSTONE_DELAY_MS_DEFAULT),
                clock_skew_max: CLOCK_SKEW_MAX_DEFAULT,
                slow_request: SLOW_REQUEST_DEFAULT,
                log_partition_keys: false,
            },
            http_workers: None,
            connections_max: None,
            shard_workers: None,
            stop_delay: Duration::ZERO,
            notices: Vec::new(),
        }
    }

    /// The Unix socket over which the commands reach the running node.
    pub fn admin_socket(&self) -> PathBuf {
        self.metadata_dir.join("admin.sock")
    }
}

/// Where a server listens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListenAddr {
    /// `host:port`, as [`std::net::ToSocketAddrs`] reads it. Port 0 takes a free one.
    Tcp(String),
    /// A Unix socket, written as a path that holds a `/`.
    Unix(PathBuf),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an address such as \"[::]:3904\" or the absolute path of a Unix socket is expected")]
pub struct NotAListenAddr;

impl FromStr for ListenAddr {
    type Err = NotAListenAddr;

    fn from_str(text: &str) -> Result<ListenAddr, NotAListenAddr> {
        if text.starts_with('/') {
            return Ok(ListenAddr::Unix(text.into()));
        }
        let (host, port) = text.rsplit_once(':').ok_or(NotAListenAddr)?;
        let bare_ipv6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
        if host.is_empty() || bare_ipv6 || host.contains('/') || port.parse::<u16>().is_err() {
            return Err(NotAListenAddr);
        }
        Ok(ListenAddr::Tcp(text.to_owned()))
    }
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddr::Tcp(addr) => f.write_str(addr),
            ListenAddr::Unix(path) => path.display().fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_a_port_or_a_path() {
        for text in ["[::]:3904", "127.0.0.1:0", "localhost:3900"] {
            assert_eq!(text.parse(), Ok(ListenAddr::Tcp(text.to_owned())));
        }
        assert_eq!(
            "/run/troupe/k2v.sock".parse(),
            Ok(ListenAddr::Unix("/run/troupe/k2v.sock".into()))
        );
        for text in [
            "",
            "3904",
            ":3904",
            "::1:3904",
            "localhost:99999",
            "host:",
            "run/k2v:1",
        ] {
            assert_eq!(text.parse::<ListenAddr>(), Err(NotAListenAddr), "{text}");
        }
    }
}
