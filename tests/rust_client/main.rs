//! Tests the guarantees of `k2v-cli` and the Rust library against real nodes, with one topic per
//! file.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test that cannot go on has failed"
)]

mod binary;
mod faulty_proxy;

mod arguments;
mod conditions;
mod conflicts;
mod coordination;
mod copy;
mod editor;
mod endpoints;
mod exit_codes;
mod garage;
mod guide;
mod interactive;
mod manual;
mod profiles;
mod real_data;
mod recorded;
mod records;
mod rust_only;
mod scripts;
mod searching;
mod terminal;
mod transfer;
mod typed;
mod watch;
