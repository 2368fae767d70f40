//! Sends one pipeline request, which carries the attempts of several calls. The server streams back
//! one line for each attempt as soon as that attempt is done.
//!
//! This module does not retry failed attempts. Each attempt gets its result, and the call it
//! belongs to decides whether to retry.

use std::error::Error as StdError;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout};

use super::{CallResult, Entry, Route, wire};
use crate::call::Call;
use crate::client::response::{JSON_LINES, content_type, remote_error};
use crate::client::{CallResponse, K2vClient};
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::{Error, Source};
use crate::limits;
use crate::trace::{REQUEST_ID, request_id};

pub(super) struct Pipeline {
    call: Call,
    /// The state of each attempt, in the order of the request's entries.
    slots: Vec<Slot>,
}

enum Slot {
    Waiting(Entry),
    /// The attempt has timed out and its call has received the error. The server may still send the
    /// attempt's response line.
    TimedOut,
    Answered,
}

impl Pipeline {
    pub(super) fn new(route: &Route, entries: Vec<Entry>) -> Self {
        let parts: Vec<_> = entries.iter().map(|entry| &entry.json[..]).collect();
        Self {
            call: Call::pipeline(
                &route.bucket_path,
                Arc::clone(&route.signer),
                wire::body(&parts),
            ),
            slots: entries.into_iter().map(Slot::Waiting).collect(),
        }
    }

    /// Sends the pipeline request, and delivers each entry's result to its call. Abandons the
    /// request as soon as no call is waiting for a result.
    pub(super) async fn run(mut self, client: K2vClient, endpoint: usize) {
        let chosen = client.inner.endpoints.at(endpoint);
        let call = self.call.clone();
        // Drop the whole request if the entry with the shortest timeout expires before there is a
        // connection. Otherwise that entry could still be sent, and its outcome would be unknown.
        let shortest = self.waiting().map(|entry| entry.timeout).min();
        let connect_timeout = shortest.unwrap_or_default();
        let opening = client.open(&client.inner.http, chosen, &call, connect_timeout);
        let (head, body) = match self.while_awaited(call.upload_time(), opening).await {
            None => return,
            Some(Ok(response)) => response.into_parts(),
            Some(Err(error)) if may_pass_alone(&error) => {
                client.inner.pipelines.pause(endpoint);
                return self.complete_rest(|| None);
            }
            Some(Err(error)) => return self.fail_rest(error),
        };

        let read = if content_type(&head.headers) == Some(JSON_LINES) {
            let answer = Answer {
                client: &client,
                chosen,
                request_id: head.headers.get(REQUEST_ID),
            };
            self.read_lines(&answer, body).await
        } else {
            Err("the response does not have the content type of a pipeline response".into())
        };
        if let Err(cause) = read {
            self.fail_rest(Error::Disconnected(cause, request_id(&head.headers)));
        }
    }

    /// Reads the response line by line, and delivers each result to its call, until all entries
    /// have a result or no call is waiting.
    ///
    /// If this returns an error, the entries whose line has not fully arrived have lost their
    /// responses, and the caller must fail them.
    async fn read_lines(&mut self, answer: &Answer<'_>, mut body: Incoming) -> Result<(), Source> {
        let mut line = Vec::new();
        while self.lacks_lines() {
            let Some(frame) = self.while_awaited(Duration::ZERO, body.frame()).await else {
                return Ok(());
            };
            let frame = frame.ok_or("the pipeline response has no line for this call")??;
            let chunk = frame.into_data().unwrap_or_default();
            let endpoints = &answer.client.inner.endpoints;
            endpoints.record_activity(&answer.chosen);

            for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(piece);
                if line.len() > limits::PIPELINE_LINE_BYTES_MAX {
                    return Err("a line of the pipeline response is too long".into());
                }
                if line.ends_with(b"\n") {
                    self.complete_line(answer, &line)?;
                    line.clear();
                }
            }
        }

