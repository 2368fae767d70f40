//! A machine: its disk and clock, and the successive processes that run on it.

use super::beat::Beat;
use super::change_reports::ChangesRequest;
use super::changes::{ChangesStep, OpenChangesRead};
use super::client::RequestNumber;
use super::control::Control;
use super::data_loss::{DataLossCheck, DataLossStep, Loss};
use super::entropy::{AntiEntropy, ShardInput};
use super::frame::{CallNumber, PeerAnswer, Then};
use super::gateway::{OpenCoordination, Request};
use super::hangs::Waiting;
use super::lane::Stored;
use super::leaders::{LeaderStep, Leading};
use super::members::Member;
use super::polls::Poll;
use super::ranges::{OpenRangeRead, PageAsk, PageNumber};
use super::read::{ReadKind, Reading};
use super::shards::{InFlight, Origin, Writing};
use super::sole_reads::Stream;
use super::upkeep::Upkeep;
use super::watch::Watching;
use super::world::Cluster;
use crate::disk::{Disk, Durability};
use crate::invariants::Violation;
use crate::keyspace::SHARDS;
use crate::limits::{JOURNAL_BYTES, SHARD_LIMITS};
use crate::mailbox::Lane;
use crate::oracle::WriteId;
use crate::random::Random;
use crate::shape::{Part, Shape};
use std::collections::{BTreeMap, BTreeSet};
use troupe_anti_entropy as anti_entropy;
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
use troupe_causality::Context;
use troupe_quorum::item_read::core::Event as Read;
use troupe_shard::{Event, Register, RequestId, ShardCore};
use troupe_store::lane::{Batch, BatchId, Fence, PersistError};
use troupe_store::{CommitError, Epoch, Snapshot, Store};

pub(crate) struct Machine {
    pub(super) id: NodeId,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    /// The messages that wait for the process, if it hangs.
    pub(super) waiting: Option<Waiting>,
    /// The number of its present process, counted from 1.
    pub(super) boot: u64,
    /// The background work that is scheduled.
    pub(super) planned: BTreeSet<Upkeep>,
    /// While it is down: whether its control plane had spread all of its changes to the other
    /// nodes.
    pub(super) has_spread_all: bool,
    /// The data that it lost and has not recovered yet.
    pub(super) loss: Option<Loss>,
    /// Whether its last process was [in doubt](Machine::is_in_doubt), and no later process has
    /// recovered.
    pub(super) ended_in_doubt: bool,
    /// A batch of one of its shards was refused in this process, perhaps one with the shard clock.
    pub(super) lacks_a_row: bool,
    /// The offset of its clock, and the milliseconds that it gains per second.
    pub(super) skew_ms: u64,
    drift_ms: u64,
    /// A further offset, which no fault changes.
    standing_skew_ms: u64,
}

/// One process of a node.
pub(crate) struct Process {
    pub(super) shards: Vec<ShardCore>,
    pub(super) lane: Lane<Stored>,
    /// The open requests of each shard.
    pub(super) writing: BTreeMap<(usize, RequestId), Writing>,
    pub(super) requests_to_shards: u64,
    /// The batches in flight to the disk, in order.
    pub(super) in_flight: Vec<InFlight>,
    /// Open requests to other nodes.
    pub(super) calls: BTreeMap<CallNumber, (usize, Then)>,
    /// Open requests of clients.
    pub(super) requests: BTreeMap<RequestNumber, Request>,
    /// Writes that search for a coordinator.
    pub(super) coordinating: BTreeMap<(RequestNumber, usize), OpenCoordination>,
    pub(super) leading: Leading,
    pub(super) reads: BTreeMap<RequestNumber, Reading>,
    pub(super) ranges: BTreeMap<RequestNumber, OpenRangeRead>,
    pub(super) polls: BTreeMap<RequestNumber, Poll>,
    pub(super) watching: Watching,
    /// Open reads of range polls.
    pub(super) changes: BTreeMap<RequestNumber, OpenChangesRead>,
    /// Open reads of a single node, page by page.
    pub(super) streams: BTreeMap<RequestNumber, Stream>,
    pub(super) entropy: AntiEntropy,
    pub(super) data_loss: DataLossCheck,
    pub(super) member: Member,
    pub(super) control: Control,
    pub(super) beat: Beat,
    /// Whether it takes no more requests, and stops when the open ones have ended.
    pub(super) is_stopping: bool,
}

