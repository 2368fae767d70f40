//! The repository: the directory or S3 prefix in which backups are stored as objects.

pub(crate) mod claim;
pub(crate) mod encryption;
pub(crate) mod layer;
pub(crate) mod lease;
pub(crate) mod location;
pub(crate) mod names;
mod object;
pub(crate) mod order;
pub(crate) mod s3;
pub(crate) mod storage;

use super::error::BackupError;
use super::limits::{LOOKUPS_MAX, PREDECESSORS_MAX};
use super::record::{BackupTime, decode, encode};
use encryption::{PrivateKeys, Recipient};
use futures_util::future::try_join_all;
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use location::RepositoryLocation;
use names::{Backup, Baseline, Contents, Manifest, ManifestBody, Name, RunId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use storage::{Child, Storage};
use troupe_base::ids::ClusterId;

/// A handle to a directory or S3 prefix that contains the backups of one cluster.
pub struct Repository {
    storage: Storage,
    pub(super) location: RepositoryLocation,
    keys: Option<PrivateKeys>,
    pub(crate) recipient: Option<Recipient>,
    /// The cluster id that every object must contain. It is set by a claim, or read from the
    /// `repository` object, or otherwise taken from the first object that is read.
    pub(crate) cluster: Cell<Option<ClusterId>>,
    /// Whether the repository was claimed with a new encryption key that has not been recorded in
    /// the `repository` object yet.
    is_changing_key: Cell<bool>,
    pub(crate) uploaded_bytes: Cell<u64>,
}

/// A series of consecutive backups that one run has made without a gap. `backup create` produces a
/// span with a single backup.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpan {
    /// The time of the first backup in the span.
    pub from: BackupTime,
    /// The time of the last backup in the span. The fields about buckets, encryption and secrets
    /// describe this backup.
    pub to: BackupTime,
    pub backups: u64,
    /// The number of buckets in the span's last backup, or `None` if that backup is damaged.
    pub buckets: Option<usize>,
    /// Whether the span's last backup contains all buckets of the cluster.
    pub all_buckets: bool,
    pub encrypted: bool,
    /// Whether the span's last backup contains the secrets of access keys.
    pub secrets: bool,
}

impl Repository {
    /// Opens an existing repository.
    ///
    /// With `keys`, the repository accepts only objects that were written for one of these keys.
    /// Without `keys`, it verifies only checksums, and cannot read encrypted items.
    ///
    /// # Errors
    /// Returns [`BackupError::NoRepository`] if `location` contains no repository, or another error
    /// if the storage cannot be accessed.
    pub async fn open(
        location: &RepositoryLocation,
        keys: Option<PrivateKeys>,
    ) -> Result<Repository, BackupError> {
        let repository = Repository::new(location.connect()?, location.clone(), keys, None);
        // Backups stay readable if only the `repository` object, which holds the cluster id, is
        // lost.
        let is_named = repository
            .get_if_intact::<()>(Name::Repository)
            .await?
            .is_some();
        if !is_named && repository.folders("manifests").await?.is_empty() {
            return Err(BackupError::NoRepository(location.to_string()));
        }
        Ok(repository)
    }

    /// Opens a repository for writing backups, which are encrypted if `recipient` is set. Does not
    /// access the storage: a new repository is initialized by its first backup.
    ///
    /// # Errors
    /// Fails if the S3 settings are missing or invalid.
    pub fn open_or_create(
        location: &RepositoryLocation,
        recipient: Option<Recipient>,
    ) -> Result<Repository, BackupError> {
        Ok(Repository::new(
            location.connect()?,
            location.clone(),
            None,
            recipient,
        ))
    }

    /// Lists all backups, grouped into spans of consecutive backups. The last span contains the
    /// newest backup. The spans of concurrent runs overlap in time.
    ///
    /// # Errors
    /// Returns [`BackupError::Store`] if the repository cannot be accessed.
    pub async fn spans(&self) -> Result<Vec<BackupSpan>, BackupError> {
        let mut manifests = self.manifests();
        let mut spans = Vec::<BackupSpan>::new();
        // For each run, the index of its oldest span found so far, and the ordinal of the oldest
        // backup in that span.
        let mut oldest: BTreeMap<RunId, (usize, u64)> = BTreeMap::new();
        while let Some(manifest) = manifests.try_next().await? {
            let Manifest {
                time, run, ordinal, ..
            } = manifest;
            if let Some((at, first)) = oldest.get_mut(&run)
                && first.checked_sub(1) == Some(ordinal)
            {
                spans[*at].from = time;
                *first = ordinal;
                spans[*at].backups += 1;
                continue;
            }

            let contents = intact(self.contents(manifest).await)?;
            let is = |flag: fn(&Contents) -> bool| contents.as_ref().is_some_and(flag);
            oldest.insert(run, (spans.len(), ordinal));
            spans.push(BackupSpan {
                from: time,
                to: time,
                backups: 1,
                buckets: contents.as_ref().map(|contents| contents.buckets.len()),
                all_buckets: is(|contents| contents.is_whole),
                encrypted: is(|contents| contents.is_encrypted),
                secrets: is(|contents| contents.has_secrets),
            });
        }

        spans.reverse();
        Ok(spans)
    }

