//! What both polls do, driven by their core: it subscribes, looks and waits, in this order.

use super::service::{Admitted, Service};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::limits::{POLL_TIMEOUT_S_DEFAULT, POLL_TIMEOUT_S_MAX, POLL_TIMEOUT_S_MIN};
use crate::http::stop::Stopping;
use actix_web::HttpResponse;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use troupe_actors::control::Control;
use troupe_actors::ids::{NodeId, ShardIndex};
use troupe_actors::replication::poll::core::{Effect, Event, PollCore};
use troupe_actors::replication::poll::shell::{Rung, Watch};
use troupe_actors::shard::Subscription;

/// How long a poll waits.
pub(super) fn poll_timeout(seconds: Option<u64>) -> Duration {
    let seconds = seconds.unwrap_or(POLL_TIMEOUT_S_DEFAULT);
    Duration::from_secs(seconds.clamp(POLL_TIMEOUT_S_MIN, POLL_TIMEOUT_S_MAX))
}

/// A poll's patience and permission, and the shard that it is about.
pub(super) struct Terms {
    timeout: Duration,
    stopping: Stopping,
    control: Control,
    grant: Grant,
    shard: ShardIndex,
}

impl Terms {
    pub(super) fn new(
        service: &Service,
        request: &Admitted<'_>,
        shard: ShardIndex,
        timeout: Duration,
    ) -> Terms {
        let (stopping, control) = (service.stopping.clone(), service.control.clone());
        Terms { timeout, stopping, control, grant: request.grant, shard }
    }
}

/// The replicas that a shard is read at, as long as it is read there.
struct Readers {
    control: Control,
    shard: ShardIndex,
    nodes: Arc<[NodeId]>,
    changes: watch::Receiver<()>,
}

impl Readers {
    /// Those of the present layout.
    fn now(control: &Control, shard: ShardIndex) -> Readers {
        let changes = control.layout_changes();
        let nodes = Arc::clone(&control.snapshot().layout.read_set(shard).nodes);
        Readers { control: control.clone(), shard, nodes, changes }
    }

    /// Returns once others are read: soon nothing that is written will reach these, and they signal nothing.
    async fn have_moved(&mut self) {
        while self.control.snapshot().layout.read_set(self.shard).nodes == self.nodes {
            if self.changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Answers with the first news that `read` finds; 304 when the time is over or the node stops. The grant is checked
/// whenever the poll wakes.
pub(super) async fn wait_for_news(
    subscribe: impl AsyncFn() -> Result<Ears, ApiError>,
    mut terms: Terms,
    mut read: impl AsyncFnMut() -> Result<Option<HttpResponse>, ApiError>,
) -> Result<HttpResponse, ApiError> {
    let mut deadline = std::pin::pin!(tokio::time::sleep(terms.timeout));
    let (mut poll, mut effect) = PollCore::start();
    let (mut subscription, mut news) = (None, None);
    let mut readers = Readers::now(&terms.control, terms.shard);
    loop {
        let event = match effect {
            Effect::Subscribe => {
                // The places that are left are given up first.
                drop(subscription.take());
                readers = Readers::now(&terms.control, terms.shard);
                subscription = Some(subscribe().await?);
                Event::Subscribed
            }
            Effect::Look => {
                terms.grant.check(&terms.control)?;
                news = read().await?;
                Event::Looked { has_news: news.is_some() }
            }
            Effect::Wait => tokio::select! {
                biased;
                event = rung(subscription.as_ref()) => event,
                () = readers.have_moved() => match subscription {
                    // Its client comes back, and is served by the new replicas.
                    Some(Ears::Own(_)) => Event::TimeIsUp,
                    Some(Ears::Replicas(_)) | None => Event::Lost,
                },
                () = &mut deadline => Event::TimeIsUp,
                () = terms.stopping.wait() => Event::TimeIsUp,
            },
            Effect::AnswerNews | Effect::AnswerNotModified => {
                return Ok(news.unwrap_or_else(|| HttpResponse::NotModified().finish()));
            }
        };
        // One thing at a time: nothing is under way when an event comes.
        effect = poll.step(event).unwrap_or(Effect::Wait);
    }
}

/// Where a poll waits for commits.
pub(super) enum Ears {
    /// At this node's shard.
    Own(Subscription),
    /// At as many replicas as a read asks.
    Replicas(Watch),
}

/// Waits for the next commit to what was subscribed to.
async fn rung(subscription: Option<&Ears>) -> Event {
    match subscription {
        Some(Ears::Own(subscription)) => {
            subscription.changed().await;
            Event::Signalled
        }
        Some(Ears::Replicas(watch)) => match watch.rung().await {
            Rung::Signalled => Event::Signalled,
            Rung::Lost => Event::Lost,
        },
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_polls_wait_is_clamped_to_what_is_reasonable() {
        assert_eq!(poll_timeout(None), Duration::from_secs(300));
        assert_eq!(poll_timeout(Some(0)), Duration::from_secs(1));
        assert_eq!(poll_timeout(Some(7)), Duration::from_secs(7));
        assert_eq!(poll_timeout(Some(u64::MAX)), Duration::from_secs(600));
    }
}
