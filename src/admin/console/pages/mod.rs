//! Routes console requests to pages and form handlers by path.

mod activity;
mod browse;
mod bucket;
mod buckets;
mod changes;
mod grants;
mod item;
mod item_table;
mod keys;
mod layout;
mod overview;
mod queue;
mod search;
mod snippets;

use super::fields::{Fields, failure};
use super::visit::{Done, Visit};
use crate::CallFailure;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;

/// Serves a `GET` request for the console page at `path`. Never changes any data.
pub(super) async fn show(visit: &Visit<'_>, path: &str) -> Result<HttpResponse, CallFailure> {
    let page = match path {
        "" => overview::page(visit).await,
        "/layout" => layout::page(visit).await?,
        "/buckets" => buckets::page(visit).await?,
        "/bucket" => bucket::page(visit).await?,
        "/browse" => browse::page(visit).await?,
        "/search" => search::page(visit).await?,
        "/item" => return item::page(visit).await,
        "/item/new" => item::new_page(visit)?,
        "/item/download" => return item::download(visit).await,
        "/item/image" => return item::image(visit).await,
        "/keys" => keys::list_page(visit).await?,
        "/key" => keys::page(visit).await?,
        "/activity" => activity::page(visit).await?,
        _ => {
            return Err(failure(
                StatusCode::NOT_FOUND,
                "the console has no such page",
            ));
        }
    };
    Ok(page.respond(visit))
}

/// Executes the form that was posted to `path`. The caller must have checked the form's CSRF token.
pub(super) async fn act(visit: &Visit<'_>, path: &str, form: &Fields) -> Result<Done, CallFailure> {
    match path {
        "/layout/assign" => layout::assign(visit, form).await,
        "/layout/remove" => layout::remove(visit).await,
        "/layout/copies" => layout::set_copies(visit, form).await,
        "/layout/apply" => layout::apply(visit, form).await,
        "/layout/revert" => layout::revert(visit).await,
        "/layout/cancel" => layout::cancel(visit).await,
        "/bucket/create" => buckets::create(visit, form).await,
        "/bucket/quotas" => bucket::set_quotas(visit, form).await,
        "/bucket/delete" => bucket::delete(visit).await,
        "/grant/allow" => grants::allow(visit, form).await,
        "/grant/deny" => grants::deny(visit, form).await,
        "/item/save" => item::save(visit, form).await,
        "/item/delete" => item::delete(visit, form).await,
        "/key/create" => keys::create(visit, form).await,
        "/key/update" => keys::update(visit, form).await,
        "/key/limits" => keys::set_limits(visit, form).await,
        "/key/delete" => keys::delete(visit).await,
        "/activity/sign-out" => activity::sign_out(visit).await,
        _ => Err(failure(
            StatusCode::NOT_FOUND,
            "the console has no such form",
        )),
    }
}
