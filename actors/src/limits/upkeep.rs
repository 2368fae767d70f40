//! Bounds of what looks after the stores of a running node.

/// What a copy of a store leaves free on the disk, in bytes: the store itself may need it.
pub const COPY_FREE_BYTES_MIN: u64 = 64 << 20;

/// The first map of a copy, and the least that a full one grows by, in bytes: room for about two transactions.
pub const COPY_MAP_STEP_BYTES: usize = 16 << 20;

/// A large copy's map grows by one part in this many. Each growth repeats one transaction.
pub const COPY_MAP_GROWTH_PARTS: usize = 8;

/// A store whose configured map exceeds the address space takes one part in this many of it. The others are for a
/// snapshot, a compaction and the rest of the process. Beyond the map: 507.
pub const ADDRESS_SPACE_PARTS: u64 = 4;

/// Damaged items that are remembered until they are healed, for each store. The others are found again by their next reader.
pub const DAMAGED_ITEMS_MAX: usize = 1000;

/// Bytes that a scrub or a recount reads from one snapshot: while a snapshot is open, pages that were freed since are not used again.
pub const AUDIT_STEP_BYTES: usize = 4 << 20;

/// Bytes of items that a scrub or a recount reads in a second, unless an operator says otherwise: a tenth of what an ordinary
/// disk reads.
pub const REPAIR_BYTES_PER_S: u64 = 32 << 20;

/// Rows that are read from one snapshot while a shard is looked through for missing ones: about 50 ms. A larger partition is read from one.
pub const LOOK_ROWS_MAX: usize = 50_000;

/// Shards that are looked through at the same time, each on a thread of its own. The others wait for their turn, and so do their requests.
pub const LOOKS_MAX: usize = 2;

/// How long a read, or a write that this node is to coordinate, waits for its shard to be looked through, in milliseconds. Then another
/// replica is asked; if none is further, the client gets a 503.
pub const LOOK_PATIENCE_MS: u64 = 500;

/// Rows of a transaction in which a store that is opened gets back what a disk lost of its partitions.
pub const RESTORE_STEP_ROWS: usize = 10_000;

/// Shards whose partitions are made anew at the same time. All of their rows are held in memory, and for each time the whole index is read.
pub const RESTORE_SHARDS_MAX: usize = 16;

/// What a quota charges for each item besides its keys and siblings, in bytes: about the hash, head and context of its row.
pub const QUOTA_ITEM_BYTES: i64 = 48;
