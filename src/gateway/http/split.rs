//! Splits the texts of a request's head at an ASCII separator.
//!
//! The methods of `str` search for any character, and confirm each match with a call of `memcmp`. A head has some twenty
//! separators, and each took about 200 instructions that way.

use memchr::{memchr, memrchr};

/// Like [`str::split_once`].
pub(super) fn split_once(text: &str, separator: u8) -> Option<(&str, &str)> {
    around(text, memchr(separator, text.as_bytes())?)
}

/// Like [`str::rsplit_once`].
pub(super) fn rsplit_once(text: &str, separator: u8) -> Option<(&str, &str)> {
    around(text, memrchr(separator, text.as_bytes())?)
}

/// Like [`str::split`].
pub(super) fn split(text: &str, separator: u8) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let Some((piece, after)) = split_once(text, separator) else { return Some(text) };
        rest = Some(after);
        Some(piece)
    })
}

fn around(text: &str, at: usize) -> Option<(&str, &str)> {
    Some((text.get(..at)?, text.get(at + 1..)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn each_function_agrees_with_the_method_of_its_name(text in "[a,é😀]{0,40}") {
            prop_assert_eq!(split_once(&text, b','), text.split_once(','));
            prop_assert_eq!(rsplit_once(&text, b','), text.rsplit_once(','));
            prop_assert_eq!(split(&text, b',').collect::<Vec<_>>(), text.split(',').collect::<Vec<_>>());
        }
    }
}
