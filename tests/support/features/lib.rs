//! This crate has no code. Its manifest makes `cargo run`, `cargo test --workspace` and
//! `cargo test -p …` share one build.
//!
//! Cargo gives a dependency the features that the selected packages ask for, and builds it and all
//! its users again for each other set. Every package's tests depend on this crate, which asks for
//! the features of the whole workspace. `.ci/run one_build` fails if one is missing.
