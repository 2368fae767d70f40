//! The table of all configuration keys. For each key it gives the type of the value, the field of
//! [`Config`] that stores the value, and the environment variables that override it.

use super::config::Config;
use super::error::ConfigError;
use super::value::Setting;

/// Defines a supported configuration key. `key!("path", kind => place)` parses the value with the
/// [`Setting`] method `kind`, and stores it in the [`Config`] field `place`.
macro_rules! key {
    ($path:literal, $kind:ident => $($place:tt)+) => {
        supported($path, |config, setting| {
            config.$($place)+ = setting.$kind()?.into();
            Ok(())
        })
    };
}

/// All known configuration keys. Values are stored in this order, so a later key can depend on or
/// override an earlier key.
///
/// A key `x_file` names a file that contains the secret for the key `x`. Setting both `x` and
/// `x_file` is an error.
pub(super) const KEYS: &[ConfigKey] = &[
    key!("allow_world_readable_secrets", flag => allow_world_readable_secrets)
        .or_variable("GARAGE_ALLOW_WORLD_READABLE_SECRETS"),
    key!("metadata_dir", path => metadata_dir),
    key!("replication_factor", replicas => replication_factor),
    key!("consistency_mode", consistency => consistency_mode),
    supported("replication_mode", |config, setting| {
        (config.replication_factor, config.consistency_mode) = setting.replication_mode()?;
        Ok(())
    }),
    supported("db_engine", |config, setting| {
        let engine = setting.engine()?;
        if engine != "lmdb" {
            config.notices.push(format!(
                "db_engine = \"{engine}\" is not used: Troupe keeps everything in LMDB"
            ));
        }
        Ok(())
    }),
    key!("lmdb_map_size", map_size => store.map_size_bytes),
    key!("metadata_snapshots_dir", path => snapshots.dir),
    key!("metadata_auto_snapshot_interval", interval => snapshots.interval),
    key!("rpc_secret", secret => rpc.secret).or_variable("GARAGE_RPC_SECRET"),
    key!("rpc_secret_file", secret_file => rpc.secret).or_variable("GARAGE_RPC_SECRET_FILE"),
    key!("rpc_secret_previous", secret => rpc.previous_secret).needs("rpc_secret"),
    key!("rpc_secret_previous_file", secret_file => rpc.previous_secret).needs("rpc_secret"),
    key!("rpc_bind_addr", listen_addr => rpc.bind_addr),
    key!("rpc_public_addr", host_and_port => rpc.public_addr),
    key!("rpc_ping_timeout_msec", link_timeout => rpc.timeouts.ping),
    key!("rpc_timeout_msec", link_timeout => rpc.timeouts.transfer),
    key!("bootstrap_peers", peers => rpc.bootstrap_peers),
    key!("s3_api.s3_region", text => k2v.region),
    key!("k2v_api.s3_region", text => k2v.region),
    key!("k2v_api.api_bind_addr", listen_addr => k2v.bind_addr),
    key!("k2v_api.public_endpoint", text => public.k2v_endpoint),
    key!("s3_api.public_endpoint", text => public.s3_endpoint),
    key!("s3_api.public_endpoint_path_style", flag => public.is_s3_path_style),
    key!("k2v_api.tls_cert_file", path => k2v.tls.get_or_insert_default().cert)
        .needs("k2v_api.tls_key_file"),
    key!("k2v_api.tls_key_file", path => k2v.tls.get_or_insert_default().key)
        .needs("k2v_api.tls_cert_file"),
    key!("admin.api_bind_addr", listen_addr => admin.bind_addr),
    key!("admin.public_endpoint", text => public.admin_endpoint),
    key!("admin.admin_token", secret => admin.admin_token).or_variable("GARAGE_ADMIN_TOKEN"),
    key!("admin.admin_token_file", secret_file => admin.admin_token)
        .or_variable("GARAGE_ADMIN_TOKEN_FILE"),
    key!("admin.metrics_token", secret => admin.metrics_token).or_variable("GARAGE_METRICS_TOKEN"),
    key!("admin.metrics_token_file", secret_file => admin.metrics_token)
        .or_variable("GARAGE_METRICS_TOKEN_FILE"),
    key!("admin.metrics_require_token", flag => admin.metrics_require_token),
    key!("admin.allowed_hosts", hosts => admin.allowed_hosts),
    key!("admin.tls_cert_file", path => admin.tls.get_or_insert_default().cert)
        .needs("admin.tls_key_file"),
    key!("admin.tls_key_file", path => admin.tls.get_or_insert_default().key)
        .needs("admin.tls_cert_file"),
    key!("backup.repository", text => backup.get_or_insert_default().repository),
    key!("backup.recipient", text => backup.get_or_insert_default().recipient),
    key!("backup.auth_key", secret => backup.get_or_insert_default().auth_key)
        .needs("backup.recipient"),
    key!("backup.auth_key_file", secret_file => backup.get_or_insert_default().auth_key)
        .needs("backup.recipient"),
    key!("backup.plaintext_secrets", flag => backup.get_or_insert_default().has_plaintext_secrets),
    key!("backup.interval", backup_interval => backup.get_or_insert_default().interval),
    key!("garage.follow", text => garage.get_or_insert_default().url).needs("garage.admin_token"),
    key!("garage.admin_token", secret => garage.get_or_insert_default().token),
    key!("garage.admin_token_file", secret_file => garage.get_or_insert_default().token),
    key!("troupe.create_if_missing", flag => create_if_missing),
    key!("troupe.created_marker", path => created_marker),
    key!("troupe.bootstrap_expect", count => bootstrap.expect),
    key!("troupe.zone", text => bootstrap.zone),
    key!("troupe.capacity", capacity => bootstrap.capacity_bytes),
    key!("troupe.durability", durability => store.durability),
    key!("troupe.http_workers", http_workers => http_workers),
    key!("troupe.connections_max", count => connections_max),
    key!("troupe.shard_workers", threads => shard_workers),
    key!("troupe.value_bytes_max", limit => requests.value_bytes_max),
    key!("troupe.body_bytes_max", limit => requests.body_bytes_max),
    key!("troupe.concurrent_values_max", count => requests.concurrent_values_max),
    key!("troupe.item_bytes_max", limit => requests.item_bytes_max),
    key!("troupe.tombstone_delay_seconds", seconds => requests.tombstone_delay),
    key!("troupe.clock_skew_seconds_max", seconds => requests.clock_skew_max),
    key!("troupe.slow_request_ms", milliseconds => requests.slow_request),
    key!("troupe.log_partition_keys", flag => requests.log_partition_keys),
    key!("troupe.stop_delay_seconds", seconds => stop_delay),
    ignored("data_dir"),
    ignored("data_fsync"),
    ignored("metadata_fsync"),
    ignored("disable_scrub"),
    ignored("use_local_tz"),
    ignored("block_size"),
    ignored("block_ram_buffer_max"),
    ignored("block_max_concurrent_reads"),
    ignored("block_max_concurrent_writes_per_request"),
    ignored("compression_level"),
    ignored("allow_punycode"),
    ignored("sled_cache_capacity"),
    ignored("sled_flush_every_ms"),
    ignored("fjall_block_cache_size"),
    ignored("rpc_bind_outgoing"),
    ignored("rpc_public_addr_subnet"),
    ignored("s3_api.api_bind_addr"),
    ignored("s3_api.root_domain"),
    ignored("k2v_api.public_endpoint_path_style"),
    ignored("admin.trace_sink"),
];

