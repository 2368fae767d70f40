//! Long polling for live updates: delays the response to a page request until the page's content
//! has changed.

use crate::CallFailure;
use crate::console::limits::{WATCH_CHECK_INTERVAL, WATCH_TIMEOUT};
use crate::console::visit::Visit;
use crate::endpoint::READ_ITEMS;
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::time::{sleep, timeout};
use troupe_base::ids::Partition;
use troupe_gateway::http::k2v::Listing;

/// Returns a hash of a page's content, for detecting changes. The hash may differ between builds,
/// so only the process that computed it should compare it.
pub(super) fn fingerprint(content: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}

/// Returns the result of `read` and its fingerprint. If the fingerprint equals the query field
/// `seen`, first waits up to [`WATCH_TIMEOUT`] for a change to an item of `partition` whose sort
/// key starts with `prefix`, and then reads again.
pub(super) async fn read_when_changed<T: Hash>(
    visit: &Visit<'_>,
    (partition, prefix): (&Partition, Option<&str>),
    read: impl AsyncFn() -> Result<T, CallFailure>,
) -> Result<(T, u64), CallFailure> {
    if let Some(seen) = visit.query.parsed::<u64>("seen", "a number")? {
        let range = Listing {
            prefix: prefix.map(str::to_owned),
            ..Listing::default()
        };
        // Subscribe before reading, so that no change is missed between the read and the wait.
        let mut subscription = visit
            .items(READ_ITEMS)?
            .subscribe(partition, &range)
            .await?;
        let is_unchanged = fingerprint(&read().await?) == seen;
        if is_unchanged {
            let stopping = async {
                while visit.console.admin.node.status().not_serving.is_none() {
                    sleep(WATCH_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                _ = timeout(WATCH_TIMEOUT, subscription.wait()) => {}
                () = stopping => {}
            }
        }
    }

    let content = read().await?;
    // The token may have been revoked while the read waited.
    visit.api.require(READ_ITEMS)?;
    let fingerprint = fingerprint(&content);
    Ok((content, fingerprint))
}
