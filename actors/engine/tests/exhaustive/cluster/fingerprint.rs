//! The fingerprint that identifies a state.

use super::{Cluster, Disk, Message, RepairHalf, Replica};
use std::cell::OnceCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use troupe_base::ids::WriterId;
use troupe_causality::Item;
use troupe_store::Write;

impl Cluster {
    /// Two states with the same fingerprint behave alike. The fields left out follow from the
    /// others: the overlay from the pending batches, and a quorum from the answers. Positions make
    /// no difference here.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for replica in &self.replicas {
            replica.fingerprint().hash(&mut hasher);
        }
        for Message {
            to,
            from,
            incarnation,
            batch,
            states,
        } in &self.messages
        {
            (
                to,
                from,
                incarnation,
                batch,
                states.items[0].encoded(),
                states.clock.pairs(),
            )
                .hash(&mut hasher);
        }
        for RepairHalf {
            to,
            incarnation,
            asked,
            states,
        } in &self.halves
        {
            (
                to,
                incarnation,
                asked,
                states.items[0].encoded(),
                states.clock.pairs(),
            )
                .hash(&mut hasher);
        }
        for write in &self.writes {
            (write.is_acknowledged, &write.covered_by, write.dot).hash(&mut hasher);
        }
        if let Some((at, view, acknowledged)) = &self.read {
            (at, view.item.encode(), acknowledged).hash(&mut hasher);
        }
        (self.spent, &self.received).hash(&mut hasher);
        hasher.finish()
    }
}

/// A replica that states share until one of them changes it. Most steps change one replica: the
/// others are neither copied nor hashed again.
#[derive(Clone)]
pub(super) struct SharedReplica {
    replica: Rc<Replica>,
    fingerprint: OnceCell<u64>,
}

impl SharedReplica {
    pub(super) fn new(replica: Replica) -> SharedReplica {
        SharedReplica {
            replica: Rc::new(replica),
            fingerprint: OnceCell::new(),
        }
    }

    fn fingerprint(&self) -> u64 {
        *self.fingerprint.get_or_init(|| self.replica.fingerprint())
    }
}

impl Deref for SharedReplica {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.replica
    }
}

impl DerefMut for SharedReplica {
    fn deref_mut(&mut self) -> &mut Replica {
        self.fingerprint.take();
        Rc::make_mut(&mut self.replica)
    }
}

impl Replica {
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let Replica {
            core,
            disk,
            image,
            pending,
            asked,
            incarnation,
            compared,
            ..
        } = self;
        (disk.row.as_ref().map(Item::encode), meta(disk), incarnation).hash(&mut hasher);
        image
            .as_ref()
            .map(|image| (image.row.as_ref().map(Item::encode), meta(image)))
            .hash(&mut hasher);
        for (_, writes) in pending {
            for write in writes {
                match write {
                    Write::PutItem { row, .. } => row.item().hash(&mut hasher),
                    Write::PutShardMeta { meta, .. } => {
                        (meta.clock.pairs(), meta.state as u8).hash(&mut hasher);
                    }
                    Write::RemoveItem { .. }
                    | Write::PutRegister { .. }
                    | Write::IdempotencyRecords { .. }
                    | Write::PutControl { .. }
                    | Write::EmptyChange
                    | Write::PutAdoptedHistory(_)
                    | Write::RaiseFormat(_)
                    | Write::Recount { .. } => {
                        0.hash(&mut hasher);
                    }
                }
            }
        }
        format!("{:?}", core.clock()).hash(&mut hasher);
        (core.status().may_vote(), compared).hash(&mut hasher);
        asked.values().collect::<Vec<_>>().hash(&mut hasher);
        hasher.finish()
    }
}

fn meta(disk: &Disk) -> Option<(Vec<(WriterId, u64)>, u8)> {
    disk.meta
        .as_ref()
        .map(|meta| (meta.clock.pairs().to_vec(), meta.state as u8))
}
