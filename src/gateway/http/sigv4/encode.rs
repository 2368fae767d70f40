//! Percent encoding as AWS Signature Version 4 defines it: everything but `A-Z a-z 0-9 - . _ ~`
//! becomes `%XX`, in upper case.

use super::error::SigV4Error;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use std::borrow::Cow;

pub(crate) const ESCAPED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_QUERY.remove(b'/');

/// Appends the raw path, encoded once more: `%2F` on the wire becomes `%252F`. No segment is
/// removed, so `a//b` and `a/../b` remain distinct keys.
pub(super) fn push_path(out: &mut Vec<u8>, raw_path: &str) {
    push_encoded(out, raw_path.as_bytes(), ESCAPED_IN_PATH);
}

/// Appends one name or value of the raw query string, after decoding and re-encoding it, so that
/// all encodings of the same text have one canonical form. A `+` is decoded as a space, as in HTML
/// form data.
pub(super) fn push_query_part(out: &mut Vec<u8>, raw: &[u8]) -> Result<(), SigV4Error> {
    if memchr::memchr2(b'%', b'+', raw).is_none() {
        push_encoded(out, raw, ESCAPED_IN_QUERY);
        return Ok(());
    }
    if !escapes_are_complete(raw) {
        return Err(SigV4Error::InvalidQueryEscape);
    }
    let spaced: Vec<u8> = raw
        .iter()
        .map(|&byte| if byte == b'+' { b' ' } else { byte })
        .collect();
    let decoded: Cow<'_, [u8]> = percent_decode(&spaced).into();
    push_encoded(out, &decoded, ESCAPED_IN_QUERY);
    Ok(())
}

fn push_encoded(out: &mut Vec<u8>, bytes: &[u8], escaped: &'static AsciiSet) {
    for part in percent_encode(bytes, escaped) {
        out.extend_from_slice(part.as_bytes());
    }
}

/// Percent-decodes a name or value of the canonical query. Returns `None` if the result is not
/// UTF-8.
pub(super) fn decode_canonical(encoded: &[u8]) -> Option<String> {
    percent_decode(encoded)
        .decode_utf8()
        .ok()
        .map(Cow::into_owned)
}

/// Returns whether every `%` is followed by two hex digits. If a stray `%` were accepted, two
/// different strings would decode to the same text.
pub(crate) fn escapes_are_complete(text: &[u8]) -> bool {
    memchr::memchr_iter(b'%', text).all(|at| {
        text.get(at + 1..at + 3)
            .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    })
}

/// Decodes exactly 64 hex digits, or returns `None`. The `hex` crate is slower, because it branches
/// on each digit, and the CPU cannot predict those branches for a hash.
pub(super) fn hex_32(digits: &[u8]) -> Option<[u8; 32]> {
    let digits: &[u8; 64] = digits.try_into().ok()?;
    let value = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
    let are_digits = digits
        .iter()
        .fold(true, |all, digit| all & digit.is_ascii_hexdigit());
    are_digits
        .then(|| std::array::from_fn(|at| value(digits[2 * at]) << 4 | value(digits[2 * at + 1])))
}

/// Appends 32 bytes as lower-case hex. Unlike the table lookup in the `hex` crate, this code can be
/// vectorised.
pub(super) fn push_hex(out: &mut Vec<u8>, bytes: &[u8; 32]) {
    let digit = |value: u8| value + if value < 10 { b'0' } else { b'a' - 10 };
    let mut text = [[0; 2]; 32];
    for (digits, byte) in text.iter_mut().zip(bytes) {
        *digits = [digit(byte >> 4), digit(byte & 0xf)];
    }
    out.extend_from_slice(text.as_flattened());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_keeps_its_slashes_and_escapes_its_escapes() {
        let mut out = Vec::new();
        push_path(&mut out, "/b/a%2Fb//../\u{e9}");
        assert_eq!(String::from_utf8(out).unwrap(), "/b/a%252Fb//../%C3%A9");
    }

    #[test]
    fn thirty_two_bytes_are_sixty_four_digits_exactly() {
        let bytes: [u8; 32] = std::array::from_fn(|n| n as u8 * 8 + 7);
        let mut text = Vec::new();
        push_hex(&mut text, &bytes);
        assert_eq!(text, hex::encode(bytes).as_bytes());
        assert_eq!(hex_32(&text), Some(bytes));
        assert_eq!(hex_32(&text.to_ascii_uppercase()), Some(bytes));
        assert_eq!(hex_32(&text[1..]), None);
        assert_eq!(hex_32(b""), None);
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| [(byte, 0), (byte, 63)]) {
            let mut text = text.clone();
            text[at] = byte;
            assert_eq!(hex_32(&text).map(Vec::from), hex::decode(&text).ok());
        }
    }
}
