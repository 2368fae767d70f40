//! Tests of a bucket deletion whose node dies after it has closed the bucket.

use super::*;
use crate::bucket_deletion::finish_abandoned_deletions;
use std::time::Duration;

const BUCKET: BucketId = BucketId([3; 32]);

/// Closes a bucket with `entries` items and leaves its deletion to the background task.
async fn closed_with(entries: u64) -> Control {
    let api = Api::on_socket().await;
    api.fill_buckets(BucketUsage {
        entries,
        ..BucketUsage::default()
    });
    let control = api.control().clone();
    let global_alias = Some("left".parse().unwrap());
    let create = Command::CreateBucket {
        id: BUCKET,
        global_alias,
        local_alias: None,
    };
    control.change(create).await.unwrap();
    control
        .change(Command::CloseBucket { id: BUCKET })
        .await
        .unwrap();
    assert!(control.snapshot().bucket(BUCKET).unwrap().closed.is_some());
    let ending = actix_rt::spawn(finish_abandoned_deletions(
        control.clone(),
        api.node.clone(),
    ));
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(60)).await;
    ending.abort();
    control
}

#[actix_rt::test]
async fn an_empty_bucket_that_was_left_closed_is_eventually_deleted() {
    assert!(closed_with(0).await.snapshot().bucket(BUCKET).is_none());
}

#[actix_rt::test]
async fn a_bucket_with_items_that_was_left_closed_takes_writes_again() {
    let control = closed_with(1).await;
    assert_eq!(control.snapshot().bucket(BUCKET).unwrap().closed, None);
}
