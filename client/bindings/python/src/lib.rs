//! The Python module `troupe_k2v._copy._native`, which exposes the engine of the local copy.

#[pyo3::pymodule]
mod _native {}
