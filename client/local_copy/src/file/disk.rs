//! This process's connection to the file. It runs the steps of all threads one at a time, and publishes their results.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, ReentrantMutex};
use rand::rngs::StdRng;

use super::connection::{APPLICATION_ID, Database, from_json, naming, to_json};
use super::rows::{Rows, Snapshot};
use super::state::{Header, Health, PartitionState, Summary, SyncFailure, VERSION};
use super::step::{Outcome, PartitionStep, Step, random_id};
use super::{migration, stored};
use crate::encryption::KeyRing;
use crate::options::check_separator;
use crate::{Error, ErrorKind, ItemKey, Options, Progress, Result, Scope, Sharing, Status, code};

/// An open file.
pub(crate) struct Disk {
    pub(crate) path: PathBuf,
    /// The random id of this call of `open`.
    pub(crate) instance: String,
    pub(crate) last_edit_at_open: u64,
    /// `None` once the file is closed. The lock is reentrant only so that a call from within a step fails, and does not
    /// hang.
    link: ReentrantMutex<RefCell<Option<Link>>>,
    view: Mutex<View>,
}

struct Link {
    database: Database,
    header: Arc<Header>,
    /// SQLite's count of other connections' commits when `header` was read.
    data_version: Option<i64>,
    ownership: Ownership,
    random: StdRng,
}

/// With [`Sharing::OneProcess`], the instance that has written last owns the file, and an earlier owner closes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ownership {
    Shared,
    Unclaimed,
    Claimed,
}

/// The file's state after this process's last step. Reading it never waits for the disk.
#[derive(Default)]
struct View {
    header: Arc<Header>,
    followed: BTreeMap<String, Arc<PartitionState>>,
    refused: Arc<[(ItemKey, Error)]>,
    /// What could not be written to the file, and so applies only to this process.
    unsaved_health: Option<Health>,
    unsaved_failure: Option<SyncFailure>,
    is_closed: bool,
    /// The receipts that are left on the server after this process has erased the file.
    orphaned_receipts: Vec<ItemKey>,
    news: Option<News>,
}

/// What has changed since the application was last told. The status may have changed even if no item has.
#[derive(Default)]
pub(crate) struct News {
    pub(crate) keys: BTreeSet<ItemKey>,
    /// Whether another process has changed items.
    pub(crate) has_unnamed_changes: bool,
}

/// A partition whose state is kept in memory, so that tasks can wait for conditions on it.
pub(crate) struct Followed {
    disk: Arc<Disk>,
    pub(crate) key: String,
}

impl Disk {
    /// Opens, creates or upgrades the file.
    pub(crate) fn open(
        path: &Path,
        scope: &Scope,
        options: &Options,
        mut random: StdRng,
    ) -> Result<Self> {
        if let Scope::Prefix(prefix) = scope {
            check_separator(prefix)?;
        }
        // The readers of this scope could not decrypt values under the ring of another prefix.
        let key = scope.key();
        if let Some(prefix) = options.encryption.as_ref().map(KeyRing::prefix)
            && !key.starts_with(prefix)
        {
            return Err(Error::invalid(format!(
                "the key ring of {prefix:?} does not cover {key:?}: use the ring of that user or group"
            )));
        }

        let open = |random: &mut StdRng| {
            let database = Database::open_or_create(path)?;
            let header = prepare(&database, path, scope, options, random)?;
            Ok((database, Arc::new(header)))
        };
        let (database, header) = open(&mut random).map_err(|error| naming(path, error))?;

        let mut disk = Self {
            path: path.to_owned(),
            instance: random_id(&mut random, 4),
            last_edit_at_open: header.last_edit,
            link: ReentrantMutex::new(RefCell::new(Some(Link {
                database,
                header,
                data_version: None,
                ownership: match options.sharing {
                    Sharing::OneProcess => Ownership::Unclaimed,
                    Sharing::Processes => Ownership::Shared,
                },
                random,
            }))),
            view: Mutex::default(),
        };
        disk.read(|_| Ok(())).map_err(|error| naming(path, error))?;
        if let Some(device_id) = &options.device_id {
            disk.adopt(device_id)?;
        }
        disk.view.get_mut().news = None;
        Ok(disk)
    }

