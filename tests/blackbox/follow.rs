//! One client polls a range while other clients write to it. The client must miss no final state,
//! and its seen marker must stay small.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use troupe_harness::{Client, Item, base64, page_items, rounds, shared_node, unique};

const KEYS: usize = 500;
const WRITERS: usize = 4;

/// The latest state of each sort key that a subscriber has received.
#[derive(Default)]
struct Subscriber {
    shown: BTreeMap<String, Item>,
    marker: Value,
}

impl Subscriber {
    /// Polls once, and returns whether there were changes.
    fn ask(&mut self, client: &Client, pk: &str, range: &Value, timeout_s: u64) -> bool {
        let mut body = range.clone();
        body["seenMarker"] = self.marker.clone();
        body["timeout"] = json!(timeout_s);
        let answer = client.poll_range(pk, &body).settled();
        if answer.status == 304 {
            return false;
        }
        let page = answer.expect(200).json();
        self.shown.extend(page_items(&page));
        let marker = page["seenMarker"].as_str().unwrap();
        assert!(marker.len() < 4096, "a marker of {} bytes", marker.len());
        self.marker = json!(marker);
        true
    }

    /// Polls until no changes are left. Without writers that must be soon: a change is not
    /// delivered for ever.
    fn catch_up(&mut self, client: &Client, pk: &str, range: &Value) {
        for _ in 0..5 {
            if !self.ask(client, pk, range, 1) {
                return;
            }
        }
        panic!("the same changes come again and again");
    }
}

/// Writer `w` of several writes its share, alternating batches and single writes. Every value is
/// unique.
fn write_share(client: &Client, pk: &str, w: usize, writes: usize) {
    let key = |i: usize| format!("{}/{:04}", ["a", "b"][i % 2], i % KEYS);
    let mut written = 0;
    while written < writes {
        let batch = if written % 100 < 80 { 20 } else { 1 };
        let address = |i: usize| key((written + i) * WRITERS + w);
        let value = |i: usize| format!("{w}:{}", written + i);
        if batch == 1 {
            client.put(pk, &address(0), None, value(0)).expect(204);
        } else {
            let items: Vec<_> = (0..batch)
                .map(|i| json!({ "pk": pk, "sk": address(i), "v": base64(value(i)) }))
                .collect();
            client.insert_batch(&Value::Array(items)).expect(204);
        }
        written += batch;
    }
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn every_final_state_is_delivered_whatever_part_of_the_range_is_followed() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("follow");
    let writes = rounds("FOLLOWED_WRITES", 10_000);
    let is_over = AtomicBool::new(false);
    let ranges = [
        json!({}),
        json!({ "prefix": "a/" }),
        json!({ "start": "b/0100", "end": "b/0400" }),
    ];
    let mut subscribers: Vec<Subscriber> = ranges.iter().map(|_| Subscriber::default()).collect();
    thread::scope(|scope| {
        for (subscriber, range) in subscribers.iter_mut().zip(&ranges) {
            let client = client.clone();
            let pk = &pk;
            let is_over = &is_over;
            scope.spawn(move || {
                while !is_over.load(Ordering::Acquire) {
                    subscriber.ask(&client, pk, range, 1);
                }
                subscriber.catch_up(&client, pk, range);
            });
        }
        let writers: Vec<_> = (0..WRITERS)
            .map(|w| {
                let client = client.clone();
                let pk = &pk;
                scope.spawn(move || write_share(&client, pk, w, writes / WRITERS))
            })
            .collect();
        writers
            .into_iter()
            .for_each(|writer| writer.join().unwrap());
        // Tombstones are changes like any other.
        client
            .delete_batch(&json!([{ "partitionKey": pk, "prefix": "b/03" }]))
            .expect(200);
        is_over.store(true, Ordering::Release);
    });
    for (subscriber, range) in subscribers.iter().zip(&ranges) {
        let mut query = range.clone();
        query["partitionKey"] = json!(pk);
        query["tombstones"] = json!(true);
        let truth: BTreeMap<_, _> = client.list(&query).into_iter().collect();
        assert!(!truth.is_empty());
        assert_eq!(subscriber.shown.len(), truth.len(), "{range}");
        for (sk, item) in &truth {
            assert_eq!(subscriber.shown.get(sk), Some(item), "{range}: {sk}");
        }
    }
}
