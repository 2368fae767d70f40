//! Answers that are read page by page, each page from its own snapshot: ranges, the index, range changes, and range
//! deletions. The production cores decide what to read and what to return.

use crate::client::Reply;
use crate::disk::Disk;
use crate::invariants::pages::PageCheck;
use crate::invariants::{Violation, counters, pages, readable};
use crate::keyspace::{BUCKET, ItemIndex, PARTITIONS};
use crate::node::Inside;
use crate::oracle::{History, WriteId};
use crate::world::{RequestNumber, World};
use troupe_actors::causality::{Context, Item};
use troupe_actors::ids::{ItemKey, SortKey};
use troupe_actors::replication::index::lanes::{LaneIndexReader, LaneStep};
use troupe_actors::replication::local_replica::{index_page, read_items};
use troupe_actors::replication::range_poll::PollVerdict;
use troupe_actors::replication::range_poll::sole::ChangesReader;
use troupe_actors::replication::range_read::core::{ItemsReader, ReadProgress};
use troupe_actors::replication::range_read::cursor::{PageBudget, PageLimits};
use troupe_actors::replication::range_read::delete::tombstone;
use troupe_actors::shard::PollId;
use troupe_actors::store::counters::PartitionCounters;

/// An answer while it is sent.
pub(crate) struct Stream {
    pub(crate) client: usize,
    pub(crate) source: Source,
    /// The partition of the items.
    pub(crate) partition: usize,
    pub(crate) watch: PageCheck,
}

/// Where the pages come from.
pub(crate) enum Source {
    Items(ItemsReader),
    Index(LaneIndexReader),
    /// The poll keeps waiting if nothing has changed. `None` once it is answered.
    Changes {
        reader: ChangesReader,
        is_first: bool,
        poll: Option<PollId>,
        unseen: Vec<(ItemIndex, History)>,
        timeline: u64,
    },
    Deletion(ItemsReader),
}

