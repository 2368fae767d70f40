//! The handlers of the admin API. Each file covers one subject, and has an [`Endpoint`] and a
//! handler function for each call.

mod backup;
mod bucket;
mod cluster;
mod down_nodes;
mod garage;
mod k2v;
mod key;
mod layout;
mod layout_statistics;
mod local;
mod node;
mod token;

use super::access::Audience;
use super::endpoint::{Endpoint, READ_ITEMS, SuccessResponse, WRITE_ITEMS};
use actix_web::http::Method;
use std::sync::LazyLock;

/// All endpoints of the admin API.
pub(super) static ENDPOINTS: LazyLock<Vec<Endpoint>> = LazyLock::new(endpoints);

/// Returns the endpoint with this name, if any.
pub(crate) fn by_name(name: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.iter().find(|endpoint| endpoint.name == name)
}

/// Returns the endpoint at this URL path, if any.
pub(super) fn by_path(path: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.iter().find(|endpoint| endpoint.path == path)
}

/// Returns the URL path of the endpoint `name`. For an unknown name, returns a path that the node
/// rejects.
pub fn path_of(name: &str) -> &'static str {
    by_name(name).map_or("/v2/", |endpoint| &endpoint.path)
}

pub fn json_calls() -> impl Iterator<Item = &'static Endpoint> {
    ENDPOINTS.iter().filter(|endpoint| {
        !matches!(
            endpoint.response,
            SuccessResponse::Text | SuccessResponse::Binary
        )
    })
}

/// Returns whether `name` is meaningful in a token's scope: an endpoint name, `*`, `ReadItems` or
/// `WriteItems`.
pub fn is_scope(name: &str) -> bool {
    ["*", READ_ITEMS.0, WRITE_ITEMS.0].contains(&name) || by_name(name).is_some()
}

fn endpoints() -> Vec<Endpoint> {
    let subjects = [
        backup::endpoints,
        bucket::endpoints,
        cluster::endpoints,
        garage::endpoints,
        k2v::endpoints,
        key::endpoints,
        layout::endpoints,
        local::endpoints,
        node::endpoints,
        token::endpoints,
        not_offered,
    ];
    subjects.iter().flat_map(|endpoints| endpoints()).collect()
}

/// Returns Garage's endpoints for S3 objects, blocks and websites, which Troupe rejects with
/// status 501.
fn not_offered() -> Vec<Endpoint> {
    let of_objects = |name, method| {
        let summary = "A call of Garage that does not apply to a K2V store";
        Endpoint::not_offered(
            name,
            method,
            summary,
            "Troupe stores only K2V items, not objects or blocks",
        )
    };
    let about_domains = "Whether a website is served under a domain";

    vec![
        of_objects("CleanupIncompleteUploads", Method::POST),
        of_objects("InspectObject", Method::GET),
        of_objects("GetBlockInfo", Method::POST),
        of_objects("PurgeBlocks", Method::POST),
        of_objects("RetryBlockResync", Method::POST),
        Endpoint::not_offered(
            "CheckDomain",
            Method::GET,
            about_domains,
            "Troupe serves no websites",
        )
        .at("/check", Audience::Public)
        .needs("domain", "A domain name"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_is_documented() {
        let page = include_str!("../../../docs/reference/admin-api.md");
        for Endpoint { path, .. } in ENDPOINTS.iter() {
            let place = path
                .trim_start_matches("/v2/")
                .trim_start_matches("/troupe/v1/");
            assert!(
                page.contains(place),
                "the reference of the admin API does not name {place}"
            );
        }
    }
}
