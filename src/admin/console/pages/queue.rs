//! Shows a partition that is used as a job queue: the number of jobs in each state, and a label for
//! each job.

use crate::CallFailure;
use crate::console::limits::JOBS_COUNTED_MAX;
use crate::console::stored_text::cell;
use crate::console::visit::Visit;
use crate::console::widgets::{Tone, badge, count, counted, stat, when};
use crate::dates::rfc3339;
use crate::endpoint::READ_ITEMS;
use maud::{Html, html};
use troupe_base::ids::{Partition, PartitionKey};
use troupe_base::process::cluster_now;
use troupe_gateway::http::ApiError;
use troupe_gateway::http::k2v::Listing;
use troupe_quorum::message::transaction::JobKey;

/// Renders the number of jobs in each state. Returns `None` if the partition has no jobs and the
/// query has no field `dead`.
///
/// Only the queue's workers know which partition has its dead letters, so the user supplies that
/// partition key in the field `dead`.
pub(super) async fn summary(
    visit: &Visit<'_>,
    partition: &Partition,
) -> Result<Option<Html>, CallFailure> {
    let (keys, mut is_cut) = job_keys(visit, partition).await?;
    let mut dead = None;
    if let Some(key) = visit.query.get("dead") {
        let key = PartitionKey::new(key).map_err(ApiError::from)?;
        let (letters, has_more) = job_keys(visit, &Partition::new(partition.bucket, key)).await?;
        dead = Some(count(letters.len() as u64));
        is_cut |= has_more;
    } else if keys.is_empty() {
        return Ok(None);
    }

    let jobs: Vec<_> = keys.iter().filter_map(|key| JobKey::parse(key)).collect();
    let number = |wanted| count(jobs.iter().filter(|job| state(job) == wanted).count() as u64);
    let oldest = jobs.first().filter(|job| state(job) == "due");
    Ok(Some(html! {
        dl.stats {
            (stat("Due", &number("due"), &html! { @if let Some(job) = oldest { "the oldest " (when(&rfc3339(job.due_ms))) } }))
            (stat("Delayed", &number("delayed"), &html! { "not yet due" }))
            (stat("Leased", &number("leased"), &html! { "held by a worker" }))
            (stat("Dead", dead.as_deref().unwrap_or("unknown"), &html! { "in the dead-letter partition" }))
        }
        @if is_cut { p.hint { "The counts are incomplete. " code { "k2v-cli queue" } " counts all jobs." } }
    }))
}

/// Renders a job's name as a link to `href`, followed by its state, due time and number of
/// attempts.
pub(super) fn label(job: &JobKey<'_>, href: &str) -> Html {
    html! {
        a.key href=(href) { (cell(job.name)) } " " (badge(Tone::Neutral, state(job))) " "
        small { "due " (when(&rfc3339(job.due_ms))) ", " (counted(job.attempts.into(), "attempt")) }
    }
}

fn state(job: &JobKey<'_>) -> &'static str {
    match (job.due_ms <= cluster_now().0, job.is_leased) {
        (true, _) => "due",
        (false, true) => "leased",
        (false, false) => "delayed",
    }
}

/// Returns the sort keys of up to [`JOBS_COUNTED_MAX`] jobs in `partition`, and whether there may
/// be more.
async fn job_keys(
    visit: &Visit<'_>,
    partition: &Partition,
) -> Result<(Vec<String>, bool), CallFailure> {
    let listing = Listing {
        prefix: Some("~job/".into()),
        limit: Some(JOBS_COUNTED_MAX),
        ..Listing::default()
    };
    let page = visit
        .items(READ_ITEMS)?
        .items(partition, &listing, false, |_, _| Some(()))
        .await?;
    visit.api.require(READ_ITEMS)?;
    let keys = page
        .rows
        .into_iter()
        .map(|(key, ())| key)
        .filter(|key| JobKey::parse(key).is_some());
    Ok((keys.collect(), page.next.is_some()))
}
