use super::local::{LocalAnswer, LocalBucketTotals, LocalBucketTotalsAnswer, LocalCall, LocalServing};
use super::model::{FreeSpaceResp, PartitionConflicts, RepairType, WorkerInfoResp};
use crate::metrics::{Exposition, Top};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Read;
use troupe_actors::blocking::BlockingError;
use troupe_actors::clock::WallMs;
use troupe_actors::ids::{BucketId, NodeId};
use troupe_actors::layout::LayoutParameters;
use troupe_actors::replication::ReadError;
use troupe_actors::store::StoreError;
use troupe_actors::transport::{DiskState, Duplicate, Goodbye, PeerAddr};

/// What the admin API asks the node about itself. The node's composition root implements it.
pub trait NodeView: Send + Sync + 'static {
    /// What a bucket holds in the whole cluster, as one replica of each shard knows it: exact once they are equal.
    ///
    /// # Errors
    /// [`UsageError`].
    fn bucket_usage(&self, bucket: BucketId) -> LocalBoxFuture<'static, Result<BucketUsage, UsageError>>;

    /// The same of many buckets, in one attempt. Buckets are left out if a shard has no replica that answers.
    fn usage_by_bucket(
        &self,
        buckets: Vec<BucketId>,
    ) -> LocalBoxFuture<'static, BTreeMap<BucketId, BucketUsage>>;

    /// Whether a quorum of the replicas of each shard knows of no item in a bucket.
    ///
    /// # Errors
    /// [`UsageError`].
    fn is_bucket_empty(&self, bucket: BucketId) -> LocalBoxFuture<'static, Result<bool, UsageError>>;

    /// What this node holds of buckets in some shards. Nodes ask each other.
    fn bucket_totals(&self, asked: LocalBucketTotals) -> LocalBucketTotalsAnswer;

    /// How many polls wait at this node.
    fn pollers(&self) -> usize;

    /// Partitions of a bucket with concurrent values, behind this one, in order.
    ///
    /// # Errors
    /// [`UsageError`].
    fn conflicts(
        &self,
        bucket: BucketId,
        after: Option<String>,
    ) -> LocalBoxFuture<'static, Result<Vec<PartitionConflicts>, UsageError>>;

    /// What goes on in the node right now.
    fn gauges(&self) -> Vec<Gauge>;

    /// The room on the disk that holds everything; `None` if the system does not tell.
    fn free_space(&self) -> Option<FreeSpaceResp>;

    /// The ports that use TLS, by their section of the configuration, and when their certificates expire.
    fn certificates(&self) -> Vec<(&'static str, WallMs)>;

    /// Where the gateway counts operations.
    fn top(&self) -> &Top;

    /// What is counted beside the gauges.
    fn write_metrics(&self, out: &mut Exposition);

    /// The other nodes that it knows.
    fn peers(&self) -> BTreeMap<NodeId, Peer>;

    /// How many shards clients can read and write through this node at this moment. The replicas are asked.
    fn served(&self) -> BoxFuture<'static, Served>;

    /// What this node would do for a client, as a replica.
    fn serving(&self) -> LocalServing;

    /// Whether this node's disk takes writes.
    fn disk(&self) -> DiskState;

    /// Nodes that were seen running twice in the last minutes, here or at a peer.
    fn duplicates(&self) -> Vec<Duplicate>;

    /// Addresses at which another node turned this one away, and why.
    fn turned_away(&self) -> Vec<(String, Goodbye)>;

    /// Why the node votes in no read of its shards, for a person; nothing if it does.
    fn memory_warning(&self) -> Option<String>;

    /// Has the node vote again, whatever it lost.
    fn accept_data_loss(&self) -> BoxFuture<'static, ()>;

    /// Whether an operator took this node out of the layout, and it has handed over what it had.
    fn is_removed(&self) -> bool;

    /// Why the node serves no requests, or will soon serve none; nothing if it does.
    fn not_serving(&self) -> Option<&'static str>;

    /// Copies what the node stores, and says where the copy is, or why there is none, for a person. Blocks as long as it
    /// takes.
    fn take_snapshot(&self) -> Result<String, String>;

    /// Takes a snapshot that exists only until the archive is dropped. Blocks as long as it takes.
    fn archive_snapshot(&self) -> Result<SnapshotArchive, String>;

    /// Begins, pauses or ends a repair of this node's rows, or says why not.
    fn launch_repair(&self, repair: RepairType) -> Result<(), String>;

    /// What runs in the background.
    fn workers(&self) -> Vec<WorkerInfoResp>;

    /// What can be changed of it while the node runs, by name.
    fn variables(&self) -> BTreeMap<&'static str, String>;

    /// Changes one, now and for later starts. Its value as it is shown.
    ///
    /// # Errors
    /// [`VariableError`]; nothing is changed.
    fn set_variable(&self, name: &str, value: &str) -> Result<String, VariableError>;

    /// What another node answers, or why it does not.
    fn ask(&self, node: NodeId, call: LocalCall) -> BoxFuture<'static, LocalAnswer>;

    /// Connects to another node, and stays connected. Gives its id, or the reason why there is no link yet, for a person.
    fn connect(&self, peer: PeerAddr) -> BoxFuture<'static, Result<NodeId, String>>;
}

