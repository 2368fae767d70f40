//! The raw settings from the file and the environment, each with its origin.

use super::error::{ConfigError, Origin};
use super::keys::{self, ConfigKey, KEYS, Support};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// One key's value and its origin.
#[derive(Clone, Debug)]
struct Setting {
    value: toml::Value,
    origin: Origin,
}

/// Everything that was set. The environment wins over the file.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) file: PathBuf,
    values: BTreeMap<&'static str, Setting>,
    ignored: Vec<String>,
    notices: Vec<String>,
}

impl Settings {
    /// Reads `text`, which came from `file`, and lets the variables of `environment` override it.
    pub(super) fn read(
        file: &Path,
        text: &str,
        environment: &BTreeMap<String, String>,
    ) -> Result<Settings, ConfigError> {
        let mut settings = Settings {
            file: file.to_owned(),
            values: BTreeMap::new(),
            ignored: Vec::new(),
            notices: Vec::new(),
        };
        settings.read_file(text)?;
        settings.read_environment(environment);
        Ok(settings)
    }

    /// Where a key was set; the file as a whole if it was not.
    pub(super) fn origin(&self, path: &str) -> Origin {
        let set = self.values.get(path).map(|setting| setting.origin.clone());
        set.unwrap_or_else(|| Origin::File { path: self.file.clone(), line: 1 })
    }

    /// Whether the key is set in the file.
    fn is_in_file(&self, path: &str) -> bool {
        matches!(self.values.get(path), Some(Setting { origin: Origin::File { .. }, .. }))
    }

