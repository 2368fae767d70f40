//! A shard clock without the closed writer ids that the receiver has closed as well.
//!
//! Each crash of a replica ends a writer id, which stays in every clock as closed. A merge carries one digest in place of
//! all of them. The receiver puts its own closed writer ids back in and compares the digest. It either gets exactly the
//! sender's clock or asks for the whole one. So this changes the size of a merge, never its meaning.

use serde::{Deserialize, Serialize};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::collections::BTreeSet;
use std::hash::Hasher;
use troupe_base::ids::WriterId;
use troupe_causality::{CLOSED, Context};

/// A digest of the closed writer ids that a clock leaves out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Omitted([u8; 16]);

impl Omitted {
    fn of(pairs: &[(WriterId, u64)]) -> Omitted {
        let mut hasher = SipHasher13::new();
        pairs.iter().for_each(|(writer, _)| hasher.write(&writer.0.to_le_bytes()));
        Omitted(hasher.finish128().as_u128().to_le_bytes())
    }
}

/// Leaves the closed writer ids out of `clock`; `None` if there are none. The `unshared` writer ids are named in any case, with
/// the time 0 where the clock lacks them.
pub(super) fn shorten(clock: &Context, unshared: &BTreeSet<WriterId>) -> Option<(Context, Omitted)> {
    let is_omitted = |(writer, time): &&(WriterId, u64)| *time == CLOSED && !unshared.contains(writer);
    clock.pairs().iter().find(is_omitted)?;
    let (omitted, mut named): (Vec<_>, Vec<_>) = clock.pairs().iter().partition(is_omitted);
    named.extend(unshared.iter().filter(|writer| clock.time_of(**writer) == 0).map(|writer| (*writer, 0)));
    named.sort_unstable();
    Some((Context::from_ascending(named)?, Omitted::of(&omitted)))
}

/// The clock that was shortened to `named`; `None` if `own`, the receiver's clock, has closed other writer ids than were
/// omitted.
pub(super) fn restore(named: &Context, omitted: Omitted, own: &Context) -> Option<Context> {
    let is_named = |writer: &WriterId| named.pairs().binary_search_by_key(writer, |pair| pair.0).is_ok();
    let mut pairs: Vec<_> =
        closed(own).filter(|writer| !is_named(writer)).map(|writer| (writer, CLOSED)).collect();
    if Omitted::of(&pairs) != omitted {
        return None;
    }
    pairs.extend(named.pairs().iter().filter(|(_, time)| *time > 0));
    pairs.sort();
    Context::from_ascending(pairs)
}

/// The closed writer ids of a clock, ascending.
pub(super) fn closed(clock: &Context) -> impl Iterator<Item = WriterId> {
    clock.pairs().iter().filter(|(_, time)| *time == CLOSED).map(|(writer, _)| *writer)
}

/// The writer ids that only one side has closed.
pub(super) fn unshared(clock: &Context, theirs: impl IntoIterator<Item = WriterId>) -> BTreeSet<WriterId> {
    &closed(clock).collect::<BTreeSet<_>>() ^ &theirs.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, btree_set};
    use proptest::prelude::*;

    fn clock() -> impl Strategy<Value = Context> {
        btree_map((0..6_u64).prop_map(WriterId), prop_oneof![1 => 1..3_u64, 3 => Just(CLOSED)], 0..6)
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
        fn a_sender_that_knows_the_receivers_closed_writers_is_understood(sent in clock(), own in clock()) {
            if let Some((named, omitted)) = shorten(&sent, &unshared(&sent, closed(&own))) {
                prop_assert_eq!(restore(&named, omitted, &own), Some(sent));
            }
        }
    }
}
