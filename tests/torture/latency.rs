//! Measures the latency of one client's sequential calls to nodes that are far apart.

use crate::caller::{Caller, Violations, call};
use crate::cluster::{Plan, TestCluster};
use crate::number;
use crate::service::Service;
use crate::standing::StandingCondition;
use std::sync::Arc;
use std::time::{Duration, Instant};

const NODES: usize = 3;

const CALLS: usize = 400;

/// Which call, through which node, and what a success is.
const KINDS: [(&str, &str, usize, &str, u16); 4] = [
    ("insert", "a replica", 0, "PUT", 204),
    ("read", "a replica", 0, "GET", 200),
    ("insert", "a node without shards", NODES, "PUT", 204),
    ("read", "a node without shards", NODES, "GET", 200),
];

/// The median and the 99th percentile of one kind of call, in milliseconds.
#[derive(Clone, Copy)]
struct Took {
    median: f64,
    slow: f64,
}

/// Prints what calls take near and apart. The machine should do nothing else.
pub(crate) fn run() {
    let one_way = Duration::from_millis(number("DELAY_MS", 5));
    let plan = Plan {
        nodes: NODES,
        seed: 0,
        has_small_disks: false,
        has_volatile_disks: false,
        fakes_clocks: false,
        extra: String::new(),
        standing: StandingCondition::None,
    };
    let violations = Violations::default();
    let mut cluster = TestCluster::start(&plan, Arc::new(Service::new()), &violations);
    cluster.cli(0).run(&[
        "layout",
        "assign",
        "-z",
        "edge",
        "-g",
        &cluster.members[NODES].id,
    ]);
    cluster.cli(0).run(&["layout", "apply", "--version", "2"]);
    cluster.members[NODES].has_role = true;
    cluster.wait_until_whole().expect("the gateway serves");
    let near = KINDS.map(|kind| measure(&cluster, &violations, kind));
    for (from, to) in (0..=NODES).flat_map(|from| (0..=NODES).map(move |to| (from, to))) {
        cluster
            .network
            .change(from, to, |link| link.delay = one_way);
    }
    let apart = KINDS.map(|kind| measure(&cluster, &violations, kind));
    println!(
        "Apart, a packet takes {one_way:?} from node to node. The client is next to the node that it asks."
    );
    println!("| call | through | near: p50 ms | p99 ms | apart: p50 ms | p99 ms | round trips |");
    println!("|---|---|---|---|---|---|---|");
    for ((name, through, ..), (near, apart)) in KINDS.iter().zip(near.iter().zip(&apart)) {
        let trips = (apart.median - near.median) / (2e3 * one_way.as_secs_f64());
        println!(
            "| {name} | {through} | {:.1} | {:.1} | {:.1} | {:.1} | {trips:.1} |",
            near.median, near.slow, apart.median, apart.slow
        );
    }
}

fn measure(
    cluster: &TestCluster,
    violations: &Violations,
    (name, through, at, method, status): (&str, &str, usize, &str, u16),
) -> Took {
    let mut caller = Caller::new(cluster.addrs(), &cluster.credentials, violations, 0);
    let mut took: Vec<f64> = (0..CALLS)
        .map(|n| {
            let mut request = call(
                method,
                &format!("{through} {}", n % 50),
                &[("sort_key", &n.to_string())],
            );
            if method == "PUT" {
                request = request.with_body("x".repeat(256));
            }
            let begun = Instant::now();
            let answer = caller.call(cluster.members[at].addr, request);
            assert_eq!(
                answer.map(|answer| answer.status),
                Some(status),
                "{name} through {through}"
            );
            begun.elapsed().as_secs_f64() * 1e3
        })
        .collect();
    took.sort_by(f64::total_cmp);
    Took {
        median: took[CALLS / 2],
        slow: took[CALLS * 99 / 100],
    }
}
