//! The background maintenance of a running node: backups, snapshots, repairs, and mirroring the
//! access keys and buckets of a Garage cluster.

use super::NodeError;
use super::committer::Committer;
use super::snapshots::Snapshots;
use actix::Arbiter;
use std::path::{Path, PathBuf};
use tokio::runtime::Handle;
use troupe_backup::{
    BackupError, BackupMonitor, BackupOptions, BackupService, BackupStatus, ContinuousBackup,
    DirectoryId, Recipient, RepositoryLocation,
};
use troupe_base::ids::NodeId;
use troupe_base::job::{Progress, Stop};
use troupe_config::{BackupConfig, Config, Secret};
use troupe_engine::Engine;
use troupe_garage::{GarageAdmin, GarageFollower, GarageService};
use troupe_integrity::repair::{RepairParts, Repairs};

/// The handles through which the admin API observes and controls the node's maintenance tasks.
pub(super) struct Maintenance {
    pub(super) backup_service: BackupService,
    /// The status of the continuous backup, or `None` if no backup is configured.
    pub(super) backup: Option<Progress<BackupStatus>>,
    /// The signal that stops the continuous backup. It is given later in the shutdown than the
    /// general stop signal, because other nodes take over the backup only after this node has left.
    pub(super) backup_stop: Stop,
    pub(super) backup_monitor: BackupMonitor,
    pub(super) garage: GarageService,
    pub(super) snapshots: Snapshots,
    pub(super) repairs: Repairs,
}

impl Maintenance {
    /// Starts the maintenance tasks. Their work in progress ends soon after `stop` is signalled,
    /// except for the continuous backup, which runs until `backup_stop` is signalled.
    pub(super) fn start(
        config: &Config,
        backup: Option<BackupSettings>,
        followed: Option<GarageAdmin>,
        node: NodeId,
        engine: &Engine,
        committer: &Committer,
        stop: &Stop,
    ) -> Result<Maintenance, NodeError> {
        let Engine {
            control,
            shards,
            replicas,
            ..
        } = engine.clone();

        let backup_service = BackupService {
            node,
            replicas,
            control: control.clone(),
        };
        let backup_monitor = BackupMonitor::new(backup_service.clone(), backup.is_some());
        actix_rt::spawn(until_stopped(backup_monitor.clone().run(), stop.clone()));
        let losses = record_shared_losses(engine.clone(), backup_service.clone());
        actix_rt::spawn(until_stopped(losses, stop.clone()));
        let backup_stop = Stop::default();
        let directory = DirectoryId::of(&config.metadata_dir);
        let backup = backup
            .map(|backup| backup.start(backup_service.clone(), directory, backup_stop.clone()))
            .transpose()?;

        let garage = GarageService::new(control.clone());
        if let Some(followed) = followed {
            let service = garage.clone();
            let stop = stop.clone();
            // The service logs the changes, and problems become alarms.
            run_on_own_thread(async move || {
                GarageFollower::new(&followed, &service)
                    .run(stop.wait(), |_, _| {})
                    .await;
            })?;
        }

        let dir = &config.metadata_dir;
        let store = &committer.store;
        let snapshots = Snapshots::new(&config.snapshots, dir, store.clone(), stop.clone());
        if let Some(interval) = config.snapshots.interval {
            snapshots.keep_taking(interval);
        }
        let repairs = Repairs::start(RepairParts {
            metadata_dir: dir.clone(),
            store: store.clone(),
            committer: committer.handle.clone(),
            shards,
            control,
            runtime: Handle::current(),
            stop: stop.clone(),
        });

        Ok(Maintenance {
            backup_service,
            backup,
            backup_stop,
            backup_monitor,
            garage,
            snapshots,
            repairs,
        })
    }
}

/// The file descriptors to reserve for the backup's connections to its repository, expressed as the
/// number of worker threads that would need as many descriptors.
pub(super) const BACKUP_WORKERS_OF_DESCRIPTORS: usize = 20;

/// The validated `[backup]` section of the configuration.
pub(super) struct BackupSettings {
    location: RepositoryLocation,
    recipient: Option<Recipient>,
    config: BackupConfig,
}

impl BackupSettings {
    pub(super) fn read(config: &Config) -> Result<Option<BackupSettings>, NodeError> {
        let Some(backup) = config.backup.clone() else {
            return Ok(None);
        };
        let location = location(&backup.repository, &config.metadata_dir)
            .map_err(|error| NodeError::BackupSetting("repository", error))?;
        let auth_key = backup.auth_key.as_ref().map_or("", Secret::reveal);
        let recipient = backup
            .recipient
            .as_deref()
            .map(|text| Recipient::new(text, auth_key))
            .transpose();
        let recipient = recipient.map_err(|error| match error {
            BackupError::AuthKey => NodeError::BackupSetting("auth_key", error),
            _ => NodeError::BackupSetting("recipient", error),
        })?;
        Ok(Some(BackupSettings {
            location,
            recipient,
            config: backup,
        }))
    }

