//! Recognises images and encrypted values by their first bytes.

/// An image format that browsers display without running any script. SVG is left out, because it
/// can contain scripts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ImageFormat {
    pub(super) name: &'static str,
    pub(super) media_type: &'static str,
}

impl ImageFormat {
    pub(super) fn of(bytes: &[u8]) -> Option<ImageFormat> {
        let (name, media_type) = match bytes {
            [0x89, b'P', b'N', b'G', b'\r', b'\n', 0x1a, b'\n', ..] => ("PNG image", "image/png"),
            [0xff, 0xd8, 0xff, ..] => ("JPEG image", "image/jpeg"),
            [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => ("GIF image", "image/gif"),
            [
                b'R',
                b'I',
                b'F',
                b'F',
                _,
                _,
                _,
                _,
                b'W',
                b'E',
                b'B',
                b'P',
                ..,
            ] => ("WebP image", "image/webp"),
            [
                _,
                _,
                _,
                _,
                b'f',
                b't',
                b'y',
                b'p',
                b'a',
                b'v',
                b'i',
                b'f',
                ..,
            ] => ("AVIF image", "image/avif"),
            _ => return None,
        };
        Some(ImageFormat { name, media_type })
    }
}

/// The first byte of a value that a local copy has encrypted. It never occurs in UTF-8.
const ENCRYPTION_MARK: u8 = 0xf5;

/// The number of bytes that encryption adds to a value.
const ENCRYPTION_OVERHEAD_BYTES: usize = 37;

/// Returns whether a value has the form that `client/encryption.md` describes. An application's own
/// binary format can have that form by chance, so the result is good only for a label.
pub(super) fn looks_encrypted(bytes: &[u8]) -> bool {
    bytes.len() >= ENCRYPTION_OVERHEAD_BYTES && bytes[0] == ENCRYPTION_MARK
}