/// The sections of Garage's configuration whose keys are all ignored.
pub(super) const IGNORED_SECTIONS: [&str; 3] =
    ["s3_web", "consul_discovery", "kubernetes_discovery"];

/// The `TROUPE_` environment variables that are not configuration keys, but are read by the command
/// line or the logger. They are not reported as unknown.
pub(super) const OTHER_VARIABLES: [&str; 8] = [
    "TROUPE_CONFIG_FILE",
    "TROUPE_LOG",
    "TROUPE_LOG_FORMAT",
    "TROUPE_DEFAULT_BUCKET",
    "TROUPE_DEFAULT_KEY",
    "TROUPE_DEFAULT_KEY_FILE",
    "TROUPE_DEFAULT_ACCESS_KEY",
    "TROUPE_DEFAULT_SECRET_KEY",
];

/// The definition of one configuration key: an entry of [`KEYS`].
pub(super) struct ConfigKey {
    /// The key's full name, as `key` or `section.key`.
    pub(super) path: &'static str,
    /// The function that parses the value and stores it in the configuration.
    ///
    /// `None` if the key is for a Garage feature that Troupe does not have (objects, blocks,
    /// websites, other engines). Such a key is logged once and ignored.
    pub(super) store: Option<StoreValue>,
    /// Another key that must also be set whenever this key is set.
    pub(super) needed: Option<&'static str>,
    garage_variable: Option<&'static str>,
}

