//! A *walk* is one pass over both buckets that compares each item and carries out the decision.
//! Writes are done in batches: journal the intended writes, write them, read the items back, and
//! journal the results.

use crate::decision::{
    Decision, Difference, Digest, Observation, Options, Record, Side, ValueSet, decide,
};
use crate::error::CopyError;
use crate::limits::{
    ATTEMPTS_MAX, BATCH_ITEMS_MAX, INDEX_LAG, REQUEST_BYTES_MAX, RESEND_BACKOFF, SENDS_MAX,
    WALKS_MAX,
};
use crate::refusal::{foresee, is_refusal};
use crate::report::{Finding, Progress, Report};
use crate::side_by_side::{SideBySide, Triple};
use crate::state::{Key, Row, State};
use crate::writer::{Change, OnRefusal, WriteFailure, Writer};
use futures_util::future::BoxFuture;
use k2v_client::{
    BatchInsert, BatchRead, Bucket, Entry, Error, ItemLimits, KeyRange, Page, RetryPolicy,
    RetryWrites, Value,
};
use std::path::PathBuf;
use std::time::UNIX_EPOCH;
use tokio::time::{Instant, sleep_until};

impl Copier<'_> {
    /// Performs a dry run: reports what [`run`](Self::run) would do, without writing to either
    /// bucket. `target` is `None` if the target bucket does not exist yet.
    pub async fn plan(
        &self,
        target: Option<&Bucket>,
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<Report, CopyError> {
        let state = self.prepare(target).await?;
        let triples = SideBySide::new(self.source, target, &state, self.prefix)?;
        let report = Walk::new(self, &state, None, progress).run(triples).await?;
        Ok(Report {
            copied: report.rest,
            ..report
        })
    }

    /// Copies the source bucket to `target`.
    ///
    /// Makes passes over both buckets until a pass has nothing to write, which verifies the copy.
    /// If the source keeps changing, stops after a fixed number of passes and returns a report
    /// whose `rest` is above 0. The future can safely be dropped at any time.
    pub async fn run(
        &self,
        target: &Bucket,
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<Report, CopyError> {
        let state = self.prepare(Some(target)).await?;
        let mut report = Report::default();
        for _ in 0..WALKS_MAX {
            let triples = SideBySide::new(self.source, Some(target), &state, self.prefix)?;
            let walk = Walk::new(self, &state, Some(target), progress)
                .run(triples)
                .await?;
            report = Report {
                copied: report.copied + walk.rest,
                deleted: report.deleted + walk.deleted,
                ..walk
            };
            if report.rest == 0 {
                break;
            }
        }
        Ok(report)
    }
}

struct Walk<'a> {
    copier: &'a Copier<'a>,
    state: &'a State,
    /// The bucket to write to. `None` in a dry run.
    target: Option<&'a Bucket>,
    progress: &'a mut dyn FnMut(Progress<'_>),
    report: Report,
    batch: Batch,
}

#[derive(Default)]
struct Batch {
    number: u64,
    /// The state records that this batch changes, with their keys.
    rows: Vec<Row>,
    transfers: Vec<Transfer>,
    bytes: usize,
}

/// The pending writes that copy one item to the target.
struct Transfer {
    /// The index of the item's record in the batch's `rows`.
    row: usize,
    /// The state of the target's item when the decision to write was made.
    replaces: Observation,
    writes: Vec<BatchInsert>,
}