    pub(crate) fn new(
        storage: Storage,
        location: RepositoryLocation,
        keys: Option<PrivateKeys>,
        recipient: Option<Recipient>,
    ) -> Repository {
        Repository {
            storage,
            location,
            keys,
            recipient,
            cluster: Cell::new(None),
            is_changing_key: Cell::new(false),
            uploaded_bytes: Cell::new(0),
        }
    }

    /// Encodes `content` and stores it unencrypted as the object `name`. The write is atomic, and
    /// is durable when this function returns.
    pub(crate) async fn put(
        &self,
        name: Name,
        content: &impl Serialize,
    ) -> Result<(), BackupError> {
        self.upload(name, encode(content), None).await
    }

    /// Stores an object like [`Repository::put`], but encrypts it if the repository has a
    /// recipient.
    ///
    /// Fails if the repository's key has changed since this process claimed the repository, because
    /// the old key may be compromised.
    pub(crate) async fn put_private(
        &self,
        name: Name,
        content: &impl Serialize,
    ) -> Result<(), BackupError> {
        self.confirm_claim().await?;
        self.upload(name, encode(content), self.recipient.as_ref())
            .await
    }

    async fn upload(
        &self,
        name: Name,
        content: Vec<u8>,
        to: Option<&Recipient>,
    ) -> Result<(), BackupError> {
        let object = self
            .pack(name, &content, to)
            .map_err(BackupError::Encoding)?;
        drop(content);
        self.uploaded_bytes
            .set(self.uploaded_bytes.get() + object.len() as u64);
        self.storage
            .put(&name.to_string(), object)
            .await
            .map_err(|error| self.location.failure(error))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, name: Name) -> Result<T, BackupError> {
        decode(&self.content(name).await?).ok_or_else(|| BackupError::Damaged(name.to_string()))
    }

    /// Reads and decodes an object like [`Repository::get`], but returns `None` if the object is
    /// missing, damaged or not authentic.
    pub(crate) async fn get_if_intact<T: DeserializeOwned>(
        &self,
        name: Name,
    ) -> Result<Option<T>, BackupError> {
        intact(self.get(name).await)
    }

    /// Reads an object like [`Repository::get_if_intact`], but also returns `None` if it is an
    /// unreadable file. A new backup can do without such an object, and must not fail because of it.
    pub(crate) async fn get_if_readable<T: DeserializeOwned>(
        &self,
        name: Name,
    ) -> Result<Option<T>, BackupError> {
        let object = self.download_or_damaged(name).await;
        let content = intact(object.and_then(|object| self.unpack(name, &object)))?;
        Ok(content.and_then(|content| decode(&content)))
    }

    /// Reads the body of a manifest without authenticating it, so that manifests written with any
    /// key can be read. Returns `None` if the manifest is missing, damaged or has a different
    /// cluster id.
    ///
    /// The result may be forged, so use it only as a reason to reject an operation.
    pub(crate) async fn body_of_any_key(
        &self,
        manifest: Manifest,
    ) -> Result<Option<ManifestBody>, BackupError> {
        let name = Name::Manifest(manifest);
        let object = self.download(name).await;
        match object.and_then(|object| self.unpack_of_any_key(name, &object)) {
            // Genuine manifests are never encrypted.
            Err(BackupError::NoIdentity) => Ok(None),
            content => Ok(intact(content)?.and_then(|content| decode(&content))),
        }
    }

    /// Downloads, checks, decrypts and decompresses the object `name`, and returns its content.
    pub(crate) async fn content(&self, name: Name) -> Result<Vec<u8>, BackupError> {
        self.unpack(name, &self.download(name).await?)
    }

    /// Downloads the object `name`, checks it without decrypting it, and returns its stored size.
    /// An unreadable file counts as damaged.
    pub(crate) async fn check_intact(&self, name: Name) -> Result<u64, BackupError> {
        let object = self.download_or_damaged(name).await?;
        self.authentic_body(name, &object)?;
        Ok(object.len() as u64)
    }

    /// Downloads the object `name`. A file that exists but cannot be read counts as damaged, because
    /// that is how a disk reports a bad sector, and how Btrfs and ZFS report a flipped bit.
    async fn download_or_damaged(&self, name: Name) -> Result<Vec<u8>, BackupError> {
        let is_folder = matches!(self.storage, Storage::Folder(_));
        match self.download(name).await {
            Err(BackupError::Store { .. }) if is_folder && self.has(name).await? => {
                Err(BackupError::Damaged(name.to_string()))
            }
            object => object,
        }
    }

    async fn download(&self, name: Name) -> Result<Vec<u8>, BackupError> {
        let object = self.found(self.storage.get(&name.to_string()).await)?;
        object.ok_or_else(|| BackupError::Missing(name.to_string()))
    }

