//! The oracle for items, which checks the guarantees that clients get. Each value is the number of
//! the write that stored it.

use crate::durable;
use crate::run::{Promise, Run};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::limits::{
    CLOCK_JUMP_MS_MIN, EXPIRY_IDLE_INTERVAL_MS, EXPIRY_PROMPT_ITEM_BYTES_MAX,
};
use troupe_base::process::cluster_time;
use troupe_causality::{Dot, Expiry, Item};

/// How much the nodes' turns may shift a time.
pub(crate) const EARLY_MS_MAX: u64 = 200;

/// Nodes know each other's clocks only as well as a faulty link lets them.
pub(crate) const LATE_MS_MAX: u64 = 15_000;

/// How far a date from before a pause lags at least. Gossip that was on its way makes up the rest.
const PAUSED_MS_MIN: u64 = 10_000;

/// How long after its end a replica may begin to delete or to announce a value: it may be in the
/// middle of a long pause, and it ignores a small difference of the clocks.
const ANNOUNCED_AFTER_MS: u64 = EXPIRY_IDLE_INTERVAL_MS + CLOCK_JUMP_MS_MIN;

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
    /// The write of each dot that was seen anywhere.
    dots: BTreeMap<Dot, (Key, usize)>,
    /// The items that have been too large to be rewritten for each value that expires.
    large: BTreeSet<Key>,
    promises: u64,
}

#[derive(Default)]
struct Write {
    /// The values that its token stands for.
    overwrites: Vec<usize>,
    is_deletion: bool,
    /// When its time to live is over by the true time.
    expires_ms: Option<u64>,
    /// What its node has made of that.
    expiry: Option<Expiry>,
    /// By how much the clocks disagreed then. See [`ClusterTime::untrusted_ms`].
    untrusted_ms: u64,
    /// The dot that it was first seen with.
    dot: Option<Dot>,
    /// Whether another write, whatever its outcome, had it in its token.
    may_be_overwritten: bool,
    /// The promise by which it was acknowledged, or first read.
    kept_from: Option<u64>,
    /// The promise by which it was overwritten or refused.
    dead_from: Option<u64>,
}

