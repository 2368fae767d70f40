//! Tests CORS: preflight requests, and the headers that let a browser read a response.

use crate::index::in_own_bucket;
use serde_json::json;
use std::time::{Duration, SystemTime};
use troupe_harness::{Home, Node, Response, Signing, check_error, shared_node, unique};

fn preflight(
    client: &troupe_harness::Client,
    path: &str,
    origin: &str,
    method: &str,
    headers: &str,
) -> Response {
    let mut request = client
        .raw("OPTIONS", path, "")
        .with("origin", origin)
        .with("access-control-request-method", method);
    if !headers.is_empty() {
        request = request.with("access-control-request-headers", headers);
    }
    client.exchange(&request)
}

#[test]
fn a_preflight_is_answered_unsigned_from_the_rules_of_the_bucket() {
    let node = shared_node();
    let client = in_own_bucket(&node, "cors");
    let admin = node.admin();
    let id = admin.bucket_id(&client.bucket);
    admin.set_cors(
        &id,
        &json!([{
            "AllowedOrigin": ["https://app.example"],
            "AllowedMethod": ["GET", "PUT"],
            "AllowedHeader": ["authorization", "x-amz-*", "x-garage-causality-token"],
            "ExposeHeader": ["x-garage-causality-token"],
            "MaxAgeSeconds": 600,
        }]),
    );
    let bucket = format!("/{}", client.bucket);
    for path in [
        bucket.clone(),
        format!("{bucket}/pk"),
        format!("{bucket}/a//b"),
    ] {
        let answer = preflight(
            &client,
            &path,
            "https://app.example",
            "PUT",
            "x-amz-date, X-Garage-Causality-Token",
        );
        assert!(matches!(answer.status, 200 | 204), "{answer}");
        assert_eq!(
            answer.header("access-control-allow-origin"),
            Some("https://app.example"),
            "{answer}"
        );
        assert!(
            answer
                .header("access-control-allow-methods")
                .is_some_and(|list| list.contains("PUT")),
            "{answer}"
        );
        let allowed = answer
            .header("access-control-allow-headers")
            .unwrap_or_default()
            .to_lowercase();
        assert!(allowed.contains("x-garage-causality-token"), "{answer}");
    }
    for (origin, method, headers) in [
        ("https://evil.example", "PUT", ""),
        ("https://app.example", "DELETE", ""),
        ("https://app.example", "PUT", "x-secret"),
    ] {
        check_error(
            &preflight(&client, &bucket, origin, method, headers),
            403,
            "AccessDenied",
        );
    }
    client.put("pk", "sk", None, "x").expect(204);
    let get = client
        .request("GET", Some("pk"), &[("sort_key", "sk")])
        .with("origin", "https://app.example");
    let answer = client.call(get).expect(200);
    assert_eq!(
        answer.header("access-control-allow-origin"),
        Some("https://app.example"),
        "{answer}"
    );
    let exposed = answer
        .header("access-control-expose-headers")
        .unwrap_or_default()
        .to_lowercase();
    assert!(exposed.contains("x-garage-causality-token"), "{answer}");
    let unauthenticated_client = client
        .request("GET", Some("pk"), &[("sort_key", "sk")])
        .with("origin", "https://evil.example");
    assert_eq!(
        client
            .call(unauthenticated_client)
            .expect(200)
            .header("access-control-allow-origin"),
        None
    );
}

#[test]
fn a_bucket_without_rules_refuses_every_preflight() {
    let node = shared_node();
    let client = in_own_bucket(&node, "no-cors");
    let path = format!("/{}/pk", client.bucket);
    check_error(
        &preflight(&client, &path, "https://app.example", "GET", ""),
        403,
        "AccessDenied",
    );
    let missing = format!("/{}/pk", unique("no-such-bucket"));
    let answer = preflight(&client, &missing, "https://app.example", "GET", "");
    check_error(&answer, 403, "AccessDenied");
}

