//! Detects DNS rebinding attacks, in which an attacker points a domain name at a node so that the
//! attacker's web page can read the node's responses.
//!
//! The attack needs a browser, unencrypted HTTP, and a name in the public DNS. Other requests are
//! not restricted, because probes, scrapers, tools and proxies may send any `Host` header.

use actix_web::http::header::{ACCEPT_LANGUAGE, HOST, HeaderMap, ORIGIN, USER_AGENT};
use actix_web::http::uri::Authority;
use std::net::Ipv4Addr;

/// Domain suffixes under which nobody can register a public name, so an attacker cannot use them
/// for DNS rebinding.
const PRIVATE_DOMAINS: [&str; 5] = [".localhost", ".local", ".internal", ".home.arpa", ".svc"];

/// Returns whether the request may be a DNS rebinding attack: it comes from a browser over
/// unencrypted HTTP, and its `Host` is a public domain name that is not in `allowed`. The names in
/// `allowed` must be in lower case.
pub(super) fn is_suspected(headers: &HeaderMap, allowed: &[String]) -> bool {
    let is_browser = headers.contains_key(ACCEPT_LANGUAGE)
        || headers.contains_key(ORIGIN)
        || headers
            .get(USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    // Browsers send this header only over HTTPS and to `localhost`, and a page cannot add it.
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
    // The check for a name without dots also covers IPv6 addresses, which browsers write without
    // dots.
    !name.contains('.')
        || name.parse::<Ipv4Addr>().is_ok()
        || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
        || allowed.contains(&name)
}
