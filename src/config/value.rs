//! Parsers for the types of configuration values. Every type can also be written as a string,
//! because environment variables are strings.

use super::config::{ConsistencySetting, DurabilitySetting, ListenAddr};
use super::error::{ConfigError, Origin};
use super::placeholder::is_placeholder;
use super::secret::{Secret, SecretFileError, cleaned};
use bytesize::ByteSize;
use jiff::{Span, SpanRelativeTo};
use std::fmt;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use troupe_base::limits::{LINK_TIMEOUT_MS, REPLICATION_FACTOR_MAX, SHARD_COUNT};
use troupe_transport::PeerAddr;

/// The largest value in bytes that a size limit can be set to. LMDB and postcard use 32-bit
/// lengths, so values and bodies must stay well below 4 GiB.
const LIMIT_BYTES_MAX: u64 = 1 << 30;

/// The maximum configurable number of threads of one kind, which equals the number of shards. Each
/// thread needs a stack and file descriptors, so a larger number would only exhaust system
/// resources.
const THREADS_MAX: usize = SHARD_COUNT;

/// The maximum number of HTTP worker threads, which is the most that actix-server supports.
pub const HTTP_WORKERS_MAX: usize = 512;

/// The largest count that a key can be set to, so that products of counts and sizes fit in 64 bits.
const COUNT_MAX: usize = 1_000_000_000;

/// The duration to which longer settings are shortened, about a century. It is long enough to mean
/// "never", and can be added to any time without an overflow.
const DURATION_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// The maximum value of `backup.interval`. The alarm for a lagging backup relies on this bound.
const BACKUP_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The unparsed value of one configuration key. Each method parses the value as one type, or
/// returns an error that describes the expected format.
pub(super) struct Setting<'s> {
    pub(super) key: &'static str,
    pub(super) value: &'s toml::Value,
    pub(super) origin: &'s Origin,
    pub(super) open_files_are_allowed: bool,
}

type Parsed<T> = Result<T, ConfigError>;

