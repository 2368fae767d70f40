//! Tests requests without a payload hash header, as generic signers send them. The signature covers
//! the hash of the body, so the node must read the body before it can verify the signature.

use std::time::Duration;
use troupe_harness::{
    Client, Connection, Credentials, Node, Request, Signing, check_error, shared_node, unique,
    wait_until,
};

fn unstated() -> Signing {
    Signing {
        states_payload: false,
        ..Signing::default()
    }
}

fn sign(client: &Client, request: Request) -> Request {
    let signed = client.credentials.sign_as(request, &unstated());
    assert_eq!(signed.header("x-amz-content-sha256"), None);
    signed
}

#[test]
fn every_kind_of_call_is_taken_without_a_stated_payload_hash() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("unstated");
    client
        .exchange(&sign(&client, client.put_request(&pk, "sk", None, "value")))
        .expect(204);
    let read = client.request("GET", Some(&pk), &[("sort_key", "sk")]);
    assert_eq!(
        client.exchange(&sign(&client, read)).expect(200).text(),
        r#"["dmFsdWU="]"#
    );
    let token = client.read(&pk, "sk").token;
    // Such signers leave the token's header out of their signature.
    let put = sign(&client, client.put_request(&pk, "sk", None, "second"));
    client
        .exchange(&put.with("x-garage-causality-token", &token))
        .expect(204);
    assert!(client.read(&pk, "sk").holds(&[Some("second")]));
    let batch = format!(r#"[{{"pk":"{pk}","sk":"batch","v":"dmFsdWU="}}]"#);
    client
        .exchange(&sign(
            &client,
            client.request("POST", None, &[]).with_body(batch),
        ))
        .expect(204);
    let search = format!(r#"[{{"partitionKey":"{pk}"}}]"#);
    let search = client
        .request("POST", None, &[("search", "")])
        .with_body(search);
    assert!(
        client
            .exchange(&sign(&client, search))
            .expect(200)
            .text()
            .contains(r#""sk":"batch""#)
    );
}

#[test]
fn a_body_that_is_not_the_signed_one_is_denied_and_nothing_stored() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("unstated-forged");
    let mut put = sign(&client, client.put_request(&pk, "sk", None, "signed"));
    put.body = b"forged".to_vec();
    check_error(&client.exchange(&put), 403, "AccessDenied");
    let wrong = Credentials {
        secret: "0".repeat(64),
        ..client.credentials.clone()
    };
    let put = wrong.sign_as(client.put_request(&pk, "sk", None, "forged"), &unstated());
    check_error(&client.exchange(&put), 403, "AccessDenied");
    client.get(&pk, "sk").expect(404);
}

#[test]
fn an_unauthenticated_client_learns_nothing_about_other_errors_in_its_request() {
    let node = shared_node();
    let client = node.client();
    let wrong = Credentials {
        secret: "0".repeat(64),
        ..client.credentials.clone()
    };
    for (bucket, query) in [
        ("no-such-bucket", "sort_key=sk"),
        (&client.bucket, "sort_key=%ff"),
        ("", ""),
    ] {
        let request = client
            .raw("PUT", &format!("/{bucket}/pk"), query)
            .with_body("value");
        let answer = client.exchange(&wrong.sign_as(request.clone(), &unstated()));
        check_error(&answer, 403, "AccessDenied");
    }
    node.admin().allow_creating_buckets(&node.credentials);
    let request = client
        .raw("PUT", "/no-such-bucket/pk", "sort_key=sk")
        .with_body("value");
    check_error(
        &client.exchange(&sign(&client, request)),
        404,
        "NoSuchBucket",
    );
}

#[test]
fn a_presigned_url_may_cover_its_body() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("presigned-body");
    let signing = Signing {
        presigned_for: Some(Duration::from_secs(300)),
        ..unstated()
    };
    let put = client
        .credentials
        .sign_as(client.put_request(&pk, "sk", None, "covered"), &signing);
    let forged = put.clone().with_body("forged");
    check_error(&client.exchange(&forged), 403, "AccessDenied");
    client.exchange(&put).expect(204);
    assert!(client.read(&pk, "sk").holds(&[Some("covered")]));
    let read = client.request("GET", Some(&pk), &[("sort_key", "sk")]);
    client
        .exchange(&client.credentials.sign_as(read, &signing))
        .expect(200);
}

#[test]
fn an_unknown_key_is_refused_before_its_body_is_awaited() {
    let node = shared_node();
    let client = node.client();
    let unknown = Credentials {
        key_id: "GK000000000000000000000000".to_owned(),
        ..client.credentials.clone()
    };
    let put = client.put_request("pk", "sk", None, vec![b'x'; 1 << 20]);
    let mut connection = Connection::open(client.addr).unwrap();
    connection
        .send(&unknown.sign_as(put, &unstated()).head())
        .unwrap();
    check_error(&connection.receive().unwrap(), 403, "AccessDenied");
}

/// Three bodies of 63 MiB, all but their last byte, from someone who knows a key id and no secret.
#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn unverified_bodies_leave_capacity_for_verified_ones() {
    const BODY_BYTES: usize = 63 << 20;
    let node = Node::fresh(&[]);
    let client = node.client();
    let guessed = Credentials {
        secret: "0".repeat(64),
        ..client.credentials.clone()
    };
    let request = client
        .request("POST", None, &[("search", "")])
        .with("content-length", &BODY_BYTES.to_string());
    let head = guessed.sign_as(request, &unstated()).head();
    let body = vec![b' '; BODY_BYTES - 1];
    let mut connections = [(); 3].map(|()| {
        let mut connection = Connection::open(client.addr).unwrap();
        connection.send(&head).unwrap();
        // One is refused, maybe while it is still sending.
        let _ = connection.send(&body);
        connection
    });
    // It need not be the last, because the node may still be reading the one before.
    let refused = wait_until("a body is refused", || {
        let answered = connections.iter().position(|one| !one.is_reusable());
        answered.ok_or_else(String::new)
    });
    let message = check_error(
        &connections[refused].receive().unwrap(),
        503,
        "ServiceUnavailable",
    );
    assert!(
        message.contains("x-amz-content-sha256"),
        "it says how to be let in: {message}"
    );
    let value = vec![b'v'; 1 << 20];
    client
        .clone()
        .once()
        .put("proven", "sk", None, &value)
        .expect(204);
    // The node releases the budget of a client as soon as it sees the disconnect.
    drop(connections);
    let large = client
        .request("POST", None, &[("search", "")])
        .with_body(vec![b' '; 32 << 20]);
    let large = sign(&client, large);
    let answer = wait_until("the budget is released", || {
        let answer = Connection::open(client.addr).unwrap().call(&large);
        answer.map_err(|error| error.to_string())?.with_status(400)
    });
    check_error(&answer, 400, "InvalidRequest");
}
