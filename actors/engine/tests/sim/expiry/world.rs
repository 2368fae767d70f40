//! The events of a run, and the oracle.

use super::clocks::{ERROR_MS_MAX, jump_size};
use super::replica::{ITEMS, PARTITION, Replica, item_key, node_id};
use super::{Broken, DELETED, NEVER_EARLY, NEVER_LATE, SUPERSEDED};
use crate::random::Random;
use crate::scheduler::Scheduler;
use std::sync::LazyLock;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClockReport, ClusterTime};
use troupe_base::limits::{CLOCK_CORRECTION_MS_MAX, CLOCK_START_GAP_MS_MAX};
use troupe_causality::{Context, Dot, Expiry, Item, Value};
use troupe_garbage_collection::expiries::ExpiryPass;
use troupe_quorum::item_read::core::ReplicaItem;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, SourcePage};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_shard::{
    Effect, Event, ItemState, ItemWrite, RequestId, Staged, States, WriteError, WritePlan,
};
use troupe_store::lane::{BatchId, Fence, PersistError};
use troupe_store::range::KeyRange;
use troupe_store::schedule::still_scheduled;
use troupe_store::{Epoch, Snapshot, Store, Write};
use troupe_test_kit::layouts::held_by;

/// How long clients write and faults occur, and how long the run lasts.
const FAULTS_MS: u64 = 30_000;
const RUN_MS: u64 = 50_000;

/// The longest time that a message or a commit takes.
const DELAY_MS_MAX: u64 = 200;

/// How early a value may end by the true time: right clocks are a little off, and monotonic ones
/// drift.
const EARLY_MS_MAX: u64 = 2 * ERROR_MS_MAX;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Which clocks go wrong in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wrong {
    /// Those of the first nodes, in any way: a minority, or the only node.
    First(usize),
    /// All of them jump ahead, and no operator confirms that. Values may be hidden early, but none
    /// is lost.
    All,
    /// The power fails for a day, and all of them start a month behind. A time server sets them one
    /// by one.
    Unset,
    /// None, but the first machine is suspended.
    Asleep,
}

/// The plans for one, three and five nodes.
static PLANS: LazyLock<[WritePlan; 3]> = LazyLock::new(|| {
    [1, 3, 5].map(|nodes| WritePlan::new(held_by(&(0..nodes).map(node_id).collect::<Vec<_>>())))
});

enum Message {
    /// A client's turn.
    Request,
    Fault,
    /// A node's work of each second: gossip, a pass over the schedule, a comparison with one peer.
    Tick(usize),
    Gossip {
        from: usize,
        to: usize,
        report: ClockReport,
        sent_ms: u64,
    },
    Commit {
        at: usize,
        epoch: Epoch,
        batch: BatchId,
        fence: Fence,
        writes: Vec<Write>,
    },
    Merge {
        to: usize,
        states: States,
        sender: Waiting,
    },
}

/// Who waits for the answer to a request.
#[derive(Clone, Copy)]
enum Waiting {
    Nobody,
    /// The client of this write.
    Client(usize),
    Coordinator {
        at: usize,
        epoch: Epoch,
        batch: BatchId,
    },
}

/// A write as the oracle knows it. Its value is its number.
struct Written {
    item: usize,
    expiry: Option<Expiry>,
    /// [`ClusterTime::distrusted_ms`] of the write.
    distrusted_ms: u64,
    /// The true time at which its time to live is over.
    over_ms: u64,
    /// The number of faults before it.
    faults: u64,
    /// The values that had expired at its coordinator.
    supersedes: Vec<Dot>,
    is_acknowledged: bool,
    /// Whether a later write carried a token of it.
    is_overwritten: bool,
}

impl Written {
    /// Whether no clock may have ended it at this true time.
    fn is_promised(&self, now_ms: u64) -> bool {
        let latest = WallMs(now_ms + EARLY_MS_MAX + self.distrusted_ms);
        self.is_acknowledged
            && !self.is_overwritten
            && !self.expiry.is_some_and(|expiry| expiry.is_due(latest))
    }
}

