use super::*;
use clap::ValueEnum;
use encoding_rs::{Encoding, SHIFT_JIS, UTF_8, UTF_16LE, WINDOWS_1252};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};

/// Each record or fault of a file whose key is `id`, as far as it can be read.
fn read(file: impl AsRef<[u8]>) -> Vec<String> {
    read_as(file, None, &["id"])
}

fn input(file: impl AsRef<[u8]>, encoding: Option<&'static Encoding>) -> Result<Input, ReadError> {
    let file = Cursor::new(file.as_ref().to_vec());
    Ok(Input::new(Box::new(file), encoding.unwrap_or(UTF_8))?)
}

fn read_as(file: impl AsRef<[u8]>, format: Option<RecordFormat>, keys: &[&str]) -> Vec<String> {
    let options = ReadOptions {
        format,
        fields: keys.to_vec(),
        ..ReadOptions::default()
    };
    read_from(input(file, None), &options)
}

fn read_from(input: Result<Input, ReadError>, options: &ReadOptions<'_>) -> Vec<String> {
    let mut reader = match input.and_then(|input| RecordReader::open(input, options)) {
        Ok(reader) => reader,
        Err(error) => return vec![format!("end: {error}")],
    };

    let mut found = Vec::new();
    loop {
        match reader.read() {
            Ok(Some((place, record))) => found.push(format!("{} {}", place.line, json(&record))),
            Ok(None) => return found,
            Err(error @ ReadError::Invalid(..)) => found.push(error.to_string()),
            Err(error) => {
                found.push(format!("end: {error}"));
                return found;
            }
        }
    }
}

fn json(record: &Record) -> String {
    String::from_utf8(record.to_json()).unwrap()
}

