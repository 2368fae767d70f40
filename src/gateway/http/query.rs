//! Parses the query string of a K2V request. Each parameter may appear at most once.

use super::sigv4::escapes_are_complete;
use memchr::memchr;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The percent-decoded query parameters of a request. `None` means that a parameter is absent. A
/// parameter without a value (`?name` or `?name=`) is `Some("")`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Query<'a> {
    pub(crate) sort_key: Option<Cow<'a, str>>,
    pub(crate) causality_token: Option<Cow<'a, str>>,
    pub(crate) timeout: Option<Cow<'a, str>>,
    pub(crate) prefix: Option<Cow<'a, str>>,
    pub(crate) start: Option<Cow<'a, str>>,
    pub(crate) end: Option<Cow<'a, str>>,
    pub(crate) limit: Option<Cow<'a, str>>,
    pub(crate) reverse: Option<Cow<'a, str>>,
    pub(crate) receipts: Option<Cow<'a, str>>,
    pub(crate) partitions: Option<Cow<'a, str>>,
    pub(crate) last_event_id: Option<Cow<'a, str>>,
    pub(crate) has_watch: bool,
    pub(crate) ttl: Option<Cow<'a, str>>,
    pub(crate) expires: Option<Cow<'a, str>>,
    pub(crate) has_search: bool,
    pub(crate) has_delete: bool,
    pub(crate) has_poll_range: bool,
    pub(crate) has_take: bool,
    pub(crate) has_transact: bool,
    pub(crate) has_revoke: bool,
    pub(crate) has_pipeline: bool,
    pub(crate) id: Option<Cow<'a, str>>,
    pub(crate) has_tokens: bool,
    pub(crate) stamp: Option<Cow<'a, str>>,
    /// The names of the parameters that K2V does not define.
    others: BTreeSet<Cow<'a, str>>,
}

/// A query string that does not parse.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("a query parameter cannot be read: {0}")]
    Encoding(#[from] PercentError),
    #[error("the query parameter '{name}' is given more than once: send it once")]
    Repeated { name: String },
    /// A keyword has a value, as in `?search=x`.
    #[error("the query keyword '{name}' takes no value: send '?{name}'")]
    KeywordValue { name: &'static str },
}

impl<'a> Query<'a> {
    /// Parses a raw query string, without its leading `?`.
    pub fn parse(raw: &'a str) -> Result<Query<'a>, QueryError> {
        let mut query = Query::default();
        for pair in raw.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode_query(name)?;
            let is_repeated = match name.as_ref() {
                "sort_key" => fill(&mut query.sort_key, value)?,
                "causality_token" => fill(&mut query.causality_token, value)?,
                "timeout" => fill(&mut query.timeout, value)?,
                "prefix" => fill(&mut query.prefix, value)?,
                "start" => fill(&mut query.start, value)?,
                "end" => fill(&mut query.end, value)?,
                "limit" => fill(&mut query.limit, value)?,
                "reverse" => fill(&mut query.reverse, value)?,
                "receipts" => fill(&mut query.receipts, value)?,
                "partitions" => fill(&mut query.partitions, value)?,
                "last_event_id" => fill(&mut query.last_event_id, value)?,
                "watch" => raise(&mut query.has_watch, "watch", value)?,
                "ttl" => fill(&mut query.ttl, value)?,
                "expires" => fill(&mut query.expires, value)?,
                "search" => raise(&mut query.has_search, "search", value)?,
                "delete" => raise(&mut query.has_delete, "delete", value)?,
                "poll_range" => raise(&mut query.has_poll_range, "poll_range", value)?,
                "take" => raise(&mut query.has_take, "take", value)?,
                "transact" => raise(&mut query.has_transact, "transact", value)?,
                "revoke" => raise(&mut query.has_revoke, "revoke", value)?,
                "pipeline" => raise(&mut query.has_pipeline, "pipeline", value)?,
                "id" => fill(&mut query.id, value)?,
                "stamp" => fill(&mut query.stamp, value)?,
                "tokens" => raise(&mut query.has_tokens, "tokens", value)?,
                _ => !query.others.insert(name.clone()),
            };

            if is_repeated {
                return Err(QueryError::Repeated {
                    name: name.into_owned(),
                });
            }
        }
        Ok(query)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let known = [
            ("sort_key", self.sort_key.is_some()),
            ("causality_token", self.causality_token.is_some()),
            ("timeout", self.timeout.is_some()),
            ("prefix", self.prefix.is_some()),
            ("start", self.start.is_some()),
            ("end", self.end.is_some()),
            ("limit", self.limit.is_some()),
            ("reverse", self.reverse.is_some()),
            ("receipts", self.receipts.is_some()),
            ("partitions", self.partitions.is_some()),
            ("last_event_id", self.last_event_id.is_some()),
            ("watch", self.has_watch),
            ("ttl", self.ttl.is_some()),
            ("expires", self.expires.is_some()),
            ("search", self.has_search),
            ("delete", self.has_delete),
            ("poll_range", self.has_poll_range),
            ("take", self.has_take),
            ("transact", self.has_transact),
            ("revoke", self.has_revoke),
            ("pipeline", self.has_pipeline),
            ("id", self.id.is_some()),
            ("tokens", self.has_tokens),
            ("stamp", self.stamp.is_some()),
        ];

        let known = known
            .into_iter()
            .filter_map(|(name, is_given)| is_given.then_some(name));
        known.chain(self.others.iter().map(|name| &**name))
    }
}

fn fill<'a>(slot: &mut Option<Cow<'a, str>>, value: &'a str) -> Result<bool, QueryError> {
    Ok(slot.replace(decode_query(value)?).is_some())
}

