//! Converts a stream to UTF-8.

use encoding_rs::{DecoderResult, Encoding};
use std::io::{self, BufRead, Cursor, Read};

/// The maximum number of UTF-8 bytes that one decoding step produces.
const CHUNK_BYTES: usize = 8 * 1024;

/// The byte that the decoder emits in place of input that is invalid in the source encoding.
///
/// This byte is also invalid in UTF-8, so exactly the record that contains it is rejected. The
/// usual replacement character U+FFFD would be stored as if it were valid text.
const MALFORMED: u8 = 0xff;

pub(super) struct Decoder<R> {
    source: R,
    /// The decoder for the source encoding. `None` once the whole source has been decoded.
    decoder: Option<encoding_rs::Decoder>,
    decoded: Cursor<Vec<u8>>,
}

impl<R: BufRead> Decoder<R> {
    /// Creates a reader that converts `source` from `encoding` to UTF-8. The caller must already
    /// have removed any byte order mark.
    pub(super) fn new(source: R, encoding: &'static Encoding) -> Self {
        Self {
            source,
            decoder: Some(encoding.new_decoder_without_bom_handling()),
            decoded: Cursor::default(),
        }
    }
}

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.source.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut text = vec![0; CHUNK_BYTES];
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut text, is_last);
            self.source.consume(read);
            text.truncate(written);

            match result {
                DecoderResult::Malformed(..) => text.push(MALFORMED),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            self.decoded = Cursor::new(text);
        }
        self.decoded.read(buffer)
    }
}
