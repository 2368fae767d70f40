//! Tests the S3 client against a mock on loopback, and its settings without any request.

mod mock;

use super::repository::filled;
use super::world::{World, delayed};
use crate::limits::{STORE_ATTEMPTS_MAX, STORE_SILENCE, UPLOAD_BYTES_PER_SECOND_MIN};
use crate::repository::names::Name;
use crate::repository::s3::S3Settings;
use crate::{BackupError, Repository};
use futures_util::future::join_all;
use mock::{Fault, Mock, Versions};
use object_store::aws::AmazonS3Builder;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;
use troupe_base::ids::ClusterId;

const PLAIN: &str = "http://127.0.0.1";
const SECURE: &str = "https://127.0.0.1";

fn world_on(mock: &Mock) -> World {
    World {
        repository: mock.repository(PLAIN, None),
        ..filled(2)
    }
}

/// Starts a mock with a certificate for `host` that expires in `year`. Returns the mock and the
/// file of the certificate's authority.
fn secure_mock(host: &str, year: i32) -> (Mock, NamedTempFile) {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let bundle = NamedTempFile::new().unwrap();
    std::fs::write(&bundle, params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);

    let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(year, 12, 31);
    let key = KeyPair::generate().unwrap();
    let chain = vec![params.signed_by(&key, &issuer).unwrap().into()];
    let config =
        ServerConfig::builder_with_provider(Arc::new(troupe_transport::crypto::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key.serialize_der().try_into().unwrap());
    (Mock::start(Some(Arc::new(config.unwrap()))), bundle)
}

async fn failure(repository: Repository) -> String {
    repository
        .folders("manifests")
        .await
        .unwrap_err()
        .to_string()
}

#[tokio::test]
async fn a_backup_and_a_restore_survive_one_bad_request_and_a_slow_download() {
    let slow = Fault::Trickle(STORE_SILENCE.as_secs() as usize + 3);
    let faults = [
        ("PUT /backups/items", Fault::Silence),
        ("PUT /backups/items", Fault::Error(400, "RequestTimeout")),
        ("PUT /backups/items", Fault::Error(503, "SlowDown")),
        ("PUT /backups/manifests", Fault::Cut),
        ("HEAD /backups/items", Fault::Silence),
        ("DELETE", Fault::Silence),
        ("list-type", Fault::Cut),
        ("list-type", Fault::Silence),
        ("GET /backups/runs", Fault::Silence),
        ("GET /backups/runs", Fault::Cut),
        ("GET /backups/runs", slow),
    ];
    // All mocks wait at the same time.
    let mocks = faults.map(|fault| {
        let mock = Mock::start(None);
        mock.state.lock().unwrap().faults.push(fault);
        (world_on(&mock), mock)
    });
    join_all(mocks.iter().map(async |(world, mock)| {
        world.create().await.unwrap();
        assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
        assert!(mock.state.lock().unwrap().faults.is_empty());
    }))
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_may_take_as_long_as_the_slowest_link_needs_when_it_is_shared() {
    let content: Vec<u8> = (0..10 * UPLOAD_BYTES_PER_SECOND_MIN)
        .map(|_| rand::random())
        .collect();
    for (uploads, succeeds) in [(1, false), (8, true)] {
        let repository = delayed(&Arc::default(), Duration::from_secs(80), None, None);
        repository.cluster.set(Some(ClusterId([1; _])));
        for result in join_all((0..uploads).map(|_| repository.put(Name::Fork, &content))).await {
            match result {
                Ok(()) => assert!(succeeds),
                Err(error) => assert!(
                    !succeeds && error.to_string().contains("stopped answering"),
                    "{error}"
                ),
            }
        }
    }
}

#[tokio::test]
async fn each_failure_names_its_cause_and_only_a_refusal_blames_the_credentials() {
    let failing = |fault| {
        let mock = Mock::start(None);
        mock.state.lock().unwrap().faults = vec![("GET", fault); STORE_ATTEMPTS_MAX as usize];
        mock.repository(PLAIN, None)
    };
    let (trusted, authority) = secure_mock("127.0.0.1", 4000);
    let (misnamed, misnamed_authority) = secure_mock("s3.example", 4000);
    let (expired, expired_authority) = secure_mock("127.0.0.1", 2001);
    let cases = [
        (failing(Fault::Cut), "the connection broke"),
        (
            failing(Fault::Error(403, "AccessDenied")),
            "AWS_SECRET_ACCESS_KEY",
        ),
        (
            failing(Fault::Error(403, "RequestTimeTooSkewed")),
            "set the clock",
        ),
        (
            failing(Fault::Error(404, "NoSuchBucket")),
            "Create the S3 bucket",
        ),
        (
            trusted.repository(SECURE, Some(expired_authority.path())),
            "AWS_CA_BUNDLE",
        ),
        (
            misnamed.repository(SECURE, Some(misnamed_authority.path())),
            "another host name",
        ),
        (
            expired.repository(SECURE, Some(expired_authority.path())),
            "has expired",
        ),
        (
            Mock::start(None).repository(SECURE, Some(authority.path())),
            "must begin with http://",
        ),
    ];
    join_all(cases.map(async |(repository, cause)| {
        let error = failure(repository).await;
        assert!(error.contains(cause), "{cause}: {error}");
        assert_eq!(
            error.contains("ACCESS_KEY"),
            cause.contains("ACCESS_KEY"),
            "{error}"
        );
    }))
    .await;

    let repository = trusted.repository(SECURE, Some(authority.path()));
    assert!(repository.folders("manifests").await.unwrap().is_empty());
}

#[tokio::test]
async fn a_prune_reports_whether_the_bucket_keeps_deleted_objects() {
    for (versions, is_versioned) in [
        (Versions::None, false),
        (Versions::OnlyNamed, false),
        (Versions::Kept, true),
        (Versions::Forbidden, true),
    ] {
        let mock = Mock::start(None);
        mock.state.lock().unwrap().versions = versions;
        let world = world_on(&mock);
        world.create().await.unwrap();
        assert_eq!(
            world.prune(1).await.unwrap().versioned,
            is_versioned,
            "{versions:?}"
        );
    }
}

/// No client is built here, so nothing can be sent to a source of credentials.
#[test]
fn incomplete_credentials_and_an_unusable_bundle_are_refused() {
    let settings = |variables: &[(&str, &str)], bundle: Option<&Path>| {
        let mut builder = AmazonS3Builder::new().with_endpoint(PLAIN);
        for (variable, value) in variables {
            builder = builder.with_config(variable.to_lowercase().parse().unwrap(), *value);
        }
        S3Settings::new(builder, bundle).err()
    };
    assert!(matches!(
        settings(&[], None),
        Some(BackupError::NoCredentials)
    ));
    for (variable, value, lacking) in [
        ("AWS_ACCESS_KEY_ID", "key", "AWS_SECRET_ACCESS_KEY"),
        ("AWS_SECRET_ACCESS_KEY", "secret", "AWS_ACCESS_KEY_ID"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "token", "AWS_ROLE_ARN"),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            PLAIN,
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        ),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            "token",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        ),
        (
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
            "",
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        ),
        ("AWS_METADATA_ENDPOINT", "", "AWS_METADATA_ENDPOINT"),
    ] {
        let refusal = settings(&[(variable, value)], None);
        assert!(
            matches!(refusal, Some(BackupError::IncompleteCredentials(it)) if it == lacking),
            "{variable}: {refusal:?}"
        );
    }

    let key = [
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    assert!(settings(&key, None).is_none());
    let empty = NamedTempFile::new().unwrap();
    let absent = empty.path().with_extension("absent");
    for bundle in [empty.path(), &absent] {
        assert!(matches!(
            settings(&key, Some(bundle)),
            Some(BackupError::CaBundle { .. })
        ));
    }
}
