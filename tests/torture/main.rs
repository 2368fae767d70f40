//! A cluster of real processes in network namespaces, and everything that networks, disks, machines
//! and operators do to it.
//!
//! `cargo test --test torture` takes a minute and draws all faults from a seed. More, by the
//! environment: `TROUPE_TORTURE_SECONDS`, `TROUPE_TORTURE_FAULTS` (names with commas between them),
//! `TROUPE_TORTURE_SEED`, `TROUPE_TORTURE_CONDITION` (a standing condition), `TROUPE_TORTURE_NODES`
//! (3 to 5), `TROUPE_TORTURE_REPORT` (a file that gets a line of JSON per run),
//! `TROUPE_TORTURE_REST_MS` (between two calls of a client), and `TROUPE_TORTURE_CONFIG` (a line
//! for the nodes' configuration). `TROUPE_TORTURE_MODE` asks for something longer: `backups`,
//! `many` runs, a `soak`, what distance costs (`latency`), the `table` of a report, `power` cuts at
//! each flush, an `upgrade`, its `rehearsal` with a next format version, the time of a `takeover`,
//! or a `race` of conditional writes, transactions and takes. See `docs/design/reliability.md`.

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
const TEST_NAME: &str = "whatever_is_done_to_a_cluster_it_keeps_its_promises";

#[test]
fn whatever_is_done_to_a_cluster_it_keeps_its_promises() {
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
