//! The address of a bucket, and its credentials.

use std::sync::Arc;

use k2v_client::{ClientBuilder, CredentialsError};

use crate::{CopyError, Result};

/// The region that a client tries first. If the server has another region, the client adopts it.
const DEFAULT_REGION: &str = "garage";

/// An access key, or the temporary credentials that the application's backend has issued.
#[derive(uniffi::Record)]
pub(crate) struct Credentials {
    access_key_id: String,
    secret_access_key: String,
    #[uniffi(default = None)]
    session_token: Option<String>,
}

/// Fetches credentials before the first request, and again when they have expired or are rejected.
#[uniffi::export(with_foreign)]
#[async_trait::async_trait]
pub(crate) trait CredentialsSource: Send + Sync {
    /// Throw the error `Denied` if the user is signed out. Any other error counts as an outage.
    async fn fetch(&self) -> Result<Credentials>;
}

/// A bucket on a Troupe cluster.
#[derive(uniffi::Object)]
pub(crate) struct Bucket(pub(crate) k2v_client::Bucket);

#[uniffi::export]
impl Bucket {
    /// Makes no request. `endpoints` has one URL, or several with commas between them.
    ///
    /// Trusts the authorities in `root_certificates_pem` if it is given, and otherwise the
    /// system's, or Mozilla's if the system's cannot be read.
    #[uniffi::constructor]
    fn with_source(
        name: String,
        endpoints: String,
        root_certificates_pem: Option<String>,
        source: Arc<dyn CredentialsSource>,
    ) -> Result<Self> {
        let provider = move || fetch(Arc::clone(&source));
        let mut builder =
            ClientBuilder::with_credentials(DEFAULT_REGION, endpoints, provider).auto_region();
        if let Some(pem) = root_certificates_pem {
            builder = builder.root_certificates_pem(pem);
        }
        let client = builder.build().map_err(troupe_local_copy::Error::from)?;
        Ok(Self(client.bucket(name)))
    }
}

async fn fetch(
    source: Arc<dyn CredentialsSource>,
) -> Result<k2v_client::Credentials, CredentialsError> {
    let fetched = source.fetch().await.map_err(|error| match error {
        CopyError::Denied { .. } => CredentialsError::denied(error),
        error => error.into(),
    })?;
    let mut credentials =
        k2v_client::Credentials::new(fetched.access_key_id, fetched.secret_access_key);
    credentials.session_token = fetched.session_token;
    Ok(credentials)
}
