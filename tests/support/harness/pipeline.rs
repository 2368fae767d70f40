//! Sends Pipeline requests, and converts each line of the response into the equivalent HTTP
//! response.

use crate::{Client, Request, Response};
use serde_json::{Value, json};

impl Client {
    pub fn pipeline_request(&self, entries: &[Value]) -> Request {
        self.request("POST", None, &[("pipeline", "")])
            .with_body(json!({ "entries": entries }).to_string())
    }

    /// The [answers](Response::entries) to a pipeline that is accepted.
    #[track_caller]
    pub fn pipeline(&self, entries: &[Value]) -> Vec<Option<Response>> {
        let answers = self.call(self.pipeline_request(entries)).entries();
        assert_eq!(answers.len(), entries.len());
        answers
    }

    /// Sends an entry in a request of its own.
    pub fn alone(&self, entry: &Value) -> Response {
        let pk = entry["pk"].as_str();
        self.call(match entry["sk"].as_str() {
            Some(sk) => self.request("GET", pk, &[("sort_key", sk)]),
            None => self
                .request("POST", pk, &[("transact", "")])
                .with_body(entry["transact"].to_string()),
        })
    }
}

impl Response {
    /// The answer to each entry of a pipeline, by its index; `None` for `alone`.
    #[track_caller]
    pub fn entries(self) -> Vec<Option<Response>> {
        let whole = self.expect(200);
        assert_eq!(whole.header("content-type"), Some("application/x-ndjson"));
        assert!(whole.text().ends_with('\n'), "{whole}");

        let parse = |line| serde_json::from_str(line).expect("a line is JSON");
        let mut lines: Vec<Value> = whole.text().lines().map(parse).collect();
        lines.sort_by_key(|line| line["index"].as_u64());
        for (index, line) in lines.iter().enumerate() {
            assert_eq!(line["index"], index, "{whole}");
        }

        let answer = |line: &Value| (line["alone"] != true).then(|| response_of(line));
        lines.iter().map(answer).collect()
    }
}

fn response_of(line: &Value) -> Response {
    let headers = line["headers"].as_object().expect("headers");
    let text = |value: &Value| value.as_str().expect("a header is text").to_owned();
    Response {
        status: line["status"].as_u64().expect("a status") as u16,
        headers: headers
            .iter()
            .map(|(name, value)| (name.clone(), text(value)))
            .collect(),
        body: line["body"].to_string().into_bytes(),
        repeat: None,
    }
}