impl Setting<'_> {
    pub(super) fn text(&self) -> Parsed<String> {
        self.or_refuse(
            self.as_text().map(str::to_owned),
            "text in quotes, not empty",
        )
    }

    pub(super) fn path(&self) -> Parsed<PathBuf> {
        self.text().map(PathBuf::from)
    }

    pub(super) fn secret(&self) -> Parsed<Secret> {
        self.text().map(Secret::new)
    }

    /// Parses the value as a path and reads a secret from that file. Fails if the file is empty.
    pub(super) fn secret_file(&self) -> Parsed<Secret> {
        let key = self.key;
        let origin = self.origin.clone();
        let secret =
            Secret::read_file(&self.path()?, self.open_files_are_allowed).map_err(|error| {
                match error {
                    SecretFileError::Unreadable(source) => ConfigError::SecretFile {
                        key,
                        origin,
                        source,
                    },
                    SecretFileError::Open { mode } => {
                        ConfigError::SecretFileOpen { key, origin, mode }
                    }
                }
            })?;
        if is_placeholder(secret.reveal()) {
            let origin = self.origin.clone();
            return Err(ConfigError::Placeholder { key, origin });
        }
        let secret = Some(secret).filter(|secret| !secret.reveal().is_empty());
        self.or_refuse(secret, "the path of a file that is not empty")
    }

    pub(super) fn flag(&self) -> Parsed<bool> {
        let flag = match self.as_text().map(str::trim) {
            Some("true" | "1" | "yes") => Some(true),
            Some("false" | "0" | "no") => Some(false),
            _ => self.value.as_bool(),
        };
        self.or_refuse(flag, "true or false")
    }

    pub(super) fn count(&self) -> Parsed<NonZeroUsize> {
        self.or_refuse(
            self.as_count(COUNT_MAX),
            "a whole number from 1 to a billion",
        )
    }

    pub(super) fn http_workers(&self) -> Parsed<NonZeroUsize> {
        self.or_refuse(
            self.as_count(HTTP_WORKERS_MAX),
            "a whole number from 1 to 512",
        )
    }

    pub(super) fn threads(&self) -> Parsed<NonZeroUsize> {
        self.or_refuse(self.as_count(THREADS_MAX), "a whole number from 1 to 1024")
    }

    pub(super) fn replicas(&self) -> Parsed<NonZeroUsize> {
        self.or_refuse(
            self.as_count(REPLICATION_FACTOR_MAX),
            "a whole number from 1 to 7",
        )
    }

    pub(super) fn seconds(&self) -> Parsed<Duration> {
        self.or_refuse(self.as_duration(Duration::from_secs), "a number of seconds")
    }

    pub(super) fn milliseconds(&self) -> Parsed<Duration> {
        self.or_refuse(
            self.as_duration(Duration::from_millis),
            "a number of milliseconds",
        )
    }

    pub(super) fn link_timeout(&self) -> Parsed<Duration> {
        let time_ms = self
            .as_number()
            .filter(|time_ms| LINK_TIMEOUT_MS.contains(time_ms));
        self.or_refuse(
            time_ms.map(Duration::from_millis),
            "a number of milliseconds from 1000 to 600000",
        )
    }

    pub(super) fn interval(&self) -> Parsed<Duration> {
        let span = self.as_text().and_then(|text| text.parse::<Span>().ok());
        let interval =
            span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
        let interval = interval.and_then(|interval| Duration::try_from(interval).ok());
        let interval = interval.filter(|interval| interval.as_secs() > 0);
        self.or_refuse(
            interval,
            "a time such as \"6h\", \"1h 30m\" or \"1 day\", at least a second",
        )
    }

    pub(super) fn backup_interval(&self) -> Parsed<Duration> {
        let interval = Some(self.interval()?).filter(|interval| *interval <= BACKUP_INTERVAL_MAX);
        self.or_refuse(
            interval,
            "at most a minute; for rarer backups, run `troupe backup create` from a timer",
        )
    }

    pub(super) fn map_size(&self) -> Parsed<u64> {
        self.or_refuse(
            self.as_bytes(),
            "a number of bytes such as 1048576, \"10G\" or \"10GiB\"",
        )
    }

    pub(super) fn capacity(&self) -> Parsed<u64> {
        self.or_refuse(self.as_bytes(), "a number of bytes such as \"100G\"")
    }

    /// Parses a size limit in bytes, which must not exceed `LIMIT_BYTES_MAX`.
    pub(super) fn limit(&self) -> Parsed<usize> {
        let bytes = self.as_bytes().filter(|bytes| *bytes <= LIMIT_BYTES_MAX);
        let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
        self.or_refuse(
            bytes,
            "a number of bytes such as 1048576 or \"1MiB\", at most 1GiB",
        )
    }

    pub(super) fn listen_addr(&self) -> Parsed<ListenAddr> {
        let addr = self.as_text().and_then(|text| text.parse().ok());
        self.or_refuse(
            addr,
            "an address such as \"[::]:3904\", or the absolute path of a Unix socket",
        )
    }

    pub(super) fn host_and_port(&self) -> Parsed<String> {
        let peer = self
            .as_text()
            .and_then(|text| text.parse::<PeerAddr>().ok());
        let addr = peer
            .filter(|peer| peer.node.is_none())
            .map(|peer| peer.addr);
        self.or_refuse(addr, "a host and a port, as \"node1.example:3901\"")
    }

    pub(super) fn peers(&self) -> Parsed<Vec<PeerAddr>> {
        let peers = self.as_list(|peer| peer.parse().ok());
        self.or_refuse(
            peers,
            "a list of \"<node id>@<host>:<port>\" or \"<host>:<port>\"",
        )
    }

    /// Parses a list of host names, converting each name to lower case and removing any port.
    pub(super) fn hosts(&self) -> Parsed<Vec<String>> {
        let names = self.as_list(|host| {
            let (name, port) = host.split_once(':').unwrap_or((host, "0"));
            let is_name = !name.is_empty()
                && name
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
            (is_name && port.parse::<u16>().is_ok())
                .then(|| name.trim_end_matches('.').to_ascii_lowercase())
        });
        self.or_refuse(
            names,
            "a list of host names such as \"node1.example.com\", without wildcards",
        )
    }

    pub(super) fn consistency(&self) -> Parsed<ConsistencySetting> {
        let consistency = match self.as_text() {
            Some("consistent") => Some(ConsistencySetting::Consistent),
            Some("degraded") => Some(ConsistencySetting::Degraded),
            Some("dangerous") => Some(ConsistencySetting::Dangerous),
            _ => None,
        };
        self.or_refuse(consistency, "\"consistent\", \"degraded\" or \"dangerous\"")
    }

    pub(super) fn durability(&self) -> Parsed<DurabilitySetting> {
        let durability = match self.as_text() {
            Some("strict") => Some(DurabilitySetting::Strict),
            Some("relaxed") => Some(DurabilitySetting::Relaxed),
            _ => None,
        };
        self.or_refuse(durability, "\"strict\" or \"relaxed\"")
    }

    /// Parses `replication_mode`, with which Garage before 1.0 specified both the replication
    /// factor and the consistency mode, for example `"3-degraded"`.
    pub(super) fn replication_mode(&self) -> Parsed<(NonZeroUsize, ConsistencySetting)> {
        let number = self.value.as_integer().map(|number| number.to_string());
        let mode = number.as_deref().or(self.as_text()).unwrap_or_default();
        let (replicas, consistency) = match mode.split_once('-') {
            Some((replicas, "degraded")) => (replicas, ConsistencySetting::Degraded),
            Some((replicas, "dangerous")) => (replicas, ConsistencySetting::Dangerous),
            _ => (mode, ConsistencySetting::Consistent),
        };
        let replicas = if replicas == "none" {
            Some(NonZeroUsize::MIN)
        } else {
            replicas.parse().ok()
        };
        let replicas = replicas.filter(|replicas| replicas.get() <= REPLICATION_FACTOR_MAX);
        let expected =
            "\"none\", a number up to 7, or such a number with \"-degraded\" or \"-dangerous\"";
        Ok((self.or_refuse(replicas, expected)?, consistency))
    }

    /// Parses the name of one of Garage's database engines.
    pub(super) fn engine(&self) -> Parsed<&str> {
        let engine = self
            .as_text()
            .filter(|engine| ["lmdb", "sqlite", "fjall", "sled"].contains(engine));
        self.or_refuse(engine, "\"lmdb\"")
    }

    fn or_refuse<T>(&self, parsed: Option<T>, expected: &str) -> Parsed<T> {
        let Setting { key, origin, .. } = *self;
        parsed.ok_or_else(|| ConfigError::Invalid {
            key,
            origin: origin.clone(),
            expected: expected.to_owned(),
        })
    }

    fn as_text(&self) -> Option<&str> {
        self.value
            .as_str()
            .map(cleaned)
            .filter(|text| !text.is_empty())
    }

    /// Parses the value as a TOML array of strings or as a comma-separated string, applying `parse`
    /// to each element. Returns `None` if any element is invalid.
    fn as_list<T>(&self, parse: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
        if let Some(values) = self.value.as_array() {
            return values
                .iter()
                .map(|value| parse(cleaned(value.as_str()?)))
                .collect();
        }
        let texts = cleaned(self.value.as_str()?).split(',').map(str::trim);
        texts.filter(|text| !text.is_empty()).map(parse).collect()
    }

    fn as_number(&self) -> Option<u64> {
        match self.value.as_integer() {
            Some(number) => u64::try_from(number).ok(),
            None => self.as_text()?.trim().parse().ok(),
        }
    }

    fn as_duration(&self, unit: fn(u64) -> Duration) -> Option<Duration> {
        self.as_number()
            .map(|number| unit(number).min(DURATION_MAX))
    }

    fn as_count(&self, max: usize) -> Option<NonZeroUsize> {
        usize::try_from(self.as_number()?)
            .ok()
            .filter(|count| *count <= max)
            .and_then(NonZeroUsize::new)
    }

    /// Parses a size in bytes, given as a number or as a string with a unit. Returns `None` if the
    /// size is invalid or zero.
    fn as_bytes(&self) -> Option<u64> {
        let bytes = match self.as_text() {
            Some(text) => text.parse::<Bytes>().ok()?.0,
            None => self.as_number()?,
        };
        (bytes > 0).then_some(bytes)
    }
}

