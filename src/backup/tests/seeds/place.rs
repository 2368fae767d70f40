//! The location of the test repository: a directory, or an in-memory object store.

use super::circumstances::Circumstances;
use crate::repository::names::Name;
use crate::repository::storage::Storage;
use crate::tests::world::delayed;
use crate::{PrivateKeys, Recipient, Repository, RepositoryLocation};
use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

pub(super) enum Place {
    Folder(TempDir),
    Objects(Arc<InMemory>, Duration),
}

impl Place {
    pub(super) fn new(circumstances: &Circumstances) -> Place {
        if !circumstances.is_folder {
            return Place::Objects(Arc::default(), circumstances.latency);
        }
        // A disk would spend most of the test's time on flushes.
        let folder = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new());
        Place::Folder(folder.unwrap())
    }

    /// Opens the repository as a new process does.
    pub(super) fn open(&self, keys: Option<PrivateKeys>, to: Option<Recipient>) -> Repository {
        match self {
            Place::Objects(store, latency) => delayed(store, *latency, keys, to),
            Place::Folder(folder) => {
                let location = RepositoryLocation::Folder(folder.path().to_owned());
                Repository::new(
                    Storage::folder(folder.path().to_owned()),
                    location,
                    keys,
                    to,
                )
            }
        }
    }

    /// The version of each object but the leases and the mark of a fork.
    pub(super) async fn objects(&self) -> BTreeMap<String, String> {
        let mut objects = self.all().await;
        objects.retain(|name, _| name != "fork" && !name.starts_with("lease-"));
        objects
    }

    pub(super) async fn leases(&self) -> Vec<String> {
        let names = self.all().await.into_keys();
        names.filter(|name| name.starts_with("lease-")).collect()
    }

    /// Both kinds date their objects by the real clock. So under virtual time no lease expires by
    /// itself, and on a slow machine one may expire early.
    pub(super) async fn expire_leases(&self) {
        for name in self.leases().await {
            self.open(None, None).delete(&[name]).await.unwrap();
        }
    }

    /// See [`Place::expire_leases`]. Their holder must not be about to release one.
    pub(super) async fn renew_leases(&self) {
        for name in self.leases().await {
            match self {
                Place::Objects(store, _) => _ = store.put(&name.into(), "".into()).await.unwrap(),
                Place::Folder(folder) => fs::write(folder.path().join(name), "").unwrap(),
            }
        }
    }

    /// Returns the stored bytes of an object.
    pub(super) async fn read(&self, name: Name) -> Vec<u8> {
        let name = name.to_string();
        match self {
            Place::Objects(store, _) => {
                let object = store.get(&name.into()).await.unwrap();
                object.bytes().await.unwrap().to_vec()
            }
            Place::Folder(folder) => fs::read(folder.path().join(name)).unwrap(),
        }
    }

    /// Overwrites the stored bytes of an object, or deletes the object if `bytes` is `None`.
    pub(super) async fn replace(&self, name: Name, bytes: Option<Vec<u8>>) {
        let name = name.to_string();
        match (self, bytes) {
            (Place::Objects(store, _), Some(bytes)) => {
                store.put(&name.into(), bytes.into()).await.unwrap();
            }
            (Place::Objects(store, _), None) => store.delete(&name.into()).await.unwrap(),
            (Place::Folder(folder), Some(bytes)) => {
                fs::write(folder.path().join(name), bytes).unwrap();
            }
            (Place::Folder(folder), None) => fs::remove_file(folder.path().join(name)).unwrap(),
        }
    }

    async fn all(&self) -> BTreeMap<String, String> {
        match self {
            Place::Objects(store, _) => {
                let listed = store.list(None);
                let versions = listed.map_ok(|it| (it.location.to_string(), it.e_tag.unwrap()));
                versions.try_collect().await.unwrap()
            }
            Place::Folder(folder) => files(folder),
        }
    }
}

fn files(root: &TempDir) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    let mut folders = vec![root.path().to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            // A write in progress may have renamed the file since it was listed.
            let Ok(file) = path.metadata() else { continue };
            if file.is_dir() {
                folders.push(path);
            } else {
                let name = path.strip_prefix(root).unwrap().display().to_string();
                files.insert(name, format!("{:?}", file.modified().unwrap()));
            }
        }
    }
    files
}
