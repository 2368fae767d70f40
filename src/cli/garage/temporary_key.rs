//! The temporary access key with which an import reads and writes Troupe's buckets. The keys
//! imported from Garage may lack the necessary permissions.
//!
//! The key is created on first use, and its secret is never shown. If the import is killed, the key
//! expires, and the next import deletes it.

use crate::client::{Client, ClientError};
use crate::limits::IMPORT_KEY_LIFE;
use crate::report::note;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::convert::Infallible;
use tokio::sync::OnceCell;
use troupe_admin::model::{GetKeyInfoResponse, ListKeysResponseItem};
use troupe_garage::IMPORT_KEY_NAME;

pub(super) struct TemporaryKey<'a> {
    troupe: &'a Client,
    name: String,
    key: OnceCell<GetKeyInfoResponse>,
}

impl<'a> TemporaryKey<'a> {
    pub(super) fn new(troupe: &'a Client, garage_url: &str) -> Self {
        TemporaryKey {
            troupe,
            name: format!("{IMPORT_KEY_NAME} {garage_url:.80}"),
            key: OnceCell::new(),
        }
    }

    /// Grants the temporary key read and write access to the bucket, and creates the key first if
    /// needed. Returns the key's id and secret.
    pub(super) async fn allow(&self, bucket_id: &str) -> Result<(&str, &str), ClientError> {
        let settings = self.settings();
        let key = self
            .key
            .get_or_try_init(|| self.troupe.post("CreateKey", &[], &settings))
            .await?;
        let permissions = json!({ "read": true, "write": true });
        let grant = json!({ "bucketId": bucket_id, "accessKeyId": key.access_key_id, "permissions": permissions });
        self.troupe
            .post::<Value>("AllowBucketKey", &[], &grant)
            .await?;
        Ok((
            &key.access_key_id,
            key.secret_access_key.as_deref().unwrap_or_default(),
        ))
    }

    pub(super) async fn keep_alive(&self) -> Infallible {
        loop {
            tokio::time::sleep(IMPORT_KEY_LIFE / 6).await;
            if let Err(error) = self.renew().await {
                note!(
                    "The import's key in Troupe was not renewed, and the renewal will be retried: \
                     {error}"
                );
            }
        }
    }

    pub(super) async fn renew(&self) -> Result<(), ClientError> {
        let Some(id) = self.id() else { return Ok(()) };
        self.troupe
            .post::<Value>("UpdateKey", &[("id", id)], &self.settings())
            .await
            .map(drop)
    }

    pub(super) async fn delete(self) -> Result<(), ClientError> {
        let Some(id) = self.id() else { return Ok(()) };
        self.troupe
            .post("DeleteKey", &[("id", id)], &json!({}))
            .await
    }

    /// Deletes the temporary keys that earlier imports from the same Garage have left in Troupe.
    pub(super) async fn delete_abandoned(&self) -> Result<(), ClientError> {
        let keys: Vec<ListKeysResponseItem> = self.troupe.get("ListKeys", &[]).await?;
        for key in keys
            .iter()
            .filter(|key| key.name == self.name && self.id() != Some(&key.id))
        {
            self.troupe
                .post::<()>("DeleteKey", &[("id", &key.id)], &json!({}))
                .await?;
        }
        Ok(())
    }

    fn id(&self) -> Option<&str> {
        self.key.get().map(|key| key.access_key_id.as_str())
    }

    fn settings(&self) -> Value {
        json!({ "name": self.name, "expiration": (Timestamp::now() + IMPORT_KEY_LIFE).to_string() })
    }
}
