//! The answers that a single node reads page by page, each page from its own snapshot: ranges, the
//! index, range changes, and range deletions. The production cores of a sole replica decide what to
//! read and what to return. Nothing is merged, so every page must equal the oracle's view of the
//! disk at that moment.

use super::client::{Reply, RequestNumber};
use super::invariants::held;
use super::machine::Inside;
use super::polls::PollTarget;
use super::ranges::Range;
use super::world::Cluster;
use crate::disk::Disk;
use crate::invariants::pages::PageCheck;
use crate::invariants::{Violation, counters, pages, polls, ranges};
use crate::keyspace::{BUCKET, ItemIndex, PARTITIONS, shard_of};
use crate::oracle::{History, Writes};
use troupe_base::ids::{ItemKey, SortKey};
use troupe_causality::Item;
use troupe_polls::range_poll::{ChangesReader, PollVerdict};
use troupe_quorum::local_replica::{index_page, read_items};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::partitions::{LocalIndexReader, LocalIndexStep};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_quorum::range_read::{deletion, tombstone};
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// More writes than a page of a deletion makes.
pub(super) const PAGE_WRITES_MAX: usize = 16;

/// What a client wants of a range.
pub(crate) enum Listing {
    Items(ItemFilter),
    /// The partitions of the bucket.
    Partitions,
    /// Deletes every item.
    Deletion,
}

/// An answer while it is sent.
pub(crate) struct Stream {
    pub(super) client: usize,
    source: Source,
    /// The partition of the items.
    partition: usize,
    check: PageCheck,
}

/// Where the pages come from.
enum Source {
    Items(ItemsReader),
    Index(LocalIndexReader),
    Changes(Changes),
    Deletion(ItemsReader),
}

/// One read of a range poll.
struct Changes {
    reader: ChangesReader,
    /// The writes that were acknowledged when the shard reported the changes.
    acknowledged: Writes,
    returned: Vec<(ItemIndex, History)>,
}

