//! A slow repository in memory, and the commands on it.

use super::model::{Items, Model};
use crate::capture::Run;
use crate::repository::lease::{Leases, Purpose};
use crate::{
    BackupError, BackupOptions, BackupTime, Cluster, CreatedBackup, Meter, PartitionFilter, PrivateKeys,
    Repository, Restore, RestoreMode, RestoreOptions, Verification,
};
use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{ObjectStore, ObjectStoreExt};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::ids::NodeId;

pub(super) const RECIPIENT: &str = "age1vtqq9lm7s7s72un8c632p9zev6zkl6vdan53ttavsfjjxu5qw5mqvpj2gf";
const IDENTITY: &str = "AGE-SECRET-KEY-1UMK4CE9KMA8G4X8GA7ZT7QUJ6T4C9KZWWJFTFQYXMSNVFCESPEYQCTKYGJ";

pub(super) struct World {
    pub(super) cluster: Model,
    pub(super) store: Arc<InMemory>,
    pub(super) repository: Repository,
    pub(super) options: BackupOptions,
    pub(super) meter: Meter,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        simulate_clocks(WallMs(1_000_000_800_000 - 5_000));
        let store = Arc::new(InMemory::new());
        let repository = slow(&store, None);
        let options = BackupOptions::default();
        let meter = Meter::default();
        World { cluster: Model::new(seed), store, repository, options, meter }
    }

    pub(super) fn add_private_key(&mut self) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, IDENTITY).unwrap();
        self.repository = slow(&self.store, Some(PrivateKeys::read(file.path()).unwrap()));
    }

    pub(super) async fn create(&self) -> Result<CreatedBackup, BackupError> {
        crate::create(Cluster(&self.cluster), &self.repository, &self.options, &self.meter).await
    }

    /// Takes `count` backups in one run.
    pub(super) async fn ship(&self, mut count: usize) -> Result<CreatedBackup, BackupError> {
        let World { cluster, options, meter, .. } = self;
        let leases = &Leases::new(&self.repository);
        self.repository.claim(cluster.id, options.recipient.is_some()).await?;
        leases.take(Purpose::Ship(NodeId([0; 32]))).await?;
        let run = Run {
            cluster: Cluster(cluster),
            id: cluster.id,
            leases,
            options,
            meter,
            interval: Duration::from_secs(1),
        };
        let on_backup = &mut |backup| {
            count -= 1;
            if count == 0 { ControlFlow::Break(backup) } else { ControlFlow::Continue(()) }
        };
        leases.keep_during(run.capture(on_backup)).await
    }

    /// Restores exactly into `target`. Returns its items, and the time until which the backup is complete.
    pub(super) async fn restore(
        &self,
        target: &Model,
        at: Option<BackupTime>,
        partitions: PartitionFilter,
    ) -> Result<(Items, BackupTime), BackupError> {
        let options = RestoreOptions {
            bucket: Some("mail".to_owned()),
            partitions,
            into: None,
            at,
            mode: RestoreMode::Exact,
        };
        let done =
            Restore::plan(Cluster(target), &self.repository, &options, &self.meter).await?.apply().await?;
        Ok((target.items(), done.complete_until))
    }

    pub(super) async fn restored(&self, at: Option<BackupTime>) -> Result<Items, BackupError> {
        Ok(self.restore(&Model::new(0), at, PartitionFilter::All).await?.0)
    }

    pub(super) async fn verify(&self) -> Verification {
        crate::verify(&self.repository, &self.meter).await.unwrap()
    }

    pub(super) async fn prune(&self, keep_s: u64) -> Result<crate::Pruned, BackupError> {
        crate::prune(&self.repository, Duration::from_secs(keep_s), false, &self.meter).await
    }

    /// The newest first.
    pub(super) async fn times(&self) -> Vec<BackupTime> {
        self.repository.manifests(None).map_ok(|manifest| manifest.time).try_collect().await.unwrap()
    }

    pub(super) async fn paths(&self) -> Vec<Path> {
        self.store.list(None).map_ok(|object| object.location).try_collect().await.unwrap()
    }

    /// The store dates objects by the real clock, so the leases of an interrupted command would stay.
    pub(super) async fn expire_leases(&self) {
        for path in self.paths().await.iter().filter(|path| path.as_ref().starts_with("lease-")) {
            self.store.delete(path).await.unwrap();
        }
    }
}

fn slow(store: &Arc<InMemory>, keys: Option<PrivateKeys>) -> Repository {
    let delay = Duration::from_millis(15);
    let delays = ThrottleConfig {
        wait_delete_per_call: delay,
        wait_get_per_call: delay,
        wait_list_per_call: delay,
        wait_list_with_delimiter_per_call: delay,
        wait_put_per_call: delay,
        ..ThrottleConfig::default()
    };
    Repository::new(Box::new(ThrottledStore::new(Arc::clone(store), delays)), "memory".parse().unwrap(), keys)
}
