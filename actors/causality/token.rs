//! Causality tokens: the context of an item, sealed for that item.

use super::seal::{Binding, SealError, SealPurpose, TokenKey, open};
use super::{Context, Item};
use troupe_base::ids::{PartitionHash, WriterId};
use troupe_base::limits::{TOKEN_BYTES_MAX, TOKEN_WRITERS_MAX};

/// In a token, the pair of this writer id holds the number of expired values that the reader saw.
/// Writer ids are random, so no shard has it.
const EXPIRED: WriterId = WriterId(u64::from_be_bytes(*b"expired!"));

/// What the holder of a causality token has seen of an item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SeenItem {
    /// Covers the values.
    pub context: Context,
    /// How many of them had expired. The context cannot tell, because a value keeps its dot when it
    /// expires.
    expired: u64,
}

impl SeenItem {
    /// Whether the item has a value or a deletion that the holder has not seen, or lacks one that
    /// the holder has seen, as after a restore.
    pub fn has_missed(&self, item: &Item<'_>) -> bool {
        item.token_context() != self.context || expired_in_token(item) > self.expired
    }
}

/// A token with as many writer ids as it may have has no room for the count.
fn expired_in_token(item: &Item<'_>) -> u64 {
    if item.live_writer_count() < TOKEN_WRITERS_MAX {
        item.expired_count() as u64
    } else {
        0
    }
}

/// A causality token that this cluster did not issue for this item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// More bytes than any token has.
    #[error("the causality token is longer than {TOKEN_BYTES_MAX} bytes")]
    TooLong,
    /// Not base64url without padding, or not a whole number of fields.
    #[error("the causality token is malformed: pass it back exactly as it was received")]
    Malformed,
    /// The seal does not match.
    #[error(
        "the causality token was not issued by this cluster for this item: read the item, and pass on the token of that read"
    )]
    Forged,
}

impl From<SealError> for TokenError {
    fn from(error: SealError) -> TokenError {
        match error {
            SealError::TooLong => TokenError::TooLong,
            SealError::Alphabet | SealError::Length => TokenError::Malformed,
            SealError::Mac => TokenError::Forged,
        }
    }
}

impl TokenKey {
    /// The causality token of an item with this context: `mac u64, (writer u64, time u64)*` in
    /// base64url.
    pub fn seal_token(
        &self,
        partition: PartitionHash,
        sort_key: &str,
        context: &Context,
    ) -> String {
        let binding = Binding {
            partition,
            sort_key: Some(sort_key),
        };
        self.seal(SealPurpose::Token, binding, context.pairs())
    }

    /// The causality token for a reader of `item`. Unlike a token of its context alone, it tells a
    /// poll which values had expired.
    pub fn seal_item(&self, partition: PartitionHash, sort_key: &str, item: &Item<'_>) -> String {
        let mut context = item.token_context();
        context.raise(EXPIRED, expired_in_token(item));
        self.seal_token(partition, sort_key, &context)
    }

    /// Verifies an item's causality token, and returns the context for a write.
    ///
    /// # Errors
    /// [`TokenError`] if this cluster did not issue it for this item.
    pub fn open_token(
        &self,
        partition: PartitionHash,
        sort_key: &str,
        token: &str,
    ) -> Result<Context, TokenError> {
        Ok(self.open_seen(partition, sort_key, token)?.context)
    }

    /// Verifies an item's causality token, and returns what a poll compares the item with.
    ///
    /// # Errors
    /// As [`TokenKey::open_token`].
    pub fn open_seen(
        &self,
        partition: PartitionHash,
        sort_key: &str,
        token: &str,
    ) -> Result<SeenItem, TokenError> {
        let binding = Binding {
            partition,
            sort_key: Some(sort_key),
        };
        let mut pairs = open(
            self.keys(SealPurpose::Token),
            SealPurpose::Token,
            binding,
            TOKEN_BYTES_MAX,
            token,
        )?;

        // The count of expired values travels as a pair, but is no part of the context.
        let expired = match pairs.iter().position(|(writer, _)| *writer == EXPIRED) {
            Some(at) => pairs.remove(at).1,
            None => 0,
        };
        Ok(SeenItem {
            context: Context::from_ascending(pairs).ok_or(TokenError::Malformed)?,
            expired,
        })
    }
}