#[test]
fn a_local_alias_has_the_rules_of_all_its_buckets_in_a_preflight_and_of_the_signers_in_an_answer() {
    let node = shared_node();
    let admin = node.admin();
    let alias = unique("mine");
    let path = format!("/{alias}/pk");
    let origins = ["https://ann.example", "https://bob.example"];
    let [ann, bob] = origins.map(|origin| {
        let id = admin.create_bucket(&unique("of-a-user"));
        let key = admin.create_key("user", &node.credentials.region);
        admin.allow(&id, &key, &["read"]);
        admin.add_local_alias(&id, &key, &alias);
        admin.set_cors(
            &id,
            &json!([{ "AllowedOrigin": [origin], "AllowedMethod": ["GET"], "AllowedHeader": ["*"] }]),
        );
        node.client().with_key(&key).in_bucket(&alias)
    });
    let opened_to = |client: &troupe_harness::Client, origin| {
        let answer = client
            .call(client.request("GET", None, &[]).with("origin", origin))
            .expect(200);
        answer.header("access-control-allow-origin").is_some()
    };
    for origin in origins {
        let answer = preflight(&ann, &path, origin, "GET", "authorization").expect(200);
        assert_eq!(
            answer.header("access-control-allow-headers"),
            Some("authorization")
        );
    }
    preflight(&ann, &path, "https://evil.example", "GET", "").expect(403);
    assert_eq!(origins.map(|origin| opened_to(&ann, origin)), [true, false]);
    assert_eq!(origins.map(|origin| opened_to(&bob, origin)), [false, true]);

    // A global bucket of that name takes no preflight away, and no key's alias opens its answers or
    // changes its rules.
    let global = admin.create_bucket(&alias);
    let key = admin.create_key("stranger", &node.credentials.region);
    admin.allow(&global, &key, &["read"]);
    let unauthenticated_client = node.client().with_key(&key).in_bucket(&alias);
    let rule = json!({ "AllowedOrigin": [origins[1]], "AllowedMethod": ["GET", "PUT"] });
    admin.set_cors(&global, &json!([rule]));
    preflight(&ann, &path, origins[0], "GET", "authorization").expect(200);
    let answer = preflight(&unauthenticated_client, &path, origins[1], "GET", "").expect(200);
    assert_eq!(
        answer.header("access-control-allow-methods"),
        Some("GET, PUT")
    );
    assert_eq!(origins.map(|origin| opened_to(&ann, origin)), [true, false]);
    assert_eq!(
        origins.map(|origin| opened_to(&unauthenticated_client, origin)),
        [false, true]
    );
}

#[test]
fn a_wildcard_origin_is_for_everybody() {
    let node = shared_node();
    let client = in_own_bucket(&node, "any-origin");
    let admin = node.admin();
    let rules =
        json!([{ "AllowedOrigin": ["*"], "AllowedMethod": ["GET"], "AllowedHeader": ["*"] }]);
    admin.set_cors(&admin.bucket_id(&client.bucket), &rules);
    let path = format!("/{}/pk", client.bucket);
    let answer = preflight(&client, &path, "https://any.example", "GET", "x-anything");
    assert!(matches!(answer.status, 200 | 204), "{answer}");
    let origin = answer.header("access-control-allow-origin");
    assert!(
        matches!(origin, Some("*" | "https://any.example")),
        "{answer}"
    );
}

#[test]
fn the_documented_rule_allows_every_call_and_exposes_the_token() {
    let page = include_str!("../../docs/reference/k2v-api.md")
        .split_once("## OPTIONS and CORS")
        .unwrap()
        .1;
    let rules = page
        .split_once("```json")
        .unwrap()
        .1
        .split_once("```")
        .unwrap()
        .0;
    let node = shared_node();
    let client = in_own_bucket(&node, "documented");
    let admin = node.admin();
    admin.set_cors(
        &admin.bucket_id(&client.bucket),
        &serde_json::from_str(rules).unwrap(),
    );
    let headers = "authorization,content-type,x-amz-content-sha256,x-amz-date,x-garage-causality-token,if-match,if-none-match";
    let exposed = "x-garage-causality-token, etag, x-troupe-etag, x-troupe-expires, x-troupe-applied, x-troupe-stamp, date, retry-after, \
                   x-amz-request-id";
    for method in ["GET", "HEAD", "PUT", "DELETE", "POST", "SEARCH"] {
        preflight(
            &client,
            &format!("/{}/pk", client.bucket),
            "https://app.example",
            method,
            headers,
        )
        .expect(200);
    }
    let answer = client.call(
        client
            .request("GET", None, &[])
            .with("origin", "https://app.example"),
    );
    assert_eq!(
        answer.header("access-control-expose-headers"),
        Some(exposed),
        "{answer}"
    );
    // A browser with a wrong clock must be able to read the refusal.
    let request = client
        .request("GET", None, &[])
        .with("origin", "https://app.example");
    let long_ago = Signing {
        time: SystemTime::now() - Duration::from_secs(7200),
        ..Signing::default()
    };
    let refusal = client.exchange(&client.credentials.sign_as(request, &long_ago));
    check_error(&refusal, 403, "RequestTimeTooSkewed");
    assert_eq!(
        refusal.header("access-control-allow-origin"),
        Some("https://app.example")
    );
}

#[test]
fn a_mistake_in_a_file_of_rules_is_named() {
    let node = Node::dev();
    let home = Home::new();
    for (rule, expected) in [
        (
            r#""AllowedOrigins":["https://app.example/"],"AllowedMethods":["GET"]"#,
            "can never match",
        ),
        (
            r#""AllowedOrigins":"*","AllowedMethods":["GET"]"#,
            "[0].AllowedOrigins: invalid type",
        ),
        (
            r#""AllowedOrigins":["*"],"AllowedMethodes":["GET"]"#,
            "unknown field `AllowedMethodes`",
        ),
        (r#""AllowedOrigins":["*"]"#, "missing field `AllowedMethod`"),
    ] {
        for text in [
            format!("[{{{rule}}}]"),
            format!(r#"{{"CORSRules":[{{{rule}}}]}}"#),
        ] {
            let file = home.write("cors.json", &text);
            let said = node.cli.fail(&[
                "bucket",
                "cors",
                &node.bucket,
                "--set",
                file.to_str().unwrap(),
            ]);
            assert!(said.err.contains(expected), "{said:?}");
        }
    }
}
