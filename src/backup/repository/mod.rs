//! The place where backups are kept.

pub(crate) mod encryption;
pub(crate) mod lease;
pub(crate) mod location;
pub(crate) mod names;
pub(crate) mod object;
mod store;

pub use store::{BackupSpan, Repository};
