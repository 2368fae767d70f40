//! Tests that each call rejects every parameter, field and header of the API that it does not
//! support, and then changes nothing.

use crate::index::in_own_bucket;
use serde_json::{Value, json};
use troupe_harness::{Client, Request, Signing, check_error, shared_node};

/// Each with a value that the calls which take it accept. Keywords that select another call are
/// left to `route`.
const PARAMETERS: [(&str, &str); 15] = [
    ("sort_key", "a"),
    ("timeout", "1"),
    ("prefix", "a"),
    ("start", "a"),
    ("end", "b"),
    ("limit", "1"),
    ("reverse", "true"),
    ("partitions", r#"["p"]"#),
    ("last_event_id", "0"),
    ("ttl", "60"),
    ("expires", "4000000000"),
    ("tokens", ""),
    ("if", "absent"),
    ("singleItem", "true"),
    ("TTL", "60"),
];

const HEADERS: [&str; 7] = [
    "x-garage-causality-token",
    "if-match",
    "if-none-match",
    "last-event-id",
    "x-troupe-expires",
    "x-troupe-etag",
    "etag",
];

const FIELDS: [&str; 28] = [
    "pk",
    "sk",
    "ct",
    "v",
    "if",
    "ttl",
    "expires",
    "partitionKey",
    "prefix",
    "start",
    "end",
    "limit",
    "reverse",
    "singleItem",
    "conflictsOnly",
    "tombstones",
    "etags",
    "timeout",
    "seenMarker",
    "partitions",
    "lastEventId",
    "single_item",
    "keysOnly",
    "id",
    "ops",
    "lease",
    "wait",
    "add",
];

/// A valid request on the partition `p`, and the words that its call takes.
struct Sample {
    method: &'static str,
    pk: Option<&'static str>,
    query: Vec<(&'static str, String)>,
    body: Value,
    /// Parameters and headers.
    in_head: &'static str,
    in_body: &'static str,
}

impl Sample {
    fn request(
        &self,
        client: &Client,
        parameter: Option<(&str, &str)>,
        field: Option<(&str, Value)>,
    ) -> Request {
        let query: Vec<_> = self
            .query
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .chain(parameter)
            .collect();
        let request = client.request(self.method, self.pk, &query);
        let mut body = self.body.clone();
        if let Some((name, value)) = field {
            let object = if body.is_array() {
                &mut body[0]
            } else {
                &mut body
            };
            object[name] = value;
        }
        if body.is_null() {
            request
        } else {
            request.with_body(body.to_string())
        }
    }

    fn has_keyword(&self, keyword: &str) -> bool {
        self.query.iter().any(|(name, _)| *name == keyword)
    }
}

fn samples(token: &str) -> Vec<Sample> {
    let item = |method, in_head| Sample {
        method,
        pk: Some("p"),
        query: vec![("sort_key", "a".to_owned())],
        body: Value::Null,
        in_head,
        in_body: "",
    };
    let post = |pk, keyword: &'static str, body, in_head, in_body| Sample {
        method: "POST",
        pk,
        query: vec![(keyword, String::new())],
        body,
        in_head,
        in_body,
    };
    let mut poll = item("GET", "sort_key timeout");
    poll.query.push(("causality_token", token.to_owned()));
    let range = json!([{ "partitionKey": "p" }]);
    let of_reads = "partitionKey prefix start end limit reverse singleItem conflictsOnly tombstones etags keysOnly";
    let of_watches = "partitions prefix last_event_id last-event-id";
    vec![
        poll,
        item("GET", "sort_key if-match if-none-match"),
        item(
            "PUT",
            "sort_key ttl expires x-garage-causality-token if-match if-none-match",
        ),
        item(
            "DELETE",
            "sort_key x-garage-causality-token if-match if-none-match",
        ),
        Sample {
            pk: None,
            query: Vec::new(),
            ..item("GET", "prefix start end limit reverse")
        },
        Sample {
            method: "GET",
            ..post(None, "watch", Value::Null, of_watches, "")
        },
        post(
            None,
            "watch",
            json!({}),
            "last-event-id",
            "partitions prefix lastEventId reverse",
        ),
        post(None, "search", range.clone(), "", of_reads),
        post(
            Some("p"),
            "poll_range",
            json!({}),
            "",
            "prefix start end timeout seenMarker etags",
        ),
        post(
            None,
            "tokens",
            json!([{ "pk": "p", "sk": "a", "v": "" }]),
            "tokens",
            "pk sk ct v if ttl expires",
        ),
        post(
            Some("p"),
            "take",
            json!({}),
            "",
            "prefix start end limit reverse singleItem id lease wait",
        ),
        post(
            Some("p"),
            "transact",
            json!({ "ops": [{ "sk": "a", "delete": true }] }),
            "",
            "id ops",
        ),
        post(
            None,
            "pipeline",
            json!({ "entries": [{ "pk": "p", "sk": "a" }] }),
            "",
            "entries",
        ),
        post(
            None,
            "delete",
            range,
            "",
            "partitionKey prefix start end singleItem",
        ),
    ]
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

#[track_caller]
fn check_refused(client: &Client, request: Request, naming: &str) {
    let message = check_error(&client.call(request), 400, "InvalidRequest");
    assert!(message.contains(naming), "{naming}: {message}");
}

#[test]
fn every_call_refuses_the_words_of_the_other_calls() {
    let node = shared_node();
    let client = in_own_bucket(&node, "words");
    client.fill("p", &["a", "b"]);
    let before = client.contents();
    let token = client.read("p", "a").token;
    for sample in samples(&token) {
        let with_token =
            (sample.method != "GET" || sample.pk.is_none()).then_some(("causality_token", &*token));
        for parameter in PARAMETERS
            .into_iter()
            .chain(with_token)
            .filter(|(name, _)| !is_listed(sample.in_head, name))
        {
            let request = sample.request(&client, Some(parameter), None);
            check_refused(
                &client,
                request,
                &format!("query parameter '{}'", parameter.0),
            );
        }
        for name in HEADERS
            .into_iter()
            .filter(|name| !is_listed(sample.in_head, name))
        {
            check_refused(
                &client,
                sample.request(&client, None, None).with(name, "*"),
                &format!("header '{name}'"),
            );
        }
        if sample.body.is_null() {
            if sample.method != "PUT" {
                check_refused(
                    &client,
                    sample.request(&client, None, None).with_body("{}"),
                    "no body",
                );
            }
            continue;
        }
        for name in FIELDS
            .into_iter()
            .filter(|name| !is_listed(sample.in_body, name))
        {
            for value in [json!(1), json!(false), json!("")] {
                check_refused(
                    &client,
                    sample.request(&client, None, Some((name, value))),
                    &format!("field `{name}`"),
                );
            }
        }
    }
    assert_eq!(
        (client.contents(), client.read("p", "a").token),
        (before, token)
    );
}

#[test]
fn a_word_that_is_null_is_accepted_and_only_reads_ignore_unknown_fields() {
    let node = shared_node();
    let client = in_own_bucket(&node, "nulls");
    for sample in samples("")
        .into_iter()
        .filter(|sample| !sample.body.is_null())
    {
        let unknown = sample.request(&client, None, Some(("value", json!("YQ=="))));
        if sample.has_keyword("search") || sample.has_keyword("poll_range") {
            client.call(unknown).expect(200);
        } else {
            check_refused(&client, unknown, "unknown field `value`");
        }
        for name in FIELDS
            .into_iter()
            .filter(|name| !sample.has_keyword("watch") && !is_listed(sample.in_body, name))
        {
            client
                .call(sample.request(&client, Some(("x-id", "Call")), Some((name, Value::Null))))
                .expect(200);
        }
    }
}

#[test]
fn a_write_refuses_unknown_parameters_except_those_of_signers() {
    let node = shared_node();
    let client = in_own_bucket(&node, "parameters");
    client.fill("p", &["a", "b"]);
    let token = client.read("p", "a").token;
    let is_write = |sample: &Sample| {
        matches!(sample.method, "PUT" | "DELETE")
            || ["tokens", "take", "delete"]
                .iter()
                .any(|keyword| sample.has_keyword(keyword))
    };
    let writes: Vec<_> = samples(&token).into_iter().filter(is_write).collect();
    let request = |sample: &Sample, parameter| {
        let request = sample.request(&client, Some(parameter), None);
        if sample.method == "DELETE" {
            request.with("x-garage-causality-token", &token)
        } else {
            request
        }
    };
    let before = client.contents();
    for sample in &writes {
        for parameter in [
            ("dry_run", "true"),
            ("expires_in", "60"),
            ("x-amz", ""),
            ("x-amzé", ""),
        ] {
            check_refused(
                &client,
                request(sample, parameter),
                &format!("parameter '{}', only '", parameter.0),
            );
        }
    }
    assert_eq!(client.contents(), before);
    let presigned = Signing {
        presigned_for: Some(std::time::Duration::from_secs(300)),
        ..Signing::default()
    };
    for sample in &writes {
        let answer = client.exchange(
            &client
                .credentials
                .sign_as(request(sample, ("x-id", "PutObject")), &presigned),
        );
        assert!(answer.status < 300, "{answer}");
    }
}

#[test]
fn a_write_refuses_the_words_that_its_other_words_would_cancel() {
    let node = shared_node();
    let client = in_own_bucket(&node, "cancelled");
    let token = client.write("p", "a", None, "seen").token;
    client.put("p", "a", None, "unseen").expect(204);
    let both = client
        .put_request("p", "a", Some(&token), "x")
        .with("if-match", "*");
    check_refused(&client, both, "a causality token or a condition");
    for (item, naming) in [
        (
            json!({ "pk": "p", "sk": "a", "ct": token, "v": "", "if": "exists" }),
            "a causality token or a condition",
        ),
        (
            json!({ "pk": "p", "sk": "a", "ct": token, "ttl": 60 }),
            "a deletion takes neither",
        ),
        (
            json!({ "pk": "p", "sk": "a", "v": null, "if": "exists", "expires": 1 }),
            "a deletion takes neither",
        ),
        (
            json!({ "pk": "p", "sk": "a", "if": "exists" }),
            "have 'v' in every item",
        ),
    ] {
        check_refused(
            &client,
            client
                .request("POST", None, &[])
                .with_body(json!([item]).to_string()),
            naming,
        );
    }
    assert!(client.read("p", "a").holds(&[Some("seen"), Some("unseen")]));
}
