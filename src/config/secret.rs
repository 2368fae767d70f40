use super::cleaned;
use super::error::{ConfigError, Origin};
use super::settings::Settings;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Text that never appears in logs, messages or `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// A shorter token counts as guessable. This many random hex digits hold 80 bits.
const TOKEN_CHARS_MIN: usize = 20;

impl Secret {
    /// Whether it is short enough to be guessed.
    pub fn is_short(&self) -> bool {
        self.reveal().chars().count() < TOKEN_CHARS_MIN
    }

    /// Wraps the text.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// The text itself, for the one place that compares or sends it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// The largest secret file. A larger file was probably named by mistake.
const SECRET_FILE_BYTES_MAX: u64 = 64 << 10;

/// Why a secret file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// An I/O error.
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// Others may read the file.
    #[error("it can be read by others (mode {mode:04o}): run chmod 600 on it")]
    Open {
        /// Its permission bits.
        mode: u32,
    },
}

impl Secret {
    /// Reads a file, and cleans its text like that of any other setting.
    ///
    /// # Errors
    /// [`SecretFileError::Open`] for a file that others may read, unless `open_files_are_allowed`.
    pub fn read_file(path: &Path, open_files_are_allowed: bool) -> Result<Secret, SecretFileError> {
        let file = File::open(path)?;
        let mode = file.metadata()?.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 && !open_files_are_allowed {
            return Err(SecretFileError::Open { mode });
        }
        let mut text = String::new();
        file.take(SECRET_FILE_BYTES_MAX).read_to_string(&mut text)?;
        Ok(Secret(cleaned(&text).to_owned()))
    }
}

/// Reads the file that `key` names.
pub(super) fn read_secret_file(
    key: &'static str,
    origin: &Origin,
    path: &Path,
    open_files_are_allowed: bool,
) -> Result<Secret, ConfigError> {
    Secret::read_file(path, open_files_are_allowed).map_err(|error| match error {
        SecretFileError::Unreadable(source) => {
            ConfigError::SecretFile { key, origin: origin.clone(), source }
        }
        SecretFileError::Open { mode } => ConfigError::SecretFileOpen { key, origin: origin.clone(), mode },
    })
}

/// The keys that hold a secret inline.
const INLINE_SECRETS: [&str; 5] =
    ["rpc_secret", "rpc_secret_previous", "admin.admin_token", "admin.metrics_token", "garage.admin_token"];

/// A warning if a configuration file with this `mode` holds secrets that all users can read. Group access is allowed,
/// because orchestrators and packages assign the file to the service's group.
pub(super) fn open_config_notice(settings: &Settings, mode: u32) -> Option<String> {
    let held: Vec<_> = INLINE_SECRETS.iter().filter(|key| settings.is_in_file(key)).collect();
    if mode & 0o004 == 0 || held.is_empty() {
        return None;
    }
    let held: Vec<_> = held.iter().map(|key| format!("`{key}`")).collect();
    Some(format!(
        "{} holds secrets ({}) and can be read by others (mode {mode:04o}): run chmod 600 on it, or set \
         `allow_world_readable_secrets = true`",
        settings.file.display(),
        held.join(", ")
    ))
}
