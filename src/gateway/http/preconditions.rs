//! Conditional request headers (RFC 9110, section 13). Each is either honoured or rejected, because
//! ignoring it is unsafe: a client that sent `If-None-Match: *` takes a 204 as proof that it has
//! created the item.

use super::error::ApiError;
use crate::call::{Access, Call};
use actix_web::http::header::{
    CONTENT_ENCODING, CONTENT_RANGE, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH,
    IF_UNMODIFIED_SINCE,
};
use troupe_causality::ETag;
use troupe_shard::Condition;

/// Rejects standard HTTP headers that no call supports and that are unsafe to ignore:
/// `If-Unmodified-Since`, a `Content-Encoding` other than `identity`, and `Content-Range` on a
/// write. `If-Modified-Since` and `Range` are ignored, because a full response to a read is also
/// correct.
pub(super) fn check(call: Call, headers: &HeaderMap) -> Result<(), ApiError> {
    static ALL: [HeaderName; 2] = [IF_UNMODIFIED_SINCE, CONTENT_RANGE];
    let refused = match call.access() {
        Access::Write => &ALL[..],
        Access::Read => &ALL[..1],
    };
    if let Some(name) = refused.iter().find(|name| headers.contains_key(*name)) {
        return Err(ApiError::Condition { name: name.clone() });
    }
    let is_plain = |value: &str| value.is_empty() || value.eq_ignore_ascii_case("identity");
    let are_plain = headers
        .get_all(CONTENT_ENCODING)
        .all(|encoding| encoding.to_str().is_ok_and(is_plain));
    if are_plain {
        Ok(())
    } else {
        Err(ApiError::ContentEncoding)
    }
}

/// The `If-Match` and `If-None-Match` of a request for one item. Each is a list of alternatives, in
/// which `*` is [`Condition::Exists`].
#[derive(Debug, Default)]
pub(super) struct Preconditions {
    if_match: Option<Vec<Condition>>,
    if_none_match: Option<Vec<Condition>>,
}

/// The result of evaluating `If-Match` and `If-None-Match` for a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadDecision {
    /// The preconditions are met, so the normal response is sent.
    Respond,
    /// `If-None-Match` matches the item, so the response is 304.
    NotModified,
    /// `If-Match` does not match the item, so the response is 412.
    Failed,
}

impl Preconditions {
    pub(super) fn of(headers: &HeaderMap) -> Result<Preconditions, ApiError> {
        let parse = |header, name, accepts_weak| {
            let mut lines = headers
                .get_all(header)
                .map(HeaderValue::as_bytes)
                .peekable();
            if lines.peek().is_none() {
                return Ok(None);
            }
            let rule = "must be * or ETags as they were received, with their double quotes";
            parse_tags(lines, accepts_weak)
                .map(Some)
                .ok_or(ApiError::Header { name, rule })
        };
        Ok(Preconditions {
            if_match: parse(IF_MATCH, "if-match", false)?,
            if_none_match: parse(IF_NONE_MATCH, "if-none-match", true)?,
        })
    }

    /// Converts the headers into the condition of a write, or `None` if there is no conditional
    /// header. Fails unless the condition is a single `If-Match` value or `If-None-Match: *`.
    pub(super) fn into_condition(self) -> Result<Option<Condition>, ApiError> {
        let refused = |name, rule| Err(ApiError::Header { name, rule });
        match (self.if_match.as_deref(), self.if_none_match.as_deref()) {
            (None, None) => Ok(None),
            (Some(&[condition]), None) => Ok(Some(condition)),
            (Some(_), None) => refused("if-match", "of a write must be * or a single ETag"),
            (None, Some([Condition::Exists])) => Ok(Some(Condition::Absent)),
            (None, Some(_)) => refused("if-none-match", "of a write must be *"),
            (Some(_), Some(_)) => refused(
                "if-match",
                "cannot be combined with 'if-none-match' on a write",
            ),
        }
    }

    /// Evaluates the conditional headers for a read of an item with `etag`, in the order of RFC
    /// 9110, section 13.2.2.
    pub(super) fn judge_read(&self, etag: ETag) -> ReadDecision {
        let any_holds =
            |conditions: &Vec<Condition>| conditions.iter().any(|condition| condition.holds(etag));
        if !self.if_match.as_ref().is_none_or(any_holds) {
            ReadDecision::Failed
        } else if self.if_none_match.as_ref().is_some_and(any_holds) {
            ReadDecision::NotModified
        } else {
            ReadDecision::Respond
        }
    }
}

/// Parses the `if` field of a batch item: `absent`, `exists`, or an entity tag with or without its
/// quotes.
pub(super) fn parse_condition(text: &str) -> Result<Condition, ApiError> {
    match text {
        "absent" => Ok(Condition::Absent),
        "exists" => Ok(Condition::Exists),
        _ => match split_tag(text.as_bytes(), false) {
            Some((etag, [])) => Ok(Condition::Matches(etag)),
            Some(_) | None => ETag::from_digits(text)
                .map(Condition::Matches)
                .map_err(|_| ApiError::IfField),
        },
    }
}

