//! Cross-origin requests: what a bucket's CORS rules let browsers do, by the semantics of S3.

use super::error::ApiError;
use super::words::LAST_EVENT_ID;
use actix_web::HttpResponse;
use actix_web::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    HeaderMap, HeaderName, HeaderValue, VARY,
};
use troupe_control::CorsRule;

/// The response headers that are exposed to browser scripts whatever the CORS rule lists. A script
/// needs them to replace a value, see its expiry, know whether and when to retry a write, correct
/// the time in its idempotency keys, and report a request id to an operator.
const ALWAYS_EXPOSED: [&str; 9] = [
    "x-garage-causality-token",
    "etag",
    "x-troupe-etag",
    "x-troupe-expires",
    "x-troupe-applied",
    "x-troupe-stamp",
    "date",
    "retry-after",
    "x-amz-request-id",
];

/// Builds the response to a CORS preflight request from the first of the bucket's `rules` that
/// allows the origin, method and headers. Fails if no rule does.
pub(crate) fn preflight(rules: &[CorsRule], request: &HeaderMap) -> Result<HttpResponse, ApiError> {
    let required = |name| {
        let rule = "must be sent with a preflight request";
        text(request, &HeaderName::from_static(name)).ok_or(ApiError::Header { name, rule })
    };
    let origin = required("origin")?;
    let method = required("access-control-request-method")?;
    let asked_headers = text(request, &ACCESS_CONTROL_REQUEST_HEADERS).unwrap_or_default();
    let names = asked_headers
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty());

    let rule = rules
        .iter()
        .find(|rule| {
            allows(rule, origin, method) && names.clone().all(|name| allows_header(rule, name))
        })
        .ok_or(ApiError::CorsForbidden)?;

    let mut response = HttpResponse::Ok().finish();
    let headers = response.headers_mut();
    push_common(headers, rule, origin);
    let methods = rule
        .allowed_methods
        .iter()
        .map(|allowed| if allowed == "*" { method } else { allowed });
    push(
        headers,
        ACCESS_CONTROL_ALLOW_METHODS,
        &methods.collect::<Vec<_>>().join(", "),
    );
    if !asked_headers.is_empty() {
        push(headers, ACCESS_CONTROL_ALLOW_HEADERS, asked_headers);
    }
    if let Some(seconds) = rule.max_age_seconds {
        push(headers, ACCESS_CONTROL_MAX_AGE, &seconds.to_string());
    }

    headers.append(
        VARY,
        HeaderValue::from_static("Access-Control-Request-Headers"),
    );
    headers.append(
        VARY,
        HeaderValue::from_static("Access-Control-Request-Method"),
    );
    Ok(response)
}

/// Adds the CORS headers that let a browser pass the response to a script, if one of the `rules`
/// allows `origin` and `method`.
pub(crate) fn decorate(rules: &[CorsRule], origin: &str, method: &str, response: &mut HeaderMap) {
    if let Some(rule) = rules.iter().find(|rule| allows(rule, origin, method)) {
        push_common(response, rule, origin);
    }
}

/// Sets `Access-Control-Allow-Origin: *`, so that scripts from any origin can read the response.
pub(crate) fn open_to_all(response: &mut HeaderMap) {
    push(response, ACCESS_CONTROL_ALLOW_ORIGIN, "*");
}

fn push_common(headers: &mut HeaderMap, rule: &CorsRule, origin: &str) {
    let is_for_all = rule.allowed_origins.iter().any(|allowed| allowed == "*");
    push(
        headers,
        ACCESS_CONTROL_ALLOW_ORIGIN,
        if is_for_all { "*" } else { origin },
    );
    let named = || rule.expose_headers.iter().map(String::as_str);
    let is_missing = |always: &&str| !named().any(|name| name.eq_ignore_ascii_case(always));
    let exposed: Vec<&str> = named()
        .chain(ALWAYS_EXPOSED.into_iter().filter(is_missing))
        .collect();
    push(headers, ACCESS_CONTROL_EXPOSE_HEADERS, &exposed.join(", "));
    headers.append(VARY, HeaderValue::from_static("Origin"));
}

fn allows(rule: &CorsRule, origin: &str, method: &str) -> bool {
    rule.allowed_origins
        .iter()
        .any(|pattern| matches_pattern(pattern, origin))
        && rule
            .allowed_methods
            .iter()
            .any(|allowed| allowed == "*" || allowed == method)
}

fn allows_header(rule: &CorsRule, name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    // These headers are always allowed: an `EventSource` adds `Last-Event-ID` by itself when it
    // reconnects, and tracing libraries add `traceparent` and `tracestate`.
    [LAST_EVENT_ID.as_str(), "traceparent", "tracestate"].contains(&name.as_str())
        || rule
            .allowed_headers
            .iter()
            .any(|pattern| matches_pattern(&pattern.to_ascii_lowercase(), &name))
}

