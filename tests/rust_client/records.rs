//! `import` and `export` of CSV, TSV, JSON lines and JSON arrays.

use crate::binary::Binary;
use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::process::Command;
use troupe_harness::{Home, Ran};

fn at_home(what: &str) -> (Binary, Home) {
    let home = Home::new();
    (Binary::shared(what).inside(home.path()), home)
}

#[track_caller]
fn check(ran: &Ran, code: i32, phrases: &[&str]) {
    assert_eq!(ran.code, code, "{ran:?}");
    for phrase in phrases {
        assert!(ran.err.contains(phrase), "{phrase}: {ran:?}");
    }
}

#[test]
fn a_spreadsheet_comes_back_the_same_in_every_form() {
    let (binary, home) = at_home("forms");
    home.write(
        "in",
        "\u{feff}town;id;note\r\nKöln;007;\"a\nb\"\r\nOslo;007;\r\n",
    );
    let keys = "--pk-field town --sk-field id";
    binary.ok(&format!("import in {keys}"));
    assert_eq!(
        binary.ok("get Köln 007").text(),
        r#"{"town":"Köln","id":"007","note":"a\nb"}"#
    );

    for format in ["csv", "jsonl", "json"] {
        let printed = binary.ok(&format!("export --format {format}")).out;
        binary.ok(&format!("export --format {format} --file out {keys}"));
        assert_eq!(fs::read(home.path().join("out")).unwrap(), printed);
        check(
            &binary.run(&format!("import out {keys}")),
            0,
            &["0 written, 2 the same"],
        );
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 2);
}

#[test]
fn no_exported_cell_is_a_formula_and_an_import_restores_the_text() {
    let (binary, _home) = at_home("formulas");
    let record = r#"{"key":"=2+2","@a":"-1+1","b":"' =1","c":"'=1","d":"-5"}"#;
    binary.ok_args(&["set", "p", "=2+2", record]);

    let table = "key,' @a,b,c,d\n' =2+2,' -1+1,' ' =1,'=1,-5\n";
    for (format, delimiter) in [("csv", ","), ("tsv-quoted", "\t"), ("tsv-plain", "\t")] {
        let exported = binary.ok(&format!("export p --format {format}")).text();
        assert_eq!(exported, table.replace(',', delimiter));

        let options = ["import", "--pk", "p", "--sk-field", "key"];
        let ran = binary.run_with_input(&options, exported.as_bytes());
        check(&ran, 0, &["0 written, 1 the same"]);
    }

    assert_eq!(
        binary.ok("export p --format csv --verbatim").text(),
        "key,@a,b,c,d\n=2+2,-1+1,' =1,'=1,-5\n"
    );
}

#[test]
fn a_table_that_release_0_1_exported_gives_the_same_items() {
    let (binary, home) = at_home("released-table");
    home.write("in", "id,=a,b\n-x,'=1+1,\" y,\"\n@y,''-, z\n");
    binary.ok("import in --pk p --sk-field id");
    assert_eq!(
        binary.ok("export p --format jsonl").text(),
        concat!(
            r#"{"id":"-x","=a":"'=1+1","b":" y,"}"#,
            "\n",
            r#"{"id":"@y","=a":"''-","b":" z"}"#,
            "\n"
        )
    );
}

