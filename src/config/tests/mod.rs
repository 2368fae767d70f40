mod documentation;

use super::*;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const GARAGE_V2: &str = r#"
metadata_dir = "/var/lib/garage/meta"
data_dir = [ { path = "/mnt/hdd1", capacity = "2T" }, { path = "/mnt/hdd2", read_only = true } ]
db_engine = "sqlite"
metadata_auto_snapshot_interval = "6h"
block_size = "1M"
compression_level = 1
replication_factor = 3
consistency_mode = "degraded"
lmdb_map_size = "1T"
rpc_bind_addr = "[::]:3901"
rpc_public_addr = "192.0.2.1:3901"
rpc_secret = "4425f5c26c5e11581d3223904324dcb5b5d5dfb14e5e7f35e38c595424f5f1e6"
bootstrap_peers = [ "563e1ac825ee3323aa441e72c26d1030d6d4414aeb3dd25287c531e7fc2bc95d@10.0.0.11:3901" ]

[consul_discovery]
api = "catalog"
anything = { nested = true }

[s3_api]
api_bind_addr = "[::]:3900"
s3_region = "here"
root_domain = ".s3.garage.localhost"

[k2v_api]
api_bind_addr = "[::]:3904"

[s3_web]
bind_addr = "[::]:3902"

[admin]
api_bind_addr = "/run/garage/admin.sock"
admin_token = "open sesame"
metrics_token = "numbers"
trace_sink = "http://localhost:4317"
"#;

fn parse(text: &str, environment: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let environment = environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    Config::parse(Path::new("garage.toml"), text, &environment)
}

/// Checks the error message for the configuration `text`.
fn check_error(text: &str, expect: &str) {
    let text = format!("metadata_dir = \"/m\"\nreplication_factor = 1\n{text}");
    assert_eq!(
        parse(&text, &[]).map(|_| ()).map_err(|e| e.to_string()),
        Err(expect.to_owned())
    );
}

fn minimal(environment: &[(&str, &str)]) -> Result<Config, ConfigError> {
    parse("metadata_dir = \"/m\"\nreplication_factor = 1", environment)
}

#[test]
fn an_existing_garage_file_works_unchanged() {
    let config = parse(GARAGE_V2, &[]).unwrap();
    assert_eq!(config.metadata_dir, Path::new("/var/lib/garage/meta"));
    assert_eq!(config.replication_factor.get(), 3);
    assert_eq!(config.consistency_mode, ConsistencySetting::Degraded);
    assert_eq!(config.store.map_size_bytes, 1_000_000_000_000);
    assert_eq!(config.rpc.public_addr.as_deref(), Some("192.0.2.1:3901"));
    assert_eq!(config.rpc.bootstrap_peers.len(), 1);
    assert_eq!(
        config.k2v.bind_addr,
        Some(ListenAddr::Tcp("[::]:3904".to_owned()))
    );
    assert_eq!(config.k2v.region, "here");
    assert_eq!(
        config.admin.bind_addr,
        Some(ListenAddr::Unix("/run/garage/admin.sock".into()))
    );
    assert_eq!(config.admin.admin_token, Some(Secret::new("open sesame")));
}

#[test]
fn keys_for_objects_are_listed_in_one_line() {
    let config = parse(GARAGE_V2, &[]).unwrap();
    assert_eq!(
        config.notices,
        [
            "ignored, because Troupe does not have these features: admin.trace_sink, block_size, compression_level, \
             [consul_discovery], data_dir, s3_api.api_bind_addr, s3_api.root_domain, \
             [s3_web]",
            "db_engine = \"sqlite\" is not used: Troupe keeps everything in LMDB",
            "the token of `admin.admin_token` is short enough to be guessed: `openssl rand -hex 32` prints a good one",
            "the token of `admin.metrics_token` is short enough to be guessed: `openssl rand -hex 32` prints a good one",
        ]
    );
}

#[test]
fn an_unknown_key_is_an_error_that_names_the_line_and_the_nearest_key() {
    check_error(
        "rpc_bind_adr = \"x\"",
        "garage.toml:3: unknown key `rpc_bind_adr`, did you mean `rpc_bind_addr`?",
    );
    check_error(
        "[k2v_api]\n\napi_bind_address = \"x\"",
        "garage.toml:5: unknown key `k2v_api.api_bind_address`, did you mean `k2v_api.api_bind_addr`?",
    );
    check_error(
        "durability = \"strict\"",
        "garage.toml:3: unknown key `durability`, did you mean `troupe.durability`?",
    );
    check_error("[colours]\nsky = 1", "garage.toml:3: unknown key `colours`");
}

