//! Reads a partition of any size so that the result contains each transaction completely or not at
//! all. A watch lists the items into a temporary file, and is then resumed until [`CatchUp`] finds
//! the items consistent.

use super::catch_up::{CatchUp, States};
use super::{Sink, line_of, weight};
use crate::failure::Failure;
use crate::output::{Line, short_key};
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use k2v_client::{Bucket, Entry, Error, Event, ResetReason, SeenMarker};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::time::{Duration, Instant};
use tempfile::SpooledTempFile;

/// The size up to which a listing stays in memory. A larger listing is moved to a temporary file.
const MEMORY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum size of the changes that are held in memory. Beyond this size, the export fails.
const CHANGED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// How long an export tries to catch up with the writers of one partition before it fails.
const CATCH_UP_TIME_MAX: Duration = Duration::from_mins(1);

/// The number of rounds that are tried even after `CATCH_UP_TIME_MAX`, so that one slow round
/// during an outage does not fail the export.
const ROUNDS_MIN: u32 = 20;

const SPOOLING: &str = "keep a partition in a temporary file in TMPDIR";

/// The items of one partition at one moment.
pub(super) struct Snapshot<'a> {
    pk: &'a str,
    /// The listed items in key order, as JSON lines.
    listed: BufWriter<SpooledTempFile>,
    last_listed: Option<String>,
    /// The items whose state replaces their state in `listed`.
    changed: States,
}

impl<'a> Snapshot<'a> {
    /// Reads the partition `pk`, and counts its items in `bar`. Returns `None` if the server has no
    /// watches, like Garage, which has no transactions either.
    pub(super) async fn read(
        bucket: &Bucket,
        pk: &'a str,
        has_tombstones: bool,
        bar: &ProgressBar,
    ) -> Result<Option<Self>, Failure> {
        let mut snapshot = Self {
            pk,
            listed: BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX)),
            last_listed: None,
            changed: States::new(),
        };
        let mut add = |entry| {
            bar.inc(1);
            snapshot.add(entry)
        };

        // The listing of a watch omits tombstones. If they are wanted, the watch only provides the
        // cursor for an ordinary listing.
        let listing = |entry| if has_tombstones { Ok(()) } else { add(entry) };
        let cursor = match read_round(bucket, pk, None, listing).await {
            // Garage denies the request to a key that may only read. If a key may not even read,
            // the caller's listing reports that.
            Err(Failure::K2v {
                error: Error::Unsupported | Error::AccessDenied(_),
                ..
            }) => return Ok(None),
            cursor => cursor?,
        };
        if has_tombstones {
            let mut items = bucket.items(pk).receipts().tombstones();
            while let Some(entry) = items.try_next().await? {
                add(entry)?;
            }
        }

        snapshot.changed = catch_up(bucket, pk, cursor, snapshot.changed).await?;
        Ok(Some(snapshot))
    }

    /// Passes the items to `sink` in key order, including deleted items.
    pub(super) fn write(self, sink: &mut Sink<'_>) -> Result<(), Failure> {
        let changed = self.changed.into_iter();
        let mut changed = changed
            .map(|(sort_key, item)| line_of(self.pk, Entry { sort_key, item }))
            .peekable();

        for line in listed_lines(self.listed).map_err(Failure::io(SPOOLING))? {
            let line = line.map_err(Failure::io(SPOOLING))?;
            while let Some(added) = changed.next_if(|other| other.sk < line.sk) {
                sink(&added)?;
            }
            sink(&changed.next_if(|other| other.sk == line.sk).unwrap_or(line))?;
        }
        changed.try_for_each(|added| sink(&added))
    }

    /// Adds an item of the listing. After a lost connection, the listing ends with the changes of
    /// earlier items, which are out of order.
    fn add(&mut self, entry: Entry) -> Result<(), Failure> {
        if self.last_listed.as_ref() >= Some(&entry.sort_key) {
            self.changed.insert(entry.sort_key, entry.item);
            return Ok(());
        }

        let line = line_of(self.pk, entry);
        serde_json::to_writer(&mut self.listed, &line)
            .map_err(io::Error::from)
            .and_then(|()| self.listed.write_all(b"\n"))
            .map_err(|error| Failure::io(SPOOLING)(error))?;
        self.last_listed = Some(line.sk);
        Ok(())
    }
}

fn listed_lines(
    listed: BufWriter<SpooledTempFile>,
) -> io::Result<impl Iterator<Item = io::Result<Line>>> {
    let mut file = listed.into_inner()?;
    file.rewind()?;
    let lines = BufReader::new(file).lines();
    Ok(lines.map(|text| Ok(serde_json::from_str(&text?)?)))
}

/// Reads rounds of changes from `cursor` until the items are consistent, and returns `changed` with
/// these changes added.
async fn catch_up(
    bucket: &Bucket,
    pk: &str,
    mut cursor: SeenMarker,
    changed: States,
) -> Result<States, Failure> {
    let mut state = CatchUp::new(changed);
    let began = Instant::now();
    let mut rounds = 0;

    while rounds < ROUNDS_MIN || began.elapsed() < CATCH_UP_TIME_MAX {
        rounds += 1;
        // The items may be too large for a transaction. The export can finish without this read,
        // and the round below reports an error that persists.
        let isolated = bucket.partition(pk).get_many(state.keys_to_read()).await;

        let mut round = States::new();
        let held = state.changed().iter().map(|(key, item)| weight(key, item));
        let mut bytes: usize = held.sum();
        let add = |entry: Entry| {
            bytes += weight(&entry.sort_key, &entry.item);
            if bytes > CHANGED_BYTES_MAX {
                return Err(too_busy(pk));
            }
            round.insert(entry.sort_key, entry.item);
            Ok(())
        };
        cursor = read_round(bucket, pk, Some(cursor), add).await?;

        if state.step(isolated.unwrap_or_default(), round) {
            return Ok(state.into_changed());
        }
    }
    Err(too_busy(pk))
}

/// Passes the items that have changed since `cursor` to `add`, or all items if there is no cursor.
/// Returns the cursor for the next round.
async fn read_round(
    bucket: &Bucket,
    pk: &str,
    cursor: Option<SeenMarker>,
    mut add: impl FnMut(Entry) -> Result<(), Failure>,
) -> Result<SeenMarker, Failure> {
    let mut events = bucket.watch_partitions([pk]).receipts();
    if let Some(cursor) = cursor {
        events = events.since(cursor);
    }

    let mut is_ready = false;
    while let Some(event) = events.try_next().await? {
        match event {
            Event::Item { entry, .. } => {
                is_ready = false;
                add(entry)?;
            }
            Event::Ready => is_ready = true,
            Event::Cursor(cursor) if is_ready => return Ok(cursor),
            Event::Reset { reason, .. } if reason != ResetReason::New => break,
            _ => {}
        }
    }
    Err(Failure::other(format!(
        "the server cannot tell what changed in the partition {} while it was read: export again",
        short_key(pk)
    )))
}

fn too_busy(pk: &str) -> Failure {
    Failure::other(format!(
        "the partition {} changes too fast to be exported with whole transactions",
        short_key(pk)
    ))
    .with_hint(
        "Export on a machine near a node, or at a quieter time. With --no-snapshot, the export \
         reads each item once, and may contain part of a transaction.",
    )
}
