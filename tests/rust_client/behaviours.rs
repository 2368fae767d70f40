//! The library has the behaviours of `docs/reference/client-behaviours.md`, at three real nodes of which one is killed half way.
//! Each behaviour is a function of its name, which also names its partition.

use crate::lossy_proxy::{Fate, LossyProxy};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full};
use k2v_client::{
    BatchDelete, BatchInsert, BatchRead, Bucket, Delegation, Error, ErrorClass, Event, Items, K2vClient,
    KeyRange, Partition, Scope, Union, Value, to_json,
};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::{Duration, SystemTime};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{BUCKET, Cluster, free_address};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread")]
async fn the_library_has_the_behaviours_of_every_client() {
    let mut cluster = Cluster::start(3);
    let endpoints: Vec<_> =
        cluster.members.iter().map(|member| format!("http://{}", member.k2v_addr)).collect();
    let bucket = bucket_at(&cluster, &endpoints.join(","));
    macro_rules! check {
        ($($behaviour:ident($($argument:expr),*);)*) => {$(
            println!("{}", stringify!($behaviour));
            let partition = bucket.partition(stringify!($behaviour));
            tokio::time::timeout(TIMEOUT, $behaviour(&partition, $($argument),*)).await.unwrap();
        )*};
    }
    check! {
        values_round_trip();
        missing_item_has_no_value();
        naughty_keys_round_trip(&bucket);
        put_replaces_what_was_read();
        value_skips_tombstones();
        resolve_merges_siblings();
        create_has_one_winner();
        batches_write_and_read_many_items(&bucket);
        listings_stream_across_pages(&bucket);
        watch_yields_content_then_changes();
        watch_follows_several_partitions(&bucket);
        errors_have_classes(&cluster);
        widest_action_must_be_spelt_out(&bucket, &endpoints[1]);
        update_keeps_the_expiry();
        poll_waits_for_a_change();
        conditional_write_is_not_repeated_by_a_proxy(&cluster);
        etag_survives_a_compressing_proxy(&cluster);
        watch_of_many_partitions_resumes(&cluster, &bucket);
        wrong_clock_is_corrected(&cluster);
        watches_do_not_block_other_calls(&bucket);
        cancelled_calls_leave_the_client_usable();
    }
    let (kill, is_time) = tokio::sync::mpsc::channel(2);
    let (calls, watched) = (bucket.partition("calls"), bucket.partition("watched"));
    let (killed, is_killed) = tokio::sync::watch::channel(false);
    let half_way = HalfWay { kill, is_killed };
    let both = async {
        tokio::join!(
            calls_survive_a_killed_node(&calls, half_way.clone()),
            watch_survives_a_killed_node(&watched, &bucket, half_way.clone()),
            async {
                let mut is_time = is_time;
                is_time.recv().await.and(is_time.recv().await).unwrap();
                cluster.kill(0);
                killed.send_replace(true);
            },
        )
    };
    tokio::time::timeout(TIMEOUT * 2, both).await.unwrap();
    check! {
        replace_needs_the_current_etag();
        update_counts_every_increment();
        take_hands_out_each_item_once();
        values_expire();
        conditional_batch_is_all_or_nothing(&bucket);
        presigned_urls_need_no_credentials(&bucket);
        delegated_credentials_are_confined(&bucket, &endpoints[1]);
        dead_endpoint_is_skipped(&cluster);
        unapplied_write_is_repeated(&cluster);
        lost_answer_is_repeated_only_if_safe(&cluster);
        update_stops_at_an_unknown_outcome(&cluster);
    }
}

/// The cluster's bucket, for a new client of these endpoints.
pub(crate) fn bucket_at(cluster: &Cluster, endpoints: &str) -> Bucket {
    let key = &cluster.credentials;
    K2vClient::new(&key.region, endpoints, &key.key_id, &key.secret).unwrap().bucket(BUCKET)
}

/// The first node is killed once both behaviours that span the kill have asked for it.
#[derive(Clone)]
struct HalfWay {
    kill: tokio::sync::mpsc::Sender<()>,
    is_killed: tokio::sync::watch::Receiver<bool>,
}

impl HalfWay {
    async fn kill(&mut self) {
        self.kill.send(()).await.unwrap();
        self.is_killed.wait_for(|is_killed| *is_killed).await.unwrap();
    }
}

