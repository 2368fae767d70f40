use std::fmt;
use std::path::PathBuf;

/// Where a setting was written, for error messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// A line of the configuration file.
    File {
        path: PathBuf,
        /// The line number, counted from 1.
        line: usize,
    },
    Variable(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Variable(name) => write!(f, "environment variable {name}"),
        }
    }
}

/// The reason why the configuration cannot be loaded. When it is returned, nothing has been started
/// or written.
///
/// Messages name each key together with its section, and never contain the value of a secret.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// No file was given, and none exists at the default paths.
    #[error("no configuration file: give one with -c FILE, or put it at {}", .searched.display())]
    Missing {
        /// The first of the default paths that were searched.
        searched: PathBuf,
    },
    #[error("cannot read the configuration file {}: {source}", .path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{}:{line}: not valid TOML: {message}", .path.display())]
    Syntax {
        path: PathBuf,
        /// The line number, counted from 1.
        line: usize,
        message: String,
    },
    #[error("{origin}: unknown key `{key}`{}", did_you_mean(*.nearest))]
    UnknownKey {
        key: String,
        origin: Origin,
        nearest: Option<&'static str>,
    },
    /// An environment variable is unknown, and looks like a mistake for a known variable.
    #[error("unknown environment variable {name}{}", did_you_mean(.nearest.as_deref()))]
    UnknownVariable {
        name: String,
        nearest: Option<String>,
    },
    #[error(
        "{origin}: the value of `{key}` is a placeholder such as ${{NAME}}, which Troupe does not expand: write the \
         value itself, or set the key's environment variable"
    )]
    Placeholder { key: &'static str, origin: Origin },
    /// A section's name is used as a key.
    #[error("{origin}: `{key}` is a section: write [{key}], and its keys below")]
    NotASection { key: String, origin: Origin },
    #[error("{origin}: `{key}` must be {expected}")]
    Invalid {
        key: &'static str,
        origin: Origin,
        expected: String,
    },
    #[error("`{key}` is not set: add it to {}, or set {variable}", .path.display())]
    Absent {
        key: &'static str,
        path: PathBuf,
        /// The environment variable that can set the key instead.
        variable: String,
    },
    #[error(
        "{second_origin}: `{second}` and `{first}` ({first_origin}) exclude each other: keep one"
    )]
    Twice {
        first: &'static str,
        first_origin: Origin,
        second: &'static str,
        second_origin: Origin,
    },
    #[error(
        "{origin}: the limits allow an item of {bytes} bytes, and the store holds items of {bytes_max} at most: lower \
         `troupe.concurrent_values_max`"
    )]
    ItemTooLong {
        /// Where `troupe.concurrent_values_max` was set.
        origin: Origin,
        bytes: u64,
        bytes_max: u64,
    },
    #[error("{origin}: cannot read the file that `{key}` names: {source}")]
    SecretFile {
        key: &'static str,
        origin: Origin,
        source: std::io::Error,
    },
    #[error(
        "{origin}: the file that `{key}` names can be read by others (mode {mode:04o}): run chmod 600 on it, or set \
         `allow_world_readable_secrets = true`"
    )]
    SecretFileOpen {
        key: &'static str,
        origin: Origin,
        mode: u32,
    },
}

fn did_you_mean(nearest: Option<&str>) -> String {
    nearest.map_or(String::new(), |key| format!(", did you mean `{key}`?"))
}
