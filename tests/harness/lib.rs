//! Starts and drives `troupe` processes for the test programs and benchmarks of the root package: single nodes and
//! clusters, a client that controls every byte, and a signer. It shares no code with the server.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![expect(missing_docs, reason = "only tests use this crate, and most names need no comment")]
#![expect(clippy::new_without_default, reason = "a folder or a certificate is no default value")]

pub mod admin;
pub mod answers;
pub mod bystander;
pub mod cluster;
pub mod connection;
pub mod events;
pub mod flood;
pub mod home;
pub mod k2v;
pub mod memory;
pub mod node;
pub mod percent;
mod permit;
pub mod request;
pub mod response;
pub mod sign;
mod sign_raw;
pub mod stranger;
pub mod tls;
pub mod token;
pub mod topology;

pub use admin::Admin;
pub use answers::{Item, check_error, page_items};
pub use cluster::{Cluster, wait_until, wait_within};
pub use connection::Connection;
pub use home::Home;
pub use k2v::{Client, base64};
pub use node::{Node, Process, free_address, program, run, troupe};
pub use request::Request;
pub use response::Response;
pub use sign::Credentials;
pub use topology::shared_node;

use std::sync::atomic::{AtomicU64, Ordering};

/// A name that is unique in this run, so that tests can share a node without interfering.
pub fn unique(what: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{what}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// How often a long test repeats: `TROUPE_TEST_<name>` from the environment, or `promised`.
pub fn rounds(name: &str, promised: usize) -> usize {
    std::env::var(format!("TROUPE_TEST_{name}"))
        .ok()
        .map_or(promised, |text| text.parse().expect("a number of rounds"))
}
