//! The application's calls of a local copy. The Python classes have checked the arguments.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyList, PyTuple};
use troupe_local_copy::engine::{self, Driver, SyncId};
use troupe_local_copy::{
    Basis, Edit, Error, ErrorKind, Index, IndexKey, IndexPosition, ItemKey, Options, Range, Scope,
    Sharing, code,
};

use crate::callbacks;
use crate::conversions::{
    LocalItems, StatusFields, bytes_of, exception, index_key, index_key_tuple, key_pair,
    status_fields, try_engine, values_tuple,
};
use crate::engine::{Engine, SharedWatch};
use crate::interpreter::{call_blocking, call_engine, call_python};
use crate::key_ring::KeyRing;

/// `prefix`, `start`, `end`, `reverse` and `limit`.
type RangeFields<Key> = (Option<Key>, Option<Key>, Option<Key>, bool, Option<usize>);

/// `values`, `expires` and `revision`.
type BasisFields<Values> = (Values, Vec<Option<f64>>, u64);

/// The sort key, the value, and the basis.
type EditFields = (
    String,
    Option<PyBackedBytes>,
    Option<BasisFields<Vec<PyBackedBytes>>>,
);

/// The class `Settings` of `driver.py`.
#[derive(FromPyObject)]
pub(crate) struct Settings {
    path: PathBuf,
    key: String,
    is_prefix: bool,
    merge: Option<Py<PyAny>>,
    include: Option<Py<PyAny>>,
    indexes: BTreeMap<String, (u64, Py<PyAny>)>,
    newest_first: bool,
    background: bool,
    is_feed: bool,
    encryption: Option<Py<KeyRing>>,
}

/// Opens the file of a local copy.
#[pyfunction]
pub(crate) fn open(
    py: Python<'_>,
    settings: Settings,
    wake: Py<PyAny>,
    seed: [u8; 32],
    can_renew_credentials: bool,
    shared_watch: Option<Bound<'_, SharedWatch>>,
) -> PyResult<(Handle, Engine)> {
    let scope = if settings.is_prefix {
        Scope::Prefix(settings.key)
    } else {
        Scope::Partition(settings.key)
    };
    let indexes = settings.indexes.into_iter().map(|(name, (version, keys))| {
        let keys = callbacks::index_keys(keys);
        (name, Index { version, keys })
    });
    let options = Options {
        merge: settings.merge.map(callbacks::merge),
        include: settings.include.map(callbacks::include),
        indexes: indexes.collect(),
        newest_first: settings.newest_first,
        background: settings.background,
        sharing: Sharing::Processes,
        is_feed: settings.is_feed,
        encryption: settings.encryption.map(|ring| ring.get().0.clone()),
        ..Options::default()
    };
    let driver = Driver {
        host: callbacks::host(wake),
        seed,
        can_renew_credentials,
        shared_watch: shared_watch.and_then(|watch| watch.borrow_mut().0.take()),
    };

    let (copy, engine) = try_engine(py, || engine::open(&settings.path, scope, options, driver))?;
    let is_disowned = AtomicBool::new(false);
    Ok((Handle { copy, is_disowned }, Engine::new(engine)))
}

/// Returns the path, the partition key or prefix, the number of unsent items, and whether the key is a prefix.
#[pyfunction]
pub(crate) fn list_all(
    py: Python<'_>,
    directory: PathBuf,
) -> PyResult<Vec<(PathBuf, String, u64, bool)>> {
    let copies = try_engine(py, || troupe_local_copy::list_all(&directory))?;
    let fields = copies.into_iter().map(|copy| {
        let is_prefix = matches!(copy.scope, Scope::Prefix(_));
        (
            copy.path,
            copy.scope.key().to_owned(),
            copy.unsent,
            is_prefix,
        )
    });
    Ok(fields.collect())
}

/// Erases all local copies in a directory.
#[pyfunction]
pub(crate) fn erase_all(py: Python<'_>, directory: PathBuf, discard_unsent: bool) -> PyResult<()> {
    try_engine(py, || {
        troupe_local_copy::erase_all(&directory, discard_unsent)
    })
}

/// Removes the files of a local copy that was erased and closed.
#[pyfunction]
pub(crate) fn remove_erased(py: Python<'_>, path: PathBuf) -> PyResult<()> {
    try_engine(py, || troupe_local_copy::remove_erased(&path))
}

/// Returns the Unix time at which a receipt was written, unless the receipt is malformed.
#[pyfunction]
pub(crate) fn receipt_time(value: &[u8]) -> Option<u64> {
    troupe_local_copy::receipt_time(value)
}

