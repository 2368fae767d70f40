//! Keeps the indexes up to date in the background, so that a query has little left to do. Every process does this.

use std::convert::Infallible;

use super::leader::Context;
use crate::{Result, limits};

pub(super) async fn run(context: &Context) -> Infallible {
    let mut may_replace = true;
    loop {
        match catch_up(context, may_replace).await {
            Ok(()) => may_replace = false,
            Err(_) => context.runtime.sleep(limits::BACKOFF_MAX).await,
        }
        context
            .runtime
            .until(|| !outdated(context, may_replace).is_empty())
            .await;
        context.runtime.sleep(limits::INDEXING_DELAY).await;
    }
}

/// Returns the name and version of each index that lacks changes.
///
/// Another version of an index is replaced only at the start, and by queries. Otherwise two processes with different
/// versions would rebuild the index in turns for ever.
fn outdated(context: &Context, may_replace: bool) -> Vec<(&str, u64)> {
    let header = context.disk.header();
    let mut indexes: Vec<_> = context
        .copy
        .options
        .indexes
        .iter()
        .map(|(name, index)| (name.as_str(), index.version))
        .collect();
    indexes.retain(|(name, version)| {
        let is_ours = header
            .indexes
            .get(*name)
            .is_some_and(|index| index.version == *version);
        (is_ours || may_replace)
            && header
                .current_index(name, *version, header.last_change)
                .is_none()
    });
    indexes
}

/// Indexes the changes from before this call.
async fn catch_up(context: &Context, mut may_replace: bool) -> Result<()> {
    let last_change = context.disk.header().last_change;
    loop {
        context
            .runtime
            .until(|| context.copy.control.lock().indexing_queries == 0)
            .await;
        let mut indexes = outdated(context, may_replace);
        indexes.retain(|(name, version)| {
            context
                .disk
                .header()
                .current_index(name, *version, last_change)
                .is_none()
        });
        if indexes.is_empty() {
            return Ok(());
        }
        may_replace = false;

        let backlogs: Vec<_> = context.disk.read(|snapshot| {
            indexes
                .iter()
                .map(|(name, version)| snapshot.backlog(name, *version))
                .collect()
        })?;
        let copy = context.copy.clone();
        let derive = move || {
            backlogs
                .into_iter()
                .map(|backlog| copy.derive(backlog))
                .collect::<Vec<_>>()
        };
        let derived = context.runtime.run_job(derive).await;
        context.disk.write(|step| {
            derived
                .into_iter()
                .try_for_each(|backlog| step.store_entries(backlog))
        })?;
        context.runtime.yield_now().await;
    }
}
