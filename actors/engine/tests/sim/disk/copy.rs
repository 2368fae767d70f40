//! Backup copies of a node's directory.

use super::{DiskStore, Durability, Environment};
use crate::fuse::Fuse;
use std::sync::Arc;
use troupe_base::limits::DELETED_RUN_ROWS_MIN;
use troupe_membership::incarnation::IncarnationRecord;
use troupe_store::Epoch;
use troupe_store::epoch::{CloseWitness, FileIdentity};
use troupe_transport as transport;

/// What a copy of the folder holds.
#[derive(Clone)]
pub(crate) struct Copy {
    pub(super) environment: Environment,
    pub(super) epoch: Option<Epoch>,
    pub(super) mark: Option<u64>,
    pub(super) witness: Option<CloseWitness>,
    pub(super) file: FileIdentity,
    pub(super) incarnation_file: Option<IncarnationRecord>,
    /// The newest group of its store.
    pub(super) sequence: u64,
}

impl Copy {
    /// The id and commit position that a node would report after restoring the copy.
    pub(crate) fn environment(&self) -> transport::Environment {
        transport::Environment {
            id: self.environment.header.environment,
            sequence: self.sequence,
        }
    }

    /// The node's incarnation file.
    pub(crate) fn incarnation_file(&self) -> Option<&IncarnationRecord> {
        self.incarnation_file.as_ref()
    }

    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// A store that holds what the copy does.
    pub(crate) fn open(&self) -> Option<DiskStore> {
        let epoch = self.epoch.unwrap_or(Epoch(0));
        let opened = self.environment.open(
            epoch,
            Durability::Commit,
            &Arc::new(Fuse::default()),
            DELETED_RUN_ROWS_MIN,
        );
        opened.ok().map(|(store, _)| store)
    }

    /// Whether the directory was closed cleanly when it was copied.
    pub(crate) fn is_closed(&self) -> bool {
        self.mark.is_some()
    }
}
