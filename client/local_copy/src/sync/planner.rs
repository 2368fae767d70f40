//! Chooses the items of each batch, so that an item that cannot be written does not block other items.
//!
//! Ordinary items are sent oldest first. Their batches alternate with batches of *suspects*, which are more likely to
//! fail: the parts of failed batches, and large items. A batch consists of *units*, which it contains completely or not at
//! all. A unit is a [group](groups), or else a single item.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::{mem, slice};

use crate::file::rows::Rows;
use crate::file::step::PartitionStep;
use crate::file::{groups, moves};
use crate::rules::record::Record;
use crate::rules::value::size_of;
use crate::{Result, limits};

type Keys = BTreeSet<String>;

/// What the sender has learnt from failed batches. It is kept only in memory, and is safe to lose.
#[derive(Default)]
pub(super) struct Planner {
    suspects: VecDeque<Vec<String>>,
    is_turn_of_suspects: bool,
    /// The groups that exceed one batch, and are sent in parts.
    oversized: BTreeSet<u64>,
    /// The number of bytes by which encryption lengthens each value.
    overhead: usize,
}

enum Unit {
    Sendable(Vec<Record>),
    /// The items with these keys have to wait.
    Waiting(Vec<String>),
}

impl Planner {
    pub(super) fn new(overhead: usize) -> Self {
        Self {
            overhead,
            ..Self::default()
        }
    }

    /// Returns the records of the next batch, which omits the keys in `held`.
    pub(super) fn choose(
        &mut self,
        step: &mut PartitionStep<'_, '_>,
        mut held: Keys,
    ) -> Result<Vec<Record>> {
        loop {
            let candidates = self.candidates(step, &held)?;
            let (records, waiting) = self.with_groups(step, candidates, &held)?;
            if !records.is_empty() || waiting.is_empty() {
                return Ok(records);
            }
            held.extend(waiting);
        }
    }

    /// Splits a failed batch into two parts to retry separately, beginning with the units that need the least space.
    /// Returns false if the batch has only one unit.
    pub(super) fn split(&mut self, records: &[Record]) -> bool {
        let mut units = self.units_of(records);
        if units.len() <= 1 {
            return false;
        }
        let growth = |unit: &Vec<&Record>| unit.iter().map(|record| record.growth()).sum::<isize>();
        units.sort_by_key(growth);

        let shrinking = units.partition_point(|unit| growth(unit) <= 0);
        let middle = if (1..units.len()).contains(&shrinking) {
            shrinking
        } else {
            units.len() / 2
        };
        for part in [&units[middle..], &units[..middle]] {
            self.suspects.push_front(
                part.iter()
                    .flatten()
                    .map(|record| record.key.clone())
                    .collect(),
            );
        }
        true
    }

    /// Handles a `unit` whose request was too large, for example for a proxy. Returns whether to retry it in parts.
    ///
    /// That is the case for a group that exceeds an ordinary batch, unless one large item may be the cause.
    pub(super) fn send_in_parts(&mut self, unit: &[Record]) -> bool {
        let has_large_item = unit
            .iter()
            .any(|record| self.is_large(slice::from_ref(record)));
        if has_large_item || self.size_of(unit) <= limits::BATCH_BYTES_MAX {
            return false;
        }
        self.oversized
            .extend(unit.iter().map(|record| record.group));
        true
    }

    /// Removes the suspects that need at least as much extra space as `refused`, and returns their keys.
    ///
    /// `refused` has exceeded a quota, so these items would exceed it too.
    pub(super) fn take_larger(&mut self, rows: &Rows<'_>, refused: &Record) -> Result<Keys> {
        let mut larger = Keys::new();
        if self.is_tied(refused) {
            return Ok(larger);
        }
        for record in rows.records(self.suspects.iter().flatten())? {
            // A new item may have hit a limit on the number of items, which says nothing about existing items.
            let is_comparable =
                (!refused.base.is_empty() || record.base.is_empty()) && !self.is_tied(&record);
            if record.is_sendable() && is_comparable && record.growth() >= refused.growth() {
                larger.insert(record.key);
            }
        }
        for keys in &mut self.suspects {
            keys.retain(|key| !larger.contains(key));
        }
        Ok(larger)
    }

    pub(super) fn is_large(&self, unit: &[Record]) -> bool {
        self.size_of(unit) > limits::LARGE_ITEM_BYTES
    }

    fn size_of(&self, unit: &[Record]) -> usize {
        unit.iter()
            .filter(|record| !record.local.is_empty())
            .map(|record| self.sent_size(size_of(&record.local)))
            .sum()
    }

    /// Returns the size in a request of values that have this size in base64.
    fn sent_size(&self, size: usize) -> usize {
        size + self.overhead.div_ceil(3) * 4
    }

    fn is_tied(&self, record: &Record) -> bool {
        record.group > 0 && !self.oversized.contains(&record.group)
    }