impl<'a> Walk<'a> {
    fn new(
        copier: &'a Copier<'a>,
        state: &'a State,
        target: Option<&'a Bucket>,
        progress: &'a mut dyn FnMut(Progress<'_>),
    ) -> Self {
        Self {
            copier,
            state,
            target,
            progress,
            report: Report::default(),
            batch: Batch::default(),
        }
    }

    async fn run(mut self, mut triples: SideBySide<'_>) -> Result<Report, CopyError> {
        while let Some(triple) = triples.next().await.transpose() {
            match triple {
                Err(CopyError::Refused(finding)) => self.found(finding),
                triple => self.compare(triple?),
            }
            (self.progress)(Progress::Compared(self.report.compared()));
            if self.batch.rows.len() >= BATCH_ITEMS_MAX || self.batch.bytes >= REQUEST_BYTES_MAX {
                self.flush().await?;
            }
            if self.fatal_refusal().is_some() {
                break;
            }
        }
        self.flush().await?;
        self.fatal_refusal().map_or(Ok(self.report), Err)
    }

    fn compare(&mut self, triple: Triple) {
        let (source, target, mut record) = self.copier.observe(&triple);
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        match decide(source, target, record, self.copier.options, now_s) {
            Decision::Equal => {
                self.report.equal += u64::from(source.is_present() || target.is_present());
                record = record.equal(source, target);
            }
            Decision::Keep(difference) => {
                let is_unrecorded =
                    difference == Difference::Conflict && record == Record::default();
                let reason = is_unrecorded.then(|| {
                    "no earlier copy between these bucket names has a record of this item".into()
                });
                self.found(finding(&triple.key, difference, reason));
            }
            Decision::Write => match self.stage(&triple, target) {
                Ok(()) => {
                    self.report.deleted += u64::from(target.is_live() && !source.is_live());
                    return self
                        .batch
                        .rows
                        .push((triple.key, record.intend(source, target, now_s)));
                }
                // The target would reject the tombstone, but neither side has a value, so count the
                // item as equal. A user can therefore resolve a rejected item by deleting it at the
                // source.
                Err(_) if !source.is_live() && !target.is_live() => self.report.equal += 1,
                Err(reason) => {
                    self.found(finding(
                        &triple.key,
                        Difference::Refused(Side::Target),
                        Some(reason),
                    ));
                }
            },
        }

        if record != triple.record {
            self.batch.rows.push((triple.key, record));
        }
    }

    /// Adds the writes that copy one item to the current batch. The caller must then push the
    /// item's record to the batch's `rows`.
    ///
    /// Returns the reason as an error if the target's limits show that it would reject the item.
    fn stage(
        &mut self,
        Triple {
            key,
            source,
            target,
            ..
        }: &Triple,
        replaces: Observation,
    ) -> Result<(), String> {
        let set = match source {
            Some(item) => ValueSet::of(Some(item)),
            None => ValueSet::from_iter([(Value::Tombstone, None)]),
        };
        if let Some(reason) = foresee(key, &set, self.copier.limits) {
            return Err(reason);
        }

        let writes = set.writes(&key.0, &key.1, target.as_ref().map(|item| &item.token));
        self.batch.bytes += set
            .lengths()
            .map(|length| length + key.0.len() + key.1.len())
            .sum::<usize>();
        self.batch.transfers.push(Transfer {
            row: self.batch.rows.len(),
            replaces,
            writes,
        });
        self.report.rest += 1;
        Ok(())
    }

    fn found(&mut self, finding: Finding) {
        (self.progress)(Progress::Found(&finding));
        self.report.add(finding);
    }

    fn fatal_refusal(&self) -> Option<CopyError> {
        self.target.filter(|_| !self.copier.options.skip_errors)?;
        let mut examples = self.report.examples.iter();
        examples
            .find(|found| matches!(found.difference, Difference::Refused(_)))
            .cloned()
            .map(CopyError::Refused)
    }

    async fn flush(&mut self) -> Result<(), CopyError> {
        if let Some(target) = self.target.filter(|_| !self.batch.rows.is_empty()) {
            self.journal()?;
            let mut sends = 0;
            while !self.batch.transfers.is_empty() {
                sends += 1;
                let failure = self.send(target).await?;
                self.journal()?;
                match failure {
                    Some(Error::OutcomeUnknown(_)) if sends < SENDS_MAX => {}
                    Some(error) => return Err(CopyError::Server(Side::Target, error)),
                    None => {}
                }
            }
        }
        self.batch = Batch {
            number: self.batch.number + 1,
            ..Batch::default()
        };
        Ok(())
    }

    fn journal(&self) -> Result<(), CopyError> {
        self.state
            .journal(self.batch.number, &self.batch.rows)
            .map_err(self.state.failed())
    }

    /// Sends the batch's writes to the target, reads the items back, and updates their records in
    /// the batch.
    ///
    /// Returns `Ok(Some(error))` if a write request failed. If the outcome of that request is
    /// unknown, the unacknowledged items that are still unchanged at the target stay in the batch,
    /// so that they can be sent again. Returns `Err` if reading back fails.
    async fn send(&mut self, target: &Bucket) -> Result<Option<Error>, CopyError> {
        let mut transfers = std::mem::take(&mut self.batch.transfers);
        let mut writer = Writer::new(target.clone(), OnRefusal::Continue);
        let failure = write(&mut writer, &transfers)
            .await
            .err()
            .map(WriteFailure::into_error);
        let is_open = matches!(failure, Some(Error::OutcomeUnknown(_)));
        if is_open {
            tokio::time::sleep(RESEND_BACKOFF).await;
        }

        // Report the rejected items, and do not send them again.
        for refusal in writer.refused {
            let Some(at) = transfers
                .iter()
                .position(|transfer| transfer.row as u64 == refusal.number)
            else {
                continue;
            };
            let transfer = transfers.remove(at);
            let (key, record) = &mut self.batch.rows[transfer.row];
            *record = record.cancel();
            self.report.rest -= 1;
            if transfer
                .writes
                .iter()
                .all(|write| write.value.is_tombstone())
            {
                if !transfer.replaces.is_live() {
                    self.report.equal += 1;
                    continue;
                }
                self.report.deleted -= 1;
            }
            let reason = refusal
                .error
                .remote()
                .map_or_else(|| refusal.error.to_string(), ToString::to_string);
            let finding = finding(key, Difference::Refused(Side::Target), Some(reason));
            self.found(finding);
        }

        // Read the remaining items back, and record their current state at the target.
        let keys = transfers
            .iter()
            .map(|transfer| &self.batch.rows[transfer.row].0);
        let queries: Vec<_> = keys
            .map(|(pk, sk)| BatchRead::item(pk, sk).tombstones())
            .collect();
        let pages = read_all(target, &queries)
            .await
            .map_err(Side::Target.failed())?;
        for ((position, transfer), page) in (0..).zip(transfers).zip(pages) {
            let page = page.map_err(Side::Target.failed())?;
            let seen = Observation::new(
                self.copier.to.0,
                page.items.first().map(|entry| &entry.item),
            );
            let record = &mut self.batch.rows[transfer.row].1;
            if position < writer.acknowledged {
                *record = record.acknowledge(seen);
            } else if !is_open {
                *record = record.observe(seen).cancel();
            } else if seen == transfer.replaces {
                self.batch.transfers.push(transfer);
            } else {
                *record = record.observe(seen);
            }
        }
        Ok(failure)
    }
}

