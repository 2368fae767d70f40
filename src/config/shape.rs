//! The shape of the configuration: every supported key, its type and its valid values.

use super::config::{ConsistencySetting, DurabilitySetting, ListenAddr};
use super::settings::Secret;
use bytesize::ByteSize;
use jiff::{Span, SpanRelativeTo};
use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny};
use std::fmt;
use std::num::NonZeroUsize;
use std::str::FromStr;
use std::time::Duration;
use troupe_base::limits::{REPLICATION_FACTOR_MAX, SHARD_COUNT};
use troupe_transport::PeerAddr;

#[derive(Debug, Deserialize)]
pub(super) struct Shape {
    pub(super) metadata_dir: Option<Text>,
    pub(super) replication_factor: Option<Factor>,
    pub(super) replication_mode: Option<ReplicationMode>,
    pub(super) consistency_mode: Option<ConsistencySetting>,
    pub(super) db_engine: Option<Engine>,
    pub(super) lmdb_map_size: Option<MapSize>,
    pub(super) metadata_snapshots_dir: Option<Text>,
    pub(super) metadata_auto_snapshot_interval: Option<Interval>,
    pub(super) rpc_secret: Option<Secret>,
    pub(super) rpc_secret_file: Option<Text>,
    pub(super) rpc_secret_previous: Option<Secret>,
    pub(super) rpc_secret_previous_file: Option<Text>,
    pub(super) rpc_bind_addr: Option<ListenAddr>,
    pub(super) rpc_public_addr: Option<HostAndPort>,
    #[serde(default)]
    pub(super) bootstrap_peers: PeerList,
    #[serde(default)]
    pub(super) allow_world_readable_secrets: Flag,
    #[serde(default)]
    pub(super) s3_api: S3Api,
    #[serde(default)]
    pub(super) k2v_api: K2vApi,
    #[serde(default)]
    pub(super) admin: AdminApi,
    #[serde(default)]
    pub(super) backup: BackupSection,
    #[serde(default)]
    pub(super) garage: GarageSection,
    #[serde(default)]
    pub(super) troupe: TroupeSection,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct BackupSection {
    pub(super) repository: Option<Text>,
    pub(super) recipient: Option<Text>,
    pub(super) plain_secrets: Flag,
    pub(super) interval: Option<Interval>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct GarageSection {
    pub(super) follow: Option<Text>,
    pub(super) admin_token: Option<Secret>,
    pub(super) admin_token_file: Option<Text>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct S3Api {
    pub(super) s3_region: Option<Text>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct K2vApi {
    pub(super) api_bind_addr: Option<ListenAddr>,
    pub(super) s3_region: Option<Text>,
    pub(super) tls_cert_file: Option<Text>,
    pub(super) tls_key_file: Option<Text>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AdminApi {
    pub(super) api_bind_addr: Option<ListenAddr>,
    pub(super) admin_token: Option<Secret>,
    pub(super) admin_token_file: Option<Text>,
    pub(super) metrics_token: Option<Secret>,
    pub(super) metrics_token_file: Option<Text>,
    pub(super) metrics_require_token: Flag,
    pub(super) allowed_hosts: HostList,
    pub(super) tls_cert_file: Option<Text>,
    pub(super) tls_key_file: Option<Text>,
}

/// Troupe's own section.
#[derive(Debug, Default, Deserialize)]
pub(super) struct TroupeSection {
    pub(super) bootstrap_expect: Option<Count>,
    pub(super) zone: Option<Text>,
    pub(super) capacity: Option<CapacityBytes>,
    pub(super) durability: Option<DurabilitySetting>,
    pub(super) http_workers: Option<ThreadCount>,
    pub(super) connections_max: Option<Count>,
    pub(super) shard_workers: Option<ThreadCount>,
    pub(super) value_bytes_max: Option<Limit>,
    pub(super) body_bytes_max: Option<Limit>,
    pub(super) item_bytes_max: Option<Limit>,
    pub(super) concurrent_values_max: Option<Count>,
    pub(super) tombstone_delay_seconds: Option<Seconds>,
    pub(super) clock_window_seconds: Option<Seconds>,
    pub(super) slow_request_ms: Option<Milliseconds>,
    pub(super) log_partition_keys: Option<Flag>,
    pub(super) stop_delay_seconds: Option<Seconds>,
}

/// A number of replicas.
#[derive(Debug)]
pub(super) struct Factor(pub(super) NonZeroUsize);

/// Garage's spelling, before 1.0, of factor and consistency in one.
#[derive(Debug)]
pub(super) struct ReplicationMode(pub(super) NonZeroUsize, pub(super) ConsistencySetting);

/// The requested database engine. Troupe always uses LMDB.
#[derive(Debug)]
pub(super) enum Engine {
    Lmdb,
    Other(String),
}

/// Text that is not empty.
#[derive(Debug)]
pub(super) struct Text(pub(super) String);

/// Where a node is reached.
#[derive(Debug)]
pub(super) struct HostAndPort(pub(super) String);

/// Where other nodes are. In the environment they are separated by commas.
#[derive(Debug, Default)]
pub(super) struct PeerList(pub(super) Vec<PeerAddr>);

/// Host names in lower case. A port is dropped.
#[derive(Debug, Default)]
pub(super) struct HostList(pub(super) Vec<String>);

#[derive(Debug, Default)]
pub(super) struct Flag(pub(super) bool);

/// A number of threads.
#[derive(Debug)]
pub(super) struct ThreadCount(pub(super) NonZeroUsize);

/// A number of connections or values.
#[derive(Debug)]
pub(super) struct Count(pub(super) NonZeroUsize);

/// Bytes that a map may grow to.
#[derive(Debug)]
pub(super) struct MapSize(pub(super) u64);

/// A node's capacity in bytes.
#[derive(Debug)]
pub(super) struct CapacityBytes(pub(super) u64);

/// A size limit on requests, in bytes.
#[derive(Debug)]
pub(super) struct Limit(pub(super) usize);

#[derive(Debug)]
pub(super) struct Seconds(pub(super) Duration);

#[derive(Debug)]
pub(super) struct Milliseconds(pub(super) Duration);

/// An interval of at least a second.
#[derive(Debug)]
pub(super) struct Interval(pub(super) Duration);

/// The largest size limit. LMDB and postcard use 32-bit lengths, so values and bodies must stay well below that.
const LIMIT_BYTES_MAX: u64 = 1 << 30;

/// The most threads of one kind: one per shard. Each needs a stack and file descriptors, and the system would
/// run out of those first.
const THREADS_MAX: usize = SHARD_COUNT;

/// An untyped value. Environment variables are text, which can represent every type.
#[derive(Deserialize)]
#[serde(untagged)]
enum Raw {
    Flag(bool),
    Number(i64),
    Text(String),
    List(Vec<String>),
    Other(IgnoredAny),
}

impl Raw {
    fn text(self) -> Option<String> {
        match self {
            Raw::Text(text) if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    fn list(self) -> Option<Vec<String>> {
        match self {
            Raw::List(texts) => Some(texts),
            Raw::Text(text) => Some(
                text.split(',').map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned).collect(),
            ),
            _ => None,
        }
    }

    fn number(self) -> Option<u64> {
        match self {
            Raw::Number(number) => u64::try_from(number).ok(),
            Raw::Text(text) => text.trim().parse().ok(),
            _ => None,
        }
    }

    fn count(self) -> Option<NonZeroUsize> {
        usize::try_from(self.number()?).ok().and_then(NonZeroUsize::new)
    }

    fn bytes(self) -> Option<u64> {
        match self {
            Raw::Text(text) => text.parse::<Bytes>().ok().map(|bytes| bytes.0),
            other => other.number(),
        }
    }
}

/// Defines how a type of the shape is parsed, and the description of its valid values.
macro_rules! taken {
    ($type:ty, $expected:literal, $meaning:expr) => {
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$type, D::Error> {
                let meaning: fn(Raw) -> Option<$type> = $meaning;
                meaning(Raw::deserialize(deserializer)?).ok_or_else(|| D::Error::custom($expected))
            }
        }
    };
}

taken!(Text, "text in quotes, not empty", |raw| raw.text().map(Text));
taken!(Secret, "text in quotes, not empty", |raw| raw.text().map(Secret::new));
taken!(ListenAddr, "an address such as \"[::]:3904\", or the absolute path of a Unix socket", |raw| {
    raw.text()?.parse().ok()
});
taken!(HostAndPort, "a host and a port, as \"node1.example:3901\"", |raw| {
    let peer: PeerAddr = raw.text()?.parse().ok()?;
    peer.node.is_none().then_some(HostAndPort(peer.addr))
});
taken!(PeerList, "a list of \"<node id>@<host>:<port>\" or \"<host>:<port>\"", |raw| {
    let peers: Result<Vec<PeerAddr>, _> = raw.list()?.iter().map(|peer| peer.parse()).collect();
    peers.ok().map(PeerList)
});
taken!(HostList, "a list of host names such as \"node1.example.com\", without wildcards", |raw| {
    let name_of = |host: &String| {
        let (name, port) = host.split_once(':').unwrap_or((host, "0"));
        let is_name =
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        (is_name && port.parse::<u16>().is_ok()).then(|| name.trim_end_matches('.').to_ascii_lowercase())
    };
    raw.list()?.iter().map(name_of).collect::<Option<_>>().map(HostList)
});
taken!(Flag, "true or false", |raw| match raw {
    Raw::Flag(flag) => Some(Flag(flag)),
    Raw::Text(text) => match text.trim() {
        "true" | "1" | "yes" => Some(Flag(true)),
        "false" | "0" | "no" => Some(Flag(false)),
        _ => None,
    },
    _ => None,
});
taken!(Count, "a whole number above 0", |raw| raw.count().map(Count));
taken!(ThreadCount, "a whole number from 1 to 1024", |raw| {
    raw.count().filter(|count| count.get() <= THREADS_MAX).map(ThreadCount)
});
taken!(Seconds, "a number of seconds", |raw| raw.number().map(|s| Seconds(Duration::from_secs(s))));
taken!(Milliseconds, "a number of milliseconds", |raw| {
    raw.number().map(|ms| Milliseconds(Duration::from_millis(ms)))
});
taken!(Interval, "a time such as \"6h\", \"1h 30m\" or \"1 day\", at least a second", |raw| {
    let span: Span = raw.text()?.parse().ok()?;
    let interval = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Duration::try_from(interval).ok().filter(|interval| interval.as_secs() > 0).map(Interval)
});
taken!(MapSize, "a number of bytes such as 1048576, \"10G\" or \"10GiB\"", |raw| {
    raw.bytes().filter(|bytes| *bytes > 0).map(MapSize)
});
taken!(CapacityBytes, "a number of bytes such as \"100G\"", |raw| {
    raw.bytes().filter(|bytes| *bytes > 0).map(CapacityBytes)
});
taken!(Limit, "a number of bytes such as 1048576 or \"1MiB\", at most 1GiB", |raw| {
    let bytes = raw.bytes().filter(|bytes| (1..=LIMIT_BYTES_MAX).contains(bytes))?;
    usize::try_from(bytes).ok().map(Limit)
});
taken!(Factor, "a whole number from 1 to 7", |raw| factor(raw.count()?).map(Factor));
taken!(
    ReplicationMode,
    "\"none\", a number up to 7, or such a number with \"-degraded\" or \"-dangerous\"",
    |raw| {
        let mode = if let Raw::Number(number) = raw { number.to_string() } else { raw.text()? };
        let (replicas, consistency) = match mode.split_once('-') {
            None => (mode.as_str(), ConsistencySetting::Consistent),
            Some((replicas, "degraded")) => (replicas, ConsistencySetting::Degraded),
            Some((replicas, "dangerous")) => (replicas, ConsistencySetting::Dangerous),
            Some(_) => return None,
        };
        let replicas = if replicas == "none" { NonZeroUsize::MIN } else { replicas.parse().ok()? };
        Some(ReplicationMode(factor(replicas)?, consistency))
    }
);
taken!(
    ConsistencySetting,
    "\"consistent\", \"degraded\" or \"dangerous\"",
    |raw| match raw.text()?.as_str() {
        "consistent" => Some(ConsistencySetting::Consistent),
        "degraded" => Some(ConsistencySetting::Degraded),
        "dangerous" => Some(ConsistencySetting::Dangerous),
        _ => None,
    }
);
taken!(DurabilitySetting, "\"commit\" or \"relaxed\"", |raw| match raw.text()?.as_str() {
    "commit" => Some(DurabilitySetting::Commit),
    "relaxed" => Some(DurabilitySetting::Relaxed),
    _ => None,
});
taken!(Engine, "\"lmdb\"", |raw| match raw.text()? {
    engine if engine == "lmdb" => Some(Engine::Lmdb),
    engine if ["sqlite", "fjall", "sled"].contains(&engine.as_str()) => Some(Engine::Other(engine)),
    _ => None,
});

fn factor(replicas: NonZeroUsize) -> Option<NonZeroUsize> {
    (replicas.get() <= REPLICATION_FACTOR_MAX).then_some(replicas)
}

/// A number of bytes, written as `1500`, `10G` (powers of 1,000) or `10GiB` (powers of 1,024), and shown as `1.5 kB`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Bytes(pub u64);

/// Text that is not a number of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a number of bytes such as 1500, \"10G\" (10¹⁰) or \"10GiB\" is expected")]
pub struct NotBytes;

impl FromStr for Bytes {
    type Err = NotBytes;

    fn from_str(text: &str) -> Result<Bytes, NotBytes> {
        let ByteSize(bytes) = text.trim().parse().map_err(|_| NotBytes)?;
        // The parser saturates on overflow.
        if bytes == u64::MAX { Err(NotBytes) } else { Ok(Bytes(bytes)) }
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ByteSize(self.0).display().si().fmt(f)
    }
}

/// A duration in its largest unit.
pub fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expect: Option<u64>) {
        assert_eq!(text.parse::<Bytes>().ok(), expect.map(Bytes), "{text}");
    }

    #[test]
    fn sizes_are_read_in_powers_of_1000_or_1024() {
        check("0", Some(0));
        check("1500", Some(1500));
        check("1k", Some(1000));
        check("1G", Some(1_000_000_000));
        check("1GB", Some(1_000_000_000));
        check("1 GiB", Some(1 << 30));
        check("1T", Some(1_000_000_000_000));
        check("1.5T", Some(1_500_000_000_000));
        check("10EB", Some(10_000_000_000_000_000_000));
    }

    #[test]
    fn invalid_and_overflowing_sizes_are_refused() {
        for text in
            ["", "G", "-1", "1X", "i", "1i", "20000E", "1e400", "99999999999999999999999", "1.2.3", "0x10"]
        {
            check(text, None);
        }
    }

    #[test]
    fn sizes_are_shown_with_the_largest_unit() {
        for (bytes, expect) in
            [(0, "0 B"), (999, "999 B"), (1500, "1.5 kB"), (1_000_000_000, "1.0 GB"), (1 << 60, "1.2 EB")]
        {
            assert_eq!(Bytes(bytes).to_string(), expect);
        }
    }
}
