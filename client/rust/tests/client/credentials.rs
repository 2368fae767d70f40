//! Tests of credentials that a function provides. Their renewal after a rejected request is tested
//! in `tests/clients/python_js/scripted`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use k2v_client::{
    ClientBuilder, Credentials, CredentialsError, Delegation, Error, ErrorClass, InvalidArgument,
    K2vClient, RetryPolicy, Scope, TemporaryCredentials, limits,
};
use tokio::time::{Instant, advance, sleep};

use crate::server::{BUCKET, KEY, REGION, SECRET, Server};

const HOUR: Duration = Duration::from_secs(3600);
const NOWHERE: &str = "http://localhost:1";

/// A builder whose function gets the number of its call, and the count of those calls.
fn counting<F>(
    endpoint: &str,
    function: impl Fn(u32) -> F + Send + Sync + 'static,
) -> (ClientBuilder, Arc<AtomicU32>)
where
    F: Future<Output = Result<Credentials, CredentialsError>> + Send + 'static,
{
    let count = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&count);
    let counted = move || function(counter.fetch_add(1, Ordering::Relaxed));
    (
        ClientBuilder::with_credentials(REGION, endpoint, counted),
        count,
    )
}

fn temporary(life: Duration) -> TemporaryCredentials {
    let client = K2vClient::new(REGION, NOWHERE, KEY, SECRET).unwrap();
    let delegation = Delegation::read(Scope::AllPartitions, life);
    client.bucket(BUCKET).delegate(&delegation).unwrap()
}

#[test]
fn credentials_and_their_expiry_survive_json() {
    let before = std::time::SystemTime::now();
    let issued = temporary(HOUR);
    // The end is a whole second.
    let possible = before + HOUR - Duration::from_secs(1)..=std::time::SystemTime::now() + HOUR;
    assert!(possible.contains(&issued.expires_at().unwrap()));

    let json = serde_json::to_string(&issued).unwrap();
    assert_eq!(
        serde_json::from_str::<TemporaryCredentials>(&json).unwrap(),
        issued
    );
    let received: Credentials = serde_json::from_str(&json).unwrap();
    assert_eq!(received.expires_at(), issued.expires_at());
    assert!(!format!("{received:?}").contains(&issued.secret_access_key));
}

#[tokio::test]
async fn a_call_outlasts_a_function_that_fails_and_is_signed_with_its_key() {
    let server = Server::start().await;
    let (builder, count) = counting(&server.endpoint(), async |number| {
        if number == 0 {
            return Err("the backend is down".into());
        }
        let json = format!(r#"{{"accessKeyId":"{KEY}","secretAccessKey":"{SECRET}"}}"#);
        Ok(serde_json::from_str(&json)?)
    });
    let bucket = builder.build().unwrap().bucket(BUCKET);
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    bucket.read_item("p", "s").await.unwrap();
    assert_eq!(count.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_the_function_s_failure_and_a_denial_is_final() {
    let (builder, count) = counting(NOWHERE, async |_| {
        sleep(Duration::from_secs(1)).await;
        Err(CredentialsError::denied("logged out"))
    });
    let items = builder.build().unwrap().bucket(BUCKET).partition("p");
    for result in join_all((0..10).map(|_| items.incr("n", 1))).await {
        assert_eq!(result.unwrap_err().class(), ErrorClass::Denied);
    }
    assert_eq!(count.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn the_deadline_covers_a_function_that_hangs_and_nothing_is_in_doubt() {
    let deadline = Duration::from_secs(2);
    let (builder, _) = counting(NOWHERE, |_| std::future::pending());
    let client = builder.retry(RetryPolicy::default().deadline(deadline));
    let items = client.build().unwrap().bucket(BUCKET).partition("p");

    let began = Instant::now();
    let error = items.incr("n", 1).await.unwrap_err();
    assert!(matches!(error, Error::NoCredentials(_)), "{error:?}");
    assert_eq!(began.elapsed(), deadline);
}

#[tokio::test(start_paused = true)]
async fn credentials_are_renewed_before_they_expire_unless_they_came_too_late_for_that() {
    let (builder, count) = counting(NOWHERE, async |number| {
        Ok(temporary(if number == 0 { HOUR } else { Duration::ZERO }).into())
    });
    let client = builder.build().unwrap();
    let items = client.bucket(BUCKET).partition("p");
    let asked_after = async |time| {
        advance(time).await;
        client.load_credentials().await.unwrap();
        count.load(Ordering::Relaxed)
    };

    let unsigned = items.presign_get("s", HOUR);
    assert!(matches!(
        unsigned,
        Err(Error::InvalidArgument(
            InvalidArgument::CredentialsNotLoaded
        ))
    ));
    assert_eq!(asked_after(Duration::ZERO).await, 1);
    items.presign_get("s", HOUR).unwrap();

    assert_eq!(asked_after(HOUR / 2).await, 1);
    assert_eq!(asked_after(HOUR / 2 - limits::CREDENTIALS_MARGIN).await, 2);
    assert_eq!(asked_after(HOUR).await, 2);
}

/// Tokio's paused clock stands still while the wall clock goes on, as on a phone that sleeps.
#[tokio::test(start_paused = true)]
async fn credentials_are_renewed_after_the_device_has_slept() {
    const SLEEP: Duration = Duration::from_secs(2);
    let (builder, count) = counting(NOWHERE, async |_| {
        Ok(temporary(limits::CREDENTIALS_MARGIN + SLEEP).into())
    });
    let client = builder.build().unwrap();
    client.load_credentials().await.unwrap();

    std::thread::sleep(SLEEP);
    client.load_credentials().await.unwrap();
    assert_eq!(count.load(Ordering::Relaxed), 2);

    client
        .with_own_connections()
        .renew_credentials()
        .await
        .unwrap();
    assert_eq!(count.load(Ordering::Relaxed), 3);
}
