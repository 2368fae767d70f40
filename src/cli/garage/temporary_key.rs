//! The temporary access key with which an import reads and writes Troupe's buckets. The keys
//! imported from Garage may lack the necessary permissions.
//!
//! The key is created on first use, and its secret is never shown. If the import is killed, the key
//! expires, and the next import deletes it.

use crate::client::{Client, ClientError};
use crate::limits::IMPORT_KEY_LIFE;
use crate::report::note;
use jiff::Timestamp;
use std::convert::Infallible;
use tokio::sync::OnceCell;
use troupe_admin::api;
use troupe_admin::model::{
    ApiBucketKeyPerm, BucketKeyPermChangeRequest, GetKeyInfoResponse, UpdateKeyRequestBody,
};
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
            .get_or_try_init(|| self.troupe.post(api::CreateKey, &[], &settings))
            .await?;
        let grant = BucketKeyPermChangeRequest {
            bucket_id: bucket_id.to_owned(),
            access_key_id: key.access_key_id.clone(),
            permissions: ApiBucketKeyPerm {
                read: true,
                write: true,
                owner: false,
            },
            prefix: None,
            whole_bucket: false,
        };
        self.troupe.post(api::AllowBucketKey, &[], &grant).await?;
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
            .post(api::UpdateKey, &[("id", id)], &self.settings())
            .await
            .map(drop)
    }

    pub(super) async fn delete(self) -> Result<(), ClientError> {
        let Some(id) = self.id() else { return Ok(()) };
        self.troupe.post(api::DeleteKey, &[("id", id)], &()).await
    }

    /// Deletes the temporary keys that earlier imports from the same Garage have left in Troupe.
    pub(super) async fn delete_abandoned(&self) -> Result<(), ClientError> {
        let keys = self.troupe.get(api::ListKeys, &[]).await?;
        for key in keys
            .iter()
            .filter(|key| key.name == self.name && self.id() != Some(&key.id))
        {
            self.troupe
                .post(api::DeleteKey, &[("id", &key.id)], &())
                .await?;
        }
        Ok(())
    }

    fn id(&self) -> Option<&str> {
        self.key.get().map(|key| key.access_key_id.as_str())
    }

    fn settings(&self) -> UpdateKeyRequestBody {
        UpdateKeyRequestBody {
            name: Some(self.name.clone()),
            expiration: Some((Timestamp::now() + IMPORT_KEY_LIFE).to_string()),
            ..Default::default()
        }
    }
}