/// The contents of one page.
enum PageContents {
    Items(Vec<(ItemIndex, Item<'static>)>, ReadProgress),
    Partitions(Vec<(String, PartitionCounters)>, ReadProgress),
}

impl World {
    pub(crate) fn open_stream(&mut self, request: RequestNumber, stream: Stream) {
        if let Some(node) = &mut self.node {
            node.streams.insert(request, stream);
        }
        self.next_page(request);
    }

    pub(crate) fn drop_stream(&mut self, request: RequestNumber) {
        if let Some(node) = &mut self.node {
            node.streams.remove(&request);
        }
    }

    pub(crate) fn next_page(&mut self, request: RequestNumber) {
        let delay_us = self.hop_us();
        self.inside(delay_us, Inside::Page(request));
    }

    /// Reads a page, checks it against the oracle, and continues.
    pub(crate) fn page(&mut self, request: RequestNumber) -> Result<(), Violation> {
        let limits = self.page_limits;
        let stream = self.node.as_mut().and_then(|node| node.streams.remove(&request));
        let Some(mut stream) = stream else { return Ok(()) };
        match stream.source.read(&self.disk, stream.partition, limits) {
            PageContents::Items(items, progress) => {
                self.note("request {}: a page of {} items", &[request.0, items.len() as u64]);
                for (at, item) in &items {
                    readable::check(&self.oracle, &self.disk.held, *at, item)?;
                }
                let keys = items.iter().map(|(at, _)| at.key().sort_key.as_str());
                stream.watch.page(keys)?;
                stream.watch.items(&self.oracle, &self.disk.held, &items)?;
                stream.watch.end(&progress)?;
                self.items_returned(request, stream, &items, &progress)
            }
            PageContents::Partitions(rows, progress) => {
                self.note("request {}: a page of {} partitions", &[request.0, rows.len() as u64]);
                for (key, row) in &rows {
                    counters::check_row(&self.oracle, &self.disk.held, key, *row)?;
                }
                stream.watch.page(rows.iter().map(|(key, _)| key.as_str()))?;
                stream.watch.partitions(&self.oracle, &self.disk.held);
                stream.watch.end(&progress)?;
                self.go_on(request, stream, &progress);
                Ok(())
            }
        }
    }

    fn items_returned(
        &mut self,
        request: RequestNumber,
        mut stream: Stream,
        items: &[(ItemIndex, Item<'static>)],
        progress: &ReadProgress,
    ) -> Result<(), Violation> {
        match &mut stream.source {
            Source::Items(_) | Source::Index(_) => {
                self.go_on(request, stream, progress);
                Ok(())
            }
            Source::Deletion(_) => {
                let writes = self.tombstones(items)?;
                self.deletion_goes_on(request, stream, writes, progress);
                Ok(())
            }
            Source::Changes { reader, is_first, poll, unseen, .. } => {
                unseen.extend(items.iter().map(|(at, _)| (*at, *self.disk.held.of(*at))));
                let (has_items, is_last) = (reader.items.emitted() > 0, *progress != ReadProgress::More);
                match (PollVerdict::of(has_items, is_last, *is_first), *poll) {
                    (PollVerdict::Unchanged, Some(poll)) => self.poll_read_done(poll, false),
                    (PollVerdict::Respond, Some(answered)) => {
                        *poll = None;
                        self.poll_read_done(answered, true)?;
                        self.go_on(request, stream, progress);
                        Ok(())
                    }
                    (PollVerdict::ReadMore, _) | (PollVerdict::Respond | PollVerdict::Unchanged, None) => {
                        self.go_on(request, stream, progress);
                        Ok(())
                    }
                }
            }
        }
    }

    /// Reads the next page, or ends the answer.
    fn go_on(&mut self, request: RequestNumber, stream: Stream, progress: &ReadProgress) {
        if *progress == ReadProgress::More {
            return self.open_stream(request, stream);
        }
        let reply = match stream.source {
            Source::Items(_) | Source::Index(_) | Source::Deletion(_) => Reply::Listed,
            Source::Changes { reader, unseen, timeline, .. } => Reply::Range(unseen, reader.marker, timeline),
        };
        self.reply(stream.client, request, reply);
    }

    /// The writes of a page of a deletion: tombstones over exactly what was read.
    fn tombstones(
        &mut self,
        items: &[(ItemIndex, Item<'static>)],
    ) -> Result<Vec<(WriteId, Context)>, Violation> {
        let mut writes = Vec::new();
        for (at, item) in items {
            let partition = &PARTITIONS[at.partition()];
            let write = tombstone(partition, at.key().sort_key.as_str(), item);
            let write = write.map_err(|error| pages::broken(&error))?;
            let id = self.oracle.try_write(*at, true, self.disk.held.of(*at).known);
            writes.push((id, write.context));
        }
        Ok(writes)
    }

    /// A deletion writes the tombstones of a page before it reads the next one.
    fn deletion_goes_on(
        &mut self,
        request: RequestNumber,
        stream: Stream,
        writes: Vec<(WriteId, Context)>,
        progress: &ReadProgress,
    ) {
        if writes.is_empty() || !self.oracle.has_capacity(PAGE_WRITES_MAX) {
            if writes.is_empty() {
                return self.go_on(request, stream, progress);
            }
            return self.ask_shards(stream.client, request, writes);
        }
        let client = stream.client;
        if *progress == ReadProgress::More
            && let Some(node) = &mut self.node
        {
            node.streams.insert(request, stream);
        }
        self.ask_shards(client, request, writes);
    }
}

/// More writes than a page of a deletion makes.
pub(crate) const PAGE_WRITES_MAX: usize = 16;

impl Source {
    /// One page from a snapshot of this moment.
    fn read(&mut self, disk: &Disk, partition: usize, limits: PageLimits) -> PageContents {
        let snapshot = disk.store.snapshot().expect("a store in memory can be read");
        let mut budget = PageBudget::new(limits);
        let reader = match self {
            Source::Items(reader) | Source::Deletion(reader) => reader,
            Source::Changes { reader, .. } => &mut reader.items,
            Source::Index(reader) => {
                let mut rows = Vec::new();
                let progress = loop {
                    match reader.proceed() {
                        LaneStep::Ask { .. } if budget.is_spent() => break ReadProgress::More,
                        LaneStep::Ask { source, range } => {
                            let rows_max = limits.index_rows_max;
                            let page = index_page(&snapshot, BUCKET, &range, rows_max, &mut budget);
                            reader.page(source, page.expect("a store in memory can be read"));
                        }
                        LaneStep::Emit(key, state) => rows.push((key, state.counters)),
                        LaneStep::End(None) => break ReadProgress::End,
                        LaneStep::End(Some(next)) => break ReadProgress::Limit(next),
                    }
                };
                return PageContents::Partitions(rows, progress);
            }
        };
        let hash = PARTITIONS[partition].hash;
        let mut items = Vec::new();
        let progress = read_items(&snapshot, hash, reader, &mut budget, &mut |sort_key, item| {
            let sort_key = SortKey::new(sort_key).expect("a key that was written");
            let at = ItemIndex::of(&ItemKey { partition: hash, sort_key }).expect("an item that was written");
            items.push((at, item.clone().into_owned()));
        });
        PageContents::Items(items, progress.expect("a store in memory can be read"))
    }
}