    /// Runs `action` in a read transaction.
    pub(crate) fn read<T>(&self, action: impl FnOnce(Snapshot<'_>) -> Result<T>) -> Result<T> {
        self.with_link(|link| {
            let transaction = link.database.begin_reading()?;
            self.refresh(
                &link.database,
                &mut link.header,
                &mut link.data_version,
                link.ownership,
            )?;
            let result = action(Snapshot {
                database: &link.database,
                header: &link.header,
            })?;
            transaction.commit().map(|()| result)
        })
    }

    /// Runs `action` in a write transaction, which is on the disk when the call returns. A step that changes nothing
    /// costs no flush.
    pub(crate) fn write<T>(&self, action: impl FnOnce(&mut Step<'_>) -> Result<T>) -> Result<T> {
        self.with_link(|link| {
            let database = &link.database;
            let transaction = database.begin_writing()?;
            self.refresh(
                database,
                &mut link.header,
                &mut link.data_version,
                link.ownership,
            )?;

            let mut step = Step::new(database, Header::clone(&link.header), &mut link.random);
            if link.ownership == Ownership::Unclaimed {
                step.header.owner = Some(self.instance.clone());
            }
            let result = action(&mut step)?;
            let (header, outcome) = step.finish();

            let has_new_header = header != *link.header;
            if has_new_header {
                database.execute("UPDATE state SET json = ?", [to_json(&header)])?;
            }
            let has_new_refusals = header.refusal_changes != link.header.refusal_changes;
            let snapshot = Snapshot {
                database,
                header: &header,
            };
            let refused = has_new_refusals.then(|| snapshot.refusals()).transpose()?;
            transaction.commit()?;

            if link.ownership == Ownership::Unclaimed {
                link.ownership = Ownership::Claimed;
            }
            if has_new_header || !outcome.states.is_empty() {
                link.header = Arc::new(header);
                self.view.lock().publish(&link.header, outcome, refused);
            }
            Ok(result)
        })
    }

    /// Returns the header as of this process's last step.
    pub(crate) fn header(&self) -> Arc<Header> {
        self.view.lock().header.clone()
    }

    /// Keeps the state of a partition in memory until the result is dropped. Only one task may follow a partition.
    pub(crate) fn follow(self: &Arc<Self>, key: &str) -> Result<Followed> {
        self.read(|snapshot| {
            let state = Arc::new(snapshot.partition_state(key)?);
            let earlier = self.view.lock().followed.insert(key.to_owned(), state);
            assert!(earlier.is_none(), "two tasks sync one partition");
            Ok(Followed {
                disk: self.clone(),
                key: key.to_owned(),
            })
        })
    }

    pub(crate) fn status(&self) -> Status {
        let view = self.view.lock();
        let health = view.unsaved_health.as_ref().unwrap_or(&view.header.health);
        let last_refusal = || view.refused.last().map(|(_, error)| error.clone());
        Status {
            live: health.live,
            offline: health.offline,
            unsent: view.header.unsent,
            refused: view.refused.clone(),
            error: health.error.clone().or_else(last_refusal),
            progress: view.header.progress,
        }
    }

    pub(crate) fn take_news(&self) -> Option<News> {
        self.view.lock().news.take()
    }

    pub(crate) fn has_news(&self) -> bool {
        self.view.lock().news.is_some()
    }

    /// Publishes the health to all processes, or only to this process if the file cannot be written.
    pub(crate) fn report(&self, health: Health) {
        let is_saved = |view: &View| view.header.health == health;
        let is_needless =
            |view: &View| view.is_closed || (is_saved(view) && view.unsaved_health.is_none());
        if is_needless(&self.view.lock()) {
            return;
        }
        self.write(|step| {
            step.header.health = health.clone();
            Ok(())
        })
        .ok();

        let mut view = self.view.lock();
        if !view.is_closed {
            view.unsaved_health = (!is_saved(&view)).then_some(health);
            view.news.get_or_insert_default();
        }
    }

    /// Makes calls of `sync` fail in all processes, or only in this process if the file cannot be written.
    pub(crate) fn fail_syncs(&self, mut failure: SyncFailure) {
        let header = self.header();
        failure.upto = failure.upto.max(
            header
                .sync_failure
                .as_ref()
                .map_or(0, |earlier| earlier.upto),
        );
        if failure.upto <= header.answered {
            return;
        }
        let saved = self.write(|step| {
            step.header.sync_failure = Some(failure.clone());
            Ok(())
        });
        self.view.lock().unsaved_failure = saved.is_err().then_some(failure);
    }

    /// Returns the failure of the call of `sync` with this number, if it has failed.
    pub(crate) fn sync_failure(&self, number: u64) -> Option<SyncFailure> {
        let view = self.view.lock();
        let mut failures = view.unsaved_failure.iter().chain(&view.header.sync_failure);
        failures.find(|failure| failure.upto >= number).cloned()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.view.lock().is_closed
    }

    pub(crate) fn close(&self) -> Result<()> {
        match self.with_link(|_| Err::<(), _>(Error::closed())) {
            Err(error) if error.code != code::CLOSED => Err(error),
            _ => Ok(()),
        }
    }

    /// Closes the file, unless another thread is in a step. After a `fork`, such a thread would never end its step.
    pub(crate) fn close_unless_busy(&self) {
        if let Some(_link) = self.link.try_lock().filter(|_| !self.view.is_locked()) {
            self.close().ok();
        }
    }

    /// Empties the file, and closes it. Other processes close it at their next step.
    pub(crate) fn erase(&self, discard_unsent: bool) -> Result<()> {
        let receipts = self.with_link(
            |Link {
                 database, header, ..
             }| {
                stored::empty(database, |summary| {
                    stored::check_erasable(own_summary(summary, header)?, discard_unsent)?;
                    let is_own =
                        |state: &PartitionState| state.batches > 0 && state.copied_at.is_none();
                    Snapshot { database, header }
                        .each_partition(|state| is_own(&state).then_some(state.receipt))
                })
            },
        )?;
        self.view.lock().orphaned_receipts = receipts
            .into_iter()
            .map(|(key, receipt)| ItemKey::new(key, receipt))
            .collect();
        self.close()
    }

    pub(crate) fn take_orphaned_receipts(&self) -> Vec<ItemKey> {
        mem::take(&mut self.view.lock().orphaned_receipts)
    }

    /// Gives the current thread the connection. Closes the file if `action` finds that it was erased, deleted, taken
    /// over or upgraded. After an upgrade, closing lets the process with the newer library sync.
    fn with_link<T>(&self, action: impl FnOnce(&mut Link) -> Result<T>) -> Result<T> {
        let cell = self.link.lock();
        let reentry = |_| Error::invalid("the function of `update` must not use the copy");
        let mut link = cell.try_borrow_mut().map_err(reentry)?;
        let result = action(link.as_mut().ok_or_else(Error::closed)?);

        if let Err(error) = &result
            && [code::CLOSED, code::NEWER_VERSION].contains(&error.code.as_str())
        {
            *link = None;
            let mut view = self.view.lock();
            view.is_closed = true;
            view.unsaved_health = Some(Health {
                error: Some(Error::closed()),
                ..Health::default()
            });
            view.news.get_or_insert_default();
        }
        result
    }

    /// Reads the states again if another connection has written the file. Runs at the start of each transaction.
    fn refresh(
        &self,
        database: &Database,
        header: &mut Arc<Header>,
        data_version: &mut Option<i64>,
        ownership: Ownership,
    ) -> Result<()> {
        let version = database.one("PRAGMA data_version", [], |row| row.get(0))?;
        if version == *data_version {
            return Ok(());
        }

        own_summary(database.summary()?.as_ref(), header)?;
        let saved: Header = from_json(&database.header_json()?.ok_or_else(Error::closed)?)?;
        if ownership == Ownership::Claimed && saved.owner.as_ref() != Some(&self.instance) {
            return Err(Error::closed());
        }

        let snapshot = Snapshot {
            database,
            header: &saved,
        };
        let has_new_refusals =
            data_version.is_none() || saved.refusal_changes != header.refusal_changes;
        let refused = has_new_refusals.then(|| snapshot.refusals()).transpose()?;
        let mut outcome = Outcome {
            has_unnamed_changes: saved.item_changes != header.item_changes,
            ..Outcome::default()
        };
        let followed: Vec<_> = self.view.lock().followed.keys().cloned().collect();
        for key in followed {
            let state = snapshot.partition_state(&key)?;
            outcome.states.push((key, state));
        }

        *header = Arc::new(saved);
        *data_version = version;
        self.view.lock().publish(header, outcome, refused);
        Ok(())
    }

    /// Records the id of this device, and notices if the file has come from another device.
    fn adopt(&self, device_id: &str) -> Result<()> {
        let known = self.header().device_id.clone();
        if known.as_deref() == Some(device_id) {
            return Ok(());
        }
        let adopted = self.write(|step| {
            let earlier = step.header.device_id.replace(device_id.to_owned());
            if earlier.is_none_or(|earlier| earlier == device_id) {
                return Ok(());
            }
            step.each_partition(|step| {
                step.notice_other_device();
                Ok(())
            })
        });
        // A file without an id can be read on a full disk, and gets its id when it is next opened.
        if known.is_some() { adopted } else { Ok(()) }
    }
}

impl View {
    fn publish(
        &mut self,
        header: &Arc<Header>,
        mut outcome: Outcome,
        refused: Option<Vec<(ItemKey, Error)>>,
    ) {
        self.header = header.clone();
        for (key, state) in outcome.states {
            if let Some(followed) = self.followed.get_mut(&key) {
                *followed = Arc::new(state);
            }
        }
        if let Some(refused) = refused {
            self.refused = refused.into();
        }

        let news = self.news.get_or_insert_default();
        news.keys.append(&mut outcome.changed);
        news.has_unnamed_changes |= outcome.has_unnamed_changes;
    }
}

impl Followed {
    /// Returns the partition's state as of this process's last step.
    pub(crate) fn state(&self) -> Arc<PartitionState> {
        self.disk.view.lock().followed[&self.key].clone()
    }

    pub(crate) fn read<T>(&self, action: impl FnOnce(&Rows<'_>) -> Result<T>) -> Result<T> {
        self.disk
            .read(|snapshot| action(&snapshot.rows(&self.key)?))
    }

    pub(crate) fn write<T>(
        &self,
        action: impl FnOnce(&mut PartitionStep<'_, '_>) -> Result<T>,
    ) -> Result<T> {
        self.disk.write(|step| step.partition(&self.key, action))
    }
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.disk.view.lock().followed.remove(&self.key);
    }
}

/// Returns `summary` if it still describes the local copy with this `header`, in a version that this library can write.
fn own_summary<'a>(summary: Option<&'a Summary>, header: &Header) -> Result<&'a Summary> {
    let summary = summary.ok_or_else(Error::closed)?;
    summary.check_version()?;
    if summary.identity == header.identity {
        Ok(summary)
    } else {
        Err(Error::closed())
    }
}

