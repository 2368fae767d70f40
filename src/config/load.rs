//! Builds a [`Config`] from the parsed shape: applies defaults, converts old spellings and checks for conflicts.

use super::config::{
    AdminConfig, BackupConfig, BootstrapConfig, Config, ConsistencySetting, GarageConfig, K2vConfig,
    ListenAddr, RequestConfig, RpcConfig, SnapshotConfig, StoreConfig, TlsFiles,
};
use super::error::ConfigError;
use super::keys;
use super::settings::{Secret, Settings, open_config_notice, read_secret_file};
use super::shape::{
    AdminApi, BackupSection, Count, Engine, GarageSection, Limit, Shape, Text, TroupeSection,
};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::num::NonZeroUsize;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use troupe_base::limits::ROW_BYTES_MAX;
use troupe_causality::Item;

/// The default paths of the configuration file, in order.
pub const DEFAULT_FILES: [&str; 2] = ["/etc/troupe.toml", "/etc/garage.toml"];

const BACKUP_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);

/// The alarm for a late backup relies on it.
const BACKUP_INTERVAL_MAX: Duration = Duration::from_secs(60);

impl Config {
    /// Reads `file`, or else the first of [`DEFAULT_FILES`] that exists, under this process's environment.
    ///
    /// # Errors
    /// [`ConfigError`] names the key, the file, the line, and what to do.
    pub fn load(file: Option<&Path>) -> Result<Config, ConfigError> {
        let chosen = match file {
            Some(file) => file.to_owned(),
            None => find_default_file()?,
        };
        let (text, mode) =
            read_with_mode(&chosen).map_err(|source| ConfigError::Read { path: chosen.clone(), source })?;
        let settings = Settings::read(&chosen, &text, &environment())?;
        config_of(&settings, Some(mode))
    }

    /// Builds a configuration from a file's `text` and `environment`. `file` is used only in messages.
    ///
    /// # Errors
    /// [`ConfigError`] names the key, the file, the line, and what to do.
    pub fn parse(
        file: &Path,
        text: &str,
        environment: &BTreeMap<String, String>,
    ) -> Result<Config, ConfigError> {
        config_of(&Settings::read(file, text, environment)?, None)
    }
}

/// The environment variables of this process that are valid UTF-8.
pub fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

fn read_with_mode(path: &Path) -> io::Result<(String, u32)> {
    let mut file = File::open(path)?;
    let mode = file.metadata()?.permissions().mode() & 0o7777;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    Ok((text, mode))
}

fn find_default_file() -> Result<PathBuf, ConfigError> {
    DEFAULT_FILES
        .iter()
        .map(PathBuf::from)
        .find(|file| file.exists())
        .ok_or_else(|| ConfigError::Missing { searched: PathBuf::from(DEFAULT_FILES[0]) })
}