/// Whether `text` matches a pattern with at most one `*` wildcard.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((before, after)) => text
            .strip_prefix(before)
            .is_some_and(|rest| rest.ends_with(after)),
    }
}

/// A header's value; `None` if it is absent or not visible ASCII.
fn text<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

/// Sets the header `name` to `value`. An invalid value would be skipped, but callers pass only
/// visible ASCII from the bucket's CORS rules or from a request header.
fn push(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::header::{ACCESS_CONTROL_REQUEST_METHOD, ORIGIN};

    fn rule(origins: &[&str], methods: &[&str], headers: &[&str]) -> CorsRule {
        let owned = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
        CorsRule {
            allowed_origins: owned(origins),
            allowed_methods: owned(methods),
            allowed_headers: owned(headers),
            expose_headers: owned(&["X-Garage-Causality-Token"]),
            max_age_seconds: Some(60),
            ..CorsRule::default()
        }
    }

    fn request(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.clone(), HeaderValue::from_str(value).unwrap()))
            .collect()
    }

    #[test]
    fn a_preflight_is_answered_by_the_first_rule_that_allows_all_of_it() {
        let rules = [
            rule(&["https://app.example"], &["GET"], &["*"]),
            rule(
                &["https://*.example"],
                &["PUT", "SEARCH"],
                &["x-amz-*", "Authorization"],
            ),
        ];
        let asked = request(&[
            (ORIGIN, "https://app.example"),
            (ACCESS_CONTROL_REQUEST_METHOD, "SEARCH"),
            (ACCESS_CONTROL_REQUEST_HEADERS, "authorization, X-Amz-Date"),
        ]);
        let response = preflight(&rules, &asked).unwrap();
        let header = |name| text(response.headers(), &name);
        assert_eq!(
            header(ACCESS_CONTROL_ALLOW_ORIGIN),
            Some("https://app.example")
        );
        assert_eq!(header(ACCESS_CONTROL_ALLOW_METHODS), Some("PUT, SEARCH"));
        assert_eq!(
            header(ACCESS_CONTROL_ALLOW_HEADERS),
            Some("authorization, X-Amz-Date")
        );
        assert_eq!(
            header(ACCESS_CONTROL_EXPOSE_HEADERS),
            Some(
                "X-Garage-Causality-Token, etag, x-troupe-etag, x-troupe-expires, x-troupe-applied, x-troupe-stamp, date, retry-after, \
                 x-amz-request-id"
            )
        );
        assert_eq!(header(ACCESS_CONTROL_MAX_AGE), Some("60"));
    }

    #[test]
    fn what_no_rule_allows_is_forbidden() {
        let rules = [rule(&["https://app.example"], &["GET"], &["x-one"])];
        let check = |origin, method, headers| {
            let asked = request(&[
                (ORIGIN, origin),
                (ACCESS_CONTROL_REQUEST_METHOD, method),
                (ACCESS_CONTROL_REQUEST_HEADERS, headers),
            ]);
            preflight(&rules, &asked).is_ok()
        };
        assert!(check("https://app.example", "GET", ""));
        assert!(check(
            "https://app.example",
            "GET",
            "X-One, traceparent, tracestate"
        ));
        assert!(!check("https://app.example", "GET", "x-one, x-two"));
        assert!(!check("https://app.example", "PUT", ""));
        assert!(!check("https://other.example", "GET", ""));
        assert!(matches!(
            preflight(&rules, &request(&[])),
            Err(ApiError::Header { name: "origin", .. })
        ));
    }

    #[test]
    fn a_star_stands_for_anything_but_does_not_let_the_ends_overlap() {
        assert!(matches_pattern("*", "https://x"));
        assert!(matches_pattern("https://*.example", "https://a.b.example"));
        assert!(!matches_pattern("https://*.example", "https://example"));
        assert!(!matches_pattern("ab*ba", "aba"));
        assert!(matches_pattern("null", "null"));
    }

    #[test]
    fn an_answer_is_only_decorated_for_origins_that_a_rule_names() {
        let rules = [rule(&["*"], &["GET"], &[])];
        let mut headers = HeaderMap::new();
        decorate(&rules, "https://x", "PUT", &mut headers);
        assert!(headers.is_empty());
        decorate(&rules, "https://x", "GET", &mut headers);
        assert_eq!(text(&headers, &ACCESS_CONTROL_ALLOW_ORIGIN), Some("*"));
        assert_eq!(text(&headers, &VARY), Some("Origin"));
    }
}