async fn text(partition: &Partition, sk: &str) -> Option<String> {
    let item = partition.get(sk).await.unwrap();
    item.value().unwrap().map(|data| String::from_utf8(data.to_vec()).unwrap())
}

async fn sort_keys(items: Items) -> Vec<String> {
    items.page_size(4).map_ok(|entry| entry.sort_key).try_collect().await.unwrap()
}

#[track_caller]
fn class(result: Result<impl Debug, Error>) -> ErrorClass {
    result.unwrap_err().class()
}

/// The same partition through a proxy in front of a node that stays up.
async fn behind_proxy(
    partition: &Partition,
    cluster: &Cluster,
    fate: fn(usize) -> Fate,
) -> (Partition, LossyProxy) {
    let proxy = LossyProxy::start(cluster.members[1].k2v_addr, fate).await;
    (bucket_at(cluster, &proxy.endpoint).partition(partition.key()), proxy)
}

async fn values_round_trip(partition: &Partition) {
    for value in [Bytes::from_iter(0..=255), Bytes::new(), "grüß 🦀".into()] {
        partition.put("s", &value).await.unwrap();
        assert_eq!(partition.get("s").await.unwrap().value().unwrap(), Some(&value));
    }
    partition.put("s", to_json(&("ann", 7)).unwrap()).await.unwrap();
    assert_eq!(partition.get("s").await.unwrap().json().unwrap(), Some(("ann".to_owned(), 7)));
}

async fn missing_item_has_no_value(partition: &Partition) {
    let missing = partition.get("s").await.unwrap();
    assert_eq!(missing.value().unwrap(), None);
    let (awaited, written) = tokio::join!(partition.wait_for("s"), partition.put("s", "v").into_future());
    assert_eq!(awaited.unwrap().etag, Some(written.unwrap().etag));
    assert!(partition.poll("s", &missing.token, HOUR).await.unwrap().is_some());
    partition.delete("s").await.unwrap();
    let deleted = partition.get("s").await.unwrap();
    assert_eq!((deleted.value().unwrap(), &deleted.etag), (None, &missing.etag));
}

async fn naughty_keys_round_trip(partition: &Partition, bucket: &Bucket) {
    for key in ["a//b", "a/../b", "..", "%2F", "a+b c", "?#&=", "line\nfeed\0", "مرحبا 🦀"] {
        let naughty = bucket.partition(key);
        naughty.create(key, key).expires_in(HOUR).await.unwrap();
        assert_eq!(text(&naughty, key).await.unwrap(), key);
        assert_eq!(sort_keys(naughty.items()).await, [key]);
    }
    assert_eq!(class(partition.get("").await), ErrorClass::InvalidRequest);
}

async fn put_replaces_what_was_read(partition: &Partition) {
    let one = partition.put("s", "one").await.unwrap();
    partition.insert("s", "unseen").await.unwrap();
    partition.put("s", "two").token(&one.token).await.unwrap();
    let values = BTreeSet::from_iter(partition.get("s").await.unwrap().values);
    assert_eq!(values, BTreeSet::from(["two".into(), "unseen".into()]));
    partition.put("s", "three").await.unwrap();
    assert_eq!(partition.get("s").await.unwrap().values, ["three".into()]);
}

async fn value_skips_tombstones(partition: &Partition) {
    let old = partition.put("s", "old").await.unwrap();
    partition.insert("s", "new").await.unwrap();
    partition.delete("s").token(&old.token).await.unwrap();
    assert!(partition.get("s").await.unwrap().values.contains(&Value::Tombstone));
    assert_eq!(text(partition, "s").await.unwrap(), "new");
    partition.insert("s", "another").await.unwrap();
    assert!(matches!(partition.get("s").await.unwrap().value(), Err(Error::Siblings { count: 2 })));
    assert!(matches!(partition.update("s", |_| "v").await, Err(Error::Siblings { .. })));
}

