//! The library against a K2V server in memory, over real sockets: every request's signature is
//! derived anew by an independent implementation, and faults are injected where the network would
//! have them.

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
