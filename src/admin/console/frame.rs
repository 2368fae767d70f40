//! The parts that all console pages share: the HTML document, the navigation and the static files.

use super::fields::{ROOT, url};
use super::session::Notice;
use super::stored_text::{cell, line, plain};
use super::visit::Visit;
use super::widgets::{alert, copyable, post_form, short_id};
use crate::endpoint::{READ_ITEMS, ScopeEntry};
use crate::{CallFailure, api};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::CACHE_CONTROL;
use maud::{DOCTYPE, Html, html};
use sha2::{Digest, Sha256};
use std::sync::LazyLock;

/// The path, media type and content of each static file.
const ASSETS: [(&str, &str, &str); 3] = [
    (
        "/console.css",
        "text/css; charset=utf-8",
        include_str!("assets/console.css"),
    ),
    (
        "/console.js",
        "text/javascript; charset=utf-8",
        include_str!("assets/console.js"),
    ),
    (
        "/icon.svg",
        "image/svg+xml",
        include_str!("assets/icon.svg"),
    ),
];

/// A hash of the static files. It is part of their URLs, so that browsers can cache them
/// indefinitely.
static ASSETS_VERSION: LazyLock<String> = LazyLock::new(|| {
    hex::encode(&Sha256::digest(ASSETS.map(|(_, _, content)| content).concat())[..6])
});

/// The entries of the sidebar. Each has a title, a path, the scope entry that is required to see
/// it, and the SVG path of its icon.
const SECTIONS: [(&str, &str, ScopeEntry, &str); 6] = [
    (
        "Overview",
        "",
        ScopeEntry(api::GetCurrentAdminTokenInfo.name),
        "M4 4h6v8H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 16h6v4H4z",
    ),
    (
        "Layout",
        "/layout",
        ScopeEntry(api::GetClusterLayout.name),
        "M9 3h6v5H9zM3 16h6v5H3zM15 16h6v5h-6zM12 8v4M6 16v-4h12v4",
    ),
    (
        "Buckets",
        "/buckets",
        ScopeEntry(api::ListBuckets.name),
        "M4 6c0-4 16-4 16 0S4 10 4 6l2 13c1 3 11 3 12 0l2-13",
    ),
    (
        "Browse",
        "/browse",
        READ_ITEMS,
        "M17 10.5a6.5 6.5 0 1 1-13 0 6.5 6.5 0 0 1 13 0zM15.5 15.5 21 21",
    ),
    (
        "Keys",
        "/keys",
        ScopeEntry(api::ListKeys.name),
        "M12 16a4.5 4.5 0 1 1-9 0 4.5 4.5 0 0 1 9 0zM11 13l9-9M16 8l3 3",
    ),
    (
        "Activity",
        "/activity",
        ScopeEntry(api::ListRecentRequests.name),
        "M3 12h4l3-8 4 16 3-8h4",
    ),
];

/// The content of a page.
#[derive(Default)]
pub(super) struct Page {
    /// The title of the entry in [`SECTIONS`] that is highlighted for this page.
    pub(super) section: &'static str,
    pub(super) title: String,
    /// The breadcrumbs: the titles and URLs of the parent pages.
    pub(super) parents: Vec<(String, String)>,
    /// Links and forms beside the title.
    pub(super) actions: Html,
    pub(super) body: Html,
    pub(super) updates: Updates,
}

/// How the console's script refreshes a page's elements that have the `data-live` attribute.
#[derive(Default)]
pub(super) enum Updates {
    #[default]
    Never,
    /// The script fetches the page every few seconds.
    Periodic,
    /// The script long-polls: it sends this fingerprint as the query field `seen`, and the server
    /// responds when the page's content has changed.
    OnChange(u64),
}

impl Page {
    /// Creates a page that belongs to the sidebar entry `section` and has the same title.
    pub(super) fn of(section: &'static str, body: Html) -> Page {
        Page {
            section,
            title: section.to_owned(),
            body,
            ..Page::default()
        }
    }

    pub(super) fn respond(&self, visit: &Visit<'_>) -> HttpResponse {
        document(StatusCode::OK, &self.title, &self.markup(visit))
    }

