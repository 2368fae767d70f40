//! The command line of `troupe`. Two commands run a node, and the others call its admin API.

mod bootstrap;
pub mod cli;
mod logging;
mod provision;
