//! The canonical request, and which headers a signature must cover.
//!
//! ```text
//! method \n path encoded once more \n canonical query \n name:value \n … \n \n signed names \n payload hash
//! └──────────────────────────── known from the head ────────────────────────────────┘
//! ```

use super::encode::push_path;
use super::error::{MalformedPart, SigV4Error};
use super::head::{Field, Headers};
use super::query::CanonicalQuery;

/// The parts of a canonical request other than the headers.
pub(super) struct CanonicalParts<'a> {
    pub(super) method: &'a str,
    pub(super) raw_path: &'a str,
    pub(super) query: &'a CanonicalQuery,
    pub(super) signed_headers: &'a str,
}

impl CanonicalParts<'_> {
    /// Clears `out` and writes the canonical request to it, except for the final payload hash.
    /// Marks the signed headers in `headers`.
    pub(super) fn write(
        &self,
        headers: &mut Headers<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), SigV4Error> {
        out.clear();
        out.extend_from_slice(self.method.as_bytes());
        out.push(b'\n');
        push_path(out, self.raw_path);
        out.push(b'\n');
        self.query.write(out);
        out.push(b'\n');
        push_headers(out, self.signed_headers, headers)?;
        out.push(b'\n');
        out.extend_from_slice(self.signed_headers.as_bytes());
        out.push(b'\n');
        Ok(())
    }
}

/// Rejects a request whose signature omits an authentication header, because an intermediary could
/// change or add that header without breaking the signature.
///
/// `x-garage-*` headers may be unsigned, because standard signers omit them. A causality token is
/// sealed, so an intermediary can only add a token that it has seen for the same item.
/// `x-amz-content-sha256` may be unsigned too, because its value always ends the canonical request.
///
/// A write must also sign its condition (`If-Match` or `If-None-Match`). Otherwise the holder of a
/// presigned URL or of a captured request could replace values that it has not seen, using
/// `If-Match: *` or the token from a 412 response.
pub(super) fn check_all_signed(headers: &Headers<'_>, is_write: bool) -> Result<(), SigV4Error> {
    let must_be_signed = |name: &str| match name {
        "host" => true,
        "if-match" | "if-none-match" => is_write,
        "x-amz-content-sha256" => false,
        _ => name.starts_with("x-amz-"),
    };
    match headers
        .fields
        .iter()
        .find(|field| !field.is_signed && must_be_signed(field.name))
    {
        Some(field) => Err(SigV4Error::UnsignedHeader {
            name: field.name.to_owned(),
        }),
        None => Ok(()),
    }
}

/// Appends the canonical form of the headers named in `signed`, and marks them as signed. Fails if
/// one of them is missing from the request.
///
/// The names must be in lower case and strictly ascending, so there cannot be more names than
/// headers. The search is therefore bounded by the square of the HTTP parser's header limit.
fn push_headers(
    out: &mut Vec<u8>,
    signed: &str,
    headers: &mut Headers<'_>,
) -> Result<(), SigV4Error> {
    let mut previous = "";
    for name in signed.split(';') {
        if name <= previous || name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Err(MalformedPart::SignedHeaders.into());
        }
        previous = name;

        out.extend_from_slice(name.as_bytes());
        let mut separator = b':';
        for field in headers.fields.iter_mut().filter(|field| field.name == name) {
            out.push(separator);
            push_value(out, field);
            separator = b',';
        }
        let is_absent = separator == b':';
        if is_absent {
            return Err(SigV4Error::AbsentSignedHeader {
                name: name.to_owned(),
            });
        }
        out.push(b'\n');
    }
    Ok(())
}

/// Marks a header as signed and appends its value, with outer spaces trimmed and inner runs of
/// spaces collapsed. Other white space is left unchanged.
fn push_value(out: &mut Vec<u8>, field: &mut Field<'_>) {
    field.is_signed = true;
    let value = trim_spaces(field.value);
    if !has_double_space(value) {
        return out.extend_from_slice(value);
    }
    let mut after_space = false;
    for byte in value {
        let is_space = *byte == b' ';
        if !(is_space && after_space) {
            out.push(*byte);
        }
        after_space = is_space;
    }
}

fn trim_spaces(mut value: &[u8]) -> &[u8] {
    while let [b' ', rest @ ..] | [rest @ .., b' '] = value {
        value = rest;
    }
    value
}

/// Returns whether `value` contains two consecutive spaces. The loop does not stop early, so that
/// the compiler can vectorise it to check 16 pairs at a time.
fn has_double_space(value: &[u8]) -> bool {
    let Some(shifted) = value.get(1..) else {
        return false;
    };
    value
        .iter()
        .zip(shifted)
        .fold(false, |found, (left, right)| {
            found | ((*left == b' ') & (*right == b' '))
        })
}
