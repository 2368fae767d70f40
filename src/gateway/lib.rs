//! The K2V gateway: turns a request on the wire into a call on the replicas, and back.
//!
//! ```text
//! socket ─▶ edge ─▶ http: route ─▶ verify the signature ─▶ authorise ─▶ k2v call ─▶ Replicas
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | [`http`] | routing, signatures, permissions, the calls, and the one table from errors to HTTP |
//! | [`edge`] | sockets, TLS, HTTP/2, deadlines and connection limits; the admin API listens through it too |
//! | [`budget`] | accounts for the memory that is held for clients |
//! | [`rate`] | requests and bytes a second, for keys and their users |
//! | [`metrics`] | counts of requests, for Prometheus and `troupe top` |
//! | [`call`] | the names of the calls, which `http` serves and `metrics` counts |
//! | [`watchdog`] | notices threads that make no progress |
//!
//! Nothing acts on a request before its signature and its body are verified.

pub mod budget;
pub mod call;
pub mod edge;
pub mod http;
pub mod metrics;
mod platform;
pub mod rate;
pub mod watchdog;