/// The numbers of the writes whose values an item holds.
fn numbers(item: &Item<'_>) -> Vec<usize> {
    let number = |value: &Value<'_>| Some(usize::from_be_bytes(value.bytes()?.try_into().ok()?));
    item.siblings()
        .filter_map(|(_, value)| number(value))
        .collect()
}

pub(super) struct World {
    wrong: Wrong,
    faults: u64,
    /// When time last passed at once. Gossip from before then arrives only at the machine that
    /// slept.
    skipped_at_ms: u64,
    random: Random,
    /// Each node's lane is a channel.
    scheduler: Scheduler<Message, usize>,
    replicas: Vec<Replica>,
    requests: Vec<Waiting>,
    written: Vec<Written>,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        let nodes = *random.pick(&[1, 3, 3, 5]);
        let replicas = (0..nodes)
            .map(|at| Replica::new(at, nodes, &mut random))
            .collect();
        let wrong = match random.below(10) {
            0 | 1 => Wrong::All,
            2 => Wrong::Unset,
            3 => Wrong::Asleep,
            _ => Wrong::First((nodes / 2).max(1)),
        };
        let requests = Vec::new();
        let written = Vec::new();
        World {
            wrong,
            faults: 0,
            skipped_at_ms: 0,
            random,
            scheduler: Scheduler::new(),
            replicas,
            requests,
            written,
        }
    }

    pub(super) fn run(mut self) -> Result<(), Broken> {
        self.send(1000, Message::Request);
        self.send(1000, Message::Fault);
        (0..self.replicas.len()).for_each(|at| self.send(1000, Message::Tick(at)));
        while let Some(message) = self.scheduler.next_until(RUN_MS * 1000) {
            match message {
                Message::Request => self.request()?,
                Message::Fault => self.fault(),
                Message::Tick(at) => self.tick(at),
                Message::Gossip { to, sent_ms, .. }
                    if sent_ms < self.skipped_at_ms && (to != 0 || self.wrong != Wrong::Asleep) => {
                }
                Message::Gossip {
                    from, to, report, ..
                } => {
                    let elapsed_ms = self.elapsed_ms();
                    let replica = &mut self.replicas[to];
                    let now = replica.clocks.read(elapsed_ms);
                    replica
                        .process
                        .time
                        .report(now, node_id(from), report, DELAY_MS_MAX);
                    replica.process.heard.insert(from);
                }
                Message::Commit {
                    at,
                    epoch,
                    batch,
                    fence,
                    writes,
                } => {
                    if self.replicas[at].process.epoch == epoch {
                        self.commit(at, batch, fence, &writes)?;
                    }
                }
                Message::Merge { to, states, sender } => self.merge(to, &states, sender),
            }
        }
        self.check_end()
    }

    fn elapsed_ms(&self) -> u64 {
        self.scheduler.now_us() / 1000
    }

    fn true_ms(&self) -> u64 {
        self.replicas[0].clocks.true_ms(self.elapsed_ms())
    }

    fn wall(&self, at: usize) -> WallMs {
        self.replicas[at].clocks.read(self.elapsed_ms()).wall
    }

    fn send(&mut self, delay_ms_max: u64, message: Message) {
        self.scheduler
            .send(self.random.between(0, delay_ms_max * 1000), message);
    }

    fn fails(&mut self, percent: u64) -> bool {
        self.elapsed_ms() < FAULTS_MS && self.random.percent(percent)
    }

    fn fault(&mut self) {
        self.faults += 1;
        let elapsed_ms = self.elapsed_ms();
        if elapsed_ms >= FAULTS_MS {
            for replica in &mut self.replicas {
                replica.clocks.correct(&mut self.random);
                replica.process.time.trust(replica.clocks.read(elapsed_ms));
            }
            return;
        }
        match self.wrong {
            Wrong::First(culprits) => self.fault_of_one(culprits),
            Wrong::All => self.fault_of_all(),
            Wrong::Unset => self.cut_power_or_set_a_clock(),
            Wrong::Asleep => self.suspend(),
        }
        self.send(4000, Message::Fault);
    }

    /// A node by itself can notice only a jump, and at a start only a large one. So its clock does
    /// not drift, no operator confirms a wrong time, and it restarts only with a clock that is
    /// right or far ahead.
    fn fault_of_one(&mut self, culprits: usize) {
        let elapsed_ms = self.elapsed_ms();
        let nodes = self.replicas.len();
        let random = &mut self.random;
        let at = random.below(culprits);
        let culprit = &mut self.replicas[at];
        let is_far_ahead =
            culprit.clocks.ahead_ms(elapsed_ms) > CLOCK_START_GAP_MS_MAX.cast_signed();
        match random.below(6) {
            0 | 1 => {
                culprit.clocks.jump(random);
                // After a wrong start, a node by itself cannot tell a slow clock from a right one.
                let slow = -CLOCK_CORRECTION_MS_MAX.cast_signed()..0;
                let is_slow = slow.contains(&culprit.clocks.ahead_ms(elapsed_ms));
                if nodes == 1 && culprit.process.started_wrong && is_slow {
                    culprit.clocks.correct(random);
                }
            }
            2 if nodes > 1 => culprit.clocks.drift(elapsed_ms, random),
            2 => {
                culprit.clocks.set(2 * CLOCK_START_GAP_MS_MAX.cast_signed());
                culprit.restart(at, nodes, elapsed_ms, random);
            }
            3 if nodes > 1 => culprit.process.time.trust(culprit.clocks.read(elapsed_ms)),
            3 | 4 if nodes > 1 || is_far_ahead || culprit.clocks.is_right(elapsed_ms) => {
                let at = if random.percent(50) {
                    at
                } else {
                    random.below(nodes)
                };
                self.replicas[at].restart(at, nodes, elapsed_ms, random);
            }
            _ => culprit.clocks.correct(random),
        }
    }

    /// A node that restarts has run for long enough to save a jump, or stops cleanly.
    fn fault_of_all(&mut self) {
        let elapsed_ms = self.elapsed_ms();
        let nodes = self.replicas.len();
        let random = &mut self.random;
        let kind = random.below(6);
        let ahead_ms = jump_size(random).cast_signed();
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            match kind {
                0 | 1 => replica.clocks.set(ahead_ms),
                2 => replica.clocks.correct(random),
                _ if random.percent(50) => {
                    replica.save(elapsed_ms, random.percent(50));
                    replica.restart(at, nodes, elapsed_ms, random);
                }
                _ => {}
            }
        }
    }

    fn cut_power_or_set_a_clock(&mut self) {
        let elapsed_ms = self.elapsed_ms();
        let nodes = self.replicas.len();
        let is_cut = self.random.percent(25);
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            if is_cut {
                replica.clocks.skip(DAY_MS, false);
                replica.clocks.set(-(30 * DAY_MS).cast_signed());
                replica.restart(at, nodes, elapsed_ms, &mut self.random);
            } else if self.random.percent(60) {
                replica.clocks.correct(&mut self.random);
            }
        }
        if is_cut {
            self.skipped_at_ms = elapsed_ms;
        }
    }

    fn suspend(&mut self) {
        let slept_ms = *self.random.pick(&[5000, 600_000]);
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            replica.clocks.skip(slept_ms, at != 0);
        }
        self.skipped_at_ms = self.elapsed_ms();
    }

    fn tick(&mut self, at: usize) {
        self.scheduler.send(1_000_000, Message::Tick(at));
        let elapsed_ms = self.elapsed_ms();
        let nodes = self.replicas.len();
        let sender = &self.replicas[at];
        let report = sender
            .process
            .time
            .estimate()
            .own_report(sender.clocks.read(elapsed_ms));
        for to in (0..nodes).filter(|to| *to != at) {
            if !self.fails(20) {
                self.send(
                    DELAY_MS_MAX,
                    Message::Gossip {
                        from: at,
                        to,
                        report,
                        sent_ms: elapsed_ms,
                    },
                );
            }
        }
        let replica = &mut self.replicas[at];
        replica.process.time.tick(replica.clocks.read(elapsed_ms));
        replica.save(elapsed_ms, self.random.percent(20));
        // A pass may lag.
        if !self.fails(40) {
            self.delete_expired(at);
        }
        let peer = (at + 1) % nodes;
        let differs = |item: &usize| {
            self.replicas[at].item(*item).written_hash()
                != self.replicas[peer].item(*item).written_hash()
        };
        let state = |item| {
            let encoded = self.replicas[peer].item(item).encode().into();
            ItemState::new(PARTITION.clone(), item_key(item).sort_key, encoded)
        };
        let items = (0..ITEMS).filter(differs).filter_map(state).collect();
        let states = States::new(
            self.replicas[peer].process.shard.clock().advertised(),
            items,
        );
        self.merge(at, &states, Waiting::Nobody);
    }

    fn delete_expired(&mut self, at: usize) {
        let wall = self.wall(at);
        let upto = self.replicas[at].time(self.elapsed_ms()).deletes_upto;
        let Replica { store, process, .. } = &mut self.replicas[at];
        let snapshot = store.snapshot().expect("the store is intact");
        let Some(page) = ExpiryPass::new(upto)
            .next_page(&snapshot)
            .expect("the store is intact")
        else {
            return;
        };
        let due = still_scheduled(&snapshot, page.rows.into_values().flatten().collect())
            .expect("the store is intact");
        let staged = process
            .shard
            .stage_expiry(wall, upto, &due, &mut |key| snapshot.stored_item(key));
        drop(snapshot);
        self.submit(at, staged, Waiting::Nobody);
    }

    fn merge(&mut self, at: usize, states: &States, sender: Waiting) {
        let wall = self.wall(at);
        let Replica { store, process, .. } = &mut self.replicas[at];
        let snapshot = store.snapshot().expect("the store is intact");
        let staged = process
            .shard
            .stage_merge(wall, states, &mut |key| snapshot.stored_item(key));
        drop(snapshot);
        self.submit(at, staged, sender);
    }

    /// A client reads an item through some node, and perhaps writes it.
    fn request(&mut self) -> Result<(), Broken> {
        self.send(300, Message::Request);
        let gateway = self.random.below(self.replicas.len());
        let item = self.random.below(ITEMS);
        // A node serves once it is in contact with a majority.
        if self.replicas[gateway].process.heard.len() < self.replicas.len() / 2 {
            return Ok(());
        }
        let time = self.replicas[gateway].time(self.elapsed_ms());
        self.replicas[gateway].check_index(time.earliest)?;
        self.check_stored(item)?;
        let read = self.read(item, time);
        self.check_leases(gateway, &numbers(&read))?;
        let hides_early = self.may_hide_early(gateway);
        if !hides_early {
            self.check_read(gateway, item, &numbers(&read))?;
        }
        // Two wrong clocks are a majority of the first three that a node hears.
        let is_misled = hides_early && self.wrong == Wrong::First(2);
        if self.elapsed_ms() >= FAULTS_MS || is_misled || self.random.percent(60) {
            return Ok(());
        }
        let mut context = Context::empty();
        // A token would also cover the values that are hidden early.
        if !hides_early && self.random.percent(60) {
            for number in numbers(&read) {
                self.written[number].is_overwritten = true;
            }
            context = read.token_context();
        }
        let ttl_ms = Some(self.random.between(1, 7000)).filter(|_| self.random.percent(85));
        self.write(item, context, time, ttl_ms.filter(|_| time.latest.is_ok()))
    }

    /// Whether most of the clocks that a node goes by may be wrong. A node by itself goes by the
    /// clock that it started with.
    fn may_hide_early(&self, at: usize) -> bool {
        let replica = &self.replicas[at];
        let elapsed_ms = self.elapsed_ms();
        match (self.replicas.len(), self.wrong) {
            (1, _) => {
                let has_jumped = replica
                    .doubt(elapsed_ms)
                    .jump_ms
                    .is_some_and(|jump_ms| jump_ms > 0);
                replica.process.started_wrong
                    && (has_jumped || !replica.clocks.is_right(elapsed_ms))
            }
            (_, Wrong::All) => true,
            (_, Wrong::Unset | Wrong::Asleep) => false,
            (nodes, Wrong::First(culprits)) => {
                culprits > 1 && replica.process.heard.len() < nodes - 1
            }
        }
    }

    /// A node knows the cluster's time once it has heard all its peers. A node by itself goes by a
    /// clock that was set back.
    fn knows_the_time(&self, at: usize) -> bool {
        let replica = &self.replicas[at];
        match self.replicas.len() {
            _ if self.may_hide_early(at) || replica.time(self.elapsed_ms()).latest.is_err() => {
                false
            }
            _ if matches!(self.wrong, Wrong::Unset | Wrong::Asleep)
                && replica.doubt(self.elapsed_ms()).jump_ms.is_some() =>
            {
                false
            }
            1 => replica.clocks.ahead_ms(self.elapsed_ms()) >= -ERROR_MS_MAX.cast_signed(),
            nodes => replica.process.heard.len() == nodes - 1,
        }
    }

    /// Lists one item from a majority of the replicas.
    fn read(&mut self, item: usize, now: ClusterTime) -> Item<'static> {
        let nodes = self.replicas.len();
        let first = self.random.below(self.replicas.len());
        let states: Vec<_> = (0..=nodes / 2)
            .map(|at| self.replicas[(first + at) % nodes].state(item))
            .collect();
        let items = vec![(
            item.to_string().into(),
            ReplicaItem::merge_all(&states).unwrap_or_default(),
        )];
        let filter = ItemFilter {
            with_tombstones: true,
            ..ItemFilter::default()
        };
        let mut reader = ItemsReader::new(Selection::Range(KeyRange::all()), filter, None);
        reader.set_time(now);
        let mut read = Item::empty();
        let budget = &mut PageBudget::new(PageLimits::default());
        reader.step(SourcePage { items, upto: None }, budget, &mut |_, item| {
            read = item.clone().into_owned();
        });
        read
    }

    fn write(
        &mut self,
        item: usize,
        context: Context,
        start: ClusterTime,
        ttl_ms: Option<u64>,
    ) -> Result<(), Broken> {
        let number = self.written.len();
        let at = self.random.below(self.replicas.len());
        let expiry = ttl_ms.and_then(|ttl_ms| Expiry::after(start, ttl_ms));
        let ends_ms = self.true_ms() + ttl_ms.unwrap_or(0);
        if expiry.is_some_and(|expiry| expiry.moment().0 < ends_ms - EARLY_MS_MAX) {
            return Err((
                NEVER_EARLY,
                format!("{ttl_ms:?} ms from {start:?} end at {expiry:?}"),
            ));
        }
        let time = self.replicas[at].time(self.elapsed_ms());
        let stored = self.replicas[at].item(item);
        let is_sure = self.knows_the_time(at)
            && self.replicas[at]
                .doubt(self.elapsed_ms())
                .start_gap_ms
                .is_none();
        let has_expired = |value: &Value<'_>| {
            let is_due = value
                .expiry()
                .is_some_and(|expiry| expiry.is_due(WallMs(self.true_ms() - 1000)));
            (is_sure && is_due) || matches!(value, Value::Expired(_))
        };
        let supersedes = stored
            .siblings()
            .filter(|(_, value)| has_expired(value))
            .map(|(dot, _)| dot)
            .collect();
        self.written.push(Written {
            item,
            expiry,
            distrusted_ms: start.distrusted_ms,
            over_ms: ends_ms,
            faults: self.faults,
            supersedes,
            is_acknowledged: false,
            is_overwritten: false,
        });
        let partition = PARTITION.clone();
        let sort_key = item_key(item).sort_key;
        let value = Value::until(number.to_be_bytes().to_vec().into(), expiry);
        let writes = [ItemWrite {
            partition,
            sort_key,
            context,
            value,
        }];
        let plan = WritePlan {
            expiry_time: time,
            ..PLANS[self.replicas.len() / 2].clone()
        };
        let wall = self.wall(at);
        let Replica { store, process, .. } = &mut self.replicas[at];
        let snapshot = store.snapshot().expect("the store is intact");
        let staged = process
            .shard
            .stage(wall, &writes, plan, &mut |key| snapshot.item(key));
        drop(snapshot);
        self.submit(at, staged, Waiting::Client(number));
        Ok(())
    }

    fn submit(&mut self, at: usize, staged: Result<Staged, WriteError>, waiting: Waiting) {
        let Ok(staged) = staged else {
            return self.answer(at, waiting, false);
        };
        let request = RequestId(self.requests.len() as u64);
        self.requests.push(waiting);
        self.step(at, Event::Submit { request, staged });
    }

    fn step(&mut self, at: usize, event: Event) {
        let epoch = self.replicas[at].process.epoch;
        for effect in self.replicas[at].process.shard.step(event) {
            if let Effect::Persist {
                batch,
                fence,
                writes,
            } = effect
            {
                let delay_us = self.random.between(0, DELAY_MS_MAX * 1000);
                self.scheduler.send_on(
                    at,
                    delay_us,
                    Message::Commit {
                        at,
                        epoch,
                        batch,
                        fence,
                        writes,
                    },
                );
            } else if let Effect::SendMerge {
                batch,
                peers,
                states,
            } = effect
            {
                for to in peers.iter().map(|peer| usize::from(peer.0[0])) {
                    let sender = Waiting::Coordinator { at, epoch, batch };
                    match self.fails(20) {
                        true => self.answer(to, sender, false),
                        false => {
                            self.send(
                                DELAY_MS_MAX,
                                Message::Merge {
                                    to,
                                    states: states.clone(),
                                    sender,
                                },
                            );
                        }
                    }
                }
            } else if let Effect::Answer { request, outcome } = effect {
                self.answer(at, self.requests[request.0 as usize], outcome.is_ok());
            }
        }
    }

    fn answer(&mut self, from: usize, waiting: Waiting, durable: bool) {
        match waiting {
            Waiting::Client(number) => self.written[number].is_acknowledged = durable,
            Waiting::Coordinator { at, epoch, batch }
                if self.replicas[at].process.epoch == epoch =>
            {
                self.step(
                    at,
                    Event::PeerAnswered {
                        batch,
                        peer: node_id(from),
                        durable,
                    },
                );
            }
            Waiting::Coordinator { .. } | Waiting::Nobody => {}
        }
    }

    fn commit(
        &mut self,
        at: usize,
        batch: BatchId,
        fence: Fence,
        writes: &[Write],
    ) -> Result<(), Broken> {
        if self.fails(3)
            || self.replicas[at]
                .process
                .refused
                .is_some_and(|refused| fence <= refused)
        {
            let refused = &mut self.replicas[at].process.refused;
            *refused = (*refused).max(Some(fence));
            self.step(
                at,
                Event::Persisted {
                    batch,
                    outcome: Err(PersistError::Fenced),
                },
            );
            return Ok(());
        }
        self.replicas[at]
            .store
            .commit(&mut writes.iter())
            .expect("the store is intact");
        self.step(
            at,
            Event::Persisted {
                batch,
                outcome: Ok(()),
            },
        );
        let latest = WallMs(self.true_ms() + EARLY_MS_MAX);
        for item in (0..ITEMS).map(|item| self.replicas[at].item(item)) {
            if item
                .siblings()
                .any(|(_, value)| matches!(value, Value::Expired(at) if !at.is_due(latest)))
            {
                return Err((
                    NEVER_EARLY,
                    format!("node {at} has deleted at {latest:?}: {item:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks what a majority holds, hidden or not.
    fn check_stored(&mut self, item: usize) -> Result<(), Broken> {
        let stored = self.read(item, ClusterTime::default());
        for (number, written) in self
            .written
            .iter()
            .enumerate()
            .filter(|(_, written)| written.item == item)
        {
            if written.is_promised(self.true_ms()) && !numbers(&stored).contains(&number) {
                return Err((NEVER_EARLY, format!("write {number} is lost: {stored:?}")));
            }
            if written.is_acknowledged
                && stored
                    .siblings()
                    .any(|(dot, _)| written.supersedes.contains(&dot))
            {
                return Err((SUPERSEDED, format!("write {number} has left {stored:?}")));
            }
        }
        Ok(())
    }

    /// On a node by itself, a time to live that began after a jump ahead ends in time, unless
    /// another fault follows.
    fn check_leases(&self, gateway: usize, shown: &[usize]) -> Result<(), Broken> {
        let has_jumped = self.replicas[gateway]
            .doubt(self.elapsed_ms())
            .jump_ms
            .is_some_and(|jump_ms| jump_ms > 0);
        let is_late = |number: &&usize| {
            let Written {
                expiry,
                over_ms,
                faults,
                ..
            } = &self.written[**number];
            expiry.is_some() && *faults == self.faults && over_ms + EARLY_MS_MAX < self.true_ms()
        };
        match shown
            .iter()
            .find(is_late)
            .filter(|_| has_jumped && self.replicas.len() == 1)
        {
            Some(number) => Err((
                NEVER_LATE,
                format!("write {number} outlives its time to live"),
            )),
            None => Ok(()),
        }
    }

    fn check_read(&self, gateway: usize, item: usize, shown: &[usize]) -> Result<(), Broken> {
        let now_ms = self.true_ms();
        let knows_the_time = self.knows_the_time(gateway);
        for (number, written) in self
            .written
            .iter()
            .enumerate()
            .filter(|(_, written)| written.item == item)
        {
            let is_due = |at_ms| {
                written
                    .expiry
                    .is_some_and(|expiry| expiry.is_due(WallMs(at_ms)))
            };
            let what = || {
                format!(
                    "write {number} until {:?}, through node {gateway} at {now_ms}",
                    written.expiry
                )
            };
            if written.is_promised(now_ms) && !shown.contains(&number) {
                return Err((NEVER_EARLY, what()));
            }
            if knows_the_time && is_due(now_ms - 1000) && shown.contains(&number) {
                return Err((NEVER_LATE, what()));
            }
        }
        Ok(())
    }

    fn check_end(&self) -> Result<(), Broken> {
        let digest = |replica: &Replica| replica.store.digests().shard(PARTITION.shard());
        let long_ago = WallMs(self.true_ms() - 2000);
        for (at, replica) in self.replicas.iter().enumerate() {
            let snapshot = replica.store.snapshot().expect("the store is intact");
            let due = ExpiryPass::new(long_ago)
                .next_page(&snapshot)
                .expect("the store is intact");
            let is_left = (0..ITEMS).any(|item| replica.item(item).expire(long_ago));
            if is_left || due.is_some() || digest(replica) != digest(&self.replicas[0]) {
                return Err((
                    DELETED,
                    format!("node {at}: a value is left: {is_left}; due: {due:?}"),
                ));
            }
        }
        Ok(())
    }
}
