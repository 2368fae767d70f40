//! Imports access keys, buckets, aliases and grants from a Garage cluster, either once or
//! continuously. This crate only reads from Garage.
//!
//! ```text
//! SettingsImport, GarageFollower                        GarageService, in a node
//!   1. asks for the baseline           ──────────▶      the revision, and the imported keys
//!   2. reads Garage's admin API
//!   3. sends the GarageState           ──────────▶      plan(state, snapshot) ─▶ Command::Import
//! ```
//!
//! A node that imports continuously is a *follower* of Garage, and there can be several followers.
//! The *baseline* is the set of keys and buckets that earlier imports have created, and its
//! *revision* counts these imports.
//!
//! * A key or grant is revoked only if Garage confirms that it no longer exists. A failed call or
//!   an incomplete list changes nothing.
//! * An import cannot change a key or bucket that was created in Troupe, regardless of the ids and
//!   names that the server at Garage's address lists.
//! * Nothing is deleted. A revoked key is marked as expired, and a bucket keeps its items.
//! * A bucket has the same id as in Garage, so a new bucket that reuses an old name is a different
//!   bucket.
//! * Each import increments the revision, and a state that was read at an older revision is
//!   rejected. A slow follower therefore cannot undo the work of a faster follower, and followers
//!   need no coordination.

mod admin_api;
mod cors;
mod endpoint;
mod error;
mod follower;
pub mod limits;
mod plan;
mod report;
mod service;
mod settings;
#[cfg(test)]
mod tests;

pub use admin_api::GarageAdmin;
pub use cors::GarageS3;
pub use endpoint::TROUPE_HEADER;
pub use error::GarageError;
pub use follower::GarageFollower;
pub use plan::{GarageBucket, GarageKey, GarageState};
pub use report::SyncReport;
pub use service::{FollowerStatus, GarageService, SYNC_CALL, TroupeAccess};
pub use settings::{IMPORT_KEY_NAME, SettingsImport};
