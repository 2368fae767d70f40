//! One request with several attempts. Its answer has a line for each, as soon as that is done.
//!
//! Nothing is repeated here: each attempt gets its outcome, and its own call decides what follows.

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
    /// In the order of the request.
    slots: Vec<Slot>,
}

enum Slot {
    Waiting(Entry),
    /// Its call has its error, and its line may still come.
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

    /// Sends the request, and gives each entry its outcome. It closes the request as soon as no
    /// call awaits it.
    pub(super) async fn run(mut self, client: K2vClient, endpoint: usize) {
        let chosen = client.inner.endpoints.at(endpoint);
        let call = self.call.clone();
        // If the first entry times out before there is a connection, the whole request is dropped.
        // Otherwise that entry could still be sent, and its outcome would be unknown.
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
            Err("the answer has not the content type of a pipeline's".into())
        };
        if let Err(cause) = read {
            self.fail_rest(Error::Disconnected(cause, request_id(&head.headers)));
        }
    }

    /// After an error, the entries without a whole line have lost their answers.
    async fn read_lines(&mut self, answer: &Answer<'_>, mut body: Incoming) -> Result<(), Source> {
        let mut line = Vec::new();
        while self.lacks_lines() {
            let Some(frame) = self.while_awaited(Duration::ZERO, body.frame()).await else {
                return Ok(());
            };
            let frame = frame.ok_or("the pipeline's answer has no line for this call")??;
            let chunk = frame.into_data().unwrap_or_default();
            let endpoints = &answer.client.inner.endpoints;
            endpoints.record_activity(&answer.chosen);

            for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(piece);
                if line.len() > limits::PIPELINE_LINE_BYTES_MAX {
                    return Err("a line of the pipeline's answer has no end".into());
                }
                if line.ends_with(b"\n") {
                    self.complete_line(answer, &line)?;
                    line.clear();
                }
            }
        }

        // The connection serves another request only if this answer is read to its end.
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
            Some(Slot::Answered) | None => Err("a line has a foreign or repeated index".into()),
        }
    }

    /// Awaits the next thing to arrive. Each entry fails once the silence has lasted for its own
    /// timeout and `extra`. `None` when no call is left that awaits its line.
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

    /// A failure of the whole request is that of each entry without a line.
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
    /// Takes out a waiting entry whose time is up.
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

/// What the lines of one answer have in common.
struct Answer<'a> {
    client: &'a K2vClient,
    chosen: ChosenEndpoint<'a>,
    request_id: Option<&'a HeaderValue>,
}

impl Answer<'_> {
    /// Treats the response in a line like that of a lone call.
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
            // Alone, a value comes without base64, and may fit.
            None
        } else {
            Some(Err(Error::ResponseTooLarge { bytes_max }))
        }
    }
}

/// Whether a refusal may be meant for the pipeline, and not for its calls. A server without that
/// call answers 400, or 403 if the key only reads. A proxy may find it unknown or too large.
fn may_pass_alone(error: &Error) -> bool {
    let Some(remote) = error.remote() else {
        return false;
    };
    let is_about_signature = matches!(error, Error::ClockSkew(_) | Error::WrongRegion(_))
        || matches!(remote.code.as_str(), "ExpiredToken" | "RevokedToken");
    matches!(remote.status.as_u16(), 400 | 403 | 404 | 405 | 413) && !is_about_signature
}

/// The error of a request, for one of its entries. `None` if nothing could be signed: alone, each
/// call finds out why.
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

/// The cause of an error that several calls have. Causes cannot be cloned.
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
