//! The thread of the continuous backup.

use super::NodeError;
use actix::Arbiter;
use std::path::{Path, PathBuf};
use troupe_backup::{
    BackupError, BackupOptions, BackupService, BackupStatus, ContinuousBackup, RepositoryLocation,
};
use troupe_base::job::{Progress, Stop};
use troupe_config::{BackupConfig, Config};

/// As how many workers the thread counts among the file descriptors, for its connections to the repository.
pub(super) const WORKERS_OF_DESCRIPTORS: usize = 20;

/// The section `[backup]`, checked.
pub(super) struct BackupSettings {
    location: RepositoryLocation,
    options: BackupOptions,
    config: BackupConfig,
    witness: PathBuf,
}

impl BackupSettings {
    pub(super) fn read(config: &Config) -> Result<Option<BackupSettings>, NodeError> {
        let Some(backup) = config.backup.clone() else { return Ok(None) };
        let location = location(&backup.repository, &config.metadata_dir)
            .map_err(|error| NodeError::BackupSetting("repository", error))?;
        let recipient = backup.recipient.as_deref().map(str::parse).transpose();
        let recipient = recipient.map_err(|error| NodeError::BackupSetting("recipient", error))?;
        let options =
            BackupOptions { buckets: Vec::new(), recipient, has_plain_secrets: backup.has_plain_secrets };
        Ok(Some(BackupSettings {
            location,
            options,
            config: backup,
            witness: config.metadata_dir.join("has-backups"),
        }))
    }

    /// The backup ends when `stop` begins. The stop does not wait for the thread, because its repository may hang.
    pub(super) fn start(
        self,
        service: BackupService,
        stop: Stop,
    ) -> Result<Progress<BackupStatus>, NodeError> {
        let (BackupSettings { location, options, config, witness }, status) =
            (self, Progress::new(BackupStatus::starting()));
        let backup = ContinuousBackup {
            service,
            location,
            options,
            interval: config.interval,
            witness,
            status: status.clone(),
        };
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
        Arbiter::try_with_tokio_rt(runtime).map_err(NodeError::Thread)?.spawn_fn(|| {
            actix_rt::spawn(async move {
                tokio::select! {
                    () = backup.run() => {}
                    () = stop.wait() => {}
                }
            });
        });
        Ok(status)
    }
}

fn location(text: &str, metadata_dir: &Path) -> Result<RepositoryLocation, BackupError> {
    match text.parse()? {
        // Several repairs begin with emptying `metadata_dir`.
        RepositoryLocation::Folder(path)
            if path.is_relative() || resolved(&path).starts_with(resolved(metadata_dir)) =>
        {
            Err(BackupError::Refused("a folder needs an absolute path outside `metadata_dir`".to_owned()))
        }
        location => Ok(location),
    }
}

/// Absolute, and without links as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path
        .ancestors()
        .find_map(|known| Some(known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?)));
    resolved.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_would_lose_or_leak_backups_stops_the_start() {
        let home = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(home.path(), home.path().join("link")).unwrap();
        let home = home.path().display();
        let read = |lines: &str| {
            let text = format!("metadata_dir = '{home}/meta'\nreplication_factor = 1\n[backup]\n{lines}");
            let config = Config::parse(Path::new("f.toml"), &text, &Default::default())
                .map_err(|error| error.to_string())?;
            BackupSettings::read(&config)
                .map(|settings| settings.is_some())
                .map_err(|error| error.to_string())
        };
        assert_eq!((read(""), read(&format!("repository = '{home}/backups'"))), (Ok(false), Ok(true)));
        for place in ["backups", "s3:/b", &format!("{home}/link/meta/backups")] {
            assert!(
                read(&format!("repository = '{place}'")).unwrap_err().contains("backup.repository"),
                "{place}"
            );
        }
        assert!(read("repository = 's3://b'\ninterval = '1h'").unwrap_err().contains("at most a minute"));
        assert!(
            !read("repository = 's3://b'\nrecipient = 'AGE-SECRET-KEY-1'").unwrap_err().contains("SECRET")
        );
    }
}
