//! This crate has no code. Its manifest makes `cargo run`, `cargo test --workspace` and
//! `cargo test -p …` share one build.
//!
//! Cargo builds a dependency with the features that the selected packages request. For each
//! different set of features, it rebuilds the dependency and everything that uses it. The tests of
//! every package therefore depend on this crate, which requests the features of the whole
//! workspace. `.ci/run one_build` fails if a feature is missing.
