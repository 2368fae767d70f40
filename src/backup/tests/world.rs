//! A slow in-memory repository, and helpers that run backup commands on it.

use super::model::{Items, Model};
use crate::capture::BackupRun;
use crate::repository::claim::{ClaimRights, Marker};
use crate::repository::lease::{Leases, Purpose};
use crate::repository::s3::S3Store;
use crate::repository::storage::Storage;
use crate::{
    BackupError, BackupOptions, BackupTime, Cluster, CreatedBackup, Meter, PartitionFilter,
    PrivateKeys, Recipient, Repository, Restore, RestoreMode, RestoreOptions, RestoreReport,
    RestoreTime, Retention, Verification,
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

const RECIPIENT: &str = "age1vtqq9lm7s7s72un8c632p9zev6zkl6vdan53ttavsfjjxu5qw5mqvpj2gf";
const AUTH_KEY: &str = "93a575a589accf85580b13b658d3e738ef09bf4606649ccb83ebe08077342ff2e6b1931a";
pub(super) const IDENTITY: &str =
    "AGE-SECRET-KEY-1UMK4CE9KMA8G4X8GA7ZT7QUJ6T4C9KZWWJFTFQYXMSNVFCESPEYQCTKYGJ";

const MAY_BEGIN: ClaimRights = ClaimRights {
    may_begin: true,
    may_change_key: false,
};

const NODE: NodeId = NodeId([0; 32]);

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
        let repository = slow(&store, None, None);
        let options = BackupOptions::default();
        let meter = Meter::default();
        World {
            cluster: Model::new(seed),
            store,
            repository,
            options,
            meter,
        }
    }

    /// A copy of the cluster, which uses the same repository.
    pub(super) fn copy(&self) -> World {
        let (options, meter) = Default::default();
        let repository = slow(&self.store, None, None);
        World {
            cluster: self.cluster.copy(),
            store: Arc::clone(&self.store),
            repository,
            options,
            meter,
        }
    }

    pub(super) fn use_keys(&mut self, keys: Option<PrivateKeys>, recipient: Option<Recipient>) {
        self.repository = slow(&self.store, keys, recipient);
        self.repository.cluster.set(Some(self.cluster.id));
    }

    pub(super) async fn create(&self) -> Result<CreatedBackup, BackupError> {
        crate::create(
            Cluster(&self.cluster),
            &self.repository,
            &self.options,
            &self.meter,
        )
        .await
    }

    /// Claims the repository without a look at its history, and begins it if there is none.
    pub(super) async fn claim(&self) -> Result<(), BackupError> {
        let claim = self.repository.check_claim(self.cluster.id, MAY_BEGIN);
        if claim.await? == Marker::Lacking {
            self.repository.mark().await?;
        }
        Ok(())
    }

    /// Takes `count` backups in one run.
    pub(super) async fn ship(&self, mut count: usize) -> Result<CreatedBackup, BackupError> {
        let World {
            cluster,
            options,
            meter,
            ..
        } = self;
        let leases = &Leases::new(&self.repository);
        self.claim().await?;
        leases.take(Purpose::Ship(NODE)).await?;
        let run = BackupRun {
            cluster: Cluster(cluster),
            id: cluster.id,
            leases,
            options,
            meter,
            interval: Duration::from_secs(1),
            shipper: Some(NODE),
            may_resume: true,
        };
        let on_backup = &mut |backup| {
            count -= 1;
            if count == 0 {
                ControlFlow::Break(backup)
            } else {
                ControlFlow::Continue(())
            }
        };
        leases.keep_during(run.capture(on_backup)).await
    }

    /// Restores exactly into `target`. Returns its items and the report.
    pub(super) async fn restore(
        &self,
        target: &Model,
        at: Option<BackupTime>,
        partitions: PartitionFilter,
    ) -> Result<(Items, RestoreReport), BackupError> {
        let options = RestoreOptions {
            bucket: Some("mail".to_owned()),
            partitions,
            into: None,
            at: at.map(RestoreTime::At),
            restores_revoked_access: false,
            restores_expiring_and_jobs: false,
            skips_damaged: false,
            mode: Some(RestoreMode::Exact),
        };
        let done = Restore::plan(Cluster(target), &self.repository, &options, &self.meter)
            .await?
            .apply()
            .await?;
        Ok((target.items(), done))
    }

    pub(super) async fn restored(&self, at: Option<BackupTime>) -> Result<Items, BackupError> {
        Ok(self
            .restore(&Model::new(0), at, PartitionFilter::All)
            .await?
            .0)
    }

    pub(super) async fn verify(&self) -> Verification {
        crate::verify(&self.repository, None, &self.meter)
            .await
            .unwrap()
    }

    pub(super) async fn prune(&self, keep_s: u64) -> Result<crate::Pruned, BackupError> {
        crate::prune(
            &self.repository,
            Retention {
                keep: Duration::from_secs(keep_s),
                thin: None,
            },
            false,
            &self.meter,
        )
        .await
    }

    /// The newest first.
    pub(super) async fn times(&self) -> Vec<BackupTime> {
        self.repository
            .manifests()
            .map_ok(|manifest| manifest.time)
            .try_collect()
            .await
            .unwrap()
    }

    pub(super) async fn paths(&self) -> Vec<Path> {
        self.store
            .list(None)
            .map_ok(|object| object.location)
            .try_collect()
            .await
            .unwrap()
    }

    /// The store dates objects by the real clock, so the leases of an interrupted command would
    /// stay.
    pub(super) async fn expire_leases(&self) {
        for path in self
            .paths()
            .await
            .iter()
            .filter(|path| path.as_ref().starts_with("lease-"))
        {
            self.store.delete(path).await.unwrap();
        }
    }
}

pub(super) fn recipient() -> Recipient {
    Recipient::new(RECIPIENT, AUTH_KEY).unwrap()
}

pub(super) fn private_keys(text: &str) -> PrivateKeys {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    PrivateKeys::read(file.path()).unwrap()
}

pub(super) fn slow(
    store: &Arc<InMemory>,
    keys: Option<PrivateKeys>,
    recipient: Option<Recipient>,
) -> Repository {
    delayed(store, Duration::from_millis(15), keys, recipient)
}

/// Each request to the store takes `delay`.
pub(super) fn delayed(
    store: &Arc<InMemory>,
    delay: Duration,
    keys: Option<PrivateKeys>,
    recipient: Option<Recipient>,
) -> Repository {
    let delays = ThrottleConfig {
        wait_delete_per_call: delay,
        wait_get_per_call: delay,
        wait_list_per_call: delay,
        wait_list_with_delimiter_per_call: delay,
        wait_put_per_call: delay,
        ..ThrottleConfig::default()
    };
    let store = Arc::new(ThrottledStore::new(Arc::clone(store), delays));
    Repository::new(
        Storage::Objects(S3Store::new(store.clone(), store)),
        "s3://memory".parse().unwrap(),
        keys,
        recipient,
    )
}
