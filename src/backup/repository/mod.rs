//! The place where backups are kept.

pub(crate) mod encryption;
pub(crate) mod lease;
pub(crate) mod location;
pub(crate) mod names;

use super::error::BackupError;
use super::limits::{DELETIONS_MAX, OBJECT_BYTES_MAX};
use super::record::{BackupTime, decode, encode};
use encryption::{PrivateKeys, Recipient};
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use location::RepositoryLocation;
use names::{Contents, Manifest, Name, RunId};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::ready;
use std::io::{self, Read};
use troupe_base::ids::ClusterId;

/// The backups of one cluster.
pub struct Repository {
    pub(super) store: Box<dyn ObjectStore>,
    pub(super) location: RepositoryLocation,
    keys: Option<PrivateKeys>,
    uploaded_bytes: Cell<u64>,
}

/// Backups that follow each other without a gap. `backup create` makes a span of one.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpan {
    /// The time of the first backup.
    pub from: BackupTime,
    /// The time of the last backup, which the other fields describe.
    pub to: BackupTime,
    pub backups: u64,
    /// How many buckets it holds; `None` if the backup is damaged.
    pub buckets: Option<usize>,
    /// Whether those are all buckets of the cluster.
    pub whole: bool,
    pub encrypted: bool,
    /// Whether it holds the secrets of access keys.
    pub secrets: bool,
}

impl Repository {
    /// Opens a repository that exists. Without `keys`, encrypted items cannot be read.
    ///
    /// # Errors
    /// [`BackupError::NoRepository`], or why the store cannot be used.
    pub async fn open(
        location: &RepositoryLocation,
        keys: Option<PrivateKeys>,
    ) -> Result<Repository, BackupError> {
        let repository = Repository::new(location.connect()?, location.clone(), keys);
        // Backups stay readable if only the cluster's id is lost.
        if repository.folders("manifests").await?.is_empty() && !repository.has(Name::Repository).await? {
            return Err(BackupError::NoRepository(location.to_string()));
        }
        Ok(repository)
    }

    /// Opens a repository for new backups. The first one initialises it.
    ///
    /// # Errors
    /// Why the folder or the S3 settings cannot be used.
    pub fn open_or_create(location: &RepositoryLocation) -> Result<Repository, BackupError> {
        location.prepare()?;
        Ok(Repository::new(location.connect()?, location.clone(), None))
    }

