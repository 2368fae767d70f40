//! Starts and controls `troupe` processes for the tests and benchmarks of the root package. It
//! provides single nodes and clusters, an HTTP client that can send arbitrary bytes, and a signer.
//! It shares no code with the server.

#![expect(
    clippy::new_without_default,
    reason = "a folder or a certificate is no default value"
)]

pub mod absence;
pub mod admin;
pub mod answers;
pub mod bystander;
mod cli;
mod cluster;
mod config;
mod connection;
pub mod damage;
pub mod events;
pub mod flood;
pub mod fuse;
mod garage;
pub mod home;
mod k2v;
pub mod load;
pub mod memory;
#[cfg(target_os = "linux")]
pub mod network;
mod node;
pub mod percent;
mod permit;
mod pipeline;
mod process;
pub mod raw_peer;
mod request;
mod response;
mod sign;
mod sign_raw;
pub mod tls;
pub mod token;
mod topology;
pub mod wait;

pub use admin::Admin;
pub use answers::{Item, check_error, page_items};
pub use cli::{Cli, NO_CAPABILITIES, binary, troupe, unconfigured, unprivileged};
pub use cluster::{Cluster, Member, RPC_SECRET};
pub use config::{Config, free_address};
pub use connection::Connection;
pub use garage::Garage;
pub use home::Home;
pub use k2v::{Client, base64};
pub use node::{BUCKET, KEY, Node, PROVISIONED, address_of, dev_command};
pub use permit::ClusterPermit;
pub use process::{Process, Ran, faketime, run, run_with_input};
pub use request::Request;
pub use response::Response;
pub use sign::{Credentials, Signing};
pub use sign_raw::RawSigner;
pub use topology::shared_node;
pub use wait::{poll, promised, wait_for_status, wait_for_text, wait_until, wait_within};

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

/// A name that is unique in this run, so that tests can share a node without interfering.
pub fn unique(what: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{what}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Seconds since 1970.
pub fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Milliseconds since 1970.
pub fn now_ms() -> u64 {
    UNIX_EPOCH
        .elapsed()
        .unwrap()
        .as_millis()
        .try_into()
        .unwrap()
}

/// How often a long test repeats: `TROUPE_TEST_<name>` from the environment, or `promised`.
pub fn rounds(name: &str, promised: usize) -> usize {
    std::env::var(format!("TROUPE_TEST_{name}"))
        .ok()
        .map_or(promised, |text| text.parse().expect("a number of rounds"))
}