async fn resolve_merges_siblings(partition: &Partition) {
    partition.insert("s", "a\n").expires_in(HOUR).await.unwrap();
    let never = |_: &[Value]| -> Value { panic!("there is no conflict") };
    assert_eq!(partition.resolve("s", &never).await.unwrap(), "a\n".into());
    partition.insert("s", "b\n").expires_in(HOUR * 2).await.unwrap();
    let last_expiry = partition.get("s").await.unwrap().expires.into_iter().max().unwrap();
    partition.resolve("s", &Union::lines()).await.unwrap();
    let merged = partition.get("s").await.unwrap();
    assert_eq!((merged.values, merged.expires), (vec!["a\nb\n".into()], vec![last_expiry]));
}

async fn create_has_one_winner(partition: &Partition) {
    let results = join_all((0..8).map(|racer| partition.create("s", racer.to_string()).into_future())).await;
    let winner = results.iter().position(Result::is_ok).unwrap();
    let losers = results.iter().filter(|result| matches!(result, Err(Error::PreconditionFailed(_))));
    assert_eq!(losers.count(), 7, "{results:?}");
    assert_eq!(text(partition, "s").await.unwrap(), winner.to_string());
}

async fn replace_needs_the_current_etag(partition: &Partition) {
    let one = partition.create("s", "one").await.unwrap();
    let two = partition.replace("s", "two", &one.etag).await.unwrap();
    let refused = partition.replace("s", "three", &one.etag).await.unwrap_err();
    assert_eq!(refused.class(), ErrorClass::PreconditionFailed);
    assert_eq!(refused.remote().unwrap().etag.as_ref(), Some(&two.etag));
    assert_eq!(class(partition.delete("s").if_match(&one.etag).await), ErrorClass::PreconditionFailed);
    let listed = partition.items().try_next().await.unwrap().unwrap().item;
    assert_eq!((listed.etag().unwrap(), &listed.values[..]), (&two.etag, &["two".into()][..]));
    partition.delete("s").if_match(&two.etag).await.unwrap();
    assert_eq!(text(partition, "s").await, None);
}

async fn increment(partition: &Partition) -> Result<u64, Error> {
    partition.update_json("count", |count| count.unwrap_or(0) + 1).await
}

async fn update_counts_every_increment(partition: &Partition) {
    let counts = try_join_all((0..10).map(|_| increment(partition))).await.unwrap();
    assert_eq!(BTreeSet::from_iter(counts), BTreeSet::from_iter(1..=10));
    assert_eq!(partition.update("count", |_| Value::Tombstone).await.unwrap(), Value::Tombstone);
    assert_eq!(text(partition, "count").await, None);
}

async fn take_hands_out_each_item_once(partition: &Partition) {
    let keys: Vec<String> = (10..30).map(|number| number.to_string()).collect();
    try_join_all(keys.iter().map(|key| partition.insert(key, key).into_future())).await.unwrap();
    assert_eq!(partition.take_item("29").await.unwrap().unwrap().values, ["29"]);
    assert_eq!(partition.take_item("29").await.unwrap(), None);
    let taker = async |_| {
        let mut mine = Vec::new();
        loop {
            let page = partition.take(&KeyRange::all().limit(3)).await.unwrap();
            if page.is_empty() {
                return mine;
            }
            mine.extend(page.into_iter().map(|taken| taken.sort_key));
        }
    };
    let mut taken = join_all((0..4).map(taker)).await.concat();
    taken.sort();
    assert_eq!(taken, keys[..19]);
}

async fn values_expire(partition: &Partition) {
    let before = SystemTime::now();
    partition.put("long", "v").expires_in(HOUR).await.unwrap();
    let expires = partition.get("long").await.unwrap().expires_at().unwrap();
    let second = Duration::from_secs(1);
    assert!((before + HOUR - second..=SystemTime::now() + HOUR + second).contains(&expires));
    assert_eq!(partition.items().try_next().await.unwrap().unwrap().item.expires, [Some(expires)]);
    partition.update("short", |_| "v").expires_in(second).await.unwrap();
    let mut item = partition.get("short").await.unwrap();
    while item.value().unwrap().is_some() {
        item = partition.poll("short", &item.token, HOUR).await.unwrap().unwrap();
    }
    assert_eq!(sort_keys(partition.items()).await, ["long"]);
}

