//! Shortens the shard clock in a merge message, by omitting old entries that the receiver also has.
//!
//! Each restart of a replica ends a writer id, whose entry stays in every clock: closed, or open
//! while a replica is unavailable. A merge carries one digest instead of all these entries. The
//! receiver inserts its own old entries and compares the digest. It either reconstructs exactly the
//! sender's clock, or asks for the full clock. Shortening therefore changes only the size of a
//! merge, never its meaning.

use serde::{Deserialize, Serialize};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::collections::BTreeSet;
use std::hash::Hasher;
use troupe_base::ids::WriterId;
use troupe_base::knob::Knob;
use troupe_base::limits::NAMED_WRITERS_MAX;
use troupe_causality::{CLOSED, Context};

/// A summary of the entries omitted from a shard clock, which lets the receiver restore them from
/// its own clock and verify the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Omitted {
    /// The threshold for omission: every omitted entry is either closed or has a time below this
    /// value.
    before: u64,
    digest: [u8; 16],
}

impl Omitted {
    fn of(before: u64, pairs: &[(WriterId, u64)]) -> Omitted {
        let mut hasher = SipHasher13::new();
        for (writer, time) in pairs {
            hasher.write([writer.0, *time].map(u64::to_le_bytes).as_flattened());
        }
        Omitted {
            before,
            digest: hasher.finish128().as_u128().to_le_bytes(),
        }
    }
}

fn is_old(time: u64, before: u64) -> bool {
    time == CLOSED || time < before
}

/// Removes the old entries from `clock`, and returns the remaining entries with a summary of the
/// removed entries. Returns `None` if nothing can be omitted.
///
/// The writer ids in `unshared` are always included, with time 0 if `clock` has no entry for them.
pub(super) fn shorten(
    clock: &Context,
    unshared: &BTreeSet<WriterId>,
) -> Option<(Context, Omitted)> {
    // Keep the newest `NAMED_WRITERS_MAX` open entries in the message.
    let mut open: Vec<u64> = clock
        .dots()
        .map(|dot| dot.time)
        .filter(|time| *time != CLOSED)
        .collect();
    open.sort_unstable();
    let before = open
        .into_iter()
        .nth_back(Knob::NamedWriters.or(NAMED_WRITERS_MAX))
        .map_or(0, |newest_omitted| newest_omitted + 1);

    let is_omitted =
        |(writer, time): &&(WriterId, u64)| is_old(*time, before) && !unshared.contains(writer);
    if !clock.pairs().iter().any(|pair| is_omitted(&pair)) {
        return None;
    }
    let (omitted, mut named): (Vec<_>, Vec<_>) = clock.pairs().iter().partition(is_omitted);

    named.extend(
        unshared
            .iter()
            .filter(|writer| clock.time_of(**writer) == 0)
            .map(|writer| (*writer, 0)),
    );
    named.sort_unstable();
    Some((
        Context::from_ascending(named)?,
        Omitted::of(before, &omitted),
    ))
}

/// Reconstructs the sender's full clock from the entries that it sent (`named`) and the old entries
/// of the receiver's clock (`own`). Returns `None` if those old entries do not match the digest in
/// `omitted`.
pub(super) fn restore(named: &Context, omitted: Omitted, own: &Context) -> Option<Context> {
    let is_named = |writer: &WriterId| {
        named
            .pairs()
            .binary_search_by_key(writer, |pair| pair.0)
            .is_ok()
    };
    let mut pairs = own.pairs().to_vec();
    pairs.retain(|(writer, time)| is_old(*time, omitted.before) && !is_named(writer));
    if Omitted::of(omitted.before, &pairs) != omitted {
        return None;
    }

    pairs.extend(named.pairs().iter().filter(|(_, time)| *time > 0));
    pairs.sort();
    Context::from_ascending(pairs)
}

/// Returns the writer ids whose times differ between the two clocks.
pub(super) fn unshared(ours: &Context, theirs: &Context) -> BTreeSet<WriterId> {
    let writers = ours.dots().chain(theirs.dots()).map(|dot| dot.writer);
    writers
        .filter(|writer| ours.time_of(*writer) != theirs.time_of(*writer))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, btree_set};
    use proptest::prelude::*;

    fn clock() -> impl Strategy<Value = Context> {
        btree_map(
            (0..16_u64).prop_map(WriterId),
            prop_oneof![3 => 1..9_u64, 1 => Just(CLOSED)],
            0..16,
        )
        .prop_map(|pairs| Context::from_ascending(pairs.into_iter().collect()).unwrap())
    }

    proptest! {
        #[test]
        fn a_clock_is_restored_exactly_or_not_at_all(
            sent in clock(), own in clock(), guess in btree_set((0..6_u64).prop_map(WriterId), 0..4)
        ) {
            let restored = shorten(&sent, &guess).and_then(|(named, omitted)| restore(&named, omitted, &own));
            prop_assert!(restored.is_none_or(|restored| restored == sent));
        }

        #[test]
        fn a_clock_that_names_all_differences_is_restored(sent in clock(), own in clock()) {
            if let Some((named, omitted)) = shorten(&sent, &unshared(&sent, &own)) {
                prop_assert_eq!(restore(&named, omitted, &own), Some(sent));
            }
        }
    }
}