/// Checks that the file is a local copy of `scope`, after creating or upgrading it if necessary. Returns its header.
fn prepare(
    database: &Database,
    path: &Path,
    scope: &Scope,
    options: &Options,
    random: &mut StdRng,
) -> Result<Header> {
    let refuse = |problem: &str| Err(Error::invalid(format!("{} {problem}", path.display())));
    let inspect = || {
        let marks = "SELECT application_id, (SELECT count(*) FROM sqlite_master) FROM pragma_application_id";
        match database.one(marks, [], |row| <(i32, u64)>::try_from(row))? {
            Some((0 | APPLICATION_ID, 0)) => return Ok(None),
            Some((APPLICATION_ID, _)) => {}
            _ => return refuse("is another database: give the copy a file of its own"),
        }
        let Some(summary) = database.summary()? else {
            return Ok(None);
        };
        summary.check_version()?;
        if summary.scope() != *scope {
            return refuse("is the copy of another partition or prefix");
        }
        Ok(Some(summary))
    };
    let is_current = |summary: &Option<Summary>| {
        summary
            .as_ref()
            .is_some_and(|summary| summary.version == VERSION)
    };

    let found = inspect()?;
    database.make_durable()?;
    if !is_current(&found) {
        let transaction = database.begin_writing()?;
        // Another process may have been faster.
        let found = inspect()?;
        if !is_current(&found) {
            create(
                database,
                path,
                scope,
                found.is_none().then_some(options),
                random,
            )?;
        }
        transaction.commit()?;
    }

    let json = database.header_json()?.ok_or_else(Error::closed)?;
    let header: Header = from_json(&json)?;
    if options.encryption.is_some() && header.key_rings.is_none() {
        let message = "this local copy was created without `encryption`: copy its items to a new, encrypted partition, \
                       or erase it";
        return Err(Error::new(
            ErrorKind::InvalidRequest,
            code::NOT_ENCRYPTED,
            message,
        ));
    }
    match (header.acknowledged, options.is_feed) {
        (Some(_), false) => refuse("belongs to a change feed").map(|_| header),
        (None, true) => refuse("is a local copy, and not a change feed").map(|_| header),
        _ => Ok(header),
    }
}