async fn batches_write_and_read_many_items(partition: &Partition, bucket: &Bucket) {
    let keys = ["a", "b"].map(|name| format!("{}/{name}", partition.key()));
    let written = bucket.write_batch(&keys.each_ref().map(|pk| BatchInsert::new(pk, "s", pk))).await.unwrap();
    let pages = bucket.read_batch(&keys.each_ref().map(|pk| BatchRead::item(pk, "s").etags())).await.unwrap();
    for index in 0..2 {
        let item = &pages[index].items[0].item;
        assert_eq!(
            (item.etag().unwrap(), &item.values[0]),
            (&written[index].etag, &Value::from(&keys[index]))
        );
    }
    assert_eq!(bucket.partition(&keys[0]).delete_prefix("s").await.unwrap(), 1);
}

async fn conditional_batch_is_all_or_nothing(partition: &Partition, bucket: &Bucket) {
    let held = partition.create("held", "old").await.unwrap();
    let write = |sk| BatchInsert::new(partition.key(), sk, "new");
    let refused = bucket.write_batch(&[write("free").if_absent(), write("held").if_absent()]).await;
    let Err(Error::PreconditionFailed(refusal)) = refused else { panic!("{refused:?}") };
    let failed: Vec<_> = refusal.failed.iter().map(|item| (item.sort_key.as_str(), &item.etag)).collect();
    assert_eq!(failed, [("held", &held.etag)]);
    assert_eq!(sort_keys(partition.items()).await, ["held"]);
    bucket.write_batch(&[write("free").if_absent(), write("held").if_match(&held.etag)]).await.unwrap();
    assert_eq!([text(partition, "free").await.unwrap(), text(partition, "held").await.unwrap()], ["new"; 2]);
}

async fn listings_stream_across_pages(partition: &Partition, bucket: &Bucket) {
    let keys: Vec<String> = (10..30).map(|number| number.to_string()).collect();
    let prefix = format!("{}/", partition.key());
    let items = keys.iter().map(|key| BatchInsert::new(partition.key(), key, "v"));
    let partitions = keys.iter().map(|key| BatchInsert::new(format!("{prefix}{key}"), "s", "v"));
    bucket.insert_batch(&items.chain(partitions).collect::<Vec<_>>()).await.unwrap();
    assert_eq!(sort_keys(partition.items()).await, keys);
    assert_eq!(sort_keys(partition.items().start("13").end("29").limit(9)).await, keys[3..12]);
    assert!(sort_keys(partition.items().prefix("1").reverse()).await.iter().eq(keys[..10].iter().rev()));
    let listed = bucket.partitions().prefix(&prefix).reverse().limit(9).page_size(4);
    let listed: Vec<_> =
        listed.map_ok(|counts| counts.partition_key.replace(&prefix, "")).try_collect().await.unwrap();
    assert!(listed.iter().eq(keys.iter().rev().take(9)), "{listed:?}");
}

async fn watch_yields_content_then_changes(partition: &Partition) {
    partition.put("old", "v").await.unwrap();
    let mut watch = partition.watch();
    let content = watch.try_next().await.unwrap().unwrap();
    assert!(content.is_whole && content.items.len() == 1 && content.items[0].sort_key == "old");
    for (sk, write) in [("new", partition.put("new", "v")), ("old", partition.delete("old"))] {
        let etag = Some(write.await.unwrap().etag);
        // An item may be delivered twice.
        let is_it = |entry: &k2v_client::Entry| entry.sort_key == sk && entry.item.etag == etag;
        while !watch.try_next().await.unwrap().unwrap().items.iter().any(is_it) {}
    }
}

/// Reads events until each of `wanted`, as `pk sk`, has come, and returns all items that came.
async fn until_seen(events: &mut BoxStream<'_, Result<Event, Error>>, wanted: &[&str]) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    while !wanted.iter().all(|item| seen.contains(*item)) {
        if let Event::Item { partition_key, entry } = events.next().await.unwrap().unwrap() {
            seen.insert(format!("{partition_key} {}", entry.sort_key));
        }
    }
    seen
}

async fn watch_follows_several_partitions(_: &Partition, bucket: &Bucket) {
    bucket.insert_item("notes", "old", "v", None).await.unwrap();
    let (mut two, mut all) = (bucket.watch_partitions(["notes", "tags"]), bucket.watch_all_partitions());
    for events in [&mut two, &mut all] {
        assert!(matches!(events.try_next().await.unwrap(), Some(Event::Reset { .. })));
        until_seen(events, &["notes old"]).await;
        while events.try_next().await.unwrap() != Some(Event::Ready) {}
    }
    for pk in ["other", "notes", "tags"] {
        bucket.insert_item(pk, "new", "v", None).await.unwrap();
    }
    assert!(!until_seen(&mut two, &["notes new", "tags new"]).await.contains("other new"));
    until_seen(&mut all, &["notes new", "tags new", "other new"]).await;
}

