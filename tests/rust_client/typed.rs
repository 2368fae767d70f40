//! Tests features that only the Rust library has: typed JSON values, and updates that decline, fail
//! or delete.

use std::time::Duration;

use k2v_client::{
    AsJson, Edit, Error, ErrorClass, InvalidArgument, K2vClient, Partition, Queue, Source,
};
use troupe_harness::{BUCKET, Cluster};

#[tokio::test]
async fn typed_values_are_written_updated_and_queued() {
    let cluster = Cluster::start(1);
    let key = &cluster.credentials;
    let endpoint = format!("http://{}", cluster.members[0].k2v_addr);
    let client = K2vClient::new(&key.region, endpoint, &key.key_id, &key.secret).unwrap();
    let bucket = client.bucket(BUCKET);

    an_update_sets_declines_fails_or_deletes(&bucket.partition("stock")).await;
    a_value_of_another_type_is_invalid_data(&bucket.partition("mail")).await;
}

async fn an_update_sets_declines_fails_or_deletes(stock: &Partition) {
    let sell = |wanted: u32| {
        stock.try_update_json("pears", move |count: Option<u32>| match count {
            None => Ok(Edit::Keep),
            Some(count) if count < wanted => Err(Source::from("too few")),
            Some(count) if count == wanted => Ok(Edit::Delete),
            Some(count) => Ok(Edit::Set(count - wanted)),
        })
    };
    stock.set("pears", AsJson(5)).await.unwrap();
    assert_eq!(sell(2).await.unwrap(), Edit::Set(3));
    let before = stock.get("pears").await.unwrap();
    assert_eq!(before.json().unwrap(), Some(3));

    assert_eq!(sell(4).await.unwrap_err().to_string(), "too few");
    let declined = stock.try_update("pears", |_| Ok::<_, Error>(Edit::Keep));
    assert_eq!(declined.await.unwrap(), Edit::Keep);
    let null = stock.update_json("pears", |_| None::<u32>).await;
    assert!(matches!(
        null,
        Err(Error::InvalidArgument(InvalidArgument::NullUpdate))
    ));
    assert_eq!(stock.get("pears").await.unwrap(), before);

    assert_eq!(sell(3).await.unwrap(), Edit::Delete);
    assert_eq!(sell(1).await.unwrap(), Edit::Keep);
    assert!(stock.get("pears").await.unwrap().is_tombstone());
}

async fn a_value_of_another_type_is_invalid_data(mail: &Partition) {
    let queue = Queue::new(mail);
    queue.put(AsJson(("ann", 7))).await.unwrap();
    let job = queue
        .take(Duration::from_secs(60), 1)
        .await
        .unwrap()
        .remove(0);
    assert_eq!(job.json::<(String, u8)>().unwrap(), ("ann".to_owned(), 7));

    mail.set("text", "no JSON").await.unwrap();
    for result in [
        job.json::<u8>().map(drop),
        mail.get("text").await.unwrap().json::<u8>().map(drop),
        mail.update_json("text", |_| 1).await.map(drop),
    ] {
        assert_eq!(result.unwrap_err().class(), ErrorClass::InvalidData);
    }
}
