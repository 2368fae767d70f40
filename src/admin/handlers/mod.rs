//! The calls of the admin API: one file per subject, with an [`Endpoint`] and a function for each call.

mod alias;
mod bucket;
mod cluster;
mod console;
mod down_nodes;
mod k2v;
mod key;
mod layout;
mod local;
mod node;
mod permission;
mod snapshot;
mod token;

use super::endpoint::{Audience, Endpoint};
use actix_web::http::Method;

pub(super) fn endpoints() -> Vec<Endpoint> {
    let subjects = [
        alias::endpoints,
        bucket::endpoints,
        cluster::endpoints,
        console::endpoints,
        k2v::endpoints,
        key::endpoints,
        layout::endpoints,
        local::endpoints,
        node::endpoints,
        permission::endpoints,
        snapshot::endpoints,
        token::endpoints,
        not_offered,
    ];
    subjects.iter().flat_map(|endpoints| endpoints()).collect()
}

/// Garage's calls for S3.
fn not_offered() -> Vec<Endpoint> {
    let of_objects = |name, method| {
        let summary = "A call of Garage that does not apply to a K2V store";
        Endpoint::not_offered(name, method, summary, "Troupe keeps K2V items, no objects and no blocks")
    };
    let about_domains = "Whether a website is served under a domain";
    vec![
        of_objects("CleanupIncompleteUploads", Method::POST),
        of_objects("InspectObject", Method::GET),
        of_objects("GetBlockInfo", Method::POST),
        of_objects("ListBlockErrors", Method::GET),
        of_objects("PurgeBlocks", Method::POST),
        of_objects("RetryBlockResync", Method::POST),
        Endpoint::not_offered("CheckDomain", Method::GET, about_domains, "Troupe serves no websites")
            .at("/check", Audience::Public)
            .needs("domain", "A domain name"),
    ]
}

/// The prefix of the modules that log operators' changes. They are exempt from the log's rate limit, or a flood could hide a
/// change.
pub const AUDIT_MODULES: &str = module_path!();
