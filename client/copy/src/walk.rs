//! One walk through both buckets. It carries out the decisions in batches: journal the intents, write, read back, and
//! journal the result.

use std::time::UNIX_EPOCH;

use k2v_client::{BatchInsert, BatchRead, Bucket, Error, Value};

use crate::copier::Copier;
use crate::decision::{Decision, Difference, Observation, Record, Side, decide};
use crate::error::CopyError;
use crate::limits::{BATCH_ITEMS_MAX, REQUEST_BYTES_MAX, RESEND_PAUSE, SENDS_MAX, WALKS_MAX};
use crate::reader::read_all;
use crate::refusal::foresee;
use crate::report::{Finding, Progress, Report};
use crate::side_by_side::{SideBySide, Triple};
use crate::state::{Key, Row, State};
use crate::value_set::ValueSet;
use crate::writer::{Change, OnRefusal, WriteFailure, Writer};

impl Copier<'_> {
    /// Finds what [`run`](Self::run) would do, and writes to neither bucket. `target` is `None` if it does not exist yet.
    pub async fn plan(
        &self,
        target: Option<&Bucket>,
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<Report, CopyError> {
        let state = self.prepare(target).await?;
        let triples = SideBySide::new(self.source, target, &state, self.prefix)?;
        let report = Walk::new(self, &state, None, progress).run(triples).await?;
        Ok(Report { copied: report.rest, ..report })
    }

    /// Walks through both buckets until a walk writes nothing, which verifies the copy, or until it is clear that the
    /// source keeps changing. The future may be dropped at any time.
    pub async fn run(
        &self,
        target: &Bucket,
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<Report, CopyError> {
        let state = self.prepare(Some(target)).await?;
        let mut report = Report::default();
        for _ in 0..WALKS_MAX {
            let triples = SideBySide::new(self.source, Some(target), &state, self.prefix)?;
            let walk = Walk::new(self, &state, Some(target), progress).run(triples).await?;
            report =
                Report { copied: report.copied + walk.rest, deleted: report.deleted + walk.deleted, ..walk };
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
    /// The bucket to write to. `None` in a plan.
    target: Option<&'a Bucket>,
    progress: &'a mut dyn FnMut(Progress<'_>),
    report: Report,
    batch: Batch,
}

#[derive(Default)]
struct Batch {
    number: u64,
    /// The records that change.
    rows: Vec<Row>,
    transfers: Vec<Transfer>,
    bytes: usize,
}

/// An item to write.
struct Transfer {
    /// Its index in the batch's rows.
    row: usize,
    /// The target's item that the decision rests on.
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
        Self { copier, state, target, progress, report: Report::default(), batch: Batch::default() }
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
                let is_unrecorded = difference == Difference::Conflict && record == Record::default();
                let reason =
                    is_unrecorded.then(|| "no earlier copy between these bucket names has it".into());
                self.found(finding(&triple.key, difference, reason));
            }
            Decision::Write => match self.stage(&triple, target) {
                Ok(()) => {
                    self.report.deleted += u64::from(target.is_live() && !source.is_live());
                    return self.batch.rows.push((triple.key, record.intend(source, target, now_s)));
                }
                // Deleting a refused item at the source settles it.
                Err(_) if !source.is_live() && !target.is_live() => self.report.equal += 1,
                Err(reason) => {
                    self.found(finding(&triple.key, Difference::Refused(Side::Target), Some(reason)));
                }
            },
        }
        if record != triple.record {
            self.batch.rows.push((triple.key, record));
        }
    }

    /// Adds the writes for the next row to the batch, or returns why the target would refuse them.
    fn stage(
        &mut self,
        Triple { key, source, target, .. }: &Triple,
        replaces: Observation,
    ) -> Result<(), String> {
        let set = match source {
            Some(item) => ValueSet::of(Some(item)),
            None => ValueSet::from_iter([(Value::Tombstone, None)]),
        };
        foresee(key, &set, self.copier.limits).map_or(Ok(()), Err)?;
        let writes = set.writes(&key.0, &key.1, target.as_ref().map(|item| &item.token));
        self.batch.bytes += set.lengths().map(|length| length + key.0.len() + key.1.len()).sum::<usize>();
        self.batch.transfers.push(Transfer { row: self.batch.rows.len(), replaces, writes });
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
        self.batch = Batch { number: self.batch.number + 1, ..Batch::default() };
        Ok(())
    }

    fn journal(&self) -> Result<(), CopyError> {
        self.state.journal(self.batch.number, &self.batch.rows).map_err(self.state.failed())
    }

    /// Writes the batch and reads it back. If a write fails, this returns its error, and leaves in the batch only the
    /// items that are unchanged at the target. Those can be sent again.
    async fn send(&mut self, target: &Bucket) -> Result<Option<Error>, CopyError> {
        let mut transfers = std::mem::take(&mut self.batch.transfers);
        let mut writer = Writer::new(target.clone(), OnRefusal::Continue);
        let failure = write(&mut writer, &transfers).await.err().map(WriteFailure::into_error);
        let is_open = matches!(failure, Some(Error::OutcomeUnknown(_)));
        if is_open {
            tokio::time::sleep(RESEND_PAUSE).await;
        }
        for refusal in writer.refused {
            let Some(at) = transfers.iter().position(|transfer| transfer.row as u64 == refusal.number) else {
                continue;
            };
            let transfer = transfers.remove(at);
            let (key, record) = &mut self.batch.rows[transfer.row];
            *record = record.withdraw();
            self.report.rest -= 1;
            if !transfer.replaces.is_live() && transfer.writes.iter().all(|write| write.value.is_tombstone())
            {
                self.report.equal += 1;
                continue;
            }
            let reason =
                refusal.error.remote().map_or_else(|| refusal.error.to_string(), ToString::to_string);
            let finding = finding(key, Difference::Refused(Side::Target), Some(reason));
            self.found(finding);
        }
        let keys = transfers.iter().map(|transfer| &self.batch.rows[transfer.row].0);
        let queries: Vec<_> = keys.map(|(pk, sk)| BatchRead::item(pk, sk).tombstones()).collect();
        let pages = read_all(target, &queries).await.map_err(Side::Target.failed())?;
        for ((position, transfer), page) in (0..).zip(transfers).zip(pages) {
            let page = page.map_err(Side::Target.failed())?;
            let seen = Observation::new(self.copier.to.0, page.items.first().map(|entry| &entry.item));
            let record = &mut self.batch.rows[transfer.row].1;
            if position < writer.acknowledged {
                *record = record.acknowledge(seen);
            } else if !is_open {
                *record = record.observe(seen).withdraw();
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
        writer.push(Change { number: transfer.row as u64, writes: transfer.writes.clone() }).await?;
    }
    writer.flush().await
}

fn finding((pk, sk): &Key, difference: Difference, reason: Option<String>) -> Finding {
    Finding { pk: pk.clone(), sk: Some(sk.clone()), difference, reason }
}