    /// All spans, the oldest first.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub async fn spans(&self) -> Result<Vec<BackupSpan>, BackupError> {
        let mut manifests = self.manifests(None);
        let mut spans = Vec::<BackupSpan>::new();
        // For each run, its oldest span so far and the position at which that begins.
        let mut oldest: BTreeMap<RunId, (usize, u64)> = BTreeMap::new();
        while let Some(manifest) = manifests.try_next().await? {
            let Manifest { time, run, position, .. } = manifest;
            if let Some((at, first)) =
                oldest.get_mut(&run).filter(|(_, first)| first.checked_sub(1) == Some(position))
            {
                spans[*at].from = time;
                *first = position;
                spans[*at].backups += 1;
                continue;
            }
            let contents = intact(self.contents(manifest).await)?;
            let is = |flag: fn(&Contents) -> bool| contents.as_ref().is_some_and(flag);
            oldest.insert(run, (spans.len(), position));
            spans.push(BackupSpan {
                from: time,
                to: time,
                backups: 1,
                buckets: contents.as_ref().map(|contents| contents.buckets.len()),
                whole: is(|contents| contents.is_whole),
                encrypted: is(|contents| contents.is_encrypted),
                secrets: is(|contents| contents.has_secrets),
            });
        }
        spans.sort_by_key(|span| span.from);
        Ok(spans)
    }

    pub(crate) fn new(
        store: Box<dyn ObjectStore>,
        location: RepositoryLocation,
        keys: Option<PrivateKeys>,
    ) -> Repository {
        Repository { store, location, keys, uploaded_bytes: Cell::new(0) }
    }

    /// Checks that `cluster` may add backups. Otherwise the empty cluster that replaces a lost one would bury the backups
    /// that it is about to restore, and a forgotten option would put plain items beside encrypted ones.
    pub(crate) async fn claim(&self, cluster: ClusterId, is_encrypted: bool) -> Result<(), BackupError> {
        match self.get::<ClusterId>(Name::Repository).await {
            Err(BackupError::Missing(_)) => self.put(Name::Repository, &cluster, None).await?,
            Ok(owner) if owner != cluster => {
                return Err(BackupError::OtherCluster(self.location.to_string()));
            }
            owner => _ = owner?,
        }
        if !is_encrypted
            && let Some(newest) = self.manifests(None).try_next().await?
            && intact(self.contents(newest).await)?.is_some_and(|contents| contents.is_encrypted)
        {
            return Err(BackupError::WouldBePlain);
        }
        Ok(())
    }

    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.get()
    }

    /// The object is durable when this returns, and appears whole or not at all.
    pub(crate) async fn put(
        &self,
        name: Name,
        content: &impl Serialize,
        recipient: Option<&Recipient>,
    ) -> Result<(), BackupError> {
        let object = pack(name, &encode(content), recipient).map_err(BackupError::Encoding)?;
        self.uploaded_bytes.set(self.uploaded_bytes.get() + object.len() as u64);
        self.store
            .put(&path(name), object.into())
            .await
            .map(drop)
            .map_err(|error| self.location.failure(error))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, name: Name) -> Result<T, BackupError> {
        decode(&self.content(name).await?).ok_or_else(|| BackupError::Damaged(name.to_string()))
    }

    /// Like [`Repository::get`], but `None` for an object that is missing or damaged.
    pub(crate) async fn get_if_intact<T: DeserializeOwned>(
        &self,
        name: Name,
    ) -> Result<Option<T>, BackupError> {
        intact(self.get(name).await)
    }

    /// Downloads, checks, decrypts and decompresses an object.
    pub(crate) async fn content(&self, name: Name) -> Result<Vec<u8>, BackupError> {
        let object = match self.store.get(&path(name)).await {
            Err(object_store::Error::NotFound { .. }) => return Err(BackupError::Missing(name.to_string())),
            Ok(object) if object.meta.size > OBJECT_BYTES_MAX => {
                return Err(BackupError::Damaged(name.to_string()));
            }
            Ok(object) => object.bytes().await,
            Err(error) => Err(error),
        };
        unpack(name, &object.map_err(|error| self.location.failure(error))?, self.keys.as_ref())
    }

    pub(crate) async fn contents(&self, manifest: Manifest) -> Result<Contents, BackupError> {
        self.get(Name::Contents(manifest.run, manifest.contents)).await
    }

    pub(crate) async fn has(&self, name: Name) -> Result<bool, BackupError> {
        match self.store.head(&path(name)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            found => found.map(|_| true).map_err(|error| self.location.failure(error)),
        }
    }

    /// Deletes in order. A folder would work on several files at once, and an S3 store takes them in one request.
    pub(crate) async fn delete(&self, names: &[Name]) -> Result<(), BackupError> {
        let is_folder = matches!(self.location, RepositoryLocation::Folder(_));
        for names in names.chunks(if is_folder { 1 } else { DELETIONS_MAX }) {
            self.location.check_inside(&names[0].to_string())?;
            self.delete_together(names).await?;
        }
        Ok(())
    }

    async fn delete_together(&self, names: &[Name]) -> Result<(), BackupError> {
        let paths: Vec<_> = names.iter().map(|name| Ok(path(*name))).collect();
        let mut outcomes = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.location.failure(error)),
            }
        }
        Ok(())
    }

    /// The objects below a folder with their sizes, in any order. Other people's files are left out.
    pub(crate) fn objects(&self, folder: &str) -> LocalBoxStream<'_, Result<(Name, u64), BackupError>> {
        let listed = self.store.list(Some(&Path::from(folder))).map_err(|error| self.location.failure(error));
        let named = |object: object_store::ObjectMeta| {
            Name::parse(object.location.as_ref()).map(|name| (name, object.size))
        };
        listed.try_filter_map(move |object| ready(Ok(named(object)))).boxed_local()
    }

    /// The backups from `latest` or before, the newest first. It lists one hour at a time.
    pub(crate) fn manifests(
        &self,
        latest: Option<BackupTime>,
    ) -> LocalBoxStream<'_, Result<Manifest, BackupError>> {
        let latest = latest.unwrap_or(BackupTime(u64::MAX));
        let hours = stream::once(self.folders("manifests")).map_ok(move |mut hours| {
            hours.retain(|hour| *hour <= latest.hour());
            hours.sort_unstable();
            stream::iter(hours.into_iter().rev().map(Ok::<_, BackupError>))
        });
        let of_hour = move |hour: String| async move {
            let mut names: Vec<_> = self.objects(&format!("manifests/{hour}")).try_collect().await?;
            names.sort_unstable();
            Ok(stream::iter(names.into_iter().rev().filter_map(move |(name, _)| match name {
                Name::Manifest(manifest) if manifest.time <= latest => Some(Ok(manifest)),
                _ => None,
            })))
        };
        hours.try_flatten().and_then(of_hour).try_flatten().boxed_local()
    }

    /// The names of the folders within a folder.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>, BackupError> {
        let listed = self.store.list_with_delimiter(Some(&Path::from(folder))).await;
        let folders = listed.map_err(|error| self.location.failure(error))?.common_prefixes;
        Ok(folders.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }
}