/// The contents of one page.
enum PageContents {
    Items(Vec<(ItemIndex, Item<'static>)>, ReadProgress),
    Partitions(Vec<(String, PartitionCounters)>, ReadProgress),
}

impl Cluster {
    pub(super) fn listing_begins(
        &mut self,
        node: usize,
        client: usize,
        request: RequestNumber,
        of: Range,
        listing: Listing,
    ) {
        let Range {
            partition,
            range,
            limit,
        } = of;
        let (source, check) = match listing {
            Listing::Items(filter) => {
                let reader =
                    ItemsReader::new(Selection::Range(range.clone()), filter.clone(), limit);
                (
                    Source::Items(reader),
                    PageCheck::new(partition, range, Some(filter), limit),
                )
            }
            Listing::Partitions => {
                let range = KeyRange {
                    descending: range.descending,
                    ..KeyRange::all()
                };
                (
                    Source::Index(LocalIndexReader::new(&range, limit)),
                    PageCheck::new(0, range, None, limit),
                )
            }
            Listing::Deletion => {
                let source = Source::Deletion(deletion(range.clone()));
                (
                    source,
                    PageCheck::new(partition, range, Some(ItemFilter::default()), None),
                )
            }
        };
        self.open_stream(
            node,
            request,
            Stream {
                client,
                source,
                partition,
                check,
            },
        );
    }

    /// Asks the shard what changed in the range of a poll, and begins to read that.
    pub(super) fn sole_changes_begin(
        &mut self,
        node: usize,
        request: RequestNumber,
    ) -> Result<(), Violation> {
        let Some(process) = &self.machines[node].process else {
            return Ok(());
        };
        let Some(poll) = process.polls.get(&request) else {
            return Ok(());
        };
        let PollTarget::Range {
            partition,
            range,
            marker,
        } = poll.wants.clone()
        else {
            return Ok(());
        };
        let shard = &process.shards[shard_of(partition)];
        let hash = PARTITIONS[partition].hash;
        let Ok(changes) = shard.changes(self.wall(node), hash, &range, &marker.unwrap_or_default())
        else {
            return self.poll_ends(node, request, Reply::MarkerExpired);
        };
        self.trace.explain(|| format!("{changes:?}"));
        let reader = ChangesReader::new(range.clone(), changes);
        let acknowledged = self.oracle.acknowledged;
        let source = Source::Changes(Changes {
            reader,
            acknowledged,
            returned: Vec::new(),
        });
        let check = PageCheck::new(partition, range, None, None);
        self.open_stream(
            node,
            request,
            Stream {
                client: poll.client,
                source,
                partition,
                check,
            },
        );
        Ok(())
    }

    /// Schedules the next page.
    pub(super) fn open_stream(&mut self, node: usize, request: RequestNumber, stream: Stream) {
        if let Some(process) = &mut self.machines[node].process {
            process.streams.insert(request, stream);
        }
        let delay_us = self.hop_us() + self.hop_us();
        self.inside(node, delay_us, Inside::Page { request });
    }

    /// Reads a page, checks it against the oracle, and continues.
    pub(super) fn page(&mut self, node: usize, request: RequestNumber) -> Result<(), Violation> {
        let machine = &mut self.machines[node];
        let stream = machine
            .process
            .as_mut()
            .and_then(|process| process.streams.remove(&request));
        let Some(mut stream) = stream else {
            return Ok(());
        };
        let oracle = &self.oracle;
        let disk = &machine.disk;
        let (items, progress) = match stream.source.read(disk, stream.partition, self.page_limits) {
            PageContents::Items(items, progress) => {
                items
                    .iter()
                    .try_for_each(|(at, item)| held::check_item(oracle, &disk.held, *at, item))?;
                stream
                    .check
                    .page(items.iter().map(|(at, _)| at.key().sort_key.as_str()))?;
                stream.check.items(oracle, &disk.held, &items)?;
                (items, progress)
            }
            PageContents::Partitions(rows, progress) => {
                rows.iter().try_for_each(|(key, row)| {
                    counters::check_row(oracle, &disk.held, key, *row)
                })?;
                stream
                    .check
                    .page(rows.iter().map(|(key, _)| key.as_str()))?;
                stream.check.partitions(oracle, &disk.held);
                (Vec::new(), progress)
            }
        };
        stream.check.end(&progress)?;
        if let Source::Changes(changes) = &mut stream.source {
            changes
                .returned
                .extend(items.iter().map(|(at, _)| (*at, *disk.held.of(*at))));
        }
        self.note(
            "request {}: a page of {} items",
            &[request.0, items.len() as u64],
        );
        let has_more = progress == ReadProgress::More;
        match stream.source {
            Source::Deletion(_) if !items.is_empty() => {
                return self.delete_page(node, request, stream, &items, has_more);
            }
            _ if has_more => self.open_stream(node, request, stream),
            Source::Changes(changes) => {
                return self.sole_changes_end(node, request, stream.client, changes);
            }
            _ => self.reply(stream.client, request, Reply::Listed),
        }
        Ok(())
    }

    /// Writes tombstones over exactly what was read. The next page is read when they are stored.
    fn delete_page(
        &mut self,
        node: usize,
        request: RequestNumber,
        stream: Stream,
        items: &[(ItemIndex, Item<'static>)],
        has_more: bool,
    ) -> Result<(), Violation> {
        let client = stream.client;
        let machine = &mut self.machines[node];
        let mut writes = Vec::new();
        for (at, item) in items {
            let write = tombstone(
                &PARTITIONS[at.partition()],
                at.key().sort_key.as_str(),
                item,
            );
            let write = write.map_err(|error| pages::broken(&error))?;
            writes.push((
                self.oracle
                    .try_write(*at, true, machine.disk.held.of(*at).known),
                write.context,
            ));
        }
        if let Some(process) = machine
            .process
            .as_mut()
            .filter(|_| has_more && self.oracle.has_capacity(PAGE_WRITES_MAX))
        {
            process.streams.insert(request, stream);
        }
        self.write(node, client, request, writes)
    }

    /// Gives the follower what changed. If nothing did, checks that it lacks no acknowledged write.
    fn sole_changes_end(
        &mut self,
        node: usize,
        request: RequestNumber,
        client: usize,
        changes: Changes,
    ) -> Result<(), Violation> {
        let machine = &self.machines[node];
        let Some(follower) = &mut self.clients[client].follower else {
            return Ok(());
        };
        let is_first = follower.marker.is_none();
        if PollVerdict::of(changes.reader.items.emitted() > 0, true, is_first)
            == PollVerdict::Unchanged
        {
            let is_due = |at: &ItemIndex| {
                at.is_in(follower.partition, &follower.range) && !follower.excused[at.0]
            };
            for at in ItemIndex::all().filter(is_due) {
                let live = machine.disk.held.of(at).live();
                if !self.oracle.are_deletions(follower.view(at))
                    || !self.oracle.are_deletions(&live)
                {
                    polls::check_not_modified(
                        at,
                        &live
                            .without(&follower.seen[at.0])
                            .both(&changes.acknowledged),
                    )?;
                }
            }
            return self.poll_has_changes(node, request, None);
        }
        // Until a shard is notified of a commit, its markers cannot cover that commit.
        let is_notified = machine
            .process
            .iter()
            .flat_map(|process| &process.in_flight)
            .all(|sent| !sent.is_stored);
        let now = (machine.disk.environment().sequence, machine.boot);
        let repeats =
            std::mem::replace(&mut follower.answered_at, now) == now && is_notified && !is_first;
        follower.repeats = if repeats { follower.repeats + 1 } else { 0 };
        ranges::check_repeats(follower.repeats)?;
        // The follower's copy changes now, so that a restore while the answer is on its way finds
        // it.
        follower.marker = Some(changes.reader.marker);
        for (at, history) in changes.returned {
            follower.view[at.0] = history.live();
            follower.excused[at.0] = false;
            follower.seen[at.0].extend(&history.known);
        }
        self.poll_has_changes(node, request, Some(Reply::Listed))
    }
}

impl Source {
    /// One page from a snapshot of this moment.
    fn read(&mut self, disk: &Disk, partition: usize, limits: PageLimits) -> PageContents {
        let snapshot = disk
            .store
            .snapshot()
            .expect("a store in memory can be read");
        let mut budget = PageBudget::new(limits);
        let reader = match self {
            Source::Items(reader) | Source::Deletion(reader) => reader,
            Source::Changes(changes) => &mut changes.reader.items,
            Source::Index(reader) => {
                let mut rows = Vec::new();
                let progress = loop {
                    match reader.proceed() {
                        LocalIndexStep::Ask(_) if budget.is_spent() => break ReadProgress::More,
                        LocalIndexStep::Ask(range) => {
                            let rows_max = limits.index_rows_max;
                            let page = index_page(&snapshot, BUCKET, &range, rows_max, &mut budget);
                            reader.page(page.expect("a store in memory can be read"));
                        }
                        LocalIndexStep::Emit(key, state) => rows.push((key, state.counters)),
                        LocalIndexStep::End(None) => break ReadProgress::End,
                        LocalIndexStep::End(Some(next)) => break ReadProgress::Limit(next),
                    }
                };
                return PageContents::Partitions(rows, progress);
            }
        };
        let hash = PARTITIONS[partition].hash;
        let mut items = Vec::new();
        let progress = read_items(
            &snapshot,
            hash,
            reader,
            usize::MAX,
            &mut budget,
            &mut |sort_key, item| {
                let sort_key = SortKey::new(sort_key).expect("a key that was written");
                let at = ItemIndex::of(&ItemKey {
                    partition: hash,
                    sort_key,
                })
                .expect("an item that was written");
                items.push((at, item.clone().into_owned()));
            },
        );
        PageContents::Items(items, progress.expect("a store in memory can be read"))
    }
}