fn write(format: RecordFormat, records: &[impl AsRef<[u8]>]) -> String {
    let mut out = Vec::new();
    let mut writer = RecordWriter::new(format, false);
    for record in records {
        let record = Record::parse(record.as_ref()).unwrap();
        writer.write(&record, &mut out).unwrap();
    }
    writer.finish(&mut out).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn the_cells_of_a_spreadsheet_stay_as_they_are() {
    assert_eq!(
        read("\u{feff}\"id\";a,b,c\r\n007;\"x\r\n\"\"y\"\";\"\r\n1e3; 1,5\" \r\ntrue;"),
        [
            r#"2 {"id":"007","a,b,c":"x\r\n\"y\";"}"#,
            r#"4 {"id":"1e3","a,b,c":" 1,5\" "}"#,
            r#"5 {"id":"true","a,b,c":""}"#,
        ]
    );
    assert_eq!(read("a\tid\n1\t2\n"), [r#"2 {"a":"1","id":"2"}"#]);
}

#[test]
fn a_ragged_row_is_named_by_its_line_with_any_line_end() {
    for end in ["\n", "\r\n", "\r"] {
        assert_eq!(
            read(["", "id,a", "", "\"1", "\"", "2,b,c", "3,d", ""].join(end)),
            [
                "line 4 has 1 cell, but the header has 2",
                "line 6 has 3 cells, but the header has 2",
                r#"7 {"id":"3","a":"d"}"#,
            ]
        );
    }
}

#[test]
fn a_short_row_is_accepted_only_if_all_missing_columns_have_no_name() {
    // Each bit decides whether one of the three columns after `id` has a name.
    for named in 0..8 {
        let name = |column: usize| {
            if named & (1 << column) == 0 {
                ""
            } else {
                ["a", "b", "c"][column]
            }
        };
        let header = ["id", name(0), name(1), name(2)];

        for cells in 1..=header.len() {
            let file = format!("{}\n{}\n", header.join(","), vec!["1"; cells].join(","));
            let found = read_as(&file, Some(RecordFormat::Csv), &["id"]);
            let is_complete = header[cells..].iter().all(|name| name.is_empty());
            let expected = if is_complete {
                r#"2 {"id":"1""#.to_owned()
            } else {
                format!("line 2 has {cells} cell")
            };
            assert!(found[0].starts_with(&expected), "{file:?}: {found:?}");
        }
    }
}

#[test]
fn a_stray_quote_is_not_dropped_and_swallows_no_rows() {
    let fault = "line 2 has a quote that does not close at the end of its cell";
    let csv = |file| read_as(file, Some(RecordFormat::Csv), &["id"]);
    assert_eq!(csv("id\n\"Big\" Al\n2"), [fault, r#"3 {"id":"2"}"#]);
    assert_eq!(csv("id\n\"cut"), [fault]);
    for file in ["id,a\n1,\"x\n2,y\n", "id,a\n1,\"x\n2,\"y\"\n3,z\n"] {
        assert_eq!(
            read(file),
            [format!("end: {fault}, and so swallows the lines after it")]
        );
    }
}

#[test]
fn a_file_that_would_be_misread_is_refused() {
    for (file, fault) in [
        (
            &b"id,a,a,a(column 3)\n"[..],
            "end: line 1 has two fields named",
        ),
        (
            b"ID;Id\n1;2",
            "end: line 1 has no field id (its fields: ID, Id)",
        ),
        (
            b"i\0d\0\n\x001\0",
            "end: the file is not text in its encoding",
        ),
        (b"# a\n\n{\"id\":1}", "end: the file begins with a comment"),
        (b"```json\n[{}]\n```", "end: the file begins with a comment"),
        (
            b"Who,,Where\na,b,c\n1,2,3",
            "end: the file seems to have a title",
        ),
        (b"key,value\nid,5", "end: line 1 has no field id"),
        (b"id\nK\xf6ln", "line 2 has bytes that are not text"),
        (
            b"{\"id\":\"K\xf6ln\"}",
            "line 1 has bytes that are not text",
        ),
        (
            b"[{\"id\":\"K\xf6ln\"}]",
            "line 1 (record 1) has bytes that",
        ),
        (
            b"{\"rows\":[{\"id\":\"\xf6\"}]}",
            "end: the file has bytes that",
        ),
        (br#"{"id":1,"id":2}"#, "line 1 has two fields named id"),
        (b"{}{}", "line 1 is not a JSON object (trailing"),
        (b"[{}", "end: line 1 needs `,` or `]` after record 1"),
        (b"[{},", "end: line 1 (record 2) is not a JSON object (EOF"),
        (b"[{}]\n[{}]", "end: line 2 has text after the end"),
    ] {
        let last = read(file).pop().unwrap();
        assert!(last.starts_with(fault), "{last}");
    }
}

#[test]
fn json_loses_nothing_but_white_space() {
    let spaced = r#"{ "z": 98765432109876543210, "a": [ 1.10, 1e999, "\" \\", " " ] }"#;
    let stored = r#"1 {"z":98765432109876543210,"a":[1.10,1e999,"\" \\"," "]}"#;
    assert_eq!(read(spaced), [stored]);
    assert_eq!(read(format!("\u{feff}[{spaced}]")), [stored]);
}

#[test]
fn an_array_goes_on_after_elements_that_are_no_records() {
    assert_eq!(
        read("[\n{\n},-1.5,null,\n{}]"),
        [
            "2 {}",
            "line 3 (record 2) is not a JSON object",
            "line 3 (record 3) is not a JSON object",
            "4 {}",
        ]
    );
}

#[test]
fn a_key_is_text_or_a_number_as_it_is_written() {
    let key = |value| Record::parse(format!(r#"{{"id":{value}}}"#).as_bytes())?.key("id");
    assert_eq!(key(r#""\u00e9""#).unwrap(), "é");
    assert_eq!(key("98765432109876543210").unwrap(), "98765432109876543210");
    for value in ["null", r#""""#, "true", "[1]", r#""\ud800""#] {
        assert!(key(value).is_err(), "{value}");
    }
}

#[test]
fn a_table_has_the_fields_of_all_its_records() {
    let records = [r#"{"z":"007","a":null}"#, r#"{"late":[1, 2],"z":1.10}"#];
    assert_eq!(
        write(RecordFormat::Csv, &records),
        "z,a,late\n007,,\n1.10,,\"[1,2]\"\n"
    );
}

#[test]
fn between_tabs_a_leading_quote_is_read_only_as_the_user_says() {
    let file = "id\ttitle\n1\t7\" single\n2\t\"Heroes\"\n3\t\"Untitled\n4\tSingle 12\"\n";
    let agreed = r#"2 {"id":"1","title":"7\" single"}"#;
    for format in [None, Some(RecordFormat::Csv)] {
        let found = read_as(file, format, &["id"]);
        assert_eq!((found.len(), found[0].as_str()), (2, agreed));
        assert!(found[1].starts_with("end: line 3 has a cell that begins with a quote"));
    }

    assert_eq!(
        read_as(file, Some(RecordFormat::TsvPlain), &[]),
        [
            agreed,
            r#"3 {"id":"2","title":"\"Heroes\""}"#,
            r#"4 {"id":"3","title":"\"Untitled"}"#,
            r#"5 {"id":"4","title":"Single 12\""}"#,
        ]
    );
    assert_eq!(
        read_as(file, Some(RecordFormat::TsvQuoted), &[]),
        [
            agreed,
            r#"3 {"id":"2","title":"Heroes"}"#,
            r#"4 {"id":"3","title":"Untitled\n4\tSingle 12"}"#,
        ]
    );

    let one_column = read("id\n\"Heroes\"\n");
    assert!(one_column[0].starts_with("end: line 2 has a cell that begins with a quote"));
}

#[test]
fn without_key_fields_the_rows_choose_the_delimiter() {
    for (file, first) in [
        ("a,b,c;d\n1;2", r#"2 {"a,b,c":"1","d":"2"}"#),
        ("a,b\tc\n1,2\t3", r#"2 {"a,b":"1,2","c":"3"}"#),
        ("\"a\",\"b;c\"\n1,2;3", r#"2 {"a":"1","b;c":"2;3"}"#),
        ("a|b\n1|2", r#"2 {"a":"1","b":"2"}"#),
        ("#,a\n1,2", r##"2 {"#":"1","a":"2"}"##),
    ] {
        assert_eq!(read_as(file, None, &[]), [first]);
    }
}

#[test]
fn a_ragged_row_does_not_decide_between_two_delimiters() {
    for last in ["Birne;0,80;gelb", "Birne;0,80", "Birne;0,80;gelb;weich"] {
        let file = format!("Name;Preis, EUR;Notiz\nApfel;1,20;rot\n{last}\n");
        assert_eq!(
            read_as(&file, None, &[]),
            ["end: the file is a table with more than one possible delimiter"]
        );

        // A key field or a tab decides.
        let first = r#"2 {"Name":"Apfel","Preis, EUR":"1,20","Notiz":"rot"}"#;
        assert_eq!(read_as(&file, None, &["Name"])[0], first);
        assert_eq!(read_as(file.replace(';', "\t"), None, &[])[0], first);
    }
}

#[test]
fn a_blank_line_is_a_row_of_a_single_column() {
    for end in ["\n", "\r\n", "\r"] {
        let file = ["", "a", "", "1", "", "", "2", "", ""].join(end);
        let cells = (3..).zip(["", "1", "", "", "2", ""]);
        let rows = Vec::from_iter(cells.map(|(line, cell)| format!(r#"{line} {{"a":"{cell}"}}"#)));
        for format in [None, Some(RecordFormat::Csv), Some(RecordFormat::TsvPlain)] {
            assert_eq!(read_as(&file, format, &[]), rows, "{end:?}");
        }
    }

    assert_eq!(
        read_as("Title\n\na,b\n", None, &[]),
        ["end: line 3 has 2 cells, but the header has 1"]
    );
}

#[test]
fn a_header_that_repeats_a_name_comes_back_as_it_was() {
    let found = read("id,a,a,,\n1,2,3,4,5\n6,7,8\n9,0");
    let full = r#"{"id":"1","a":"2","a(column 3)":"3","":"4","(column 5)":"5"}"#;
    assert_eq!(
        found,
        [
            &format!("2 {full}"),
            r#"3 {"id":"6","a":"7","a(column 3)":"8","":"","(column 5)":""}"#,
            "line 4 has 2 cells, but the header has 5",
        ]
    );
    assert_eq!(write(RecordFormat::Csv, &[full]), "id,a,a,,\n1,2,3,4,5\n");
}

#[test]
fn the_line_that_tells_excel_the_delimiter_is_never_the_header() {
    for format in [None, Some(RecordFormat::Csv)] {
        assert_eq!(
            read_as("sep=;\r\nid;n,m\r\n1;a,b\r\n", format, &[]),
            [r#"3 {"id":"1","n,m":"a,b"}"#]
        );
    }
    assert_eq!(read("sep=,id\na,1"), [r#"2 {"sep=":"a","id":"1"}"#]);
}

#[test]
fn a_path_leads_to_a_nested_key_unless_a_field_has_that_name() {
    let parse = |json: &str| Record::parse(json.as_bytes()).unwrap();
    let nested = r#"{"_id":{"$oid":"5f"},"a":{"b":1,"c.d":{"e":2}},"a.b":3}"#;
    for (path, key) in [("_id.$oid", "5f"), ("a.c.d.e", "2"), ("a.b", "3")] {
        assert_eq!(parse(nested).key(path).unwrap(), key);
    }
    assert!(parse(nested).key("_id.$oid.x").is_err());

    for id in ["7", r#""7""#, r#"{"$numberInt":"7"}"#] {
        let record = parse(&format!(r#"{{"_id":{id}}}"#));
        assert_eq!(record.key("_id.$oid").unwrap(), "7");
        assert!(record.key("_id.oid").is_err());
    }

    let exported = |key, format| {
        let mut record = parse(r#"{"_id":{"$oid":"5f"}}"#);
        record
            .add_key("_id.$oid", key, format)
            .map(|()| json(&record))
    };
    assert_eq!(
        exported("5f", RecordFormat::Json).unwrap(),
        r#"{"_id":{"$oid":"5f"}}"#
    );
    assert_eq!(
        exported("5f", RecordFormat::Csv).unwrap(),
        r#"{"_id.$oid":"5f","_id":{"$oid":"5f"}}"#
    );
    assert!(exported("other", RecordFormat::Json).is_err());
}

#[test]
fn an_object_around_the_records_is_recognised_however_long_it_is() {
    let wrapped = "end: the file is one JSON object, with its records in an array";
    let long = format!(
        r#"{{"n":2,"data":{{"rows":[{}{{}}]}}}}"#,
        r#"{"id":1},"#.repeat(10_000)
    );
    assert_eq!(read(long), [wrapped]);

    let order = r#"{"id":1,"parts":[{"id":2}]}"#;
    assert_eq!(read_as(order, None, &[]), [wrapped]);
    assert_eq!(read(order), [format!("1 {order}")]);
    assert_eq!(read_as(order, Some(RecordFormat::Jsonl), &[]).len(), 1);
    assert_eq!(read_as(format!("{order}\n{order}"), None, &[]).len(), 2);
}

#[test]
fn bytes_that_are_invalid_in_their_encoding_spoil_only_their_record() {
    let read =
        |file: &[u8], encoding| read_from(input(file, Some(encoding)), &ReadOptions::default());
    assert_eq!(
        read(b"a\n\x95\x5c\n\x95\n\x93\xfa\n\x95", SHIFT_JIS),
        [
            r#"2 {"a":"表"}"#,
            "line 3 has bytes that are not text in its encoding",
            r#"4 {"a":"日"}"#,
            "line 5 has bytes that are not text in its encoding",
        ]
    );
    assert_eq!(read(b"a\n\x80", WINDOWS_1252), [r#"2 {"a":"€"}"#]);
    assert_eq!(
        read("\u{feff}a\n€".as_bytes(), WINDOWS_1252),
        [r#"2 {"a":"€"}"#]
    );
}

/// The records of a file, or its faults, without their line numbers.
fn records(file: &str, options: &ReadOptions<'_>) -> Vec<String> {
    let found = read_from(input(file, None), options);
    let without_line = |text: String| text.trim_start_matches(char::is_numeric).trim().to_owned();
    found.into_iter().map(without_line).collect()
}

#[test]
fn a_table_as_people_save_it_gives_the_records_of_the_clean_table() {
    let clean = [r#"{"id":"1","name":"Ann B"}"#, r#"{"id":"2","name":""}"#];
    let by_id = ReadOptions {
        fields: vec!["id"],
        needs_keys: true,
        ..ReadOptions::default()
    };

    // Each table has the line of its header, if a title is above that line.
    for (table, below_title) in [
        ("id,name\n1,Ann B\n2,\n,\n,\n", None),
        (",\n\nid,name\n,\n1,Ann B\n  \n2,\n", None),
        ("id, name\n1, Ann B\n2, \n", None),
        ("id , name \n 1 , Ann B\n 2 ,\n", None),
        ("id ,name \n1,Ann B\n2,\n", None),
        ("People\nid,name\n1,Ann B\n2,\n", Some(2)),
        ("People,\n,\nid,name\n1,Ann B\n2,\n", Some(3)),
        ("People\nof 2020\n\nid,name\n1,Ann B\n2,\n", Some(4)),
        ("\"id\",\"name\"\n\"1\",\"Ann B\"\n\"2\",\"\"\n", None),
        ("# a,b,c\n#\nid,name\n1,Ann B\n2,\n", Some(3)),
    ] {
        for delimiter in [",", ";", "\t", "|"] {
            for end in ["\n", "\r\n", "\r"] {
                let file = table.replace(',', delimiter).replace('\n', end);
                assert_eq!(records(&file, &by_id), clean, "{file:?}");

                // Without a key field, only the user can tell a title from a header.
                let numbered = ReadOptions {
                    header_line: below_title,
                    ..ReadOptions::default()
                };
                assert_eq!(records(&file, &numbered), clean, "{file:?}");
                if let Some(line) = below_title {
                    let found = records(&file, &ReadOptions::default());
                    assert!(
                        found[0].ends_with(&format!("header on line {line}")),
                        "{found:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_title_that_contains_a_delimiter_is_not_taken_for_the_header() {
    for (file, header) in [
        (
            "Prices, January\ncode;name;price\n007;Pear;0,80\n012;Plum;0,35",
            2,
        ),
        ("Prices, January\nShop, Oslo\n\ncode\tname\n007\tPear", 4),
        ("Prices, January\ncode,name,price\n007,Pear,1", 2),
    ] {
        let fault = format!("a title or a comment on line 1, above a header on line {header}");
        let found = read_as(file, None, &[]);
        assert!(found[0].ends_with(&fault), "{found:?}");
    }

    // Another delimiter in every row is ordinary data, as long as the rows fit the header.
    assert_eq!(
        read_as("id,tags\n1,a;b\n2,c;d", None, &[]),
        [
            r#"2 {"id":"1","tags":"a;b"}"#,
            r#"3 {"id":"2","tags":"c;d"}"#
        ]
    );
}

#[test]
fn a_header_that_could_be_data_is_named_by_its_line() {
    for (file, is_verbatim, line, record) in [
        (
            "Report,January\nid,n\n007,Pear",
            false,
            2,
            r#"{"id":"007","n":"Pear"}"#,
        ),
        ("Guests\nid\nAnn", false, 2, r#"{"id":"Ann"}"#),
        (
            "a;b;c\nd;e;f\n\nid;n\n1;2",
            false,
            4,
            r#"{"id":"1","n":"2"}"#,
        ),
        ("Title\nid;n\n1;2", true, 2, r#"{"id":"1","n":"2"}"#),
    ] {
        let mut options = ReadOptions {
            fields: vec!["id"],
            is_verbatim,
            ..ReadOptions::default()
        };
        let found = records(file, &options);
        assert!(
            found[0].ends_with(&format!("but line {line} does")),
            "{found:?}"
        );

        options.header_line = Some(line);
        assert_eq!(records(file, &options), [record]);
    }
}

#[test]
fn spaces_stay_in_quotes_and_in_a_table_that_is_not_laid_out_with_them() {
    assert_eq!(
        read("id, \" a\"\n1, \" x, \"\"y\"\" \" \n"),
        [r#"2 {"id":"1"," a":" x, \"y\" "}"#]
    );
    assert_eq!(read("id,a\n 1, x \n"), [r#"2 {"id":" 1","a":" x "}"#]);
}

#[test]
fn a_verbatim_table_keeps_everything() {
    let options = ReadOptions {
        is_verbatim: true,
        ..ReadOptions::default()
    };
    assert_eq!(
        records("id, a\n' =1, x\n,\n", &options),
        [r#"{"id":"' =1"," a":" x"}"#, r#"{"id":""," a":""}"#]
    );
}

#[test]
fn a_field_is_found_in_any_letter_case_and_a_similar_one_is_suggested() {
    assert_eq!(read("ID;a\n1;2"), [r#"2 {"ID":"1","a":"2"}"#]);

    let json = br#"{"NAME":"a","Nr":1,"nr":2,"user":{"id":3},"Zip code":4}"#;
    let record = Record::parse(json).unwrap();
    assert_eq!(record.key("name").unwrap(), "a");
    assert_eq!(record.key("nr").unwrap(), "2");
    for (field, expected) in [
        ("id", Some("user.id")),
        ("user", Some("user.id")),
        ("zip_code", Some("Zip code")),
        ("town", None),
    ] {
        let Err(Fault::NoField { similar, .. }) = record.key(field) else {
            panic!("{field} is found");
        };
        assert_eq!(similar.as_deref(), expected);
    }
}

#[test]
fn endless_input_is_refused() {
    let endless = |start: &'static str, byte| {
        let file = start.as_bytes().chain(std::io::repeat(byte));
        let input = Input::new(Box::new(file), UTF_8).map_err(ReadError::from);
        read_from(input, &ReadOptions::default()).remove(0)
    };
    assert_eq!(endless("", b','), "end: line 1 has more than 16384 cells");
    assert_eq!(
        endless("a,b\n", b','),
        "end: line 2 has more than 16384 cells"
    );
    assert!(endless("a,b\n1,\"", 1).starts_with("end: line 2 has a quote that does not close"));
    assert!(endless("a,b\n1,", 1).starts_with("end: line 2 is longer than"));
}

#[test]
fn characters_survive_the_borders_of_all_buffers() {
    let cell = "🦀é.".repeat(2_001);
    let text = format!("a\n{}", format!("{cell}\n").repeat(6));
    let file: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let expected = (2..8).map(|line| format!(r#"{line} {{"a":"{cell}"}}"#));
    assert_eq!(
        read_from(input(file, Some(UTF_16LE)), &ReadOptions::default()),
        Vec::from_iter(expected)
    );
}

proptest! {
    #[test]
    fn records_of_text_are_read_as_they_were_written(
        names in prop::collection::btree_set("[a ,;|#=\\[\"\t]{0,2}", 1..4),
        rows in prop::collection::vec(prop::array::uniform3("[a0é ,;|\"\\\\='-]{0,4}[a\t\r\n]?"), 0..4),
    ) {
        let record = |cells: &[String; 3]| {
            let fields: BTreeMap<_, _> = names.iter().zip(cells).collect();
            serde_json::to_string(&fields).unwrap()
        };
        for &format in RecordFormat::value_variants() {
            let fits = |json: &String| {
                // Plain TSV has no quotes that could tell an empty record from an empty row.
                let record = Record::parse(json.as_bytes()).unwrap();
                let is_empty = record.cells().unwrap().concat().is_empty();
                format.check(&record).is_ok() && !(is_empty && format == RecordFormat::TsvPlain)
            };
            let records: Vec<_> = rows.iter().map(record).filter(fits).collect();
            let file = write(format, &records);
            let found = |format: Option<RecordFormat>| {
                // A single column whose cells all contain a delimiter looks like a title and a table.
                let header_line = (names.len() == 1 && format.is_some_and(RecordFormat::is_table)).then_some(1);
                self::records(&file, &ReadOptions { format, header_line, ..ReadOptions::default() })
            };
            prop_assert_eq!(&found(Some(format)), &records, "{:?}", file);

            // Only tabs and a single column leave the meaning of quotes open.
            if names.len() > 1 && !matches!(format, RecordFormat::TsvPlain | RecordFormat::TsvQuoted) {
                prop_assert_eq!(&found(None), &records, "{:?}", file);
            }
        }
    }
}