#[test]
fn a_key_is_refused_without_the_key_that_it_needs() {
    check_error(
        "[admin]\ntls_key_file = 'k'",
        "garage.toml:4: `admin.tls_key_file` must be set together with `admin.tls_cert_file`",
    );
    check_error(
        "rpc_secret_previous = 'old'",
        "garage.toml:3: `rpc_secret_previous` must be set together with `rpc_secret` or its file",
    );
    check_error(
        "[garage]\nfollow = 'http://garage:3903'",
        "garage.toml:4: `garage.follow` must be set together with `garage.admin_token` or its file",
    );
}

#[test]
fn a_certificate_belongs_to_its_port_and_a_unix_socket_has_none() {
    let files = [
        ("TROUPE_K2V_API__TLS_CERT_FILE", "c"),
        ("TROUPE_K2V_API__TLS_KEY_FILE", "k"),
    ];
    let config = minimal(&[
        files[0],
        files[1],
        ("TROUPE_ALLOW_WORLD_READABLE_SECRETS", "true"),
    ])
    .unwrap();
    assert_eq!(
        config.k2v.tls,
        Some(TlsFiles {
            cert: "c".into(),
            key: "k".into(),
            is_open_key_allowed: true
        })
    );
    assert_eq!(config.admin.tls, None);
    let error = minimal(&[
        files[0],
        files[1],
        ("TROUPE_K2V_API__API_BIND_ADDR", "/k2v.sock"),
    ])
    .unwrap_err();
    assert!(error.to_string().ends_with("is a Unix socket"), "{error}");
}

#[test]
fn a_section_without_its_address_has_no_effect_and_is_noted() {
    let config = minimal(&[
        ("TROUPE_BACKUP__RECIPIENT", "age1"),
        ("TROUPE_GARAGE__ADMIN_TOKEN", "t"),
    ])
    .unwrap();
    assert!(config.backup.is_none() && config.garage.is_none());
    let notices = [
        "this node takes no backups, because `backup.repository` is not set",
        "this node does not follow Garage, because `garage.follow` is not set",
    ];
    assert_eq!(config.notices, notices);
}

#[test]
fn the_region_of_k2v_wins_over_that_of_s3() {
    let config = minimal(&[
        ("TROUPE_K2V_API__S3_REGION", "k2v"),
        ("TROUPE_S3_API__S3_REGION", "s3"),
    ])
    .unwrap();
    assert_eq!(config.k2v.region, "k2v");
}

fn expected_peers() -> String {
    "garage.toml:3: `bootstrap_peers` must be a list of \"<node id>@<host>:<port>\" or \"<host>:<port>\""
        .to_owned()
}

#[test]
fn peers_are_read_with_and_without_an_id_and_need_a_secret() {
    for peers in ["[\"node1\"]", "[\"abc@node1:3901\"]", "\"node1:0\""] {
        check_error(&format!("bootstrap_peers = {peers}"), &expected_peers());
    }
    let text = "metadata_dir = \"/m\"\nreplication_factor = 1\nbootstrap_peers = [\"node1:3901\"]";
    let config = parse(text, &[]).unwrap();
    assert_eq!(config.rpc.bootstrap_peers, ["node1:3901".parse().unwrap()]);
    assert!(
        config
            .notices
            .concat()
            .contains("no effect without `rpc_secret`"),
        "{:?}",
        config.notices
    );
}

