//! The interactive commands: put, get, list, count, remove, resolve.

use crate::binary::Binary;

#[test]
fn a_put_replaces_what_a_reader_sees_unless_it_is_blind() {
    let binary = Binary::shared("put");
    binary.ok("put pk sk one");
    binary.ok("put pk sk two");
    assert_eq!(
        binary.ok("get pk sk -o json").json()["v"],
        serde_json::json!(["dHdv"])
    );
    binary.ok("rm pk sk");
    binary.ok("put pk sk again");
    assert_eq!(
        binary.ok("get pk sk").text(),
        "again",
        "what follows a deletion stands alone"
    );
    let token = binary.ok("get pk sk -o json").json()["ct"]
        .as_str()
        .unwrap()
        .to_owned();
    binary.ok("put pk sk three --blind");
    let refused = binary.run("put pk sk four");
    assert_eq!(refused.code, 4);
    assert!(
        refused
            .err
            .contains("nothing was written: the item holds 2 concurrent values"),
        "{refused:?}"
    );
    assert!(
        refused.err.contains("k2v-cli resolve pk sk --value TEXT"),
        "{refused:?}"
    );
    assert!(refused.err.contains("put --blind"), "{refused:?}");
    assert_eq!(
        binary.ok("get pk sk -o json").json()["v"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    // A token replaces what it covers, without a read.
    binary.ok_args(&["put", "pk", "sk", "five", "--causality", &token]);
    assert_eq!(
        binary.ok("get pk sk -o json").json()["v"],
        serde_json::json!(["Zml2ZQ==", "dGhyZWU="])
    );
    assert_eq!(
        binary
            .run_args(&["put", "pk", "sk", "x", "--blind", "-c", &token])
            .code,
        2
    );
    assert_eq!(
        binary
            .run_with_input(&["put", "pk", "input"], b"\x00\xff")
            .code,
        0
    );
    assert_eq!(binary.ok("get pk input").out, b"\x00\xff");
}

#[test]
fn a_value_beside_a_tombstone_is_explained_with_the_way_to_resolve_it() {
    let binary = Binary::shared("beside");
    binary.ok("put pk sk old");
    let token = binary.ok("get pk sk -o json").json()["ct"]
        .as_str()
        .unwrap()
        .to_owned();
    binary.ok_args(&["put", "pk", "sk", "new", "-c", &token]);
    binary.ok_args(&["delete", "pk", "sk", "-c", &token]);
    let ran = binary.run("get pk sk");
    assert_eq!(
        (ran.code, ran.out.as_slice()),
        (4, b"".as_slice()),
        "{ran:?}"
    );
    for words in [
        "one writer deleted the item while another wrote a value",
        "1: (deleted)\n  2: new",
        "`k2v-cli resolve pk sk --keep 2` keeps the value",
        "`k2v-cli resolve pk sk --delete` the deletion",
    ] {
        assert!(ran.err.contains(words), "{words}: {ran:?}");
    }
    assert!(
        binary
            .run("put pk sk x")
            .err
            .contains("one writer deleted the item")
    );
    binary.ok("resolve pk sk --keep 2");
    assert_eq!(binary.ok("get pk sk").text(), "new");
}

#[test]
fn listings_come_in_four_formats() {
    let binary = Binary::shared("ls");
    binary.ok("put part/1 a one");
    binary.ok("put part/1 b two");
    binary.ok("put part/2 c three");
    assert_eq!(binary.ok("ls -o raw").text(), "part/1\npart/2\n");
    assert_eq!(binary.ok("ls part/1 -o raw").text(), "a\nb\n");
    assert_eq!(
        binary.ok("ls part/1 -o jsonl --prefix b").json_lines()[0]["v"][0],
        "dHdv"
    );
    assert_eq!(
        binary
            .ok("ls part/1 -o json")
            .json()
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let table = binary.ok("ls part/1 -o table").text();
    assert_eq!(
        table,
        "SORT KEY  SIZE  VALUE\na          3 B  one\nb          3 B  two\n"
    );
    let du = binary.ok("du -o json").json();
    let total = serde_json::json!({"partitions":2,"entries":3,"conflicts":0,"values":3,"bytes":11});
    assert_eq!(du["total"], total);
    assert_eq!(binary.ok("du part/2 -o raw").text(), "5\tpart/2\n5\n");
    binary.ok("put part/3 d seventeen");
    assert_eq!(
        binary.ok("du --sort bytes -o raw").text(),
        "9\tpart/3\n6\tpart/1\n5\tpart/2\n20\n"
    );
    assert_eq!(
        binary.ok("du --sort items -o raw").text(),
        "6\tpart/1\n5\tpart/2\n9\tpart/3\n20\n"
    );
}

#[test]
fn a_dry_run_removes_nothing_and_says_what_would_go() {
    let binary = Binary::shared("rm");
    for sk in ["a1", "a2", "b"] {
        binary.ok_args(&["put", "pk", sk, "x"]);
    }
    let dry = binary.ok("rm pk --prefix a --dry-run -o raw");
    assert_eq!(dry.text(), "a1\na2\n");
    assert!(
        dry.err.contains("2 items would be deleted; nothing was"),
        "{dry:?}"
    );
    binary.ok("rm pk b --dry-run");
    assert_eq!(binary.ok("ls pk -o raw").text(), "a1\na2\nb\n");
    assert_eq!(
        binary.ok("rm pk --prefix a -o json").json()["deletedItems"],
        2
    );
    binary.ok("rm pk b");
    assert_eq!(binary.ok("ls pk -o raw").text(), "");
    // A deletion rejects options that it could only ignore.
    for useless in ["--limit 1", "--reverse", "--conflicts-only", "--tombstones"] {
        assert_eq!(
            binary.run(&format!("rm pk --prefix a {useless}")).code,
            2,
            "{useless}"
        );
    }
    assert_eq!(
        binary.run("ls --tombstones").code,
        2,
        "partitions have no tombstones"
    );
    assert_eq!(binary.run("rm pk never-written").code, 3);
    assert_eq!(binary.run("rm pk").code, 2);
    assert_eq!(binary.run("rm pk --all --limit 1").code, 2);
}

#[test]
fn a_whole_partition_or_bucket_goes_only_with_a_yes() {
    let binary = Binary::shared("empty");
    for pk in ["p1", "p2", "p3"] {
        binary.ok_args(&["put", pk, "a", "x"]);
        binary.ok_args(&["put", pk, "b", "x"]);
    }
    let keys = || binary.ok("ls -o raw").text();
    for line in [
        "rm p1 --all",
        "rm --partition-prefix p/",
        "rm --all-partitions",
    ] {
        let refused = binary.run(line);
        assert!(
            refused.code == 2 && refused.err.contains("--yes"),
            "{line}: {refused:?}"
        );
    }
    assert_eq!(binary.run("rm").code, 2);
    // A variable that is empty is no prefix.
    assert_eq!(
        binary.run_args(&["rm", "p1", "--prefix", "", "--yes"]).code,
        2
    );
    assert_eq!(binary.run("rm p1 --all-partitions --yes").code, 2);
    assert_eq!(binary.run("rm p1 --partition-prefix p --yes").code, 2);
    let empty = binary.run_args(&["rm", "--partition-prefix", "", "--yes"]);
    assert_eq!(empty.code, 2);
    let neighbours = binary.run("rm --partition-prefix p --yes");
    assert!(neighbours.code == 2 && neighbours.err.contains("separator"));

    binary.ok("put p1/a s x");
    binary.ok("put p1/b s x");
    let dry = binary.ok("rm --partition-prefix p1/ --dry-run -o raw");
    assert_eq!(dry.text(), "p1/a\np1/b\n");
    let deleted = binary.ok("rm --partition-prefix p1/ --yes");
    assert_eq!(deleted.text(), "2 items deleted\n");

    let dry = binary.ok("rm --all-partitions --dry-run -o raw");
    assert_eq!(
        (dry.text().as_str(), keys().as_str()),
        ("p1\np2\np3\n", "p1\np2\np3\n")
    );
    assert!(
        dry.err
            .contains("6 items in 3 partitions would be deleted; nothing was"),
        "{dry:?}"
    );
    assert_eq!(binary.ok("rm p1 --all --yes").text(), "2 items deleted\n");
    assert_eq!(keys(), "p2\np3\n");
    let other = Binary::shared("empty-other");
    other.ok("put p1 a x");
    let bucket = binary.bucket();
    assert_eq!(
        other
            .ok(&format!(
                "rm --bucket {bucket} --all-partitions --yes -o json"
            ))
            .json()["deletedItems"],
        4
    );
    assert_eq!(keys(), "");
    assert_eq!(
        other.ok("ls -o raw").text(),
        "p1\n",
        "another bucket is left alone"
    );
}

#[test]
fn no_key_looks_like_another_one_in_a_table() {
    let binary = Binary::shared("alike");
    let keys = [
        "a",
        "a ",
        " a",
        "a\u{200b}",
        "a\u{202e}",
        "a\n",
        "\"a\"",
        "a\\n",
        "a  1 B",
        "a\u{a0}",
        "(deleted)",
        "…",
    ];
    for key in keys {
        binary.ok_args(&["put", "pk", key, "(deleted)"]);
        binary.ok_args(&["put", key, "sk", "x"]);
    }
    binary.ok("put pk gone x");
    binary.ok("rm pk gone");
    for (list, title) in [
        ("ls pk", "SORT KEY"),
        ("ls", "PARTITION KEY"),
        ("du", "PARTITION KEY"),
        ("ls pk -t", "SORT KEY"),
    ] {
        let table = binary.ok(&format!("{list} -o table")).text();
        let column = table.find(title).unwrap();
        let rows: Vec<_> = table
            .lines()
            .skip(1)
            .map(|line| line[column..].to_owned())
            .collect();
        let forms: std::collections::BTreeSet<_> = rows
            .iter()
            .map(|row| row.split("  ").next().unwrap().trim_end().to_owned())
            .collect();
        assert_eq!(forms.len(), rows.len(), "{list}: {rows:?}");
        assert!(
            rows.iter()
                .all(|row| row.chars().all(|c| !c.is_control() && c != '\u{202e}')),
            "{rows:?}"
        );
    }
    let table = binary.ok("ls pk -t -o table").text();
    assert_eq!(
        table
            .lines()
            .filter(|line| line.ends_with(" (deleted)"))
            .count(),
        1,
        "{table}"
    );
    assert_eq!(
        table
            .lines()
            .filter(|line| line.ends_with(" \"(deleted)\""))
            .count(),
        keys.len(),
        "{table}"
    );
}

#[test]
fn no_json_commands_the_terminal() {
    let binary = Binary::shared("json-controls");
    let key = "é\\\u{9b}2J\u{202e}\u{7f}";
    binary.ok_args(&["put", "pk", key, "x"]);
    for command in [
        "ls pk -o json",
        "ls pk -o jsonl",
        "export",
        "take pk --limit 2",
    ] {
        let json = binary.ok(command).text();
        assert!(
            json.contains(r#""é\\\u009b2J\u202e\u007f""#),
            "{command}: {json}"
        );
    }
}

#[test]
fn a_conflict_is_resolved_by_number_by_value_by_command_or_by_deletion() {
    let binary = Binary::shared("resolve");
    let plant = |sk: &str| {
        for value in ["pear", "apple"] {
            binary.ok_args(&["put", "--blind", "pk", sk, value]);
        }
    };
    for sk in ["keep", "value", "merge", "delete", "failing"] {
        plant(sk);
    }
    let message = binary.run("get pk keep").err;
    assert!(message.contains("1: apple\n  2: pear"), "{message}");
    binary.ok("resolve pk keep --keep 2");
    assert_eq!(binary.ok("get pk keep").text(), "pear");
    binary.ok("resolve pk value --value plum");
    assert_eq!(binary.ok("get pk value").text(), "plum");
    let merge = "grep -o '\"text\":\"[^\"]*\"' | cut -d '\"' -f 4 | sort | paste -sd + -";
    binary.ok_args(&["resolve", "pk", "merge", "--merge", merge]);
    assert_eq!(binary.ok("get pk merge").text(), "apple+pear\n");
    binary.ok("resolve pk delete --delete");
    assert_eq!(binary.run("get pk delete").code, 3);

    assert_eq!(
        binary
            .run_args(&["resolve", "pk", "failing", "--merge", "exit 1"])
            .code,
        1
    );
    assert_eq!(binary.run("resolve pk failing --keep 3").code, 2);
    assert_eq!(
        binary.run("resolve pk failing").code,
        2,
        "nobody is there to be asked"
    );
    binary.ok("resolve pk failing --keep 1 --dry-run");
    assert_eq!(binary.run("get pk failing").code, 4, "nothing was written");
    assert!(
        binary
            .ok("resolve pk keep --keep 1")
            .err
            .contains("nothing to resolve")
    );
}

#[test]
#[cfg(target_os = "linux")]
fn an_item_that_cannot_be_printed_is_put_back() {
    let binary = Binary::shared("put-back");
    for command in ["set p a one --ttl 1d", "put p b x", "put --blind p b y"] {
        binary.ok(command);
    }
    let before = binary.ok("export p").out;

    for command in [
        "take p --first",
        "take p -l 2",
        "take p -l 2 -o json",
        "pop p b",
    ] {
        let ran = binary.shell(&format!("k2v-cli {command} >/dev/full"));
        assert!(ran.code == 1 && ran.err.contains("put back"), "{ran:?}");
        assert_eq!(binary.ok("export p").out, before, "{command}");
    }

    // The value is larger than a pipe's buffer, and the reader ends without reading it.
    binary.run_with_input(&["set", "large", "a"], &[b'x'; 500_000]);
    let ran = binary.shell("(k2v-cli pop large a || echo \"exit code $?\" >&2) | true");
    assert!(ran.err.contains("1 item put back\nexit code 1"), "{ran:?}");
    assert_eq!(binary.ok("pop large a").out.len(), 500_000);
    assert_eq!(binary.run("get large a").code, 3);
}

#[test]
fn a_suggested_command_addresses_its_item_in_a_posix_shell() {
    let binary = Binary::shared("suggested-keys");
    for sk in ["a\n", "'\t; echo x #", "-\u{202e}%s"] {
        for value in ["1", "2"] {
            binary.ok_args(&["put", "--blind", "--", "p", sk, value]);
        }
        let hint = binary.run_args(&["get", "--", "p", sk]).err;
        let command = hint
            .split('`')
            .nth(1)
            .unwrap()
            .replace("--keep N", "--keep 2");
        let ran = binary.shell(&command);
        assert_eq!(ran.code, 0, "{command}: {ran:?}");
        assert_eq!(binary.ok_args(&["get", "--", "p", sk]).text(), "2");
    }
}
