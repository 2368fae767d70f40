//! Reads UTF-8 text files. Strips a byte order mark, and recognises other encodings and compressed
//! files so that the error can explain how to convert them.

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};
use std::fmt;
use std::fs;
use std::io;
use std::path::Path;

/// The byte order mark of UTF-8, which some editors write at the start of a file.
const MARK: &[u8] = b"\xef\xbb\xbf";

/// Strips a leading byte order mark.
pub(crate) fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(MARK).unwrap_or(bytes)
}

/// A recognised file format that must be converted before the file can be read as UTF-8 text.
pub(crate) enum Foreign {
    Utf16(&'static Encoding),
    /// A compressed or UTF-32 file. `form` describes the format, and `filter` is a shell command
    /// that converts the file to text.
    Packed {
        form: &'static str,
        filter: &'static str,
    },
    Zip,
}

impl Foreign {
    pub(crate) fn recognise(start: &[u8]) -> Option<Self> {
        let packed = |form, filter| Self::Packed { form, filter };
        Some(match start {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                packed("UTF-32", "iconv -f UTF-32 -t UTF-8")
            }
            // UTF-16 is recognised by its byte order mark, or by the zero byte in a leading ASCII
            // character.
            [0xff, 0xfe, ..] | [1..=127, 0, ..] => Self::Utf16(UTF_16LE),
            [0xfe, 0xff, ..] | [0, 1..=127, ..] => Self::Utf16(UTF_16BE),
            [0x1f, 0x8b, ..] => packed("compressed", "gunzip -c"),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => packed("compressed", "unzstd -c"),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => packed("compressed", "unxz -c"),
            [b'P', b'K', 3, 4, ..] => Self::Zip,
            _ => return None,
        })
    }
}

/// Names the format and explains how to convert the file. The text is written to follow "it is" in
/// an error message.
impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Utf16(encoding) => write!(
                f,
                "UTF-16, as some shells write it (PowerShell's `>`): `iconv -f {} -t UTF-8 OLD > NEW` makes a file that can be read",
                encoding.name()
            ),
            Self::Packed { form, filter } => {
                write!(
                    f,
                    "{form}: `{filter} OLD > NEW` makes a file that can be read"
                )
            }
            Self::Zip => f.write_str(
                "a ZIP archive, such as a workbook: unpack it, or save its sheet as CSV",
            ),
        }
    }
}

/// Reads a UTF-8 file and strips its byte order mark. Fails if the file has another encoding or is
/// compressed.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    text_of(&fs::read(path)?)
}

/// Decodes `bytes` as UTF-8 and strips a byte order mark. If the bytes are in another recognised
/// format, the error explains how to convert them.
pub(crate) fn text_of(bytes: &[u8]) -> io::Result<String> {
    if let Some(foreign) = Foreign::recognise(bytes) {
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