#[test]
fn a_value_of_the_wrong_kind_is_an_error_that_says_what_is_expected() {
    check_error("lmdb_map_size = \"lots\"", &expected_size("lmdb_map_size"));
    check_error("lmdb_map_size = 0", &expected_size("lmdb_map_size"));
    check_error("lmdb_map_size = -5", &expected_size("lmdb_map_size"));
    check_error(
        "consistency_mode = \"eventual\"",
        "garage.toml:3: `consistency_mode` must be \"consistent\", \"degraded\" or \"dangerous\"",
    );
    assert_eq!(
        parse("metadata_dir = \"/m\"\nreplication_factor = 8", &[])
            .unwrap_err()
            .to_string(),
        "garage.toml:2: `replication_factor` must be a whole number from 1 to 7"
    );
    check_error("bootstrap_peers = [1]", &expected_peers());
    check_error(
        "[troupe]\nshard_workers = 0",
        "garage.toml:4: `troupe.shard_workers` must be a whole number from 1 to 1024",
    );
    check_error(
        "[troupe]\nshard_workers = \"two\"",
        "garage.toml:4: `troupe.shard_workers` must be a whole number from 1 to 1024",
    );
    check_error(
        "rpc_public_addr = 3901",
        "garage.toml:3: `rpc_public_addr` must be a host and a port, as \"node1.example:3901\"",
    );
    check_error(
        "[k2v_api]\ns3_region = \"\"",
        "garage.toml:4: `k2v_api.s3_region` must be text in quotes, not empty",
    );
    check_error(
        "[troupe]\nvalue_bytes_max = \"2GiB\"",
        "garage.toml:4: `troupe.value_bytes_max` must be a number of bytes such as 1048576 or \"1MiB\", at most 1GiB",
    );
    check_error(
        "k2v_api = 4",
        "garage.toml:3: `k2v_api` is a section: write [k2v_api], and its keys below",
    );
}

#[test]
fn a_secret_of_another_form_is_used_and_noted_without_being_revealed() {
    let text = "metadata_dir = \"/m\"\nreplication_factor = 1\nrpc_secret = \"your-rpc-secret\"";
    let config = parse(text, &[]).unwrap();
    assert_eq!(config.rpc.secret, Some(Secret::new("your-rpc-secret")));
    let notices = config.notices.join("\n");
    assert!(
        notices.contains("`rpc_secret` is not 64 hex digits"),
        "{notices}"
    );
    assert!(!notices.contains("your-rpc-secret"), "{notices}");
    assert!(
        parse(GARAGE_V2, &[])
            .unwrap()
            .notices
            .iter()
            .all(|notice| !notice.contains("rpc_secret"))
    );
}

fn expected_size(key: &str) -> String {
    format!(
        "garage.toml:3: `{key}` must be a number of bytes such as 1048576, \"10G\" or \"10GiB\""
    )
}

#[test]
fn a_file_that_is_not_toml_is_an_error_with_its_line() {
    let error = parse("metadata_dir = \"/m\"\nreplication_factor = = 1", &[])
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("garage.toml:2: not valid TOML: "),
        "{error}"
    );
}

#[test]
fn missing_required_keys_are_reported() {
    assert_eq!(
        parse("replication_factor = 1", &[])
            .unwrap_err()
            .to_string(),
        "`metadata_dir` is not set: add it to garage.toml, or set TROUPE_METADATA_DIR"
    );
    assert_eq!(
        parse("metadata_dir = \"\"", &[]).unwrap_err().to_string(),
        "garage.toml:1: `metadata_dir` must be text in quotes, not empty"
    );
    assert_eq!(
        parse("metadata_dir = \"/m\"", &[]).unwrap_err().to_string(),
        "`replication_factor` is not set: add it to garage.toml, or set TROUPE_REPLICATION_FACTOR"
    );
}

#[test]
fn the_replication_mode_of_old_files_means_factor_and_consistency() {
    let check = |mode: &str, factor, consistency| {
        let config = parse(
            &format!("metadata_dir = \"/m\"\nreplication_mode = {mode}"),
            &[],
        )
        .unwrap();
        assert_eq!(
            (config.replication_factor.get(), config.consistency_mode),
            (factor, consistency),
            "{mode}"
        );
    };
    check("\"none\"", 1, ConsistencySetting::Consistent);
    check("\"3\"", 3, ConsistencySetting::Consistent);
    check("3", 3, ConsistencySetting::Consistent);
    check("\"3-degraded\"", 3, ConsistencySetting::Degraded);
    check("\"2-dangerous\"", 2, ConsistencySetting::Dangerous);
    check_error(
        "replication_mode = \"3\"",
        "garage.toml:3: `replication_mode` and `replication_factor` (garage.toml:2) exclude each other: keep one",
    );
}

