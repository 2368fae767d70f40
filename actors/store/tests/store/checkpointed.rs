//! A store that runs part of a checkpoint after every commit.

use troupe_store::journalled::NodeStore;
use troupe_store::segments::SegmentDigests;
use troupe_store::timelines::Timelines;
use troupe_store::{CommitError, Epoch, Store, StoreError, StoreSnapshot, Write};

pub(crate) struct Checkpointed {
    pub(crate) store: NodeStore,
    /// The rows that move to the tree after each commit.
    pub(crate) rows: usize,
}

impl Store for Checkpointed {
    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError> {
        Ok(Box::new(self.store.snapshot()?))
    }

    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        self.store.commit(writes)?;
        self.store.checkpoint_step(self.rows).map(drop)
    }

    fn check_free_space(&self) -> Result<(), CommitError> {
        self.store.check_free_space()
    }

    fn digests(&self) -> &SegmentDigests {
        self.store.digests()
    }

    fn epoch(&self) -> Epoch {
        self.store.epoch()
    }

    fn timelines(&self) -> &Timelines {
        self.store.timelines()
    }

    fn end_epoch(&self) {
        self.store.end_epoch();
    }
}
