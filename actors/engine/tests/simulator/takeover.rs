//! Checks how long a single fault stops the transactions of the nodes that it does not affect
//! directly.

use crate::machine::Machine;
use crate::plan::{Event, InjectedFault};
use crate::run::{Promise, Run};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::limits::PING_INTERVAL_MS;
use troupe_engine::Engine;

/// What `docs/reference/guarantees.md` allows for each fault.
const FAULT_MS: u64 = 5000;

/// The part of [`FAULT_MS`] that a fault may cost later, when a disk's probation ends and its
/// node leads again. That can fall into the next fault.
const RETURN_MS: u64 = FAULT_MS / 2;

/// Lasts as long as its fault.
pub(crate) struct Takeover {
    fault: InjectedFault,
    began_ms: u64,
    /// How long each slow call has waited, by its machine and its beginning.
    slow_calls: BTreeMap<usize, BTreeMap<u64, u64>>,
    /// The machines whose disks have recovered from an earlier fault, and still rank lower.
    on_probation: BTreeSet<usize>,
    /// When a machine has last left `on_probation`.
    returned_ms: Option<u64>,
}

impl Takeover {
    pub(crate) fn begin(run: &Run, fault: &InjectedFault) -> Takeover {
        Takeover {
            fault: fault.clone(),
            began_ms: run.now_ms(),
            slow_calls: BTreeMap::new(),
            on_probation: BTreeSet::new(),
            returned_ms: None,
        }
    }

    pub(crate) fn check(&mut self, run: &Run, machines: &[Machine]) {
        self.check_failures(run);
        self.record_returns(run, machines);

        // The guarantee adds the time of five undisturbed transactions.
        let usual_ms = 5 * run.plan.speeds.transaction_ms();
        let event = self.fault.event;
        for (machine, since_ms) in run.oracles.bank.borrow().waiting() {
            // Both ends of one cut link still reach a majority.
            let is_victim = self.fault.machines.contains(&machine) && event != Event::LinkDropout;
            let waited_ms = run.now_ms() - since_ms.max(self.began_ms);
            if is_victim || waited_ms <= usual_ms {
                continue;
            }

            // Two nodes lead until a ping has told the substitute of the return.
            let meets_return = self
                .returned_ms
                .is_some_and(|returned_ms| since_ms <= returned_ms + PING_INTERVAL_MS);
            if meets_return && waited_ms <= RETURN_MS {
                continue;
            }

            let calls = self.slow_calls.entry(machine).or_default();
            calls.insert(since_ms, waited_ms);
            let is_late = if event == Event::WrongMtu {
                // It is one fault for each of two links, at that link's first large packet.
                calls.values().sum::<u64>() > 2 * FAULT_MS + usual_ms
            } else {
                // After the takeover, a sound leader serves at the usual pace.
                run.now_ms() > self.began_ms + FAULT_MS + usual_ms
            };
            if is_late {
                let waits = calls.values();
                run.fail(
                    Promise::TakeoversAreQuick,
                    format_args!("{event:?}: node {machine} has waited for {waits:?} ms"),
                );
            }
        }
    }

    fn record_returns(&mut self, run: &Run, machines: &[Machine]) {
        let was_slow = |engine: &Engine| engine.shards.committer().health().was_slow;
        let on_probation = (0..machines.len())
            .filter(|number| machines[*number].with_engine(was_slow) == Some(true))
            .collect();
        if !self.on_probation.is_subset(&on_probation) {
            self.returned_ms = Some(run.now_ms());
        }
        self.on_probation = on_probation;
    }

    /// Once the others have noticed that a node is gone, they serve every call.
    fn check_failures(&self, run: &Run) {
        if !matches!(self.fault.event, Event::Crash | Event::NodeDropout) {
            return;
        }
        for (machine, began_ms) in run.oracles.failed_calls.borrow().iter() {
            if !self.fault.machines.contains(machine) && *began_ms > self.began_ms + FAULT_MS {
                run.fail(
                    Promise::CallsAreServed,
                    format_args!("node {machine} does not serve on"),
                );
            }
        }
    }
}
