//! The device's calls that concern a local copy as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k2v_client::{Bucket, ClientBuilder};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::{JoinHandle, spawn_blocking};
use troupe_local_copy::{
    self as local, ChangeFeed, Error, IndexEntry, ItemKey, KeyPart, KeyRing, LocalCopy, Options,
    QueuedChange, Range, Result, Scope, Sharing, code,
};

use crate::functions::{Observer, fetch_credentials, include, index_key};
use crate::items::{Forms, entries, range, texts};
use crate::{list, text};

/// The characters that Python's `quote` escapes.
const QUOTED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'_')
    .remove(b'.')
    .remove(b'-')
    .remove(b'~');

pub(crate) struct Application {
    runtime: Runtime,
    page: String,
    /// The arguments of the last `open`.
    opened: Value,
    bucket: Option<Bucket>,
    partition_key: String,
    background: bool,
    /// Each local copy with the task that notes its changes, by the key of its scope.
    copies: BTreeMap<String, (LocalCopy, Option<JoinHandle<()>>)>,
    observer: Arc<Observer>,
    key_ring: Option<KeyRing>,
    forms: Forms,
    last_error: Option<Error>,
    last_entry: Option<IndexEntry>,
    feed: Option<ChangeFeed>,
    last_change: Option<QueuedChange>,
}

impl Application {
    pub(crate) fn new(page: String) -> Self {
        Self {
            runtime: Runtime::new().unwrap(),
            page,
            opened: Value::Null,
            bucket: None,
            partition_key: String::new(),
            background: true,
            copies: BTreeMap::new(),
            observer: Arc::default(),
            key_ring: None,
            forms: Forms::default(),
            last_error: None,
            last_entry: None,
            feed: None,
            last_change: None,
        }
    }

    pub(crate) fn run(&mut self, name: &str, arguments: &Value) -> Value {
        self.call(name, arguments).unwrap_or_else(|error| {
            let error = self.last_error.insert(error);
            json!(if error.code.is_empty() {
                error.kind.name()
            } else {
                &error.code
            })
        })
    }

    fn call(&mut self, name: &str, arguments: &Value) -> Result<Value> {
        let first = &arguments[0];
        match name {
            "open" => {
                self.opened = arguments.clone();
                self.bucket = Some(self.connect(arguments));
                self.partition_key = text(&arguments[2]).into();
                let secret = arguments[5]["secret"].as_str();
                self.key_ring = secret
                    .map(|secret| self.ring(&arguments[5]["ring"], secret))
                    .transpose()?;
                // The other local copies stay open, as they do in Python.
                std::mem::forget(self.copies.remove(self.scope().key()));
                self.open()?;
            }
            "use" => {
                self.partition_key = text(first).into();
                self.open()?;
            }
            "reopenWithoutBackground" => {
                self.close()?;
                self.copies.remove(self.scope().key());
                self.background = false;
                self.open()?;
            }
            "close" => self.close()?,
            "erase" => self.runtime.block_on(self.copy().erase(*first == true))?,
            "eraseAll" => local::erase_all(&quoted(text(first)), arguments[1] == true)?,
            "acceptStore" => self.copy().accept_store()?,
            "setInclude" => self.copy().set_include(include(first))?,
            "move" => self
                .copy()
                .move_item(&self.item_key(first), &self.item_key(&arguments[1]))?,
            "suspend" => self.runtime.block_on(self.copy().suspend()),
            "resume" => self.copy().resume(),
            "networkChanged" => self.copy().network_changed(),
            "holdMerges" => self.observer.state().holds_merges = true,
            "releaseMerges" => self.observer.release_merges(seconds(first)),
            "openFeed" => {
                let prefix = text(&arguments[2]);
                let mut options = Options {
                    include: include(&arguments[3]),
                    ..Options::default()
                };
                if let Some(ring) = &self.key_ring {
                    options = options.encryption(ring);
                }
                let file = quoted(prefix).with_added_extension("feed");
                self.feed = Some(ChangeFeed::open(
                    &self.connect(arguments),
                    Scope::Prefix(prefix.into()),
                    file,
                    options,
                )?);
            }
            "feedAck" => {
                if let Some(change) = &self.last_change {
                    self.feed.as_ref().unwrap().acknowledge(change)?;
                }
            }
            _ => return self.ask(name, arguments),
        }
        Ok(Value::Null)
    }

