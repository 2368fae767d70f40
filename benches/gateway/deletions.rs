//! `limit=1` at the head of a queue with many deleted items, beside the same request for an empty partition.

use crate::load::{Load, Order, head_of};
use crate::node::Node;
use crate::requests::{BATCH, VALUE, batch_body, signer};
use crate::{CONNECTIONS, Options, median};
use std::rc::Rc;

/// The name for `--only`.
pub(crate) const NAME: &str = "deletions";

/// Fills a queue, deletes all items but the last, and prints a table. Rounds alternate between the two partitions.
pub(crate) fn print(options: &Options, node: &Node) {
    let (signer, path, deleted) = (signer(node), format!("/{}", node.bucket), options.deleted);
    let name = |number: usize| ("queue".to_owned(), format!("{number:012}"));
    let batch = |first: usize| batch_body((first..=deleted).take(BATCH).map(name));
    let batches =
        (0..=deleted).step_by(BATCH).map(|first| signer.request("POST", &path, "", "*/*", &batch(first)));
    let filling = Load { connections: 4, seconds: 3600.0, warm_up_seconds: 0.0, body_bytes_min: 0 };
    filling.run(node.address, &Rc::new(batches.collect()), Order::Once);
    let range = format!(r#"[{{"partitionKey":"queue","end":"{}"}}]"#, name(deleted).1);
    let head = head_of(node.address, &signer.request("POST", &path, "delete=", "*/*", range.as_bytes()));
    assert!(head.starts_with("HTTP/1.1 200"), "the deletion was answered: {head}");

    let measure = |partition: &str, is_reverse: bool, body_bytes_min: usize| {
        let query = format!(r#"[{{"partitionKey":"{partition}","limit":1,"reverse":{is_reverse}}}]"#);
        let request = signer.request("SEARCH", &path, "", "application/json", query.as_bytes());
        let load =
            Load { connections: CONNECTIONS, seconds: options.seconds, warm_up_seconds: 0.5, body_bytes_min };
        load.run(node.address, &Rc::new(vec![request]), Order::Repeated)
    };
    println!("\n| `limit=1` | one item, {deleted} deleted | an empty partition | share | p50 ms | p99 ms |");
    println!("|---|---|---|---|---|---|");
    for (direction, is_reverse) in [("forwards", false), ("reverse", true)] {
        let round = |_| (measure("queue", is_reverse, VALUE.len() * 4 / 3), measure("empty", is_reverse, 0));
        let (queue, empty) = (0..options.rounds.get()).map(round).unzip();
        let (queue, empty) = (median(queue), median(empty));
        println!(
            "| {direction} | {:.0} ranges/s | {:.0} ranges/s | {:.0} % | {:.2} | {:.2} |",
            queue.per_second,
            empty.per_second,
            100.0 * queue.per_second / empty.per_second,
            queue.p50_ms,
            queue.p99_ms,
        );
    }
}
