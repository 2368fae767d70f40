//! Several nodes as their gateways see them: whole engines, over links that a test cuts and delays.

mod absence;
mod batches;
mod conditional;
mod decrees;
mod deleted_runs;
mod expiries;
mod forwarded;
mod future_dates;
mod half_broken;
mod hangs;
mod healed;
mod history;
mod holds;
mod index;
mod items;
mod leaders;
mod markers;
mod polls;
mod queues;
mod quotas;
mod ranges;
mod revocations;
mod transactions;
mod votes;
mod watches;
mod writes;
