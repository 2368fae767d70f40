//! The promises of the project, checked against real processes over real HTTP. One topic per file. No test depends on
//! the server's internals.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test that cannot go on has failed")]

mod harness;

mod accept;
mod address_space;
mod addressing;
mod cli;
mod collected_tombstones;
mod concurrent;
mod conditions;
mod configuration;
mod connections;
mod cors;
mod delete_batch;
mod dropped_polls;
mod errors;
mod follow;
mod full_disk;
mod garage_admin;
mod guide;
mod held;
mod hostile;
mod http2;
mod http_semantics;
mod index;
mod insert_batch;
mod items;
mod kill;
mod large;
mod large_items;
mod library;
mod limits;
mod logs;
mod lost_store;
mod metrics;
mod model;
mod operator;
mod peers;
mod permissions;
mod poll_item;
mod poll_race;
mod poll_range;
mod prefixes;
mod private_files;
mod quotas;
mod read_batch;
mod remote;
mod repairs;
mod restart;
mod revocation;
mod rolling;
mod scripts;
mod service_manager;
mod shares;
mod signatures;
mod snapshots;
mod spread;
mod starts;
mod stop;
mod temporary_credentials;
mod tls;
mod tokens;
mod transport;
mod unstated_payload;