#[test]
fn limits_under_which_an_item_could_not_be_stored_are_refused() {
    check_error(
        "[troupe]\nconcurrent_values_max = 300_000_000",
        "garage.toml:4: the limits allow an item of 10504201454 bytes, and the store holds items of 4294967295 at most: \
         lower `troupe.concurrent_values_max`",
    );
    let text = "metadata_dir = \"/m\"\nreplication_factor = 1\n[troupe]\nvalue_bytes_max = \"1GiB\"\n\
                item_bytes_max = \"1GiB\"\nconcurrent_values_max = 90_000_000";
    assert_eq!(
        parse(text, &[]).unwrap().requests.concurrent_values_max,
        90_000_000
    );
}

#[test]
fn every_type_of_key_can_come_from_the_environment_which_wins_over_the_file() {
    let peers = format!("{}@b:1, d:2", "ab".repeat(32));
    let config = minimal(&[
        ("TROUPE_METADATA_DIR", "/elsewhere"),
        ("TROUPE_REPLICATION_FACTOR", "2"),
        ("TROUPE_BOOTSTRAP_PEERS", &peers),
        ("TROUPE_LMDB_MAP_SIZE", "10GiB"),
        ("TROUPE_K2V_API__API_BIND_ADDR", "127.0.0.1:0"),
        ("TROUPE_DURABILITY", "relaxed"),
        ("TROUPE_ADMIN__METRICS_REQUIRE_TOKEN", "true"),
        ("GARAGE_ADMIN_TOKEN", "from garage"),
        ("TROUPE_SHARD_WORKERS", ""),
    ])
    .unwrap();
    assert_eq!(config.metadata_dir, Path::new("/elsewhere"));
    assert_eq!(config.replication_factor.get(), 2);
    let expected = peers
        .split(", ")
        .map(|peer| peer.parse().unwrap())
        .collect::<Vec<_>>();
    assert_eq!(config.rpc.bootstrap_peers, expected);
    assert_eq!(config.store.map_size_bytes, 10 << 30);
    assert_eq!(
        config.k2v.bind_addr,
        Some(ListenAddr::Tcp("127.0.0.1:0".to_owned()))
    );
    assert_eq!(config.store.durability, DurabilitySetting::Relaxed);
    assert!(config.admin.metrics_require_token);
    assert_eq!(config.admin.admin_token, Some(Secret::new("from garage")));
}

#[test]
fn settings_are_cleaned_alike_wherever_they_come_from() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = format!("{}\n", file.path().display());
    for text in [
        "hush\n",
        " hush\r\n",
        "\u{feff}hush",
        "\"hush\"",
        "'hush'\n",
    ] {
        std::fs::write(&file, text).unwrap();
        let inline = toml::Value::from(text);
        let inline =
            format!("\u{feff}metadata_dir = '/m'\nreplication_factor = 1\nrpc_secret = {inline}");
        let variable = minimal(&[("TROUPE_RPC_SECRET", text), ("TROUPE_SHARD_WORKERS", "\r")]);
        for config in [
            parse(&inline, &[]),
            variable,
            minimal(&[("TROUPE_RPC_SECRET_FILE", &path)]),
        ] {
            assert_eq!(
                config.unwrap().rpc.secret.unwrap().reveal(),
                "hush",
                "{text:?}"
            );
        }
    }
}

#[test]
fn our_variable_wins_over_garages_and_a_bad_one_is_named() {
    let config = minimal(&[
        ("GARAGE_ADMIN_TOKEN", "theirs"),
        ("TROUPE_ADMIN__ADMIN_TOKEN", "ours"),
    ])
    .unwrap();
    assert_eq!(config.admin.admin_token, Some(Secret::new("ours")));
    assert_eq!(
        minimal(&[("TROUPE_SHARD_WORKERS", "many")])
            .unwrap_err()
            .to_string(),
        "environment variable TROUPE_SHARD_WORKERS: `troupe.shard_workers` must be a whole number from 1 to 1024"
    );
}

#[test]
fn a_foreign_variable_is_noted_but_does_not_stop_the_node() {
    let config = minimal(&[
        ("TROUPE_HOME", "/opt/troupe"),
        ("TROUPE_PORT", "tcp://10.0.0.1:3904"),
        ("TROUPE_PORT_3904_TCP_ADDR", "10.0.0.1"),
        ("TROUPE_SERVICE_HOST", "10.0.0.1"),
        ("TROUPE_BACKUP_RECIPIENT", ""),
        ("GARAGE_RPC_HOST", "node1:3901"),
        ("GARAGE_ADMIN_KEY", "of another tool"),
    ])
    .unwrap();
    assert_eq!(config.notices.len(), 4);
    assert_eq!(
        config.notices[1],
        "environment variable TROUPE_PORT means nothing to Troupe"
    );
}

