//! Tests the guarantees of a cluster against real processes on loopback addresses, with one topic
//! per file. No test depends on the server's internals.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test that cannot go on has failed"
)]

mod replicas;

mod alarms;
mod backup;
mod clocks;
mod cold;
mod control;
mod copies;
mod correlation;
mod damage;
mod duplicates;
mod expiry;
mod faults;
mod garage;
mod growth;
mod guide;
mod hand_over;
mod handshakes;
mod health;
mod hostile;
mod idle;
mod leaders;
mod membership;
mod metrics;
mod new_cluster;
mod paused_machine;
mod pipeline;
mod prefixes;
mod provisioning;
mod quotas;
mod replacement;
mod slow_clients;
mod snapshots;
mod stalled_disk;
mod threads;
mod top;
mod trust;
mod users;
mod watch;
mod workers;