/// A message between the parts of one node.
pub(crate) enum Inside {
    /// A shard of this node coordinates writes of one of its own clients.
    Coordinate {
        shard: usize,
        request: RequestNumber,
        writes: Vec<(WriteId, Context)>,
    },
    /// A step of a conditional write that this node leads.
    Leader(Box<LeaderStep>),
    /// A copy of a transaction reaches this node as its leader.
    Transaction { copy: usize },
    /// An item read accesses the local store.
    ReadLocally {
        request: RequestNumber,
        part: ReadKind,
    },
    /// A range read accesses the local store.
    ReadRangeLocally {
        request: RequestNumber,
        page: PageNumber,
        ask: PageAsk,
    },
    /// A read takes longer than usual.
    Late { request: RequestNumber },
    /// An event may have occurred that a poll waits for.
    WakePoll { request: RequestNumber },
    /// A poll's client has waited long enough.
    PollTimeIsUp { request: RequestNumber },
    /// The link to another node is lost.
    LinkIsLost { peer: usize },
    /// A range poll reads the changes in the local store.
    ReadChangesLocally {
        place: ChangesStep,
        question: Box<ChangesRequest>,
    },
    /// The answers to a range poll take longer than usual.
    ChangesAreLate { read_id: RequestNumber },
    /// The shard of a single node reports what changed in the range of a poll.
    ReportChanges { request: RequestNumber },
    /// A single node reads the next page of an answer.
    Page { request: RequestNumber },
    /// The lane gets a batch.
    Persist(Batch<Stored>),
    /// The lane processes its mailbox.
    RunLane,
    /// A commit is on the disk, or will never be.
    Committed,
    /// The lane's thread resumes after a commit.
    CommitReturned(Result<(), CommitError>),
    /// A shard is notified of a commit.
    Persisted {
        shard: usize,
        batch: BatchId,
        outcome: Result<(), PersistError>,
    },
    /// The control plane is notified of a commit.
    ControlPersisted(Result<(), PersistError>),
    /// A tick for a shard that waits for other replicas.
    Tick(usize),
    /// The deadline of a request has passed.
    Deadline(CallNumber),
    /// A step of the background work.
    Upkeep(Upkeep),
    /// A tick for anti-entropy.
    EntropyTick,
    /// A message from anti-entropy to a shard.
    EntropyToShard {
        shard: usize,
        input: Box<ShardInput>,
    },
    /// A merge or a removal that anti-entropy requested has ended.
    AntiEntropyCompletion(Box<anti_entropy::Event>),
    /// A removal that was refused is tried again.
    Removes(usize),
    /// A tick for the control plane and for data loss detection.
    Beat,
    /// Links came or went.
    CheckLinks,
    /// The next step of data loss detection.
    DataLoss(DataLossStep),
    /// The process exits because its environment failed.
    Exit,
    /// A process that was asked to stop does so, if it is idle by now.
    Stop,
}

impl Machine {
    /// A machine with an empty disk.
    pub(super) fn new(number: u8, random: &mut Random, shape: &Shape, seed: u64) -> Machine {
        let capacity = *random.pick(&JOURNAL_BYTES);
        let is_relaxed = shape.has(Part::RelaxedJournals) && random.percent(25);
        let durability = if is_relaxed {
            Durability::Relaxed
        } else {
            Durability::Commit
        };
        Machine {
            id: NodeId([number + 1; 32]),
            disk: Disk::new(
                Epoch(random.next()),
                durability,
                capacity,
                shape.deleted_run_rows_min(seed),
            ),
            process: None,
            waiting: None,
            boot: 0,
            planned: BTreeSet::new(),
            has_spread_all: false,
            loss: None,
            ended_in_doubt: false,
            lacks_a_row: false,
            skew_ms: random.between(1_000_000, 1_002_000),
            drift_ms: random.below(3) as u64,
            standing_skew_ms: shape.standing.clock_ahead_ms(seed, number),
        }
    }

    /// Whether it is recovering as if it had lost data. A disk that was restored to an identical
    /// state causes that too.
    pub(super) fn is_in_doubt(&self) -> bool {
        let waits = |process: &Process| {
            process
                .shards
                .iter()
                .any(|shard| shard.status().is_recovering())
        };
        self.ended_in_doubt || self.process.as_ref().is_some_and(waits)
    }

    pub(super) fn wall(&self, now_us: u64) -> WallMs {
        let now_ms = now_us / 1000;
        WallMs(self.standing_skew_ms + self.skew_ms + now_ms + now_ms / 1000 * self.drift_ms)
    }
}

