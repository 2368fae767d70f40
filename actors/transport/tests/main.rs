//! Tests of the transports between nodes. The same contract tests run against every transport.

mod contract;
mod cut;
mod echo;
mod memory;
mod tcp;
mod world;