    /// Makes the calls that have a result, and those for items.
    fn ask(&mut self, name: &str, arguments: &Value) -> Result<Value> {
        let first = &arguments[0];
        Ok(match name {
            "sync" => {
                let timeout = if first.is_null() {
                    Duration::MAX
                } else {
                    seconds(first)
                };
                match self.runtime.block_on(self.copy().sync(timeout)) {
                    Err(error) if error.code == code::TIMEOUT => json!(false),
                    result => result.map(|()| json!(true))?,
                }
            }
            "status" => self.status(),
            "refused" => {
                let refused = self.copy().status().refused;
                let rows = refused
                    .iter()
                    .map(|(key, error)| (&key.partition_key, &key.sort_key, &error.code));
                json!(BTreeSet::from_iter(rows))
            }
            "lastError" => {
                let error = self.last_error.as_ref().unwrap();
                json!(format!("{}: {error}", error.kind.name()))
            }
            "observed" => {
                let state = self.observer.state();
                let changed = BTreeSet::from_iter(state.changed.iter().map(|key| &key.sort_key));
                json!({"merges": state.merges, "changed": changed, "errors": state.errors})
            }
            "takeAnnouncements" => {
                let mut state = self.observer.state();
                state.changed.clear();
                json!(take(&mut state.announcements))
            }
            "takeChanged" => {
                let changed = take(&mut self.observer.state().changed);
                changed
                    .iter()
                    .map(|key| json!([key.partition_key, key.sort_key]))
                    .collect()
            }
            "keyCalls" => json!(self.observer.state().key_calls),
            "indexErrors" => json!(self.observer.state().index_errors),
            "listAll" => {
                let copies = local::list_all(&quoted(text(first)))?;
                copies
                    .iter()
                    .map(|copy| (copy.scope.key(), copy.unsent))
                    .collect()
            }
            "stored" => {
                let mut users = std::fs::read_dir(".").unwrap().flatten();
                json!(users.any(|user| {
                    user.path()
                        .read_dir()
                        .is_ok_and(|mut files| files.next().is_some())
                }))
            }
            "removeReceipts" => {
                let removal = local::remove_receipts(
                    self.bucket.as_ref().unwrap(),
                    &self.partition_key,
                    seconds(first),
                );
                json!(self.runtime.block_on(removal)?)
            }
            "newSecret" => json!(KeyRing::new_secret()),
            "createRing" => {
                let secret = KeyRing::new_secret();
                self.runtime.block_on(self.ring(first, &secret)?.create())?;
                json!(secret)
            }
            "openRing" => {
                let ring = self.ring(first, text(&arguments[1]))?;
                self.runtime.block_on(ring.refresh())?;
                json!(ring.secret())
            }
            "ring" => self
                .runtime
                .block_on(self.call_ring(text(first), &arguments[1]))?,
            "partitions" => json!(self.copy().partitions()?),
            "everything" => {
                let copy = self.copy();
                let partitions = copy.partitions()?.into_iter();
                partitions
                    .map(|key| Ok((key.clone(), entries(&copy.partition(key))?)))
                    .collect::<Result<_>>()?
            }
            "query" | "queryNext" => self.query(text(first), &arguments[1], name == "queryNext")?,
            "countIndex" => {
                let bounds = range(&arguments[1], |key| index_key(key).unwrap());
                json!(self.copy().index(text(first)).count(&bounds)?)
            }
            "feedRead" => {
                let feed = self.feed.as_ref().unwrap();
                // `try_read` must report unreadable items by itself.
                match self.runtime.block_on(feed.local_copy().sync(Duration::MAX)) {
                    Err(error) if error.code != code::UNSENT => return Err(error),
                    _ => {}
                }
                let changes = feed.try_read(first.as_u64().unwrap() as usize)?;
                self.last_change = changes.last().cloned();
                let items = changes.iter().map(|change| &change.item);
                items
                    .map(|item| json!([&*item.partition_key, item.sort_key, texts(item)]))
                    .collect()
            }
            _ => {
                let items = self.copy().partition(&self.partition_key);
                self.forms.call(&items, name, arguments)?
            }
        })
    }

    /// Returns the bucket for the first two arguments of `open` or `openFeed`.
    fn connect(&self, arguments: &Value) -> Bucket {
        let endpoints = Vec::from_iter(list(&arguments[1]["endpoints"]).iter().map(text)).join(",");
        let source = (self.page.clone(), text(&arguments[0]).to_owned());
        let builder = ClientBuilder::with_credentials("garage", endpoints, move || {
            let (page, name) = source.clone();
            async { spawn_blocking(move || fetch_credentials(&page, &name)).await? }
        });
        builder
            .build()
            .unwrap()
            .bucket(text(&arguments[1]["bucket"]))
    }

    fn ring(&self, prefix: &Value, secret: &str) -> Result<KeyRing> {
        KeyRing::new(self.bucket.as_ref().unwrap(), text(prefix), secret, None)
    }

    async fn call_ring(&self, method: &str, argument: &Value) -> Result<Value> {
        let ring = self.key_ring.as_ref().unwrap();
        Ok(match method {
            "name" => json!(ring.name(text(argument)).await?),
            "rotate" => json!(ring.rotate().await?),
            "changeSecret" => json!(ring.change_secret(text(argument)).await?),
            "invite" => json!(ring.invite(text(argument)).await?),
            "remove" => json!(ring.remove(text(argument)).await?),
            "members" => json!(ring.members().await?),
            _ => panic!("a key ring has no call {method}"),
        })
    }

