//! Reads text files that other programs wrote: byte order marks and other encodings.

use std::fs;
use std::io;
use std::path::Path;

/// The byte order mark of UTF-8, which some editors write at the start of a file.
const MARK: &[u8] = b"\xef\xbb\xbf";

/// Strips a leading byte order mark.
pub(crate) fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(MARK).unwrap_or(bytes)
}

/// If a file has an unsupported encoding, its name and the command that converts it.
pub(crate) fn foreign(start: &[u8]) -> Option<&'static str> {
    match start {
        // UTF-16 is recognised by its byte order mark, or by the zero byte in each ASCII character.
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=127, ..] | [1..=127, 0, ..] => Some(
            "UTF-16, as some shells write it (PowerShell's `>`): `iconv -f UTF-16 -t UTF-8 OLD > NEW` makes a file that can be read",
        ),
        [0x1f, 0x8b, ..] => Some("compressed: `gunzip -c OLD > NEW` makes a file that can be read"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Some("compressed: `unzstd OLD -o NEW` makes a file that can be read")
        }
        [b'P', b'K', 3, 4, ..] => {
            Some("a ZIP archive, such as a workbook: unpack it, or save its sheet as CSV")
        }
        _ => None,
    }
}

/// The text of a file, without a byte order mark.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    text_of(&fs::read(path)?)
}

/// Bytes as text, without a byte order mark.
pub(crate) fn text_of(bytes: &[u8]) -> io::Result<String> {
    if let Some(foreign) = foreign(bytes) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("it is {foreign}"),
        ));
    }
    let text = std::str::from_utf8(without_mark(bytes));
    text.map(str::to_owned)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_stripped_and_other_encodings_are_named() {
        assert_eq!(text_of(b"\xef\xbb\xbfhush").unwrap(), "hush");
        assert_eq!(text_of(b"hush").unwrap(), "hush");
        assert_eq!(text_of(b"").unwrap(), "");
        for utf_16 in [&b"\xff\xfe{\0"[..], b"\xfe\xff\0{", b"{\0\"\0", b"\0{\0\""] {
            assert!(
                text_of(utf_16).unwrap_err().to_string().contains("UTF-16"),
                "{utf_16:?}"
            );
        }
        assert!(
            text_of(b"\x1f\x8b\x08")
                .unwrap_err()
                .to_string()
                .contains("gunzip")
        );
        assert!(
            text_of(b"a\xff")
                .unwrap_err()
                .to_string()
                .contains("not UTF-8")
        );
    }
}
