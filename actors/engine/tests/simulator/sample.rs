//! The sample of seeds that `.ci/run simulator_sample` runs. It needs an optimised build.
//!
//! Any change to the engine changes how each seed runs. So the sample does not rely on lucky seeds:
//! each line names the clients and the faults to combine, and the seeds choose the rest.

use crate::assert_all_hold;

const SAMPLE: &[&str] = &[
    // Reads, writes and their repair.
    "--nodes 1 --workload Notes --only PowerCut,TornWrite,FullDisk --search 3",
    "--nodes 3 --workload Notes --only PowerCut,Hang --pace busy --search 2",
    "--nodes 3 --workload Notes --only FullDisk,Congestion --pace busy --search 2",
    "--nodes 3 --workload Notes --only NodeDropout,Crash --limits tiny --search 3",
    "--nodes 3 --workload Notes --only LostDisk,OlderDisk,LinkDropout --search 3",
    "--nodes 5 --workload Notes --only LayoutChange,NodeDropout",
    // Transactions and their outcomes.
    "--nodes 3 --workload Transfers --only Crash,OneWayCut --pace busy --search 2",
    "--nodes 3 --workload Transfers --only LostDisk --search 2",
    "--nodes 5 --workload Transfers --only LayoutChange --faults 4 --search 2",
    "--nodes 3 --workload Counter --only LinkDropout,SlowDisk --pace busy --search 2",
    "--nodes 3 --workload Jobs --only NodeDropout,FullDisk --limits tiny --search 3",
    "--scenario Days --nodes 3 --workload Counter --only Restart --pace busy --search 2",
    // Polls and watches.
    "--nodes 4 --workload Listeners --only LayoutChange,LinkDropout,Hang --search 2",
    "--scenario Days --nodes 3 --workload Subscribers --limits tiny",
    // Keys and users.
    "--nodes 3 --workload Access --search 2",
    // The others serve on.
    "--scenario Takeovers --workload Notes --only Crash,NodeDropout --faults 4",
    // Whatever the seeds draw.
    "--scenario Faults --search 8",
    "--scenario Days --search 3",
    "--scenario Takeovers --search 2",
    "--scenario Clocks --search 4",
    "--scenario Rollbacks --search 12",
    // Further lines come last, so that the others keep their seeds.
    // A node with a new disk and a wrong clock.
    "--scenario Clocks --nodes 3 --only ClockJump,LostDisk --pace busy --search 3",
    // A leader that stops in the middle of a decision.
    "--scenario Days --nodes 5 --workload Transfers --only Restart --pace usual --search 4",
    // Transactions on values that expire, and under a quota.
    "--nodes 3 --workload Locks --only Crash,WrongClock --search 2",
    // Reads that fail, and the salvage of the store.
    "--nodes 3 --workload Notes --only UnreadableRows,LinkDropout --search 3",
    "--nodes 3 --workload Transfers --only UnreadableRows,Crash --search 2",
    // Proposals that omit values which a replica may lack.
    "--nodes 3 --workload Locks --only LinkDropout,Crash --limits tiny --pace busy --search 3",
];

#[test]
#[ignore = "long: run `.ci/run simulator_sample`"]
fn the_ci_seeds_keep_every_invariant() {
    // Equal seeds would draw equal conditions and limits in all lines.
    for (line, options) in (1..).zip(SAMPLE) {
        assert_all_hold(&format!("{options} --seed {}", line * 1000));
    }
}

/// A node's older disk names a shard that has since moved away. The node once waited for ever for
/// that shard to recover. About one seed in fifty gets there, so a change of the engine may need others.
#[test]
#[ignore = "long: run `.ci/run simulator_sample`"]
fn a_node_recovers_on_a_disk_from_before_two_layout_changes() {
    for seed in [3_346_090, 3_346_128, 3_346_141, 3_346_145] {
        assert_all_hold(&format!("--scenario Rollbacks --seed {seed}"));
    }
}
