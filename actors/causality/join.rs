//! Merging the states of an item, and keeping stored contexts small.
//!
//! A replica's *shard clock* covers every dot that it has received for any item of the shard, so items need not repeat
//! it. A state is *stripped* of the clock when it is stored. It is *filled* with the clock before it is sent or merged
//! (Gonçalves, Almeida, Baquero, Fonte: "Concise server-wide causality management for eventually consistent data
//! stores", DAIS 2015). An item without a row is the empty item: once filled, it declares every dot up to the clock
//! dead.

use super::item::{Branch, Item, Sibling, Value};
use super::{Context, Dot};
use std::cmp::Ordering;
use troupe_base::ids::WriterId;

impl<'a> Item<'a> {
    /// Merges another replica's state of the same item. Both states must be filled.
    ///
    /// This is the join of causal CRDTs: a value on only one side survives unless the other side's context covers it,
    /// and the contexts are joined.
    pub fn merge(&mut self, other: &Item<'a>) {
        let mut merged = Vec::with_capacity(self.branches.len().max(other.branches.len()));
        let mut theirs = other.branches.iter().peekable();
        for ours in std::mem::take(&mut self.branches) {
            while let Some(earlier) = theirs.next_if(|theirs| theirs.writer < ours.writer) {
                merged.push(earlier.clone());
            }
            merged.push(match theirs.next_if(|theirs| theirs.writer == ours.writer) {
                Some(theirs) => join(ours, theirs),
                None => ours,
            });
        }
        merged.extend(theirs.cloned());
        self.branches = merged;
    }

    /// Merges `other`, from a replica with clock `theirs`, into this state, from a replica with clock `ours`. The
    /// values are those of merging the filled states, but the result is stripped by `stripped_by`, which `ours` must
    /// cover.
    pub fn merge_stripped(
        &mut self,
        ours: &Context,
        other: Item<'a>,
        theirs: &Context,
        stripped_by: &Context,
    ) {
        let mut other = other;
        for branch in &self.branches {
            other.cover(branch.writer, theirs.time_of(branch.writer));
        }
        let is_uncovered = |&&(writer, time): &&(WriterId, u64)| !stripped_by.covers(Dot { writer, time });
        theirs.pairs().iter().filter(is_uncovered).for_each(|&(writer, time)| other.cover(writer, time));
        for branch in &other.branches {
            if let Some(newest) = branch.newest_time() {
                self.cover(branch.writer, ours.time_of(branch.writer).min(newest));
            }
        }
        self.merge(&other);
        self.strip(stripped_by);
    }

    /// Adds `clock` to the context. States must be filled before they are compared between replicas.
    pub fn fill(&mut self, clock: &Context) {
        for &(writer, time) in clock.pairs() {
            self.cover(writer, time);
        }
    }

    /// Removes from the context what `clock` covers, for storing the state. The clock must be stored in the same record
    /// or earlier. Otherwise a crash loses the knowledge of what was overwritten, and a late message revives it.
    pub fn strip(&mut self, clock: &Context) {
        self.branches.retain_mut(|branch| {
            if clock.covers(Dot { writer: branch.writer, time: branch.seen }) {
                branch.seen = branch.newest_time().unwrap_or(0);
            }
            branch.seen > 0
        });
    }

    fn cover(&mut self, writer: WriterId, time: u64) {
        if time > 0 {
            let branch = self.branch_mut(writer);
            branch.seen = branch.seen.max(time);
        }
    }

    /// Whether `clock` covers the item's whole context. If so, the replica can collect the tombstone, because its clock
    /// still declares those dots dead.
    pub fn is_known_to(&self, clock: &Context) -> bool {
        self.branches.iter().all(|branch| clock.covers(Dot { writer: branch.writer, time: branch.seen }))
    }
}

fn join<'a>(ours: Branch<'a>, theirs: &Branch<'a>) -> Branch<'a> {
    let mut siblings: Vec<Sibling<'a>> = Vec::with_capacity(ours.siblings.len().max(theirs.siblings.len()));
    let mut ours_left = ours.siblings.into_iter().peekable();
    let mut theirs_left = theirs.siblings.iter().peekable();
    loop {
        let order = match (ours_left.peek(), theirs_left.peek()) {
            (Some(our), Some(their)) => our.time.cmp(&their.time),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => break,
        };
        match order {
            Ordering::Less => siblings.extend(ours_left.next().filter(|our| our.time > theirs.seen)),
            Ordering::Greater => {
                siblings.extend(theirs_left.next().filter(|their| their.time > ours.seen).cloned());
            }
            Ordering::Equal => {
                // A dot names one value. The two sides differ only if it has expired on one of them.
                let expired = theirs_left.next().filter(|their| matches!(their.value, Value::Expired(_)));
                siblings.extend(ours_left.next().map(|our| expired.cloned().unwrap_or(our)));
            }
        }
    }
    Branch { writer: ours.writer, seen: ours.seen.max(theirs.seen), siblings }
}
