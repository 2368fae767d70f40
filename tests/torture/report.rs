//! Reports the parameters and results of a run, as a readable row and as a line of JSON for the
//! summary table.

use crate::hostile_user::HostileCalls;
use crate::resources::Resources;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

/// How often a fault struck, and the longest time without service from its beginning to the next
/// one's.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Struck {
    pub(crate) times: u64,
    pub(crate) gap: Duration,
}

#[derive(Default)]
pub(crate) struct Report {
    pub(crate) faults: String,
    pub(crate) condition: &'static str,
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) seconds: u64,
    /// What was done to the cluster.
    pub(crate) struck: BTreeMap<&'static str, Struck>,
    pub(crate) operations: u64,
    pub(crate) acknowledged: u64,
    pub(crate) unknown: u64,
    /// Not among the `operations`.
    pub(crate) hostile_calls: HostileCalls,
    /// The longest time without service while it could be expected.
    pub(crate) gap: Duration,
    /// From the end of the last fault until every pair of replicas was compared and found equal.
    pub(crate) equal_after: Option<Duration>,
    /// How many processes wanted the machine's cores in the last minute: with many more than cores,
    /// gaps are the machine's.
    pub(crate) load: String,
    pub(crate) violations: Vec<String>,
    /// Why faults could not be done, if so.
    pub(crate) not_done: Vec<String>,
    /// What the nodes held meanwhile, where that was watched.
    pub(crate) held: Vec<(Duration, Resources)>,
}

impl Report {
    pub(crate) fn print(&self) {
        println!(
            "| faults | condition | seed | nodes | seconds | strikes | operations | acknowledged | unknown | violations | longest gap | equal after | load |"
        );
        println!(
            "| {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {:.1} s | {} | {} |",
            self.faults,
            self.condition,
            self.seed,
            self.nodes,
            self.seconds,
            self.struck.values().map(|struck| struck.times).sum::<u64>(),
            self.operations,
            self.acknowledged,
            self.unknown,
            self.violations.len(),
            self.gap.as_secs_f64(),
            self.equal_after.map_or("never".to_owned(), |after| format!(
                "{:.1} s",
                after.as_secs_f64()
            )),
            self.load,
        );
        self.hostile_calls.print();
        self.not_done
            .iter()
            .for_each(|why| println!("not done: {why}"));
        self.violations
            .iter()
            .for_each(|violation| println!("BROKEN: {violation}"));
    }

    /// Adds a line to a file.
    pub(crate) fn append_to(&self, path: &str) -> std::io::Result<()> {
        let struck = self.struck.iter().map(|(name, struck)| {
            (
                (*name).to_owned(),
                json!({ "times": struck.times, "gap_ms": struck.gap.as_millis() as u64 }),
            )
        });
        // Seconds, then of each node its number, descriptors, KiB of memory, and KiB of disk.
        let held = self
            .held
            .iter()
            .map(|(at, held)| json!([at.as_secs(), held.to_json()]));
        let line = json!({
            "faults": self.faults,
            "condition": self.condition,
            "seed": self.seed,
            "nodes": self.nodes,
            "seconds": self.seconds,
            "struck": struck.collect::<serde_json::Map<String, Value>>(),
            "operations": self.operations,
            "acknowledged": self.acknowledged,
            "unknown": self.unknown,
            "hostile_calls": self.hostile_calls,
            "gap_ms": self.gap.as_millis() as u64,
            "equal_after_ms": self.equal_after.map(|after| after.as_millis() as u64),
            "load": self.load,
            "violations": self.violations,
            "not_done": self.not_done,
            "held": held.collect::<Vec<_>>(),
        });
        let mut file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(path)?;
        // In one piece: runs beside each other write to the same file.
        file.write_all(format!("{line}\n").as_bytes())
    }
}
