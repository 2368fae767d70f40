//! Measures how long one fault stops transactions on the nodes that can still reach a majority,
//! under a standing condition.

use crate::caller::{Caller, Violations, call};
use crate::cluster::{Plan, TestCluster};
use crate::driver::keep_logs;
use crate::faults::named;
use crate::history::Outcome;
use crate::number;
use crate::service::Service;
use crate::standing::StandingCondition;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};
use troupe_harness::promised;

const NODES: usize = 3;

/// Enough that each node leads some.
const PARTITIONS: usize = 12;

/// The promise, beside five calm transactions.
const GAP_MAX: Duration = Duration::from_secs(5);

const CLIENT_REST: Duration = Duration::from_millis(100);

/// How long the clients are watched before a fault, and after its end.
const CALM: Duration = Duration::from_secs(2);

pub(crate) fn run() {
    let standing = StandingCondition::given();
    let seed = number("SEED", 0);
    let plan = Plan {
        nodes: NODES,
        seed,
        has_small_disks: false,
        has_volatile_disks: standing.flush_time().is_some(),
        fakes_clocks: standing == StandingCondition::WrongClock,
        extra: String::new(),
        standing,
    };
    let mut cluster = TestCluster::start(&plan, Arc::new(Service::new()), &Violations::default());
    let mut rng = StdRng::seed_from_u64(seed);
    // Each leader gets its ballot first.
    gaps_during(&mut cluster, None, None, |_| sleep(CALM));
    let gaps = gaps_during(&mut cluster, None, None, |_| sleep(CALM));
    // A fault can leave no majority without the farthest site, so the slowest client counts.
    let calm = gaps
        .into_iter()
        .map(median)
        .max()
        .expect("there are clients");
    let bound = GAP_MAX + 5 * calm;
    // A node that has kept failing leads last for long, so the half-broken ones come after the
    // others.
    let mut names = vec!["stop", "kill", "hang", "cut-node"];
    names.extend(plan.has_volatile_disks.then_some("slow-flushes"));
    names.push("small-mtu");
    for (name, at) in names
        .into_iter()
        .zip((0..NODES).cycle().skip(seed as usize % NODES))
    {
        let fault = named(name).expect("there is such a fault");
        let gaps = gaps_during(&mut cluster, Some(at), Some(name), |cluster| {
            (fault.begin)(cluster, at, &mut rng).expect("the fault strikes");
            sleep(if name == "small-mtu" {
                3 * bound
            } else {
                bound + CALM / 2
            });
            (fault.end)(cluster, at, &mut rng).expect("the fault ends");
            cluster.wait_until_whole().expect("the node returns");
            sleep(CALM);
        });
        let gap = gaps.into_iter().flatten().max().expect("there are clients");
        cluster.say(&format!(
            "{name} of node {at}: no success for {gap:.1?}, and {calm:.1?} when calm"
        ));
        // Each of the two links fails at its own first large packet, and so the second may begin to
        // when the first is lost.
        let bound = if name == "small-mtu" {
            bound + GAP_MAX
        } else {
            bound
        };
        if gap > promised(bound) {
            cluster.violations.add(format!(
                "{name} of node {at} stopped transactions for more than {bound:.1?}"
            ));
        }
    }
    let violations = cluster.violations.all();
    if !violations.is_empty() {
        keep_logs(&cluster);
    }
    assert!(
        violations.is_empty(),
        "{} promises were broken",
        violations.len()
    );
}

fn median(mut gaps: Vec<Duration>) -> Duration {
    gaps.sort_unstable();
    gaps[gaps.len() / 2]
}

/// Counts in each partition through each node but the `struck` one. Returns each client's waits for
/// its next success.
fn gaps_during(
    cluster: &mut TestCluster,
    struck: Option<usize>,
    fault: Option<&str>,
    act: impl FnOnce(&mut TestCluster),
) -> Vec<Vec<Duration>> {
    let is_over = &AtomicBool::new(false);
    scope(|scope| {
        let mut clients = Vec::new();
        for at in (0..NODES).filter(|at| Some(*at) != struck) {
            for partition in 0..PARTITIONS {
                let mut caller = Caller::new(
                    cluster.addrs(),
                    &cluster.credentials,
                    &cluster.violations,
                    0,
                );
                caller.allows_unknown = !matches!(fault, None | Some("stop" | "slow-flushes"));
                // One large value for each node blocks its link, and fits into a thin uplink.
                let is_large = fault == Some("small-mtu") && partition == 0;
                clients.push(scope.spawn(move || {
                    count(&mut caller, at, &format!("p{partition}"), is_large, is_over)
                }));
            }
        }
        // A panic must end the clients too.
        let acted = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| act(cluster)));
        is_over.store(true, Ordering::Relaxed);
        acted.expect("the fault is carried out");
        clients
            .into_iter()
            .map(|client| client.join().expect("a client does not panic"))
            .collect()
    })
}

/// The requests have no ids, so a client cannot find out an unknown outcome by repeating them.
fn count(
    caller: &mut Caller,
    at: usize,
    partition: &str,
    is_large: bool,
    is_over: &AtomicBool,
) -> Vec<Duration> {
    let large = if is_large {
        format!(r#",{{"sk":"v","set":"{}"}}"#, "A".repeat(4000))
    } else {
        String::new()
    };
    let body = format!(r#"{{"ops":[{{"sk":"n","add":1}}{large}]}}"#);
    let request = call("POST", partition, &[("transact", "")]).with_body(body);
    let mut gaps = Vec::new();
    let mut since = Instant::now();
    while !is_over.load(Ordering::Relaxed) {
        let answer = caller.call(caller.addrs[at], request.clone());
        if caller.result(&format!("{partition} at node {at}"), answer.as_ref()) == Outcome::Done {
            gaps.push(since.elapsed());
            since = Instant::now() + CLIENT_REST;
        }
        sleep(CLIENT_REST);
    }
    gaps.push(since.elapsed());
    gaps
}