/// `mode`: the permission bits of the file, if it was read from one.
fn config_of(settings: &Settings, mode: Option<u32>) -> Result<Config, ConfigError> {
    let shape: Shape = settings.read_as()?;
    let (replication_factor, consistency_mode) = replication(settings, &shape)?;
    let metadata_dir = shape.metadata_dir.ok_or_else(|| absent(settings, "metadata_dir"))?;
    let default = Config::single_node(PathBuf::from(metadata_dir.0));
    let open_files_are_allowed = shape.allow_world_readable_secrets.0;
    let secret = |key, inline, file_key, file: Option<Text>| {
        secret(settings, (key, inline), (file_key, file), open_files_are_allowed)
    };
    let rpc_secret = secret("rpc_secret", shape.rpc_secret, "rpc_secret_file", shape.rpc_secret_file)?;
    let mut notices = notices(settings, rpc_secret.as_ref(), shape.db_engine);
    let inline = shape.rpc_secret_previous;
    let file = shape.rpc_secret_previous_file;
    let previous = secret("rpc_secret_previous", inline, "rpc_secret_previous_file", file)?;
    if let Some((key, _)) = previous {
        notices.push(rotation_notice(settings, key, rpc_secret.is_some())?);
    }
    if rpc_secret.is_none() && !shape.bootstrap_peers.0.is_empty() {
        notices.push(
            "`bootstrap_peers` has no effect without `rpc_secret`: give all nodes the same one".to_owned(),
        );
    }
    if !open_files_are_allowed {
        notices.extend(mode.and_then(|mode| open_config_notice(settings, mode)));
    }
    let rpc = RpcConfig {
        bind_addr: shape.rpc_bind_addr.unwrap_or(default.rpc.bind_addr),
        public_addr: shape.rpc_public_addr.map(|addr| addr.0),
        secret: rpc_secret.map(|(_, secret)| secret),
        previous_secret: previous.map(|(_, secret)| secret),
        bootstrap_peers: shape.bootstrap_peers.0,
    };
    let region = shape.k2v_api.s3_region.or(shape.s3_api.s3_region);
    let files = (shape.k2v_api.tls_cert_file, shape.k2v_api.tls_key_file);
    let keys = ["k2v_api.tls_cert_file", "k2v_api.tls_key_file"];
    let k2v = K2vConfig {
        tls: tls(settings, keys, files, shape.k2v_api.api_bind_addr.as_ref(), open_files_are_allowed)?,
        bind_addr: shape.k2v_api.api_bind_addr,
        region: region.map_or(default.k2v.region, |region| region.0),
    };
    let admin = admin(settings, shape.admin, open_files_are_allowed, &mut notices)?;
    let GarageSection { follow, admin_token, admin_token_file } = shape.garage;
    let garage_token =
        secret("garage.admin_token", admin_token, "garage.admin_token_file", admin_token_file)?;
    let own = shape.troupe;
    Ok(Config {
        metadata_dir: default.metadata_dir,
        replication_factor,
        consistency_mode,
        allow_world_readable_secrets: open_files_are_allowed,
        rpc,
        bootstrap: BootstrapConfig {
            expect: own.bootstrap_expect.as_ref().map(|count| count.0),
            zone: own.zone.as_ref().map(|zone| zone.0.clone()),
            capacity_bytes: own.capacity.as_ref().map(|capacity| capacity.0),
        },
        k2v,
        admin,
        requests: requests(settings, &own, &default.requests)?,
        store: StoreConfig {
            durability: own.durability.unwrap_or(default.store.durability),
            map_size_bytes: shape.lmdb_map_size.map_or(default.store.map_size_bytes, |size| size.0),
        },
        snapshots: SnapshotConfig {
            dir: shape.metadata_snapshots_dir.map(|dir| dir.0.into()),
            interval: shape.metadata_auto_snapshot_interval.map(|interval| interval.0),
        },
        backup: backup(settings, shape.backup, &mut notices)?,
        garage: garage(settings, follow, garage_token.map(|(_, token)| token), &mut notices)?,
        http_workers: own.http_workers.map(|count| count.0),
        connections_max: own.connections_max.map(|count| count.0),
        shard_workers: own.shard_workers.map(|count| count.0),
        stop_delay: own.stop_delay_seconds.map_or(default.stop_delay, |delay| delay.0),
        notices,
    })
}

fn admin(
    settings: &Settings,
    section: AdminApi,
    open_files_are_allowed: bool,
    notices: &mut Vec<String>,
) -> Result<AdminConfig, ConfigError> {
    let mut token = |inline, file| {
        let Some((key, token)) = secret(settings, inline, file, open_files_are_allowed)? else {
            return Ok(None);
        };
        if token.is_short() {
            notices.push(format!(
                "the token of `{key}` is short enough to be guessed: `openssl rand -hex 32` prints a good one"
            ));
        }
        Ok::<_, ConfigError>(Some(token))
    };
    let files = (section.tls_cert_file, section.tls_key_file);
    let keys = ["admin.tls_cert_file", "admin.tls_key_file"];
    Ok(AdminConfig {
        admin_token: token(
            ("admin.admin_token", section.admin_token),
            ("admin.admin_token_file", section.admin_token_file),
        )?,
        metrics_token: token(
            ("admin.metrics_token", section.metrics_token),
            ("admin.metrics_token_file", section.metrics_token_file),
        )?,
        tls: tls(settings, keys, files, section.api_bind_addr.as_ref(), open_files_are_allowed)?,
        bind_addr: section.api_bind_addr,
        metrics_require_token: section.metrics_require_token.0,
        allowed_hosts: section.allowed_hosts.0,
    })
}

