//! Rare faults, and faults that last for minutes, against real processes. The tests mostly wait.
//!
//! ```text
//! cargo test --workspace --test rare_faults -- --nocapture
//! ```

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test that cannot go on has failed"
)]

mod machine;
mod writers;

mod absences;
mod architectures;
mod clones;
mod damaged_replicas;
mod flipped_bits;
mod new_users;
mod random_damage;
mod reverts;
mod surge;
