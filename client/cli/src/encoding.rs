//! Converts the bytes of a user's file to text.

use encoding_rs::{DecoderResult, Encoding, UTF_8};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

/// The maximum number of UTF-8 bytes that one decoding step produces.
const CHUNK_BYTES: usize = 8 * 1024;

/// The byte that the decoder emits in place of input that is invalid in the source encoding.
///
/// This byte is also invalid in UTF-8, so exactly the record that contains it is rejected. The
/// usual replacement character U+FFFD would be stored as if it were valid text.
const MALFORMED: u8 = 0xff;

/// A reader that converts its source to UTF-8.
pub(crate) struct Decoder<R> {
    source: BufReader<R>,
    decoder: encoding_rs::Decoder,
    is_at_end: bool,
    decoded: Cursor<Vec<u8>>,
}

impl<R: Read> Decoder<R> {
    /// Creates a reader of `source`, which is in `encoding` unless it begins with a byte order mark.
    pub(crate) fn new(source: R, encoding: &'static Encoding) -> Self {
        Self {
            source: BufReader::new(source),
            decoder: encoding.new_decoder(),
            is_at_end: false,
            decoded: Cursor::default(),
        }
    }

    /// Returns the encoding in use, which a byte order mark may change during the first read.
    pub(crate) fn encoding(&self) -> &'static Encoding {
        self.decoder.encoding()
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty() && !self.is_at_end {
            let bytes = self.source.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut text = vec![0; CHUNK_BYTES];
            let decoder = &mut self.decoder;
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut text, is_last);
            self.source.consume(read);
            text.truncate(written);

            match result {
                DecoderResult::Malformed(..) => text.push(MALFORMED),
                DecoderResult::InputEmpty => self.is_at_end = is_last,
                DecoderResult::OutputFull => {}
            }
            self.decoded = Cursor::new(text);
        }
        self.decoded.read(buffer)
    }
}

/// Reads the file at `path` as [`text_of`] does.
pub(crate) fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    text_of(File::open(path)?, bytes_max)
}

/// Reads `source` as UTF-8, or as UTF-16 if it begins with that byte order mark. Fails if it has
/// invalid bytes, or if the text is longer than `bytes_max`.
pub(crate) fn text_of(source: impl Read, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut text = Decoder::new(source, UTF_8).take(bytes_max + 1);
    if text.read_to_end(&mut bytes)? as u64 > bytes_max {
        let why = format!("it is longer than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    String::from_utf8(bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in [
            &b"\xc3\xb6k"[..],
            b"\xef\xbb\xbf\xc3\xb6k",
            b"\xff\xfe\xf6\0k\0",
            b"\xfe\xff\0\xf6\0k",
        ] {
            assert_eq!(text_of(bytes, 3).unwrap(), "ök");
        }
    }

    #[test]
    fn invalid_bytes_and_an_endless_file_are_errors() {
        for bytes in [&b"a\xff"[..], b"a\xc3", b"\xff\xfe\0\xd8", b"\xff\xfea"] {
            let error = text_of(bytes, 10).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{bytes:?}");
        }
        let error = text_of(io::repeat(b'a'), 10).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