async fn write(writer: &mut Writer, transfers: &[Transfer]) -> Result<(), WriteFailure> {
    for transfer in transfers {
        writer
            .push(Change {
                number: transfer.row as u64,
                writes: transfer.writes.clone(),
            })
            .await?;
    }
    writer.flush().await
}

fn finding((pk, sk): &Key, difference: Difference, reason: Option<String>) -> Finding {
    Finding {
        pk: pk.clone(),
        sk: Some(sk.clone()),
        difference,
        reason,
    }
}

/// Returns the retry policy that the clients used for a copy must have.
///
/// The policy retries long enough to outlast a server restart or a rate limit. It never retries a
/// write that may have been applied, because the retry could bring back a value that an application
/// has deleted in the meantime.
pub fn retry_policy() -> RetryPolicy {
    RetryPolicy::default()
        .retry_writes(RetryWrites::Never)
        .attempts_max(ATTEMPTS_MAX)
        .deadline(k2v_client::limits::DEADLINE_MAX)
}

/// Identifies a bucket in the state records, by a hash of its endpoint and name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location(pub(crate) Digest);

impl Location {
    /// Returns the identifier of `bucket` at `endpoint`. The endpoint's case and trailing slashes
    /// are ignored, and `localhost` with a port is treated as `127.0.0.1`.
    pub fn new(endpoint: &str, bucket: &str) -> Self {
        let endpoint = endpoint.trim_end_matches('/').to_ascii_lowercase();
        Self(Digest::of([
            endpoint.replace("//localhost:", "//127.0.0.1:").as_str(),
            bucket,
        ]))
    }