/// An open local copy.
#[pyclass(frozen)]
pub(crate) struct Handle {
    copy: engine::Handle,
    is_disowned: AtomicBool,
}

#[pymethods]
impl Handle {
    fn status(&self, py: Python<'_>) -> PyResult<StatusFields> {
        self.call(py, |copy| Ok(status_fields(copy.status())))
    }

    fn get<'py>(
        &self,
        py: Python<'py>,
        partition_key: &str,
        sort_key: &str,
    ) -> PyResult<Bound<'py, PyAny>> {
        let item = self.call(py, |copy| copy.get(partition_key, sort_key))?;
        LocalItems::new(py)?.item(&item)
    }

    fn get_many<'py>(
        &self,
        py: Python<'py>,
        partition_key: &str,
        sort_keys: Vec<String>,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.call(py, |copy| copy.get_many(partition_key, &sort_keys))?;
        let mut objects = LocalItems::new(py)?;
        items.into_iter().map(|item| objects.item(&item)).collect()
    }

    fn entries<'py>(
        &self,
        py: Python<'py>,
        partition_key: &str,
        range: RangeFields<String>,
    ) -> PyResult<Bound<'py, PyList>> {
        let items = self.call(py, |copy| copy.entries(partition_key, &range_of(range)))?;
        LocalItems::new(py)?.entries(items)
    }

    /// Returns the sort keys of a partition. That does not count as a read by the application.
    #[cfg(feature = "simulation")]
    fn peek_keys(&self, py: Python<'_>, partition_key: &str) -> PyResult<Vec<String>> {
        let items = self.call(py, |copy| copy.peek(partition_key, &Range::default()))?;
        Ok(items.into_iter().map(|item| item.sort_key).collect())
    }

    fn partitions(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        self.call(py, |copy| copy.partitions())
    }

    fn unsent(&self, py: Python<'_>) -> PyResult<Vec<(String, String)>> {
        let keys = self.call(py, |copy| copy.unsent())?;
        Ok(keys.into_iter().map(key_pair).collect())
    }

    /// Returns the next basis of each edit that has changed its item.
    fn edit<'py>(
        &self,
        py: Python<'py>,
        partition_key: &str,
        edits: Vec<EditFields>,
    ) -> PyResult<Vec<Option<BasisFields<Bound<'py, PyTuple>>>>> {
        let edits = edits.into_iter().map(edit_of).collect();
        let bases = self.call(py, |copy| copy.edit(partition_key, edits))?;

        let fields = |basis: Basis| {
            Ok((
                values_tuple(py, &basis.values)?,
                basis.expires,
                basis.revision,
            ))
        };
        bases
            .into_iter()
            .map(|basis| basis.map(fields).transpose())
            .collect()
    }

    fn update(
        &self,
        py: Python<'_>,
        partition_key: &str,
        sort_key: &str,
        change: Py<PyAny>,
    ) -> PyResult<()> {
        let call = |item| {
            let value = call_python(|py| {
                let arguments = (LocalItems::new(py)?.item(&item)?,);
                let value = call_blocking(change.bind(py), arguments)?;
                Ok(value
                    .extract::<Option<PyBackedBytes>>()?
                    .as_ref()
                    .map(bytes_of))
            });
            value.map_err(UpdateError::Raised)
        };
        self.call(py, |copy| Ok(copy.update(partition_key, sort_key, call)))?
            .map_err(|error| match error {
                UpdateError::Raised(raised) => raised,
                UpdateError::Engine(error) => exception(error),
            })
    }

    fn revert(&self, py: Python<'_>, partition_key: &str, sort_key: &str) -> PyResult<()> {
        self.call(py, |copy| copy.revert(partition_key, sort_key))
    }

    fn discard_unreadable(
        &self,
        py: Python<'_>,
        partition_key: &str,
        sort_key: &str,
    ) -> PyResult<()> {
        self.call(py, |copy| copy.discard_unreadable(partition_key, sort_key))
    }

    fn move_item(
        &self,
        py: Python<'_>,
        from: (String, String),
        to: (String, String),
    ) -> PyResult<()> {
        let from = ItemKey::new(from.0, from.1);
        let to = ItemKey::new(to.0, to.1);
        self.call(py, |copy| copy.move_item(&from, &to))
    }

    fn set_include(&self, py: Python<'_>, include: Option<Py<PyAny>>) -> PyResult<()> {
        self.call(py, |copy| copy.set_include(include.map(callbacks::include)))
    }

    fn index_entries<'py>(
        &self,
        py: Python<'py>,
        name: &str,
        range: RangeFields<Bound<'py, PyAny>>,
        after: Option<(Bound<'py, PyAny>, String, String)>,
    ) -> PyResult<Vec<(Bound<'py, PyTuple>, Bound<'py, PyAny>)>> {
        let range = index_range_of(range)?;
        let after = match after {
            Some((key, partition_key, sort_key)) => Some(IndexPosition {
                key: index_key(&key)?,
                item: ItemKey::new(partition_key, sort_key),
            }),
            None => None,
        };
        let entries = self.call(py, |copy| copy.index_entries(name, &range, after.as_ref()))?;

        let mut objects = LocalItems::new(py)?;
        let pairs = entries
            .iter()
            .map(|entry| Ok((index_key_tuple(py, &entry.key)?, objects.item(&entry.item)?)));
        pairs.collect()
    }

    fn index_count(
        &self,
        py: Python<'_>,
        name: &str,
        range: RangeFields<Bound<'_, PyAny>>,
    ) -> PyResult<u64> {
        let range = index_range_of(range)?;
        self.call(py, |copy| copy.index_count(name, &range))
    }

    fn queued_changes<'py>(
        &self,
        py: Python<'py>,
        limit: usize,
    ) -> PyResult<Vec<(u64, Bound<'py, PyAny>)>> {
        let changes = self.call(py, |copy| copy.queued_changes(0, limit))?;
        let mut objects = LocalItems::new(py)?;
        let pairs = changes
            .iter()
            .map(|change| Ok((change.sequence, objects.item(&change.item)?)));
        pairs.collect()
    }

    fn acknowledge(&self, py: Python<'_>, sequence: u64) -> PyResult<()> {
        self.call(py, |copy| copy.acknowledge(sequence))
    }

    fn sync(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.call(py, |copy| copy.sync())?.0)
    }

    fn cancel_sync(&self, py: Python<'_>, id: u64) -> PyResult<()> {
        self.call(py, |copy| {
            copy.cancel_sync(SyncId(id));
            Ok(())
        })
    }

    fn accept_store(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, |copy| copy.accept_store())
    }

    fn suspend(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, |copy| {
            copy.suspend();
            Ok(())
        })
    }

    fn resume(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, |copy| {
            copy.resume();
            Ok(())
        })
    }

    fn network_changed(&self, py: Python<'_>) -> PyResult<()> {
        self.call(py, |copy| {
            copy.network_changed();
            Ok(())
        })
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        if self.is_disowned.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.call(py, engine::Handle::close)
    }

    fn erase(&self, py: Python<'_>, discard_unsent: bool) -> PyResult<()> {
        self.call(py, |copy| copy.erase(discard_unsent))
    }

    /// Closes the local copy without writing to it or waking its driver, which belongs to another process. Without
    /// `closes_files`, the files stay open and are never touched again.
    fn disown(&self, py: Python<'_>, closes_files: bool) -> PyResult<()> {
        if closes_files {
            return call_engine(py, || self.copy.kill());
        }
        self.is_disowned.store(true, Ordering::Relaxed);
        std::mem::forget(self.copy.clone());
        Ok(())
    }
}

