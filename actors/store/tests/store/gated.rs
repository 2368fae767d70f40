//! A test store whose commits block until the test releases them.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use troupe_store::segments::SegmentDigests;
use troupe_store::timelines::Timelines;
use troupe_store::{CommitError, Epoch, Store, StoreError, StoreSnapshot, Write};
use troupe_test_fakes::store::{MemoryStore, memory_store};

pub(crate) struct GatedStore {
    inner: MemoryStore,
    began: Sender<usize>,
    may_go_on: Mutex<Receiver<()>>,
}

impl GatedStore {
    /// Returns the store, a receiver for the number of writes in each started commit, and a sender
    /// that releases a commit.
    pub(crate) fn new() -> (GatedStore, Receiver<usize>, Sender<()>) {
        let (began, begun) = channel();
        let (go_on, may_go_on) = channel();
        let inner = memory_store(Epoch(1));
        (
            GatedStore {
                inner,
                began,
                may_go_on: Mutex::new(may_go_on),
            },
            begun,
            go_on,
        )
    }
}

impl Store for GatedStore {
    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError> {
        Ok(Box::new(self.inner.snapshot()?))
    }

    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        let writes: Vec<&Write> = writes.collect();
        self.began.send(writes.len()).unwrap();
        self.may_go_on.lock().unwrap().recv().unwrap();
        self.inner.commit(&mut writes.into_iter())
    }

    fn check_free_space(&self) -> Result<(), CommitError> {
        self.inner.check_free_space()
    }

    fn digests(&self) -> &SegmentDigests {
        self.inner.digests()
    }

    fn epoch(&self) -> Epoch {
        self.inner.epoch()
    }

    fn timelines(&self) -> &Timelines {
        self.inner.timelines()
    }

    fn end_epoch(&self) {
        self.inner.end_epoch();
    }
}
