//! Signs an attempt with the current credentials, and retries it with new credentials if the server
//! rejects them as expired, revoked or denied.
//!
//! The rejected request had no effect. So this retry happens regardless of the retry policy, and
//! does not count as a failed attempt.

use std::sync::Arc;
use std::time::Duration;

use http::Response;
use hyper::body::Incoming;

use crate::call::Call;
use crate::client::call_queue::Place;
use crate::client::deadline::Deadline;
use crate::client::{CallResponse, K2vClient};
use crate::credentials::Need;
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::http_client::HttpClient;
use crate::sign::Signer;
use crate::{limits, outage, trace};

/// The timeout and failover settings for one attempt of a call.
#[derive(Clone, Copy)]
pub(super) struct AttemptRules {
    pub(super) silence_max: Duration,
    pub(super) may_fail_over: bool,
    /// The number of earlier attempts of the call that have failed.
    pub(super) failures: u32,
}

/// The result of an attempt, with the endpoint and the credentials that it used.
pub(super) struct Attempted<'a> {
    pub(super) chosen: ChosenEndpoint<'a>,
    /// The signer that the attempt used. `None` if it is unknown, because the attempt's task was
    /// cancelled or panicked.
    pub(super) signer: Option<Arc<Signer>>,
    pub(super) answer: Result<CallResponse, Error>,
}

impl K2vClient {
    /// Gets credentials, chooses an endpoint, and makes an [attempt](Self::attempt) there. If the
    /// server rejects the credentials, renews them and tries again.
    ///
    /// `Err` means that the attempt had no effect. The result of an attempt that reached an
    /// endpoint is in the returned [`Attempted`].
    pub(super) async fn attempt_signed(
        &self,
        mut call: Call,
        rules: AttemptRules,
        place: &Place<'_>,
        deadline: &mut Deadline,
        may_share: bool,
    ) -> Result<Attempted<'_>, Error> {
        let mut signer = self.signer_in_queue(Need::Any, place, deadline).await?;
        let id = call.id.take();
        let id = id.map(|id| id.get_or_init(|| self.request_id()).clone());
        if let Some(id) = &id {
            call = call.with_id(id);
        }

        let mut has_renewed = false;
        loop {
            if call
                .bound_key_id
                .as_ref()
                .is_some_and(|id| id != signer.key_id())
            {
                let cause = "the write cannot be retried, because its access key was replaced";
                return Err(Error::CredentialsDenied(cause.into()));
            }
            call.signer = Some(Arc::clone(&signer));

            outage::copy_leaves(id.as_deref())?;
            let chosen = self.endpoint_for(&call, deadline.time_left()).await?;
            if !call.safety.is_idempotent() {
                // A plain write on a connection that the server closed while the application was
                // busy would have an unknown outcome. Yielding lets the runtime notice closed
                // connections first.
                tokio::task::yield_now().await;
            }

            if !call.upload_time().is_zero() {
                self.inner
                    .progress
                    .record_upload(deadline.ready_at, call.upload_time());
            }
            let rules = AttemptRules {
                silence_max: rules.silence_max.min(deadline.time_left()),
                ..rules
            };
            call.may_be_sent = Arc::default();
            let mut answer = tokio::select! {
                biased;
                answer = self.attempt(chosen, &call, rules, may_share) => answer,
                never = self.release_if_silent(place, chosen, &call) => match never {},
            };

            if let Err(error) = &answer
                && self.inner.credentials.renew_after(error, &signer)
            {
                // Credentials that expire during a long wait were valid when the request began. One
                // call may outlive many sets of credentials, so these renewals are not limited to
                // one.
                let has_waited =
                    call.held.is_some() && chosen.since.elapsed() >= limits::WAITED_MIN;
                if has_waited && call.bound_key_id.is_none() {
                    // A retry would restart the full wait. Report an empty result instead, so that
                    // the caller sends a new request for the remaining time. A take with an unknown
                    // outcome must be retried, because only a retry reveals what an earlier attempt
                    // has taken.
                    answer = Ok(CallResponse::of_empty_wait(&call));
                } else if has_waited || !has_renewed {
                    trace::retry(error, Duration::ZERO);
                    has_renewed = true;
                    signer = self.signer_in_queue(Need::Renewed, place, deadline).await?;
                    continue;
                }
            }
            return Ok(Attempted {
                chosen,
                signer: Some(signer),
                answer,
            });
        }
    }

    /// Makes one attempt to open an event stream. If the server rejects the credentials, renews
    /// them and tries once more.
    pub(crate) async fn open_events(
        &self,
        http: &HttpClient,
        mut call: Call,
    ) -> Result<Response<Incoming>, Error> {
        let mut has_renewed = false;
        let mut signer = self.await_signer(Duration::MAX).await?;
        loop {
            call.signer = Some(Arc::clone(&signer));
            match self.open_signed_events(http, &call).await {
                Err(error)
                    if self.inner.credentials.renew_after(&error, &signer) && !has_renewed =>
                {
                    trace::retry(&error, Duration::ZERO);
                    has_renewed = true;
                    signer = self.await_new_signer().await?;
                }
                opened => return opened,
            }
        }
    }

    pub(super) async fn await_signer(&self, time_left: Duration) -> Result<Arc<Signer>, Error> {
        let credentials = &self.inner.credentials;
        credentials.get(Need::Any, time_left, || self.now()).await
    }

    /// Waits for renewed credentials after the server has rejected a request's credentials, and
    /// returns the signer for the retry.
    pub(super) async fn await_new_signer(&self) -> Result<Arc<Signer>, Error> {
        let credentials = &self.inner.credentials;
        credentials
            .get(Need::Renewed, Duration::MAX, || self.now())
            .await
    }
}
