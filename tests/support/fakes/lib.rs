//! Test doubles for what lies underneath the engine. The code above them runs unchanged.
//!
//! | module | replaces |
//! |---|---|
//! | [`store`] | the journal's file and LMDB |
//! | [`disk`] | the same, with faults |
//! | [`gossip`] | the sockets and timers of membership cores |
//! | [`layouts`] | an operator who applies layouts |
//! | [`network`] | the sockets between nodes |
//! | [`no_peers`] | the sockets of a node that is alone |
//!
//! The contracts in `actors/store/tests` and `actors/transport/tests` check that each behaves like
//! the real one.
//!
//! [`model`] makes writes and knows what a store must hold after them. [`effort`] decides how much
//! an open-ended test tries. [`pages`] damages the file of a real store.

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
