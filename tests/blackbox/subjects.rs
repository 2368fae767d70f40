//! Tests the `subject` of temporary credentials, which distinguishes the members of a group.

use crate::prefixes::{ANN, Tenants};
use crate::temporary_credentials::delegate;
use serde_json::{Value, json};
use troupe_harness::{
    Client, Node, Request, check_error, now_ms, shared_node, wait_for_status, wait_for_text,
};

const OWN: &str = "u/ann/a";

fn member(parent: &Client, prefix: &str, subject: &str) -> Client {
    let policy = json!({ "prefix": prefix, "subject": subject, "issued": now_ms() });
    delegate(parent, &policy)
}

#[test]
fn a_subject_grants_nothing_and_its_holder_can_neither_change_it_nor_derive_nor_revoke() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let eve = member(master, ANN, "u/bob/");
    tenants.check_is_confined(&eve);

    for other in [
        member(master, ANN, "ann"),
        delegate(master, &json!({ "prefix": ANN })),
    ] {
        let mut forged = eve.clone();
        forged.session_token = other.session_token;
        check_error(&forged.get(OWN, "sk"), 403, "AccessDenied");
    }
    let everywhere = delegate(master, &json!({ "subject": "eve" }));
    for holder in [&eve, &everywhere] {
        check_error(
            &member(holder, ANN, "ann").get(OWN, "sk"),
            403,
            "AccessDenied",
        );
        for subject in ["ann", "eve"] {
            check_error(
                &holder.revoke(&json!({ "subject": subject })),
                403,
                "AccessDenied",
            );
        }
    }
    let ann = delegate(master, &json!({ "prefix": ANN, "subject": "ann" }));
    ann.put(OWN, "new", None, "x").expect(204);
}

/// As in CouchDB's CVE-2017-12635, one reader might take the first value and another the last.
#[test]
fn a_revocation_with_a_repeated_or_second_name_is_refused_and_ends_nothing() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let key = &master.credentials.key_id;
    let members = ["ann", "bob"].map(|subject| member(master, ANN, subject));

    for names in [
        r#""subject":"ann","subject":"bob""#,
        r#""subject":null,"subject":"bob""#,
        r#""subject":"ann","\u0073ubject":"bob""#,
        r#""subject":"ann","prefix":"u/ann/""#,
        r#""subject":"ann","allPartitions":true"#,
        r#""subject":["ann","bob"]"#,
        r#""subject":"ann\n""#,
        r#""subject":"""#,
        r#""subject":null"#,
    ] {
        let request = master.request("POST", None, &[("revoke", "")]);
        master
            .call(request.with_body(format!("{{{names}}}")))
            .expect(400);

        let body = format!(
            r#"{{"accessKeyId":"{key}","bucketId":"{}",{names}}}"#,
            tenants.id
        );
        let request = Request::new("POST", "/troupe/v1/RevokeCredentials", "").with_body(body);
        node.admin().try_call(request).unwrap().expect(400);
    }
    for member in members {
        member.get(OWN, "sk").expect(200);
    }
}

#[test]
fn beside_a_member_who_floods_another_of_the_same_prefix_is_not_refused() {
    const READS: usize = 36;
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let large = tenants.master.put(OWN, "large", None, [0; 10_000]);
    large.expect(204);

    let refusals_of_ann = |policies: [Value; 2]| {
        let [ann, eve] = policies.map(|mut policy| {
            policy["prefix"] = ANN.into();
            policy["bytesPerSecond"] = 10.into();
            delegate(&tenants.master, &policy).once()
        });
        let is_refused = |_: &usize| {
            wait_for_status("Eve is beyond her rate", 429, || eve.get(OWN, "large"));
            // It costs no bytes, so Ann alone is never refused.
            let read = ann.request("HEAD", Some(OWN), &[("sort_key", "sk")]);
            ann.call(read).status == 429
        };
        (0..READS).filter(is_refused).count()
    };

    let subjects = [json!({ "subject": "ann" }), json!({ "subject": "eve" })];
    assert_eq!(refusals_of_ann(subjects), 0);
    assert_ne!(
        refusals_of_ann([json!({}), json!({})]),
        0,
        "they are one user"
    );
}

#[test]
fn a_debt_belongs_to_the_subject_and_stored_bytes_to_the_prefix() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let put = |prefix: &str, subject: Option<&str>, (limit, max): (&str, u64)| {
        let mut policy = json!({ "prefix": prefix, limit: max });
        if let Some(subject) = subject {
            policy["subject"] = subject.into();
        }
        let user = delegate(&tenants.master, &policy);
        user.put(prefix, subject.unwrap_or("none"), None, [0; 10_000])
    };

    let rate = ("bytesPerSecond", 10);
    put("first/", Some("first/"), rate).expect(204);
    check_error(&put("second/", Some("first/"), rate), 429, "SlowDown");
    put("first/", None, rate).expect(204);

    let quota = ("storedBytes", 15_000);
    put("full/", Some("ann"), quota).expect(204);
    check_error(&put("full/", Some("bob"), quota), 403, "QuotaExceeded");
    put("free/", Some("ann"), quota).expect(204);
}

#[test]
fn an_operator_sees_a_hostile_subject_escaped_and_revokes_it() {
    const HOSTILE: &str = "<img src=x>\" key=\u{202e}\u{2028}\\";
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let key = master.credentials.key_id.as_str();
    for control in ["a\nb", "\u{1b}[2J", "\0", "\u{9b}"] {
        check_error(
            &member(master, ANN, control).get(OWN, "sk"),
            400,
            "InvalidToken",
        );
    }

    let user = ["--bucket", &tenants.id, "--subject", HOSTILE];
    let options = ["--prefix", ANN, "--expires-in", "1h", "-o", "json"];
    let made = node
        .cli
        .run(&[&["key", "delegate", key][..], &user, &options].concat());
    let eve = master.delegated(&made.parse::<Value>().unwrap()["policy"]);
    eve.get(OWN, "sk").expect(200);

    let quoted = r#""<img src=x>\" key=\u{202e}\u{2028}\\""#;
    let top = std::thread::scope(|threads| {
        let top = threads.spawn(|| node.cli.run(&["top", "--seconds", "1"]));
        while !top.is_finished() {
            eve.in_bucket("other").get(OWN, "sk").expect(403);
        }
        top.join().unwrap()
    });
    for table in [top, node.cli.run(&["activity"])] {
        assert!(table.contains(&format!("subject {quoted}")), "{table}");
    }
    wait_for_text(&format!(" subject={quoted}"), || node.log());

    // The refusals name the bucket in which a revocation reaches her, not the one she asked for.
    let recent: Value = node.cli.run(&["activity", "-o", "json"]).parse().unwrap();
    let names = format!(r#""userBucketId":"{}""#, tenants.id);
    assert!(recent.to_string().contains(&names), "{recent}");

    let revoked = node.cli.run(&[&["key", "revoke", key][..], &user].concat());
    assert!(revoked.contains(quoted), "{revoked}");
    check_error(&eve.get(OWN, "sk"), 403, "RevokedToken");
}