    /// Returns the directory that stores the state records of copies between this bucket and
    /// `other`. Both directions use the same directory.
    ///
    /// Returns `None` if `options` names no state directory and the user has no home directory.
    pub fn folder(self, other: Self, options: &Options) -> Option<PathBuf> {
        Some(
            options
                .state_folder()?
                .join(format!("{:032x}", self.0.0 ^ other.0.0)),
        )
    }
}

/// Copies one bucket to another. The fields are the settings of the copy, and [`run`](Self::run)
/// performs it.
#[derive(Debug)]
pub struct Copier<'a> {
    /// The bucket to read.
    pub source: &'a Bucket,
    /// Identifies the source bucket in the state records.
    pub from: Location,
    /// Identifies the target bucket in the state records.
    pub to: Location,
    /// The target server's [limits on items](k2v_client::K2vClient::item_limits), or `None` for a
    /// server without Troupe's extensions.
    pub limits: Option<ItemLimits>,
    /// Only partitions whose key begins with this are copied.
    pub prefix: &'a str,
    /// Whether the target bucket was created specifically to receive this source.
    ///
    /// If so, a non-empty target without state records is treated as an earlier copy even if it
    /// shares no key with the source. Items that are missing from the target may then have been
    /// deleted there, so the copy fails with [`CopyError::Unrecorded`] instead of writing them.
    pub is_dedicated: bool,
    /// The user's command-line options, such as whether the copy may overwrite or delete items.
    pub options: &'a Options,
    /// When the command started. The copy must include all writes made before this time, so a copy
    /// from Garage waits until Garage's index has had time to list them.
    pub started: Instant,
}

impl Copier<'_> {
    /// Returns the inputs of `decide` for one key: the state of the source item, the state of the
    /// target item, and the record, updated if either item shows that an intended write was
    /// applied.
    pub(crate) fn observe(&self, triple: &Triple) -> (Observation, Observation, Record) {
        let source = Observation::new(self.from.0, triple.source.as_ref());
        let target = Observation::new(self.to.0, triple.target.as_ref());
        (
            source,
            target,
            triple.record.observe(source).observe(target),
        )
    }

    async fn prepare(&self, target: Option<&Bucket>) -> Result<State, CopyError> {
        let state = State::open(
            self.from
                .folder(self.to, self.options)
                .ok_or(CopyError::NoStateFolder)?,
        )?;
        let is_troupe = self
            .source
            .client()
            .item_limits()
            .await
            .map_err(Side::Source.failed())?
            .is_some();
        if !is_troupe {
            sleep_until(self.started + INDEX_LAG).await;
        }
        if let Some(target) =
            target.filter(|_| !self.options.add_missing && !self.options.overwrite)
        {
            self.check_records(target, &state).await?;
        }
        Ok(state)
    }

    /// Checks that the copy will not bring back deleted items because the state records of an
    /// earlier copy were lost.
    ///
    /// Fails with [`CopyError::Unrecorded`] if the target lacks some of the source's items and
    /// looks like an earlier copy, but no record matches an item of either bucket. The target looks
    /// like a copy if it shares an unrecorded key with the source, or if `is_dedicated` is set and
    /// there are no records. Usually the first item matches its record, which ends the check.
    async fn check_records(&self, target: &Bucket, state: &State) -> Result<(), CopyError> {
        if target
            .read_index(&KeyRange::all().limit(1))
            .await
            .map_err(Side::Target.failed())?
            .items
            .is_empty()
        {
            return Ok(());
        }

        let mut triples = SideBySide::new(self.source, Some(target), state, self.prefix)?;
        let mut shares_keys = false;
        let mut has_records = false;
        let mut absent = 0;
        while let Some(triple) = triples.next().await.transpose() {
            let (source, target, record) = match triple {
                Err(CopyError::Refused(_)) => continue,
                triple => self.observe(&triple?),
            };
            if record.is_base(source) || record.is_base(target) {
                return Ok(());
            }

            shares_keys |=
                source.is_present() && target.is_present() && record == Record::default();
            has_records |= record != Record::default();
            absent += u64::from(source.is_live() && !target.is_present());
        }

        let was_copied_before = shares_keys || (self.is_dedicated && !has_records);
        if was_copied_before && absent > 0 {
            return Err(CopyError::Unrecorded {
                absent,
                folder: state.folder().into(),
            });
        }
        Ok(())
    }
}

