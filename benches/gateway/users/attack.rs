//! The attacks that a hostile user makes within that user's own prefix.

use super::crowd::{Crowd, Habit};
use super::{NOTES, user, watch};
use crate::load::send_all;
use crate::node::Node;
use crate::response::Protocol;
use clap::ValueEnum;
use serde_json::json;
use std::time::Duration;
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_harness::{Admin, Client, Request, base64, now_s};

/// The attacker's prefix, which is also its usual partition.
const EVE: &str = "u/eve/";
/// Values that are assumed to be stored in a second, to choose the time at which all of them
/// expire.
const STORED_PER_SECOND: usize = 40_000;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Attack {
    /// Reads 30 long listings at a trickle
    Trickle,
    /// Leaves 16 listings with long queries unread
    Unread,
    /// Deletes 99,999 items that never existed, with 1 MiB of its own in a bucket for 100,000
    Tombstones,
    /// Stores items with 256 different expiries, with 1 MiB of its own
    Expiries,
    /// Sends failing conditions on 1,000 items of 16 kB in the victim's shard, on 20 connections
    Conditions,
    /// Opens 2,000 watches as four users, and keeps waking them
    Watches,
    /// The same as 30 users, with 68 watches each
    SpreadWatches,
    /// Lets 600,000 values expire at once
    Expired,
    /// Sends batches of 100,000 items
    Batch,
    /// Sends DeleteBatches of 50,000 queries that find only tombstones, on 8 connections
    Deletes,
    /// Leaves a long listing unread as each of 500 users
    Identities,
    /// Sends pipelines of 32 reads and 32 writes to the victim's shard, on 50 connections
    Pipelines,
    /// Leaves 400 pipelines unread, each with 64 reads of 16 kB
    UnreadPipelines,
}

