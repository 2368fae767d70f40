//! Adapts Python's functions to the engine's callbacks. `functions.py` has the other half of each adapter.

use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyBytes;
use troupe_local_copy::engine::Host;
use troupe_local_copy::{
    Base, Bytes, CallbackError, Conflict, Error, ErrorKind, Include, IndexKeys, ItemKey, KeepBoth,
    Merge,
};

use crate::conversions::{bytes_of, exception, index_key};
use crate::interpreter::{call_application, call_blocking, call_python};

/// The code of the exception with which a merge function asks to keep both values, which is not logged.
const KEEP_BOTH: &str = "KeepBoth";

/// Calls a function to wake the driver, and reads the time from Python's `time` module, which tests may replace.
pub(crate) fn host(wake: Py<PyAny>) -> Arc<dyn Host> {
    struct PythonHost(Py<PyAny>);

    impl Host for PythonHost {
        fn wall_time(&self) -> f64 {
            static TIME: PyOnceLock<Py<PyModule>> = PyOnceLock::new();

            let time = call_python(|py| {
                let module = TIME.get_or_try_init(py, || py.import("time").map(Bound::unbind))?;
                module
                    .call_method0(py, pyo3::intern!(py, "time"))?
                    .extract(py)
            });
            time.unwrap_or_else(|_| {
                std::time::UNIX_EPOCH
                    .elapsed()
                    .unwrap_or_default()
                    .as_secs_f64()
            })
        }

        fn wake(&self) {
            // A failure is an exception from a signal handler, which `call_application` passes on to the caller. The
            // driver's next timer then makes the turn.
            let _ = call_application(|py| self.0.call0(py).map(drop));
        }
    }

    Arc::new(PythonHost(wake))
}

pub(crate) fn merge(function: Py<PyAny>) -> Merge {
    Arc::new(move |conflict| {
        let base = match conflict.base {
            Base::Value(value) => Some(value),
            Base::Absent | Base::Unknown => None,
        };
        let merged = call_application(|py| {
            let sides = [base, conflict.local, conflict.remote]
                .map(|side| side.map(|value| PyBytes::new(py, value)));
            let key = conflict.key;
            let arguments = (
                &key.partition_key,
                &key.sort_key,
                conflict.base == Base::Unknown,
                sides,
            );
            match call_blocking(function.bind(py), arguments) {
                Ok(value) => Ok(Ok(value
                    .extract::<Option<PyBackedBytes>>()?
                    .as_ref()
                    .map(bytes_of))),
                Err(error) if has_code(py, &error, KEEP_BOTH) => Ok(Err(KeepBoth)),
                Err(error) => Err(error),
            }
        });
        Ok(merged??)
    })
}

pub(crate) fn include(function: Py<PyAny>) -> Include {
    Arc::new(move |partition_key| {
        Ok(call_application(|py| {
            call_blocking(function.bind(py), (partition_key,))?.is_truthy()
        })?)
    })
}

pub(crate) fn index_keys(function: Py<PyAny>) -> IndexKeys {
    Arc::new(move |key, value| {
        let keys = call_application(|py| {
            let arguments = (&key.partition_key, &key.sort_key, PyBytes::new(py, value));
            let keys = call_blocking(function.bind(py), arguments)?;
            keys.try_iter()?.map(|each| index_key(&each?)).collect()
        });
        Ok(keys?)
    })
}

/// Returns the exception of a callback, or an exception with the message of the engine's complaint about its result.
pub(crate) fn exception_of(error: CallbackError) -> PyErr {
    match error.downcast::<PyErr>() {
        Ok(raised) => *raised,
        Err(other) => exception(Error::new(ErrorKind::InvalidRequest, "", other.to_string())),
    }
}

/// Merges the base, the local and the remote value of a JSON object field by field.
#[pyfunction]
pub(crate) fn merge_fields(
    py: Python<'_>,
    is_base_unknown: bool,
    sides: [Option<PyBackedBytes>; 3],
) -> PyResult<Option<Bound<'_, PyBytes>>> {
    let [base, local, remote]: [Option<Bytes>; 3] = sides.map(|side| side.as_ref().map(bytes_of));
    let conflict = Conflict {
        key: &ItemKey::new("", ""),
        base: match &base {
            _ if is_base_unknown => Base::Unknown,
            Some(value) => Base::Value(value),
            None => Base::Absent,
        },
        local: local.as_ref(),
        remote: remote.as_ref(),
    };
    match troupe_local_copy::merge_fields(&conflict) {
        Ok(merged) => Ok(merged.map(|value| PyBytes::new(py, &value))),
        Err(error) if error.is::<KeepBoth>() => Err(exception(Error::new(
            ErrorKind::Conflict,
            KEEP_BOTH,
            error.to_string(),
        ))),
        Err(error) => Err(exception_of(error)),
    }
}

fn has_code(py: Python<'_>, error: &PyErr, code: &str) -> bool {
    let found = error.value(py).getattr("code");
    found.and_then(|found| found.eq(code)).unwrap_or(false)
}
