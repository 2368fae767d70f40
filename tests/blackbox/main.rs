//! Tests the project's guarantees against real processes over HTTP, with one topic per file. No
//! test depends on the server's internals.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test that cannot go on has failed"
)]

mod accept;
mod address_space;
mod addressing;
mod admin_port;
mod audit;
mod cli;
mod collected_tombstones;
mod concurrent;
mod conditions;
mod configuration;
mod connections;
mod correlation;
mod cors;
mod damage;
mod damaged_backup;
mod delete_batch;
mod dropped_polls;
mod environment;
mod errors;
mod expiry;
mod follow;
mod full_disk;
mod garage_admin;
mod garage_setup;
mod garage_tokens;
mod guide;
mod held;
mod hoarding;
mod hostile;
mod http2;
mod http_semantics;
mod idempotency_keys;
mod index;
mod insert_batch;
mod items;
mod jobs;
mod kill;
mod large;
mod large_bodies;
mod large_items;
mod library;
mod limited_credentials;
mod limits;
mod logs;
mod lost_store;
mod metrics;
mod model;
mod operator;
mod peers;
mod permission_table;
mod permissions;
mod pipeline;
mod poll_item;
mod poll_race;
mod poll_range;
mod prefixes;
mod private_files;
mod queues;
mod quotas;
mod rates;
mod read_batch;
mod remote;
mod removed_store;
mod repairs;
mod restart;
mod revocation;
mod revoke;
mod rolling;
mod scripts;
mod service_manager;
mod shares;
mod signatures;
mod snapshots;
mod spread;
mod starts;
mod stop;
mod subjects;
mod take;
mod temporary_credentials;
mod three_nodes;
mod tls;
mod tokens;
mod transact;
mod transport;
mod unstated_payload;
mod unsupported_parameters;
mod watch;