async fn presigned_urls_need_no_credentials(partition: &Partition, bucket: &Bucket) {
    let send = async |method: &str, url: &str, body: &'static str| {
        let request = http::Request::builder().method(method).uri(url).header("accept", "*/*");
        let answer =
            bucket.client().http_client().send(request.body(Full::from(body)).unwrap()).await.unwrap();
        (answer.status().as_u16(), answer.into_body().collect().await.unwrap().to_bytes())
    };
    let (put, get) =
        (partition.presign_put("a b/+", HOUR).unwrap(), partition.presign_get("a b/+", HOUR).unwrap());
    assert_eq!(send("PUT", &put, "uploaded").await.0, 204);
    assert_eq!(send("GET", &get, "").await, (200, "uploaded".into()));
    assert_eq!(send("PUT", &get, "forged").await.0, 403);
    assert_eq!(class(partition.presign_get("s", HOUR * 24 * 8)), ErrorClass::InvalidRequest);
}

/// The bucket, for a client with temporary credentials.
fn delegated(bucket: &Bucket, delegation: &Delegation, endpoint: &str) -> Bucket {
    let key = bucket.delegate(delegation).unwrap();
    let builder = K2vClient::builder("garage", endpoint, &key.access_key_id, &key.secret_access_key);
    builder.session_token(&key.session_token).build().unwrap().bucket(BUCKET)
}

async fn delegated_credentials_are_confined(partition: &Partition, bucket: &Bucket, endpoint: &str) {
    let scope = || Scope::Prefix(partition.key().into());
    let writer = delegated(bucket, &Delegation::read_write(scope(), HOUR), endpoint);
    let reader = delegated(bucket, &Delegation::read(scope(), HOUR), endpoint);
    writer.partition(partition.key()).create("s", "v").await.unwrap();
    assert_eq!(text(&reader.partition(partition.key()), "s").await.unwrap(), "v");
    assert_eq!(class(reader.partition(partition.key()).put("s", "w").await), ErrorClass::Denied);
    assert_eq!(class(writer.partition("elsewhere").get("s").await), ErrorClass::Denied);
    assert_eq!(class(writer.delegate(&Delegation::read(scope(), HOUR))), ErrorClass::InvalidRequest);
    presigned_urls_need_no_credentials(&writer.partition(partition.key()), &writer).await;
}

async fn errors_have_classes(partition: &Partition, cluster: &Cluster) {
    assert_eq!(class(partition.insert("k".repeat(2_000), "v").await), ErrorClass::InvalidRequest);
    let endpoint = format!("http://{}", cluster.members[1].k2v_addr);
    let stranger = K2vClient::new("garage", endpoint, &cluster.credentials.key_id, "wrong").unwrap();
    assert_eq!(class(stranger.bucket(BUCKET).partition("p").create("s", "v").await), ErrorClass::Denied);
    let unreachable = bucket_at(cluster, &format!("http://{}", free_address()));
    assert_eq!(class(unreachable.partition("p").create("s", "v").await), ErrorClass::Unavailable);
}

async fn dead_endpoint_is_skipped(partition: &Partition, cluster: &Cluster) {
    let endpoints = format!("http://{},http://{}", free_address(), cluster.members[1].k2v_addr);
    let fresh = || bucket_at(cluster, &endpoints).partition(partition.key());
    fresh().create("s", "v").await.unwrap();
    assert_eq!(text(&fresh(), "s").await.unwrap(), "v");
    assert!(fresh().take_item("s").await.unwrap().is_some());
}

async fn unapplied_write_is_repeated(partition: &Partition, cluster: &Cluster) {
    let twice = |number| if number < 2 { Fate::RefuseUnapplied } else { Fate::Pass };
    let (lossy, proxy) = behind_proxy(partition, cluster, twice).await;
    lossy.create("s", "v").await.unwrap();
    assert_eq!((proxy.writes(), text(partition, "s").await.unwrap()), (3, "v".to_owned()));
}