/// Parses the values of an `If-Match` or `If-None-Match` header. Returns `None` unless they are a
/// single `*` or a list of at least one entity tag.
fn parse_tags<'h>(
    lines: impl Iterator<Item = &'h [u8]>,
    accepts_weak: bool,
) -> Option<Vec<Condition>> {
    let mut tags = Vec::new();
    let mut stars = 0;
    for line in lines {
        let mut rest = line.trim_ascii();
        if rest == b"*" {
            stars += 1;
            continue;
        }

        while !rest.is_empty() {
            // A list may have empty elements.
            if !rest.starts_with(b",") {
                let (etag, after) = split_tag(rest, accepts_weak)?;
                tags.push(Condition::Matches(etag));
                rest = after.trim_ascii_start();
            }
            if !rest.is_empty() {
                rest = rest.strip_prefix(b",")?.trim_ascii_start();
            }
        }
    }

    match (stars, tags.is_empty()) {
        (1, true) => Some(vec![Condition::Exists]),
        (0, false) => Some(tags),
        _ => None,
    }
}

/// Parses the entity tag at the start of `text`, and returns it with the remaining bytes. Unless
/// `accepts_weak` is set, a weak tag is returned as a tag that matches nothing.
fn split_tag(text: &[u8], accepts_weak: bool) -> Option<(ETag, &[u8])> {
    let weak = text.strip_prefix(b"W/");
    let opaque = weak.unwrap_or(text).strip_prefix(b"\"")?;
    let end = memchr::memchr(b'"', opaque)?;
    let etag = std::str::from_utf8(&opaque[..end])
        .ok()
        .and_then(|digits| ETag::from_digits(digits).ok());
    let etag = etag.filter(|_| accepts_weak || weak.is_none());
    Some((etag.unwrap_or(ETag::UNMATCHED), &opaque[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ONE: &str = r#""0000000000000001""#;

    fn headers(lines: &[(HeaderName, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(name.clone(), HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    #[test]
    fn a_header_that_would_not_be_honoured_is_refused() {
        let refuses = |call, name, value| check(call, &headers(&[(name, value)])).is_err();
        assert!(refuses(Call::InsertItem, IF_UNMODIFIED_SINCE, "x"));
        assert!(refuses(Call::InsertItem, CONTENT_RANGE, "x"));
        assert!(refuses(Call::ReadItem, IF_UNMODIFIED_SINCE, "x"));
        assert!(refuses(Call::InsertItem, CONTENT_ENCODING, "gzip"));
        assert!(!refuses(Call::InsertItem, CONTENT_ENCODING, "identity"));
    }

    #[test]
    fn a_write_has_one_condition_or_is_refused() {
        let of = |lines: &[_]| {
            Preconditions::of(&headers(lines))
                .and_then(Preconditions::into_condition)
                .ok()
        };
        assert_eq!(of(&[]), Some(None));
        assert_eq!(of(&[(IF_NONE_MATCH, "*")]), Some(Some(Condition::Absent)));
        assert_eq!(of(&[(IF_MATCH, "*")]), Some(Some(Condition::Exists)));
        assert_eq!(
            of(&[(IF_MATCH, ONE)]),
            Some(Some(Condition::Matches(ETag(1))))
        );
        for never in [r#"W/"0000000000000001""#, r#""a,b""#, r#""""#] {
            assert_eq!(
                of(&[(IF_MATCH, never)]),
                Some(Some(Condition::Matches(ETag::UNMATCHED))),
                "{never}"
            );
        }
        for malformed in [
            "",
            ",",
            "0000000000000001",
            r#""open"#,
            r#""a" "b""#,
            r#""a", "b""#,
            r#"*, "a""#,
        ] {
            assert_eq!(of(&[(IF_MATCH, malformed)]), None, "{malformed}");
        }
        assert_eq!(of(&[(IF_MATCH, ONE), (IF_MATCH, ONE)]), None);
        assert_eq!(of(&[(IF_NONE_MATCH, ONE)]), None);
        assert_eq!(of(&[(IF_MATCH, "*"), (IF_NONE_MATCH, "*")]), None);
    }

    #[test]
    fn a_read_honours_lists_weak_tags_and_both_headers() {
        let judge =
            |lines: &[_], etag| Preconditions::of(&headers(lines)).unwrap().judge_read(etag);
        let weak = r#""x" ,, W/"0000000000000001","#;
        assert_eq!(
            judge(&[(IF_NONE_MATCH, weak)], ETag(1)),
            ReadDecision::NotModified
        );
        assert_eq!(
            judge(&[(IF_NONE_MATCH, weak)], ETag(2)),
            ReadDecision::Respond
        );
        assert_eq!(judge(&[(IF_MATCH, weak)], ETag(1)), ReadDecision::Failed);
        assert_eq!(
            judge(&[(IF_MATCH, weak), (IF_MATCH, ONE)], ETag(1)),
            ReadDecision::Respond
        );
        assert_eq!(
            judge(&[(IF_MATCH, ONE), (IF_NONE_MATCH, "*")], ETag(1)),
            ReadDecision::NotModified
        );
        assert_eq!(
            judge(&[(IF_MATCH, ONE), (IF_NONE_MATCH, "*")], ETag(2)),
            ReadDecision::Failed
        );
        assert_eq!(
            judge(&[(IF_NONE_MATCH, "*")], ETag::ABSENT),
            ReadDecision::Respond
        );
    }

    #[test]
    fn a_batch_item_takes_a_tag_with_or_without_quotes_but_no_misspelt_word() {
        for text in [ONE, "0000000000000001"] {
            assert_eq!(
                parse_condition(text).ok(),
                Some(Condition::Matches(ETag(1)))
            );
        }
        assert!(parse_condition("absnet").is_err() && parse_condition("").is_err());
    }

    proptest! {
        #[test]
        fn no_header_makes_it_panic(line in r#"[W/", *0é]{0,12}"#) {
            let _ = (parse_tags([line.as_bytes()].into_iter(), true), parse_condition(&line));
        }
    }
}