    fn markup(&self, visit: &Visit<'_>) -> Html {
        let updates = match self.updates {
            Updates::Never => None,
            Updates::Periodic => Some("periodic".to_owned()),
            Updates::OnChange(seen) => Some(seen.to_string()),
        };
        html! {
            a.skip href="#main" { "Skip to content" }
            (sidebar(visit, self.section))
            main id="main" tabindex="-1" data-updates=[updates] {
                @if !self.parents.is_empty() {
                    nav.parents aria-label="Breadcrumbs" {
                        @for (title, href) in &self.parents { a href=(href) { (cell(title)) } }
                    }
                }
                div.heading { h1 { (line(&self.title)) } div.actions { (self.actions) } }
                @if let Some(notice) = visit.take_notice() { (notice_of(&notice)) }
                (self.body)
            }
        }
    }
}

pub(super) fn error_page(visit: &Visit<'_>, failure: &CallFailure) -> HttpResponse {
    let body = html! { (alert(failure)) p.hint { "Use the browser's back button to return to where you were." } };
    let title = failure
        .status
        .canonical_reason()
        .unwrap_or("Error")
        .to_owned();
    let page = Page {
        title,
        body,
        ..Page::default()
    };
    document(failure.status, &page.title, &page.markup(visit))
}

/// Renders the sign-in page. If `code` is not empty, the page has a form that submits this code of
/// a sign-in link. Otherwise it asks for an admin token.
///
/// Only submitting the form consumes the code, so a chat application that fetches the link for a
/// preview does not invalidate it.
pub(super) fn login_page(code: &str, failure: Option<&CallFailure>) -> HttpResponse {
    let content = html! {
        main.login {
            (brand())
            section.card {
                h1 { "Sign in" }
                @if let Some(failure) = failure { (alert(failure)) }
                form.stack method="post" action=(url("/login", &[])) data-submit[!code.is_empty()] {
                    @if code.is_empty() {
                        label { "Admin token" input type="password" name="token" required autofocus autocomplete="off"; }
                        button.primary { "Sign in" }
                    } @else {
                        input type="hidden" name="code" value=(code);
                        button.primary autofocus { "Open the console" }
                    }
                }
                p.hint { "Or run " code { "troupe console" } " on this node. It prints a link that works once." }
            }
        }
    };

    document(
        failure.map_or(StatusCode::OK, |failure| failure.status),
        "Sign in",
        &content,
    )
}

fn document(status: StatusCode, title: &str, content: &Html) -> HttpResponse {
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (plain(title)) " · Troupe" }
                link rel="icon" href=(asset_url("/icon.svg"));
                link rel="stylesheet" href=(asset_url("/console.css"));
                script type="module" src=(asset_url("/console.js")) {}
            }
            body { (content) }
        }
    };
    HttpResponse::build(status)
        .content_type("text/html; charset=utf-8")
        .body(markup.into_string())
}

/// Returns the response for the static file at `path`, or `None` if there is no such file.
pub(super) fn asset(path: &str) -> Option<HttpResponse> {
    let (_, kind, content) = ASSETS.into_iter().find(|(name, _, _)| *name == path)?;
    Some(
        HttpResponse::Ok()
            .content_type(kind)
            .insert_header((CACHE_CONTROL, "max-age=31536000, immutable"))
            .body(content),
    )
}

fn brand() -> Html {
    html! { a.brand href=(ROOT) { img src=(asset_url("/icon.svg")) alt="" width="26" height="26"; "Troupe" } }
}

fn asset_url(path: &str) -> String {
    url(path, &[("v", &ASSETS_VERSION)])
}

fn sidebar(visit: &Visit<'_>, current: &str) -> Html {
    html! {
        header.sidebar {
            (brand())
            nav aria-label="Sections" {
                @for (title, path, scope, icon) in SECTIONS {
                    @if visit.api.allows(scope) {
                        a href=(url(path, &[])) aria-current=[(title == current).then_some("page")] {
                            svg viewBox="0 0 24 24" aria-hidden="true" { path d=(icon) {} }
                            (title)
                        }
                    }
                }
            }
            div.session {
                p { strong { (cell(&visit.login_name)) } small { "node " (short_id(&visit.console.admin.identity.node.to_string())) } }
                (post_form(visit, &url("/logout", &[]), &html! { button.quiet { "Sign out" } }))
            }
        }
    }
}

fn notice_of(notice: &Notice) -> Html {
    html! {
        div.note.good role="status" {
            p { (line(&notice.text)) }
            @if let Some(exports) = &notice.exports { (copyable(exports)) }
        }
    }
}
