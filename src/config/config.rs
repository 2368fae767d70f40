//! The validated configuration and its default values.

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
    /// The node's directory, which contains its key, its admin socket and its store.
    pub metadata_dir: PathBuf,
    /// Whether to initialize a new node if `metadata_dir` does not contain a node.
    pub create_if_missing: bool,
    /// A file on another disk than `metadata_dir` that records that the node has been created. Once
    /// the file exists, an empty `metadata_dir` does not become a new node.
    pub created_marker: Option<PathBuf>,
    /// The number of nodes that store each item.
    pub replication_factor: NonZeroUsize,
    /// How many replicas a read or a write waits for.
    pub consistency_mode: ConsistencySetting,
    /// Whether secret files may be readable by other users.
    pub allow_world_readable_secrets: bool,
    /// How the nodes of a cluster find and authenticate each other.
    pub rpc: RpcConfig,
    pub bootstrap: BootstrapConfig,
    pub k2v: K2vConfig,
    pub public: PublicEndpoints,
    /// The settings of the admin API's network port. The `troupe` commands do not use this port,
    /// but a Unix socket in `metadata_dir`.
    pub admin: AdminConfig,
    pub store: StoreConfig,
    pub snapshots: SnapshotConfig,
    /// The settings of the continuous backup, or `None` if no repository is configured.
    pub backup: Option<BackupConfig>,
    /// The Garage cluster whose access keys and buckets this node mirrors, if any.
    pub garage: Option<GarageConfig>,
    pub requests: RequestConfig,
    /// The number of HTTP worker threads. The default is one per core.
    pub http_workers: Option<NonZeroUsize>,
    /// The maximum number of connections to the K2V API. By default it is derived from the file
    /// descriptor limit, up to a fixed maximum.
    pub connections_max: Option<NonZeroUsize>,
    /// The number of threads that run shard actors. By default the node chooses the number.
    pub shard_workers: Option<NonZeroUsize>,
    /// How long the node keeps serving after a stop signal, so that load balancers have time to
    /// notice that it is stopping.
    pub stop_delay: Duration,
    /// Messages about the configuration to log at startup, such as ignored keys or an unused
    /// storage engine setting.
    pub notices: Vec<String>,
}

/// How many replicas a request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConsistencySetting {
    /// Reads and writes both wait for a majority, so a read sees every acknowledged write.
    Consistent,
    /// Writes wait for a majority, and reads wait for one replica.
    Degraded,
    /// Reads and writes both wait for only one replica.
    Dangerous,
}

/// The settings for connections between nodes: addresses, secrets and timeouts.
#[derive(Clone, Debug)]
pub struct RpcConfig {
    /// The address on which this node listens for other nodes.
    pub bind_addr: ListenAddr,
    /// The host and port that other nodes use to reach this one.
    pub public_addr: Option<String>,
    /// The shared secret that a node must know to connect to the cluster, ideally 64 hex digits.
    pub secret: Option<Secret>,
    /// The previous RPC secret, which is also accepted while the secret is being rotated.
    pub previous_secret: Option<Secret>,
    /// The nodes that this node connects to in order to find the cluster.
    pub bootstrap_peers: Vec<PeerAddr>,
    pub timeouts: LinkTimeouts,
}

/// The settings for creating a new cluster's first layout automatically.
#[derive(Clone, Default, Debug)]
pub struct BootstrapConfig {
    /// The number of nodes that must have connected and offered a role before the first layout is
    /// created. If `None`, an operator must create the first layout.
    pub expect: Option<NonZeroUsize>,
    /// The zone of the role that this node offers for the first layout.
    pub zone: Option<String>,
    /// The capacity in bytes that this node offers for the first layout. The default is the size of
    /// its disk.
    pub capacity_bytes: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct K2vConfig {
    /// The address on which the K2V API listens. Required for running a server.
    pub bind_addr: Option<ListenAddr>,
    /// The region that clients must use in the credential scope of their request signatures.
    pub region: String,
    /// The TLS certificate and key of the K2V API. If `None`, the port serves unencrypted HTTP.
    pub tls: Option<TlsFiles>,
}

/// The public URLs that the admin API reports to applications. The node itself does not use them.
#[derive(Clone, Default, Debug)]
pub struct PublicEndpoints {
    pub k2v_endpoint: Option<String>,
    /// The public URL of this node's admin port, used in links to its console.
    pub admin_endpoint: Option<String>,
    /// The S3 URL of a Garage cluster that runs alongside this cluster.
    pub s3_endpoint: Option<String>,
    /// Whether `s3_endpoint` uses path-style addressing, with the bucket name in the path instead
    /// of the host name.
    pub is_s3_path_style: Option<bool>,
}

/// The paths of a TLS certificate and its private key, both in PEM format.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The file that contains the certificate and its chain.
    pub cert: PathBuf,
    /// The file that contains the certificate's private key.
    pub key: PathBuf,
    /// Whether to accept a key file that other users can read.
    pub is_open_key_allowed: bool,
}