    fn units_of<'a>(&self, records: &'a [Record]) -> Vec<Vec<&'a Record>> {
        let mut units: Vec<Vec<&Record>> = Vec::new();
        let mut places = BTreeMap::new();
        for record in records {
            let next = units.len();
            let at = if self.is_tied(record) {
                *places.entry(record.group).or_insert(next)
            } else {
                next
            };
            units.resize_with(next.max(at + 1), Vec::new);
            units[at].push(record);
        }
        units
    }

    fn candidates(&mut self, rows: &Rows<'_>, held: &Keys) -> Result<Vec<Record>> {
        let (ordinary, large) = self.oldest(rows, held)?;
        if mem::take(&mut self.is_turn_of_suspects) || ordinary.is_empty() {
            let suspects = self.next_suspects(rows, held)?;
            let records = if suspects.is_empty() {
                rows.records(large)?
            } else {
                suspects
            };
            if !records.is_empty() {
                return Ok(records);
            }
        }
        self.is_turn_of_suspects = true;
        rows.records(ordinary)
    }

    /// Returns a batch of the units that contain `candidates`, and the keys of the items that have to wait.
    fn with_groups(
        &mut self,
        step: &mut PartitionStep<'_, '_>,
        candidates: Vec<Record>,
        held: &Keys,
    ) -> Result<(Vec<Record>, Keys)> {
        let mut batch = Vec::new();
        let mut size = 0;
        let mut visited = Keys::new();
        let mut waiting = Keys::new();
        for candidate in candidates {
            if visited.contains(&candidate.key) || waiting.contains(&candidate.key) {
                continue;
            }
            let unit = match self.unit_of(step, candidate, held)? {
                Unit::Sendable(unit) => unit,
                Unit::Waiting(keys) => {
                    waiting.extend(keys);
                    continue;
                }
            };
            let keys = || unit.iter().map(|record| record.key.clone());
            if moves::hold_for_echo(step, &unit)? {
                waiting.extend(keys());
                continue;
            }
            visited.extend(keys());

            let has_room = batch.len() + unit.len() <= limits::BATCH_ITEMS_MAX;
            if has_room
                && !self.is_large(&unit)
                && size + self.size_of(&unit) <= limits::BATCH_BYTES_MAX
            {
                size += self.size_of(&unit);
                batch.extend(unit);
            } else if batch.is_empty() {
                return Ok((unit, waiting));
            } else if unit.len() > 1 {
                self.suspects.push_back(keys().collect());
            }
        }
        Ok((batch, waiting))
    }

    fn unit_of(
        &mut self,
        step: &mut PartitionStep<'_, '_>,
        record: Record,
        held: &Keys,
    ) -> Result<Unit> {
        if record.group == 0 {
            return Ok(Unit::Sendable(vec![record]));
        }

        let members = if self.is_tied(&record) {
            groups::members(step, record.group)?
        } else {
            None
        };
        let Some(members) = members else {
            self.oversized.insert(record.group);
            let is_deletion = record.local.is_empty();
            let waiting = if is_deletion {
                groups::waiting_deletions(step, record.group)?
            } else {
                Vec::new()
            };
            return Ok(if waiting.is_empty() {
                Unit::Sendable(vec![record])
            } else {
                Unit::Waiting(waiting)
            });
        };

        let keys: Vec<_> = members.iter().map(|member| member.key.clone()).collect();
        if !members.iter().all(Record::is_sendable) {
            groups::hold_back(step, &keys)?;
            return Ok(Unit::Waiting(keys));
        }
        Ok(if keys.iter().any(|key| held.contains(key)) {
            Unit::Waiting(keys)
        } else {
            Unit::Sendable(members)
        })
    }

    /// Returns the keys of the oldest sendable items that fit into one batch, and that of the first large item among
    /// them, which needs a batch of its own.
    fn oldest(&self, rows: &Rows<'_>, held: &Keys) -> Result<(Vec<String>, Option<String>)> {
        let suspects: BTreeSet<_> = self.suspects.iter().flatten().collect();
        let mut ordinary = Vec::new();
        let mut large = None;
        let mut total = 0;
        rows.visit_sendable(|key, size| {
            let size = size.map_or(0, |size| self.sent_size(size));
            if held.contains(&key) || suspects.contains(&key) {
                return true;
            }
            if size > limits::LARGE_ITEM_BYTES {
                large.get_or_insert(key);
                return true;
            }

            total += size;
            let fits = total <= limits::BATCH_BYTES_MAX && ordinary.len() < limits::BATCH_ITEMS_MAX;
            ordinary.extend(fits.then_some(key));
            fits
        })?;
        Ok((ordinary, large))
    }

    fn next_suspects(&mut self, rows: &Rows<'_>, held: &Keys) -> Result<Vec<Record>> {
        while let Some(keys) = self.suspects.pop_front() {
            let mut records = rows.records(keys.iter().filter(|key| !held.contains(*key)))?;
            records
                .retain(|record| record.is_sendable() && !self.is_large(slice::from_ref(record)));
            if !records.is_empty() {
                return Ok(records);
            }
        }
        Ok(Vec::new())
    }
}
