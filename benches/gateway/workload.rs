//! The workloads that a server is measured with, independent of its API.

use crate::load::Order;
use clap::ValueEnum;

pub(crate) const VALUE: [u8; 256] = [b'v'; 256];
/// The items of a batch, and of a range.
pub(crate) const BATCH: usize = 100;
pub(crate) const CONNECTIONS: usize = 64;
/// The stored items of each partition that reads pick from.
const READ_ITEMS: usize = 10;
/// The stored items of each partition that ranges pick from. There are a tenth as many of these
/// partitions.
const RANGE_ITEMS: usize = 1000;
/// A prime: successive requests go to partitions that are far apart.
const STRIDE: usize = 7919;

/// A row of the table.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Reads of single items
    Read,
    /// Writes of new items
    Insert,
    /// Inserts with `If-None-Match: *`; also runs `insert`, in the same rounds
    Create,
    /// Each connection overwrites an item of its own with `If-Match: *`; also runs `insert`, in the
    /// same rounds
    Replace,
    /// Transactions with an id that set a new item, beside etcd's puts; also runs `insert`, in the
    /// same rounds
    Set,
    /// Inserts whose keys grow, as those of a log or a mailbox
    Log,
    /// Inserts whose keys have no order
    Random,
    /// Four reads to one insert
    Mixed,
    /// Batches of 100 new items in one partition
    Batch,
    /// Batches of 100 new items in 100 partitions
    Scatter,
    /// Reads of 100 adjacent items
    Range,
    /// PollItem with an outdated token, which is answered at once
    PollItem,
    /// PollRange of 100 items without a marker, which is answered at once
    PollRange,
    /// `read` on a single connection
    LoneRead,
    /// `insert` on a single connection
    LoneInsert,
}

#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) partition: String,
    pub(crate) sort: String,
}

/// One request.
pub(crate) enum Operation {
    Read(Key),
    Insert(Key),
    Create(Key),
    Replace(Key),
    Set(Key),
    Batch(Vec<Key>),
    /// A batch in one partition whose items ranges will read.
    SortedBatch(Vec<Key>),
    /// At most this many items, from this key on.
    Range(Key, usize),
    PollItem(Key),
    /// The sort key is a prefix.
    PollRange(Key),
}

impl Workload {
    pub(crate) fn name(self) -> String {
        self.to_possible_value()
            .expect("no workload is hidden")
            .get_name()
            .to_owned()
    }

    pub(crate) fn is_conditional(self) -> bool {
        matches!(self, Workload::Create | Workload::Replace | Workload::Set)
    }

    /// Whether etcd and Redis run it too.
    pub(crate) fn is_compared(self) -> bool {
        use Workload::{Log, Mixed, PollItem, PollRange, Random, Replace};
        !matches!(self, Replace | Log | Random | Mixed | PollItem | PollRange)
    }

    pub(crate) fn connections(self) -> usize {
        if matches!(self, Workload::LoneRead | Workload::LoneInsert) {
            1
        } else {
            CONNECTIONS
        }
    }

    pub(crate) fn items_per_request(self) -> usize {
        if matches!(self, Workload::Batch | Workload::Scatter) {
            BATCH
        } else {
            1
        }
    }

    /// The shortest body of an answer that holds what was asked for.
    pub(crate) fn body_bytes_min(self) -> usize {
        match self {
            Workload::Read | Workload::LoneRead | Workload::PollItem => VALUE.len(),
            Workload::Range | Workload::PollRange => BATCH * VALUE.len(),
            _ => 0,
        }
    }

    /// Writes without a token are sent once, because they would pile up siblings.
    pub(crate) fn order(self) -> Order {
        match self {
            Workload::Replace => Order::Own,
            _ if self.body_bytes_min() > 0 => Order::Repeated,
            _ => Order::Once,
        }
    }

    /// The requests of a measurement of this length. Writes are more than a server manages in that
    /// time.
    pub(crate) fn request_count(self, seconds: f64, partitions: usize) -> usize {
        let at_rate = |per_second: f64| (per_second * seconds).ceil() as usize;
        match self {
            Workload::Read | Workload::LoneRead => 2 * READ_ITEMS * partitions,
            Workload::Range => 5 * partitions,
            Workload::PollRange => partitions,
            Workload::PollItem => partitions / 10,
            Workload::Replace => CONNECTIONS,
            Workload::Batch | Workload::Scatter => at_rate(6_000.0),
            Workload::LoneInsert => at_rate(20_000.0),
            Workload::Insert
            | Workload::Create
            | Workload::Set
            | Workload::Log
            | Workload::Random
            | Workload::Mixed => at_rate(100_000.0),
        }
    }

