//! Converts items, index keys, errors and the status between the engine's types and Python's.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple};
use troupe_local_copy::{Bytes, Error, ErrorKind, IndexKey, Item, ItemKey, KeyPart, Status};

use crate::interpreter::{call_engine, call_python};

/// Up to this magnitude, a float holds every integer.
const EXACT_INTEGER_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// The name of an error's class, its code and its message.
pub(crate) type ErrorFields = (&'static str, String, String);

/// `live`, `offline`, `unsent`, `refused`, `error` and `progress`.
pub(crate) type StatusFields = (
    bool,
    bool,
    u64,
    Vec<((String, String), ErrorFields)>,
    Option<ErrorFields>,
    Option<(u64, Option<u64>)>,
);

/// Runs `work` as [`call_engine`] does, and raises its error as the client's exception.
pub(crate) fn try_engine<T: Send>(
    py: Python<'_>,
    work: impl FnOnce() -> Result<T, Error> + Send,
) -> PyResult<T> {
    call_engine(py, work)?.map_err(exception)
}

pub(crate) fn exception(error: Error) -> PyErr {
    let created = call_python(|py| {
        let class = py.import("troupe_k2v._copy.status")?.getattr("error_of")?;
        Ok(PyErr::from_value(class.call1(error_fields(error))?))
    });
    created.unwrap_or_else(|failure| failure)
}

pub(crate) fn error_fields(error: Error) -> ErrorFields {
    (error.kind.name(), error.code, error.message)
}

pub(crate) fn status_fields(status: Status) -> StatusFields {
    let refused = status.refused.iter().cloned();
    (
        status.live,
        status.offline,
        status.unsent,
        refused
            .map(|(key, error)| (key_pair(key), error_fields(error)))
            .collect(),
        status.error.map(error_fields),
        status
            .progress
            .map(|progress| (progress.received, progress.total)),
    )
}

pub(crate) fn key_pair(key: ItemKey) -> (String, String) {
    (key.partition_key, key.sort_key)
}

pub(crate) fn bytes_of(value: &PyBackedBytes) -> Bytes {
    Bytes::copy_from_slice(value)
}

pub(crate) fn values_tuple<'py>(
    py: Python<'py>,
    values: &[Bytes],
) -> PyResult<Bound<'py, PyTuple>> {
    PyTuple::new(py, values.iter().map(|value| PyBytes::new(py, value)))
}

/// Creates objects of the class `LocalItem`. It fills them directly, because the constructor of a frozen data class
/// takes several times as long as reading the item.
pub(crate) struct LocalItems<'py> {
    class: &'py Bound<'py, PyAny>,
    allocate: Bound<'py, PyAny>,
    /// The most recent partition key, which the next item is likely to share.
    partition_key: Bound<'py, PyString>,
    never_expires: Bound<'py, PyTuple>,
}

impl<'py> LocalItems<'py> {
    pub(crate) fn new(py: Python<'py>) -> PyResult<Self> {
        static CLASS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

        let class = CLASS.import(py, "troupe_k2v._copy.items", "LocalItem")?;
        Ok(Self {
            class,
            allocate: class.getattr(intern!(py, "__new__"))?,
            partition_key: PyString::new(py, ""),
            never_expires: PyTuple::new(py, [py.None()])?,
        })
    }

    pub(crate) fn item(&mut self, item: &Item) -> PyResult<Bound<'py, PyAny>> {
        Ok(self.entry(item)?.1)
    }

    /// Returns a list of pairs of a sort key and an item.
    pub(crate) fn entries(&mut self, items: Vec<Item>) -> PyResult<Bound<'py, PyList>> {
        static GC: PyOnceLock<Py<PyModule>> = PyOnceLock::new();

        // Python 3.11 would search the growing list for garbage again and again. No other thread runs meanwhile, so
        // none can notice that the collector is off.
        let py = self.class.py();
        let collector = GC
            .get_or_try_init(py, || py.import("gc").map(Bound::unbind))?
            .bind(py);
        let was_enabled = collector
            .call_method0(intern!(py, "isenabled"))?
            .is_truthy()?;
        collector.call_method0(intern!(py, "disable"))?;

        let entries = PyList::empty(py);
        let filled = items
            .into_iter()
            .try_for_each(|item| entries.append(self.entry(&item)?));
        if was_enabled {
            collector.call_method0(intern!(py, "enable"))?;
        }
        filled.map(|()| entries)
    }

    fn entry(&mut self, item: &Item) -> PyResult<(Bound<'py, PyString>, Bound<'py, PyAny>)> {
        let py = self.class.py();
        if self.partition_key != *item.partition_key {
            self.partition_key = PyString::new(py, &item.partition_key);
        }
        let sort_key = PyString::new(py, &item.sort_key);
        let expires = match item.expires[..] {
            [None] => self.never_expires.clone(),
            _ => PyTuple::new(py, &item.expires)?,
        };

        let object = self.allocate.call1((self.class,))?;
        let fields = object
            .getattr(intern!(py, "__dict__"))?
            .cast_into::<PyDict>()?;
        fields.set_item(intern!(py, "partition_key"), &self.partition_key)?;
        fields.set_item(intern!(py, "sort_key"), &sort_key)?;
        fields.set_item(intern!(py, "values"), values_tuple(py, &item.values)?)?;
        fields.set_item(intern!(py, "expires"), expires)?;
        fields.set_item(intern!(py, "has_tombstone"), false)?;
        fields.set_item(intern!(py, "is_unsent"), item.is_unsent)?;
        fields.set_item(intern!(py, "_revision"), item.revision)?;
        Ok((sort_key, object))
    }
}

pub(crate) fn index_key(key: &Bound<'_, PyAny>) -> PyResult<IndexKey> {
    if !key.is_instance_of::<PyTuple>() && !key.is_instance_of::<PyList>() {
        return Err(invalid_index_key(key));
    }
    let parts = key.try_iter()?.map(|part| key_part(&part?));
    parts.collect::<PyResult<_>>().map(IndexKey)
}

pub(crate) fn index_key_tuple<'py>(
    py: Python<'py>,
    key: &IndexKey,
) -> PyResult<Bound<'py, PyTuple>> {
    let parts = key.0.iter().map(|part| match part {
        KeyPart::Null => py.None().into_bound(py),
        KeyPart::Bool(flag) => PyBool::new(py, *flag).to_owned().into_any(),
        KeyPart::Number(number) if number.fract() == 0.0 && number.abs() <= EXACT_INTEGER_MAX => {
            PyInt::new(py, *number as i64).into_any()
        }
        KeyPart::Number(number) => PyFloat::new(py, *number).into_any(),
        KeyPart::Text(text) => PyString::new(py, text).into_any(),
    });
    PyTuple::new(py, parts)
}

fn key_part(part: &Bound<'_, PyAny>) -> PyResult<KeyPart> {
    let converted = if part.is_none() {
        Ok(KeyPart::Null)
    } else if part.is_instance_of::<PyBool>() {
        part.extract().map(KeyPart::Bool)
    } else if part.is_instance_of::<PyInt>() || part.is_instance_of::<PyFloat>() {
        part.extract().map(KeyPart::Number)
    } else {
        part.extract().map(KeyPart::Text)
    };
    converted.map_err(|_| invalid_index_key(part))
}

fn invalid_index_key(culprit: &Bound<'_, PyAny>) -> PyErr {
    let rule = "an index key must be a tuple or list of None, booleans, numbers and valid strings";
    let message = format!("{rule}, but this {} is not", culprit.get_type());
    exception(Error::new(ErrorKind::InvalidRequest, "", message))
}