fn backup(
    settings: &Settings,
    section: BackupSection,
    notices: &mut Vec<String>,
) -> Result<Option<BackupConfig>, ConfigError> {
    let BackupSection { repository, recipient, plain_secrets, interval } = section;
    let Some(Text(repository)) = repository else {
        if recipient.is_some() || plain_secrets.0 || interval.is_some() {
            notices.push("this node takes no backups, because `backup.repository` is not set".to_owned());
        }
        return Ok(None);
    };
    let interval = interval.map_or(BACKUP_INTERVAL_DEFAULT, |interval| interval.0);
    if interval > BACKUP_INTERVAL_MAX {
        return Err(settings.refuse(
            "backup.interval",
            "at most a minute; for rarer backups, run `troupe backup create` from a timer",
        ));
    }
    if recipient.is_none() && !plain_secrets.0 {
        notices.push(
            "backups are not encrypted, and so lack the secrets of access keys: set `backup.recipient`"
                .to_owned(),
        );
    }
    Ok(Some(BackupConfig {
        repository,
        recipient: recipient.map(|text| text.0),
        has_plain_secrets: plain_secrets.0,
        interval,
    }))
}

fn garage(
    settings: &Settings,
    url: Option<Text>,
    token: Option<Secret>,
    notices: &mut Vec<String>,
) -> Result<Option<GarageConfig>, ConfigError> {
    match (url, token) {
        (Some(Text(url)), Some(token)) => Ok(Some(GarageConfig { url, token })),
        (Some(_), None) => {
            Err(settings.refuse("garage.follow", "set together with `garage.admin_token` or its file"))
        }
        (None, token) => {
            let notice = "this node does not follow Garage, because `garage.follow` is not set";
            notices.extend(token.map(|_| notice.to_owned()));
            Ok(None)
        }
    }
}

/// The reminder that a rotation of `rpc_secret` is not finished.
fn rotation_notice(settings: &Settings, key: &'static str, has_secret: bool) -> Result<String, ConfigError> {
    if !has_secret {
        return Err(settings.refuse(key, "set together with `rpc_secret`"));
    }
    Ok(format!("`{key}` still admits nodes: remove it once every node runs with the new `rpc_secret`"))
}

fn absent(settings: &Settings, key: &'static str) -> ConfigError {
    let variable = keys::find(key).and_then(|key| key.variables().next()).unwrap_or_default();
    ConfigError::Absent { key, path: settings.file.clone(), variable }
}

/// `replication_factor` and `consistency_mode`, or what Garage had before 1.0: `replication_mode` for both.
fn replication(
    settings: &Settings,
    shape: &Shape,
) -> Result<(NonZeroUsize, ConsistencySetting), ConfigError> {
    match (&shape.replication_factor, &shape.replication_mode) {
        (Some(_), Some(_)) => Err(twice(settings, "replication_factor", "replication_mode")),
        (None, Some(mode)) => Ok((mode.0, mode.1)),
        (Some(factor), None) => {
            Ok((factor.0, shape.consistency_mode.unwrap_or(ConsistencySetting::Consistent)))
        }
        (None, None) => Err(absent(settings, "replication_factor")),
    }
}

fn twice(settings: &Settings, first: &'static str, second: &'static str) -> ConfigError {
    let origin = |key| settings.origin(key);
    ConfigError::Twice { first, first_origin: origin(first), second, second_origin: origin(second) }
}

