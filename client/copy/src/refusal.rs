//! Detects items that a server rejects, either in advance from the server's limits or afterwards
//! from its error response.

use crate::decision::ValueSet;
use crate::state::Key;
use k2v_client::{Error, ItemLimits};

pub(crate) const EMPTY_KEY: &str = "the key is empty, which no setting allows";

/// Predicts whether the target would reject an item. Returns the reasons, including the settings
/// that would make the target accept the item, or `None` if no rejection is expected.
///
/// `limits` is `None` for a server without Troupe's extensions.
pub(crate) fn foresee(
    (pk, sk): &Key,
    set: &ValueSet,
    limits: Option<ItemLimits>,
) -> Option<String> {
    if sk.is_empty() {
        return Some(EMPTY_KEY.into());
    }
    let Some(limits) = limits else {
        let expires = set.values().iter().any(|(_, expiry)| expiry.is_some());
        return expires.then(|| {
            "the value has an expiry time, but this server does not support expiry and would keep \
             it for ever"
                .into()
        });
    };

    for (key, max) in [
        (pk, limits.partition_key_bytes_max),
        (sk, limits.sort_key_bytes_max),
    ] {
        if key.len() > max {
            return Some(format!(
                "a key has {} bytes, and no setting allows more than {max}",
                key.len()
            ));
        }
    }

    let siblings = set.values().len();
    let sibling_bytes = if siblings > 1 { set.lengths().sum() } else { 0 };
    let reasons: Vec<_> = [
        (
            set.lengths().max().unwrap_or(0),
            "bytes in a value",
            "value_bytes_max",
            limits.value_bytes_max,
        ),
        (
            siblings,
            "siblings",
            "concurrent_values_max",
            limits.concurrent_values_max.max(1),
        ),
        (
            sibling_bytes,
            "bytes in siblings",
            "item_bytes_max",
            limits.item_bytes_max,
        ),
    ]
    .into_iter()
    .filter(|(found, _, _, max)| found > max)
    .map(|(found, what, setting, max)| {
        format!("{found} {what} need `troupe.{setting} = {found}` (now {max})")
    })
    .collect();
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Returns whether `error` can be caused by a single item of a request, so that the other items may
/// succeed if they are sent without that item.
pub(crate) fn is_refusal(error: &Error) -> bool {
    match error {
        Error::TooLarge(_)
        | Error::InvalidRequest(_)
        | Error::TooManyConcurrentValues(_)
        | Error::InvalidToken(_)
        | Error::InvalidArgument(_)
        | Error::ResponseTooLarge { .. } => true,
        // Garage answers 503 for a key that is too long for its LMDB.
        _ => error
            .remote()
            .is_some_and(|remote| remote.message.contains("MDB_BAD_VALSIZE")),
    }
}
