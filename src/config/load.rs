//! Builds a [`Config`] from the raw settings, and checks the rules that involve several keys.

use super::config::{BackupConfig, Config, ListenAddr};
use super::error::ConfigError;
use super::keys::{self, KEYS};
use super::secret::Secret;
use super::settings::Settings;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use troupe_base::limits::ROW_BYTES_MAX;
use troupe_causality::Item;

/// The paths that are searched for the configuration file by default, in order.
pub const DEFAULT_FILES: [&str; 2] = ["/etc/troupe.toml", "/etc/garage.toml"];

/// The maximum size of the configuration file in bytes. A larger file was probably given by mistake,
/// and is rejected without being read to its end.
const FILE_BYTES_MAX: u64 = 1 << 20;

impl Config {
    /// Loads the configuration from `file`, or from the first of [`DEFAULT_FILES`] that exists if
    /// `file` is `None`. This process's environment variables override the file.
    ///
    /// # Errors
    /// [`ConfigError`] names the key, the file, the line, and what to do.
    pub fn load(file: Option<&Path>) -> Result<Config, ConfigError> {
        let chosen = file
            .map(Path::to_owned)
            .map_or_else(find_default_file, Ok)?;
        let (text, mode) = read_with_mode(&chosen).map_err(|source| ConfigError::Read {
            path: chosen.clone(),
            source,
        })?;
        let settings = Settings::read(&chosen, &text, &environment())?;
        let mut config = config_of(&settings, Some(mode))?;

        // A relative path names another directory at each place from which the node is started.
        // Only one of those places may create a node, so that there is never a second, empty node.
        if config.metadata_dir.is_relative() && !is_in_working_directory(&chosen) {
            config.create_if_missing = false;
        }
        Ok(config)
    }

