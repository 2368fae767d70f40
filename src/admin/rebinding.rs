//! Detects DNS rebinding: a foreign site points its own name at a node, and its page then reads the
//! node's answers.
//!
//! That takes a browser, plain HTTP, and a name in the public DNS. Probes, scrapers, tools and
//! proxies send any `Host`, so other requests are not restricted.

use actix_web::http::header::{ACCEPT_LANGUAGE, HOST, HeaderMap, ORIGIN, USER_AGENT};
use actix_web::http::uri::Authority;
use std::net::Ipv4Addr;

/// Nobody can register a name with these endings.
const PRIVATE_DOMAINS: [&str; 5] = [".localhost", ".local", ".internal", ".home.arpa", ".svc"];

/// Whether a foreign page may have sent the request. `allowed` has names in lower case.
pub(super) fn is_suspected(headers: &HeaderMap, allowed: &[String]) -> bool {
    let is_browser = headers.contains_key(ACCEPT_LANGUAGE)
        || headers.contains_key(ORIGIN)
        || headers
            .get(USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    // Browsers send it only with HTTPS and to `localhost`, and a page cannot add it.
    let is_secure = headers.contains_key("sec-fetch-mode");
    let is_own =
        |host: &[u8]| Authority::try_from(host).is_ok_and(|host| is_own_name(host.host(), allowed));
    is_browser
        && !is_secure
        && headers
            .get(HOST)
            .is_some_and(|host| !is_own(host.as_bytes()))
}

fn is_own_name(name: &str, allowed: &[String]) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    // A browser writes an IPv6 address without dots.
    !name.contains('.')
        || name.parse::<Ipv4Addr>().is_ok()
        || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
        || allowed.contains(&name)
}
