//! The raw settings from the file and the environment, each with its origin.

use super::config::Config;
use super::error::{ConfigError, Origin};
use super::keys::{self, ConfigKey, KEYS};
use super::placeholder::is_placeholder;
use super::secret::cleaned;
use super::value::Setting;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The unparsed value and the origin of every configuration key that was set. Environment variables
/// override the file.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) file: PathBuf,
    values: BTreeMap<&'static str, (toml::Value, Origin)>,
    ignored: Vec<String>,
    notices: Vec<String>,
}

impl Settings {
    /// Parses `text`, the contents of the configuration file `file`, and then applies the overrides
    /// from `environment`.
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
        settings.check_unknown_variables(environment)?;
        Ok(settings)
    }

    /// Returns where the key `path` was set, or line 1 of the configuration file if the key is not
    /// set.
    pub(super) fn origin(&self, path: &str) -> Origin {
        let set = self.values.get(path).map(|(_, origin)| origin.clone());
        set.unwrap_or_else(|| Origin::File {
            path: self.file.clone(),
            line: 1,
        })
    }

    pub(super) fn is_set(&self, path: &str) -> bool {
        self.values.contains_key(path)
    }

    pub(super) fn is_in_file(&self, path: &str) -> bool {
        matches!(self.values.get(path), Some((_, Origin::File { .. })))
    }

    /// Returns the name under which the key `path` was set: `path` itself or its `_file` variant.
    /// Returns `None` if neither is set.
    pub(super) fn form_of(&self, path: &'static str) -> Option<&'static str> {
        [path]
            .into_iter()
            .chain(keys::file_form(path))
            .find(|form| self.is_set(form))
    }

    /// Parses each value and stores it in `config`, in the order of [`KEYS`].
    pub(super) fn apply(&self, config: &mut Config) -> Result<(), ConfigError> {
        for key in KEYS {
            let (Some(store), Some((value, origin))) = (key.store, self.values.get(key.path))
            else {
                continue;
            };
            if value.as_str().map(cleaned).is_some_and(is_placeholder) {
                return Err(ConfigError::Placeholder {
                    key: key.path,
                    origin: origin.clone(),
                });
            }

            let open_files_are_allowed = config.allow_world_readable_secrets;
            store(
                config,
                &Setting {
                    key: key.path,
                    value,
                    origin,
                    open_files_are_allowed,
                },
            )?;
        }
        Ok(())
    }

    /// Returns the error for an invalid value of `key`. `expected` completes the sentence "the key
    /// must be …".
    pub(super) fn refuse(&self, key: &'static str, expected: &str) -> ConfigError {
        ConfigError::Invalid {
            key,
            origin: self.origin(key),
            expected: expected.to_owned(),
        }
    }

    /// Returns the messages about the settings to log at startup, including the list of ignored
    /// keys.
    pub(super) fn notices(&self) -> Vec<String> {
        let mut notices = self.notices.clone();
        if !self.ignored.is_empty() {
            let keys = self.ignored.join(", ");
            notices.push(format!(
                "ignored, because Troupe does not have these features: {keys}"
            ));
        }
        notices
    }

    fn read_file(&mut self, text: &str) -> Result<(), ConfigError> {
        let line_of = |offset: usize| {
            1 + text
                .as_bytes()
                .iter()
                .take(offset)
                .filter(|b| **b == b'\n')
                .count()
        };
        let file = self.file.clone();
        let syntax = |message: &str, span: Option<std::ops::Range<usize>>| ConfigError::Syntax {
            path: file.clone(),
            line: line_of(span.map_or(0, |span| span.start)),
            message: message.to_owned(),
        };

        let document = DeTable::parse(text).map_err(|e| syntax(e.message(), e.span()))?;
        // Parse the text again, into owned values.
        let values: toml::Table =
            toml::from_str(text).map_err(|e| syntax(e.message(), e.span()))?;

        for (name, value) in document.get_ref() {
            let origin = |name: &Spanned<_>| Origin::File {
                path: file.clone(),
                line: line_of(name.span().start),
            };
            let path = name.get_ref().as_ref();
            if keys::IGNORED_SECTIONS.contains(&path) {
                self.ignored.push(format!("[{path}]"));
                continue;
            }

            match (value.get_ref(), &values[path]) {
                (DeValue::Table(section), toml::Value::Table(values)) if keys::is_section(path) => {
                    for key in section.keys() {
                        let name = key.get_ref().as_ref();
                        self.set(&format!("{path}.{name}"), &values[name], origin(key))?;
                    }
                }
                _ if keys::is_section(path) => {
                    return Err(ConfigError::NotASection {
                        key: path.to_owned(),
                        origin: origin(name),
                    });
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
        let Some(key) = keys::find(path) else {
            return Err(ConfigError::UnknownKey {
                key: path.to_owned(),
                origin,
                nearest: keys::nearest(path),
            });
        };
        if key.store.is_some() {
            self.values.insert(key.path, (value.clone(), origin));
        } else {
            self.ignored.push(path.to_owned());
        }
        Ok(())
    }

    fn read_environment(&mut self, environment: &BTreeMap<String, String>) {
        for key in KEYS {
            // The variable with the highest precedence is applied last.
            for variable in key.variables().collect::<Vec<_>>().into_iter().rev() {
                // Treat an empty variable as unset, because Compose files set unused variables to
                // the empty string. The exception is `backup.recipient`, so that a mistake cannot
                // silently turn encryption off.
                let is_set =
                    |text: &&String| !cleaned(text).is_empty() || key.path == "backup.recipient";
                let Some(text) = environment.get(&variable).filter(is_set) else {
                    continue;
                };
                if key.store.is_some() {
                    self.remove_other_form(key);
                    self.values
                        .insert(key.path, (text.clone().into(), Origin::Variable(variable)));
                } else {
                    self.ignored.push(variable);
                }
            }
        }
    }

    /// Removes the configuration file's setting of the other variant of the secret `key` (`x` for
    /// `x_file`, and the reverse), so that an environment variable overrides both variants.
    fn remove_other_form(&mut self, key: &ConfigKey) {
        let other_form = key
            .path
            .strip_suffix("_file")
            .or_else(|| keys::file_form(key.path));
        if let Some(other_form) = other_form.filter(|other_form| self.is_in_file(other_form)) {
            self.values.remove(other_form);
        }
    }

    /// Fails if an environment variable looks like a mistake for a known variable, because the
    /// setting that was meant would silently keep its default.
    ///
    /// Any other unknown `TROUPE_` variable only gets a notice, because orchestrators set
    /// `TROUPE_PORT` and similar variables for everything that runs alongside a service named
    /// troupe.
    fn check_unknown_variables(
        &mut self,
        environment: &BTreeMap<String, String>,
    ) -> Result<(), ConfigError> {
        for (name, text) in environment {
            let is_own = name.starts_with("TROUPE_");
            let is_set = (is_own || name.starts_with("GARAGE_")) && !cleaned(text).is_empty();
            if !is_set || keys::variables().any(|known| known == *name) {
                continue;
            }

            // Only Troupe's settings have two underscores in a row, after their section.
            let nearest = keys::nearest_variable(name);
            if nearest.is_some() || (is_own && name.contains("__")) {
                let name = name.clone();
                return Err(ConfigError::UnknownVariable { name, nearest });
            }
            if is_own {
                self.notices.push(format!(
                    "environment variable {name} means nothing to Troupe"
                ));
            }
        }
        Ok(())
    }
}
