//! Measures how much a device downloads when it reconnects after its cursor has expired.

use crate::{Options, node};
use troupe_harness::Cluster;
use troupe_harness::absence::{Downloads, SHORT_TOMBSTONE_DELAY, measure};

/// The name for `--only`.
pub(crate) const NAME: &str = "absence";

pub(crate) fn print(options: &Options) {
    let items = options.device_items;
    println!(
        "| a device with {items} items | first download | return | return with `prune` |\n|---|---|---|---|"
    );
    for (name, nodes) in [("one node", 1), ("three nodes", 3)] {
        let mut cluster = node::with_environment(|environment| {
            let environment = [environment, &[SHORT_TOMBSTONE_DELAY]].concat();
            Cluster::start_at_once(&options.binary, nodes, "", &environment)
        });
        let Downloads {
            first,
            pruned,
            listed,
        } = measure(&mut cluster, items, 2);
        let percent = 100.0 * pruned as f64 / first as f64;
        let [first, pruned, listed] = [first, pruned, listed].map(|bytes| bytes / 1000);
        println!("| {name} | {first} kB | {listed} kB | {pruned} kB, {percent:.1} % |");
    }
    println!();
}
