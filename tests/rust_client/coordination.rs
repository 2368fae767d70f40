//! `lock`, `enqueue`, `work` and `rate-limit`.

use crate::program::Program;
use std::io::{BufRead, BufReader, Read};
use std::process::ChildStdout;
use troupe_harness::Process;

/// Starts `k2v-cli` with a command whose own child holds the output, and waits until that runs.
fn start_sleeper(program: &Program, arguments: &str) -> (Process, BufReader<ChildStdout>) {
    let command = ["--", "sh", "-c", "(echo started; sleep 180; echo survived) & wait"];
    let mut process = program.start(&arguments.split(' ').chain(command).collect::<Vec<_>>());
    let mut output = BufReader::new(process.child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    (process, output)
}

/// The exit code, once all processes have ended without further output.
fn end_of((mut process, mut output): (Process, BufReader<ChildStdout>)) -> Option<i32> {
    assert_eq!(output.read_to_end(&mut Vec::new()).unwrap(), 0, "the command has survived");
    process.wait().code()
}

#[test]
fn a_lock_is_released_however_its_command_ends() {
    let program = Program::shared("lock");
    let lock = "lock locks a --lease 1h --wait 0";
    let fence = || program.ok(&format!("{lock} -- printenv K2V_FENCE")).text().trim().parse::<u64>().unwrap();
    let first = fence();
    assert_eq!(program.shell(&format!("k2v-cli {lock} -- sh -c 'exit 42'")).code, 42);
    assert_eq!(program.run(&format!("{lock} -- /no/such/program")).code, 1);
    let holder = start_sleeper(&program, lock);
    assert_eq!(program.run(&format!("{lock} -- true")).code, 8);
    holder.0.terminate();
    assert_eq!(end_of(holder), Some(143));
    assert!(fence() > first);
}

#[test]
fn a_command_and_its_children_are_killed_when_the_lock_is_lost() {
    let program = Program::shared("lost-lock");
    let holder = start_sleeper(&program, "lock locks a --lease 6s");
    program.ok("set locks a another");
    assert_eq!(end_of(holder), Some(1));
    assert_eq!(program.ok("get locks a").text(), "another");
}

#[test]
fn a_worker_retries_a_failing_job_and_then_moves_it() {
    let program = Program::shared("work");
    for job in ["bad", "good", "later --delay 1h"] {
        program.ok(&format!("enqueue jobs {job}"));
    }
    let worker = r#"k2v-cli work jobs --wait 0.5 --retry-after 0 --max-attempts 2 --dead-letter dead -- \
        sh -c 'job=$(cat); echo $job $K2V_ATTEMPTS; [ $job = good ]'"#;
    let ran = program.shell(worker);
    assert_eq!(ran.err.matches("moved to the dead letters").count(), 1, "{ran:?}");
    assert_eq!(ran.text(), "bad 1\ngood 1\nbad 2\n");
    assert_eq!(program.ok("work dead --wait 0 -- cat").text(), "bad");
    assert_eq!(program.ok("ls jobs -o raw").text().lines().count(), 1);
}

#[test]
fn a_worker_extends_its_lease_and_gives_the_job_back_when_it_is_stopped() {
    // A busy machine may delay an extension beyond the lease, so the lease grows until it is kept.
    let keep = |lease_s: u64| {
        let program = Program::shared("stopped-worker");
        program.ok("enqueue jobs slow");
        let worker = start_sleeper(&program, &format!("work jobs --lease {lease_s}s --retry-after 0"));
        if program.ok(&format!("work jobs --wait {}s -- cat", lease_s + 1)).out.is_empty() {
            return Some((program, worker));
        }
        worker.0.terminate();
        end_of(worker);
        None
    };
    let (program, worker) = [6, 24, 96].into_iter().find_map(keep).expect("the lease is extended");
    worker.0.terminate();
    assert_eq!(end_of(worker), Some(143));
    assert_eq!(program.ok("work jobs --wait 0.5 -- printenv K2V_ATTEMPTS").text(), "2\n");
}

#[test]
fn a_hit_beyond_the_limit_has_the_exit_code_of_a_refusal() {
    let program = Program::shared("rate-limit");
    let codes = [2, 2, 1, 1, 4].map(|cost| program.run(&format!("rate-limit p ann 3 1h --cost {cost}")).code);
    assert_eq!(codes, [0, 8, 0, 8, 2]);
    program.ok("rate-limit p ann 3 1h --reset");
    assert_eq!(program.run("rate-limit p ann 3 1h --cost 3").code, 0);
}
