//! Compares a read with `limit=1` at the head of a queue that has many deleted items with the same
//! request for an empty partition.

use crate::load::{Load, Measured, Order, median};
use crate::node::Node;
use crate::workload::{BATCH, Key, Operation, VALUE};
use crate::{Options, k2v};
use serde_json::json;

/// The name for `--only`.
pub(crate) const NAME: &str = "deletions";

/// Fills a queue, deletes all items but the last, and prints a table. Rounds alternate between the
/// two partitions.
pub(crate) fn print(options: &Options, node: &Node) {
    let address = node.server.address;
    let deleted = options.deleted;
    let key = |number: usize| Key {
        partition: "queue".to_owned(),
        sort: format!("{number:012}"),
    };
    let batch = |first: usize| Operation::Batch((first..=deleted).take(BATCH).map(key).collect());
    k2v::store(&node.client(), (0..=deleted).step_by(BATCH).map(batch));
    node.client()
        .delete_batch(&json!([{ "partitionKey": "queue", "end": key(deleted).sort }]))
        .expect(200);

    let measure = |partition: &str, is_reverse: bool, body_bytes_min: usize| {
        let search =
            format!(r#"{{"partitionKey":"{partition}","limit":1,"reverse":{is_reverse}}}"#);
        let request = k2v::Client::new(node).on_bucket("SEARCH", &search);
        Load {
            body_bytes_min,
            ..options.load()
        }
        .run(address, &[request], Order::Repeated)
    };
    println!(
        "| `limit=1` | one item, {deleted} deleted | an empty partition | share | p50 ms | p99 ms |"
    );
    println!("|---|---|---|---|---|---|");
    for (direction, is_reverse) in [("forwards", false), ("reverse", true)] {
        let round = |_| {
            (
                measure("queue", is_reverse, VALUE.len() * 4 / 3),
                measure("empty", is_reverse, 0),
            )
        };
        let rounds: Vec<_> = (0..options.rounds.get()).map(round).collect();
        let median = |figure: fn(&(Measured, Measured)) -> f64| median(rounds.iter().map(figure));
        println!(
            "| {direction} | {:.0} ranges/s | {:.0} ranges/s | {:.0} % | {:.2} | {:.2} |",
            median(|(queue, _)| queue.per_second),
            median(|(_, empty)| empty.per_second),
            median(|(queue, empty)| 100.0 * queue.per_second / empty.per_second),
            median(|(queue, _)| queue.p50_ms),
            median(|(queue, _)| queue.p99_ms),
        );
    }
    println!();
}
