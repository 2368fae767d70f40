//! Opens the shards from their stored rows, and starts their actors.

use super::{ShardParts, Shards, ShardsInner, thread_of};
use crate::actor::{ShardActor, ShardServices};
use crate::batch_sender::BatchSender;
use crate::published::Publisher;
use crate::register::Register;
use crate::{Event, ShardCore};
use rand::Rng;
use siphasher::sip::SipHasher13;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use troupe_base::change_signal::ChangeSignal;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::WATERMARK_STEP_MS;
use troupe_store::readers::Readers;
use troupe_store::{ShardMeta, Snapshot, Store, StoreError};

impl Shards {
    /// Opens all shards from the store, and starts their actors on the threads in `parts`. `rng`
    /// seeds the shards' writer ids.
    ///
    /// # Errors
    /// [`StoreError`] if a shard's metadata row or register cannot be read.
    pub fn start(parts: ShardParts, rng: &mut dyn Rng) -> Result<Shards, StoreError> {
        let mut inner = ShardsInner::new(&parts, rng);
        let services = inner.services();
        let threads = parts.threads;

        let mut by_arbiter: Vec<Vec<_>> = threads.iter().map(|_| Vec::new()).collect();
        for shard in ShardIndex::all() {
            let core = inner.open_core(shard, parts.node, rng)?;
            let publisher = Publisher::new(
                &core,
                inner.status_changed.clone(),
                Arc::clone(&inner.proposal_accepted),
            );
            inner.published.push(Arc::clone(publisher.shared()));

            let sorted = Arc::clone(&inner.sorted[shard.index()]);
            let (queue, start) =
                ShardActor::prepare(shard, core, services.clone(), publisher, sorted);
            inner.queues.push(queue);
            by_arbiter[thread_of(shard, threads.len())].push(start);
        }

        inner.change_logs.seed(rng.next_u64());

        // The shards of one thread share a sender.
        for (arbiter, starts) in threads.iter().zip(by_arbiter) {
            let peers = Arc::clone(&parts.peers);
            let committer = parts.committer.clone();
            arbiter.spawn_fn(move || {
                let sender = Rc::new(BatchSender::new(peers, committer));
                for start in starts {
                    start(Rc::clone(&sender));
                }
            });
        }

        Ok(Shards {
            inner: Arc::new(inner),
        })
    }
}

impl ShardsInner {
    /// Creates the state that all shards share. The caller must then add each shard's request queue
    /// and published state.
    fn new(parts: &ShardParts, rng: &mut dyn Rng) -> ShardsInner {
        ShardsInner {
            queues: Vec::new(),
            sorted: ShardIndex::all().map(|_| Arc::default()).collect(),
            published: Vec::new(),
            arbiters: parts.threads.clone(),
            store: Arc::clone(&parts.store),
            committer: parts.committer.clone(),
            peers: Arc::clone(&parts.peers),
            pollers: Arc::default(),
            status_changed: ChangeSignal::default(),
            next_poll: AtomicU64::new(0),
            change_logs: Arc::default(),
            may_vote: Arc::clone(&parts.may_vote),
            may_read: Arc::clone(&parts.may_read),
            quotas: Arc::clone(&parts.quotas),
            readers: Readers::default(),
            time: parts.clock.clone(),
            limits: parts.limits,
            proposal_accepted: Arc::default(),
            random: SipHasher13::new_with_keys(rng.next_u64(), rng.next_u64()),
            drawn: AtomicU64::new(0),
            client_requests: Box::default(),
        }
    }

    fn services(&self) -> ShardServices {
        ShardServices {
            store: Arc::clone(&self.store),
            committer: self.committer.clone(),
            poller_gauge: Arc::clone(&self.pollers),
            change_logs: Arc::clone(&self.change_logs),
            time: self.time.clone(),
        }
    }

    /// Opens a shard from its stored metadata row and Paxos register. If a salvage has marked the
    /// shard as having lost data, it is opened in the state `Clockless`.
    fn open_core(
        &self,
        shard: ShardIndex,
        node: NodeId,
        rng: &mut dyn Rng,
    ) -> Result<ShardCore, StoreError> {
        let store = &*self.store;
        let (meta, is_damaged) = match store.snapshot()?.shard_meta(shard) {
            Err(StoreError::Corrupt { .. }) => {
                log::warn!(
                    "shard {shard} lost data: it is compared with its other replicas, if it has any"
                );
                // Choose a watermark above every sequence number that the shard can have used.
                // Sequence numbers may run ahead of the wall clock.
                let watermark = self.time.now().estimate.0 + WATERMARK_STEP_MS;
                let meta = ShardMeta::new(store.epoch(), Vec::new(), watermark);
                (Some(meta), true)
            }
            meta => (meta?, false),
        };

        let mut seed = [0; 32];
        rng.fill_bytes(&mut seed);
        let fence = self.committer.fresh_fence();
        let mut core = ShardCore::open(shard, node, meta, store.epoch(), self.limits, fence, seed);
        core.restore_register(stored_register(store, shard)?);
        if is_damaged {
            core.step(Event::Distrusted);
        }

        Ok(core)
    }
}

/// Reads the stored Paxos register of a shard. Returns an empty register if none is stored.
fn stored_register(store: &dyn Store, shard: ShardIndex) -> Result<Register, StoreError> {
    let snapshot = store.snapshot()?;
    let Some(row) = snapshot.register(shard)? else {
        return Ok(Register::default());
    };
    Register::decode(row).ok_or_else(|| StoreError::Corrupt {
        keyspace: "shards",
        key: format!("register of shard {shard}"),
    })
}
