//! Tests watching a partition while its node is killed and restarted.

use crate::binary::Binary;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;
use troupe_harness::{Home, Node, Process, dev_command, troupe, unique};

const WRITES: usize = 10_000;
const KEYS: usize = 400;

/// One write a line: the last one to a key is its final state.
fn lines(rounds: std::ops::Range<usize>) -> String {
    rounds
        .map(|number| {
            let value = base64_of(&format!("{number:05}!"));
            format!(
                "{{\"pk\":\"pk\",\"sk\":\"w{:03}\",\"v\":[\"{value}\"]}}\n",
                number % KEYS
            )
        })
        .collect()
}

fn base64_of(text: &str) -> String {
    troupe_harness::base64(text.as_bytes())
}

#[test]
fn every_keys_final_state_is_printed_though_the_node_is_killed_and_restarted() {
    let node = Node::dev();
    let addr = node.addr;
    let bucket = unique("watch");
    let binary = Binary::at(&node, &bucket);
    binary.ok("put pk w-early x");
    binary.ok("put pk other x");
    let mut watch = binary.start(&["watch", "pk", "--prefix", "w"]);
    let mut events = BufReader::new(watch.child.stdout.take().unwrap()).lines();
    let first: serde_json::Value = serde_json::from_str(&events.next().unwrap().unwrap()).unwrap();
    assert_eq!(
        (first["event"].as_str(), first["sk"].as_str()),
        (Some("snapshot"), Some("w-early"))
    );

    let write = |rounds| {
        // As many lines as one comparison takes: each write is one of its own.
        for chunk in lines(rounds).lines().collect::<Vec<_>>().chunks(KEYS) {
            let ran = binary.run_with_input(
                &["import", "--existing", "replace"],
                (chunk.join("\n") + "\n").as_bytes(),
            );
            assert_eq!(ran.code, 0, "{ran:?}");
        }
    };
    write(0..WRITES / 2);
    let home = node.kill();
    let mut command = dev_command(troupe(), &home, &addr.to_string());
    command.stdout(Stdio::null());
    let _again = Process::start(command, &home.path().join("again.log"));
    // The first import waits until the node is back.
    write(WRITES / 2..WRITES);
    binary.ok("put pk w-last x");

    // A separate reader, so that a missing state fails the test instead of hanging it.
    let (sender, receiver) = mpsc::channel();
    let reader = std::thread::spawn(move || {
        events
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(line))
    });
    let expected: BTreeMap<String, String> = (WRITES - KEYS..WRITES)
        .map(|number| {
            (
                format!("w{:03}", number % KEYS),
                base64_of(&format!("{number:05}!")),
            )
        })
        .chain([("w-last".to_owned(), base64_of("x"))])
        .collect();
    let mut missing: BTreeSet<&str> = expected.keys().map(String::as_str).collect();
    while !missing.is_empty() {
        let line = receiver.recv_timeout(Duration::from_secs(120));
        let line = line.unwrap_or_else(|_| panic!("these final states never came: {missing:?}"));
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        let sk = event["sk"].as_str().unwrap();
        let value = event["v"][0].as_str().unwrap();
        assert!(sk.starts_with('w'), "{event}");
        // An older state after the final one would make it missing again.
        if let Some((sk, state)) = expected.get_key_value(sk) {
            if state == value {
                missing.remove(sk.as_str())
            } else {
                missing.insert(sk.as_str())
            };
        }
    }
    drop((watch, receiver));
    // Its last output had no reader.
    let _ = reader.join().unwrap();
}

#[test]
fn a_watch_goes_on_from_the_marker_of_an_earlier_one() {
    let node = Node::dev();
    let binary = Binary::at(&node, "markers");
    binary.ok("put pk a x");
    let next_lines = |arguments: &[&str], count: usize| -> Vec<serde_json::Value> {
        let mut watch = binary.start(arguments);
        let lines = BufReader::new(watch.child.stdout.take().unwrap()).lines();
        lines
            .take(count)
            .map(|line| serde_json::from_str(&line.unwrap()).unwrap())
            .collect()
    };
    let seen = next_lines(&["watch", "pk", "--markers"], 2);
    assert_eq!(
        (seen[0]["sk"].as_str(), seen[1]["event"].as_str()),
        (Some("a"), Some("seen"))
    );
    binary.ok("put pk b x");
    let marker = seen[1]["marker"].as_str().unwrap();
    let later = next_lines(&["watch", "pk", "--since", marker], 1);
    assert_eq!(
        (later[0]["event"].as_str(), later[0]["sk"].as_str()),
        (Some("change"), Some("b"))
    );
    let foreign = next_lines(&["watch", "pk", "--since", "of-another-cluster"], 2);
    assert_eq!(
        foreign[0],
        serde_json::json!({ "event": "reset", "reason": "lost" })
    );
    assert_eq!(foreign[1]["event"], "snapshot");
}