fn path(name: Name) -> Path {
    Path::from(name.to_string())
}

fn intact<T>(read: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match read {
        Err(BackupError::Missing(_) | BackupError::Damaged(_)) => Ok(None),
        read => read.map(Some),
    }
}

// The bytes of an object.
//
// ```text
// object  "troupe" ‖ format u8 ‖ body ‖ SHA-256(name ‖ all before it)
// body    0 ‖ zstd(content) | 1 ‖ age(zstd(content))
// ```
//
// The checksum covers the stored bytes, so damage is found without the private key. It covers the name, so an object in
// the wrong place is damaged too.

const MAGIC: &[u8] = b"troupe";
const FORMAT: u8 = 4;

/// The fastest regular level: a continuous backup shares its processor with clients.
const ZSTD_LEVEL: i32 = 1;

pub(crate) fn pack(name: Name, content: &[u8], recipient: Option<&Recipient>) -> io::Result<Vec<u8>> {
    let compressed = zstd::bulk::compress(content, ZSTD_LEVEL)?;
    let mut object = [MAGIC, &[FORMAT, u8::from(recipient.is_some())]].concat();
    match recipient {
        Some(recipient) => recipient.encrypt(&compressed, &mut object)?,
        None => object.extend(compressed),
    }
    object.extend(checksum(name, &object));
    if content.len().max(object.len()) as u64 >= OBJECT_BYTES_MAX {
        return Err(io::Error::other("it has an item of more than 100 MiB, which could not be restored"));
    }
    Ok(object)
}

/// [`BackupError::NoIdentity`] and [`BackupError::WrongIdentity`] imply that the checksum is right.
pub(crate) fn unpack(name: Name, object: &[u8], keys: Option<&PrivateKeys>) -> Result<Vec<u8>, BackupError> {
    let damaged = || BackupError::Damaged(name.to_string());
    let checked = object.split_last_chunk().filter(|(rest, sum)| checksum(name, rest) == **sum);
    let compressed: Box<dyn Read> =
        match checked.and_then(|(rest, _)| rest.strip_prefix(MAGIC)).ok_or_else(damaged)? {
            [FORMAT, 0, body @ ..] => Box::new(body),
            [FORMAT, 1, body @ ..] => match keys.ok_or(BackupError::NoIdentity)?.decrypt(body) {
                Ok(body) => Box::new(body),
                Err(age::DecryptError::NoMatchingKeys) => return Err(BackupError::WrongIdentity),
                Err(_) => return Err(damaged()),
            },
            _ => return Err(BackupError::OtherFormat(name.to_string())),
        };
    let mut content = Vec::new();
    match zstd::Decoder::new(compressed)
        .and_then(|body| body.take(OBJECT_BYTES_MAX).read_to_end(&mut content))
    {
        Ok(bytes) if (bytes as u64) < OBJECT_BYTES_MAX => Ok(content),
        Ok(_) | Err(_) => Err(damaged()),
    }
}

fn checksum(name: Name, bytes: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(name.to_string()).chain_update(bytes).finalize().into()
}
