use super::s3::{self, S3Settings};
use super::storage::{Storage, create_folder};
use crate::error::BackupError;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs, io};

/// Where a backup repository is stored: in a local directory or in an S3 object store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepositoryLocation {
    Folder(PathBuf),
    /// A location in an S3 object store, written as `s3://bucket/prefix`. The endpoint and the
    /// credentials come from the `AWS_…` environment variables.
    S3 {
        /// The S3 bucket, which must exist.
        bucket: String,
        /// The path prefix of all objects in the repository. It may be empty.
        prefix: object_store::path::Path,
    },
}

impl RepositoryLocation {
    /// Formats the location with an absolute path, so that the result does not depend on the
    /// working directory.
    pub(crate) fn absolute(&self) -> String {
        let RepositoryLocation::Folder(path) = self else {
            return self.to_string();
        };
        let path: PathBuf = std::path::absolute(path)
            .unwrap_or_default()
            .components()
            .collect();
        path.display().to_string()
    }

    /// Prepares a directory repository for writing. Does nothing for S3.
    ///
    /// If `may_begin` is set, creates the directory but not its parents, because a missing parent
    /// usually means that a disk is not mounted. Fails with `BackupError::OtherOwner` if this
    /// process would create root-owned files in another user's repository, even an empty one.
    pub(super) fn prepare(&self, may_begin: bool) -> Result<(), BackupError> {
        let RepositoryLocation::Folder(path) = self else {
            return Ok(());
        };
        if may_begin {
            create_folder(path).map_err(|error| self.failure(error))?;
        }

        // Ignore errors here: the first read reports a directory that cannot be accessed.
        let owned = fs::metadata(path.join("repository")).or_else(|_| fs::metadata(path));
        match owned.map(|file| file.uid()) {
            Ok(owner) if owner != 0 && makes_files_of_root(path) => {
                Err(BackupError::OtherOwner(owner))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn connect(&self) -> Result<Storage, BackupError> {
        match self {
            RepositoryLocation::Folder(path) => Ok(Storage::folder(path.clone())),
            RepositoryLocation::S3 { bucket, prefix } => {
                let settings = S3Settings::from_env()?;
                let store = settings
                    .connect(bucket, prefix)
                    .map_err(|error| self.failure(error.into()))?;
                Ok(Storage::Objects(store))
            }
        }
    }

    pub(super) fn failure(&self, source: io::Error) -> BackupError {
        let advice = match self {
            RepositoryLocation::Folder(_) => {
                "Check the path, its permissions, and that its disk is mounted and has room"
            }
            RepositoryLocation::S3 { .. } => s3::advice(&source),
        };
        BackupError::Store {
            location: self.to_string(),
            source,
            advice,
        }
    }
}

/// Returns whether the files that this process creates in `folder` are owned by root. Creates a
/// temporary file to find out, because an NFS server can map root to another owner.
fn makes_files_of_root(folder: &Path) -> bool {
    let owner = || {
        tempfile::tempfile_in(folder)?
            .metadata()
            .map(|file| file.uid())
    };
    rustix::process::geteuid().is_root() && matches!(owner(), Ok(0))
}

impl FromStr for RepositoryLocation {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<RepositoryLocation, BackupError> {
        let Some(rest) = text.strip_prefix("s3://") else {
            // Reject a mistyped URL. It would otherwise become a local directory on the very
            // machine whose loss the backup should survive.
            let is_url = text
                .split('/')
                .next()
                .is_some_and(|first| first.contains(':'))
                || text.starts_with("s3//");
            return if is_url || text.is_empty() {
                Err(BackupError::Location)
            } else {
                Ok(RepositoryLocation::Folder(text.into()))
            };
        };

        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = !bucket.is_empty()
            && bucket
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        let prefix = object_store::path::Path::parse(prefix)
            .ok()
            .filter(|_| is_name)
            .ok_or(BackupError::Location)?;
        Ok(RepositoryLocation::S3 {
            bucket: bucket.to_owned(),
            prefix,
        })
    }
}

impl fmt::Display for RepositoryLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RepositoryLocation::Folder(path) => path.display().fmt(f),
            RepositoryLocation::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}
