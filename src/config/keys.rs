//! All configuration keys: whether Troupe supports each, and its environment variables. The types of the supported keys
//! are in `shape.rs`.

/// `TROUPE_` variables that the command line and the logger read.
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

/// Whether Troupe supports a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Support {
    Supported,
    /// The key configures a feature that Troupe does not have (objects, blocks, websites, other engines). It is logged
    /// once and ignored.
    Ignored,
}

#[derive(Debug)]
pub(super) struct ConfigKey {
    /// `key` or `section.key`.
    pub(super) path: &'static str,
    pub(super) used: Support,
    /// Garage's own environment variable for it, if there is one.
    pub(super) garage_env: Option<&'static str>,
}

/// Sections whose keys are all ignored.
pub(super) const IGNORED_SECTIONS: [&str; 3] = ["s3_web", "consul_discovery", "kubernetes_discovery"];

/// The section of Troupe's own keys. Their environment variables omit the section name.
pub(super) const OWN_SECTION: &str = "troupe";

/// Every known key.
pub(super) const KEYS: &[ConfigKey] = &[
    supported("metadata_dir"),
    supported("replication_factor"),
    supported("replication_mode"),
    supported("consistency_mode"),
    supported("db_engine"),
    supported("lmdb_map_size"),
    supported("metadata_snapshots_dir"),
    supported("metadata_auto_snapshot_interval"),
    from_garage("rpc_secret", "GARAGE_RPC_SECRET"),
    from_garage("rpc_secret_file", "GARAGE_RPC_SECRET_FILE"),
    supported("rpc_secret_previous"),
    supported("rpc_secret_previous_file"),
    supported("rpc_bind_addr"),
    supported("rpc_public_addr"),
    supported("bootstrap_peers"),
    ConfigKey {
        path: "allow_world_readable_secrets",
        used: Support::Supported,
        garage_env: Some("GARAGE_ALLOW_WORLD_READABLE_SECRETS"),
    },
    supported("s3_api.s3_region"),
    supported("k2v_api.api_bind_addr"),
    supported("k2v_api.s3_region"),
    supported("k2v_api.tls_cert_file"),
    supported("k2v_api.tls_key_file"),
    supported("admin.api_bind_addr"),
    from_garage("admin.admin_token", "GARAGE_ADMIN_TOKEN"),
    from_garage("admin.admin_token_file", "GARAGE_ADMIN_TOKEN_FILE"),
    from_garage("admin.metrics_token", "GARAGE_METRICS_TOKEN"),
    from_garage("admin.metrics_token_file", "GARAGE_METRICS_TOKEN_FILE"),
    supported("admin.metrics_require_token"),
    supported("admin.allowed_hosts"),
    supported("admin.tls_cert_file"),
    supported("admin.tls_key_file"),
    supported("backup.repository"),
    supported("backup.recipient"),
    supported("backup.plain_secrets"),
    supported("backup.interval"),
    supported("garage.follow"),
    supported("garage.admin_token"),
    supported("garage.admin_token_file"),
    supported("troupe.bootstrap_expect"),
    supported("troupe.zone"),
    supported("troupe.capacity"),
    supported("troupe.durability"),
    supported("troupe.http_workers"),
    supported("troupe.connections_max"),
    supported("troupe.shard_workers"),
    supported("troupe.value_bytes_max"),
    supported("troupe.body_bytes_max"),
    supported("troupe.concurrent_values_max"),
    supported("troupe.item_bytes_max"),
    supported("troupe.tombstone_delay_seconds"),
    supported("troupe.clock_window_seconds"),
    supported("troupe.slow_request_ms"),
    supported("troupe.log_partition_keys"),
    supported("troupe.stop_delay_seconds"),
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
    ignored("rpc_timeout_msec"),
    ignored("rpc_ping_timeout_msec"),
    ignored("s3_api.api_bind_addr"),
    ignored("s3_api.root_domain"),
    ignored("admin.trace_sink"),
];

const fn supported(path: &'static str) -> ConfigKey {
    ConfigKey { path, used: Support::Supported, garage_env: None }
}

const fn from_garage(path: &'static str, variable: &'static str) -> ConfigKey {
    ConfigKey { path, used: Support::Supported, garage_env: Some(variable) }
}

const fn ignored(path: &'static str) -> ConfigKey {
    ConfigKey { path, used: Support::Ignored, garage_env: None }
}

/// The known key at `path`.
pub(super) fn find(path: &str) -> Option<&'static ConfigKey> {
    KEYS.iter().find(|key| key.path == path)
}

/// Whether `name` is a section in which some key is known.
pub(super) fn is_section(name: &str) -> bool {
    KEYS.iter().any(|key| key.path.split_once('.').is_some_and(|(section, _)| section == name))
}

/// The keys of earlier builds, and why nothing replaces them.
pub(super) const REMOVED: &[(&str, &str)] = &[("troupe.lanes", "a node has one store and one lane")];

/// The known key or section that is most similar to `path`, if one is similar enough to suggest.
///
/// Candidates are whole paths, so that a key written in the wrong section is found as well.
pub(super) fn nearest(path: &str) -> Option<&'static str> {
    let closeness = |candidate: &str| {
        let last = |path: &str| path.rsplit('.').next().unwrap_or_default().to_owned();
        let by_path = strsim::damerau_levenshtein(path, candidate);
        // The right key in the wrong section counts as one edit.
        let by_name = strsim::damerau_levenshtein(&last(path), &last(candidate)) + 1;
        by_path.min(by_name)
    };
    let sections =
        IGNORED_SECTIONS.into_iter().chain(["s3_api", "k2v_api", "admin", "backup", "garage", OWN_SECTION]);
    let known = KEYS.iter().map(|key| key.path).chain(sections);
    let (distance, candidate) = known.map(|known| (closeness(known), known)).min()?;
    (distance <= 2.max(path.len() / 4)).then_some(candidate)
}

impl ConfigKey {
    /// The key's environment variables, in order of precedence. Troupe's is `TROUPE_` and the path in capitals, with
    /// `__` after the section.
    pub(super) fn variables(&self) -> impl Iterator<Item = String> {
        let own = self.path.strip_prefix("troupe.").unwrap_or(self.path);
        let own = format!("TROUPE_{}", own.replace('.', "__").to_uppercase());
        std::iter::once(own).chain(self.garage_env.map(str::to_owned))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_spell_the_path_and_our_own_section_is_left_out() {
        let variables = |path| find(path).unwrap().variables().collect::<Vec<_>>();
        assert_eq!(variables("metadata_dir"), ["TROUPE_METADATA_DIR"]);
        assert_eq!(variables("k2v_api.api_bind_addr"), ["TROUPE_K2V_API__API_BIND_ADDR"]);
        assert_eq!(variables("troupe.durability"), ["TROUPE_DURABILITY"]);
        assert_eq!(variables("rpc_secret"), ["TROUPE_RPC_SECRET", "GARAGE_RPC_SECRET"]);
    }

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
    fn the_nearest_key_is_the_one_that_was_meant_or_none() {
        assert_eq!(nearest("replication_facto"), Some("replication_factor"));
        assert_eq!(nearest("k2v_api.api_bind_address"), Some("k2v_api.api_bind_addr"));
        assert_eq!(nearest("durability"), Some("troupe.durability"));
        assert_eq!(nearest("k2v"), None);
        assert_eq!(nearest("k2v_apii"), Some("k2v_api"));
        assert_eq!(nearest("completely_unrelated"), None);
    }
}
