use super::*;
use proptest::prelude::*;
use std::io::Cursor;

/// Each record or fault of a file whose key is `id`, as far as it can be read.
fn read(file: impl AsRef<[u8]>) -> Vec<String> {
    let input = Input::new(Box::new(Cursor::new(file.as_ref().to_vec()))).unwrap();
    let mut reader = match RecordReader::open(input, None, &["id"]) {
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
    let mut writer = RecordWriter::new(format);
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
fn a_stray_quote_is_not_dropped_and_swallows_no_rows() {
    let fault = "line 2 has a quote that does not close at the end of its cell";
    assert_eq!(read("id\n\"Big\" Al\n2"), [fault, r#"3 {"id":"2"}"#]);
    assert_eq!(read("id\n\"cut"), [fault]);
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
        (&b"id,a,a\n1,2,3"[..], "end: line 1 has two fields named a"),
        (
            b"ID;a\n1;2",
            "end: line 1 has no field id (its fields: ID, a)",
        ),
        (b"id\nK\xf6ln", "line 2 is not UTF-8"),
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

proptest! {
    #[test]
    fn records_of_text_are_read_as_they_were_written(
        rows in prop::collection::vec(prop::array::uniform2("[a0é ,;\t\r\n\"\\\\]{0,6}"), 0..5),
    ) {
        let record = |[a, id]: &[String; 2]| serde_json::json!({ "a": a, "id": id }).to_string();
        let records: Vec<_> = rows.iter().map(record).collect();
        for format in [RecordFormat::Csv, RecordFormat::Jsonl, RecordFormat::Json] {
            let found = read(write(format, &records));
            let found: Vec<_> = found.iter().map(|text| text.split_once(' ').unwrap().1).collect();
            prop_assert_eq!(&found, &records);
        }
    }
}
