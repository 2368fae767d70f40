//! The keys for end-to-end encryption.

use std::sync::Arc;

use troupe_local_copy as local;

use crate::bucket::Bucket;
use crate::{Result, in_runtime};

/// Returns a new random recovery code. Whoever loses the code and all devices loses the data.
#[uniffi::export]
fn new_recovery_code() -> String {
    local::KeyRing::new_secret()
}

/// The keys of one user or group, which the server stores sealed with a secret that it never sees.
/// Each call is safe to repeat after an error.
#[derive(uniffi::Object)]
pub(crate) struct KeyRing(pub(crate) local::KeyRing);

#[uniffi::export]
impl KeyRing {
    /// Makes no request. `secret` is a recovery code or an invitation. Values are bound to
    /// `context`, which is the bucket's name by default.
    #[uniffi::constructor(default(context = None))]
    fn new(
        bucket: Arc<Bucket>,
        prefix: String,
        secret: String,
        context: Option<String>,
    ) -> Result<Self> {
        Ok(Self(local::KeyRing::new(
            &bucket.0,
            &prefix,
            &secret,
            context.as_deref(),
        )?))
    }

    /// Stores a new ring on the server. Throws with the code `KeyRingExists` if there is one with
    /// another secret.
    async fn create(&self) -> Result<()> {
        self.run(|ring| async move { ring.create().await }).await
    }

    /// Reads the ring from the server. On a new device, this checks the secret.
    async fn refresh(&self) -> Result<()> {
        self.run(|ring| async move { ring.refresh().await }).await
    }

    /// Adds a key for new values. Old values stay readable.
    async fn rotate(&self) -> Result<()> {
        self.run(|ring| async move { ring.rotate().await }).await
    }

    /// Replaces the recovery code, ends all invitations, and adds a key. Show and store the new
    /// code first, because the change can take effect although the call fails.
    async fn change_secret(&self, new_secret: String) -> Result<()> {
        self.run(|ring| async move { ring.change_secret(&new_secret).await })
            .await
    }

    /// Returns the secret with which a member can use the ring. The same name gives the same
    /// secret.
    async fn invite(&self, member: String) -> Result<String> {
        self.run(|ring| async move { ring.invite(&member).await })
            .await
    }

    /// Ends a member's invitation, and adds a key that this member does not get.
    async fn remove(&self, member: String) -> Result<()> {
        self.run(|ring| async move { ring.remove(&member).await })
            .await
    }

    /// Returns the names of the invited members.
    async fn members(&self) -> Result<Vec<String>> {
        self.run(|ring| async move { ring.members().await }).await
    }

    /// Returns a keyed hash of a text, to use as a key that hides the text.
    async fn name(&self, text: String) -> Result<String> {
        self.run(|ring| async move { ring.name(&text).await }).await
    }
}

impl KeyRing {
    async fn run<T: Send + 'static, Call>(
        &self,
        call: impl FnOnce(local::KeyRing) -> Call,
    ) -> Result<T>
    where
        Call: Future<Output = local::Result<T>> + Send + 'static,
    {
        in_runtime(call(self.0.with_own_connections())).await
    }
}
