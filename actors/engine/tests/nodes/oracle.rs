//! What clients were promised about items. A value is the number of its write.

use crate::run::{Promise, Run};
use std::collections::BTreeMap;
use troupe_causality::{Dot, Item};

/// How much the nodes' turns may shift a time.
const EARLY_MS_MAX: u64 = 200;

/// Nodes know each other's clocks only as well as a faulty link lets them.
const LATE_MS_MAX: u64 = 15_000;

/// A partition key and a sort key.
pub(crate) type Key = (&'static str, &'static str);

/// A point in the order in which the simulator has run things.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    /// How many promises had been made.
    promises: u64,
    ms: u64,
}

#[derive(Default)]
pub(crate) struct ItemOracle {
    writes: BTreeMap<Key, Vec<Write>>,
    promises: u64,
}

#[derive(Default)]
struct Write {
    /// The values that its token stands for.
    overwrites: Vec<usize>,
    is_deletion: bool,
    expires_ms: Option<u64>,
    /// The dot that it was first seen with.
    dot: Option<Dot>,
    /// Whether another write, whatever its outcome, had it in its token.
    may_be_overwritten: bool,
    /// The promise by which it was acknowledged, or first read.
    kept_from: Option<u64>,
    /// The promise by which it was overwritten or refused.
    dead_from: Option<u64>,
}

/// The writes whose values an item has.
pub(crate) fn numbers(item: &Item<'_>) -> Vec<usize> {
    dotted(item).map(|(_, number)| number).collect()
}

fn dotted(item: &Item<'_>) -> impl Iterator<Item = (Dot, usize)> {
    item.siblings().filter_map(|(dot, value)| {
        let number = value
            .bytes()?
            .first_chunk()
            .expect("a value begins with a number");
        Some((dot, usize::from_le_bytes(*number)))
    })
}

impl ItemOracle {
    pub(crate) fn now(&self, run: &Run) -> Moment {
        Moment {
            promises: self.promises,
            ms: run.now_ms(),
        }
    }

    /// Returns the number of the write.
    pub(crate) fn begin(
        &mut self,
        key: Key,
        overwrites: Vec<usize>,
        is_deletion: bool,
        expires_ms: Option<u64>,
    ) -> usize {
        let writes = self.of(key);
        for number in &overwrites {
            writes[*number].may_be_overwritten = true;
        }
        writes.push(Write {
            overwrites,
            is_deletion,
            expires_ms,
            ..Write::default()
        });
        writes.len() - 1
    }

    /// The write was acknowledged, or a read has returned it.
    pub(crate) fn promise(&mut self, key: Key, number: usize) {
        self.promises += 1;
        let promise = self.promises;
        let writes = self.of(key);
        writes[number].kept_from.get_or_insert(promise);
        for overwritten in std::mem::take(&mut writes[number].overwrites) {
            writes[overwritten].dead_from.get_or_insert(promise);
        }
    }

    pub(crate) fn refuse(&mut self, run: &Run, key: Key, number: usize) {
        let write = &mut self.of(key)[number];
        write.dead_from = Some(0);
        if write.dot.is_some() {
            run.fail(
                Promise::DeadValuesStayDead,
                format_args!("{key:?}: {number} was read, and is refused"),
            );
        }
    }

    /// Whether nothing can have removed the write's value.
    pub(crate) fn must_exist(&self, run: &Run, key: Key, number: usize) -> bool {
        self.writes[&key][number].must_exist(run)
    }

    /// Checks the result of a quorum read, which binds all later reads.
    pub(crate) fn check_read(&mut self, run: &Run, began: Moment, key: Key, item: &Item<'_>) {
        self.check_copy(run, began, key, item);
        for number in numbers(item) {
            self.promise(key, number);
            let is_overdue = self.of(key)[number]
                .expires_ms
                .is_some_and(|at| at + LATE_MS_MAX < began.ms);
            if is_overdue && !run.plan.upsets_clocks() {
                run.fail(
                    Promise::DeadValuesStayDead,
                    format_args!("{key:?}: {number} has expired"),
                );
            }
        }
    }

    /// Checks that `item` honours every promise that was made before `moment`.
    pub(crate) fn check_copy(&mut self, run: &Run, moment: Moment, key: Key, item: &Item<'_>) {
        let writes = self.of(key);
        for (dot, number) in dotted(item) {
            let first_dot = *writes[number].dot.get_or_insert(dot);
            let owners = writes.iter().filter(|it| it.dot == Some(dot)).count();
            if first_dot != dot || owners > 1 {
                run.fail(
                    Promise::WritesHappenOnce,
                    format_args!("{key:?}: {number} has {dot:?}"),
                );
            }
        }

        let values = numbers(item);
        let binds = |promise: Option<u64>| promise.is_some_and(|it| it <= moment.promises);
        for (number, write) in writes.iter().enumerate() {
            let is_there = values.contains(&number);
            if is_there && binds(write.dead_from) {
                run.fail(
                    Promise::DeadValuesStayDead,
                    format_args!("{key:?}: {number} is among {values:?}"),
                );
            }
            if !is_there && binds(write.kept_from) && write.must_exist(run) {
                run.fail(
                    Promise::ValuesAreKept,
                    format_args!("{key:?}: {number} is not among {values:?}"),
                );
            }
        }
    }

    fn of(&mut self, key: Key) -> &mut Vec<Write> {
        self.writes.entry(key).or_default()
    }
}

impl Write {
    fn must_exist(&self, run: &Run) -> bool {
        let may_have_come =
            |at_ms| at_ms <= run.now_ms() + EARLY_MS_MAX + run.plan.clock_spread_ms();
        !(self.is_deletion || self.may_be_overwritten || self.expires_ms.is_some_and(may_have_come))
    }
}
