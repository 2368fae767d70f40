//! Tests `export`, `import` and `copy`, including repeated and interrupted runs.

use crate::binary::Binary;
use serde_json::json;
use std::collections::HashMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use troupe_harness::{Home, Node, base64, shared_node, unique, wait_for_text};

/// Items of every sort: text, bytes, nothing, siblings, tombstones beside values, odd keys.
fn variety(items: usize) -> String {
    let values = [
        r#""b25l""#,
        r#""/wA=""#,
        r#""""#,
        r#""b25l","dHdv""#,
        r#"null,"dHdv""#,
    ];
    let line = |number: usize| {
        let partition = number % 7;
        let value = values[number % values.len()];
        format!(
            "{{\"pk\":\"a//b {partition} \\\"🦀\\n\",\"sk\":\"/{number:05}\",\"v\":[{value}]}}\n"
        )
    };
    (0..items).map(line).collect()
}

/// The lines of an export, sorted.
fn content(binary: &Binary) -> Vec<String> {
    let mut lines: Vec<_> = binary
        .ok("export --tombstones")
        .text()
        .lines()
        .map(str::to_owned)
        .collect();
    lines.sort();
    lines
}

#[test]
fn only_lossless_and_protocol_commands_treat_receipts_as_items() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("receipts"));
    for command in [
        "set cart tea {}",
        "set cart ~copy/1 {}",
        "set old/ ~copy/1 {}",
    ] {
        binary.ok(command);
    }
    let check_lines = |command: &str, lines: usize| {
        let output = binary.ok(command);
        assert_eq!(output.text().lines().count(), lines, "{command}");
    };

    check_lines("ls -o raw", 1);
    check_lines("ls cart -o raw", 1);
    check_lines("export --format jsonl", 1);
    check_lines("read-index -o raw", 2);
    check_lines("read-range cart -o raw", 2);
    check_lines("export", 3);

    binary.ok("rm cart --all --yes");
    check_lines("ls cart --prefix ~copy/ -o raw", 1);
    check_lines("export", 2);
    binary.ok("rm --partition-prefix old/ --yes");
    check_lines("export", 1);
    binary.ok("rm --all-partitions --yes");
    check_lines("export", 0);
}

#[test]
fn an_import_restores_the_export_and_is_idempotent() {
    let node = shared_node();
    let one = Binary::at(&node, &unique("one"));
    let two = Binary::at(&node, &unique("two"));
    let lines = variety(2_000);
    let first = one.run_with_input(&["import"], lines.as_bytes());
    assert!(
        first.code == 0 && first.err.contains("2000 written, 0 the same"),
        "{first:?}"
    );
    let counts = one.ok("du -o json").json();
    let again = one.run_with_input(&["import"], lines.as_bytes());
    assert!(again.err.contains("0 written, 2000 the same"), "{again:?}");
    assert_eq!(one.ok("du -o json").json(), counts);
    let mut sorted: Vec<_> = lines.lines().map(str::to_owned).collect();
    sorted.sort();
    assert_eq!(content(&one), sorted);

    let exported = one.ok("export").out;
    assert_eq!(two.run_with_input(&["import", "-"], &exported).code, 0);
    assert_eq!(content(&two), sorted);
}

#[test]
fn what_differs_is_replaced_kept_or_added_to() {
    let binary = Binary::shared("existing");
    let import = |how: &str, value: &str| {
        let line = format!("{{\"pk\":\"p\",\"sk\":\"s\",\"v\":[\"{value}\"]}}\n");
        let ran = binary.run_with_input(&["import", "--existing", how], line.as_bytes());
        assert_eq!(ran.code, 0, "{ran:?}");
        binary.ok("get p s -o json").json()["v"].clone()
    };
    assert_eq!(import("keep", "b25l"), json!(["b25l"]));
    assert_eq!(import("keep", "dHdv"), json!(["b25l"]));
    assert_eq!(import("merge", "dHdv"), json!(["b25l", "dHdv"]));
    assert_eq!(import("merge", "dHdv"), json!(["b25l", "dHdv"]));
    assert_eq!(import("replace", "dHJlcw=="), json!(["dHJlcw=="]));
    let dry = br#"{"pk":"p","sk":"s","v":["b25l"]}"#;
    let ran = binary.run_with_input(&["import", "--existing", "replace", "--dry-run"], dry);
    assert!(ran.err.contains("1 would be written"), "{ran:?}");
    assert_eq!(
        binary.ok("get p s -o json").json()["v"],
        json!(["dHJlcw=="])
    );
}