/// A snapshot as a tar archive.
pub struct SnapshotArchive {
    /// Its length.
    pub bytes: u64,
    /// Reading and dropping it block.
    pub content: Box<dyn Read + Send>,
}

/// Nobody knows what a bucket holds.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// This node's store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Too few replicas answer.
    #[error(transparent)]
    Replicas(#[from] ReadError),
    /// This node cannot look.
    #[error(transparent)]
    Aside(#[from] BlockingError),
}

/// Why a variable is not changed or shown.
#[derive(Debug, thiserror::Error)]
pub enum VariableError {
    /// There is none of that name.
    #[error("no variable is called `{name}`; `troupe worker get` lists them")]
    Unknown {
        /// What it was called.
        name: String,
    },
    /// It cannot have that value.
    #[error("`{value}` is not a value of `{name}`: give {expected}")]
    Value {
        /// Which one.
        name: String,
        /// What it was to become.
        value: String,
        /// What it can become.
        expected: &'static str,
    },
    /// It could not be written down for later starts.
    #[error("the change cannot be written down, so it was not made: {0}")]
    NotKept(#[from] std::io::Error),
}

/// How another node is, as this one sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerState {
    /// Connected.
    Up,
    /// Connected, and somebody had no answer from it lately.
    Suspected,
    /// Others say that it runs, and there is no connection to it from here.
    NotConnected,
    /// It does not run, or nobody reaches it.
    Down,
}

impl PeerState {
    /// Whether requests are sent to it.
    pub fn is_up(self) -> bool {
        matches!(self, PeerState::Up | PeerState::Suspected)
    }

    /// For people.
    pub fn word(self) -> &'static str {
        match self {
            PeerState::Up => "up",
            PeerState::Suspected => "suspected",
            PeerState::NotConnected => "not connected",
            PeerState::Down => "down",
        }
    }
}

/// How many shards clients can read and write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Served {
    /// Those for which enough replicas answer and vote in reads.
    pub readable: usize,
    /// Those for which enough replicas answer, vote in reads and take writes.
    pub by_quorum: usize,
    /// Those for which all replicas do.
    pub by_all: usize,
}

/// Another node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// How it is.
    pub state: PeerState,
    /// For how many seconds; `None` if it was never heard of since the start.
    pub since_s: Option<u64>,
    /// Where it is reached.
    pub addr: Option<String>,
    /// The program that it runs.
    pub version: Option<String>,
    /// What its machine is called.
    pub hostname: Option<String>,
    /// How far its clock is ahead of this node's.
    pub clock_ahead_ms: Option<i64>,
    /// Whether its disk takes writes, as it said last.
    pub disk: DiskState,
}

/// How much a bucket holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BucketUsage {
    /// Partitions with at least one entry.
    pub partitions: u64,
    /// Items that are not only tombstones.
    pub entries: u64,
    /// Those of them that have concurrent values.
    pub conflicts: u64,
    /// Values, concurrent ones included.
    pub values: u64,
    /// Their total length.
    pub bytes: u64,
    /// What `maxObjects` limits: items, deleted ones included until their tombstones are forgotten.
    #[serde(default, rename = "storedItems")]
    pub stored_items: u64,
    /// What `maxSize` limits: their keys, values and overhead.
    #[serde(default, rename = "storedBytes")]
    pub stored_bytes: u64,
}

impl BucketUsage {
    /// Both together.
    #[must_use]
    pub fn and(self, other: BucketUsage) -> BucketUsage {
        BucketUsage {
            partitions: self.partitions.saturating_add(other.partitions),
            entries: self.entries.saturating_add(other.entries),
            conflicts: self.conflicts.saturating_add(other.conflicts),
            values: self.values.saturating_add(other.values),
            bytes: self.bytes.saturating_add(other.bytes),
            stored_items: self.stored_items.saturating_add(other.stored_items),
            stored_bytes: self.stored_bytes.saturating_add(other.stored_bytes),
        }
    }
}

/// A number that goes up and down.
#[derive(Clone, PartialEq, Debug)]
pub struct Gauge {
    /// As Prometheus spells it, without the leading `troupe_`: small letters and underscores, unit last.
    pub name: &'static str,
    /// What it counts, in one line.
    pub help: &'static str,
    /// How many there are.
    pub value: f64,
}

/// What does not change while the node runs.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// Its id.
    pub node: NodeId,
    /// Where other nodes reach it.
    pub rpc_addr: String,
    /// As configured; named in errors.
    pub region: String,
    /// As configured: what a first layout version is made under.
    pub configured: LayoutParameters,
}
