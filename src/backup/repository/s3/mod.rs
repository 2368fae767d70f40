//! Sends requests to an S3 object store over a link that may be slow and unreliable.
//!
//! No request has a fixed time limit. A request times out when the store has been silent for
//! `STORE_SILENCE`, and is then sent again. `object_store` retries server errors and refused
//! connections itself, but its window for retries begins with the first attempt, so it has closed
//! by the time that a request times out.

mod causes;
mod settings;

pub(crate) use causes::advice;
pub(crate) use settings::S3Settings;

use crate::limits::{
    OBJECT_BYTES_MAX, REQUEST_TIMEOUT, STORE_ATTEMPTS_MAX, STORE_SILENCE,
    UPLOAD_BYTES_PER_SECOND_MIN,
};
use object_store::path::Path;
use object_store::{GetOptions, ListResult, ObjectStore, ObjectStoreExt, PutPayload};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The objects under one prefix of an S3 bucket. All requests are safe to repeat.
pub(crate) struct S3Store {
    /// The client for all requests except uploads. It detects silence itself.
    client: Arc<dyn ObjectStore>,
    uploader: Arc<dyn ObjectStore>,
    /// Each running upload holds a clone, so the reference count shows how many share the link.
    uploads: Arc<()>,
}

impl S3Store {
    pub(crate) fn new(client: Arc<dyn ObjectStore>, uploader: Arc<dyn ObjectStore>) -> S3Store {
        S3Store {
            client,
            uploader,
            uploads: Arc::new(()),
        }
    }

    /// Writes the object `name`, and returns the id of the new version if the store names one.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<Option<String>> {
        let path = Path::from(name);
        let payload = PutPayload::from(bytes);
        let _running = Arc::clone(&self.uploads);
        repeat(async || {
            tokio::select! {
                biased;
                put = self.uploader.put(&path, payload.clone()) => Ok(put?.version),
                () = self.upload_overdue(payload.content_length()) => Err(timed_out("the upload", name)),
            }
        })
        .await
    }

    /// Reads the object `name`. Returns no bytes if the object exceeds `OBJECT_BYTES_MAX`.
    pub(super) async fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        repeat(async || {
            let object = self.client.get(&name.into()).await?;
            if object.meta.size > OBJECT_BYTES_MAX {
                return Ok(Vec::new());
            }
            Ok(object.bytes().await?.into())
        })
        .await
    }

    pub(super) async fn look_up(&self, name: &str) -> io::Result<()> {
        repeat(async || Ok(self.client.head(&name.into()).await.map(drop)?)).await
    }

    /// Deletes the object `name`. Gives up after `REQUEST_TIMEOUT`, so that no deletion is sent
    /// after the lease of a prune has expired.
    pub(super) async fn delete(&self, name: &str) -> io::Result<()> {
        let deletion = repeat(async || Ok(self.client.delete(&name.into()).await?));
        timeout(REQUEST_TIMEOUT, deletion)
            .await
            .map_err(|_| timed_out("the deletion", name))?
    }

    pub(super) async fn list(&self, name: &str) -> io::Result<ListResult> {
        repeat(async || Ok(self.client.list_with_delimiter(Some(&name.into())).await?)).await
    }

    /// Returns whether the S3 bucket keeps the old versions of deleted objects. Finds out by
    /// writing and deleting the empty object `name`.
    pub(super) async fn is_versioned(&self, name: &str) -> io::Result<bool> {
        let version = self.put(name, Vec::new()).await?;
        self.delete(name).await?;
        if version.as_ref().is_none_or(|version| version == "null") {
            return Ok(false);
        }

        // Some stores name a version although they keep none, so look for it.
        repeat(async || {
            let options = GetOptions {
                version: version.clone(),
                head: true,
                ..GetOptions::default()
            };
            match self.client.get_opts(&name.into(), options).await {
                Err(object_store::Error::NotFound { .. }) => Ok(false),
                // Reading an old version needs a permission of its own.
                Ok(_) | Err(object_store::Error::PermissionDenied { .. }) => Ok(true),
                Err(error) => Err(error.into()),
            }
        })
        .await
    }

    /// Waits until an upload of `bytes` should have been answered `STORE_SILENCE` ago.
    ///
    /// The buffers of the socket hide how far an upload has got. So this assumes the slowest
    /// supported link, which all running uploads share equally.
    async fn upload_overdue(&self, mut bytes: usize) {
        while bytes > 0 {
            sleep(Duration::from_secs(1)).await;
            let uploads = Arc::strong_count(&self.uploads) - 1;
            bytes = bytes.saturating_sub(UPLOAD_BYTES_PER_SECOND_MIN.div_ceil(uploads));
        }
        sleep(STORE_SILENCE).await;
    }
}

/// Sends `request` again after a timeout or a broken connection, up to `STORE_ATTEMPTS_MAX` times
/// in all.
async fn repeat<T>(request: impl AsyncFn() -> io::Result<T>) -> io::Result<T> {
    let mut attempts = 1;
    loop {
        match request().await {
            Err(error) if attempts < STORE_ATTEMPTS_MAX && causes::is_interruption(&error) => {
                attempts += 1;
            }
            // Change the error's kind, so that a missing bucket is not mistaken for a missing object.
            Err(error) if causes::has_code(&error, "NoSuchBucket") => {
                return Err(io::Error::other(error));
            }
            result => return result,
        }
    }
}

fn timed_out(request: &str, name: &str) -> io::Error {
    io::Error::new(
        ErrorKind::TimedOut,
        format!("{request} of {name} timed out"),
    )
}
