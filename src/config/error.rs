use std::fmt;
use std::path::PathBuf;

/// Where a setting was written, for error messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// A line of the configuration file.
    File {
        path: PathBuf,
        /// Counted from 1.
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

/// Why the configuration cannot be loaded. Nothing was started or written. No message contains the value of a secret.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// No file was given, and none exists at the default paths.
    #[error("no configuration file: give one with -c FILE, or put it at {}", .searched.display())]
    Missing {
        /// The first default path.
        searched: PathBuf,
    },
    #[error("cannot read the configuration file {}: {source}", .path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{}:{line}: not valid TOML: {message}", .path.display())]
    Syntax {
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        message: String,
    },
    #[error("{origin}: unknown key `{key}`{}", did_you_mean(*.nearest))]
    UnknownKey {
        /// The key with its section.
        key: String,
        /// Where it was set.
        origin: Origin,
        /// The most similar known key.
        nearest: Option<&'static str>,
    },
    /// A section's name is used as a key.
    #[error("{origin}: `{key}` is a section: write [{key}], and its keys below")]
    NotASection {
        /// The section.
        key: String,
        /// Where it was set.
        origin: Origin,
    },
    #[error("{origin}: `{key}` must be {expected}")]
    Invalid {
        /// The key with its section.
        key: &'static str,
        /// Where it was set.
        origin: Origin,
        /// A description of the valid values.
        expected: String,
    },
    /// A required key is missing.
    #[error("`{key}` is not set: add it to {}, or set {variable}", .path.display())]
    Absent {
        /// The key with its section.
        key: &'static str,
        path: PathBuf,
        /// The environment variable that can set it instead.
        variable: String,
    },
    /// Two mutually exclusive keys are set.
    #[error("{second_origin}: `{second}` and `{first}` ({first_origin}) exclude each other: keep one")]
    Twice {
        /// One key.
        first: &'static str,
        /// Where it was set.
        first_origin: Origin,
        /// The other key.
        second: &'static str,
        /// Where that was set.
        second_origin: Origin,
    },
    /// The limits allow an item that the store cannot hold.
    #[error(
        "{origin}: the limits allow an item of {bytes} bytes, and the store holds items of {bytes_max} at most: lower \
         `troupe.concurrent_values_max`"
    )]
    ItemTooLong {
        /// Where the number of values was set.
        origin: Origin,
        /// The size of the largest allowed item.
        bytes: u64,
        /// The largest item that the store can hold.
        bytes_max: u64,
    },
    #[error("{origin}: cannot read the file that `{key}` names: {source}")]
    SecretFile {
        /// The key with its section.
        key: &'static str,
        /// Where it was set.
        origin: Origin,
        source: std::io::Error,
    },
    /// A file that holds a secret is readable by other users.
    #[error(
        "{origin}: the file that `{key}` names can be read by others (mode {mode:04o}): run chmod 600 on it, or set \
         `allow_world_readable_secrets = true`"
    )]
    SecretFileOpen {
        /// The key with its section.
        key: &'static str,
        /// Where it was set.
        origin: Origin,
        /// The file's permission bits.
        mode: u32,
    },
}

fn did_you_mean(nearest: Option<&str>) -> String {
    nearest.map_or(String::new(), |key| format!(", did you mean `{key}`?"))
}
