//! Signs an attempt with current credentials, and makes it again if they have ended.
//!
//! The refused request has had no effect. So this happens whatever the retry policy is, and does not
//! count as a failed attempt.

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

/// How one attempt is made.
#[derive(Clone, Copy)]
pub(super) struct AttemptRules {
    pub(super) silence_max: Duration,
    pub(super) may_fail_over: bool,
    /// The failed attempts of the call so far.
    pub(super) failures: u32,
}

/// An attempt that was handed to an endpoint.
pub(super) struct Attempted<'a> {
    pub(super) chosen: ChosenEndpoint<'a>,
    /// `None` if it is unknown, because the attempt's task was ended.
    pub(super) signer: Option<Arc<Signer>>,
    pub(super) answer: Result<CallResponse, Error>,
}

impl K2vClient {
    /// Gets credentials, chooses an endpoint, and makes an [attempt](Self::attempt) there. After the
    /// outer error, the attempt has had no effect.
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
                let cause = "the write cannot be repeated, because its access key was replaced";
                return Err(Error::CredentialsDenied(cause.into()));
            }
            call.signer = Some(Arc::clone(&signer));

            outage::copy_leaves(id.as_deref())?;
            let chosen = self.endpoint_for(&call, deadline.time_left()).await?;
            if !call.safety.is_idempotent() {
                // A plain write must not meet a connection that was closed while the program was
                // busy. This lets the runtime look at its connections first.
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
                // Credentials that end during a wait were good when it began, so it may outlast many.
                let has_waited =
                    call.held.is_some() && chosen.since.elapsed() >= limits::WAITED_MIN;
                if has_waited && call.bound_key_id.is_none() {
                    // A copy would wait anew. After this answer, the caller asks for the rest of its
                    // time. Not so a take in doubt: only a copy tells what an earlier one has taken.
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

    /// Makes one attempt to open a stream of events.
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

    /// Returns the signer for the repetition of a request whose credentials were refused.
    async fn await_new_signer(&self) -> Result<Arc<Signer>, Error> {
        let credentials = &self.inner.credentials;
        credentials
            .get(Need::Renewed, Duration::MAX, || self.now())
            .await
    }
}
