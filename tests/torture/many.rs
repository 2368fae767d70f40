//! Performs many runs, some in parallel, until each fault has been injected often enough. Then
//! prints a summary table.

use crate::driver::Options;
use crate::faults::ALL;
use crate::{number, set, table};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A run in a process of its own.
struct Run {
    process: Child,
    name: String,
    log: std::path::PathBuf,
}

/// `TROUPE_TORTURE_RUNS` runs of each fault, so many of which one run has at a time
/// (`TROUPE_TORTURE_TOGETHER`), and so many runs beside each other (`TROUPE_TORTURE_BESIDE`).
pub(crate) fn run() {
    let report = set("REPORT").expect("TROUPE_TORTURE_REPORT names a file that collects the runs");
    let given = Options::given(60, crate::driver::Pace::fast());
    let together = usize::try_from(number("TOGETHER", 5).max(1)).expect("a small number");
    let beside = usize::try_from(number("BESIDE", 2).max(1)).expect("a small number");
    println!("TROUPE_TORTURE_SEED={} draws the same runs", given.seed);
    let mut waiting = deal(&given, number("RUNS", 20), together);
    waiting.reverse();
    let mut broken = Vec::new();
    let mut running: Vec<Run> = Vec::new();
    while !waiting.is_empty() || !running.is_empty() {
        while running.len() < beside
            && let Some((faults, seed)) = waiting.pop()
        {
            running.push(start(&faults, seed, &given, &report));
        }
        running.retain_mut(
            |run| match run.process.try_wait().expect("the run can be asked") {
                None => true,
                Some(status) => {
                    let is_good = status.success();
                    println!(
                        "{} {}",
                        if is_good {
                            "kept all promises:"
                        } else {
                            "BROKEN:"
                        },
                        run.name
                    );
                    if is_good {
                        let _ = std::fs::remove_file(&run.log);
                    } else {
                        broken.push(format!("{}: {}", run.name, run.log.display()));
                    }
                    false
                }
            },
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    println!("{}", table::of(&report));
    assert!(
        broken.is_empty(),
        "runs that broke a promise, and what they printed: {broken:#?}"
    );
}

/// Which faults each run has, and its seed.
fn deal(given: &Options, runs: u64, together: usize) -> Vec<(String, u64)> {
    let mut rng = StdRng::seed_from_u64(given.seed);
    let mut dealt = Vec::new();
    for _ in 0..runs {
        let is_meant =
            |name: &str| given.faults.is_empty() || given.faults.iter().any(|fault| fault == name);
        let mut names: Vec<&str> = ALL
            .iter()
            .map(|fault| fault.name)
            .filter(|name| is_meant(name))
            .collect();
        names.shuffle(&mut rng);
        // A run has one kind of disk.
        names.sort_by_key(|name| match *name {
            "full-disk" => 0,
            name if crate::faults::needs_block_device(name) => 2,
            _ => 1,
        });
        for faults in names.chunks(together) {
            dealt.push((faults.join(","), given.seed + dealt.len() as u64));
        }
    }
    dealt
}

fn start(faults: &str, seed: u64, given: &Options, report: &str) -> Run {
    let log = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("torture-{seed}.log"));
    let file = File::create(&log).expect("the log is writable");
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL"])
        .arg(std::env::current_exe().expect("this program"));
    command.args(["--exact", crate::TEST_NAME, "--nocapture"]);
    command.env_remove("TROUPE_TORTURE_MODE");
    command
        .env("TROUPE_TORTURE_FAULTS", faults)
        .env("TROUPE_TORTURE_SEED", seed.to_string());
    command
        .env("TROUPE_TORTURE_SECONDS", given.seconds.to_string())
        .env("TROUPE_TORTURE_REPORT", report);
    if set("REST_MS").is_none() {
        // Clusters beside each other share the cores.
        command.env("TROUPE_TORTURE_REST_MS", "20");
    }
    command
        .stdout(file.try_clone().expect("a second handle"))
        .stderr(file)
        .stdin(Stdio::null());
    let process = command.spawn().expect("this program can be started again");
    Run {
        process,
        name: format!("seed {seed}, {faults}"),
        log,
    }
}
