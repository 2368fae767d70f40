//! Converts a stream to UTF-8.

use encoding_rs::{DecoderResult, Encoding};
use std::io::{self, BufRead, Cursor, Read};

/// How much is converted at a time.
const CHUNK_BYTES: usize = 8 * 1024;

/// Stands for bytes that are invalid in their encoding. It is invalid in UTF-8 too, so exactly the
/// record that holds it is refused. The usual U+FFFD would be stored as if it were text.
const MALFORMED: u8 = 0xff;

pub(super) struct Decoder<R> {
    source: R,
    /// `None` after the end of the source.
    decoder: Option<encoding_rs::Decoder>,
    decoded: Cursor<Vec<u8>>,
}

impl<R: BufRead> Decoder<R> {
    /// The source must not begin with a byte order mark.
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