async fn lost_answer_is_repeated_only_if_safe(partition: &Partition, cluster: &Cluster) {
    let but_the_second = |number| if number == 1 { Fate::Pass } else { Fate::LoseAnswer };
    let (lossy, proxy) = behind_proxy(partition, cluster, but_the_second).await;
    lossy.put("a", "v").await.unwrap();
    assert_eq!(proxy.writes(), 2);
    assert_eq!(class(lossy.create("b", "v").await), ErrorClass::OutcomeUnknown);
    assert_eq!(class(lossy.take(&KeyRange::all()).await), ErrorClass::OutcomeUnknown);
    assert_eq!((proxy.writes(), sort_keys(partition.items()).await), (4, vec!["b".to_owned()]));
}

async fn update_stops_at_an_unknown_outcome(partition: &Partition, cluster: &Cluster) {
    let (lossy, _proxy) = behind_proxy(partition, cluster, |_| Fate::LoseAnswer).await;
    let mut calls = 0;
    let update = lossy.update_json("count", |count| {
        calls += 1;
        count.unwrap_or(0) + 1
    });
    assert_eq!(class(update.await), ErrorClass::OutcomeUnknown);
    assert_eq!((calls, text(partition, "count").await.unwrap()), (1, "1".to_owned()));
}

async fn widest_action_must_be_spelt_out(partition: &Partition, bucket: &Bucket, endpoint: &str) {
    for sk in ["a", "b"] {
        partition.insert(sk, "1.5").await.unwrap();
    }
    let all = || BatchDelete::all(partition.key());
    for result in [
        partition.delete_prefix("").await.map(drop),
        bucket.delete_batch(&[all().prefix("a"), all().prefix("")]).await.map(drop),
        bucket.delete_batch(&[all().start("")]).await.map(drop),
        partition.take(&KeyRange::all().prefix("")).await.map(drop),
        partition.take(&KeyRange::all().start("")).await.map(drop),
        partition.take(&KeyRange::all().reverse().end("")).await.map(drop),
        partition.take_item("").await.map(drop),
        partition.replace("a", "w", &"".into()).await.map(drop),
        bucket.delegate(&Delegation::read(Scope::Prefix(String::new()), HOUR)).map(drop),
        bucket.watch_prefix("").try_next().await.map(drop),
    ] {
        assert!(matches!(result, Err(Error::InvalidArgument(_))), "{result:?}");
    }
    assert_eq!(class(bucket.watch_partitions([""; 0]).try_next().await), ErrorClass::InvalidRequest);
    assert!(matches!(partition.update_json("a", |_| f64::NAN).await, Err(Error::Json(_))));
    let everything = delegated(bucket, &Delegation::read(Scope::AllPartitions, HOUR), endpoint);
    assert_eq!(text(&everything.partition(partition.key()), "a").await.unwrap(), "1.5");
    assert_eq!(bucket.delete_batch(&[all()]).await.unwrap(), [2]);
}

async fn update_keeps_the_expiry(partition: &Partition) {
    let [early, late] = [1, 2].map(|hours| SystemTime::UNIX_EPOCH + HOUR * (1_000_000 + hours));
    let expiry = async |sk| partition.get(sk).await.unwrap().expires_at();
    partition.put("s", "v").expires_at(early).await.unwrap();
    partition.update("s", |_| "kept").await.unwrap();
    assert_eq!(expiry("s").await, Some(early));
    partition.update("s", |_| "given").expires_at(late).await.unwrap();
    assert_eq!(expiry("s").await, Some(late));
    partition.update("s", |_| "permanent").never_expires().await.unwrap();
    assert_eq!(expiry("s").await, None);
    partition.put("s", "v").expires_at(early).await.unwrap();
    partition.update("s", |_| Value::Tombstone).await.unwrap();
    partition.update("s", |_| "new").await.unwrap();
    assert_eq!(expiry("s").await, None);

    let lines = Union::lines();
    for (sk, merge, expected) in [
        ("kept", partition.resolve("kept", &lines), Some(late)),
        ("given", partition.resolve("given", &lines).expires_at(early), Some(early)),
        ("never", partition.resolve("never", &lines).never_expires(), None),
    ] {
        partition.insert(sk, "a\n").expires_at(late).await.unwrap();
        partition.insert(sk, "b\n").expires_at(early).await.unwrap();
        merge.await.unwrap();
        assert_eq!(expiry(sk).await, expected, "{sk}");
    }
    partition.insert("kept", "permanent\n").await.unwrap();
    partition.resolve("kept", &lines).await.unwrap();
    assert_eq!(expiry("kept").await, None);
}