fn raise(keyword: &mut bool, name: &'static str, value: &str) -> Result<bool, QueryError> {
    if value.is_empty() {
        Ok(std::mem::replace(keyword, true))
    } else {
        Err(QueryError::KeywordValue { name })
    }
}

/// Invalid percent-encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PercentError {
    #[error("it holds a '%' that is not followed by two hex digits: percent-encode it as %25")]
    Escape,
    #[error("it is not valid UTF-8 once percent-decoded")]
    Utf8,
}

/// Percent-decodes a name or a value of a query string, and turns `+` into a space, as signature
/// verification does.
fn decode_query(text: &str) -> Result<Cow<'_, str>, PercentError> {
    if memchr(b'+', text.as_bytes()).is_none() {
        return decode(text);
    }
    decode(&text.replace('+', " ")).map(|decoded| Cow::Owned(decoded.into_owned()))
}

/// Percent-decodes a path. All other characters, including `+`, are left unchanged.
pub(crate) fn decode(text: &str) -> Result<Cow<'_, str>, PercentError> {
    if memchr(b'%', text.as_bytes()).is_none() {
        return Ok(Cow::Borrowed(text));
    }
    if !escapes_are_complete(text.as_bytes()) {
        return Err(PercentError::Escape);
    }
    percent_decode_str(text)
        .decode_utf8()
        .map_err(|_| PercentError::Utf8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn repeated(name: &str) -> Result<Query<'static>, QueryError> {
        Err(QueryError::Repeated {
            name: name.to_owned(),
        })
    }

    #[test]
    fn parameters_are_decoded_and_unknown_ones_are_ignored() {
        let query = Query::parse("sort_key=a%2Fb+c%2B&&x-id=ReadItem&start=&prefix").unwrap();
        assert_eq!(query.sort_key.as_deref(), Some("a/b c+"));
        assert_eq!(query.start.as_deref(), Some(""));
        assert_eq!(query.prefix.as_deref(), Some(""));
        assert_eq!(query.end, None);
        assert_eq!(Query::parse("").unwrap(), Query::default());
    }

    #[test]
    fn a_keyword_comes_bare_or_with_an_empty_value() {
        assert!(Query::parse("search").unwrap().has_search);
        assert!(Query::parse("search=").unwrap().has_search);
        assert!(Query::parse("%73earch").unwrap().has_search);
        assert!(Query::parse("poll_range=").unwrap().has_poll_range);
        assert_eq!(
            Query::parse("delete=1"),
            Err(QueryError::KeywordValue { name: "delete" })
        );
    }

    #[test]
    fn a_repeated_parameter_is_refused_in_whatever_encoding() {
        assert_eq!(Query::parse("sort_key=a&sort_key=a"), repeated("sort_key"));
        assert_eq!(Query::parse("limit=1&%6cimit=2"), repeated("limit"));
        assert_eq!(Query::parse("search&search="), repeated("search"));
        assert_eq!(Query::parse("unknown=1&unknown=2"), repeated("unknown"));
    }

    proptest! {
        #[test]
        fn no_query_makes_it_panic(raw in "[a-z_=&%0-9é]*") {
            let _ = Query::parse(&raw);
        }
    }

    fn check(text: &str, expected: Result<&str, PercentError>) {
        assert_eq!(
            decode(text).as_deref().map_err(|error| *error),
            expected,
            "{text}"
        );
    }

    #[test]
    fn an_escape_is_two_hex_digits_in_either_case() {
        check("plain+text/..//", Ok("plain+text/..//"));
        check("a%2Fb%2fc%C3%a9", Ok("a/b/cé"));
        check("%00", Ok("\0"));
        check("%2", Err(PercentError::Escape));
        check("100%", Err(PercentError::Escape));
        check("%g0", Err(PercentError::Escape));
        check("%+1", Err(PercentError::Escape));
        check("%ff", Err(PercentError::Utf8));
        check("%ed%a0%80", Err(PercentError::Utf8));
    }

    proptest! {
        #[test]
        fn whatever_was_encoded_comes_back(text in ".*") {
            let encoded: String = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
            prop_assert_eq!(decode(&encoded).unwrap(), text);
        }

        #[test]
        fn no_text_makes_it_panic(text in "[%0-9a-fA-Gé]*") {
            let _ = decode(&text);
        }
    }
}
