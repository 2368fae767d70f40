//! A store for `tower-sessions`.

use crate::bucket::Bucket;
use crate::error::Error;
use crate::json::to_json;
use crate::partition::Partition;
use async_trait::async_trait;
use sha2::{Digest, Sha256};
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{self, Error as StoreError, SessionStore};

/// The sort key of a session's only item.
const DATA: &str = "data";

/// A session store for `tower-sessions` that keeps sessions in a bucket, where they expire
/// automatically. Requires the feature `tower-sessions`.
///
/// Each session has its own partition, whose key is `sessions/` followed by the SHA-256 hash of the
/// session id. Sessions are therefore spread over the cluster, and neither logs nor backups contain
/// a session cookie. Saving a session that was deleted or has expired does nothing, so a slow
/// request cannot undo a logout.
#[derive(Clone, Debug)]
pub struct TroupeStore {
    bucket: Bucket,
}

impl TroupeStore {
    /// Creates a session store in `bucket`. No request is sent.
    #[must_use]
    pub fn new(bucket: Bucket) -> Self {
        Self { bucket }
    }

    fn partition(&self, id: &Id) -> Partition {
        self.bucket.partition(format!(
            "sessions/{}",
            hex::encode(Sha256::digest(id.to_string()))
        ))
    }

    /// Stores a session with its expiry time. Writes nothing and returns `false` if `is_new` is set
    /// and the session already exists, or if `is_new` is not set and the session no longer exists.
    async fn write(&self, record: &Record, is_new: bool) -> session_store::Result<bool> {
        let value = to_json(&(&record.data, record.expiry_date));
        let value = value.map_err(|error| StoreError::Encode(error.to_string()))?;
        let partition = self.partition(&record.id);
        let write = partition
            .set(DATA, value)
            .expires_at(record.expiry_date.into());
        let write = if is_new {
            write.if_absent()
        } else {
            write.if_exists()
        };
        Ok(write.unless_refused().await?.is_some())
    }
}

#[async_trait]
impl SessionStore for TroupeStore {
    async fn create(&self, record: &mut Record) -> session_store::Result<()> {
        while !self.write(record, true).await? {
            record.id = Id::default();
        }
        Ok(())
    }

    async fn save(&self, record: &Record) -> session_store::Result<()> {
        self.write(record, false).await.map(drop)
    }

    async fn load(&self, id: &Id) -> session_store::Result<Option<Record>> {
        let stored = self.partition(id).get(DATA).await?.json()?;
        Ok(stored.map(|(data, expiry_date)| Record {
            id: *id,
            data,
            expiry_date,
        }))
    }

    async fn delete(&self, id: &Id) -> session_store::Result<()> {
        self.partition(id).delete(DATA).await?;
        Ok(())
    }
}

impl From<Error> for StoreError {
    fn from(error: Error) -> Self {
        match error {
            Error::Json(cause) => Self::Decode(cause.to_string()),
            error => Self::Backend(error.to_string()),
        }
    }
}
