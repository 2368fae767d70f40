//! Crash tests of the store. They are a separate program because a process forked by another test would hold their file
//! locks until it calls `exec`.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[path = "store/crash/mod.rs"]
mod crash;
#[path = "store/model.rs"]
#[expect(dead_code, reason = "the other tests of stores use the rest of it")]
mod model;
