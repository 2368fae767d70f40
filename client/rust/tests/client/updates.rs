//! Tests of partition calls against a server that does not support conditions, such as the
//! in-memory server or Garage.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::TryStreamExt;
use k2v_client::{
    AsJson, BatchInsert, Error, Expiry, InvalidArgument, InvalidResponse, Item, Op, Queue, Union,
    Value, to_json,
};

use crate::server::{Fault, Server};

#[tokio::test]
async fn nothing_is_written_whose_condition_or_expiry_the_server_would_ignore() {
    let server = Server::start().await;
    let bucket = server.bucket();
    bucket.insert_item("p", "held", "1", None).await.unwrap();
    let partition = bucket.partition("p");
    let hour = Duration::from_secs(3600);
    for sk in ["held", "missing"] {
        for result in [
            partition.set(sk, "2").await.map(drop),
            partition.get_many([sk]).await.map(drop),
            partition.create(sk, "2").await.map(drop),
            partition.replace(sk, "2", &"etag".into()).await.map(drop),
            partition.delete(sk).if_exists().await.map(drop),
            partition.insert(sk, "2").expires_in(hour).await.map(drop),
            partition
                .update(sk, |_| -> Value { panic!("the change cannot be applied") })
                .await
                .map(drop),
            bucket
                .insert_batch(&[BatchInsert::new("p", sk, "2").if_absent()])
                .await,
            bucket
                .insert_batch(&[BatchInsert::new("p", sk, "2").expires_in(hour)])
                .await,
            bucket.watch_all_partitions().try_next().await.map(drop),
        ] {
            assert!(matches!(result, Err(Error::Unsupported)), "{result:?}");
        }
    }

    let extended = BatchInsert::new("p", "extended", "2");
    for entry in [extended.clone().if_absent(), extended.expires_in(hour)] {
        for batch in among_plain_writes(&entry) {
            let result = bucket.insert_batch(&batch).await;
            assert!(matches!(result, Err(Error::Unsupported)), "{result:?}");
        }
    }
    assert_eq!(server.store().count(), 1);
}

/// Batches of three that have `entry` in each place.
fn among_plain_writes(entry: &BatchInsert) -> [[BatchInsert; 3]; 3] {
    [0, 1, 2].map(|at| {
        let mut batch = ["a", "b", "c"].map(|sk| BatchInsert::new("p", sk, "v"));
        batch[at] = entry.clone();
        batch
    })
}

#[test]
fn one_sibling_decides_what_an_item_holds() {
    let among = |odd: Value, usual: Value| {
        [0, 1, 2].map(|at| {
            let mut values = vec![usual.clone(); 3];
            values[at] = odd.clone();
            Item::new("t".into(), values)
        })
    };
    for item in among("other".into(), "same".into()) {
        assert!(matches!(item.value(), Err(Error::Conflict { .. })));
    }
    for item in among("live".into(), Value::Tombstone) {
        assert!(item.is_conflict() && !item.is_tombstone());
        assert_eq!(item.value().unwrap().unwrap(), "live");
    }
}

#[tokio::test]
async fn a_key_that_cannot_read_learns_from_the_answer_that_the_expiry_was_ignored() {
    let server = Server::start().await;
    server.inject(&[Fault::Refuse(403, "AccessDenied")]);
    let partition = server.bucket().partition("p");
    let error = partition
        .insert("s", "v")
        .expires_in(Duration::from_secs(1))
        .await
        .unwrap_err();
    let Error::OutcomeUnknown(cause) = error else {
        panic!("{error:?}")
    };
    assert!(
        matches!(*cause, Error::InvalidResponse(InvalidResponse::NoETag, _)),
        "{cause:?}"
    );
}

#[tokio::test]
async fn a_key_that_cannot_read_sends_no_condition_that_may_be_ignored() {
    let server = Server::start().await;
    for batch in among_plain_writes(&BatchInsert::new("p", "s", "v").if_absent()) {
        server.inject(&[Fault::Refuse(403, "AccessDenied")]);
        let error = server.bucket().write_batch(&batch).await.unwrap_err();
        assert!(matches!(error, Error::AccessDenied(_)), "{error:?}");
    }
    assert_eq!(server.store().count(), 0);
}

#[test]
fn a_number_that_json_lacks_is_refused_at_any_depth() {
    #[derive(serde::Serialize)]
    enum Reading {
        Plain(f32),
        Pair(u8, Option<f64>),
        Named { series: BTreeMap<u8, Vec<(f64,)>> },
    }
    let readings = |number: f64| {
        let series = BTreeMap::from([(1, vec![(0.5,), (number,)])]);
        [
            Reading::Plain(number as f32),
            Reading::Pair(1, Some(number)),
            Reading::Named { series },
        ]
    };
    for reading in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY]
        .into_iter()
        .flat_map(readings)
    {
        assert!(
            matches!(
                to_json(&reading),
                Err(Error::InvalidArgument(InvalidArgument::Value(_)))
            ),
            "{:?}",
            serde_json::to_string(&reading)
        );
    }
    let finite = (readings(1.5), None::<f64>, u128::MAX, "NaN");
    assert_eq!(
        to_json(&finite).unwrap(),
        serde_json::to_vec(&finite).unwrap()
    );
}

#[tokio::test]
async fn no_write_is_sent_whose_value_has_no_json_form() {
    let server = Server::start().await;
    let bucket = server.bucket();
    let items = bucket.partition("p");
    let nan = AsJson(f64::NAN);
    for result in [
        items.set("s", nan).await.map(drop),
        items.insert("s", nan).await.map(drop),
        items
            .set_many([("a", AsJson(1.0)), ("b", nan)], Expiry::Never)
            .await
            .map(drop),
        items
            .transact(&[Op::get("a"), Op::set("b", nan).if_absent()])
            .await
            .map(drop),
        Queue::new(&items).put(nan).await.map(drop),
        bucket.insert_item("p", "s", nan, None).await,
    ] {
        assert!(
            matches!(
                result,
                Err(Error::InvalidArgument(InvalidArgument::Value(_)))
            ),
            "{result:?}"
        );
    }
    assert!(server.arrived().is_empty());
}

#[tokio::test]
async fn resolving_writes_only_where_there_is_a_conflict() {
    let server = Server::start().await;
    let bucket = server.bucket();
    let partition = server.bucket().partition("p");
    assert_eq!(
        partition.resolve("s", Union::lines()).await.unwrap(),
        Value::Tombstone
    );
    bucket.insert_item("p", "s", "a\n", None).await.unwrap();
    let value = partition.resolve("s", Union::lines()).await.unwrap();
    assert_eq!((value, server.store().count()), ("a\n".into(), 1));

    bucket.insert_item("p", "s", "b\n", None).await.unwrap();
    assert_eq!(
        partition.resolve("s", Union::lines()).await.unwrap(),
        "a\nb\n".into()
    );
    assert_eq!(
        server.store().read("p", "s").unwrap().values(),
        [Some(b"a\nb\n".to_vec())]
    );
}

#[tokio::test]
async fn a_sibling_that_appears_while_resolving_is_merged_too() {
    use k2v_client::Resolver;
    let server = Server::start().await;
    let write = |line: &str| server.store().write("p", "s", 0, Some(line.into()));
    write("a\n");
    write("b\n");
    let interrupted = |siblings: &[Value]| {
        if server.store().count() == 2 {
            write("c\n");
        }
        Union::lines().resolve(siblings)
    };
    assert_eq!(
        server
            .bucket()
            .partition("p")
            .resolve("s", interrupted)
            .await
            .unwrap(),
        "a\nb\nc\n".into()
    );
}
