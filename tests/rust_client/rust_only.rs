//! Tests what is specific to the Rust library: dropped futures, and calls that the other clients
//! lack. `tests/clients/python_js/behaviours` tests what all clients share.

use std::time::Duration;

use k2v_client::{
    BatchDelete, Bucket, Call, Error, InvalidArgument, K2vClient, Lock, Partition, Union, Value,
};
use troupe_harness::{BUCKET, Cluster};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_that_only_rust_has_work_at_a_real_node() {
    let cluster = Cluster::start(1);
    let key = &cluster.credentials;
    let host = cluster.members[0].k2v_addr;
    let url = format!("k2v://{}:{}@{host}/{BUCKET}", key.key_id, key.secret);
    let bucket = Bucket::from_url(&url).unwrap();
    assert!(!format!("{bucket:?}").contains(&key.secret));

    a_dropped_call_leaves_its_answer_to_no_other(&bucket.partition("dropped")).await;
    dropped_work_releases_its_lock(&bucket.partition("released")).await;
    work_is_dropped_when_its_lock_is_lost(&bucket.partition("lost")).await;
    wait_for_returns_the_first_value(&bucket.partition("awaited")).await;
    siblings_stop_an_update_until_they_are_united(&bucket.partition("siblings")).await;
    a_slip_in_the_arguments_changes_nothing(&bucket).await;
}

#[test]
fn traceparent_is_sent_unsigned() {
    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let builder = K2vClient::builder("garage", "http://127.0.0.1:1", "id", "secret");
    let client = builder.traceparent(|| Some(PARENT.into())).build().unwrap();
    let call = Call::read_item(BUCKET, "p", "s").unwrap();

    let request = client.signed_request(&call).unwrap();
    let signature = request.headers()["authorization"].to_str().unwrap();
    assert_eq!(request.headers()["traceparent"], PARENT);
    assert!(!signature.contains("traceparent"));
}

async fn a_dropped_call_leaves_its_answer_to_no_other(items: &Partition) {
    let written = items.set("s", "mine").await.unwrap();
    items.set("other", "not mine").await.unwrap();

    // Each call is dropped at another stage.
    for turns in (0..20).cycle().take(200) {
        let calls =
            async { tokio::join!(items.get("other"), items.poll("s", &written.token, HOUR)) };
        let some_turns = async {
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = calls => panic!("nothing has changed"),
            () = some_turns => {}
        }
        assert_eq!(items.get("s").await.unwrap().values, ["mine".into()]);
    }
}

async fn dropped_work_releases_its_lock(items: &Partition) {
    let lock = Lock::new(items, "lock").lease(HOUR);
    let first = lock.acquire().await.unwrap();
    let fencing_token = first.fencing_token();
    tokio::select! {
        ended = first.run(|_| std::future::pending::<()>()) => panic!("{ended:?}"),
        other = lock.try_acquire(Duration::from_millis(250)) => assert!(other.unwrap().is_none()),
    }
    assert!(lock.acquire().await.unwrap().fencing_token() > fencing_token);
}

async fn work_is_dropped_when_its_lock_is_lost(items: &Partition) {
    let lock = Lock::new(items, "lock").lease(Duration::from_secs(4));
    let work = async |_| {
        assert!(items.delete("lock").await.unwrap());
        std::future::pending::<()>().await;
    };
    let result = lock.acquire().await.unwrap().run(work).await;
    assert!(matches!(result, Err(Error::LockLost(_))), "{result:?}");
}

async fn wait_for_returns_the_first_value(items: &Partition) {
    let (awaited, written) = tokio::join!(items.wait_for("s"), items.set("s", "v"));
    assert_eq!(awaited.unwrap().etag, Some(written.unwrap().etag));
}

async fn siblings_stop_an_update_until_they_are_united(items: &Partition) {
    for line in ["b\n", "a\n"] {
        items.insert("s", line).await.unwrap();
    }
    let refused = items.update("s", |_| "v").await;
    assert!(matches!(refused, Err(Error::Conflict { count: 2 })));

    items.resolve("s", Union::lines()).await.unwrap();
    assert_eq!(items.get("s").await.unwrap().values, ["a\nb\n".into()]);
    let deleted = items.update("s", |_| Value::Tombstone).await;
    assert_eq!(deleted.unwrap(), Value::Tombstone);
}

async fn a_slip_in_the_arguments_changes_nothing(bucket: &Bucket) {
    let items = bucket.partition("slips");
    items.set("a", "1.5").await.unwrap();

    let ranges = ["a", ""].map(|prefix| BatchDelete::all(items.key()).prefix(prefix));
    let refused = bucket.delete_batch(&ranges).await;
    assert!(matches!(refused, Err(Error::InvalidArgument(_))));
    assert!(matches!(
        items.update_json("a", |_| f64::NAN).await,
        Err(Error::InvalidArgument(InvalidArgument::Value(_)))
    ));
    assert_eq!(items.get("a").await.unwrap().values, ["1.5".into()]);
}