impl Cluster {
    /// Opens a node's environment as a new process does.
    pub(super) fn open(&mut self, node: usize) -> Result<(), Violation> {
        let rows = self.control_rows(node)?;
        let machine = &mut self.machines[node];
        let control = Control::load(machine.id, self.copies.configured(), &rows, self.busy_us)?;
        machine.boot += 1;
        machine.planned.clear();
        let mut shards = Vec::new();
        let mut held = Vec::new();
        for shard in SHARDS.iter() {
            let meta = machine
                .disk
                .store
                .snapshot()
                .and_then(|snapshot| snapshot.shard_meta(*shard));
            let meta = meta.map_err(|error| Violation {
                invariant: "what a shard left behind can be read",
                what: error.to_string(),
            })?;
            let has_row = meta.is_some();
            let epoch = machine.disk.store.epoch();
            let seed = self.random.seed();
            let mut core = ShardCore::open(
                *shard,
                machine.id,
                meta,
                epoch,
                SHARD_LIMITS,
                Fence::first(0),
                seed,
            );
            let snapshot = machine.disk.store.snapshot().expect("it was read above");
            let register = snapshot.register(*shard).ok();
            core.restore_register(
                register.and_then(|row| row.map_or(Some(Register::default()), Register::decode)),
            );
            held.extend(has_row.then(|| (*shard, core.status())));
            shards.push(core);
        }
        let store = machine.disk.environment();
        let fresh_id = self.random.next();
        let data_loss = DataLossCheck::open(
            &mut machine.disk.incarnation_file,
            store,
            machine.boot,
            fresh_id,
        );
        let member = self.members.newcomer(machine);
        machine.process = Some(Process {
            shards,
            lane: Lane::default(),
            writing: BTreeMap::new(),
            requests_to_shards: 0,
            in_flight: Vec::new(),
            calls: BTreeMap::new(),
            requests: BTreeMap::new(),
            coordinating: BTreeMap::new(),
            leading: Leading::default(),
            reads: BTreeMap::new(),
            ranges: BTreeMap::new(),
            polls: BTreeMap::new(),
            watching: Watching::default(),
            changes: BTreeMap::new(),
            streams: BTreeMap::new(),
            entropy: AntiEntropy::new(machine.id, machine.boot, self.entropy_limits, held),
            data_loss,
            member,
            control,
            beat: Beat::default(),
            is_stopping: false,
        });
        let boot = machine.boot;
        self.note("node {} starts, boot {}", &[node as u64, boot]);
        self.sole_commits_end(node)?;
        self.lose_unstored_clock(node);
        self.control_starts(node)?;
        self.plan_upkeep(node);
        self.plan_tick(node);
        self.plan_beat(node);
        self.member_starts(node);
        self.links_change();
        Ok(())
    }

    pub(super) fn node_handles(
        &mut self,
        node: usize,
        boot: u64,
        inside: Inside,
    ) -> Result<(), Violation> {
        if self.machines[node].boot != boot || self.machines[node].process.is_none() {
            return Ok(());
        }
        match inside {
            Inside::Coordinate {
                shard,
                request,
                writes,
            } => self.coordinate(
                node,
                shard,
                Origin::Client(request),
                self.planned_by(node, request, shard),
                writes,
            ),
            Inside::Leader(step) => self.leader_steps(node, *step),
            Inside::Transaction { copy } => self.lead_copy(node, copy),
            Inside::ReadLocally { request, part } => self.read_locally(node, request, part),
            Inside::ReadRangeLocally { request, page, ask } => {
                let answer = PeerAnswer::Page(self.replica_page(node, &ask));
                self.page_came(node, request, page, Some(answer))
            }
            Inside::Late { request } => self.read_steps(node, request, Read::Late),
            Inside::WakePoll { request } => self.wake_poll(node, request),
            Inside::PollTimeIsUp { request } => self.poll_time_is_up(node, request),
            Inside::LinkIsLost { peer } => self.link_is_lost(node, peer),
            Inside::ReadChangesLocally { place, question } => {
                let input = self.report_changes(node, &question);
                self.changes_come(node, place, input)
            }
            Inside::ChangesAreLate { read_id } => self.changes_are_late(node, read_id),
            Inside::ReportChanges { request } => self.sole_changes_begin(node, request),
            Inside::Page { request } => self.page(node, request),
            Inside::Persist(batch) => {
                self.lane_gets(node, batch);
                Ok(())
            }
            Inside::RunLane => {
                self.run_lane(node);
                Ok(())
            }
            Inside::Committed => self.committed(node),
            Inside::CommitReturned(outcome) => {
                self.commit_returned(node, outcome);
                Ok(())
            }
            Inside::Persisted {
                shard,
                batch,
                outcome,
            } => self.shard_persisted(node, shard, batch, outcome),
            Inside::ControlPersisted(outcome) => self.control_persisted(node, outcome),
            Inside::Tick(shard) => self.shard_steps(node, shard, Event::Tick, Vec::new()),
            Inside::Deadline(call) => self.goes_on(node, call, None),
            Inside::Upkeep(upkeep) => self.upkeep(node, upkeep),
            Inside::EntropyTick => self.entropy_ticks(node),
            Inside::EntropyToShard { shard, input } => self.shard_receives(node, shard, *input),
            Inside::AntiEntropyCompletion(event) => self.entropy_steps(node, *event, None, None),
            Inside::Removes(shard) => self.removes(node, shard),
            Inside::Beat => self.beats(node),
            Inside::CheckLinks => self.check_links(node),
            Inside::DataLoss(later) => self.remembers(node, later),
            Inside::Exit => self.crash(node),
            Inside::Stop => {
                self.stop(node);
                Ok(())
            }
        }
    }
}
