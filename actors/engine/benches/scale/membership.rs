use crate::{Figures, now};
use std::time::Duration;
use troupe_test_fakes::gossip::{Event, MemberState, World};

const SECOND: Duration = Duration::from_secs(1);

/// Nodes that fail, one after the other.
const FAILURES: usize = 5;

/// How long traffic is counted while nothing happens.
const IDLE: Duration = Duration::from_secs(60);

/// How long traffic is counted from a failure on: about as long as it is gossiped.
const DISSEMINATION: Duration = Duration::from_secs(10);

pub(crate) fn measure(count: usize) -> Figures {
    let memory = resident_bytes();
    let mut world = World::new(count, count as u64);
    let met = world
        .time_until(120 * SECOND, World::is_converged)
        .expect("all nodes meet");
    // Let the gossip about the start die down.
    world.run(60 * SECOND);
    let per_node = resident_bytes().saturating_sub(memory) / count as u64;
    let started = now();
    let bytes = bytes_sent(&world);
    world.run(IDLE);
    let idle = (bytes_sent(&world) - bytes) / count as u64 / IDLE.as_secs();
    let cpu = started.elapsed().as_secs_f64() / IDLE.as_secs_f64() / count as f64;

    let mut seen = Vec::new();
    let mut busiest = 0;
    for failure in 0..FAILURES.min(count / 3) {
        let failed = failure * (count / FAILURES.min(count / 3));
        let bytes = bytes_sent(&world);
        let start = world.now;
        world.kill(failed);
        let took = world.time_until(60 * SECOND, |world| {
            world.all_see(failed, MemberState::Down)
        });
        seen.push(took.expect("all nodes see it"));
        world.run((start + DISSEMINATION).saturating_sub(world.now));
        let time = (world.now - start).as_secs_f64();
        busiest = busiest.max(((bytes_sent(&world) - bytes) as f64 / count as f64 / time) as u64);
        world.run(20 * SECOND);
    }
    seen.sort();
    let leaver = count - 1;
    world.step(leaver, Event::Leave);
    world.kill(leaver);
    let left = world.time_until(60 * SECOND, |world| {
        world.all_see(leaver, MemberState::Down)
    });
    let seconds = |time: Duration| format!("{:.1} s", time.as_secs_f64());
    vec![
        ("all nodes have met", seconds(met)),
        ("all see a failure: median", seconds(seen[seen.len() / 2])),
        ("all see a failure: worst", seconds(seen[seen.len() - 1])),
        (
            "all see a node leave",
            seconds(left.expect("all nodes see it")),
        ),
        ("gossip: bytes/s when idle", idle.to_string()),
        ("gossip: bytes/s after a failure", busiest.to_string()),
        ("gossip: memory", format!("{} KB", per_node / 1000)),
        ("gossip: CPU", format!("{:.3} %", cpu * 100.0)),
    ]
}

fn bytes_sent(world: &World) -> u64 {
    world.nodes.iter().map(|node| node.bytes_sent).sum()
}

/// Memory of this process.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}
