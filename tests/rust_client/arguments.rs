//! Invalid arguments change nothing, and a command that did nothing does not report success.

use crate::binary::Binary;
use std::fs;
use troupe_harness::{Home, Ran};

/// The value of the item that each call of this test could overwrite.
const KEPT: &str = "3 apples";

fn check_refused(binary: &Binary, ran: &Ran, words: &str) {
    assert!(ran.code == 2 && ran.err.contains(words), "{words}: {ran:?}");
    assert_eq!(binary.ok("get carts ann").text(), KEPT, "{ran:?}");
    assert_eq!(binary.ok("ls -o raw").text(), "carts\n", "{ran:?}");
}

#[test]
fn a_mistyped_option_never_becomes_a_value() {
    let binary = Binary::shared("mistyped");
    binary.ok_args(&["put", "carts", "ann", KEPT]);
    for option in [
        "--blnd",
        "--forse",
        "--yes",
        "--version",
        "--dry-run",
        "-y",
        "-v",
        "-blind",
        "\u{2014}blind",
    ] {
        let input = b"4 apples";
        for arguments in [
            &["put", "carts", "ann", option][..],
            &["put", "carts", "ann", "--blind", option],
            &["put", option, "carts", "ann"],
        ] {
            // The parser names the first letter only where it is a word of letters.
            let named: String = option.chars().take(2).collect();
            check_refused(&binary, &binary.run_with_input(arguments, input), &named);
        }
    }
    for option in ["--force", "--json", "-y"] {
        check_refused(
            &binary,
            &binary.run_args(&["insert", "carts", "ann", "-t", option]),
            "--text=",
        );
        check_refused(
            &binary,
            &binary.run_args(&["insert", "carts", "ann", "--value", option]),
            "--value=",
        );
    }
    check_refused(
        &binary,
        &binary.run("put carts ann --flie /etc/hostname"),
        "--flie",
    );
    let suggested = binary.run("put carts ann --blnd");
    check_refused(&binary, &suggested, "'--blind'");
}

