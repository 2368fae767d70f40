//! Cuts the power at each disk flush of an operation, such as a first start or a checkpoint.
//!
//! A scenario runs once to count its flushes. It is then repeated for each flush, and the power
//! fails while the disk performs that flush. After each cut every node must start, no acknowledged
//! write may be lost, and no node may have lost anything that it reported to its peers.

mod ledger;
mod rig;
mod scenarios;

use crate::{number, set};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rig::Rig;
use scenarios::Scenario;
use std::sync::Mutex;

/// Runs the scenarios whose names begin with one of `TROUPE_TORTURE_SCENARIOS`, or all, and prints
/// their table.
pub(crate) fn run() {
    if let Some(why) = crate::volatile::obstacle() {
        panic!("this machine cannot run the suite: {why}");
    }
    let seed = number("SEED", rand::random::<u32>().into());
    println!("TROUPE_TORTURE_SEED={seed} aims at the same flushes");
    let names = set("SCENARIOS").unwrap_or_default();
    let mut chosen = scenarios::all();
    chosen.retain(|scenario| {
        names
            .split(',')
            .any(|name| scenario.name().starts_with(name))
    });
    assert!(
        !chosen.is_empty(),
        "no scenario is named `{names}`: see tests/torture/power/scenarios.rs"
    );
    a_disk_that_ignores_flushes_is_found();
    println!(
        "| scenario | flushes | cuts | of them at a flush | acknowledged writes |\n|---|---|---|---|---|"
    );
    let waiting = Mutex::new(chosen);
    let broken = Mutex::new(Vec::new());
    let next = || waiting.lock().expect("no panic").pop();
    let work = || {
        while let Some(scenario) = next() {
            if let Err(error) = sweep(&scenario, seed) {
                println!("BROKEN: {}: {error}", scenario.name());
                broken.lock().expect("no panic").push(scenario.name());
            }
        }
    };
    std::thread::scope(|scope| (0..number("BESIDE", 4)).for_each(|_| _ = scope.spawn(work)));
    let broken = broken.into_inner().expect("no panic");
    assert!(
        broken.is_empty(),
        "scenarios that broke a promise: {broken:?}"
    );
}

/// Cuts at each flush in a random order. `TROUPE_TORTURE_CUTS` asks for a sample, or for several
/// laps.
fn sweep(scenario: &Scenario, seed: u64) -> Result<(), String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut rig = Rig::new(scenario.nodes, scenario.replicas);
    let mut round = |completed: u64, seed: u64| {
        (scenario.prepare)(&mut rig)
            .and_then(|()| rig.cut_during(scenario.act, scenario.victims, completed, seed))
            .and_then(|flushes| {
                rig.recover()
                    .and_then(|()| (scenario.finish)(&mut rig))
                    .map(|()| flushes)
            })
            .map_err(|error| format!("{error}\n{}", rig.log_tails()))
    };
    let flushes = round(u64::MAX, rng.random())?;
    let mut aims: Vec<u64> = (0..flushes).collect();
    aims.shuffle(&mut rng);
    let mut cuts = 1;
    let mut hits = 0;
    for &completed in aims.iter().cycle().take(number("CUTS", flushes) as usize) {
        let begun = round(completed, rng.random())
            .map_err(|error| format!("flush {}: {error}", completed + 1))?;
        // The number of flushes varies a little. If a round has too few, the cut comes at its end.
        hits += u64::from(begun > completed);
        cuts += 1;
    }
    println!(
        "| `{}` | {flushes} | {cuts} | {hits} | {} |",
        scenario.name(),
        rig.ledger.acknowledged
    );
    Ok(())
}

/// Shows that cuts on this machine lose what is not durable, and that the check notices.
fn a_disk_that_ignores_flushes_is_found() {
    let mut rig = Rig::new(1, 1);
    rig.recover().expect("a new node works");
    rig.disks().ignore_flushes(0);
    // With this seed, nothing of the cache survives.
    rig.cut_during(Rig::write, &[0], u64::MAX, 0)
        .expect("a write succeeds");
    let error = rig
        .recover()
        .expect_err("a write that was never flushed is lost");
    assert!(error.contains("acknowledged items are left"), "{error}");
    println!("as it must, a disk that ignores flushes fails the check: {error}");
}
