//! Compresses an event stream with gzip (RFC 1952), if its client asks for that.
//!
//! Each chunk is compressed on its own and ends with a flush. So no event is delayed, an idle stream
//! keeps no compressor in memory, and the length of a chunk depends only on that chunk, which has
//! the items of one partition. A writer therefore cannot use lengths to test guesses about values in
//! other partitions or in earlier events.

use crate::http::limits::{
    WATCH_COMPRESSED_BYTES, WATCH_COMPRESSION_LEVEL, WATCH_SAMPLE_BYTES, WATCH_SAMPLE_PERCENT_MAX,
};
use actix_http::header::from_comma_delimited;
use actix_web::http::header::{ACCEPT_ENCODING, AcceptEncoding, Encoding, HeaderMap, USER_AGENT};
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use std::io::Write;

/// A header without a name, a time or an operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// The state of one gzip stream.
#[derive(Default)]
pub(super) struct Gzip {
    has_begun: bool,
    checksum: Crc,
    owes_flush: bool,
}

impl Gzip {
    /// Returns a new stream if the request's `headers` prefer gzip to no compression.
    pub(super) fn if_accepted(headers: &HeaderMap) -> Option<Gzip> {
        // Deno's `fetch` always asks for gzip, but holds back the end of a long chunk until more
        // bytes arrive. The chunk from `take_flush` does not help if a proxy joins the two chunks.
        let agent = headers.get(USER_AGENT);
        if agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Deno/")) {
            return None;
        }

        let accepted = AcceptEncoding(from_comma_delimited(headers.get_all(ACCEPT_ENCODING)).ok()?);
        let chosen = accepted.negotiate([Encoding::identity(), Encoding::gzip()].iter())?;
        (chosen == Encoding::gzip()).then(Gzip::default)
    }

    /// Returns the next bytes of the stream, from which a client can decode all of `chunk`.
    pub(super) fn encode(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut out = self.begin_chunk();
        self.checksum.update(chunk);
        self.owes_flush = chunk.len() >= *WATCH_COMPRESSED_BYTES.start();

        if is_worth_compressing(chunk) {
            return deflate(out, chunk);
        }

        // Go's decoder, and so Caddy, passes data on only after an empty block.
        for block in chunk.chunks(u16::MAX.into()).chain([&[][..]]) {
            push_stored_block(&mut out, block, false);
        }
        out
    }

    /// Returns an empty block, once after each long chunk. Sent on its own, the block makes a decoder
    /// continue that has run out of input while it still had output.
    pub(super) fn take_flush(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.owes_flush).then(|| self.encode(&[]))
    }

    /// Returns the last bytes of the stream.
    pub(super) fn finish(mut self) -> Vec<u8> {
        let mut out = self.begin_chunk();
        push_stored_block(&mut out, &[], true);
        out.extend(self.checksum.sum().to_le_bytes());
        out.extend(self.checksum.amount().to_le_bytes());
        out
    }

    fn begin_chunk(&mut self) -> Vec<u8> {
        match std::mem::replace(&mut self.has_begun, true) {
            true => Vec::new(),
            false => HEADER.to_vec(),
        }
    }
}

/// Returns whether `chunk` should be compressed. A long chunk is judged by a sample from its middle.
/// Compressing encrypted or compressed values is very slow, and saves only the quarter that base64
/// has added.
fn is_worth_compressing(chunk: &[u8]) -> bool {
    if !WATCH_COMPRESSED_BYTES.contains(&chunk.len()) {
        return false;
    }
    if chunk.len() < 8 * WATCH_SAMPLE_BYTES {
        return true;
    }

    let sample = &chunk[chunk.len() / 2..][..WATCH_SAMPLE_BYTES];
    100 * deflate(Vec::new(), sample).len() < WATCH_SAMPLE_PERCENT_MAX * sample.len()
}

/// Appends the compressed blocks of `chunk` to `out`, and flushes them.
fn deflate(out: Vec<u8>, chunk: &[u8]) -> Vec<u8> {
    let mut encoder = DeflateEncoder::new(out, Compression::new(WATCH_COMPRESSION_LEVEL));
    let flushed = encoder.write_all(chunk).and_then(|()| encoder.flush());
    flushed.expect("a vector accepts all bytes");
    std::mem::take(encoder.get_mut())
}

/// Appends an uncompressed block (RFC 1951, section 3.2.4) of at most `u16::MAX` bytes.
fn push_stored_block(out: &mut Vec<u8>, block: &[u8], is_last: bool) {
    let length = u16::try_from(block.len()).expect("the caller has split its chunk");
    out.push(is_last.into());
    out.extend(length.to_le_bytes());
    out.extend((!length).to_le_bytes());
    out.extend_from_slice(block);
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::header::HeaderValue;
    use base64::prelude::*;
    use flate2::write::GzDecoder;

    #[test]
    fn a_client_can_decode_each_chunk_at_once_and_the_checksum_at_the_end() {
        let (least, most) = WATCH_COMPRESSED_BYTES.into_inner();
        let mut gzip = Gzip::default();
        let mut decoder = GzDecoder::new(Vec::new());
        for length in [least, 1, least - 1, 0, most, most + 1, 70_000] {
            let letter = |_| rand::random_range(b'a'..=b'z');
            let chunk: Vec<u8> = (0..length).map(letter).collect();
            let encoded = gzip.encode(&chunk);
            let is_compressed = encoded.len() < length;
            assert_eq!(is_compressed, WATCH_COMPRESSED_BYTES.contains(&length));

            decoder.write_all(&encoded).unwrap();
            decoder.flush().unwrap();
            assert!(std::mem::take(decoder.get_mut()) == chunk, "{length}");
            let flush = gzip.take_flush().unwrap_or_default();
            assert_eq!(flush.is_empty(), length < least);
            decoder.write_all(&flush).unwrap();
        }
        decoder.write_all(&gzip.finish()).unwrap();
        assert!(decoder.finish().unwrap().is_empty());
    }

    #[test]
    fn a_long_chunk_of_incompressible_values_is_sent_uncompressed() {
        let value: Vec<u8> = (0..100_000).map(|_| rand::random()).collect();
        let chunk = BASE64_STANDARD.encode(value).into_bytes();
        assert!(Gzip::default().encode(&chunk).len() > chunk.len());
    }

    #[test]
    fn a_chunk_is_not_shorter_because_an_earlier_chunk_had_the_same_bytes() {
        let secret: Vec<u8> = (0..4096).map(|_| rand::random_range(b'a'..=b'z')).collect();
        let mut gzip = Gzip::default();
        let [first, second] = [(); 2].map(|()| gzip.encode(&secret));
        assert_eq!(first[HEADER.len()..], second);
    }

    #[test]
    fn a_stream_is_compressed_only_if_its_client_asks() {
        assert!(Gzip::if_accepted(&HeaderMap::new()).is_none());
        for (value, asks) in [
            ("gzip", true),
            ("br, zstd, deflate, gzip", true),
            ("", false),
            ("identity", false),
            ("br", false),
            ("gzip;q=0", false),
            ("gzip;q=0.5, identity", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(value));
            assert_eq!(Gzip::if_accepted(&headers).is_some(), asks, "{value}");
        }
    }
}