    /// Builds a configuration from a file's `text` and `environment`. `file` is used only in
    /// messages.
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

/// Returns the environment variables of this process, omitting any that are not valid UTF-8.
pub fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

fn read_with_mode(path: &Path) -> io::Result<(String, u32)> {
    let file = File::open(path)?;
    let mode = file.metadata()?.permissions().mode() & 0o7777;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let message = format!(
            "it is larger than {} MiB: check the path",
            FILE_BYTES_MAX >> 20
        );
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok((io::read_to_string(bytes.as_slice())?, mode))
}

/// Returns whether the directory that contains `file` is this process's working directory.
fn is_in_working_directory(file: &Path) -> bool {
    let here = Path::new(".");
    let folder = here
        .join(file)
        .parent()
        .and_then(|folder| folder.canonicalize().ok());
    folder.is_some() && folder == here.canonicalize().ok()
}

/// Returns the first of `DEFAULT_FILES` that exists. A path whose existence cannot be checked is
/// treated as existing, so that the attempt to read it reports the error.
fn find_default_file() -> Result<PathBuf, ConfigError> {
    DEFAULT_FILES
        .iter()
        .map(PathBuf::from)
        .find(|file| file.try_exists().unwrap_or(true))
        .ok_or_else(|| ConfigError::Missing {
            searched: PathBuf::from(DEFAULT_FILES[0]),
        })
}

/// Builds and validates the configuration from `settings`. `mode` contains the permission bits of
/// the configuration file, if the settings were read from disk.
fn config_of(settings: &Settings, mode: Option<u32>) -> Result<Config, ConfigError> {
    check_exclusions(settings)?;
    let mut config = Config {
        notices: settings.notices(),
        ..Config::single_node(PathBuf::new())
    };
    settings.apply(&mut config)?;
    check_required(settings)?;
    check_item_size(settings, &config)?;
    finish_tls(settings, &mut config)?;
    record_secrets(settings, mode, &mut config);
    drop_idle_sections(&mut config);
    Ok(config)
}

fn check_exclusions(settings: &Settings) -> Result<(), ConfigError> {
    let secrets = KEYS
        .iter()
        .filter_map(|key| Some((key.path, keys::file_form(key.path)?)));
    for (first, second) in secrets.chain([("replication_factor", "replication_mode")]) {
        if settings.is_set(first) && settings.is_set(second) {
            let first_origin = settings.origin(first);
            let second_origin = settings.origin(second);
            return Err(ConfigError::Twice {
                first,
                first_origin,
                second,
                second_origin,
            });
        }
    }
    Ok(())
}

fn check_required(settings: &Settings) -> Result<(), ConfigError> {
    let factor = if settings.is_set("replication_mode") {
        "replication_mode"
    } else {
        "replication_factor"
    };
    if let Some(key) = [factor, "metadata_dir"]
        .into_iter()
        .find(|key| !settings.is_set(key))
    {
        let variable = keys::find(key)
            .and_then(|key| key.variables().next())
            .unwrap_or_default();
        return Err(ConfigError::Absent {
            key,
            path: settings.file.clone(),
            variable,
        });
    }

    for key in KEYS.iter().filter(|key| settings.is_set(key.path)) {
        if let Some(needed) = key
            .needed
            .filter(|needed| settings.form_of(needed).is_none())
        {
            let or_file = keys::file_form(needed).map_or("", |_| " or its file");
            return Err(
                settings.refuse(key.path, &format!("set together with `{needed}`{or_file}"))
            );
        }
    }
    Ok(())
}

fn check_item_size(
    settings: &Settings,
    Config { requests, .. }: &Config,
) -> Result<(), ConfigError> {
    // A single value is accepted even if it exceeds the item limit.
    let bytes = requests.value_bytes_max.max(requests.item_bytes_max) as u64;
    let bytes = Item::encoded_bytes_max(requests.concurrent_values_max as u64, bytes);
    if bytes > ROW_BYTES_MAX {
        let origin = settings.origin("troupe.concurrent_values_max");
        return Err(ConfigError::ItemTooLong {
            origin,
            bytes,
            bytes_max: ROW_BYTES_MAX,
        });
    }
    Ok(())
}

fn finish_tls(settings: &Settings, config: &mut Config) -> Result<(), ConfigError> {
    let ports = [
        (
            "k2v_api.tls_cert_file",
            &mut config.k2v.tls,
            &config.k2v.bind_addr,
        ),
        (
            "admin.tls_cert_file",
            &mut config.admin.tls,
            &config.admin.bind_addr,
        ),
    ];
    for (key, tls, addr) in ports {
        let Some(tls) = tls else { continue };
        if matches!(addr, Some(ListenAddr::Unix(_))) {
            return Err(settings.refuse(key, "left out where `api_bind_addr` is a Unix socket"));
        }
        tls.is_open_key_allowed = config.allow_world_readable_secrets;
    }
    Ok(())
}

/// Adds warnings to `config.notices` about secrets that are weak, missing, left over from a
/// rotation, or readable by all users.
fn record_secrets(settings: &Settings, mode: Option<u32>, config: &mut Config) {
    let Config {
        rpc,
        admin,
        notices,
        ..
    } = config;
    let form_of = |key| settings.form_of(key).unwrap_or(key);

    let is_weak =
        |secret: &Secret| !hex::decode(secret.reveal()).is_ok_and(|bytes| bytes.len() == 32);
    if rpc.secret.as_ref().is_some_and(is_weak) {
        notices.push(format!(
            "`{}` is not 64 hex digits: it is used as it is, but a guessable secret does not protect the cluster; \
             `openssl rand -hex 32` prints a good one",
            form_of("rpc_secret")
        ));
    }
    if let Some(key) = settings.form_of("rpc_secret_previous") {
        notices.push(format!(
            "`{key}` still admits nodes: remove it once every node runs with the new `rpc_secret`"
        ));
    }
    if rpc.secret.is_none() && !rpc.bootstrap_peers.is_empty() {
        let notice = "`bootstrap_peers` has no effect without `rpc_secret`: set the same `rpc_secret` on \
             all nodes";
        notices.push(notice.to_owned());
    }

    if !config.allow_world_readable_secrets {
        notices.extend(mode.and_then(|mode| open_file_notice(settings, mode)));
    }

    for (key, token) in [
        ("admin.admin_token", &admin.admin_token),
        ("admin.metrics_token", &admin.metrics_token),
    ] {
        if token.as_ref().is_some_and(Secret::is_short) {
            notices.push(format!(
                "the token of `{}` is short enough to be guessed: `openssl rand -hex 32` prints a good one",
                form_of(key)
            ));
        }
    }
}

/// Returns a warning if the configuration file contains secrets and its permission bits `mode` make
/// it world-readable. Group access is allowed, because orchestrators and packages assign the file
/// to the service's group.
fn open_file_notice(settings: &Settings, mode: u32) -> Option<String> {
    let held = KEYS
        .iter()
        .filter(|key| settings.is_in_file(key.path) && keys::file_form(key.path).is_some());
    let held: Vec<_> = held.map(|key| format!("`{}`", key.path)).collect();
    if mode & 0o004 == 0 || held.is_empty() {
        return None;
    }
    Some(format!(
        "{} holds secrets ({}) and can be read by others (mode {mode:04o}): run chmod 600 on it, or set \
         `allow_world_readable_secrets = true`",
        settings.file.display(),
        held.join(", ")
    ))
}

/// Removes the `[backup]` section if `backup.repository` is not set, and the `[garage]` section if
/// `garage.follow` is not set. Adds a notice if other settings are ignored as a result, or if
/// backups will lack the secrets of access keys.
fn drop_idle_sections(config: &mut Config) {
    let mut note = |notice: &str| config.notices.push(notice.to_owned());
    let idle_backup = config.backup.take_if(|backup| backup.repository.is_empty());
    if idle_backup.is_some_and(|backup| backup != BackupConfig::default()) {
        note("this node takes no backups, because `backup.repository` is not set");
    }
    let lacks_secrets = config
        .backup
        .as_ref()
        .is_some_and(|backup| backup.recipient.is_none() && !backup.has_plaintext_secrets);
    if lacks_secrets {
        note(
            "backups are not encrypted, and so lack the secrets of access keys: set `backup.recipient`",
        );
    }

    let idle_garage = config.garage.take_if(|garage| garage.url.is_empty());
    if idle_garage.is_some() {
        note("this node does not follow Garage, because `garage.follow` is not set");
    }
}