#[test]
fn an_import_replaces_no_value_unless_it_is_told_to() {
    let binary = Binary::shared("not-replaced");
    for command in ["put p newer kept", "put p deleted x", "rm p deleted"] {
        binary.ok(command);
    }
    let lines = ["newer", "deleted", "absent"]
        .map(|sk| line(sk, "b25l"))
        .concat();
    let ran = binary.run_with_input(&["import"], lines.as_bytes());
    assert!(
        ran.code == 1 && ran.err.contains("--existing replace"),
        "{ran:?}"
    );
    let values = ["newer", "deleted", "absent"].map(|sk| binary.ok(&format!("get p {sk}")).text());
    assert_eq!(values, ["kept", "one", "one"]);
}

#[test]
fn a_line_that_is_no_item_ends_the_import_and_is_named() {
    let binary = Binary::shared("lines");
    for bad in [
        "{\"pk\":\"p\"}",
        "nonsense",
        "{\"pk\":\"p\",\"sk\":\"s\",\"v\":[]}",
        "[",
        "{\"pk\":\"p\",\"sk\":\"s\",\"v\":[\"?\"]}",
    ] {
        let lines = format!("{{\"pk\":\"p\",\"sk\":\"s\",\"v\":[\"b25l\"]}}\n{bad}\n");
        let ran = binary.run_with_input(&["import"], lines.as_bytes());
        assert!(ran.code == 1 && ran.err.contains("line 2"), "{ran:?}");
    }
}

#[test]
fn an_import_that_was_killed_goes_on_when_it_is_started_again() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("killed"));
    let home = Home::new();
    let lines = variety(20_000);
    let file = home.write("items.jsonl", &lines);
    // The import cannot end, because half of its input never comes.
    let mut running = binary.start_with_input(&["import"], Stdio::piped());
    running
        .child
        .stdin
        .as_mut()
        .unwrap()
        .write_all(&lines.as_bytes()[..lines.len() / 2])
        .unwrap();
    wait_for_text("a//b", || binary.ok("ls -o raw").text());
    drop(running);
    let before = binary.ok("du -o json").json()["total"]["entries"]
        .as_u64()
        .unwrap();
    assert!(before < 20_000, "it was interrupted");
    let again = binary.ok_args(&["import", file.to_str().unwrap()]);
    assert!(!again.err.contains(" 0 the same"), "{again:?}");
    let mut sorted: Vec<_> = lines.lines().map(str::to_owned).collect();
    sorted.sort();
    assert_eq!(content(&binary), sorted);
}