    pub(crate) async fn contents(&self, manifest: Manifest) -> Result<Contents, BackupError> {
        self.get(Name::Contents(manifest.run, manifest.contents))
            .await
    }

    pub(crate) async fn backup(&self, manifest: Manifest) -> Result<Backup, BackupError> {
        let name = Name::Manifest(manifest);
        Backup::new(
            manifest,
            self.get(name).await?,
            self.contents(manifest).await?,
        )
        .ok_or_else(|| BackupError::Damaged(name.to_string()))
    }

    /// Returns the newest continuous backup whose manifest and contents object are intact. Searches
    /// at most `PREDECESSORS_MAX` backups.
    pub(crate) async fn newest_shipped(&self) -> Result<Option<Backup>, BackupError> {
        let mut manifests = self.manifests().take(PREDECESSORS_MAX);
        while let Some(manifest) = manifests.try_next().await? {
            let backup = intact(self.backup(manifest).await)?;
            if backup
                .as_ref()
                .is_some_and(|backup| backup.contents.shipper.is_some())
            {
                return Ok(backup);
            }
        }
        Ok(None)
    }

    /// Returns the names of the catalog and the change objects that a backup needs, and of the
    /// objects that its baselines list. The result omits the manifest, the contents object and the
    /// baselines, which this function has already read.
    pub(crate) async fn needed(&self, manifest: Manifest) -> Result<Vec<Name>, BackupError> {
        let mut names = vec![Name::Catalog(manifest.run, manifest.contents)];
        for bucket in self.backup(manifest).await?.buckets() {
            let baseline: Baseline = self.get(Name::Items(bucket.scan.baseline)).await?;
            names.extend(baseline.objects().chain(bucket.changes()));
        }
        Ok(names)
    }

    /// Checks that every object that the backup `manifest` needs exists, and fails otherwise.
    /// Returns the number of objects that were looked up.
    pub(crate) async fn check_complete(&self, manifest: Manifest) -> Result<usize, BackupError> {
        let names = self.needed(manifest).await?;
        self.check_present(names.iter().copied())
            .await
            .map(|()| names.len())
    }

    /// Checks that all objects in `names` exist, and fails with `BackupError::Missing` otherwise.
    pub(crate) async fn check_present(
        &self,
        names: impl IntoIterator<Item = Name>,
    ) -> Result<(), BackupError> {
        let check = async |name| {
            if self.has(name).await? {
                Ok(())
            } else {
                Err(BackupError::Missing(name.to_string()))
            }
        };
        stream::iter(names)
            .map(check)
            .buffer_unordered(LOOKUPS_MAX)
            .try_collect()
            .await
    }

    pub(crate) async fn has(&self, name: Name) -> Result<bool, BackupError> {
        Ok(self
            .found(self.storage.look_up(&name.to_string()).await)?
            .is_some())
    }

    /// Deletes the objects in `names` concurrently. Objects that do not exist are ignored.
    pub(crate) async fn delete(&self, names: &[impl ToString]) -> Result<(), BackupError> {
        let deletions = names
            .iter()
            .map(async |name| self.found(self.storage.delete(&name.to_string()).await));
        try_join_all(deletions).await.map(drop)
    }

    /// Recursively lists the objects in `folder` with their sizes in bytes, in no particular order.
    /// Skips files whose names are not valid object names.
    pub(crate) fn objects(
        &self,
        folder: &str,
    ) -> LocalBoxStream<'_, Result<(Name, u64), BackupError>> {
        let pages = stream::try_unfold(vec![folder.to_owned()], move |mut folders| async move {
            let Some(folder) = folders.pop() else {
                return Ok(None);
            };
            let mut objects = Vec::new();
            for Child { name, object } in self.list(&folder).await? {
                let path = format!("{folder}/{name}");
                match object {
                    Some((bytes, _)) => {
                        objects.extend(Name::parse(&path).map(|name| Ok((name, bytes))));
                    }
                    None => folders.push(path),
                }
            }
            Ok::<_, BackupError>(Some((stream::iter(objects), folders)))
        });
        pages.try_flatten().boxed_local()
    }

    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>, BackupError> {
        let children = self.list(folder).await?.into_iter();
        Ok(children
            .filter(|child| child.object.is_none())
            .map(|child| child.name)
            .collect())
    }

    async fn list(&self, folder: &str) -> Result<Vec<Child>, BackupError> {
        Ok(self
            .found(self.storage.list(folder).await)?
            .unwrap_or_default())
    }

    fn found<T>(&self, result: io::Result<T>) -> Result<Option<T>, BackupError> {
        storage::found(result).map_err(|error| self.location.failure(error))
    }
}

/// Converts the result of reading an object to `None` if the object is missing, damaged or not
/// authentic. Other errors are propagated.
pub(crate) fn intact<T>(read: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match read {
        Err(error) if error.object().is_some() => Ok(None),
        read => read.map(Some),
    }
}