/// Creates the tables and the header, and moves the content of an old file into them. Only a new file has `options`.
fn create(
    database: &Database,
    #[cfg_attr(not(unix), expect(unused_variables))] path: &Path,
    scope: &Scope,
    options: Option<&Options>,
    random: &mut StdRng,
) -> Result<()> {
    database
        .0
        .pragma_update(None, "application_id", APPLICATION_ID)?;
    database.0.execute_batch(include_str!("schema.sql"))?;

    let header = Header {
        version: VERSION,
        partition_key: scope.key().to_owned(),
        is_prefix: matches!(scope, Scope::Prefix(_)),
        identity: random_id(random, 16),
        acknowledged: options.is_some_and(|options| options.is_feed).then_some(0),
        key_rings: options
            .and_then(|options| options.encryption.as_ref())
            .map(|_| Vec::new()),
        progress: Some(Progress::default()),
        ..Header::default()
    };
    let mut step = Step::new(database, header, random);
    if let Some(old_state) = database.header_json()? {
        // With the same identity, a running process of an earlier library reports the upgrade, and not an erasure.
        step.header.identity = from_json::<Summary>(&old_state)?.identity;
        migration::upgrade(&mut step, &old_state)?;
    } else {
        // The application may have created the empty file with a more permissive mode.
        #[cfg(unix)]
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).ok();
        migration::drop_old_tables(&step)?;
        if let Scope::Partition(key) = scope {
            step.partition(key, |_| Ok(()))?;
        }
    }
    database
        .execute("REPLACE INTO state VALUES (0, ?)", [to_json(&step.header)])
        .map(drop)
}
