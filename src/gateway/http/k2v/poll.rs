//! The loop that PollItem and PollRange share: subscribe, read, wait.

use super::service::{Admitted, Service};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::limits::{POLL_TIMEOUT_S_DEFAULT, POLL_TIMEOUT_S_MAX, POLL_TIMEOUT_S_MIN};
use actix_web::HttpResponse;
use std::time::Duration;
use troupe_base::ids::NodeId;
use troupe_base::job::Stop;
use troupe_causality::Expiry;
use troupe_control::Control;
use troupe_data_plane::Replicas;
use troupe_polls::poll::ReadSetSubscription;
use troupe_polls::poll::core::{Effect, Event, PollCore};
use troupe_quorum::subscription::QuorumSubscription;
use troupe_shard::Watched;

/// Returns how long a poll waits: the requested `seconds` clamped to the allowed range, or the
/// default.
pub(super) fn poll_timeout(seconds: Option<u64>) -> Duration {
    let seconds = seconds.unwrap_or(POLL_TIMEOUT_S_DEFAULT);
    Duration::from_secs(seconds.clamp(POLL_TIMEOUT_S_MIN, POLL_TIMEOUT_S_MAX))
}

/// The parameters of a poll: the watched item or range, the timeout, the caller's permission, and
/// handles to the node's services.
pub(super) struct PollTerms {
    watched: Watched,
    timeout: Duration,
    grant: Grant,
    replicas: Replicas,
    control: Control,
    stopping: Stop,
}

impl PollTerms {
    pub(super) fn new(
        service: &Service,
        request: &Admitted<'_>,
        watched: Watched,
        timeout: Duration,
    ) -> PollTerms {
        let stopping = service.stopping.clone();
        let control = service.control.clone();
        PollTerms {
            watched,
            timeout,
            grant: request.grant.clone(),
            replicas: service.replicas.clone(),
            control,
            stopping,
        }
    }
}

pub(super) enum PollRead {
    Changed(HttpResponse),
    /// The read found no changes on the replicas in `readers`. The poll reads again at `expiry`,
    /// the time when a value expires or the seen marker must be renewed.
    Unchanged {
        readers: Vec<NodeId>,
        expiry: Option<Expiry>,
    },
}

/// Runs a long poll: calls `read`, and again after each change notification, until it returns a
/// response. Returns 304 if the timeout passes or the node shuts down first. The caller's
/// permission is checked before each read.
pub(super) async fn wait_for_changes(
    terms: PollTerms,
    mut read: impl AsyncFnMut(&mut QuorumSubscription) -> Result<PollRead, ApiError>,
) -> Result<HttpResponse, ApiError> {
    let mut deadline = std::pin::pin!(tokio::time::sleep(terms.grant.shorten(terms.timeout)));
    let (mut poll, mut effect) = PollCore::start();
    let mut subscribed = None::<ReadSetSubscription>;
    let mut response = None;
    let mut readers = Vec::new();
    let mut expiry = None;

    loop {
        let event = match (effect, &mut subscribed) {
            (Effect::Subscribe, _) | (Effect::Read | Effect::Wait, None) => {
                // Drop the old subscriptions first, to free their slots for the new subscriptions.
                drop(subscribed.take());
                let layout_changes = terms.control.layout_changes();
                subscribed = Some(
                    terms
                        .replicas
                        .subscribe_at_read_set(layout_changes, &terms.watched)
                        .await?,
                );
                Event::Subscribed
            }
            (Effect::Read, Some(subscribed)) => {
                terms.grant.check(&terms.control)?;
                match read(subscribed.signals()).await? {
                    PollRead::Changed(changes) => response = Some(changes),
                    PollRead::Unchanged {
                        readers: read_at,
                        expiry: next,
                    } => {
                        readers = read_at;
                        expiry = next;
                    }
                }
                Event::ReadDone {
                    has_changes: response.is_some(),
                }
            }
            (Effect::Wait, Some(subscribed)) => tokio::select! {
                biased;
                event = subscribed.next_event(&terms.watched, &readers) => event,
                () = &mut deadline => Event::TimeIsUp,
                () = until(expiry, &terms.replicas) => Event::Signalled,
                error = terms.grant.ended(&terms.control) => return Err(error),
                () = terms.stopping.wait() => Event::TimeIsUp,
            },
            (Effect::AnswerChanges | Effect::AnswerNotModified, _) => {
                return Ok(response.unwrap_or_else(|| HttpResponse::NotModified().finish()));
            }
        };

        // Effects run one at a time, so the state machine always returns a next effect.
        effect = poll.step(event).unwrap_or(Effect::Wait);
    }
}

/// Waits until the cluster time reaches `expiry`. Never returns if `expiry` is `None`.
async fn until(expiry: Option<Expiry>, replicas: &Replicas) {
    let Some(expiry) = expiry else {
        return std::future::pending().await;
    };
    tokio::time::sleep(Duration::from_millis(expiry.left_ms(replicas.time().now()))).await;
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
