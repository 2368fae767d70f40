use crate::invariants::Violation;
use crate::invariants::pages::ONCE;
use crate::keyspace::ItemIndex;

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
        last.is_none_or(|last| if is_descending { sort_key(at) < last } else { sort_key(at) > last })
    };
    at.filter(goes_on).ok_or_else(|| {
        let what = format!("{key} after {returned:?}");
        Violation { invariant: ONCE, what }
    })
}
