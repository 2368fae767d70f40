use crate::invariants::Violation;
use crate::keyspace::ItemIndex;
use crate::oracle::{Fate, Oracle, Writes};
use troupe_causality::Item;

pub(crate) const READABLE: &str =
    "a read returns every promised value that no later write's token covered";
pub(crate) const DEAD: &str = "no read returns what a promised write had overwritten";
pub(crate) const WRITTEN: &str =
    "a read returns values that were written to that item, and nothing else";
pub(crate) const ONCE: &str = "a write happens once";
pub(crate) const ANSWERED: &str = "a cluster at rest answers every read";

/// The live writes of an item.
pub(crate) fn returned(
    oracle: &Oracle,
    at: ItemIndex,
    item: &Item<'_>,
) -> Result<Writes, Violation> {
    let mut returned = Writes::default();
    for (dot, value) in item.siblings() {
        let id = oracle.by_dot(dot).filter(|id| oracle.tried(*id).item == at);
        let id = id.filter(|id| oracle.tried(*id).value.as_deref() == value.bytes());
        let Some(id) = id.filter(|id| oracle.tried(*id).fate != Fate::Refused) else {
            let what = format!("{at:?} holds {dot:?}, which no client wrote there");
            return Err(Violation {
                invariant: WRITTEN,
                what,
            });
        };
        if returned.contains(id) {
            let what = format!("{at:?} holds {id:?} a second time, as {dot:?}");
            return Err(Violation {
                invariant: ONCE,
                what,
            });
        }
        returned.insert(id);
    }
    Ok(returned)
}

/// Checks a read that returns `live`, and that began when the writes `promised` were promised.
pub(crate) fn check(
    oracle: &Oracle,
    at: ItemIndex,
    promised: &Writes,
    live: &Writes,
) -> Result<(), Violation> {
    let covered = oracle.covered(at);
    // A tombstone takes effect even if the read does not return it.
    let is_value = |id: &crate::oracle::WriteId| oracle.tried(*id).value.is_some();
    let due: Writes = promised.without(&covered).iter().filter(is_value).collect();
    let missing = due.without(live);
    if !missing.is_empty() {
        let what = format!("{at:?} holds {live:?} and lacks {missing:?}");
        return Err(Violation {
            invariant: READABLE,
            what,
        });
    }
    let mut dead = Writes::default();
    let torn = oracle.torn.without(&oracle.acknowledged);
    promised
        .without(&torn)
        .iter()
        .for_each(|id| dead.extend(&oracle.tried(id).past));
    let risen = live.both(&dead);
    if !risen.is_empty() {
        let what = format!("{at:?} holds {live:?}, of which {risen:?} was overwritten");
        return Err(Violation {
            invariant: DEAD,
            what,
        });
    }
    Ok(())
}

pub(crate) fn check_answered(waits: bool) -> Result<(), Violation> {
    if waits {
        Err(Violation {
            invariant: ANSWERED,
            what: "it did not come".to_owned(),
        })
    } else {
        Ok(())
    }
}