/// Starts an export into a file and kills it when more than one partition of [`variety`] is written.
fn kill_within(binary: &Binary, file: &Path, more: &[&str]) {
    let partial = file.with_added_extension("partial");
    let mut running = binary.start(&[&["export", "--file", file.to_str().unwrap()], more].concat());
    while !fs::metadata(&partial).is_ok_and(|partial| partial.len() > 250_000) {
        assert!(
            running.child.try_wait().unwrap().is_none(),
            "it was too fast to be interrupted"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(running);
    assert!(!file.exists() && partial.exists());
}

#[test]
fn an_export_that_was_interrupted_goes_on_and_never_mixes_with_another() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("export"));
    let other = Binary::at(&node, &unique("export-other"));
    assert_eq!(
        binary
            .run_with_input(&["import"], variety(20_000).as_bytes())
            .code,
        0
    );
    other.ok("put elsewhere sk x");
    let whole = binary.ok("export").text();
    let home = Home::new();
    let file = home.path().join("dump.jsonl");
    kill_within(&binary, &file, &[]);
    let partial = file.with_added_extension("partial");
    let kept = fs::read(&partial).unwrap();

    let arguments = ["export", "--file", file.to_str().unwrap()];
    let refused = other.run_args(&arguments);
    assert!(
        refused.code == 2 && refused.err.contains("is an interrupted export of bucket"),
        "{refused:?}"
    );
    assert!(
        refused.err.contains(binary.bucket()) && refused.err.contains("--restart"),
        "{refused:?}"
    );
    for more in [["--tombstones"].as_slice(), &["--prefix", "a"], &["a"]] {
        let refused = binary.run_args(&[arguments.as_slice(), more].concat());
        assert!(
            refused.code == 2 && refused.err.contains("interrupted export"),
            "{more:?}: {refused:?}"
        );
    }
    assert_eq!(
        fs::read(&partial).unwrap(),
        kept,
        "what is refused changes nothing"
    );

    let ran = binary.ok_args(&[arguments.as_slice(), &["--resume"]].concat());
    assert!(
        ran.err.contains("resuming the export that was started "),
        "{ran:?}"
    );
    assert!(ran.err.contains("20000 items exported"), "{ran:?}");
    assert_eq!(fs::read_to_string(&file).unwrap(), whole);
    let names: Vec<_> = fs::read_dir(home.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(names, ["dump.jsonl"], "nothing else is left");

    fs::remove_file(&file).unwrap();
    kill_within(&binary, &file, &[]);
    let anew = other.ok_args(&[arguments.as_slice(), &["--restart"]].concat());
    assert_eq!(anew.err, "1 item exported\n");
    assert_eq!(fs::read(&file).unwrap(), other.ok("export").out);

    // Lines without a record of where they are from.
    home.write("dump.jsonl.partial", &whole[..1_000]);
    let refused = binary.run_args(&arguments);
    assert!(
        refused.code == 2 && refused.err.contains("does not say which export"),
        "{refused:?}"
    );
    assert_eq!(fs::metadata(&partial).unwrap().len(), 1_000);
}

#[test]
fn the_export_after_a_failed_one_has_the_current_items() {
    let home = Home::new();
    let binary = Binary::shared("export-current").inside(home.path());
    for command in [r#"set a k {"n":1}"#, "set b k {}", "set c k no-record"] {
        binary.ok(command);
    }
    let export = "export --format jsonl --file out";
    assert_eq!(binary.run(export).code, 1);

    for command in [r#"set a k {"n":2}"#, "rm b k", "set c k {}", export] {
        binary.ok(command);
    }
    let file = fs::read_to_string(home.path().join("out")).unwrap();
    assert_eq!(file, "{\"n\":2}\n{}\n");
}

/// Moves money between the accounts of the partition `pk` until `is_done` is set. Some transfers
/// close an account, or open it again.
fn transfer_until(binary: &Binary, pk: &str, accounts: usize, is_done: &AtomicBool) {
    let mut balances = vec![10_usize; accounts];
    for number in (0..5_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let from = number * 7 % accounts;
        let to = (from + accounts / 2) % accounts;
        let amount = balances[from] / (1 + number % 2);
        balances[from] -= amount;
        balances[to] += amount;

        let ops = [from, to].map(|account| match balances[account] {
            0 => json!({"sk": format!("{account:04}"), "delete": true}),
            sum => {
                json!({"sk": format!("{account:04}"), "set": base64(sum.to_string().as_bytes())})
            }
        });
        binary.ok_args(&["transact", pk, &json!(ops).to_string()]);
    }
}

#[test]
fn an_export_contains_each_transaction_completely_or_not_at_all() {
    let binary = Binary::shared("export-transfers");
    // One partition fits into a page of the server, and the other needs several pages.
    let banks = [("few", 4), ("many", 3_000)];
    for (pk, accounts) in banks {
        let account =
            |number| json!({"pk": pk, "sk": format!("{number:04}"), "v": [base64(b"10")]});
        let lines = (0..accounts).map(|number| format!("{}\n", account(number)));
        let ran = binary.run_with_input(&["import"], String::from_iter(lines).as_bytes());
        assert_eq!(ran.code, 0, "{ran:?}");
    }

    let is_done = AtomicBool::new(false);
    let exports = std::thread::scope(|scope| {
        for (pk, accounts) in banks {
            let binary = &binary;
            let is_done = &is_done;
            scope.spawn(move || transfer_until(binary, pk, accounts, is_done));
        }
        let commands = ["export", "export few many", "export --tombstones"];
        let exports = Vec::from_iter(commands.repeat(3).into_iter().map(|line| binary.run(line)));
        is_done.store(true, Ordering::Relaxed);
        exports
    });

    let balances = (0..100_000).map(|sum: usize| (base64(sum.to_string().as_bytes()), sum));
    let balances = HashMap::<_, _>::from_iter(balances);
    for export in exports {
        assert_eq!(export.code, 0, "{}", export.err);
        let lines = export.json_lines();
        let keys = lines
            .iter()
            .map(|line| (line["pk"].as_str(), line["sk"].as_str()));
        assert!(keys.is_sorted_by(|one, next| one < next));
        for (pk, accounts) in banks {
            let own = lines.iter().filter(|line| line["pk"] == pk);
            let sums = own.filter_map(|line| Some(balances[line["v"][0].as_str()?]));
            assert_eq!(sums.sum::<usize>(), 10 * accounts, "{pk}");
        }
    }
}

#[test]
fn partitions_of_every_size_are_exported_whole_and_in_order() {
    let binary = Binary::shared("export-sizes");
    // More small partitions than one request takes, and among them some that only seem small,
    // because the index counts neither deleted items nor the bytes of keys.
    let mut lines = Vec::new();
    for partition in 0..600 {
        let (items, deleted, key_bytes) = match partition {
            100 => (1_200, 0, 4),
            200 => (1_200, 1_195, 4),
            300 => (400, 0, 1_000),
            _ => (2, partition % 2, 4),
        };
        lines.extend((0..items).map(|item| {
            let value = if item < deleted { "null" } else { "\"b25l\"" };
            format!("{{\"pk\":\"{partition:03}\",\"sk\":\"{item:0key_bytes$}\",\"v\":[{value}]}}\n")
        }));
    }
    let ran = binary.run_with_input(&["import"], lines.concat().as_bytes());
    assert_eq!(ran.code, 0, "{ran:?}");

    assert!(binary.ok("export --tombstones").text() == lines.concat());
    lines.retain(|line| !line.contains("null"));
    for export in ["export", "export --no-snapshot"] {
        assert!(binary.ok(export).text() == lines.concat(), "{export}");
    }
}

#[test]
fn an_export_without_items_replaces_no_earlier_one() {
    let binary = Binary::shared("export-nothing");
    let home = Home::new();
    let file = home.path().join("dump.jsonl");
    let arguments = ["export", "mistyped", "--file", file.to_str().unwrap()];
    binary.ok_args(&arguments);
    fs::write(&file, "earlier").unwrap();
    let ran = binary.run_args(&arguments);
    assert!(
        ran.code == 1 && ran.err.contains("no item was found"),
        "{ran:?}"
    );
    assert_eq!(fs::read(&file).unwrap(), b"earlier");
}

#[test]
fn two_exports_into_one_file_do_not_run_at_once() {
    let binary = Binary::shared("export-twice");
    assert_eq!(
        binary
            .run_with_input(&["import"], variety(20_000).as_bytes())
            .code,
        0
    );
    let home = Home::new();
    let file = home.path().join("dump.jsonl");
    let arguments = ["export", "--file", file.to_str().unwrap()];
    let mut first = binary.start(&arguments);
    while !fs::metadata(file.with_added_extension("partial")).is_ok_and(|partial| partial.len() > 0)
    {
        assert!(first.child.try_wait().unwrap().is_none(), "it was too fast");
        std::thread::sleep(Duration::from_millis(1));
    }
    first.signal("STOP");
    let second = binary.run_args(&arguments);
    first.signal("CONT");
    assert!(
        second.code == 1 && second.err.contains("another export is writing"),
        "{second:?}"
    );
    assert!(first.child.wait().unwrap().success());
    assert_eq!(fs::read(&file).unwrap(), binary.ok("export").out);
}

/// A line of the partition `p`.
fn line(sk: &str, value: &str) -> String {
    format!("{{\"pk\":\"p\",\"sk\":\"{sk}\",\"v\":[\"{value}\"]}}\n")
}

#[test]
fn what_the_server_refuses_is_named_and_only_the_rest_is_counted() {
    let long = "x".repeat(5_000);
    let lines = [
        line("a", "b25l"),
        line(&long, "b25l"),
        line("b", "b25l"),
        "nonsense\n".into(),
        line("", "b25l"),
    ];
    let lines = lines.concat() + &line("c", "b25l");

    let binary = Binary::shared("refused");
    let stopped = binary.run_with_input(&["import"], lines.as_bytes());
    assert!(
        stopped.code == 1 && stopped.err.contains("line 2, item p / xxx"),
        "{stopped:?}"
    );
    assert_eq!(binary.ok("ls p -o raw").text(), "a\n");
    assert!(stopped.err.contains(": 1 written"), "{stopped:?}");

    let binary = Binary::shared("skipped");
    let skipped = binary.run_with_input(&["import", "--skip-errors"], lines.as_bytes());
    assert_eq!(skipped.code, 1, "{skipped:?}");
    for words in [
        "line 2, item p / xxx",
        "line 4 is not an exported item",
        "line 5, item p / \"\": the server refused the request",
        "6 items read: 3 written, 0 the same already, 3 skipped",
        "3 lines not imported: 2, 4, 5",
    ] {
        assert!(skipped.err.contains(words), "{words}: {skipped:?}");
    }
    assert_eq!(binary.ok("ls p -o raw").text(), "a\nb\nc\n");
    let again = binary.run_with_input(&["import", "--skip-errors"], lines.as_bytes());
    assert!(
        again
            .err
            .contains("0 written, 3 the same already, 3 skipped"),
        "{again:?}"
    );
    let counted = binary
        .run_with_input(
            &["import", "--skip-errors", "-o", "jsonl"],
            lines.as_bytes(),
        )
        .json_lines();
    assert_eq!(
        counted.last().unwrap(),
        &json!({"written": 0, "unchanged": 3, "kept": 0, "skipped": 3})
    );
    let mut skipped: Vec<_> = counted
        .iter()
        .filter_map(|line| line.get("message").map(|_| &line["skipped"]))
        .collect();
    skipped.sort_by_key(|line| line.as_u64());
    assert_eq!(skipped, [2, 4, 5]);

    let reader = binary.with("AWS_SECRET_ACCESS_KEY", "wrong");
    let denied = reader.run_with_input(&["import", "--skip-errors"], lines.as_bytes());
    assert!(
        denied.code == 5 && denied.err.contains(": 0 written"),
        "no line is to blame: {denied:?}"
    );
}

#[test]
fn a_key_that_comes_twice_is_treated_alike_however_far_apart() {
    let node = shared_node();
    let filler: String = (0..1_200)
        .map(|number| line(&format!("filler-{number:04}"), "b25l"))
        .collect();
    let first = line("k", "b25l");
    let second = line("k", "dHdv");
    for (how, expected) in [
        ("replace", &["dHdv"] as &[_]),
        ("keep", &["b25l"]),
        ("merge", &["b25l", "dHdv"]),
    ] {
        for between in ["", filler.as_str()] {
            let binary = Binary::at(&node, &unique("twice"));
            let lines = [first.as_str(), between, &second].concat();
            let ran = binary.run_with_input(&["import", "--existing", how], lines.as_bytes());
            assert_eq!(ran.code, 0, "{ran:?}");
            let values = &binary.ok("get p k -o json").json()["v"];
            assert_eq!(
                *values,
                json!(expected),
                "{how}, {} bytes apart",
                between.len()
            );
        }
    }
}

#[test]
fn a_copy_to_another_server_keeps_siblings_and_tombstones_and_is_verified() {
    let here = shared_node();
    let there = Node::dev();
    let source = Binary::at(&here, &unique("source"));
    let target = Binary::at(&there, "target");
    assert_eq!(
        source
            .run_with_input(&["import"], variety(3_000).as_bytes())
            .code,
        0
    );
    source.ok("put p gone x");
    source.ok("put p stays x");
    source.ok("rm p gone");
    let copier = source
        .with("K2V_TO_ENDPOINT", &format!("http://{}", there.addr))
        .with("K2V_TO_ACCESS_KEY_ID", &there.credentials.key_id)
        .with("K2V_TO_SECRET_ACCESS_KEY", &there.credentials.secret)
        .with("K2V_TO_BUCKET", "target");
    assert!(
        copier
            .ok("copy --dry-run")
            .text()
            .contains("3002 items would be copied")
    );
    let copied = copier.ok("copy").text();
    assert_eq!(
        copied,
        "3002 items copied; 3002 items compared, all the same\n"
    );
    assert_eq!(target.ok("get p gone -o json").json()["v"], json!([null]));
    assert_eq!(content(&target), content(&source));

    // What changed since is carried over: also a deletion that empties a partition.
    source.ok("rm p stays");
    source.ok("put p2 new x");
    assert!(copier.ok("copy").text().starts_with("2 items copied; "));
    assert_eq!(target.ok("get p stays -o json").json()["v"], json!([null]));
    assert!(copier.ok("copy").text().starts_with("0 items copied; "));
    assert_eq!(
        source.run("copy").code,
        2,
        "a bucket is not copied to itself"
    );
}

#[test]
fn an_import_into_a_full_store_counts_what_was_acknowledged_and_no_more() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_LMDB_MAP_SIZE", "8MiB")]);
    let binary = Binary::at(&node, "full");
    let lines: String = (0..1_000)
        .map(|number| line(&format!("{number:04}"), &"A".repeat(20_000)))
        .collect();
    let ran = binary.run_with_input(&["import", "--skip-errors"], lines.as_bytes());
    assert!(
        ran.code == 6 && ran.err.contains("Free space on the server's disk"),
        "{ran:?}"
    );
    let items = binary.ok("du -o json").json()["total"]["entries"]
        .as_u64()
        .unwrap();
    assert!(
        ran.err.contains(&format!(
            "{items} items read: {items} written, 0 the same already"
        )),
        "{ran:?}"
    );
    assert!(
        ran.err.contains(&format!("Lines {} to ", items + 1)),
        "{ran:?}"
    );
    assert_eq!(binary.ok("export").json_lines().len() as u64, items);
}

