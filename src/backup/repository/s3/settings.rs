//! Reads and checks the `AWS_…` variables, and builds the clients for an S3 object store.

use super::S3Store;
use crate::error::BackupError;
use crate::limits::{CA_BUNDLE_BYTES_MAX, RETRY_BACKOFF, STORE_SILENCE, STORE_TIMEOUT};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::prefix::PrefixStore;
use object_store::{
    BackoffConfig, Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig,
};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The sources of credentials, each with all the variables that it needs, in the order in which
/// `object_store` tries them. It skips an incomplete source, and would finally query a cloud's
/// instance metadata service even if nobody has asked for that.
const CREDENTIAL_SOURCES: [&[&str]; 5] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &[
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ],
    &["AWS_METADATA_ENDPOINT"],
];

/// The checked settings for an S3 object store.
pub(crate) struct S3Settings {
    builder: AmazonS3Builder,
    is_plaintext: bool,
    /// The certificates of `AWS_CA_BUNDLE`, which are trusted in addition to the system's.
    authorities: Vec<Certificate>,
}

/// Adds the options that no variable of `object_store` can set to those that the variables have set.
#[derive(Debug)]
struct Connector {
    authorities: Vec<Certificate>,
    read_timeout: Option<Duration>,
}

impl S3Settings {
    pub(crate) fn from_env() -> Result<S3Settings, BackupError> {
        let bundle = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty());
        S3Settings::new(
            AmazonS3Builder::from_env(),
            bundle.map(PathBuf::from).as_deref(),
        )
    }

    /// Checks the endpoint and the credentials in `builder`, and reads the certificates in the file
    /// `bundle`. Sends no request.
    pub(crate) fn new(
        builder: AmazonS3Builder,
        bundle: Option<&Path>,
    ) -> Result<S3Settings, BackupError> {
        let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint]
            .iter()
            .find_map(|key| builder.get_config_value(key));
        let is_plaintext = endpoint
            .as_ref()
            .is_some_and(|url| url.starts_with("http://"));
        let is_malformed = endpoint.is_some_and(|url| {
            let is_http = is_plaintext || url.starts_with("https://");
            !is_http || url.contains('@') || url.parse::<http::Uri>().is_err()
        });
        if is_malformed {
            return Err(BackupError::Endpoint);
        }
        check_credentials(&builder)?;

        let authorities = bundle.map(read_bundle).transpose()?.unwrap_or_default();
        Ok(S3Settings {
            builder,
            is_plaintext,
            authorities,
        })
    }

    /// Builds the clients for the objects under `prefix` in `bucket`. Sends no request.
    pub(crate) fn connect(
        &self,
        bucket: &str,
        prefix: &object_store::path::Path,
    ) -> object_store::Result<S3Store> {
        troupe_transport::crypto::install_provider();

        let client = |read_timeout| {
            let backoff = BackoffConfig {
                max_backoff: 4 * RETRY_BACKOFF,
                ..BackoffConfig::default()
            };
            let store = self
                .builder
                .clone()
                .with_bucket_name(bucket)
                .with_allow_http(self.is_plaintext)
                // Not every S3 object store supports bulk deletion.
                .with_disable_bulk_delete(true)
                // A minimal container has no CA certificates, and plaintext HTTP needs none.
                .with_config(
                    AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates),
                    self.is_plaintext.to_string(),
                )
                .with_http_connector(Connector {
                    authorities: self.authorities.clone(),
                    read_timeout,
                })
                .with_retry(RetryConfig {
                    backoff,
                    max_retries: usize::MAX,
                    retry_timeout: STORE_TIMEOUT,
                })
                .build()?;
            let store: Arc<dyn ObjectStore> = Arc::new(PrefixStore::new(store, prefix.clone()));
            Ok::<_, object_store::Error>(store)
        };
        // A read timeout also runs while a request's body is being sent, so uploads have none.
        Ok(S3Store::new(client(Some(STORE_SILENCE))?, client(None)?))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut options = options
            .clone()
            .with_timeout_disabled()
            .with_connect_timeout(STORE_SILENCE);
        if let Some(timeout) = self.read_timeout {
            options = options.with_read_timeout(timeout);
        }
        for authority in &self.authorities {
            options = options.with_root_certificate(authority.clone());
        }
        ReqwestConnector::default().connect(&options)
    }
}

/// Checks that `builder` has a complete source of credentials.
fn check_credentials(builder: &AmazonS3Builder) -> Result<(), BackupError> {
    let value = |variable: &str| builder.get_config_value(&variable.to_lowercase().parse().ok()?);
    let mut refusal = None;
    for source in CREDENTIAL_SOURCES {
        let Some(lacking) = source
            .iter()
            .find(|it| value(it).is_none_or(|text| text.is_empty()))
        else {
            return Ok(());
        };
        let set: Vec<_> = source.iter().filter(|it| value(it).is_some()).collect();
        // `object_store` would use a source whose variables are set but empty.
        if set.len() == source.len() {
            return Err(BackupError::IncompleteCredentials(lacking));
        }
        if !set.is_empty() {
            refusal.get_or_insert(BackupError::IncompleteCredentials(lacking));
        }
    }
    Err(refusal.unwrap_or(BackupError::NoCredentials))
}

fn read_bundle(path: &Path) -> Result<Vec<Certificate>, BackupError> {
    let unusable = |reason: String| BackupError::CaBundle {
        path: path.to_owned(),
        reason,
    };
    let mut pem = Vec::new();
    File::open(path)
        .and_then(|file| file.take(CA_BUNDLE_BYTES_MAX + 1).read_to_end(&mut pem))
        .map_err(|error| unusable(error.to_string()))?;
    if pem.len() as u64 > CA_BUNDLE_BYTES_MAX {
        return Err(unusable("it is larger than 4 MiB".to_owned()));
    }

    match Certificate::from_pem_bundle(&pem) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(unusable(
            "it does not consist of PEM certificates".to_owned(),
        )),
    }
}
