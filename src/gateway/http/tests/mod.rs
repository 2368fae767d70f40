//! Tests that span the modules of the gateway, on nodes in memory.

mod revocations;