impl Handle {
    fn call<T: Send>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(&engine::Handle) -> Result<T, Error> + Send,
    ) -> PyResult<T> {
        if self.is_disowned.load(Ordering::Relaxed) {
            let message = "the local copy belongs to the process that this one was forked from";
            return Err(exception(Error::new(
                ErrorKind::InvalidRequest,
                code::CLOSED,
                message,
            )));
        }
        try_engine(py, || work(&self.copy))
    }
}

enum UpdateError {
    Raised(PyErr),
    Engine(Error),
}

impl From<Error> for UpdateError {
    fn from(error: Error) -> Self {
        Self::Engine(error)
    }
}

fn edit_of((sort_key, value, basis): EditFields) -> Edit {
    let based_on = basis.map(|(values, expires, revision)| Basis {
        values: values.iter().map(bytes_of).collect(),
        expires,
        revision,
    });
    Edit {
        sort_key,
        value: value.as_ref().map(bytes_of),
        based_on,
    }
}

fn range_of<Key>((prefix, start, end, reverse, limit): RangeFields<Key>) -> Range<Key> {
    Range {
        prefix,
        start,
        end,
        reverse,
        limit,
    }
}

fn index_range_of(
    (prefix, start, end, reverse, limit): RangeFields<Bound<'_, PyAny>>,
) -> PyResult<Range<IndexKey>> {
    let key = |bound: Option<Bound<'_, PyAny>>| bound.as_ref().map(index_key).transpose();
    Ok(range_of((
        key(prefix)?,
        key(start)?,
        key(end)?,
        reverse,
        limit,
    )))
}
