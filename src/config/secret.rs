//! Secrets, and the cleaning of text that was pasted into a file or a variable.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// Text that never appears in logs, messages or `Debug` output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

/// A shorter token counts as guessable. This many random hex digits hold 80 bits.
const TOKEN_CHARS_MIN: usize = 20;

impl Secret {
    /// Whether it is short enough to be guessed.
    pub fn is_short(&self) -> bool {
        self.reveal().chars().count() < TOKEN_CHARS_MIN
    }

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
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("it can be read by others (mode {mode:04o}): run chmod 600 on it")]
    Open { mode: u32 },
}

impl Secret {
    /// Reads a file, and cleans its text like that of any other setting.
    ///
    /// # Errors
    /// [`SecretFileError::Open`] for a file that others may read, unless `open_files_are_allowed`.
    pub fn read_file(path: &Path, open_files_are_allowed: bool) -> Result<Secret, SecretFileError> {
        let file = File::open(path).map_err(|error| with_owner(error, path))?;
        let mode = file.metadata()?.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 && !open_files_are_allowed {
            return Err(SecretFileError::Open { mode });
        }
        let mut text = String::new();
        file.take(SECRET_FILE_BYTES_MAX).read_to_string(&mut text)?;
        Ok(Secret(cleaned(&text).to_owned()))
    }
}

/// Adds to a denied access which file or folder is in the way, and its owner. It names only a path
/// that exists, because the setting may hold the secret itself by mistake.
fn with_owner(error: io::Error, path: &Path) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let visible = path
        .ancestors()
        .find_map(|place| Some((place, place.metadata().ok()?)));
    let Some((place, metadata)) = visible else {
        return error;
    };

    let message = format!(
        "{error}: {} belongs to the user {}, and has the mode {:04o}",
        place.display(),
        metadata.uid(),
        metadata.mode() & 0o7777
    );
    io::Error::new(error.kind(), message)
}

/// The text without surrounding white space, byte order marks, and the quotes that
/// `docker run --env-file` keeps.
pub fn cleaned(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let unquoted = ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.unwrap_or(text)
}

/// A cleaned environment variable. An empty one counts as unset, because compose files set unused
/// variables to the empty string.
pub fn variable(name: &str) -> Option<String> {
    Some(cleaned(&std::env::var(name).ok()?).to_owned()).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_access_names_the_obstacle_and_its_owner_but_no_path_that_may_be_a_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let owner = file.path().metadata().unwrap().uid();
        let expected = format!(
            "permission denied: {} belongs to the user {owner}, and has the mode 0600",
            file.path().display()
        );

        for path in [file.path(), &file.path().join("s3cret")] {
            let error = with_owner(io::ErrorKind::PermissionDenied.into(), path);
            assert_eq!(error.to_string(), expected);
        }
    }
}
