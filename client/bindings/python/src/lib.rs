//! The Python module `troupe_k2v._copy._native`, which exposes the engine of the local copy.
//!
//! The module only converts between the two languages. `_native.pyi` declares its functions, and `driver.py` supplies
//! the engine with threads, a clock and requests.

mod callbacks;
mod conversions;
mod engine;
mod handle;
mod interpreter;
mod key_ring;
#[cfg(feature = "simulation")]
mod simulation;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::callbacks::merge_fields;
    #[pymodule_export]
    use crate::engine::{Engine, Job, SharedWatch, SharedWatches};
    #[pymodule_export]
    use crate::handle::{Handle, erase_all, list_all, open, receipt_time, remove_erased};
    #[pymodule_export]
    use crate::interpreter::{after_fork, before_fork, begin_exit};
    #[pymodule_export]
    use crate::key_ring::{KeyRing, RingUpdate};
    #[cfg(feature = "simulation")]
    #[pymodule_export]
    use crate::simulation::{attached, rules, sqlite_vfs_find};

    #[pymodule_export]
    const RECEIPT_UNUSED_MIN: u64 = troupe_local_copy::RECEIPT_UNUSED_MIN.as_secs();
}
