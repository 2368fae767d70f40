//! One request of a browser that has signed in.

use super::failure::failure;
use super::fields::Fields;
use super::items::ConsoleItems;
use super::session::Notice;
use super::state::Console;
use crate::model::GetAdminTokenInfoResponse;
use crate::{CallFailure, InProcessClient, Login};
use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};
use subtle::ConstantTimeEq;
use troupe_base::clock::monotonic_now;

/// The script sends this header with its requests.
pub(super) const SCRIPT_HEADER: &str = "x-console-script";

/// The query that addresses a call to all nodes.
pub(super) const ALL_NODES: &[(&str, &str)] = &[("node", "*")];

/// A request with a valid session.
pub(super) struct Visit<'r> {
    pub(super) console: &'r Console,
    pub(super) request: &'r HttpRequest,
    pub(super) api: InProcessClient,
    pub(super) query: Fields,
    /// The name of the session's admin token.
    pub(super) login_name: String,
    pub(super) form_token: String,
    secret: &'r str,
}

/// The result of a form that succeeded.
pub(super) struct Done {
    /// The URL of the page to show.
    pub(super) next: String,
    pub(super) notice: Notice,
}

impl Done {
    pub(super) fn new(next: String, text: impl Into<String>) -> Done {
        Done { next, notice: Notice { text: text.into(), credentials: None } }
    }
}

impl<'r> Visit<'r> {
    /// `None` without a session, or if its token was deleted or has expired.
    pub(super) async fn begin(
        console: &'r Console,
        request: &'r HttpRequest,
    ) -> Result<Option<Visit<'r>>, CallFailure> {
        let found = console.sessions.secrets(request).find_map(|secret| {
            console
                .sessions
                .tickets
                .with(secret, monotonic_now(), |login, session| (secret, login, session.form_token.clone()))
        });
        let Some((secret, login, form_token)) = found else { return Ok(None) };
        let api = InProcessClient::new(&console.admin, login, request)?;
        let Ok(token) = api.get::<GetAdminTokenInfoResponse>("GetCurrentAdminTokenInfo", &[]).await else {
            console.sessions.tickets.take(secret, monotonic_now());
            return Ok(None);
        };
        let login_name = if login == Login::Operator { "Operator".to_owned() } else { token.name };
        let query = Fields::parse(request.query_string().as_bytes());
        Ok(Some(Visit { console, request, api, query, login_name, form_token, secret }))
    }

    /// The items of all buckets, if the scope has this name.
    pub(super) fn items(&self, scope: &str) -> Result<&ConsoleItems, CallFailure> {
        self.api.require(scope).map(|()| &self.console.items)
    }

    /// Whether the scope has all of these names.
    pub(super) fn may(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.api.allows(name))
    }

    pub(super) fn check_form_token(&self, form: &Fields) -> Result<(), CallFailure> {
        if bool::from(form.text("form_token").as_bytes().ct_eq(self.form_token.as_bytes())) {
            return Ok(());
        }
        Err(failure(
            StatusCode::FORBIDDEN,
            "this form is not of your session, and nothing was done: reload the page",
        ))
    }

    /// Leaves a notice for the next page.
    pub(super) fn leave(&self, notice: Notice) {
        self.console
            .sessions
            .tickets
            .with(self.secret, monotonic_now(), |_, session| session.notice = Some(notice));
    }

    /// Removes the notice from the session, unless this response will not be displayed as a page.
    pub(super) fn take_notice(&self) -> Option<Notice> {
        if self.request.method() != Method::GET || self.request.headers().contains_key(SCRIPT_HEADER) {
            return None;
        }
        self.console
            .sessions
            .tickets
            .with(self.secret, monotonic_now(), |_, session| session.notice.take())?
    }
}
