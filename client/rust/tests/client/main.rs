//! Tests of the library against an in-memory K2V server, over real sockets. An independent
//! implementation recomputes the signature of every request, and the tests inject network faults.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod behaviours;
mod calls;
mod compatible;
mod credentials;
mod failover;
mod faults;
mod guide;
mod keys;
mod listings;
mod pipelines;
mod scripted;
mod server;
mod spans;
mod steps;
mod tls;
mod updates;
mod watching;
