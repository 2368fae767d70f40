-- The tables of a local copy in format version 3. See `state::VERSION` for what no version may change.

-- One row, with a `state::Header`.
CREATE TABLE IF NOT EXISTS state (id INTEGER PRIMARY KEY, json TEXT NOT NULL);

CREATE TABLE IF NOT EXISTS troupe_k2v_partitions (
    id INTEGER PRIMARY KEY,
    key TEXT NOT NULL UNIQUE,
    has_work INTEGER NOT NULL,
    -- A `state::PartitionState`.
    json TEXT NOT NULL
);
CREATE INDEX IF NOT EXISTS troupe_k2v_working ON troupe_k2v_partitions (key) WHERE has_work;

-- An item with one synced value is in the columns from `etag` to `value`, and has no `record`. For any other item,
-- `record` has the whole `Record` as JSON, and the columns before it only serve searches.
CREATE TABLE IF NOT EXISTS troupe_k2v_items (
    partition_id INTEGER NOT NULL,
    key TEXT NOT NULL,
    -- NULL unless the item is unsent.
    since INTEGER,
    -- The size of the local values in base64, or NULL if the item is deleted locally.
    size INTEGER,
    group_id INTEGER,
    is_unmerged INTEGER NOT NULL,
    -- When the last local value expires.
    expires REAL,
    record TEXT,
    etag TEXT,
    version INTEGER,
    first_version INTEGER,
    changed_at INTEGER,
    written_by TEXT,
    value BLOB,
    UNIQUE (partition_id, key)
);
CREATE INDEX IF NOT EXISTS troupe_k2v_unsent ON troupe_k2v_items (partition_id, since, key, size) WHERE since IS NOT NULL;
CREATE INDEX IF NOT EXISTS troupe_k2v_unmerged ON troupe_k2v_items (partition_id, key) WHERE is_unmerged;
CREATE INDEX IF NOT EXISTS troupe_k2v_grouped ON troupe_k2v_items (partition_id, group_id, size IS NULL, key)
    WHERE group_id IS NOT NULL;

-- The unsent items that were rejected or are held back, in the order of their rowids.
CREATE TABLE IF NOT EXISTS troupe_k2v_refusals (
    partition_id INTEGER NOT NULL,
    key TEXT NOT NULL,
    is_due INTEGER NOT NULL,
    name TEXT NOT NULL,
    code TEXT NOT NULL,
    message TEXT NOT NULL,
    UNIQUE (partition_id, key)
);
CREATE INDEX IF NOT EXISTS troupe_k2v_blocked ON troupe_k2v_refusals (code, partition_id) WHERE NOT is_due;

-- The writes of each batch whose outcome is not certain.
CREATE TABLE IF NOT EXISTS troupe_k2v_batches (id TEXT PRIMARY KEY, json TEXT NOT NULL);

CREATE TABLE IF NOT EXISTS troupe_k2v_checkpoints (
    partition_id INTEGER NOT NULL,
    version INTEGER NOT NULL,
    time REAL NOT NULL,
    event_id TEXT,
    PRIMARY KEY (partition_id, version)
) WITHOUT ROWID;

-- A ring of `history::Replacement`s for each partition.
CREATE TABLE IF NOT EXISTS troupe_k2v_replacements (
    partition_id INTEGER NOT NULL,
    slot INTEGER NOT NULL,
    json TEXT NOT NULL,
    PRIMARY KEY (partition_id, slot)
) WITHOUT ROWID;

-- The moves whose sources have not been deleted on the server yet, and whose targets are unsent.
CREATE TABLE IF NOT EXISTS troupe_k2v_moves (
    source_partition TEXT NOT NULL,
    source_key TEXT NOT NULL,
    target_partition TEXT NOT NULL,
    target_key TEXT NOT NULL,
    PRIMARY KEY (source_partition, source_key)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS troupe_k2v_move_targets ON troupe_k2v_moves (target_partition, target_key);

-- The items that have changed since an index or the change feed has seen them, each with its last change.
CREATE TABLE IF NOT EXISTS troupe_k2v_changes (
    sequence INTEGER PRIMARY KEY,
    partition_id INTEGER NOT NULL,
    key TEXT NOT NULL,
    UNIQUE (partition_id, key)
);

CREATE TABLE IF NOT EXISTS troupe_k2v_entries (
    index_id INTEGER NOT NULL,
    -- See `index_key` for the encoding.
    entry BLOB NOT NULL,
    partition_id INTEGER NOT NULL,
    key TEXT NOT NULL,
    expires REAL,
    PRIMARY KEY (index_id, entry)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS troupe_k2v_item_entries ON troupe_k2v_entries (partition_id, key, index_id);