    fn scope(&self) -> Scope {
        match self.opened[5]["prefix"].as_str() {
            Some(prefix) => Scope::Prefix(prefix.into()),
            None => Scope::Partition(self.partition_key.clone()),
        }
    }

    fn copy(&self) -> &LocalCopy {
        &self.copies[self.scope().key()].0
    }

    /// Opens the local copy of the current partition, unless it is open.
    fn open(&mut self) -> Result<()> {
        let scope = self.scope();
        let key = scope.key().to_owned();
        if self.copies.contains_key(&key) {
            return Ok(());
        }
        let directory = quoted(text(&self.opened[4]));
        std::fs::create_dir_all(&directory).unwrap();
        let copy = LocalCopy::open(
            self.bucket.as_ref().unwrap(),
            scope,
            directory.join(quoted(&key)),
            self.options(),
        )?;

        let mut changes = copy.changes();
        let observer = Arc::clone(&self.observer);
        let watched = copy.clone();
        // The first change stands for the items that were there before.
        self.runtime.block_on(changes.recv());
        let noting = self.runtime.spawn(async move {
            while let Some(change) = changes.recv().await {
                if change.keys.is_none() {
                    observer.state().changed.extend(all_keys(&watched));
                }
                observer.note(change);
            }
        });
        self.copies.insert(key, (copy, Some(noting)));
        Ok(())
    }

    fn options(&self) -> Options {
        let given = &self.opened[5];
        let mut options = Options {
            include: include(&given["include"]),
            newest_first: given["newestFirst"] == true,
            background: self.background,
            sharing: Sharing::Processes,
            ..Options::default()
        };
        if let Some(ring) = &self.key_ring {
            options = options.encryption(ring);
        }
        for (name, version) in given["indexes"].as_object().into_iter().flatten() {
            let observer = Arc::clone(&self.observer);
            let name = name.clone();
            let version = version.as_u64().unwrap();
            options = options.index(name.clone(), version, move |key, value| {
                observer.keys(&name, version, key, value)
            });
        }

        let observer = Arc::clone(&self.observer);
        match self.opened[3].as_str() {
            None => options,
            Some("fields") => options.merge(local::merge_fields),
            Some(_) => options.merge(move |conflict| observer.merge(conflict)),
        }
    }

    fn close(&mut self) -> Result<()> {
        let scope = self.scope();
        let (copy, noting) = self.copies.get_mut(scope.key()).unwrap();
        self.runtime.block_on(copy.close())?;
        if let Some(noting) = noting.take() {
            self.runtime.block_on(noting).unwrap();
        }
        Ok(())
    }

    fn status(&self) -> Value {
        let status = self.copy().status();
        let refused = BTreeMap::from_iter(
            status
                .refused
                .iter()
                .map(|(key, error)| (&key.sort_key, &error.code)),
        );
        json!({
            "live": status.live,
            "offline": status.offline,
            "unsent": status.unsent,
            "refused": refused,
            "progress": status.progress,
            "error": status.error.as_ref().map(|error| &error.code),
            "message": status.error.as_ref().map(|error| &error.message),
        })
    }

    fn query(&mut self, index: &str, bounds: &Value, is_next: bool) -> Result<Value> {
        let after = self
            .last_entry
            .as_ref()
            .filter(|_| is_next)
            .map(IndexEntry::position);
        let bounds = range(bounds, |key| index_key(key).unwrap());
        let mut found = self.copy().index(index).entries(&bounds, after.as_ref())?;

        let part = |part: &KeyPart| match part {
            KeyPart::Null => Value::Null,
            KeyPart::Bool(value) => json!(value),
            KeyPart::Number(value) => json!(value),
            KeyPart::Text(value) => json!(value),
        };
        let rows = found.iter().map(|IndexEntry { key, item }| {
            let key: Value = key.0.iter().map(part).collect();
            json!([
                key,
                &*item.partition_key,
                item.sort_key,
                texts(item),
                item.is_unsent
            ])
        });
        let rows = rows.collect();
        self.last_entry = found.pop().or(self.last_entry.take());
        Ok(rows)
    }

    fn item_key(&self, key: &Value) -> ItemKey {
        match key.as_str() {
            Some(sort_key) => ItemKey::new(&self.partition_key, sort_key),
            None => ItemKey::new(text(&key[0]), text(&key[1])),
        }
    }
}

fn all_keys(copy: &LocalCopy) -> Vec<ItemKey> {
    let partitions = copy.partitions().unwrap_or_default().into_iter();
    let items =
        partitions.flat_map(|key| copy.partition(key).peek(&Range::all()).unwrap_or_default());
    items
        .map(|item| ItemKey::new(&*item.partition_key, item.sort_key))
        .collect()
}

fn quoted(name: &str) -> PathBuf {
    utf8_percent_encode(name, QUOTED).to_string().into()
}

fn seconds(value: &Value) -> Duration {
    Duration::from_secs_f64(value.as_f64().unwrap_or(0.0))
}
