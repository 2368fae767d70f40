//! The promises of a cluster, kept by real processes on loopback addresses. One story per file; no story knows how the
//! server is built.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a story that cannot go on has failed")]

#[path = "../blackbox/harness/mod.rs"]
#[expect(dead_code, unused_imports, reason = "the other test binaries use the rest")]
mod harness;

mod intruder;
mod load;
mod replicas;
mod stranger;

mod catch_up;
mod clocks;
mod control;
mod copies;
mod duplicates;
mod faults;
mod findings;
mod forgetting;
mod growth;
mod guide;
mod hand_over;
mod handshakes;
mod health;
mod hidden;
mod hostile;
mod membership;
mod metrics;
mod new_cluster;
mod provisioning;
mod quotas;
mod read_your_writes;
mod repairs;
mod replacement;
mod slow_clients;
mod snapshots;
mod top;
mod trust;
mod workers;

use harness::cluster;