async fn poll_waits_for_a_change(partition: &Partition) {
    let old = partition.put("s", "old").await.unwrap();
    assert_eq!(partition.poll("s", &old.token, Duration::from_secs(1)).await.unwrap(), None);
    let (polled, new) =
        tokio::join!(partition.poll("s", &old.token, HOUR), partition.put("s", "new").into_future());
    assert_eq!(polled.unwrap().unwrap().values, ["new".into()]);
    let new = new.unwrap();
    let (polled, _) =
        tokio::join!(partition.poll("s", &new.token, HOUR), partition.delete("s").into_future());
    assert!(polled.unwrap().unwrap().is_tombstone());
}

async fn conditional_write_is_not_repeated_by_a_proxy(partition: &Partition, cluster: &Cluster) {
    let (repeating, proxy) = behind_proxy(partition, cluster, |_| Fate::LoseAnswerAndRepeat).await;
    // The proxy does repeat a plain write.
    let plain = repeating.insert("plain", "v").await.unwrap();
    assert_eq!(proxy.writes(), 1);
    assert_eq!(class(increment(&repeating).await), ErrorClass::OutcomeUnknown);
    assert_eq!(text(partition, "count").await.unwrap(), "1");
    assert_eq!(class(repeating.create("lock", "mine").await), ErrorClass::OutcomeUnknown);
    assert_eq!(class(repeating.replace("plain", "w", &plain.etag).await), ErrorClass::OutcomeUnknown);
    assert_eq!(class(repeating.delete("lock").if_exists().await), ErrorClass::OutcomeUnknown);
    assert_eq!((proxy.writes(), text(partition, "lock").await), (5, None));
}

async fn etag_survives_a_compressing_proxy(partition: &Partition, cluster: &Cluster) {
    let mark = |line: &str| match line.strip_prefix("etag: ") {
        Some(etag) => Some(format!("etag: W/\"{}-gzip\"", etag.trim_matches('"'))),
        None => Some(line.to_owned()),
    };
    let proxy = LossyProxy::start_rewriting(cluster.members[1].k2v_addr, |_| Fate::Pass, mark).await;
    let compressed = bucket_at(cluster, &proxy.endpoint).partition(partition.key());
    let written = compressed.put("count", "1").await.unwrap();
    assert_eq!(partition.get("count").await.unwrap().etag, Some(written.etag));
    assert_eq!(increment(&compressed).await.unwrap(), 2);
}

async fn watch_of_many_partitions_resumes(partition: &Partition, cluster: &Cluster, bucket: &Bucket) {
    // Encoded, these keys are longer than a URL can be.
    let keys: Vec<_> =
        (0..64).map(|number| format!("{}{number}{}", partition.key(), "é".repeat(200))).collect();
    bucket
        .insert_batch(&keys.iter().map(|pk| BatchInsert::new(pk, "old", "v")).collect::<Vec<_>>())
        .await
        .unwrap();
    let proxy = LossyProxy::start(cluster.members[1].k2v_addr, |_| Fate::Pass).await;
    let mut events = bucket_at(cluster, &proxy.endpoint).watch_partitions(&keys);
    while events.try_next().await.unwrap() != Some(Event::Ready) {}
    proxy.cut().await;
    bucket.insert_item(&keys[63], "new", "v", None).await.unwrap();
    loop {
        match events.try_next().await.unwrap().unwrap() {
            Event::Item { entry, .. } if entry.sort_key == "new" => break,
            event => assert!(!matches!(event, Event::Reset { .. }), "the watch has started again"),
        }
    }
}

