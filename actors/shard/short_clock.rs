//! A shard clock without the old entries that the receiver has as well.
//!
//! Each restart of a replica ends a writer id, which stays in every clock: closed, or open while a
//! replica is away. A merge carries one digest in place of all of them. The receiver puts its own
//! old entries back in and compares the digest. It either gets exactly the sender's clock or asks
//! for the whole one. So this changes the size of a merge, never its meaning.

use serde::{Deserialize, Serialize};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::collections::BTreeSet;
use std::hash::Hasher;
use troupe_base::ids::WriterId;
use troupe_base::knob::Knob;
use troupe_base::limits::NAMED_WRITERS_MAX;
use troupe_causality::{CLOSED, Context};

/// The entries that a clock leaves out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Omitted {
    /// They are closed, or have a lower time than this.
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

/// Leaves the old entries out of `clock`; `None` if there are none. The `unshared` writer ids are
/// named in any case, with the time 0 where the clock lacks them.
pub(super) fn shorten(
    clock: &Context,
    unshared: &BTreeSet<WriterId>,
) -> Option<(Context, Omitted)> {
    // The newest `NAMED_WRITERS_MAX` open entries are named.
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

/// The clock that was shortened to `named`; `None` if `own`, the receiver's clock, has other old
/// entries than were omitted.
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

/// The writer ids whose entries differ.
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