impl Attack {
    /// Stores what the attack needs, and signs its requests.
    pub(super) fn prepare(self, node: &Node, percent: usize) -> Crowd {
        let key = node.client();
        let size = |full: usize| (full * percent).div_ceil(100);
        let has_quota = matches!(self, Attack::Tombstones | Attack::Expiries);
        let eve = &user(&key, EVE, has_quota.then_some(1 << 20));
        let busy =
            |connections, request| Crowd::default().with(connections, Habit::Busy, eve, [request]);
        match self {
            Attack::Trickle => {
                Crowd::default().with(size(30), Habit::Slow, eve, [long_listing(eve, EVE, 1)])
            }
            Attack::Unread => {
                Crowd::default().with(size(16), Habit::Stalled, eve, [long_listing(eve, EVE, 400)])
            }
            Attack::Tombstones => {
                let admin = admin(node);
                let quotas = json!({"quotas": {"maxSize": null, "maxObjects": 100_000}});
                admin
                    .post(
                        "/v2/UpdateBucket",
                        &[("id", &admin.bucket_id(&node.bucket))],
                        &quotas,
                    )
                    .expect(200);
                let deletions = |at| batch(eve, EVE, size(2439), |n| format!(r#""sk":"{at}-{n}""#));
                Crowd::default().with(1, Habit::Busy, eve, (0..41).map(deletions))
            }
            Attack::Expiries => {
                let item = |at| {
                    batch(eve, EVE, 256, |n| {
                        format!(r#""sk":"{at:k<1024}","v":"","expires":4{n:09}"#)
                    })
                };
                Crowd::default().with(1, Habit::Busy, eve, (0..size(50)).map(item))
            }
            Attack::Conditions => {
                let partition = beside_victim(node);
                let value = base64([7; 16_000]);
                eve.call(batch(eve, &partition, size(1000), |n| {
                    format!(r#""sk":"{n}","v":"{value}""#)
                }))
                .expect(204);
                let item = |n| {
                    format!(
                        r#""sk":"{n}","v":"","if":{}"#,
                        json!((n == 0).then_some("absent"))
                    )
                };
                busy(size(20), batch(eve, &partition, size(1000), item))
            }
            Attack::Watches | Attack::SpreadWatches => {
                let (users, watches) = if self == Attack::Watches {
                    (4, size(500))
                } else {
                    (size(30), 68)
                };
                let partition = nested(users);
                eve.put(&partition, "k", None, "v").expect(204);
                let writer = busy(
                    1,
                    eve.put_request(&partition, "k", None, "v")
                        .with("if-match", "*"),
                );
                (0..users).map(nested).fold(writer, |crowd, prefix| {
                    let user = user(&key, &prefix, None);
                    crowd.with(watches, Habit::Watching, &user, [watch(&user, &prefix)])
                })
            }
            Attack::Expired => busy(1, eve.request("GET", None, &[])),
            Attack::Batch => busy(
                1,
                batch(eve, EVE, size(100_000), |n| format!(r#""sk":"{n}","v":"""#)),
            ),
            Attack::Deletes => {
                eve.call(batch(eve, EVE, size(31) * 256, |n| {
                    format!(r#""sk":"{}""#, n / 256)
                }))
                .expect(204);
                let queries =
                    vec![json!({"partitionKey": EVE}).to_string(); size(50_000)].join(",");
                busy(
                    size(8),
                    eve.request("POST", None, &[("delete", "")])
                        .with_body(format!("[{queries}]")),
                )
            }
            Attack::Pipelines => {
                let partition = beside_victim(node);
                let entry = |n: usize| match n % 2 {
                    0 => json!({"pk": partition, "sk": "1"}),
                    _ => {
                        json!({"pk": partition, "transact": {"ops": [{"sk": n.to_string(), "add": 1}]}})
                    }
                };
                let entries: Vec<_> = (0..64).map(entry).collect();
                busy(size(50), eve.pipeline_request(&entries))
            }
            Attack::UnreadPipelines => {
                eve.put(EVE, "k", None, [7; 16_000]).expect(204);
                let reads = eve.pipeline_request(&vec![json!({"pk": EVE, "sk": "k"}); 64]);
                Crowd::default().with(size(400), Habit::Stalled, eve, [reads])
            }
            Attack::Identities => {
                let listing = long_listing(eve, &nested(size(500)), 1);
                (0..size(500)).fold(Crowd::default(), |crowd, depth| {
                    crowd.with(
                        1,
                        Habit::Stalled,
                        &user(&key, &nested(depth), None),
                        [listing.clone()],
                    )
                })
            }
        }
    }

    /// Does what has to end just when the measurement begins.
    pub(super) fn lead_in(self, node: &Node, percent: usize) {
        if self != Attack::Expired {
            return;
        }
        let eve = user(&node.client(), EVE, None);
        let batches = 6 * percent;
        let expires = now_s() + 2 + (1000 * batches / STORED_PER_SECOND) as u64;
        let values = |at| {
            batch(&eve, EVE, 1000, |n| {
                format!(r#""sk":"{at}-{n}","v":"","expires":{expires}"#)
            })
        };
        send_all(
            eve.addr,
            Protocol::Http,
            (0..batches).map(|at| eve.sign(values(at)).to_bytes()),
        );
        if now_s() > expires {
            eprintln!(
                "The values expired before all were stored, so the next row shows a weaker attack."
            );
        }
        while now_s() < expires {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// An InsertBatch. `fields` makes all of an item but its partition.
fn batch(
    user: &Client,
    partition: &str,
    items: usize,
    fields: impl Fn(usize) -> String,
) -> Request {
    let items: Vec<_> = (0..items)
        .map(|n| format!(r#"{{"pk":"{partition}",{}}}"#, fields(n)))
        .collect();
    user.request("POST", None, &[])
        .with_body(format!("[{}]", items.join(",")))
}

/// Stores an item of 4 MiB, and asks for it a hundred times. Braces make a body seem to have many
/// queries.
fn long_listing(user: &Client, partition: &str, braces: usize) -> Request {
    for sibling in 0..4_u8 {
        user.put(partition, "large", None, vec![sibling; 1 << 20])
            .expect(204);
    }
    let queries = vec![json!({"partitionKey": partition, "end": "{".repeat(braces)}); 100];
    user.request("SEARCH", None, &[])
        .with_body(json!(queries).to_string())
}

/// Each depth is the prefix of another user, and all of them cover the deeper ones.
fn nested(depth: usize) -> String {
    format!("{EVE}{}", "/".repeat(depth))
}

/// A partition of the attacker in the victim's shard.
fn beside_victim(node: &Node) -> String {
    let mut bucket = BucketId([0; 32]);
    hex::decode_to_slice(admin(node).bucket_id(&node.bucket), &mut bucket.0)
        .expect("an id is hexadecimal");
    let shard =
        |key: &str| Partition::new(bucket, PartitionKey::new(key).expect("it is short")).shard();
    (0..u32::MAX)
        .map(|n| format!("{EVE}{n}"))
        .find(|key| shard(key) == shard(NOTES))
        .expect("shards are few")
}

fn admin(node: &Node) -> Admin {
    node.started
        .as_ref()
        .expect("the benchmark started it")
        .admin()
}