#[test]
fn an_export_that_another_application_has_saved_is_read_or_named() {
    let binary = Binary::shared("encodings");
    let lines = line("a", "b25l") + &line("b", "dHdv");
    // A byte order mark, Windows line ends, and a second file appended to the first.
    let saved = format!(
        "\u{feff}{}\u{feff}{}",
        lines.replace('\n', "\r\n"),
        line("c", "dHdv")
    );
    let ran = binary.run_with_input(&["import"], saved.as_bytes());
    assert!(ran.code == 0 && ran.err.contains("3 written"), "{ran:?}");
    let utf_16 = |mark: &[u16]| -> Vec<u8> {
        mark.iter()
            .copied()
            .chain(lines.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect()
    };
    let ran = binary.run_with_input(&["import"], &utf_16(&[0xfeff]));
    assert!(ran.code == 0 && ran.err.contains("2 the same"), "{ran:?}");
    for (bytes, words) in [
        (utf_16(&[]), "k2v-cli import --encoding utf-16le"),
        (
            b"\x1f\x8b\x08\0\0\0\0\0".to_vec(),
            "Unpack a compressed file",
        ),
        (b"PK\x03\x04\x14\0".to_vec(), "save a workbook as CSV"),
    ] {
        let ran = binary.run_with_input(&["import", "--skip-errors"], &bytes);
        assert!(ran.code == 1 && ran.err.contains(words), "{ran:?}");
        assert!(
            !ran.err.contains("same import again"),
            "it would end in the same way: {ran:?}"
        );
    }
}

#[test]
fn a_large_value_goes_by_itself_and_the_advice_fits_what_was_refused() {
    // A value of this length fits, and does not fit any more once it stands in base64 in the JSON
    // of a batch.
    let limits = [
        ("TROUPE_VALUE_BYTES_MAX", "900000"),
        ("TROUPE_BODY_BYTES_MAX", "1000000"),
    ];
    let node = Node::dev_in(Home::new(), &limits);
    let binary = Binary::at(&node, "large");
    let value = |bytes: usize| "AAAA".repeat(bytes / 3);
    let lines = line("a", "b25l") + &line("large", &value(900_000)) + &line("z", "dHdv");
    for counts in ["3 written, 0 the same", "0 written, 3 the same"] {
        let ran = binary.run_with_input(&["import"], lines.as_bytes());
        assert!(
            ran.code == 0 && ran.err.contains(counts),
            "{counts}: {ran:?}"
        );
    }
    assert_eq!(binary.ok("get p large").out.len(), 900_000);

    let check = |lines: &str, advice: &str| {
        let ran = binary.run_with_input(&["import"], lines.as_bytes());
        assert!(
            ran.code == 1 && ran.err.contains(advice) && ran.err.contains("--skip-errors"),
            "{ran:?}"
        );
        assert!(
            !ran.err.contains("same import again"),
            "it would end in the same way: {ran:?}"
        );
    };
    check(&line("larger", &value(900_003)), "raise the server's limit");
    check(&line(&"k".repeat(5_000), "b25l"), "Shorten the keys");
    check("nonsense\n", "Correct the line");
    let away = binary.with("K2V_ENDPOINT", "http://127.0.0.1:9");
    let ran = away.run_with_input(&["--quiet", "import"], b"");
    assert_eq!(ran.code, 0, "there was nothing to ask it: {ran:?}");
}
