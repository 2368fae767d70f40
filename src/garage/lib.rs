//! Imports the keys, buckets, aliases and grants of a Garage, once or continuously. It only reads
//! from Garage.
//!
//! ```text
//! SettingsImport, GarageFollower                        GarageService, in a node
//!   1. asks for the baseline           ──────────▶      the revision, and the imported keys
//!   2. reads Garage's admin API
//!   3. sends the GarageState           ──────────▶      plan(state, snapshot) ─▶ Command::Import
//! ```
//!
//! A node that imports continuously is a *follower* of Garage, and several nodes may be. The
//! *baseline* is what earlier imports have left, and its *revision* counts them.
//!
//! * A key or grant is revoked only if Garage says that it is gone. A failed call or a gap in a
//!   list changes nothing.
//! * An import cannot change a key or bucket that was created in Troupe, whichever ids and names
//!   the server at Garage's address lists.
//! * Nothing is deleted. A revoked key expires, and a bucket keeps its items.
//! * A bucket has the id that it has in Garage, so a new bucket under an old name is another
//!   bucket.
//! * Each import raises the revision, and a state that was read at an older revision is refused. A
//!   slow follower thus cannot undo the work of a faster one, so followers need not take turns.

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