    /// Reads all settings as one value.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] names the key whose value does not fit, and what it must be.
    pub(super) fn read_as<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        let mut tree = toml::Table::new();
        for (path, Setting { value, .. }) in &self.values {
            let (table, key) = match path.split_once('.') {
                None => (&mut tree, *path),
                Some((section, key)) => {
                    let section = tree.entry(section).or_insert_with(|| toml::Table::new().into());
                    let Some(section) = section.as_table_mut() else { continue };
                    (section, key)
                }
            };
            table.insert(key.to_owned(), cleaned_value(value));
        }
        serde_path_to_error::deserialize(tree).map_err(|error| {
            let path = error.path().to_string();
            let key = keys::find(&path).map_or("", |key| key.path);
            self.refuse(key, error.inner().message())
        })
    }

    /// The error for an invalid value of a key.
    pub(super) fn refuse(&self, key: &'static str, expected: &str) -> ConfigError {
        ConfigError::Invalid { key, origin: self.origin(key), expected: expected.to_owned() }
    }

    /// Lines to log about the settings.
    pub(super) fn notices(&self) -> Vec<String> {
        let mut notices = self.notices.clone();
        if !self.ignored.is_empty() {
            let keys = self.ignored.join(", ");
            notices.push(format!("ignored, because Troupe does not have these features: {keys}"));
        }
        notices
    }

    fn read_file(&mut self, text: &str) -> Result<(), ConfigError> {
        let line_of =
            |offset: usize| 1 + text.as_bytes().iter().take(offset).filter(|b| **b == b'\n').count();
        let path = self.file.clone();
        let syntax = |message: &str, span: Option<std::ops::Range<usize>>| ConfigError::Syntax {
            path: path.clone(),
            line: line_of(span.map_or(0, |span| span.start)),
            message: message.to_owned(),
        };
        let document = DeTable::parse(text).map_err(|e| syntax(e.message(), e.span()))?;
        // Parse the text again, into owned values.
        let values: toml::Table = toml::from_str(text).map_err(|e| syntax(e.message(), e.span()))?;
        for (name, value) in document.get_ref() {
            let origin = |name: &Spanned<_>| Origin::File {
                path: self.file.clone(),
                line: line_of(name.span().start),
            };
            let path = name.get_ref().as_ref();
            if keys::IGNORED_SECTIONS.contains(&path) {
                self.ignored.push(format!("[{path}]"));
                continue;
            }
            match (value.get_ref(), &values[path]) {
                (DeValue::Table(section), toml::Value::Table(values)) if keys::is_section(path) => {
                    let places: Vec<_> = section.keys().map(|key| (key.get_ref(), origin(key))).collect();
                    for (key, origin) in places {
                        self.set(&format!("{path}.{key}"), &values[key.as_ref()], origin)?;
                    }
                }
                _ if keys::is_section(path) => {
                    return Err(ConfigError::NotASection { key: path.to_owned(), origin: origin(name) });
                }
                (_, value) => {
                    let origin = origin(name);
                    self.set(path, value, origin)?;
                }
            }
        }
        Ok(())
    }

    fn set(&mut self, path: &str, value: &toml::Value, origin: Origin) -> Result<(), ConfigError> {
        if let Some(&(key, reason)) = keys::REMOVED.iter().find(|(key, _)| *key == path) {
            return Err(ConfigError::RemovedKey { key, origin, reason });
        }
        let Some(key) = keys::find(path) else {
            return Err(ConfigError::UnknownKey {
                key: path.to_owned(),
                origin,
                nearest: keys::nearest(path),
            });
        };
        match key.used {
            Support::Ignored => self.ignored.push(path.to_owned()),
            Support::Supported => {
                self.values.insert(key.path, Setting { value: value.clone(), origin });
            }
        }
        Ok(())
    }

    fn read_environment(&mut self, environment: &BTreeMap<String, String>) {
        for key in KEYS {
            // The variable with the highest precedence is applied last.
            for variable in key.variables().collect::<Vec<_>>().into_iter().rev() {
                // Compose files set unused variables to the empty string.
                let Some(text) = environment.get(&variable).filter(|text| !cleaned(text).is_empty()) else {
                    continue;
                };
                match key.used {
                    Support::Ignored => self.ignored.push(variable),
                    Support::Supported => {
                        self.remove_other_form(key);
                        let setting =
                            Setting { value: text.clone().into(), origin: Origin::Variable(variable) };
                        self.values.insert(key.path, setting);
                    }
                }
            }
        }
        self.note_unknown_variables(environment);
    }

    /// A secret from the environment also overrides the file's other form of it (inline or as a file).
    fn remove_other_form(&mut self, key: &ConfigKey) {
        let other_form = KEYS.iter().map(|other| other.path).find(|other| {
            other.strip_suffix("_file") == Some(key.path) || key.path.strip_suffix("_file") == Some(other)
        });
        if let Some(other_form) = other_form
            && matches!(self.values.get(other_form), Some(Setting { origin: Origin::File { .. }, .. }))
        {
            self.values.remove(other_form);
        }
    }

    /// An unknown variable is only logged, because orchestrators set `TROUPE_PORT` and similar variables for everything
    /// that runs beside a service called troupe.
    fn note_unknown_variables(&mut self, environment: &BTreeMap<String, String>) {
        for name in environment.keys().filter(|name| name.starts_with("TROUPE_")) {
            let known = KEYS.iter().any(|key| key.variables().any(|variable| variable == *name));
            if known || keys::OTHER_VARIABLES.contains(&name.as_str()) {
                continue;
            }
            let meant = KEYS
                .iter()
                .flat_map(ConfigKey::variables)
                .map(|variable| (strsim::damerau_levenshtein(&variable, name), variable))
                .min()
                .filter(|(distance, _)| *distance <= 3 && distance * 2 <= name.len() - "TROUPE_".len());
            let hint = meant.map_or(String::new(), |(_, variable)| format!(" (did you mean {variable}?)"));
            self.notices.push(format!("environment variable {name} means nothing to Troupe{hint}"));
        }
    }
}

fn cleaned_value(value: &toml::Value) -> toml::Value {
    match value {
        toml::Value::String(text) => cleaned(text).into(),
        toml::Value::Array(values) => toml::Value::Array(values.iter().map(cleaned_value).collect()),
        other => other.clone(),
    }
}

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

/// The text without surrounding white space, byte order marks, and the quotes that `docker run --env-file` keeps.
pub fn cleaned(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let unquoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.unwrap_or(text)
}

/// A cleaned environment variable. An empty one counts as unset, because compose files set unused variables to the
/// empty string.
pub fn variable(name: &str) -> Option<String> {
    Some(cleaned(&std::env::var(name).ok()?).to_owned()).filter(|text| !text.is_empty())
}