#[test]
fn a_misspelt_variable_stops_the_node() {
    let refusal = |name: &str| minimal(&[(name, "x")]).unwrap_err().to_string();
    for meant in keys::variables() {
        let without_a_letter = format!("{}{}", &meant[..8], &meant[9..]);
        let with_one_underscore = meant.replace("__", "_");
        for name in [without_a_letter, with_one_underscore, format!("{meant}S")] {
            // The shortest names are too easily mistaken for foreign variables.
            if name != meant && name.len() >= "TROUPE_LOG".len() {
                let expected =
                    format!("unknown environment variable {name}, did you mean `{meant}`?");
                assert_eq!(refusal(&name), expected);
            }
        }
    }
    assert!(refusal("TROUPE_METRICS_TOKEN").contains("TROUPE_ADMIN__METRICS_TOKEN"));
    assert_eq!(
        refusal("TROUPE_BACKUP__REPO"),
        "unknown environment variable TROUPE_BACKUP__REPO"
    );
}

#[test]
fn a_placeholder_never_becomes_a_setting() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "${TOKEN}\n").unwrap();
    let in_file =
        "metadata_dir = \"/m\"\nreplication_factor = 1\n[admin]\nadmin_token = \"${TOKEN}\"";
    for config in [
        parse(in_file, &[]),
        minimal(&[("TROUPE_RPC_SECRET", "'$(openssl rand -hex 32)'")]),
        minimal(&[("TROUPE_BACKUP__REPOSITORY", "/backups/${SITE}")]),
        minimal(&[("GARAGE_ADMIN_TOKEN_FILE", file.path().to_str().unwrap())]),
    ] {
        assert!(
            matches!(config, Err(ConfigError::Placeholder { .. })),
            "{config:?}"
        );
    }
    parse(
        in_file,
        &[("GARAGE_ADMIN_TOKEN", "the variable overrides it")],
    )
    .unwrap();
}

#[test]
fn a_secret_can_be_read_from_a_private_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    std::fs::write(&file, "open sesame\n").unwrap();
    let text = format!(
        "metadata_dir = \"/m\"\nreplication_factor = 1\n[admin]\nadmin_token_file = \"{}\"",
        file.display()
    );
    let set_mode =
        |mode| std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();

    set_mode(0o644);
    let error = parse(&text, &[]).unwrap_err().to_string();
    assert!(
        error.contains("can be read by others (mode 0644): run chmod 600"),
        "{error}"
    );
    assert!(!error.contains("sesame"));
    let allowed = parse(&text, &[("GARAGE_ALLOW_WORLD_READABLE_SECRETS", "true")]).unwrap();
    assert_eq!(allowed.admin.admin_token, Some(Secret::new("open sesame")));

    set_mode(0o600);
    assert_eq!(
        parse(&text, &[]).unwrap().admin.admin_token,
        Some(Secret::new("open sesame"))
    );
    let from_environment = parse(&text, &[("TROUPE_ADMIN__ADMIN_TOKEN", "stronger")]).unwrap();
    assert_eq!(
        from_environment.admin.admin_token,
        Some(Secret::new("stronger"))
    );

    let both = format!("{text}\nadmin_token = \"x\"");
    assert!(matches!(parse(&both, &[]), Err(ConfigError::Twice { .. })));
    let missing = text.replace("/token", "/absent");
    assert!(matches!(
        parse(&missing, &[]),
        Err(ConfigError::SecretFile { .. })
    ));
    std::fs::write(&file, "\n").unwrap();
    assert!(matches!(
        parse(&text, &[]),
        Err(ConfigError::Invalid { .. })
    ));
}

#[test]
fn no_secret_shows_in_debug_output() {
    let shown = format!("{:?}", parse(GARAGE_V2, &[]).unwrap());
    for secret in ["4425f5c26c5e", "open sesame", "numbers"] {
        assert!(!shown.contains(secret));
    }
}