/// A number of bytes, written as `1500`, `10G` (powers of 1,000) or `10GiB` (powers of 1,024), and
/// shown as `1.5 kB`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Bytes(pub u64);

/// The error for a string that is not a valid size in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a number of bytes such as 1500, \"10G\" (10¹⁰) or \"10GiB\" is expected")]
pub struct NotBytes;

impl FromStr for Bytes {
    type Err = NotBytes;

    fn from_str(text: &str) -> Result<Bytes, NotBytes> {
        let ByteSize(bytes) = text.trim().parse().map_err(|_| NotBytes)?;
        // The parser saturates on overflow.
        if bytes == u64::MAX {
            Err(NotBytes)
        } else {
            Ok(Bytes(bytes))
        }
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ByteSize(self.0).display().si().fmt(f)
    }
}

/// Formats `seconds` for display as whole seconds, minutes, hours or days, rounded down. It uses
/// the largest unit in which the value is at least 2.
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
        for text in [
            "",
            "G",
            "-1",
            "1X",
            "i",
            "1i",
            "20000E",
            "1e400",
            "99999999999999999999999",
            "1.2.3",
            "0x10",
        ] {
            check(text, None);
        }
    }

    #[test]
    fn sizes_are_shown_with_the_largest_unit() {
        for (bytes, expect) in [
            (0, "0 B"),
            (999, "999 B"),
            (1500, "1.5 kB"),
            (1_000_000_000, "1.0 GB"),
            (1 << 60, "1.2 EB"),
        ] {
            assert_eq!(Bytes(bytes).to_string(), expect);
        }
    }
}