    /// The batches that store what the workload reads.
    pub(crate) fn stored(self, partitions: usize) -> Vec<Operation> {
        let batches =
            |items: usize, operation: fn(Vec<Key>) -> Operation, key: &dyn Fn(usize) -> Key| {
                let batch = |first| operation((first..items).take(BATCH).map(key).collect());
                (0..items).step_by(BATCH).map(batch).collect()
            };
        match self {
            Workload::Read | Workload::LoneRead | Workload::Mixed => {
                batches(partitions * READ_ITEMS, Operation::Batch, &|n| {
                    self.stored_key(n / READ_ITEMS, n % READ_ITEMS)
                })
            }
            Workload::Range | Workload::PollRange => batches(
                partitions / 10 * RANGE_ITEMS,
                Operation::SortedBatch,
                &|n| self.stored_key(n / RANGE_ITEMS, n % RANGE_ITEMS),
            ),
            _ => Vec::new(),
        }
    }

    /// Request number `n` of a round. No two inserts have the same key.
    pub(crate) fn operation(self, partitions: usize, round: usize, n: usize) -> Operation {
        let spread = n * STRIDE % partitions;
        let ranged = n % (partitions / 10);
        let read = || Operation::Read(self.stored_key(spread, n / partitions % READ_ITEMS));
        let fresh = || self.key(spread, format!("{round}-{n}"));
        let batch = |step: usize| {
            let key = |item| {
                self.key(
                    (n + item * step) % partitions,
                    format!("{round}-{n}-{item}"),
                )
            };
            Operation::Batch((0..BATCH).map(key).collect())
        };
        match self {
            Workload::Read | Workload::LoneRead => read(),
            Workload::Mixed if !n.is_multiple_of(5) => read(),
            Workload::Insert | Workload::LoneInsert | Workload::Mixed => Operation::Insert(fresh()),
            Workload::Create => Operation::Create(fresh()),
            Workload::Replace => Operation::Replace(fresh()),
            Workload::Set => Operation::Set(fresh()),
            Workload::Log => Operation::Insert(self.key(spread, format!("log-{round:04}-{n:012}"))),
            Workload::Random => Operation::Insert(self.key(spread, scrambled(round, n))),
            Workload::Batch => batch(0),
            Workload::Scatter => batch((partitions / BATCH).max(1)),
            Workload::Range => Operation::Range(
                self.stored_key(ranged, n * STRIDE % (RANGE_ITEMS - BATCH)),
                BATCH,
            ),
            Workload::PollItem => Operation::PollItem(self.key(ranged, round.to_string())),
            Workload::PollRange => {
                Operation::PollRange(self.key(ranged, format!("{:04}", n * STRIDE / 100 % 10)))
            }
        }
    }

    /// The key of an item that [`Workload::stored`] writes.
    pub(crate) fn stored_key(self, partition: usize, item: usize) -> Key {
        self.key(partition, format!("{item:06}"))
    }

    /// Each workload has partitions of its own.
    fn key(self, partition: usize, sort: String) -> Key {
        Key {
            partition: format!("w{}-{partition}", self as u8),
            sort,
        }
    }
}

/// One of the batches that fill a store: keys without order, in the partitions of `insert`, `log`
/// and `random`.
pub(crate) fn filling(partitions: usize, batch: usize) -> Operation {
    let owners = [Workload::Insert, Workload::Log, Workload::Random];
    let key = |n: usize| owners[n % 3].key(n / 3 % partitions, scrambled(usize::MAX, n));
    Operation::Batch((batch * BATCH..).take(BATCH).map(key).collect())
}

/// A key of 16 bytes for each round and number, in no order.
pub(crate) fn scrambled(round: usize, n: usize) -> String {
    format!("{:016x}", hashed(round, n))
}

/// Evenly spread bits for each round and number (the finaliser of SplitMix64).
fn hashed(round: usize, n: usize) -> u64 {
    let mut z = (round as u64)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .wrapping_add(n as u64);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
