//! Tests of the engine under virtual time, with a server whose every response the test writes.
//!
//! The scenarios that Rust and JavaScript share are in `tests/clients/python_js/local_copy`.

mod device;
mod files;
mod indexes;
mod lifecycle;
mod moves;
mod prefixes;