#[test]
fn a_value_may_begin_with_a_dash_and_an_option_like_one_is_marked() {
    let binary = Binary::shared("dashes");
    let token = || {
        binary.ok("get pk sk -o json").json()["ct"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    for value in ["-5", "-5 degrees", "- milk\n- eggs", "-----BEGIN KEY-----"] {
        binary.ok_args(&["put", "pk", "sk", value]);
        assert_eq!(binary.ok("get pk sk").text(), value);
        binary.ok_args(&["insert", "pk", "sk", "-c", &token(), "-t", value]);
        assert_eq!(binary.ok("get pk sk").text(), value);
    }
    binary.ok_args(&["put", "pk", "sk", "--", "--force"]);
    assert_eq!(binary.ok("get pk sk").text(), "--force");
    binary.ok_args(&["insert", "pk", "sk", "-c", &token(), "--text=--json"]);
    assert_eq!(binary.ok("get pk sk").text(), "--json");
    binary.ok_args(&["put", "pk", "sk", "--", "-"]);
    assert_eq!(binary.ok("get pk sk").text(), "-");
}

#[test]
fn an_empty_variable_writes_nothing() {
    let binary = Binary::shared("empty-variable");
    binary.ok_args(&["put", "carts", "ann", KEPT]);
    check_refused(
        &binary,
        &binary.run("put carts ann"),
        "the standard input is empty",
    );
    check_refused(&binary, &binary.run("put carts ann -"), "--file -");
    check_refused(
        &binary,
        &binary.run_args(&["put", "carts", "ann", "x", "-c", ""]),
        "token is empty",
    );
    check_refused(
        &binary,
        &binary.run_args(&["insert", "carts", "ann", "-c", "", "-t", "x"]),
        "token is empty",
    );
    check_refused(
        &binary,
        &binary.run_args(&["delete", "carts", "ann", "-c", ""]),
        "token is empty",
    );
    check_refused(
        &binary,
        &binary.run_args(&["put", "carts", "", "x"]),
        "sort key is empty",
    );
    check_refused(
        &binary,
        &binary.run_args(&["--bucket", "", "put", "carts", "ann", "x"]),
        "bucket name is empty",
    );
    binary.ok_args(&["put", "carts", "ann", ""]);
    assert_eq!(
        binary.ok("get carts ann").text(),
        "",
        "an empty text is a value if it is given"
    );
}

#[test]
fn an_empty_variable_does_not_widen_a_command() {
    let binary = Binary::shared("widened");
    binary.ok_args(&["put", "carts", "ann", KEPT]);
    for (command, words) in [
        ("rm carts --prefix '' --yes", "--prefix is empty"),
        ("rm carts --prefix '' --end z", "--prefix is empty"),
        ("rm carts --start '' --end z", "--start is empty"),
        ("rm carts ann ''", "sort key is empty"),
        ("rm carts --yes", "say what to delete"),
        ("rm --all --yes", "<PK>"),
        ("rm '' --all --yes", "partition key is empty"),
        ("delete-range carts --start '' --end z", "--start is empty"),
        ("delete-range carts --prefix ''", "--prefix is empty"),
        ("take carts", "say what to take"),
        ("pop carts ''", "sort key is empty"),
        ("pop carts", "<SK>"),
        ("touch carts ann", "--never-expires"),
        ("set carts ann --if-absnet", "--if-absent"),
        ("set-many carts ann x bob", "has no value"),
        ("transact carts ''", "not a JSON list"),
        (
            r#"transact carts '[{"sortKey":"ann","add":1}]'"#,
            r#""sk" is missing"#,
        ),
        ("take carts --prefix ''", "--prefix is empty"),
        ("take carts --reverse --end ''", "--end is empty"),
        ("resolve --all --keep 1", "<PK>"),
        ("export --prefix ''", "--prefix"),
        ("export ''", "partition key is empty"),
        ("copy --to-bucket other --prefix ''", "--prefix"),
        ("copy --to-bucket ''", "bucket name is empty"),
    ] {
        check_refused(&binary, &binary.shell(&format!("k2v-cli {command}")), words);
    }
    for (name, rest) in [
        ("K2V_TO_PROFILE", "--to-bucket other"),
        ("K2V_TO_ENDPOINT", "--to-bucket other"),
        ("K2V_TO_BUCKET", "--to-endpoint http://localhost:1"),
    ] {
        let ran = binary.with(name, "").run(&format!("copy {rest}"));
        check_refused(&binary, &ran, &format!("{name} is empty"));
    }
    let home = Home::new();
    let binary = binary.with("XDG_CONFIG_HOME", home.path().to_str().unwrap());
    binary.ok("profile add home");
    let by_default = Binary::nowhere().with("XDG_CONFIG_HOME", home.path().to_str().unwrap());
    for name in ["K2V_PROFILE", "K2V_ENDPOINT", "K2V_BUCKET"] {
        let ran = by_default.with(name, "").run("rm --all-partitions --yes");
        check_refused(&binary, &ran, &format!("{name} is empty"));
    }
}

#[test]
fn an_endpoint_or_a_secret_after_the_command_is_no_bound_of_a_deletion() {
    let binary = Binary::shared("misplaced");
    binary.ok_args(&["put", "carts", "ann", KEPT]);
    let secret = "5e".repeat(32);
    for command in ["delete-range", "rm", "take"] {
        for (options, words) in [
            ("-e http://localhost:3904", "--endpoint or --end"),
            ("-p a -ehttps://k2v.example", "--endpoint or --end"),
            (&format!("-s {secret}"), "--secret or --start"),
        ] {
            let ran = binary.run(&format!("{command} carts {options}"));
            assert!(!ran.err.contains(&secret), "{ran:?}");
            check_refused(&binary, &ran, words);
        }
    }
    let imported = binary.with("AWS_SECRET_ACCESS_KEY", "an-imported-secret");
    check_refused(
        &binary,
        &imported.run("delete-range carts -s an-imported-secret"),
        "--secret or --start",
    );
    let deleted = binary.ok(&format!(
        "delete-range carts --start={secret} --end http://localhost:3904"
    ));
    assert_eq!(deleted.text(), "deleted 1 keys\n");
}

#[test]
fn resolving_what_is_no_conflict_does_not_pretend() {
    let binary = Binary::shared("no-conflict");
    binary.ok_args(&["put", "carts", "ann", KEPT]);
    for choice in [
        &["--value", "4 apples"][..],
        &["--delete"],
        &["--keep", "2"],
    ] {
        let ran = binary.run_args(&[&["resolve", "carts", "ann"], choice].concat());
        assert!(
            ran.code == 1 && ran.err.contains("nothing was written: "),
            "{choice:?}: {ran:?}"
        );
        assert!(
            ran.err.contains("k2v-cli put carts ann") || ran.err.contains("k2v-cli rm carts ann"),
            "{ran:?}"
        );
        assert_eq!(binary.ok("get carts ann").text(), KEPT);
    }
    for choice in [
        &["--value", KEPT][..],
        &["--keep", "1"],
        &["--merge", "cat"],
    ] {
        let ran = binary.ok_args(&[&["resolve", "carts", "ann"], choice].concat());
        assert!(
            ran.err.contains("nothing to resolve"),
            "{choice:?}: {ran:?}"
        );
    }
    binary.ok_args(&["put", "--blind", "carts", "ann", "4 apples"]);
    let ran = binary.run_args(&["resolve", "carts", "ann", "--merge", "true"]);
    assert!(
        ran.code == 1 && ran.err.contains("printed nothing"),
        "{ran:?}"
    );
    assert_eq!(binary.run("get carts ann").code, 4);
}

#[test]
fn a_deletion_names_what_was_not_there_and_deletes_the_rest() {
    let binary = Binary::shared("rm-missing");
    for sk in ["a", "b", "c"] {
        binary.ok_args(&["put", "pk", sk, "x"]);
    }
    binary.ok("rm pk b");
    let ran = binary.run("rm pk a b never c");
    assert!(ran.code == 3 && ran.err.contains("b, never"), "{ran:?}");
    assert_eq!(binary.ok("ls pk -o raw").text(), "");
    assert_eq!(binary.run("rm pk a --dry-run").code, 3);
}

#[test]
fn options_that_contradict_each_other_are_refused() {
    let binary = Binary::shared("contradictions");
    binary.ok("put pk sk x");
    for arguments in [
        "read pk sk -j -o raw",
        "read-range pk -H -o json",
        "poll-range pk -j -o table",
    ] {
        assert_eq!(binary.run(arguments).code, 2, "{arguments}");
    }
    // An alias may have an option before the command.
    assert_eq!(binary.ok("-o json read pk sk -r").text(), "x");
    let two_secrets = binary.run("profile add two --secret hush-hush --secret-file secret");
    assert!(
        two_secrets.code == 2 && two_secrets.err.contains("keep one"),
        "{two_secrets:?}"
    );
}

#[test]
fn a_file_name_and_a_command_name_are_noticed_where_they_mean_something_else() {
    let home = Home::new();
    let binary = Binary::shared("names").inside(home.path());
    home.write("notes.txt", "from the file");
    for value in ["notes.txt", "@notes.txt", "file://notes.txt"] {
        let ran = binary.ok_args(&["put", "pk", "sk", value]);
        assert!(ran.err.contains("`--file notes.txt`"), "{ran:?}");
        assert_eq!(binary.ok("get pk sk").text(), value);
    }
    assert_eq!(binary.run("man get").code, 2);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    binary.ok("man ./get");
    assert!(home.path().join("get/k2v-cli.1").exists());
}
