use super::{Violation, require};
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, Oracle, Writes};
use troupe_actors::causality::Item;

pub(crate) const READABLE: &str =
    "a read returns every stored value that no later write's token covered, and nothing else";

/// Checks a read against the oracle's view of the disk.
pub(crate) fn check(
    oracle: &Oracle,
    held: &Histories,
    at: ItemIndex,
    item: &Item<'_>,
) -> Result<Writes, Violation> {
    let history = held.of(at);
    let expected = history.live();
    let mut returned = Writes::default();
    for (dot, value) in item.siblings() {
        let id = oracle.by_dot(dot).filter(|id| oracle.tried(*id).item == at);
        let id = id.filter(|id| oracle.tried(*id).value.as_deref() == value.bytes());
        let Some(id) = id else {
            let what = format!("{at:?} holds {dot:?}, which no client wrote there");
            return Err(Violation { invariant: READABLE, what });
        };
        returned.insert(id);
    }
    require(READABLE, returned == expected, || {
        format!("{at:?} holds {returned:?} where {history:?} leaves {expected:?}: {item:?}")
    })?;
    require(READABLE, item.is_empty() == expected.is_empty(), || {
        format!("{at:?} exists, or does not: {item:?}")
    })?;
    Ok(returned)
}
