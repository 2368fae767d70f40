//! Causality tokens: the context of an item, sealed for that item.

use super::seal::{Binding, SealError, TokenKey};
use super::{Context, Item};
use troupe_base::ids::{PartitionHash, WriterId};
use troupe_base::limits::{TOKEN_BYTES_MAX, TOKEN_WRITERS_MAX};

/// A reserved writer id whose pair in a causality token contains the number of expired values that
/// the reader saw. Real writer ids are random, so they do not collide with it.
const EXPIRED: WriterId = WriterId(u64::from_be_bytes(*b"expired!"));

/// A decoded causality token: what the client that holds the token has seen of an item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SeenItem {
    /// The context that covers the values which the client has seen.
    pub context: Context,
    /// The number of values that had already expired when the client read the item. The context
    /// cannot show this, because a value keeps its dot when it expires.
    expired: u64,
}

impl SeenItem {
    /// Returns whether `item` has changed since the token was issued: it has a value, deletion or
    /// expiry that the client has not seen, or it lacks a value that the client has seen, as after
    /// a restore.
    pub fn has_missed(&self, item: &Item<'_>) -> bool {
        item.token_context() != self.context || expired_in_token(item) > self.expired
    }
}

/// Returns the number of expired values to record in the causality token of `item`. Returns 0 if
/// the token already has the maximum number of writer ids, because there is then no room for the
/// count.
fn expired_in_token(item: &Item<'_>) -> u64 {
    if item.live_writer_count() < TOKEN_WRITERS_MAX {
        item.expired_count() as u64
    } else {
        0
    }
}

/// The reason why a causality token from a client is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is longer than any token that the cluster issues.
    #[error("the causality token is longer than {TOKEN_BYTES_MAX} bytes")]
    TooLong,
    /// The token is not unpadded base64url, or does not decode to a whole number of fields.
    #[error("the causality token is malformed: pass it back exactly as it was received")]
    Malformed,
    /// The MAC does not match: this cluster did not issue the token for this item.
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
    /// Returns a causality token for `context` that is valid only for the given item. The format is
    /// `mac u64, (writer u64, time u64)*` in base64url.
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
        self.seal_token_pairs(binding, context.pairs())
    }

    /// Returns the causality token that a read of `item` gives to the client. Besides the item's
    /// context, the token records how many values had expired, so that a later poll can detect
    /// further expiries.
    pub fn seal_item(&self, partition: PartitionHash, sort_key: &str, item: &Item<'_>) -> String {
        let mut context = item.token_context();
        context.raise(EXPIRED, expired_in_token(item));
        self.seal_token(partition, sort_key, &context)
    }

    /// Verifies an item's causality token, and returns the context for a write.
    ///
    /// # Errors
    /// [`TokenError`] if this cluster did not issue the token for this item.
    pub fn open_token(
        &self,
        partition: PartitionHash,
        sort_key: &str,
        token: &str,
    ) -> Result<Context, TokenError> {
        Ok(self.open_seen(partition, sort_key, token)?.context)
    }

    /// Verifies an item's causality token, and returns what the client has seen of the item. A poll
    /// compares the result with the current item.
    ///
    /// # Errors
    /// The same as for [`TokenKey::open_token`].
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
        let mut pairs = self.open_token_pairs(binding, TOKEN_BYTES_MAX, token)?;

        // The number of expired values is encoded as a pair, but is not part of the context.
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
