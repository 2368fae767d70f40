//! The context of one console request from a signed-in browser.

use super::fields::{Fields, failure};
use super::items::ConsoleItems;
use super::session::{Console, Notice};
use crate::endpoint::ScopeEntry;
use crate::{CallFailure, InProcessClient, Login, api, audit};
use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};
use std::cell::OnceCell;
use subtle::ConstantTimeEq;
use troupe_audit::AuditLine;
use troupe_base::ids::{Partition, PartitionKey};
use troupe_base::process::lease_now;
use troupe_gateway::metrics::top::partition_digest;

/// The header that identifies requests made by the console's script.
pub(super) const SCRIPT_HEADER: &str = "x-console-script";

/// The query that addresses an admin API call to all nodes.
pub(super) const ALL_NODES: &[(&str, &str)] = &[("node", "*")];

/// A console request with a valid session.
pub(super) struct Visit<'r> {
    pub(super) console: &'r Console,
    pub(super) request: &'r HttpRequest,
    pub(super) api: InProcessClient,
    pub(super) query: Fields,
    /// The name of the session's admin token.
    pub(super) login_name: String,
    pub(super) form_token: String,
    secret: &'r str,
    /// The request's audit log line. It is created when the request first accesses items.
    audit: OnceCell<AuditLine>,
}

/// The result of a successfully processed form: where to redirect, and the message to show there.
pub(super) struct Done {
    /// The URL of the page to show.
    pub(super) next: String,
    pub(super) notice: Notice,
}

impl Done {
    pub(super) fn new(next: String, text: impl Into<String>) -> Done {
        Done {
            next,
            notice: Notice {
                text: text.into(),
                exports: None,
            },
        }
    }
}

impl<'r> Visit<'r> {
    /// Looks up the request's session. Returns `None` if there is no session, or if its admin token
    /// was deleted or has expired, which also ends the session.
    pub(super) async fn begin(
        console: &'r Console,
        request: &'r HttpRequest,
    ) -> Result<Option<Visit<'r>>, CallFailure> {
        let found = console.sessions.secrets(request).find_map(|secret| {
            console
                .sessions
                .tickets
                .with(secret, lease_now(), |login, session| {
                    (secret, login, session.form_token.clone())
                })
        });
        let Some((secret, login, form_token)) = found else {
            return Ok(None);
        };

        let client = InProcessClient::new(&console.admin, login, request)?;
        let answer = client.get(api::GetCurrentAdminTokenInfo, &[]).await;
        let token = match answer {
            // End the session only if its token was deleted or has expired. An isolated node cannot
            // tell, so it returns a different error and keeps the session.
            Err(refusal) if refusal.status == StatusCode::FORBIDDEN => {
                console.sessions.tickets.take(secret, lease_now());
                return Ok(None);
            }
            answer => answer?,
        };

        let login_name = if login == Login::Operator {
            "Operator".to_owned()
        } else {
            token.name
        };
        let query = Fields::parse(request.query_string().as_bytes());
        Ok(Some(Visit {
            console,
            request,
            api: client,
            query,
            login_name,
            form_token,
            secret,
            audit: OnceCell::new(),
        }))
    }

    /// Returns access to the items of all buckets, or fails if the session's token lacks `scope`.
    /// In both cases, the request is recorded in the audit log.
    pub(super) fn items(&self, scope: ScopeEntry) -> Result<&ConsoleItems, CallFailure> {
        self.items_for(scope, &self.query)
    }

    /// Returns access to items like [`Visit::items`]. If the query lacks the item's partition or
    /// sort key, the audit line takes it from `form`.
    pub(super) fn items_for(
        &self,
        scope: ScopeEntry,
        form: &Fields,
    ) -> Result<&ConsoleItems, CallFailure> {
        self.audit.get_or_init(|| self.begin_audit(scope.0, form));
        self.api.require(scope).map(|()| &self.console.items)
    }

    fn begin_audit(&self, action: &'static str, form: &Fields) -> AuditLine {
        let line = self.api.audit(action);
        line.note("page", self.request.path());
        let Ok(bucket) = self.console.items.bucket(self.query.text("bucket")) else {
            return line;
        };
        line.note("bucketId", bucket.to_string());
        let key = |name| self.query.get(name).or(form.get(name));
        let partition = key("pk").and_then(|key| PartitionKey::new(key).ok());
        line.note(
            "partition",
            partition.map(|key| partition_digest(&Partition::new(bucket, key))),
        );
        if self.console.logs_keys {
            line.note("partitionKey", key("pk"));
            line.note("sortKey", key("sk"));
        }
        line
    }

    /// Writes the request's audit log line, if the request tried to access items.
    pub(super) fn finish_audit(&self, failure: Option<&CallFailure>) {
        if let Some(line) = self.audit.get() {
            audit::finish(line, failure.map(|failure| failure.status));
        }
    }

    /// Returns whether the session's admin token has `entry` in its scope.
    pub(super) fn may(&self, entry: impl Into<ScopeEntry>) -> bool {
        self.api.allows(entry)
    }

    pub(super) fn check_form_token(&self, form: &Fields) -> Result<(), CallFailure> {
        if bool::from(
            form.text("form_token")
                .as_bytes()
                .ct_eq(self.form_token.as_bytes()),
        ) {
            return Ok(());
        }
        Err(failure(
            StatusCode::FORBIDDEN,
            "this form does not belong to your session, and nothing was done: reload the page",
        ))
    }

    /// Stores `notice` in the session, to be shown on the next page.
    pub(super) fn leave(&self, notice: Notice) {
        self.console
            .sessions
            .tickets
            .with(self.secret, lease_now(), |_, session| {
                session.notice = Some(notice);
            });
    }

    /// Removes the pending notice from the session and returns it. Returns `None` and keeps the
    /// notice unless this is a normal `GET` of a page, because the user would not see it in another
    /// response.
    pub(super) fn take_notice(&self) -> Option<Notice> {
        if self.request.method() != Method::GET
            || self.request.headers().contains_key(SCRIPT_HEADER)
        {
            return None;
        }
        self.console
            .sessions
            .tickets
            .with(self.secret, lease_now(), |_, session| session.notice.take())?
    }
}
