//! Validates JSON against JSON Schemas with Python's `jsonschema`, because the Rust crate of that
//! name is slow to build.

use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

/// Reads a line with what schemas refer to. Then answers each line `[schema, instance]` with a list
/// of errors.
const SCRIPT: &str = "
import json, sys
from jsonschema import Draft202012Validator
definitions = json.loads(input())
for schema, instance in map(json.loads, sys.stdin):
    errors = Draft202012Validator(definitions | schema).iter_errors(instance)
    print(json.dumps([error.message for error in errors]), flush=True)
";

pub(super) struct Validator {
    python: Child,
    answers: BufReader<ChildStdout>,
}

impl Validator {
    /// `definitions` is an object, whose fields every schema also has.
    pub(super) fn start(definitions: &Value) -> Validator {
        let mut command = Command::new("python3");
        command
            .args(["-X", "utf8", "-c", SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut python = command.spawn().expect("python3 runs");
        let answers = BufReader::new(python.stdout.take().unwrap());
        let mut validator = Validator { python, answers };
        validator.send(definitions);
        assert_eq!(
            validator
                .errors(&json!({ "type": "string" }), &json!(1))
                .len(),
            1
        );
        validator
    }

    pub(super) fn errors(&mut self, schema: &Value, instance: &Value) -> Vec<String> {
        self.send(&json!([schema, instance]));
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        serde_json::from_str(&answer).expect("python3 has the package jsonschema")
    }

    fn send(&mut self, value: &Value) {
        let sent = self
            .python
            .stdin
            .as_mut()
            .unwrap()
            .write_all(format!("{value}\n").as_bytes());
        sent.expect("python3 has the package jsonschema");
    }
}

impl Drop for Validator {
    fn drop(&mut self) {
        // This closes its input, which ends it.
        let _ = self.python.wait();
    }
}