/// Returns how much too early an expiring value may be hidden, if the clocks disagreed by
/// `untrusted_ms` when the value was written. The result is 0 unless the run pauses a machine.
///
/// `actors/garbage_collection/design/expiry.md` states that limit for a second clock jump within an hour after a step
/// backwards. It applies here because, to a machine that was paused, both its own clock and that of
/// a peer which it has not heard from since appear to have moved backwards.
pub(crate) fn hidden_early_ms(run: &Run, untrusted_ms: u64) -> u64 {
    if run.plan.pauses_a_machine() {
        untrusted_ms
    } else {
        0
    }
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
        expiry: Option<Expiry>,
    ) -> usize {
        let writes = self.of(key);
        for number in &overwrites {
            writes[*number].may_be_overwritten = true;
        }
        writes.push(Write {
            overwrites,
            is_deletion,
            expires_ms,
            expiry,
            untrusted_ms: cluster_time().untrusted_ms,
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
        for overwritten in writes[number].overwrites.clone() {
            writes[overwritten].dead_from.get_or_insert(promise);
        }
    }

    /// Checks that the time to live of an acknowledged write has not begun before a pause.
    pub(crate) fn check_date(&self, run: &Run, key: Key, number: usize) {
        if run.plan.pauses_a_machine() && self.writes[&key][number].is_dated_early(run) {
            run.fail(
                Promise::ValuesAreKept,
                format_args!("{key:?}: {number} is dated too early"),
            );
        }
    }

    pub(crate) fn refuse(&mut self, run: &Run, key: Key, number: usize) {
        let write = &mut self.of(key)[number];
        write.dead_from = Some(0);
        if write.dot.is_some() {
            run.fail(
                Promise::DeadValuesStayDead,
                format_args!("{key:?}: {number} was stored, and is refused"),
            );
        }
    }

    /// Whether the write's value was promised, and nothing can have removed it.
    pub(crate) fn is_owed(&self, run: &Run, key: Key, number: usize) -> bool {
        let write = &self.writes[&key][number];
        write.kept_from.is_some() && write.must_exist(run)
    }

    /// How many values a count may find, if it hides those that are `due`.
    pub(crate) fn value_counts(
        &self,
        run: &Run,
        began: Moment,
        name: &str,
        due: WallMs,
    ) -> RangeInclusive<u64> {
        let mut least = 0;
        let mut most = 0;
        let items = self.writes.iter().filter(|(key, _)| key.0 == name);
        for (key, writes) in items {
            // The index may learn late of an expiry in a large item, as `actors/garbage_collection/design/expiry.md` says.
            let is_prompt = !self.large.contains(key);
            for write in writes.iter().filter(|it| !it.is_deletion) {
                let is_hidden = is_prompt && write.expiry.is_some_and(|it| it.is_due(due));
                least += u64::from(began.follows(write.kept_from) && write.must_exist(run));
                most += u64::from(!began.follows(write.dead_from) && !is_hidden);
            }
        }
        least..=most
    }

    /// Checks the result of a quorum read, which binds all later reads.
    pub(crate) fn check_read(&mut self, run: &Run, began: Moment, key: Key, item: &Item<'_>) {
        self.check_copy(run, began, key, item);
        let token = item.token_context();
        self.check_context(run, key, item, |dot| token.covers(dot));

        let binds = durable::check_read(run, key, item);
        for number in numbers(item) {
            if binds {
                self.promise(key, number);
            }
            let is_overdue = self.of(key)[number]
                .expires_ms
                .is_some_and(|at| at + LATE_MS_MAX < began.ms);
            if is_overdue && run.hides_on_time(began.ms) {
                run.fail(
                    Promise::DeadValuesStayDead,
                    format_args!("{key:?}: {number} has expired"),
                );
            }
        }
    }

    /// Checks the copy of a follower that has had time to learn all that happened before `moment`.
    /// Call it within the follower's process, because it goes by that node's time.
    pub(crate) fn check_expiries(&self, run: &Run, moment: Moment, key: Key, item: &Item<'_>) {
        let now = cluster_time();
        let earlier = |time: WallMs| {
            let ago_ms = run.now_ms() - moment.ms + ANNOUNCED_AFTER_MS;
            WallMs(time.0.saturating_sub(ago_ms))
        };
        let then = ClusterTime {
            earliest: earlier(now.earliest),
            latest: now.latest.map(earlier),
            ..now
        };

        // `actors/garbage_collection/design/expiry.md` states two limits: for a large item, and for a value during whose
        // life the disagreement of the clocks has changed.
        if self.large.contains(&key) {
            return;
        }
        let is_announced = |number: usize| {
            let at_start_ms = self.writes[&key][number].untrusted_ms;
            at_start_ms.abs_diff(now.untrusted_ms) <= CLOCK_JUMP_MS_MIN
        };

        let mut shown = item.borrowed();
        shown.expire(then);
        let live = numbers(&shown);
        for number in numbers(item) {
            if !live.contains(&number) && is_announced(number) {
                run.fail(
                    Promise::ExpiriesAreReported,
                    format_args!("{key:?}: {number} has expired"),
                );
            }
        }
    }

    /// Checks that `item` honours every promise that was made before `moment`.
    pub(crate) fn check_copy(&mut self, run: &Run, moment: Moment, key: Key, item: &Item<'_>) {
        self.check_state(run, key, item);

        let values = numbers(item);
        for (number, write) in self.of(key).iter().enumerate() {
            let is_there = values.contains(&number);
            if is_there && moment.follows(write.dead_from) {
                run.fail(
                    Promise::DeadValuesStayDead,
                    format_args!("{key:?}: {number} is among {values:?}"),
                );
            }
            if !is_there && moment.follows(write.kept_from) && write.must_exist(run) {
                run.fail(
                    Promise::ValuesAreKept,
                    format_args!("{key:?}: {number} is not among {values:?}"),
                );
            }
        }
    }

    /// Checks what holds for any state of an item, however stale it is.
    pub(crate) fn check_state(&mut self, run: &Run, key: Key, item: &Item<'_>) {
        let bytes = item.siblings().filter_map(|(_, value)| value.bytes());
        if bytes.map(<[u8]>::len).sum::<usize>() > EXPIRY_PROMPT_ITEM_BYTES_MAX {
            self.large.insert(key);
        }

        let values = numbers(item);
        for (dot, number) in dotted(item) {
            let owner = *self.dots.entry(dot).or_insert((key, number));
            let write = &mut self.of(key)[number];
            if *write.dot.get_or_insert(dot) != dot || owner != (key, number) {
                run.fail(
                    Promise::WritesHappenOnce,
                    format_args!("{key:?}: {number} has {dot:?}"),
                );
            }
            if write.overwrites.iter().any(|it| values.contains(it)) {
                run.fail(
                    Promise::DeadValuesStayDead,
                    format_args!("{key:?}: {number} has overwritten one of {values:?}"),
                );
            }
        }
        self.check_context(run, key, item, |dot| item.covers(dot));
    }

    /// A context that covers a value which its item lacks destroys that value wherever it arrives.
    fn check_context(
        &mut self,
        run: &Run,
        key: Key,
        item: &Item<'_>,
        covers: impl Fn(Dot) -> bool,
    ) {
        let values = numbers(item);
        for (number, write) in self.of(key).iter().enumerate() {
            let is_there = values.contains(&number);
            let is_owed = write.kept_from.is_some() && write.must_exist(run);
            if (is_there || is_owed) && write.dot.is_some_and(&covers) != is_there {
                run.fail(
                    Promise::ContextsAreTrue,
                    format_args!("{key:?}: the context of {values:?} is wrong about {number}"),
                );
            }
        }
    }

    fn of(&mut self, key: Key) -> &mut Vec<Write> {
        self.writes.entry(key).or_default()
    }
}

impl Moment {
    fn follows(self, promise: Option<u64>) -> bool {
        promise.is_some_and(|it| it <= self.promises)
    }
}

impl Write {
    fn is_dated_early(&self, run: &Run) -> bool {
        let start_ms = run.true_wall().0 - run.now_ms();
        let dates = self.expiry.zip(self.expires_ms);
        dates.is_some_and(|(dated, at_ms)| dated.unix_ms() + PAUSED_MS_MIN < start_ms + at_ms)
    }

    fn must_exist(&self, run: &Run) -> bool {
        // A paused node may store such a value. `check_date` ensures that it is not acknowledged.
        if run.plan.pauses_a_machine() && self.is_dated_early(run) {
            return false;
        }

        let hidden_early_ms = hidden_early_ms(run, self.untrusted_ms);
        let early_ms = EARLY_MS_MAX + run.plan.clock_spread_ms() + hidden_early_ms;
        let may_have_come = |at_ms| at_ms <= run.now_ms() + early_ms;
        !(self.is_deletion || self.may_be_overwritten || self.expires_ms.is_some_and(may_have_come))
    }
}
