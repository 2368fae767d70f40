//! Measures how much a device downloads when it reconnects to a partition in which ten items have
//! changed.

use crate::events::Subscriber;
use crate::wait::TIMEOUT;
use crate::{Client, Cluster, base64, wait_within};
use serde_json::{Value, json};

/// For the nodes. A watch fares the same after any time beyond this delay, so a few seconds stand
/// for 60 days.
pub const SHORT_TOMBSTONE_DELAY: (&str, &str) = ("TROUPE_TOMBSTONE_DELAY_SECONDS", "1");

const PARTITION: &str = "u/ann/notes";
const VALUE_BYTES: usize = 200;

/// The bytes of the events up to `ready`.
#[derive(Debug)]
pub struct Downloads {
    pub first: usize,
    /// After the absence, with `prune`.
    pub pruned: usize,
    /// The same without it.
    pub listed: usize,
}

/// While the device is away, nine items are replaced and one is deleted. Then every node is killed
/// `restarts` times, while other users write and delete, and the tombstone is collected. The nodes
/// must have [`SHORT_TOMBSTONE_DELAY`].
pub fn measure(cluster: &mut Cluster, items: usize, restarts: usize) -> Downloads {
    // As long as a UUID.
    let key = |number: usize| format!("{number:036}");
    let client = cluster.client(0);
    let item = |number| json!({ "pk": PARTITION, "sk": key(number), "v": base64("x".repeat(VALUE_BYTES)) });
    for batch in Vec::from_iter((0..items).map(item)).chunks(500) {
        client.insert_batch(&Value::from(batch)).expect(204);
    }
    (0..cluster.members.len()).for_each(|at| cluster.wait_for_gauge(at, "items", items as u64));
    let first = catch_up(&client, &json!({ "partitions": [PARTITION] }));
    let token = |number| client.read(PARTITION, &key(number)).token;
    for number in (1..10).map(|tenth| tenth * items / 10) {
        client
            .put(
                PARTITION,
                &key(number),
                Some(&token(number)),
                "y".repeat(VALUE_BYTES),
            )
            .expect(204);
    }
    client
        .delete(PARTITION, &key(1), Some(&token(1)))
        .expect(204);
    for round in 0..restarts {
        for at in 0..cluster.members.len() {
            cluster.kill(at);
            cluster.start_node(at);
            cluster.wait_until_served(at);
        }
        for user in (0..20).map(|user| format!("u/{user}/{round}")) {
            client
                .delete(&user, "k", Some(&client.write(&user, "k", None, "v").token))
                .expect(204);
        }
    }
    // In a cluster that takes several comparisons.
    cluster.release_permit();
    wait_within(3 * TIMEOUT, "the deletion is forgotten", || {
        match client.get(PARTITION, &key(1)) {
            answer if answer.status == 404 => Ok(()),
            answer => Err(answer.to_string()),
        }
    });
    let resume = |prune: bool| {
        catch_up(
            &client,
            &json!({ "partitions": [PARTITION], "lastEventId": first.last_id, "prune": prune }),
        )
    };
    let pruned = resume(true);
    let listed = resume(false);
    assert!(pruned.reasons.is_empty() && pruned.events.iter().any(|event| event == "prune"));
    assert_eq!(listed.reasons, ["expired"]);
    Downloads {
        first: first.bytes,
        pruned: pruned.bytes,
        listed: listed.bytes,
    }
}

fn catch_up(client: &Client, body: &Value) -> Subscriber {
    let request = client
        .request("POST", None, &[("watch", "")])
        .with_body(body.to_string());
    let mut subscriber = client.follow(request);
    subscriber.until("ready");
    subscriber
}