        // Read the response to its end, because otherwise the connection cannot be reused.
        _ = timeout(limits::PIPELINE_END_MAX, body.frame()).await;
        Ok(())
    }

    fn complete_line(&mut self, answer: &Answer<'_>, line: &[u8]) -> Result<(), Source> {
        let (index, response) = wire::parse_line(line)?;
        let slot = self.slots.get_mut(index);
        match slot.map(|slot| std::mem::replace(slot, Slot::Answered)) {
            Some(Slot::Waiting(entry)) => {
                let result = response.and_then(|response| answer.result(&entry, response));
                entry.complete(result);
                Ok(())
            }
            Some(Slot::TimedOut) => Ok(()),
            // After a wrong index, no later line can be trusted.
            Some(Slot::Answered) | None => {
                Err("a line of the pipeline response has an unknown or duplicate index".into())
            }
        }
    }

    /// Awaits `step`, which receives the response headers or the next chunk, and meanwhile fails
    /// each entry that has waited for its own timeout plus `extra`.
    ///
    /// Returns `None` if all remaining calls time out or are cancelled before `step` completes.
    async fn while_awaited<T>(
        &mut self,
        extra: Duration,
        step: impl Future<Output = T>,
    ) -> Option<T> {
        let silent_since = Instant::now();
        let mut step = pin!(step);
        loop {
            let shortest = self.waiting().map(|entry| entry.timeout).min()?;
            let after = shortest.saturating_add(extra);
            tokio::select! {
                biased;
                () = self.all_cancelled() => return None,
                arrived = &mut step => return Some(arrived),
                () = sleep(after.saturating_sub(silent_since.elapsed())) => {}
            }

            for slot in &mut self.slots {
                if let Some(entry) = slot.take_if(|entry| entry.timeout == shortest) {
                    entry.complete(Some(Err(Error::Timeout { after })));
                }
            }
        }
    }

    async fn all_cancelled(&mut self) {
        for entry in self.waiting() {
            entry.caller.closed().await;
        }
    }

    fn waiting(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.slots.iter_mut().filter_map(|slot| match slot {
            Slot::Waiting(entry) => Some(entry),
            Slot::TimedOut | Slot::Answered => None,
        })
    }

    fn lacks_lines(&self) -> bool {
        !self.slots.iter().all(|slot| matches!(slot, Slot::Answered))
    }

    /// Fails every entry that has no result yet with a clone of `error`, the error of the whole
    /// request.
    fn fail_rest(self, error: Error) {
        let error = Arc::new(error);
        self.complete_rest(|| copy_of(&error).map(Err));
    }

    fn complete_rest(self, result: impl Fn() -> CallResult) {
        for slot in self.slots {
            if let Slot::Waiting(entry) = slot {
                entry.complete(result());
            }
        }
    }
}

impl Slot {
    /// If this slot has a waiting entry for which `is_overdue` returns true, marks the slot as
    /// timed out and returns the entry.
    fn take_if(&mut self, is_overdue: impl Fn(&Entry) -> bool) -> Option<Entry> {
        match std::mem::replace(self, Self::TimedOut) {
            Self::Waiting(entry) if is_overdue(&entry) => Some(entry),
            other => {
                *self = other;
                None
            }
        }
    }
}

/// The context that is needed to process each line of one pipeline response.
struct Answer<'a> {
    client: &'a K2vClient,
    chosen: ChosenEndpoint<'a>,
    request_id: Option<&'a HeaderValue>,
}

impl Answer<'_> {
    /// Converts the response in one line of a pipeline response into the result that `entry` would
    /// have got from an individual request.
    ///
    /// Returns `None` for a read whose response exceeds the size limit, so that the read is sent
    /// again individually.
    fn result(&self, entry: &Entry, mut response: CallResponse) -> CallResult {
        self.client.observe_etag(&response.headers);
        if let Some(id) = self.request_id {
            _ = response.headers.try_insert(REQUEST_ID, id.clone());
        }

        if response.status != StatusCode::OK {
            let remote = remote_error(response.status, &response.headers, &response.body);
            return Some(Err(remote.into()));
        }

        let bytes_max = self.client.response_bytes_max();
        if response.body.len() <= bytes_max {
            Some(Ok(response))
        } else if entry.is_read {
            // In an individual response the value is not base64-encoded, so it may fit.
            None
        } else {
            Some(Err(Error::ResponseTooLarge { bytes_max }))
        }
    }
}

/// Returns whether `error` may be a rejection of the pipeline request as such, so that its calls
/// may succeed if they are sent individually.
///
/// A server without pipelining responds with 400, or with 403 if the key is read-only. A proxy may
/// reject the request as unknown or too large.
fn may_pass_alone(error: &Error) -> bool {
    let Some(remote) = error.remote() else {
        return false;
    };
    let is_about_signature = matches!(error, Error::ClockSkew(_) | Error::WrongRegion(_))
        || matches!(remote.code.as_str(), "ExpiredToken" | "RevokedToken");
    matches!(remote.status.as_u16(), 400 | 403 | 404 | 405 | 413) && !is_about_signature
}

/// Clones the error of a whole pipeline request for one of its entries.
///
/// Returns `None` if the request could not be signed (`InvalidArgument`). Each call is then sent
/// individually, and gets its own error.
fn copy_of(error: &Arc<Error>) -> Option<Error> {
    if let Some(remote) = error.remote() {
        return Some(remote.clone().into());
    }

    let source = Box::new(SharedCause(Arc::clone(error)));
    Some(match &**error {
        Error::InvalidArgument(_) => return None,
        Error::Connect { endpoint, .. } => Error::Connect {
            endpoint: endpoint.clone(),
            source,
        },
        Error::Tls {
            endpoint, reason, ..
        } => Error::Tls {
            endpoint: endpoint.clone(),
            reason: *reason,
            source,
        },
        other => Error::Disconnected(source, other.request_id().map(str::to_owned)),
    })
}

/// Shares the cause of a pipeline request's error among the errors of its calls, because error
/// sources cannot be cloned.
#[derive(Debug)]
struct SharedCause(Arc<Error>);

impl SharedCause {
    fn cause(&self) -> &(dyn StdError + 'static) {
        (*self.0).source().unwrap_or(&*self.0)
    }
}

impl fmt::Display for SharedCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.cause(), f)
    }
}

impl StdError for SharedCause {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.cause().source()
    }
}
