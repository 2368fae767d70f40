//! Test doubles for the layers below the engine. The code above them runs unchanged.
//!
//! | module | replaces |
//! |---|---|
//! | [`store`] | the journal's file and LMDB |
//! | [`disk`] | the journal's file and LMDB, with injected faults |
//! | [`gossip`] | the sockets and timers of membership cores |
//! | [`layouts`] | an operator who applies layouts |
//! | [`network`] | the sockets between nodes |
//! | [`no_peers`] | the sockets of a node without peers |
//!
//! The contract tests in `actors/store/tests` and `actors/transport/tests` check that each double
//! behaves like the real implementation.
//!
//! [`model`] generates writes and computes what a store must contain after them. [`effort`] decides
//! how many cases a randomized or exhaustive test runs. [`pages`] damages the file of a real store.

pub mod disk;
pub mod effort;
pub mod gossip;
pub mod layouts;
pub mod model;
pub mod network;
pub mod no_peers;
pub mod pages;
pub mod random;
pub mod store;