#[test]
fn an_import_says_what_it_left_out_of_a_table() {
    let (binary, home) = at_home("left-out");
    home.write("in", "People,\n,\nID, Name\n1, Ann\n,\n");
    check(
        &binary.run("import in --pk p --sk-field id"),
        0,
        &["the lines above line 3, the spaces around cells, 1 empty row"],
    );
    assert_eq!(binary.ok("get p 1").text(), r#"{"ID":"1","Name":"Ann"}"#);
}

#[test]
fn a_dump_of_keys_and_values_is_stored_without_its_records() {
    let (binary, home) = at_home("value-field");
    let import = "import in --pk p --sk-field k --value-field v";
    home.write("in", "k,v\na,007\nb,\n");
    binary.ok(import);
    home.write(
        "in",
        r#"[{"k":"c","v":"x\ny"},{"k":"d","v":{"n": 1.10}},{"k":"e","v":null},{"k":"f"}]"#,
    );
    check(&binary.run(import), 1, &["(record 4) has no field v"]);

    let values = ["a", "b", "c", "d", "e"].map(|sk| binary.ok(&format!("get p {sk}")).text());
    assert_eq!(values, ["007", "", "x\ny", r#"{"n":1.10}"#, "null"]);
}

/// The commands that an error suggests.
fn suggested(ran: &Ran) -> Vec<&str> {
    let lines = ran.err.lines();
    lines.filter_map(|line| line.strip_prefix("  ")).collect()
}

/// The shell command that writes the file `in`, the options of its import, and for each suggested
/// command the CSV that the partition `in` holds after it. The import itself must write nothing.
type Suggestions<'a> = (&'a str, &'a str, &'a [&'a str]);

fn check_suggestions(cases: &[Suggestions<'_>]) {
    let (binary, _home) = at_home("suggested");
    for (file, options, tables) in cases {
        let ran = binary.shell(&format!("({file}) >in; k2v-cli import in {options}"));
        assert_ne!(ran.code, 0, "{file}: {ran:?}");
        let commands = suggested(&ran);
        assert_eq!(commands.len(), tables.len(), "{file}: {ran:?}");

        for (command, table) in commands.iter().zip(*tables) {
            let export = "k2v-cli export in --format csv; k2v-cli rm in --all --yes >&2";
            let ran = binary.shell(&format!("{command} || true; {export}"));
            assert_eq!(ran.text(), *table, "{file}: {command}: {ran:?}");
        }
    }
}

const BY_ID: &str = "--pk in --sk-field id";

#[test]
fn the_commands_that_errors_suggest_import_the_file() {
    let one = "id,n\n1,ö\n";
    let oid = "_id\n\"{\"\"$oid\"\":\"\"5f\"\"}\"\n";
    let mongo = r#"echo '{"_id":{"$oid":"5f"}}'"#;
    check_suggestions(&[
        (r"printf 'id;n\n1;ö'", "--skip-errors", &[one, one]),
        (r#"echo '[{"n":1},{"n":1}]'"#, "", &["n\n1\n1\n"]),
        (r"printf 'id,n\n1,ö'", "--pk in --sk-field I_D", &[one]),
        (r"printf 'id,n\n1,ö'", "--pk in --sk-field key", &[]),
        (
            r#"echo '{"user":{"id":1}}'"#,
            BY_ID,
            &["user\n\"{\"\"id\"\":1}\"\n"],
        ),
        (
            r"printf 'Title,\nid,n\n1,ö'",
            "--pk in --sk-row-number",
            &[one, "Title,\nid,n\n1,ö\n"],
        ),
        (mongo, "", &[oid, oid]),
        (mongo, "--pk in --sk-field _id", &[oid]),
        (mongo, "--pk in --sk-field _id.", &[oid]),
        (
            r#"printf 'id\tn\n1\t"x"'"#,
            "--pk in --sk-field id --skip-errors",
            &["id,n\n1,\"\"\"x\"\"\"\n", "id,n\n1,x\n"],
        ),
        (r#"printf 'n\n"x"'"#, "", &["n\n\"\"\"x\"\"\"\n", "n\nx\n"]),
        (
            r"printf 'a,b;c\n1,2;3'",
            "",
            &["\"a,b\",\"c\"\n\"1,2\",3\n", "\"a\",\"b;c\"\n1,2;3\n"],
        ),
        (
            r"printf 'n\na,b\n1,2\nAnn'",
            "--pk in --sk-row-number",
            &["n\n\"a,b\"\n\"1,2\"\nAnn\n", "a,b\n1,2\n", "n\nAnn\n"],
        ),
        (r"printf '# a\nb\n1'", "", &["b\n1\n", "\"# a\"\nb\n1\n"]),
        (
            r"printf 'id,n\n1\n2,b'",
            BY_ID,
            &["id,n\n1,\n2,b\n", "id,n\n2,b\n"],
        ),
        (r"printf 'id,n\n1,\366'", "", &[one]),
        (
            r"printf 'id,n\n1,\366'",
            "--pk in --sk-field id --skip-errors",
            &[one],
        ),
        (
            r"printf 'id,n\n1,ö' | iconv -f UTF-8 -t UTF-16LE",
            BY_ID,
            &[one],
        ),
        (r"printf 'id,n\n1,éé\366'", BY_ID, &["id,n\n1,Ã©Ã©ö\n", ""]),
        (
            r#"printf '{"_id":{"$oid":"5f"}}\n{"_id":7}'"#,
            "--pk in --sk-field _id",
            &[&format!("{oid}7\n")],
        ),
    ]);
}

#[test]
fn a_second_attempt_does_not_collide_with_the_records_of_the_first() {
    let (binary, _home) = at_home("second-attempt");
    binary.ok("set i-2 other data");
    // The file, the options, which suggestion is taken, and the partition with its table after it.
    for (file, options, choice, partition, table) in [
        (
            r"id\na\n\366",
            "--pk a --sk-row-number",
            0,
            "a",
            "id\na\nö\n",
        ),
        (
            r"id\néé\n\366",
            "--pk b --sk-row-number",
            0,
            "b-2",
            "id\nÃ©Ã©\nö\n",
        ),
        (
            r"p,n\nc,éé\nc,\366",
            "--pk-field p --sk-row-number",
            0,
            "c",
            "p,n\nc,Ã©Ã©\nc,ö\n",
        ),
        (
            r"Title\nid\n1\n2,3",
            "--pk d --sk-row-number",
            0,
            "d",
            "Title\nid\n1\n\"2,3\"\n",
        ),
        (
            r"Title\n\nid,n\n1,2",
            "--pk e --sk-row-number",
            0,
            "e",
            "id,n\n1,2\n",
        ),
        (
            r"Title\nid,n\n1,2\n3",
            "--pk f --sk-row-number --skip-errors --allow-short-rows",
            1,
            "f-2",
            "id,n\n1,2\n3,\n",
        ),
        (
            r#"id\n"a"\nb;c"#,
            "--pk g --sk-row-number --delimiter ';'",
            0,
            "g-2",
            "id\n\"\"\"a\"\"\"\nb;c\n",
        ),
        (
            r#"{"_id":1}\n{"_id":{"$oid":2}}"#,
            "--pk h --sk-field _id",
            0,
            "h",
            "_id\n1\n\"{\"\"$oid\"\":2}\"\n",
        ),
        (
            r"id\néé\n\366",
            "--pk i --sk-row-number",
            0,
            "i-3",
            "id\nÃ©Ã©\nö\n",
        ),
        (
            r"id\n\366",
            "--pk j --sk-row-number --encoding utf-8",
            0,
            "j",
            "id\nö\n",
        ),
    ] {
        let first = binary.shell(&format!("printf '{file}' >in; k2v-cli import in {options}"));
        check(&first, 1, &[]);
        check(&binary.shell(suggested(&first)[choice]), 0, &[]);

        let export = binary.ok(&format!("export {partition} --format csv"));
        assert_eq!(export.text(), table, "{file}: {first:?}");
    }
}

#[test]
fn the_empty_rows_of_a_single_column_keep_their_numbers() {
    let (binary, home) = at_home("empty-rows");
    home.write("in", "n\na\n\nc\n\n");
    check(
        &binary.run("import in --pk p --sk-row-number"),
        0,
        &["4 written"],
    );
    assert_eq!(binary.ok("get p 0000000003").json()["n"], "c");

    check(
        &binary.run("import in --pk q --sk-field n"),
        0,
        &["2 written"],
    );
}

#[test]
#[ignore = "needs converters"]
fn the_suggested_commands_that_call_other_tools_import_the_file() {
    let one = "id,n\n1,ö\n";
    let rows = r#"echo '{"rows":[{"id":1,"n":"ö"}]}'"#;
    check_suggestions(&[
        (rows, "", &[one]),
        (rows, "--pk in --sk-field id --format json", &[one]),
        (&format!("{rows} | jq ."), "--pk in --sk-row-number", &[one]),
        (&format!("{rows} | iconv -f UTF-8 -t UTF-16"), BY_ID, &[one]),
        (
            r#"echo '{"a":[{"id":2}],"b":{"3166-1":[{"id":3}]}}'"#,
            BY_ID,
            &["id\n2\n", "id\n3\n"],
        ),
        (&format!("{rows} | jq '.rows[]'"), "", &[one]),
        (&format!("{rows} | jq '.rows[]'"), BY_ID, &[one]),
    ]);
}

#[test]
fn a_suggested_command_keeps_the_bucket_and_the_dry_run_and_shows_no_secret() {
    let (binary, home) = at_home("kept-options");
    home.write("it's", "id\tn\n1\t\"x\"\n");
    let options = format!("--pk=-p --sk-row-number -n --bucket {}", binary.bucket());
    let binary = binary.with("K2V_BUCKET", "other");

    let ran = binary.shell(&format!(
        r#"k2v-cli -s "$AWS_SECRET_ACCESS_KEY" import "it's" {options}"#
    ));
    let command = suggested(&ran)[0].replace("SECRET", "$AWS_SECRET_ACCESS_KEY");
    check(&binary.shell(&command), 0, &["1 would be written"]);
}

#[test]
fn numbered_records_keep_their_order_and_replace_no_other_file() {
    let (binary, home) = at_home("numbered");
    let rows: String = (0..12).map(|row| format!("k\t\"{row}\t\t\n")).collect();
    let file = format!("id\tn\t\t\n{rows}");
    home.write("in", &file);

    // The first record is imported under its key, before the second one repeats it.
    let ran = binary.run("import in --pk p --sk-field id --format tsv-plain");
    check(&binary.shell(suggested(&ran)[0]), 0, &["12 written"]);
    assert_eq!(binary.ok("export p-rows --format tsv-plain").text(), file);

    // An invalid record keeps its number free.
    let import = "import in --pk p-rows --sk-row-number --format tsv-plain --skip-errors";
    home.write("in", &file.replace("k\t\"3\t\t", "k"));
    check(&binary.run(import), 1, &["0 written, 11 the same"]);

    home.write("in", "other\nfile\n");
    check(&binary.run(import), 1, &["1 kept", "another partition"]);
    assert_eq!(binary.ok("get p-rows 0000000001").json()["n"], "\"0");
}

#[test]
fn a_cell_that_needs_quotes_is_not_exported_without_them() {
    let (binary, _home) = at_home("needs-quotes");
    binary.ok(r#"set p a {"m":"","n":"x\ty"}"#);
    let ran = binary.run("export p --format tsv-plain --file out");
    check(&ran, 1, &["p / a holds a tab"]);

    let format = ran.err.split('`').nth(1).unwrap();
    binary.ok(&format!("export p {format} --file out"));
    let ran = binary.run(&format!("import out --pk q --sk-row-number {format}"));
    check(&ran, 0, &["1 written"]);
    assert_eq!(binary.ok("get q 0000000001").out, binary.ok("get p a").out);
}

#[test]
fn a_merge_does_not_conflict_with_a_deletion() {
    let (binary, home) = at_home("merge-deleted");
    home.write("in", "id,n\na,1\nb,2\nb,3\n");
    let import = "import in --pk p --sk-field id --existing merge";
    binary.ok(import);
    let first = binary.ok("export p").out;

    binary.ok("rm p --all --yes");
    binary.ok(import);
    assert_eq!(binary.ok("export p").out, first);
}

#[test]
fn the_records_of_an_array_on_one_line_are_named_by_their_numbers() {
    let (binary, home) = at_home("one-line");
    let long = "k".repeat(1025);
    home.write(
        "in",
        &format!(r#"[{{"id":1}},{{"id":"{long}"}},{{"id":1}},5]"#),
    );
    let import = |options| binary.run(&format!("import in --pk p --sk-field id {options}"));

    check(&import(""), 1, &["line 1 (record 2), item", ": 1 written"]);
    check(
        &import("--skip-errors"),
        1,
        &["p / 1 of record 1", "3 records not imported: 2, 3, 4"],
    );
    let lines = import("--skip-errors -o jsonl").json_lines();
    let numbers = lines.iter().filter_map(|line| line["record"].as_u64());
    assert_eq!(Vec::from_iter(numbers), [3, 4, 2]);
}

#[test]
fn a_repeated_key_replaces_nothing_however_the_import_is_run() {
    let (binary, home) = at_home("repeated");
    // The two records are in different requests.
    let filler: String = (0..600).map(|number| format!("{number},\n")).collect();
    home.write("in", &format!("id,n\nk,1\n{filler}k,2\nlast,\n"));
    let import = |options| binary.run(&format!("import in --pk p --sk-field id {options}"));

    for (options, counts) in [
        ("--dry-run", "601 would be written"),
        ("", "601 written"),
        ("--existing replace", "0 written, 601 the same"),
        ("--skip-errors", "1 written, 601 the same"),
    ] {
        check(
            &import(options),
            1,
            &["line 603 repeats the key p / k of line 2", counts],
        );
    }
    assert_eq!(binary.ok("get p k").json()["n"], "1");

    check(&import("--existing merge"), 0, &["1 written"]);
    check(&binary.run("get p k"), 4, &["2 concurrent values"]);
}

#[test]
fn invalid_records_end_the_import_or_are_skipped() {
    let (binary, home) = at_home("invalid");
    home.write("in", "id,n\na,1\n,2\nc\nd,4\n");
    let import = "import in --pk p --sk-field id";
    check(&binary.run(import), 1, &["line 3 has no key"]);
    assert_eq!(binary.ok("ls p -o raw").text(), "a\n");

    let ran = binary.run(&format!("{import} --skip-errors"));
    check(&ran, 1, &["line 4 has 1 cell", "not imported: 3, 4"]);
    assert_eq!(binary.ok("ls p -o raw").text(), "a\nd\n");
}

#[test]
fn an_item_that_is_no_record_ends_the_export_until_it_is_corrected() {
    let (binary, home) = at_home("unfit");
    let file = home.write("out", "earlier");
    binary.ok(r#"set p a {"n":1} --ttl 1d"#);
    let export = "export p --format csv --sk-field id --file out";

    for (write, phrases) in [
        ("set p b --base64 /w==", ["p / b holds binary", "lossless"]),
        ("set p b 5", ["not a JSON object", "lossless"]),
        (r#"set p b {"id":1}"#, ["is not its key", "another name"]),
        ("put --blind p b {}", ["2 concurrent values", "lossless"]),
    ] {
        binary.ok(write);
        check(&binary.run(export), 1, &phrases);
        assert_eq!(fs::read_to_string(&file).unwrap(), "earlier");
    }

    binary.ok(r#"set p b {"m":2}"#);
    check(&binary.run(export), 0, &["1 item will expire"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), "id,n,m\na,1,\nb,,2\n");
}

#[test]
fn an_export_keeps_the_mode_of_its_file_and_the_links_to_it() {
    let (binary, home) = at_home("mode");
    let path = |name: &str| home.path().join(name);
    let mode = |name| fs::metadata(path(name)).unwrap().permissions().mode() & 0o777;
    fs::create_dir(path("links")).unwrap();
    symlink("../out", path("links/out")).unwrap();
    binary.ok("set p a {}");
    binary.ok("export p --file links/out");

    for (export, kept) in [("export p --format json", 0o440), ("export p", 0o660)] {
        fs::set_permissions(path("out"), fs::Permissions::from_mode(kept)).unwrap();
        binary.ok(&format!("{export} --file links/out"));
        assert_eq!(fs::read(path("out")).unwrap(), binary.ok(export).out);
        assert_eq!(mode("out"), kept);
    }

    binary.ok("set p b 5");
    let ran = binary.run("export p --format json --file links/out");
    check(&ran, 1, &["not a JSON object"]);
    assert_eq!(mode("out.partial"), 0o600);
}

#[test]
fn an_export_replaces_only_regular_files() {
    let (binary, home) = at_home("fifo");
    let fifo = home.path().join("fifo");
    assert!(
        Command::new("mkfifo")
            .arg(&fifo)
            .status()
            .unwrap()
            .success()
    );
    symlink("fifo", home.path().join("link")).unwrap();
    symlink("loop", home.path().join("loop")).unwrap();

    for name in ["fifo", "link", "."] {
        let ran = binary.run(&format!("export --file {name}"));
        check(&ran, 2, &["not a regular file"]);
    }
    check(&binary.run("export --file loop"), 1, &["write loop"]);
    assert!(fs::metadata(fifo).unwrap().file_type().is_fifo());
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 3);
}

#[test]
fn a_dry_run_refuses_the_same_sizes_as_the_server() {
    let (binary, home) = at_home("sizes");
    let largest = "x".repeat(1024 * 1024 - r#"{"id":"a","n":""}"#.len());
    let long_key = "k".repeat(1025);
    home.write("in", &format!("id,n\na,{largest}\nb,{largest}x\nc,\n"));
    home.write("key", &format!("id\n{long_key}\n"));
    let import = |options| binary.run(&format!("import --pk p --sk-field id {options}"));

    for (options, phrases) in [
        ("key -n", ["0 would be written", "line 2"]),
        ("in -n", ["1 would be written", "line 3 has a value of"]),
        ("in -n --skip-errors", ["2 would be", "not imported: 3"]),
        ("in --skip-errors", ["2 written", "not imported: 3"]),
    ] {
        check(&import(options), 1, &phrases);
    }
}

#[test]
fn a_fault_is_skipped_only_if_the_start_of_the_next_record_is_certain() {
    let (binary, home) = at_home("unclosed");
    let import = |content: &str| {
        home.write("in", content);
        binary.run("import in --pk p --sk-field id --skip-errors")
    };

    for (content, cause) in [
        ("id,n\n1,\"open\n2,b\n3,c\n", "swallows the lines after it"),
        ("{\n\"id\":1,\n\"k\":[\n{\"id\":7}\n]\n}", "jq -c"),
        ("{\"id\":1,\"k\":\n\n{\"id\":7}\n}", "jq -c"),
        ("[{\"id\" 1},\n{\"id\":7}]", "not a JSON object"),
    ] {
        check(&import(content), 1, &[cause, "0 written", "The rest of"]);
    }

    let cut_off = "{\"id\":1\n{\"id\":2,\n{\"id\":\"3\n{\"id\":4}\n";
    check(&import(cut_off), 1, &["1 written", "not imported: 1, 2, 3"]);
}

/// `serde_json::Value` would parse the string under this name as a further document.
#[test]
fn the_private_field_name_of_the_json_library_is_ordinary_data() {
    let (binary, home) = at_home("raw-value");
    let field = r#""$serde_json::private::RawValue":"[1]""#;
    let record = format!(r#"{{{field},"id":1,"nested":{{{field}}}}}"#);
    for content in [&record, &format!("[{record}]")] {
        home.write("in", content);
        binary.ok("import in --pk p --sk-field id");
        assert_eq!(binary.ok("export p --format jsonl").text().trim(), record);
    }
}
