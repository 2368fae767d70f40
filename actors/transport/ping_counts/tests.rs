use super::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeSet;

const NODE: NodeId = NodeId([9; 32]);
const PEERS: [NodeId; 2] = [NodeId([0; 32]), NodeId([1; 32])];

/// A process of the node. The oracle numbers all pings, and knows which of them the process has
/// answered.
#[derive(Clone)]
struct Process {
    counts: PingCounts,
    answered: BTreeSet<u64>,
    is_linked: [bool; 2],
}

impl Process {
    fn start(run: u64) -> Process {
        Process {
            counts: PingCounts::new(run, Vec::new()),
            answered: BTreeSet::new(),
            is_linked: [false; 2],
        }
    }
}

/// A node that restarts and is reverted once, and two peers that restart. Pongs are delayed,
/// reordered and lost. Returns the first wrong verdict.
fn simulate(seed: u64) -> Result<(), String> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut below = |bound: usize| random.next_u32() as usize % bound;
    let mut peers = [0, 1].map(|run| PingCounts::new(run, Vec::new()));
    let mut node = Process::start(0);
    let mut snapshot = None;
    let mut was_reverted = false;
    let mut pongs: [Vec<(u64, PingCount)>; 2] = Default::default();
    // The pings whose pongs have arrived, and the process that answered.
    let mut confirmed: [Vec<(u64, u64)>; 2] = Default::default();
    for step in 1..100 {
        let at = below(2);
        let run = node.counts.run;
        match below(20) {
            0 => node = Process::start(step),
            1 => peers[at] = PingCounts::new(step, peers[at].records()),
            2 if !was_reverted => {
                snapshot = Some(Process {
                    is_linked: [false; 2],
                    ..node.clone()
                });
            }
            3 if snapshot.is_some() => {
                node = snapshot.take().unwrap();
                was_reverted = true;
                pongs = Default::default();
            }
            4..8 => {
                let is_behind = confirmed[at]
                    .iter()
                    .any(|(ping, by)| *by == run && !node.answered.contains(ping));
                if node.counts.is_reverted(PEERS[at], &peers[at].of(NODE)) != is_behind {
                    return Err(format!(
                        "seed {seed}, step {step}: the verdict should be {is_behind}"
                    ));
                }
                node.is_linked[at] = !is_behind;
            }
            8..15 if node.is_linked[at] => {
                node.answered.insert(step);
                pongs[at].push((
                    step,
                    PingCount {
                        run,
                        pings: node.counts.count_ping(PEERS[at]),
                    },
                ));
            }
            _ if pongs[at].is_empty() => {}
            _ => {
                let (ping, count) = pongs[at].swap_remove(below(pongs[at].len()));
                peers[at].record(NODE, count);
                confirmed[at].push((ping, count.run));
            }
        }
    }
    Ok(())
}

#[test]
fn a_process_is_found_reverted_exactly_if_it_has_forgotten_a_pong_that_arrived() {
    (0..2000).try_for_each(simulate).unwrap();
}

#[test]
fn only_the_latest_processes_of_a_peer_are_remembered() {
    let mut peer = PingCounts::new(0, Vec::new());
    let reverted = PingCounts::new(1, Vec::new());
    for run in 1..=PEER_PROCESSES_REMEMBERED_MAX as u64 {
        peer.record(NODE, PingCount { run, pings: 1 });
        assert!(reverted.is_reverted(PEERS[0], &peer.of(NODE)));
    }
    peer.record(NODE, PingCount { run: 0, pings: 1 });
    assert!(!reverted.is_reverted(PEERS[0], &peer.of(NODE)));
}