type StoreValue = fn(&mut Config, &Setting<'_>) -> Result<(), ConfigError>;

const fn supported(path: &'static str, store: StoreValue) -> ConfigKey {
    ConfigKey {
        store: Some(store),
        ..ignored(path)
    }
}

const fn ignored(path: &'static str) -> ConfigKey {
    ConfigKey {
        path,
        store: None,
        needed: None,
        garage_variable: None,
    }
}

impl ConfigKey {
    /// Adds Garage's environment variable `name` as another way to set the key.
    const fn or_variable(self, name: &'static str) -> ConfigKey {
        ConfigKey {
            garage_variable: Some(name),
            ..self
        }
    }

    const fn needs(self, other: &'static str) -> ConfigKey {
        ConfigKey {
            needed: Some(other),
            ..self
        }
    }

    /// Returns the names of the environment variables that set this key, highest precedence first:
    /// Troupe's variable, then Garage's if there is one.
    ///
    /// Troupe's variable is `TROUPE_` followed by the key's path in upper case, with `__` after the
    /// section. The section name `troupe` is omitted.
    pub(super) fn variables(&self) -> impl Iterator<Item = String> {
        let own = self.path.strip_prefix("troupe.").unwrap_or(self.path);
        let own = format!("TROUPE_{}", own.replace('.', "__").to_uppercase());
        std::iter::once(own).chain(self.garage_variable.map(str::to_owned))
    }
}

pub(super) fn find(path: &str) -> Option<&'static ConfigKey> {
    KEYS.iter().find(|key| key.path == path)
}

/// Returns the `_file` variant of the key `path`, which reads the same secret from a file. Returns
/// `None` if `path` is not a secret.
pub(super) fn file_form(path: &str) -> Option<&'static str> {
    find(&format!("{path}_file")).map(|key| key.path)
}

/// Returns whether `name` is the section of at least one known key.
pub(super) fn is_section(name: &str) -> bool {
    sections().any(|section| section == name)
}

fn sections() -> impl Iterator<Item = &'static str> {
    KEYS.iter()
        .filter_map(|key| Some(key.path.split_once('.')?.0))
}

/// Returns the known key or section that is most similar to `path`, for a "did you mean" hint.
/// Returns `None` if no candidate is similar enough.
///
/// Keys from all sections are candidates, so that a key written in the wrong section is also found.
pub(super) fn nearest(path: &str) -> Option<&'static str> {
    let closeness = |candidate: &str| {
        let last = |path: &str| path.rsplit('.').next().unwrap_or_default().to_owned();
        let by_path = strsim::damerau_levenshtein(path, candidate);
        // The right key in the wrong section counts as one edit.
        let by_name = strsim::damerau_levenshtein(&last(path), &last(candidate)) + 1;
        by_path.min(by_name)
    };
    let known = KEYS
        .iter()
        .map(|key| key.path)
        .chain(sections())
        .chain(IGNORED_SECTIONS);
    let (distance, candidate) = known.map(|known| (closeness(known), known)).min()?;
    (distance <= 2.max(path.len() / 4)).then_some(candidate)
}

/// Returns all environment variables that Troupe reads to configure a node.
pub(super) fn variables() -> impl Iterator<Item = String> {
    let of_keys = KEYS.iter().flat_map(ConfigKey::variables);
    of_keys.chain(OTHER_VARIABLES.map(str::to_owned))
}

/// Returns the known variable for which the unknown variable `name` is probably a mistake: a typo,
/// or a key without its section.
pub(super) fn nearest_variable(name: &str) -> Option<String> {
    let own = name.strip_prefix("TROUPE_");
    // Garage and its tools have further variables, so only a single edit counts as a typo there.
    let edits_max = own.map_or(1, |own| (own.len() / 3).min(3));
    let edits = |known: &str| match known.split_once("__") {
        Some((_, key)) if Some(key) == own => 1,
        _ => strsim::damerau_levenshtein(known, name),
    };
    let (edits, nearest) = variables().map(|known| (edits(&known), known)).min()?;
    (edits <= edits_max).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_is_listed_twice_and_no_two_share_a_variable() {
        let mut paths: Vec<_> = KEYS.iter().map(|key| key.path).collect();
        let mut variables: Vec<_> = KEYS.iter().flat_map(ConfigKey::variables).collect();
        let path_count = paths.len();
        let variable_count = variables.len();
        paths.sort_unstable();
        paths.dedup();
        variables.sort_unstable();
        variables.dedup();
        assert_eq!((paths.len(), variables.len()), (path_count, variable_count));
    }

    #[test]
    fn a_key_needs_only_a_key_that_exists() {
        for needed in KEYS.iter().filter_map(|key| key.needed) {
            assert!(find(needed).is_some(), "{needed}");
        }
    }

    #[test]
    fn the_nearest_key_is_the_one_that_was_meant_or_none() {
        assert_eq!(nearest("replication_facto"), Some("replication_factor"));
        assert_eq!(nearest("k2v"), None);
        assert_eq!(nearest("k2v_apii"), Some("k2v_api"));
        assert_eq!(nearest("completely_unrelated"), None);
    }
}
