//! Percent-encodes keys, so that they pass through proxies unchanged.
//!
//! Every byte outside RFC 3986's unreserved set is encoded, including `/`. A partition key is
//! therefore always one path segment, and contains nothing that a proxy would normalize.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const ESCAPED_AGAIN: &AsciiSet = &ESCAPED.remove(b'/');

/// Percent-encodes every byte of `text` except RFC 3986's unreserved characters.
pub(crate) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Percent-encodes `segment` as one path segment. The segments `.` and `..` also get their dots
/// encoded, because proxies remove such *dot segments* from a path.
pub(crate) fn encoded_segment(segment: &str) -> String {
    let escaped = if segment == "." || segment == ".." {
        NON_ALPHANUMERIC
    } else {
        ESCAPED
    };
    utf8_percent_encode(segment, escaped).to_string()
}

/// Percent-encodes an already encoded path a second time, as required for the canonical URI of
/// SigV4. `/` is kept, and `%` becomes `%25`.
pub(crate) fn encode_path_again(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED_AGAIN).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn decode(text: &str) -> String {
        percent_encoding::percent_decode_str(text)
            .decode_utf8()
            .unwrap()
            .into_owned()
    }

    fn check_segment(key: &str, expected: &str) {
        assert_eq!(encoded_segment(key), expected);
    }

    #[test]
    fn awkward_keys_become_one_plain_segment() {
        check_segment("a//b", "a%2F%2Fb");
        check_segment("a/../b", "a%2F..%2Fb");
        check_segment("/x", "%2Fx");
        check_segment("%2F", "%252F");
        check_segment("..", "%2E%2E");
        check_segment(".", "%2E");
        check_segment("...", "...");
        check_segment("\"'\n", "%22%27%0A");
        check_segment("é🦀", "%C3%A9%F0%9F%A6%80");
        check_segment("a b+c", "a%20b%2Bc");
    }

    #[test]
    fn the_canonical_path_is_encoded_a_second_time() {
        assert_eq!(encode_path_again("/b/a%2Fb"), "/b/a%252Fb");
    }

    proptest! {
        #[test]
        fn every_key_survives_a_round_trip(key in any::<String>()) {
            prop_assert_eq!(decode(&encoded_segment(&key)), key);
        }

        #[test]
        fn an_encoded_key_holds_only_unreserved_bytes_and_escapes(key in any::<String>()) {
            let out = encoded(&key);
            prop_assert!(out.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%".contains(&byte)));
        }
    }
}