/// The settings of the admin API's network port.
#[derive(Clone, Default, Debug)]
pub struct AdminConfig {
    /// The address on which the admin API listens. If `None`, the API is available only on the Unix
    /// socket.
    pub bind_addr: Option<ListenAddr>,
    /// The bearer token with all permissions.
    pub admin_token: Option<Secret>,
    /// The bearer token that may read `/metrics`.
    pub metrics_token: Option<Secret>,
    /// Whether `/metrics` needs a token even if none is configured here.
    pub metrics_require_token: bool,
    /// The public host names under which browsers may access the admin port without TLS. Each name
    /// is in lower case and has no port.
    pub allowed_hosts: Vec<String>,
    /// The TLS certificate and key of the admin API. If `None`, the port serves unencrypted HTTP.
    pub tls: Option<TlsFiles>,
}

#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Whether a write must be synced to disk before it is acknowledged.
    pub durability: DurabilitySetting,
    /// The maximum size of an LMDB memory map, in bytes.
    pub map_size_bytes: u64,
}

/// The settings for on-disk snapshots, which are taken while the node runs.
#[derive(Clone, Default, Debug)]
pub struct SnapshotConfig {
    /// The directory for snapshots. The default is inside `metadata_dir`.
    pub dir: Option<PathBuf>,
    /// The interval between automatic snapshots; by default none are taken.
    pub interval: Option<Duration>,
}

/// The connection to a Garage cluster whose access keys and buckets are mirrored. The URL is parsed
/// when the node starts.
#[derive(Clone, Default, Debug)]
pub struct GarageConfig {
    /// The URL of Garage's admin API.
    pub url: String,
    /// The bearer token for Garage's admin API.
    pub token: Secret,
}

/// The settings of the continuous backup. The node parses the repository and the recipient when it
/// starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupConfig {
    /// The location of the backups: a directory, or `s3://bucket/prefix`.
    pub repository: String,
    /// The public key that backups are encrypted to.
    pub recipient: Option<String>,
    /// The key that authenticates the backups that are encrypted to `recipient`.
    pub auth_key: Option<Secret>,
    /// Whether backups include the secrets of access keys even if the backups are not encrypted.
    pub has_plaintext_secrets: bool,
    /// The interval between backups.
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

/// Whether a write must be synced to disk before it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DurabilitySetting {
    /// A write is acknowledged after an fsync. One fsync covers a group of writes.
    Strict,
    /// A write is acknowledged without waiting for an fsync. A power failure may lose the most
    /// recent writes, but never corrupts the store.
    Relaxed,
}

#[derive(Clone, Debug)]
pub struct RequestConfig {
    pub value_bytes_max: usize,
    pub body_bytes_max: usize,
    /// The maximum number of concurrent values of one item. A write that would exceed it needs a
    /// causality token.
    pub concurrent_values_max: usize,
    /// The maximum total size in bytes of one item's concurrent values. A write that would exceed
    /// it needs a causality token.
    pub item_bytes_max: usize,
    /// How long a tombstone stays visible to range pollers before it is collected.
    pub tombstone_delay: Duration,
    /// The maximum difference, in either direction, between the date of a request's signature and
    /// the cluster time.
    pub clock_skew_max: Duration,
    /// The duration above which a request is logged as slow.
    pub slow_request: Duration,
    /// Whether logs show partition keys verbatim instead of as hashes.
    pub log_partition_keys: bool,
}

/// The default maximum size of an LMDB memory map (1 TiB). A map only reserves address space, not
/// memory or disk space, so it may be larger than the disk.
pub const MAP_SIZE_BYTES_DEFAULT: u64 = 1 << 40;

const REGION_DEFAULT: &str = "garage";
const RPC_ADDR_DEFAULT: &str = "[::]:3901";
const CLOCK_SKEW_MAX_DEFAULT: Duration = Duration::from_secs(15 * 60);
const BACKUP_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const SLOW_REQUEST_DEFAULT: Duration = Duration::from_secs(1);

impl Config {
    /// Returns the default configuration for a single node in `metadata_dir`. The K2V API and the
    /// admin API have no listen address.
    pub fn single_node(metadata_dir: PathBuf) -> Config {
        Config {
            metadata_dir,
            create_if_missing: true,
            created_marker: None,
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

    /// Returns the path of the Unix socket through which the `troupe` commands reach the running
    /// node.
    pub fn admin_socket(&self) -> PathBuf {
        self.metadata_dir.join("admin.sock")
    }
}

/// The address on which a server listens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListenAddr {
    /// A TCP address as `host:port`, in a form that [`std::net::ToSocketAddrs`] accepts. Port 0
    /// selects a free port.
    Tcp(String),
    /// A Unix socket, written as an absolute path.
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
