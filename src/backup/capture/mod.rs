//! Takes backups.
//!
//! A scan of a large bucket takes long, so its *base* shows no single moment. A run therefore follows the bucket's change
//! logs from before the scan, and stores the present state of each item that they name. It reads the last changes while the
//! bucket's batches are held, and then writes a manifest. This is the pre-copy of Clark et al., "Live Migration of Virtual
//! Machines", 2005. A single backup ends with its first manifest, and a continuous one goes on.

mod changes;
mod run;
mod scan;

pub(crate) use run::Run;
pub use run::{BackupOptions, CreatedBackup, create};
