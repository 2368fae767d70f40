//! [`KeyRing`], which reads and changes the keys for end-to-end encryption with the Rust client.

use k2v_client::Bucket;

use super::network::raw_request;
use crate::encryption::{self, Change, KeyError};
use crate::engine::{Request, RequestKind};
use crate::options::check_separator;
use crate::{Options, Result};

/// The keys of one user or group, which are stored on the server under a prefix, sealed with a
/// secret that the server never sees. Pass the ring to [`Options::encryption`]. Clones share their
/// keys.
///
/// The `async` methods need a Tokio runtime. They do not retry, but each is safe to call again
/// after an error. The codes of the errors are those of [`KeyError`].
#[derive(Clone)]
pub struct KeyRing {
    bucket: Bucket,
    keys: encryption::KeyRing,
}

impl KeyRing {
    /// Returns a new random recovery code. Whoever loses the code and all devices loses the data.
    pub fn new_secret() -> String {
        encryption::KeyRing::new_secret()
    }

    /// Returns the ring under `prefix` that a recovery code or an invitation opens, without a
    /// request. A local copy takes the keys from its file, so the application can start offline.
    ///
    /// Values are bound to `context`, which is the bucket's name by default.
    pub fn new(bucket: &Bucket, prefix: &str, secret: &str, context: Option<&str>) -> Result<Self> {
        check_separator(prefix)?;
        Ok(Self {
            bucket: bucket.clone(),
            keys: encryption::KeyRing::new(bucket.name(), prefix, secret, context)?,
        })
    }

    /// Returns the recovery code or the invitation that opens the ring.
    pub fn secret(&self) -> String {
        self.keys.secret()
    }

    /// Stores a new ring on the server. Fails with `KeyRingExists` if the prefix has a ring with
    /// another secret.
    pub async fn create(&self) -> Result<()> {
        self.apply(Change::Create).await
    }

    /// Reads the ring from the server. On a new device, this checks the secret.
    pub async fn refresh(&self) -> Result<()> {
        self.apply(Change::Refresh).await
    }

    /// Adds a key for new values. Old values stay readable.
    pub async fn rotate(&self) -> Result<()> {
        self.apply(Change::Rotate).await
    }

    /// Replaces the recovery code with a [new one](Self::new_secret), ends all invitations, and
    /// adds a key. Show and store the new code first, because the change can take effect although
    /// the call fails.
    pub async fn change_secret(&self, new_secret: &str) -> Result<()> {
        self.apply(Change::ChangeSecret(new_secret.into())).await
    }

    /// Returns the secret with which `member` can use the ring. The same name gives the same
    /// secret.
    pub async fn invite(&self, member: &str) -> Result<String> {
        self.apply(Change::Invite(member.into())).await?;
        Ok(self.keys.invitation(member)?)
    }

    /// Ends the invitation of `member`, and adds a key that this member does not get.
    pub async fn remove(&self, member: &str) -> Result<()> {
        self.apply(Change::Remove(member.into())).await
    }

    /// Returns the names of the invited members.
    pub async fn members(&self) -> Result<Vec<String>> {
        self.refresh().await?;
        Ok(self.keys.members()?)
    }

    /// Returns a keyed hash of `text`, to use as a key that hides the text. The call works offline
    /// once a local copy that has synced with this ring is open.
    pub async fn name(&self, text: &str) -> Result<String> {
        if let Err(KeyError::NoKeyRing) = self.keys.name(text) {
            self.refresh().await?;
        }
        Ok(self.keys.name(text)?)
    }

    /// Encrypts a value for one item with the server's newest key, for a write without a local
    /// copy.
    pub async fn seal(
        &self,
        partition_key: &str,
        sort_key: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>> {
        self.refresh().await?;
        Ok(self.keys.seal(partition_key, sort_key, plaintext)?)
    }

    /// Decrypts a value that was read without a local copy.
    pub async fn unseal(
        &self,
        partition_key: &str,
        sort_key: &str,
        value: &[u8],
    ) -> Result<Vec<u8>> {
        let unseal = || self.keys.unseal(partition_key, sort_key, value);
        match unseal() {
            Err(KeyError::UnknownKey) => self.refresh().await?,
            result => return Ok(result?),
        }
        Ok(unseal().map_err(|_| KeyError::Unreadable)?)
    }

    /// Returns this ring with connections of its own, which close when the result and its Tokio
    /// runtime are dropped.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        Self {
            bucket: super::network::with_own_connections(&self.bucket),
            keys: self.keys.clone(),
        }
    }

    async fn apply(&self, change: Change) -> Result<()> {
        let mut update = self.keys.update(change)?;
        while let Some(body) = update.request() {
            // Each request of an update is as safe to repeat as a read.
            let request = raw_request(Request {
                kind: RequestKind::Read,
                method: "POST",
                partition_key: Some(self.keys.partition_key().into()),
                query: vec![("transact", String::new())],
                body: body.into(),
            });
            match self.bucket.send_raw(request).await {
                Ok(response) => update.respond(response.status().as_u16(), response.body())?,
                Err(k2v_client::Error::PreconditionFailed(remote)) => {
                    update.respond(remote.status.as_u16(), &[])?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

impl Options {
    /// Encrypts the local copy's values with `ring` before they leave the device.
    #[must_use]
    pub fn encryption(mut self, ring: &KeyRing) -> Self {
        self.encryption = Some(ring.keys.clone());
        self
    }
}

impl std::fmt::Debug for KeyRing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_tuple("KeyRing")
            .field(&self.keys.partition_key())
            .finish()
    }
}
