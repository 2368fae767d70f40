//! Functions that write JSON directly into a response buffer.
//!
//! Strings are escaped only where JSON requires it (non-ASCII characters and `/` are not escaped),
//! so that clients can borrow them from the response without copying. Each escape uses its shortest
//! form, so a string that is echoed from a request is never longer in the response.

use base64::Engine;
use std::io::Write;

/// Appends `text` as a JSON string.
pub(crate) fn push_string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    let mut rest = text.as_bytes();
    while let Some(at) = rest.iter().position(|byte| needs_escape(*byte)) {
        out.extend_from_slice(&rest[..at]);
        push_escape(out, rest[at]);
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}

/// Returns the length in bytes of `text` encoded as a JSON string, including the quotes.
pub(crate) fn string_bytes(text: &str) -> usize {
    if !text.bytes().any(needs_escape) {
        return text.len() + 2;
    }
    let mut out = Vec::new();
    push_string(&mut out, text);
    out.len()
}

/// Appends a JSON string, or `null`.
pub(crate) fn push_optional(out: &mut Vec<u8>, text: Option<&str>) {
    match text {
        Some(text) => push_string(out, text),
        None => out.extend_from_slice(b"null"),
    }
}

/// Appends `bytes` as a JSON string in base64, with padding.
pub(crate) fn push_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = BASE64.encode_slice(bytes, &mut out[start..]);
    debug_assert!(
        written.is_ok_and(|written| start + written == out.len()),
        "the room was counted exactly"
    );
    out.push(b'"');
}

pub(crate) fn push_number(out: &mut Vec<u8>, number: u64) {
    // Writing into a vector cannot fail.
    let _ = write!(out, "{number}");
}

/// Appends a number, or `null`.
pub(crate) fn push_optional_number(out: &mut Vec<u8>, number: Option<u64>) {
    match number {
        Some(number) => push_number(out, number),
        None => out.extend_from_slice(b"null"),
    }
}

/// Appends `true` or `false`.
pub(crate) fn push_bool(out: &mut Vec<u8>, truth: bool) {
    out.extend_from_slice(if truth { b"true" } else { b"false" });
}

/// Appends a JSON array, calling `push` to append each element.
pub(crate) fn push_list<T>(
    out: &mut Vec<u8>,
    elements: impl IntoIterator<Item = T>,
    push: impl Fn(&mut Vec<u8>, T),
) {
    out.push(b'[');
    for (at, element) in elements.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        push(out, element);
    }
    out.push(b']');
}

fn needs_escape(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

fn push_escape(out: &mut Vec<u8>, byte: u8) {
    let short = match byte {
        b'"' | b'\\' => byte,
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        0x08 => b'b',
        0x0c => b'f',
        _ => {
            let _ = write!(out, "\\u{byte:04x}");
            return;
        }
    };
    out.extend_from_slice(&[b'\\', short]);
}

/// The base64 engine for values in JSON. It uses SIMD if the CPU supports it.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub(crate) static BASE64: std::sync::LazyLock<base64::engine::Simd> =
    std::sync::LazyLock::new(|| {
        base64::engine::Simd::standard(base64::engine::general_purpose::PAD)
    });

/// The scalar base64 engine, for CPUs on which the `base64` crate has no SIMD support.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(crate) use base64::engine::general_purpose::STANDARD as BASE64;

#[cfg(test)]
mod tests {
    use super::*;
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;

    fn check(text: &str, expected: &str) {
        let mut out = Vec::new();
        push_string(&mut out, text);
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn only_what_must_be_escaped_is() {
        check("", r#""""#);
        check("a/b é 漢 \u{7f}", "\"a/b é 漢 \u{7f}\"");
        check("\"\\\n\r\t\0\u{1f}", r#""\"\\\n\r\t\u0000\u001f""#);
    }

    #[test]
    fn values_are_standard_base64_with_padding() {
        let mut out = Vec::new();
        push_base64(&mut out, b"\xff\xfe\xfd\xfc");
        assert_eq!(out, br#""//79/A==""#);
    }

    proptest! {
        #[test]
        fn any_text_survives_a_json_parser(text in any::<String>()) {
            let mut out = Vec::new();
            push_string(&mut out, &text);
            prop_assert_eq!(serde_json::from_slice::<String>(&out).unwrap(), text);
        }

        #[test]
        fn no_text_is_longer_than_its_shortest_json(text in "[\\x00-\\x7fé]{0,200}") {
            prop_assert_eq!(string_bytes(&text), serde_json::to_string(&text).unwrap().len());
        }

        #[test]
        // Vector instructions begin at 128 bytes.
        fn any_bytes_survive_base64(bytes in prop::collection::vec(any::<u8>(), 0..1000)) {
            let mut out = Vec::new();
            push_base64(&mut out, &bytes);
            let text: String = serde_json::from_slice(&out).unwrap();
            prop_assert_eq!(&BASE64.decode(&text).unwrap(), &bytes);
            prop_assert_eq!(STANDARD.decode(text).unwrap(), bytes);
        }
    }
}
