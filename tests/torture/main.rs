//! Runs a cluster of real processes in network namespaces, and injects faults of networks, disks,
//! machines and operators.
//!
//! `cargo test --test torture` takes a minute, and chooses all faults from a seed. These
//! environment variables change a run:
//!
//! * `TROUPE_TORTURE_SECONDS` and `TROUPE_TORTURE_SEED`: the duration and the seed.
//! * `TROUPE_TORTURE_FAULTS`: a comma-separated list of fault names.
//! * `TROUPE_TORTURE_CONDITION`: a standing condition, which lasts for the whole run.
//! * `TROUPE_TORTURE_NODES`: the number of nodes, 3 to 5.
//! * `TROUPE_TORTURE_REPORT`: a file to which each run appends a line of JSON.
//! * `TROUPE_TORTURE_REST_MS`: the delay between two calls of a client.
//! * `TROUPE_TORTURE_CONFIG`: an extra line for the nodes' configuration.
//!
//! `TROUPE_TORTURE_MODE` selects another test:
//!
//! * `backups`: restores from a continuous backup that was made under faults.
//! * `many`: many runs. `table` summarises the runs in a report.
//! * `soak`: hours at a low rate.
//! * `latency`: the latency with distant nodes.
//! * `power`: a power cut at each disk flush.
//! * `upgrade`: a rolling upgrade. `rehearsal` upgrades to a trial build of the next format
//!   version.
//! * `takeover`: the time until another node becomes the leader.
//! * `race`: competing conditional writes, transactions and takes.
//!
//! See `tests/torture/README.md`.

#![cfg(target_os = "linux")]
#![expect(clippy::expect_used, reason = "a run that cannot go on has failed")]

mod backups;
mod caller;
mod checker;
mod clients;
mod cluster;
mod converge;
mod driver;
mod faults;
mod history;
mod hostile_user;
mod latency;
mod many;
mod power;
mod race;
mod report;
mod resource_trend;
mod resources;
mod service;
mod soak;
mod standing;
mod table;
mod takeover;
mod upgrade;
mod volatile;

use driver::{Options, Pace};
use standing::StandingCondition;
use troupe_harness::network;
use upgrade::NewBinary;

fn set(name: &str) -> Option<String> {
    std::env::var(format!("TROUPE_TORTURE_{name}"))
        .ok()
        .filter(|text| !text.is_empty())
}

fn number(name: &str, default: u64) -> u64 {
    set(name).map_or(default, |text| text.parse().expect("a number"))
}

/// The name of the test below, for the modes that run it in another process.
const TEST_NAME: &str = "whatever_is_done_to_a_cluster_it_keeps_its_guarantees";

#[test]
fn whatever_is_done_to_a_cluster_it_keeps_its_guarantees() {
    let mode = set("MODE").unwrap_or_default();
    if mode == "table" {
        println!(
            "{}",
            table::of(&set("REPORT").expect("TROUPE_TORTURE_REPORT names a report"))
        );
        return;
    }
    if mode == "racer" {
        return race::racer::run();
    }
    if mode == "disks" {
        return volatile::server::run();
    }
    if let Some(why) = network::obstacle().or_else(|| StandingCondition::given().obstacle()) {
        panic!("this machine cannot run the suite: {why}");
    }
    network::sweep();
    match mode.as_str() {
        "" => driver::run_and_judge(&Options::given(60, Pace::fast())),
        "backups" => backups::run(),
        "many" => many::run(),
        "power" => power::run(),
        "race" => race::run(),
        "soak" => soak::run(),
        "takeover" => takeover::run(),
        "upgrade" => upgrade::run(NewBinary::Release),
        "rehearsal" => upgrade::run(NewBinary::Rehearsal),
        "latency" => latency::run(),
        other => {
            panic!(
                "there is no mode `{other}`: backups, many, power, race, rehearsal, soak, latency, table, takeover, upgrade"
            )
        }
    }
}