#[test]
fn a_watch_prints_a_table_and_runs_a_command_for_each_change() {
    let binary = Binary::shared("watch-people");
    binary.ok("put pk a one");
    let mut watch = binary.start(&["watch", "pk", "-o", "table"]);
    let mut lines = BufReader::new(watch.child.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let words = |line: String| {
        line.split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        words(lines.next().unwrap()),
        ["EVENT", "SORT", "KEY", "SIZE", "VALUE"]
    );
    assert_eq!(
        words(lines.next().unwrap()),
        ["snapshot", "a", "3", "B", "one"]
    );
    binary.ok("put pk a two");
    assert_eq!(
        words(lines.next().unwrap()),
        ["change", "a", "3", "B", "two"]
    );
    binary.ok("rm pk a");
    assert_eq!(
        words(lines.next().unwrap()),
        ["change", "a", "0", "B", "(deleted)"]
    );

    // The first change makes it fail, which does not end the watch.
    let command = r#"read -r line; echo "$K2V_EVENT $K2V_PARTITION_KEY $K2V_SORT_KEY $line"; [ "$K2V_SORT_KEY" != b ]"#;
    binary.ok("put pk b x");
    let mut watch = binary.start(&["watch", "pk", "--prefix", "b", "--exec", command]);
    let mut lines = BufReader::new(watch.child.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let first = lines.next().unwrap();
    assert!(
        first.starts_with("snapshot pk b {\"event\":\"snapshot\",\"pk\":\"pk\",\"sk\":\"b\""),
        "{first}"
    );
    binary.ok("put pk b2 x");
    let second = lines.find(|line| *line != first).unwrap();
    assert!(
        second.starts_with("change pk b2 {") && second.ends_with("\"v\":[\"eA==\"]}"),
        "{second}"
    );

    assert_eq!(binary.run("watch pk --markers -o table").code, 2);
    let refused = binary.run("watch pk --prefix a --since forged");
    assert!(
        refused.code != 0 && refused.err.contains("leave --since out"),
        "{refused:?}"
    );
}

#[test]
fn a_failed_command_runs_again_with_the_newest_state_of_its_item() {
    let home = Home::new();
    let binary = Binary::shared("watch-retries").inside(home.path());
    binary.ok("set-many pk a old b old");
    let command = r#"read -r line; test -e up && up=true || up=false; echo "$up $line"; $up"#;
    let mut watch = binary.start(&["watch", "pk", "--exec", command]);
    let lines = BufReader::new(watch.child.stdout.take().unwrap()).lines();
    let mut attempts = lines.map(|line| {
        let line = line.unwrap();
        let (has_succeeded, event) = line.split_once(' ').unwrap();
        let event: serde_json::Value = serde_json::from_str(event).unwrap();
        let state = [&event["sk"], &event["v"][0]].map(|text| text.as_str().unwrap().to_owned());
        (has_succeeded == "true", state)
    });
    let state = |sk: &str, value| [sk.to_owned(), base64_of(value)];

    attempts
        .find(|(_, seen)| *seen == state("b", "old"))
        .unwrap();
    binary.ok("set pk b new");
    attempts
        .find(|(_, seen)| *seen == state("b", "new"))
        .unwrap();
    home.write("up", "");

    let done = attempts.filter_map(|(has_succeeded, seen)| has_succeeded.then_some(seen));
    assert_eq!(
        BTreeSet::from_iter(done.take(2)),
        [state("a", "old"), state("b", "new")].into()
    );
}

#[test]
fn a_feed_reports_each_change_until_its_command_has_succeeded_and_then_never_again() {
    let node = Node::dev();
    let address = node.addr.to_string();
    let directory = Home::new();
    let binary = Binary::at(&node, "feed").inside(directory.path());
    let feed = [
        "watch",
        "u/",
        "--feed",
        "feed.db",
        "--exclude",
        "/thumbnails",
    ];
    let once = |more: &[&str]| binary.run_args(&[&feed[..], &["--once"], more].concat());
    let changes = || {
        let ran = once(&[]);
        assert_eq!(ran.code, 0, "{ran:?}");
        let lines = ran.json_lines().into_iter();
        BTreeSet::from_iter(
            lines.map(|line| format!("{} {} {}", line["pk"], line["sk"], line["v"])),
        )
    };
    for item in [
        "u/ann a",
        "u/ann b",
        "u/bob c",
        "u/ann/thumbnails d",
        "v/eve e",
    ] {
        binary.ok(&format!("set {item} x"));
    }
    assert_eq!(once(&["--exec", "exit 3"]).code, 1);
    assert_eq!(changes().len(), 3);
    assert_eq!(changes().len(), 0);

    let home = node.stop();
    let mut command = dev_command(troupe(), &home, &address);
    command.stdout(Stdio::null());
    let mut again = Process::start(command, &home.path().join("again.log"));
    again.wait_for(|| binary.run("get u/ann a").code == 0);
    binary.ok("set u/ann a y");
    binary.ok("rm u/bob c");
    let expected = [r#""u/ann" "a" ["eQ=="]"#, r#""u/bob" "c" [null]"#];
    assert_eq!(changes(), expected.map(String::from).into());

    // The command fails once, and the running feed tries it again.
    let fails_once = "if [ -e tried ]; then cat; else touch tried; false; fi";
    let mut running = binary.start(&[&feed[..], &["--exec", fails_once]].concat());
    binary.ok("set u/new f x");
    let mut lines = BufReader::new(running.child.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains(r#""pk":"u/new""#));

    assert_eq!(binary.run("watch v/ --feed feed.db --once").code, 2);
    let neighbours = binary.run("watch u/ann --feed ann.db --once");
    assert!(
        neighbours.code == 2 && neighbours.err.contains("separator"),
        "{neighbours:?}"
    );
    let wrong_secret = binary.with("AWS_SECRET_ACCESS_KEY", "wrong");
    assert_eq!(wrong_secret.run("watch u/ --feed other.db").code, 5);
}