fn requests(
    settings: &Settings,
    own: &TroupeSection,
    default: &RequestConfig,
) -> Result<RequestConfig, ConfigError> {
    let bytes = |limit: &Option<Limit>, default| limit.as_ref().map_or(default, |limit| limit.0);
    let count = |count: &Option<Count>, default| count.as_ref().map_or(default, |count| count.0.get());
    let requests = RequestConfig {
        value_bytes_max: bytes(&own.value_bytes_max, default.value_bytes_max),
        body_bytes_max: bytes(&own.body_bytes_max, default.body_bytes_max),
        item_bytes_max: bytes(&own.item_bytes_max, default.item_bytes_max),
        concurrent_values_max: count(&own.concurrent_values_max, default.concurrent_values_max),
        tombstone_delay: own
            .tombstone_delay_seconds
            .as_ref()
            .map_or(default.tombstone_delay, |delay| delay.0),
        clock_window: own.clock_window_seconds.as_ref().map_or(default.clock_window, |window| window.0),
        slow_request: own.slow_request_ms.as_ref().map_or(default.slow_request, |slow| slow.0),
        log_partition_keys: own.log_partition_keys.as_ref().map_or(default.log_partition_keys, |flag| flag.0),
    };
    // A single value is accepted even if it exceeds the item limit.
    let bytes = requests.value_bytes_max.max(requests.item_bytes_max) as u64;
    let bytes = Item::encoded_bytes_max(requests.concurrent_values_max as u64, bytes);
    if bytes > ROW_BYTES_MAX {
        let origin = settings.origin("troupe.concurrent_values_max");
        return Err(ConfigError::ItemTooLong { origin, bytes, bytes_max: ROW_BYTES_MAX });
    }
    Ok(requests)
}

fn notices(
    settings: &Settings,
    rpc_secret: Option<&(&'static str, Secret)>,
    engine: Option<Engine>,
) -> Vec<String> {
    let mut notices = settings.notices();
    if let Some((key, secret)) = rpc_secret
        && hex::decode(secret.reveal()).map_or(true, |bytes| bytes.len() != 32)
    {
        notices.push(format!(
            "`{key}` is not 64 hex digits: it is used as it is, but a guessable secret does not protect the cluster; \
             `openssl rand -hex 32` prints a good one"
        ));
    }
    if let Some(Engine::Other(engine)) = engine {
        notices.push(format!("db_engine = \"{engine}\" is not used: Troupe keeps everything in LMDB"));
    }
    notices
}

/// The TLS files of a listener. Both or neither must be set, and only for a TCP port.
fn tls(
    settings: &Settings,
    [cert_key, key_key]: [&'static str; 2],
    files: (Option<Text>, Option<Text>),
    addr: Option<&ListenAddr>,
    is_open_key_allowed: bool,
) -> Result<Option<TlsFiles>, ConfigError> {
    let (Text(cert), Text(key)) = match files {
        (None, None) => return Ok(None),
        (Some(cert), Some(key)) => (cert, key),
        (Some(_), None) => return Err(settings.refuse(cert_key, &format!("set together with `{key_key}`"))),
        (None, Some(_)) => return Err(settings.refuse(key_key, &format!("set together with `{cert_key}`"))),
    };
    if matches!(addr, Some(ListenAddr::Unix(_))) {
        return Err(settings.refuse(cert_key, "left out where `api_bind_addr` is a Unix socket"));
    }
    Ok(Some(TlsFiles { cert: cert.into(), key: key.into(), is_open_key_allowed }))
}

/// A secret, given inline or as a file, and the key that set it.
fn secret(
    settings: &Settings,
    (key, inline): (&'static str, Option<Secret>),
    (file_key, file): (&'static str, Option<Text>),
    open_files_are_allowed: bool,
) -> Result<Option<(&'static str, Secret)>, ConfigError> {
    match (inline, file) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(twice(settings, key, file_key)),
        (Some(secret), None) => Ok(Some((key, secret))),
        (None, Some(Text(path))) => {
            let origin = settings.origin(file_key);
            let secret = read_secret_file(file_key, &origin, &PathBuf::from(path), open_files_are_allowed)?;
            if secret.reveal().is_empty() {
                return Err(settings.refuse(file_key, "the path of a file that is not empty"));
            }
            Ok(Some((file_key, secret)))
        }
    }
}