    /// Starts the continuous backup on its own thread, and returns a handle to its status.
    ///
    /// The backup ends when `stop` is signalled. Shutdown does not wait for the thread, because the
    /// repository may hang.
    pub(super) fn start(
        self,
        service: BackupService,
        directory: DirectoryId,
        stop: Stop,
    ) -> Result<Progress<BackupStatus>, NodeError> {
        let BackupSettings {
            location,
            recipient,
            config,
        } = self;
        let status = Progress::new(BackupStatus::starting());
        let backup = ContinuousBackup {
            service,
            directory,
            location,
            recipient,
            options: BackupOptions {
                has_plaintext_secrets: config.has_plaintext_secrets,
                ..BackupOptions::default()
            },
            interval: config.interval,
            status: status.clone(),
        };
        run_on_own_thread(async move || until_stopped(backup.run(), stop).await)?;
        Ok(status)
    }
}

fn location(text: &str, metadata_dir: &Path) -> Result<RepositoryLocation, BackupError> {
    match text.parse()? {
        // Several recovery procedures begin by emptying `metadata_dir`, which would delete backups
        // stored there.
        RepositoryLocation::Folder(path)
            if path.is_relative() || resolved(&path).starts_with(resolved(metadata_dir)) =>
        {
            Err(BackupError::Refused(
                "a folder needs an absolute path outside `metadata_dir`".to_owned(),
            ))
        }
        location => Ok(location),
    }
}

/// Returns `path` as an absolute path, with symbolic links resolved in the part of the path that
/// exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.ancestors().find_map(|known| {
        Some(
            known
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(known).ok()?),
        )
    });
    resolved.unwrap_or(path)
}

/// The file descriptors to reserve for the connections to Garage, expressed as the number of worker
/// threads that would need as many descriptors.
pub(super) const GARAGE_WORKERS_OF_DESCRIPTORS: usize = 2;

/// Validates the `[garage]` section of the configuration, and returns a client for Garage's admin
/// API. Returns `None` if this node does not follow a Garage cluster.
pub(super) fn followed_garage(config: &Config) -> Result<Option<GarageAdmin>, NodeError> {
    let garage = config
        .garage
        .as_ref()
        .map(|garage| GarageAdmin::new(&garage.url, garage.token.reveal()));
    garage.transpose().map_err(NodeError::GarageSetting)
}

/// Records each possible loss that the node accepts without an operator, so that a restore of
/// missing items uses a backup from before the loss. Never returns.
async fn record_shared_losses(engine: Engine, backups: BackupService) {
    loop {
        engine.data_loss.next_shared_loss().await;
        backups.record_data_loss(backups.now()).await;
    }
}

async fn until_stopped(work: impl Future<Output = ()>, stop: Stop) {
    tokio::select! {
        () = work => {}
        () = stop.wait() => {}
    }
}

fn run_on_own_thread(work: impl AsyncFnOnce() + Send + 'static) -> Result<(), NodeError> {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
    };
    let arbiter = Arbiter::try_with_tokio_rt(runtime).map_err(NodeError::Thread)?;
    arbiter.spawn_fn(|| _ = actix_rt::spawn(async move { work().await }));
    Ok(())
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
            let text =
                format!("metadata_dir = '{home}/meta'\nreplication_factor = 1\n[backup]\n{lines}");
            let config = Config::parse(Path::new("f.toml"), &text, &Default::default())
                .map_err(|error| error.to_string())?;
            BackupSettings::read(&config)
                .map(|settings| settings.is_some())
                .map_err(|error| error.to_string())
        };
        assert_eq!(
            (read(""), read(&format!("repository = '{home}/backups'"))),
            (Ok(false), Ok(true))
        );
        for place in ["backups", "s3:/b", &format!("{home}/link/meta/backups")] {
            assert!(
                read(&format!("repository = '{place}'"))
                    .unwrap_err()
                    .contains("backup.repository"),
                "{place}"
            );
        }
        assert!(
            read("repository = 's3://b'\ninterval = '1h'")
                .unwrap_err()
                .contains("at most a minute")
        );
        assert!(
            !read("repository = 's3://b'\nrecipient = 'AGE-SECRET-KEY-1'")
                .unwrap_err()
                .contains("SECRET")
        );
        let recipient =
            "recipient = 'age1vtqq9lm7s7s72un8c632p9zev6zkl6vdan53ttavsfjjxu5qw5mqvpj2gf'";
        for lines in [
            recipient,
            "auth_key = '00'",
            &format!("{recipient}\nauth_key = '{}'", "0".repeat(72)),
        ] {
            assert!(
                read(&format!("repository = 's3://b'\n{lines}"))
                    .unwrap_err()
                    .contains("backup.auth_key")
            );
        }
        let empty = [("TROUPE_BACKUP__RECIPIENT".to_owned(), String::new())].into();
        let text = "metadata_dir = '/meta'\nreplication_factor = 1\nbackup.repository = 's3://b'";
        let config = Config::parse(Path::new("f.toml"), text, &empty);
        assert!(!config.is_ok_and(|config| BackupSettings::read(&config).is_ok()));
    }
}
