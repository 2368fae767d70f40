//! `lock`, `enqueue`, `work`, `queue` and `rate-limit`.

use crate::binary::Binary;
use crate::faulty_proxy::FaultyProxy;
use serde_json::json;
use std::io::{BufRead, BufReader, Read};
use std::process::ChildStdout;
use troupe_harness::{Home, Process, shared_node, unique, wait_for_text};

/// Starts `k2v-cli` with a command whose own child holds the output, and waits until that runs.
fn start_sleeper(binary: &Binary, arguments: &str) -> (Process, BufReader<ChildStdout>) {
    start_script(
        binary,
        arguments,
        "(echo started; sleep 180; echo survived) & wait",
    )
}

fn start_script(
    binary: &Binary,
    arguments: &str,
    script: &str,
) -> (Process, BufReader<ChildStdout>) {
    let command = ["--", "sh", "-c", script];
    let mut process = binary.start(&arguments.split(' ').chain(command).collect::<Vec<_>>());
    let mut output = BufReader::new(process.child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    (process, output)
}

/// The exit code, once all processes have ended without further output.
fn end_of((mut process, mut output): (Process, BufReader<ChildStdout>)) -> Option<i32> {
    assert_eq!(
        output.read_to_end(&mut Vec::new()).unwrap(),
        0,
        "the command has survived"
    );
    process.wait().code()
}

#[test]
fn a_lock_is_released_however_its_command_ends() {
    let binary = Binary::shared("lock");
    let lock = "lock locks a --lease 1h --wait 0";
    let fencing_token = || {
        binary
            .ok(&format!("{lock} -- printenv K2V_FENCING_TOKEN"))
            .text()
            .trim()
            .parse::<u64>()
            .unwrap()
    };
    let first = fencing_token();
    assert_eq!(
        binary
            .shell(&format!("k2v-cli {lock} -- sh -c 'exit 42'"))
            .code,
        42
    );
    assert_eq!(binary.run(&format!("{lock} -- /no/such/program")).code, 1);
    let holder = start_sleeper(&binary, lock);
    assert_eq!(binary.run(&format!("{lock} -- true")).code, 8);
    holder.0.terminate();
    assert_eq!(end_of(holder), Some(143));
    assert!(fencing_token() > first);
}

#[test]
fn a_command_and_its_children_are_killed_when_the_lock_is_lost() {
    let binary = Binary::shared("lost-lock");
    let holder = start_sleeper(&binary, "lock locks a --lease 6s");
    binary.ok("set locks a another");
    assert_eq!(end_of(holder), Some(1));
    assert_eq!(binary.ok("get locks a").text(), "another");
}

#[test]
fn a_worker_retries_a_failing_job_and_then_moves_it() {
    let binary = Binary::shared("work");
    for job in ["bad", "good", "later --delay 1h"] {
        binary.ok(&format!("enqueue jobs {job}"));
    }
    let worker = r#"k2v-cli work jobs --wait 0.5 --retry-after 0 --max-attempts 2 --dead-letter dead -- \
        sh -c 'job=$(cat); echo $job $K2V_ATTEMPTS; [ $job = good ]'"#;
    let ran = binary.shell(worker);
    assert_eq!(
        ran.err.matches("moved to the dead letters").count(),
        1,
        "{ran:?}"
    );
    assert_eq!(ran.text(), "bad 1\ngood 1\nbad 2\n");
    assert_eq!(binary.ok("work dead --wait 0 -- cat").text(), "bad");
    assert_eq!(binary.ok("ls jobs -o raw").text().lines().count(), 1);
}

#[test]
fn a_worker_extends_its_lease_and_gives_the_job_back_when_it_is_stopped() {
    // A busy machine may delay an extension beyond the lease, so the lease grows until it is kept.
    let keep = |lease_s: u64| {
        let binary = Binary::shared("stopped-worker");
        binary.ok("enqueue jobs slow");
        let worker = start_sleeper(
            &binary,
            &format!("work jobs --lease {lease_s}s --retry-after 0"),
        );
        if binary
            .ok(&format!("work jobs --wait {}s -- cat", lease_s + 1))
            .out
            .is_empty()
        {
            return Some((binary, worker));
        }
        worker.0.signal("HUP");
        end_of(worker);
        None
    };
    let (binary, worker) = [6, 24, 96]
        .into_iter()
        .find_map(keep)
        .expect("the lease is extended");
    worker.0.signal("HUP");
    assert_eq!(end_of(worker), Some(129));
    assert_eq!(
        binary
            .ok("work jobs --wait 0.5 -- printenv K2V_ATTEMPTS")
            .text(),
        "2\n"
    );
}

/// A command that goes on until the file `end` is in its folder, and then writes the file `done`.
const UNTIL_THE_END: &str = "echo started; until [ -e end ]; do sleep 0.05; done; touch done";

#[test]
fn a_lock_is_held_until_the_process_group_of_its_command_is_empty() {
    let home = Home::new();
    let binary = Binary::shared("group").inside(home.path());
    let holder = start_script(
        &binary,
        "lock locks a",
        &format!("(trap '' TERM; {UNTIL_THE_END}) & wait"),
    );
    holder.0.terminate();
    assert_eq!(binary.run("lock locks a --wait 1 -- true").code, 8);
    home.write("end", "");
    binary.ok("lock locks a -- test -e done");
    assert_eq!(end_of(holder), Some(143));
}

/// Its `sleep` is in another session, and has lost its parent.
#[cfg(target_os = "linux")]
const DAEMON: &str = "setsid sh -c '(echo started; sleep 180; echo survived) &'";

#[test]
#[cfg(target_os = "linux")]
fn a_descendant_that_leaves_the_process_group_keeps_the_lock_and_gets_its_signals() {
    let binary = Binary::shared("daemon");
    let holder = start_script(
        &binary,
        "lock locks a",
        &format!("{DAEMON}; exec sleep 180"),
    );
    holder.0.terminate();
    assert_eq!(end_of(holder), Some(143));
    let holder = start_script(&binary, "lock locks a --lease 10s", DAEMON);
    assert_eq!(binary.run("lock locks a --wait 1 -- true").code, 8);
    binary.ok("set locks a another");
    assert_eq!(end_of(holder), Some(1));
}

#[test]
fn a_lock_does_not_wait_for_a_child_that_it_has_inherited() {
    // `kill` fails if the child has ended.
    let script =
        "child=$(sleep 180 >/dev/null & echo $!; exec k2v-cli lock locks a -- true) && kill $child";
    assert_eq!(Binary::shared("inherited").shell(script).code, 0);
}

#[test]
fn a_worker_whose_command_cannot_be_started_takes_no_job() {
    let home = Home::new();
    let binary = Binary::shared("mistyped").inside(home.path());
    home.write("plain", "true");
    binary.ok("enqueue jobs good");
    for command in ["nonesuch", "./nonesuch", "./plain", "/"] {
        let ran = binary.run(&format!("work jobs --lease 1h --wait 0 -- {command}"));
        assert!(ran.code == 1 && ran.err.contains("cannot start"), "{ran:?}");
    }
    assert_eq!(
        binary
            .ok("work jobs --wait 0.5 -- printenv K2V_ATTEMPTS")
            .text(),
        "1\n"
    );
}

#[test]
fn sigterm_lets_the_running_job_finish_and_the_worker_takes_no_other() {
    let home = Home::new();
    let binary = Binary::shared("finishing").inside(home.path());
    for job in ["first", "second", "later --delay 1h"] {
        binary.ok(&format!("enqueue jobs {job}"));
    }
    let worker = start_script(&binary, "work jobs --lease 1h", UNTIL_THE_END);
    worker.0.terminate();
    let mut stats = binary.ok("queue jobs --dead-letter dead -o json").json();
    assert!(stats["oldest_age"].take().as_f64().unwrap() > 0.0);
    assert_eq!(
        stats,
        json!({ "due": 1, "delayed": 1, "leased": 1, "dead": 0, "oldest_age": null })
    );
    home.write("end", "");
    assert_eq!(end_of(worker), Some(143));
    let stats = binary.ok("queue jobs").text();
    assert!(
        stats.starts_with("due: 1\ndelayed: 1\nleased: 0\noldest_age: "),
        "{stats}"
    );
}

#[test]
#[ignore = "needs python3"]
fn a_job_that_is_being_taken_at_sigterm_still_runs() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("taking"));
    binary.ok("enqueue jobs first");
    binary.ok("enqueue jobs second");
    let proxy = FaultyProxy::start(node.addr, "hold");
    let mut worker = binary
        .with("K2V_ENDPOINT", &proxy.endpoint)
        .start(&["work", "jobs", "--lease", "1h", "--", "cat"]);

    wait_for_text("leased: 1", || binary.ok("queue jobs").text());
    worker.terminate();
    let output = std::io::read_to_string(worker.child.stdout.take().unwrap()).unwrap();
    assert_eq!(output, "first");
    assert_eq!(worker.wait().code(), Some(143));
    let stats = binary.ok("queue jobs").text();
    assert!(
        stats.starts_with("due: 1\ndelayed: 0\nleased: 0"),
        "{stats}"
    );
}

