//! Secret values, and the trimming of text that was pasted into a file or an environment variable.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// A secret string, which never appears in logs, messages or `Debug` output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

/// The minimum length in characters of a token that is not considered guessable. This many random
/// hex digits contain 80 bits.
const TOKEN_CHARS_MIN: usize = 20;

impl Secret {
    /// Returns whether the secret is short enough to be guessed (fewer than `TOKEN_CHARS_MIN`
    /// characters).
    pub fn is_short(&self) -> bool {
        self.reveal().chars().count() < TOKEN_CHARS_MIN
    }

    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the secret's text. Call this only where the secret is compared or sent.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// The maximum size of a secret file in bytes. A larger file is rejected, because it was probably
/// specified by mistake.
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
    /// Reads a secret from the file at `path`, and trims whitespace and quotes as for any other
    /// setting.
    ///
    /// # Errors
    /// [`SecretFileError::Open`] if the group or other users have any access to the file, unless
    /// `open_files_are_allowed`. [`SecretFileError::Unreadable`] if the file cannot be read, is
    /// not UTF-8, or is larger than 64 KiB.
    pub fn read_file(path: &Path, open_files_are_allowed: bool) -> Result<Secret, SecretFileError> {
        let file = File::open(path).map_err(|error| with_owner(error, path))?;
        let mode = file.metadata()?.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 && !open_files_are_allowed {
            return Err(SecretFileError::Open { mode });
        }
        let mut bytes = Vec::new();
        file.take(SECRET_FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)?;
        if bytes.len() as u64 > SECRET_FILE_BYTES_MAX {
            let message = format!(
                "the file is larger than {} KiB, the limit for a secret: check the path",
                SECRET_FILE_BYTES_MAX >> 10
            );
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message).into());
        }
        let text = io::read_to_string(bytes.as_slice())?;
        Ok(Secret(cleaned(&text).to_owned()))
    }
}

/// Extends a "permission denied" error with the path, owner and mode of the file or directory that
/// blocks the access. Returns other errors unchanged.
///
/// The message names only a path that exists, because the setting may mistakenly contain the secret
/// itself instead of a path.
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

/// Returns `text` without surrounding whitespace, byte order marks and one pair of quotes. Quotes
/// are removed because `docker run --env-file` keeps them in the value.
pub fn cleaned(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let unquoted = ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.unwrap_or(text)
}

/// Returns the environment variable `name`, trimmed by [`cleaned`]. An empty variable counts as
/// unset, because Compose files set unused variables to the empty string.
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

    #[test]
    fn a_file_over_the_limit_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let longest = "s".repeat(usize::try_from(SECRET_FILE_BYTES_MAX).unwrap());
        std::fs::write(&file, &longest).unwrap();
        assert_eq!(
            Secret::read_file(file.path(), false).unwrap().reveal(),
            longest
        );

        std::fs::write(&file, longest + "é").unwrap();
        let error = Secret::read_file(file.path(), false).unwrap_err();
        assert!(error.to_string().contains("larger than 64 KiB"), "{error}");
    }
}
