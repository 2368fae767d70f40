//! The K2V gateway: translates HTTP requests into operations on the replicas, and the results into
//! HTTP responses.
//!
//! ```text
//! socket ─▶ edge ─▶ http: route ─▶ verify the signature ─▶ authorise ─▶ k2v call ─▶ Replicas
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | [`http`] | routing, signatures, permissions, the K2V call handlers, and the mapping of errors to HTTP |
//! | [`edge`] | sockets, TLS, HTTP/2, deadlines and connection limits; also used by the admin API |
//! | [`budget`] | limits the memory that is used on behalf of clients |
//! | [`rate`] | limits requests and bytes per second, for access keys and their users |
//! | [`metrics`] | request counters, for Prometheus and `troupe top` |
//! | [`call`] | the list of K2V API calls, which `http` serves and `metrics` counts |
//! | [`watchdog`] | detects threads that make no progress |
//!
//! A request is never executed before its signature and its body are verified.

pub mod budget;
pub mod call;
pub mod edge;
pub mod http;
pub mod metrics;
mod platform;
pub mod rate;
pub mod watchdog;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/budgets.md")]
    pub mod budgets {}
}