#[test]
#[ignore = "needs python3"]
fn a_worker_and_a_lock_outlast_an_outage_and_report_it() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("outage"));
    binary.ok("enqueue jobs one");
    // The worker's acknowledgement fails too. Then a refusal ends it.
    for (command, script, reports, code) in [
        ("work jobs", "unavailable,full,full,pass,full,deny", 3, 5),
        ("lock locks a", "unavailable,full,full", 2, 0),
    ] {
        let proxy = FaultyProxy::start(node.addr, script);
        let ran = binary
            .with("K2V_ENDPOINT", &proxy.endpoint)
            .run(&format!("{command} -- echo ran"));
        let reported = ran.err.matches("going on after an error").count();
        assert_eq!(
            (ran.text().as_str(), reported, ran.code),
            ("ran\n", reports, code),
            "{ran:?}"
        );
    }
}

#[test]
fn a_hit_beyond_the_limit_has_the_exit_code_of_a_refusal() {
    let binary = Binary::shared("rate-limit");
    let codes = [2, 2, 1, 1, 4].map(|cost| {
        binary
            .run(&format!("rate-limit p ann 3 1h --cost {cost}"))
            .code
    });
    assert_eq!(codes, [0, 8, 0, 8, 2]);
    binary.ok("rate-limit p ann 3 1h --reset");
    assert_eq!(binary.run("rate-limit p ann 3 1h --cost 3").code, 0);
}