/// The result of reading one item: a page that is empty if the item does not exist, or the error
/// with which the server rejected the read.
type ReadResult = Result<Page<Entry>, Error>;

/// Reads one item for each of `queries`, and returns a separate result for each query, in the same
/// order.
///
/// If the response is too large or the server rejects a key, the request is split in half
/// repeatedly, so that only the offending query gets the error. Any other error fails the whole
/// call.
pub fn read_all<'a>(
    bucket: &'a Bucket,
    queries: &'a [BatchRead],
) -> BoxFuture<'a, Result<Vec<ReadResult>, Error>> {
    Box::pin(async move {
        if queries.is_empty() {
            return Ok(Vec::new());
        }
        match bucket.read_batch(queries).await {
            Ok(pages) => Ok(pages.into_iter().map(Ok).collect()),
            Err(error) if !is_refusal(&error) => Err(error),
            Err(Error::ResponseTooLarge { .. }) if queries.len() == 1 => {
                Ok(vec![read_alone(bucket, &queries[0]).await?])
            }
            Err(error) if queries.len() == 1 => Ok(vec![Err(error)]),
            Err(_) => {
                let (left, right) = queries.split_at(queries.len() / 2);
                let mut pages = read_all(bucket, left).await?;
                pages.extend(read_all(bucket, right).await?);
                Ok(pages)
            }
        }
    })
}

/// Reads the item of `query` with `ReadItem`, for an item that is too large for a batch response.
/// `ReadItem` returns a single value as raw bytes, which is smaller than base64.
async fn read_alone(bucket: &Bucket, query: &BatchRead) -> Result<ReadResult, Error> {
    let sk = query.range.start.clone().unwrap_or_default();
    let items = match bucket.read_item(&query.partition_key, &sk).await {
        Ok(item) => vec![Entry { sort_key: sk, item }],
        Err(Error::NoSuchKey(_)) => Vec::new(),
        Err(error) if is_refusal(&error) => {
            return Ok(Err(error));
        }
        Err(error) => return Err(error),
    };
    Ok(Ok(Page {
        items,
        next_start: None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k2v_client::{Item, K2vClient};
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// Starts a server that rejects every request as invalid, and returns its endpoint.
    fn rejecting_server() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let body = r#"{"code":"InvalidRequest","message":"rejected"}"#;
            let response = format!(
                "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            for mut stream in listener.incoming().flatten() {
                stream.read_exact(&mut [0]).unwrap();
                stream.write_all(response.as_bytes()).unwrap();
                // Closing a socket with unread bytes would reset the connection.
                let _ = stream.read_to_end(&mut Vec::new());
            }
        });
        endpoint
    }

    #[tokio::test]
    async fn a_rejected_deletion_is_not_counted() {
        let endpoint = rejecting_server();
        let client = K2vClient::builder("garage", &endpoint, "GK1", "secret");
        let bucket = client.build().unwrap().bucket("bucket");
        let copier = Copier {
            source: &bucket,
            from: Location::new(&endpoint, "source"),
            to: Location::new(&endpoint, "target"),
            limits: None,
            prefix: "",
            is_dedicated: false,
            options: &Options {
                overwrite: true,
                delete: true,
                ..Options::default()
            },
            started: Instant::now(),
        };
        let folder = tempfile::tempdir().unwrap();
        let state = State::open(folder.path().into()).unwrap();
        let progress = &mut |_: Progress<'_>| {};
        let mut walk = Walk::new(&copier, &state, Some(&bucket), progress);

        walk.compare(Triple {
            key: ("p".into(), "s".into()),
            source: None,
            target: Some(Item::new("token".into(), vec![Value::Data("v".into())])),
            record: Record::default(),
        });
        assert_eq!((walk.report.rest, walk.report.deleted), (1, 1));
        assert!(walk.send(&bucket).await.unwrap().is_none());
        assert_eq!((walk.report.rest, walk.report.deleted), (0, 0));
    }
}
