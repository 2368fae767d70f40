//! What the simulation in tests/clients/python_js/local_copy needs. A release does not contain this module.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Returns the address of SQLite's function `sqlite3_vfs_find`, through which the simulation replaces the disk.
#[pyfunction]
pub(crate) fn sqlite_vfs_find() -> usize {
    (rusqlite::ffi::sqlite3_vfs_find as *const ()).expose_provenance()
}

/// Calls `function` within a call of this module.
///
/// PyO3 counts the nested calls of each thread. Simulated threads share one real thread and return in any order, so the
/// count could otherwise fall below zero.
#[pyfunction]
pub(crate) fn attached<'py>(function: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    function.call0()
}

/// Applies one of the engine's rules to a case. The case and the result are JSON.
#[pyfunction]
pub(crate) fn rules(name: &str, case: &str) -> PyResult<String> {
    troupe_local_copy::simulation::apply(name, case)
        .map_err(|error| PyValueError::new_err(error.to_string()))
}
