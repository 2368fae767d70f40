use crate::invariants::Violation;
use crate::invariants::pages::ONCE;
use crate::keyspace::ItemIndex;
use troupe_quorum::page::items::SourcePage;
use troupe_quorum::page::merge::ReplicaPage;

pub(crate) const JOINED: &str = "a page has no value that one of its replicas had overwritten";

/// Checks a merged page against the states that were fetched for it. Unlike the oracle's promises,
/// this includes deletions that were not acknowledged yet.
pub(crate) fn check_joined(
    merged: &SourcePage<'_>,
    fetched: &[ReplicaPage<'_>],
) -> Result<(), Violation> {
    for (key, state) in fetched.iter().flat_map(|replica| &replica.page.items) {
        let returned = merged.items.iter().filter(|(other, _)| other == key);
        for (dot, _) in returned.flat_map(|(_, item)| item.siblings()) {
            if state.covers(dot) && state.siblings().all(|(live, _)| live != dot) {
                return Err(Violation {
                    invariant: JOINED,
                    what: format!("{key} has {dot:?} despite {state:?}"),
                });
            }
        }
    }
    Ok(())
}

/// Checks that the next item of an answer sorts after all earlier ones.
pub(crate) fn check_next(
    returned: &[ItemIndex],
    at: Option<ItemIndex>,
    key: &str,
    is_descending: bool,
) -> Result<ItemIndex, Violation> {
    let goes_on = |at: &ItemIndex| {
        let sort_key = |at: &ItemIndex| at.key().sort_key.clone();
        let last = returned.last().map(sort_key);
        last.is_none_or(|last| {
            if is_descending {
                sort_key(at) < last
            } else {
                sort_key(at) > last
            }
        })
    };
    at.filter(goes_on).ok_or_else(|| {
        let what = format!("{key} after {returned:?}");
        Violation {
            invariant: ONCE,
            what,
        }
    })
}
