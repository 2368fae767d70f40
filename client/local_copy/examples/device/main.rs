//! The Rust device of the scenarios in `tests/clients/python_js/local_copy`. It reads one call per
//! line of JSON, and `device.py` there documents the calls.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod application;
mod functions;
mod items;

use std::io::stdin;

use serde_json::Value;

fn main() {
    let mut application = application::Application::new(std::env::args().nth(1).unwrap());
    for line in stdin().lines() {
        let (name, arguments): (String, Vec<Value>) = serde_json::from_str(&line.unwrap()).unwrap();
        println!("{}", application.run(&name, &Value::Array(arguments)));
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
