//! Decompresses responses. A node compresses only event streams, but a request that accepts gzip may
//! also get its error compressed by a proxy.

use std::io::{self, Read, Write};
use std::mem;

use bytes::{Buf, Bytes};
use flate2::{read, write};
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, HeaderValue};

pub(crate) const GZIP: HeaderValue = HeaderValue::from_static("gzip");

/// Decompresses a stream in steps of about 64 KiB, because its bytes may grow a thousandfold.
pub(crate) struct GzipStream {
    decoder: write::GzDecoder<Vec<u8>>,
    input: Bytes,
}

impl GzipStream {
    pub(crate) fn new() -> Self {
        Self {
            decoder: write::GzDecoder::new(Vec::new()),
            input: Bytes::new(),
        }
    }

    /// Supplies the next compressed bytes. Call this only after [`pop`](Self::pop) has returned
    /// `None`.
    pub(crate) fn push(&mut self, input: Bytes) {
        debug_assert!(self.input.is_empty());
        self.input = input;
    }

    /// Returns the next decompressed bytes, or `None` once all that the input contains is returned.
    pub(crate) fn pop(&mut self) -> io::Result<Option<Bytes>> {
        while !self.input.is_empty() {
            // One `write` fills at most the decoder's own buffer, and `flush` adds at most its
            // window.
            let used = self.decoder.write(&self.input)?;
            self.input.advance(used);
            self.decoder.flush()?;

            let output = mem::take(self.decoder.get_mut());
            if !output.is_empty() {
                return Ok(Some(output.into()));
            }
            if used == 0 {
                return Err(io::Error::other("bytes follow the end of the gzip stream"));
            }
        }
        Ok(None)
    }
}

pub(crate) fn is_compressed(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_ENCODING) == Some(&GZIP)
}

/// Returns at most the first `bytes_max` decompressed bytes of a whole body.
pub(crate) fn decompress(body: &[u8], bytes_max: usize) -> io::Result<Bytes> {
    let mut whole = Vec::new();
    read::GzDecoder::new(body)
        .take(bytes_max as u64)
        .read_to_end(&mut whole)?;
    Ok(whole.into())
}

#[cfg(test)]
mod tests {
    use flate2::Compression;

    use super::*;

    #[test]
    fn each_flushed_part_is_decoded_at_once_and_in_bounded_steps() {
        for piece_bytes in [1, 7, usize::MAX] {
            let mut encoder = write::GzEncoder::new(Vec::new(), Compression::default());
            let mut stream = GzipStream::new();
            for length in [1, 32 << 10, (32 << 10) + 1, 3 << 20] {
                encoder.write_all(&vec![b'x'; length]).unwrap();
                encoder.flush().unwrap();

                let mut decoded = 0;
                for piece in mem::take(encoder.get_mut()).chunks(piece_bytes) {
                    stream.push(Bytes::copy_from_slice(piece));
                    while let Some(step) = stream.pop().unwrap() {
                        assert!(step.len() <= 128 << 10, "{}", step.len());
                        decoded += step.len();
                    }
                }
                assert_eq!(decoded, length);
            }

            stream.push(encoder.finish().unwrap().into());
            assert_eq!(stream.pop().unwrap(), None);
            stream.push("more".into());
            stream.pop().unwrap_err();
        }
    }
}