/// The proxy makes the client's clock wrong, and a node corrects it.
async fn wrong_clock_is_corrected(partition: &Partition, cluster: &Cluster) {
    let twice = |number| if number < 2 { Fate::RefuseForItsTime } else { Fate::Pass };
    let proxy = LossyProxy::start(cluster.members[1].k2v_addr, twice).await;
    let bucket = bucket_at(cluster, &proxy.endpoint);
    let misled = bucket.partition(partition.key());
    assert!(matches!(misled.create("s", "v").await, Err(Error::ClockSkew(_))));
    let derived_are_valid = async || {
        let url = misled.presign_get("s", HOUR / 2).unwrap();
        let request = http::Request::get(url).body(Full::default()).unwrap();
        let answer = bucket.client().http_client().send(request).await.unwrap();
        let reader = delegated(&bucket, &Delegation::read(Scope::AllPartitions, HOUR / 2), &proxy.endpoint);
        (answer.status() != 403, reader.partition(partition.key()).get("s").await.is_ok())
    };
    assert_eq!(derived_are_valid().await, (false, false));
    misled.create("s", "v").await.unwrap();
    assert_eq!(proxy.writes(), 4);
    assert_eq!(derived_are_valid().await, (true, true));
}

/// The library's own tests show the same for HTTP/2.
async fn watches_do_not_block_other_calls(partition: &Partition, bucket: &Bucket) {
    let mut watches: Vec<_> = (0..120).map(|_| bucket.watch_partitions([partition.key()])).collect();
    for events in &mut watches {
        while events.try_next().await.unwrap() != Some(Event::Ready) {}
    }
    assert_eq!(increment(partition).await.unwrap(), 1);
    for events in &mut watches {
        until_seen(events, &[&format!("{} count", partition.key())]).await;
    }
}

async fn cancelled_calls_leave_the_client_usable(partition: &Partition) {
    let written = partition.put("s", "mine").await.unwrap();
    partition.put("other", "not mine").await.unwrap();
    // Each call is dropped at another stage, and its answer must not reach the next one.
    for turns in (0..20).cycle().take(200) {
        tokio::select! {
            _ = async { tokio::join!(partition.get("other"), partition.poll("s", &written.token, HOUR)) } => panic!("nothing has changed"),
            () = async { for _ in 0..turns { tokio::task::yield_now().await } } => {}
        }
        assert_eq!(text(partition, "s").await.unwrap(), "mine");
    }
    assert_eq!(increment(partition).await.unwrap(), 1);
}

async fn calls_survive_a_killed_node(partition: &Partition, mut half_way: HalfWay) {
    let is_killed = half_way.is_killed.clone();
    // Each writer goes on until it has counted three times after the kill.
    let writer = async |_| {
        let (mut counted, mut unknown, mut since_the_kill) = (0, 0, 0);
        while since_the_kill < 3 {
            match increment(partition).await.map_err(|error| error.class()) {
                Ok(_) => {
                    (counted, since_the_kill) =
                        (counted + 1, since_the_kill + u64::from(*is_killed.borrow()));
                }
                Err(ErrorClass::OutcomeUnknown) => unknown += 1,
                Err(class) => assert_eq!(class, ErrorClass::Unavailable),
            }
        }
        (counted, unknown)
    };
    let killer = async {
        partition.wait_for("count").await.unwrap();
        half_way.kill().await;
    };
    let (tallies, ()) = tokio::join!(join_all((0..3).map(writer)), killer);
    let (counted, unknown) = tallies.iter().fold((0, 0), |sum, tally| (sum.0 + tally.0, sum.1 + tally.1));
    let stored: u64 = partition.get("count").await.unwrap().json().unwrap().unwrap();
    assert!((counted..=counted + unknown).contains(&stored), "{stored} after {tallies:?}");
}

async fn watch_survives_a_killed_node(partition: &Partition, bucket: &Bucket, mut half_way: HalfWay) {
    let (mut watch, mut events) = (partition.watch(), bucket.watch_partitions([partition.key()]));
    watch.try_next().await.unwrap();
    while events.try_next().await.unwrap() != Some(Event::Ready) {}
    partition.put("before", "v").await.unwrap();
    half_way.kill().await;
    partition.put("after", "v").await.unwrap();
    let mut seen = BTreeSet::new();
    while seen.len() < 2 {
        seen.extend(watch.try_next().await.unwrap().unwrap().items.into_iter().map(|entry| entry.sort_key));
    }
    until_seen(&mut events, &["watched before", "watched after"]).await;
}
