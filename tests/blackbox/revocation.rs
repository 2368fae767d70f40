//! Tests that a revocation also ends the polls, uploads and long responses that are in flight,
//! which can last for minutes.

use serde_json::json;
use std::net::SocketAddr;
use troupe_harness::admin::{READ, WRITE, wait_for_pollers};
use troupe_harness::{
    Admin, Client, Connection, Credentials, Node, Request, Response, Signing, bystander,
    check_error, unique,
};

/// A node with a bucket, the client that writes to it, and another one that reads it with a key of
/// its own.
struct Scene {
    node: Node,
    bucket: String,
    writer: Client,
    reader: Client,
}

impl Scene {
    fn new() -> Scene {
        let node = Node::fresh(&[]);
        let admin = node.admin();
        let name = unique("revoked");
        let bucket = admin.create_bucket(&name);
        admin.allow(&bucket, &node.credentials, &[READ, WRITE]);
        let key = admin.create_key(&unique("key"), &node.credentials.region);
        admin.allow(&bucket, &key, &[READ]);
        let writer = node.client().in_bucket(&name);
        let reader = writer.with_key(&key);
        Scene {
            node,
            bucket,
            writer,
            reader,
        }
    }

    /// The reader polls an item and a range, both as they are now.
    fn polls(&self) -> [Connection; 2] {
        let seen = self.writer.write("pk", "sk", None, "public");
        let page = self.reader.poll_range("pk", &json!({})).expect(200).json();
        let item = self.reader.poll_request("pk", "sk", &seen.token, "600");
        let range = json!({ "seenMarker": page["seenMarker"], "timeout": 600 });
        let range = self.reader.poll_range_request("pk", &range);
        let polls = [item, range].map(|request| {
            Connection::sending(self.node.addr, &self.reader.credentials.sign(request))
        });
        wait_for_pollers(&self.node, 2);
        polls
    }

    /// The responses to the polls after `revoke` and a write.
    fn answers(&self, revoke: impl FnOnce(&Admin, &Credentials)) -> [Response; 2] {
        let mut polls = self.polls();
        revoke(&self.node.admin(), &self.reader.credentials);
        self.writer
            .put("pk", "sk", None, "confidential")
            .expect(204);
        polls.each_mut().map(|poll| poll.receive().unwrap())
    }
}

fn delete(admin: &Admin, key: &Credentials) {
    admin
        .post("/v2/DeleteKey", &[("id", &key.key_id)], &json!(null))
        .expect(200);
}

fn expire(admin: &Admin, key: &Credentials) {
    let past = json!({ "expiration": "2020-01-01T00:00:00Z" });
    admin
        .post("/v2/UpdateKey", &[("id", &key.key_id)], &past)
        .expect(200);
}

/// Sends the head, waits until it is admitted, runs `revoke`, and sends the body.
fn upload(addr: SocketAddr, request: Request, revoke: impl FnOnce()) -> Response {
    let mut connection = Connection::open(addr).unwrap();
    let request = request.with("expect", "100-continue");
    connection.send(&request.head()).unwrap();
    connection.receive().unwrap().expect(100);
    revoke();
    connection.send(&request.body).unwrap();
    connection.receive().unwrap()
}

#[track_caller]
fn check_refused(answers: &[Response], status: u16, code: &str) {
    for answer in answers {
        check_error(answer, status, code);
    }
}

#[test]
fn a_key_that_keeps_its_permission_receives_the_change() {
    let answers = Scene::new().answers(|_, _| {});
    assert_eq!(answers.map(|answer| answer.status), [200, 200]);
}

#[test]
fn a_permission_that_was_taken_back_meanwhile_counts() {
    let scene = Scene::new();
    let answers = scene.answers(|admin, key| admin.deny(&scene.bucket, key, &[READ]));
    check_refused(&answers, 403, "AccessDenied");
}

#[test]
fn a_key_that_was_deleted_meanwhile_counts() {
    check_refused(&Scene::new().answers(delete), 403, "AccessDenied");
}

/// A stopping node responds to its polls, although nothing changed.
#[test]
fn a_key_that_was_deleted_meanwhile_does_not_get_not_modified() {
    let mut scene = Scene::new();
    let mut polls = scene.polls();
    delete(&scene.node.admin(), &scene.reader.credentials);
    scene.node.process().terminate();
    check_refused(
        &polls.each_mut().map(|poll| poll.receive().unwrap()),
        403,
        "AccessDenied",
    );
}

#[test]
fn a_key_that_expired_meanwhile_counts() {
    check_refused(&Scene::new().answers(expire), 403, "AccessDenied");
}

#[test]
fn a_body_that_arrives_after_the_revocation_is_not_stored() {
    let Scene {
        node,
        bucket,
        writer,
        ..
    } = Scene::new();
    let admin = node.admin();
    let check = |revoke: &dyn Fn(&Admin, &Credentials)| {
        for states_payload in [true, false] {
            let key = admin.create_key(&unique("key"), &node.credentials.region);
            admin.allow(&bucket, &key, &[WRITE]);
            let signing = Signing {
                states_payload,
                ..Signing::default()
            };
            let request = key.sign_as(writer.put_request("pk", "sk", None, "late"), &signing);
            check_error(
                &upload(node.addr, request, || revoke(&admin, &key)),
                403,
                "AccessDenied",
            );
        }
    };
    bystander::during("revoked uploads", &node.client(), || {
        check(&delete);
        check(&expire);
        check(&|admin, key| admin.deny(&bucket, key, &[WRITE]));
    });
    writer.get("pk", "sk").expect(404);
}

#[test]
fn an_upload_into_a_bucket_that_was_deleted_meanwhile_is_refused() {
    let Scene {
        node,
        bucket,
        writer,
        ..
    } = Scene::new();
    node.admin().allow_creating_buckets(&node.credentials);
    let request = node
        .credentials
        .sign(writer.put_request("pk", "sk", None, "late"));
    let delete = || {
        drop(
            node.admin()
                .post("/v2/DeleteBucket", &[("id", &bucket)], &json!(null))
                .expect(200),
        );
    };
    check_error(&upload(node.addr, request, delete), 404, "NoSuchBucket");
}

#[test]
fn a_long_answer_breaks_off_before_it_shows_what_was_written_after_the_revocation() {
    let Scene {
        node,
        writer,
        reader,
        ..
    } = Scene::new();
    writer
        .put("large", "sk", None, vec![0; 500_000])
        .expect(204);
    // Far more than the buffers of a socket hold.
    let mut queries = vec![json!({ "partitionKey": "large" }); 60];
    queries.push(json!({ "partitionKey": "pk" }));
    let request = reader
        .request("SEARCH", None, &[])
        .with_body(json!(queries).to_string());
    let mut connection = Connection::open_narrow(node.addr).unwrap();
    connection
        .send(
            &reader
                .credentials
                .sign(request)
                .with("connection", "close")
                .to_bytes(),
        )
        .unwrap();
    assert!(!connection.is_closed_by_server(), "the answer begins");
    delete(&node.admin(), &reader.credentials);
    writer.put("pk", "confidential", None, "x").expect(204);
    let mut answer = Vec::new();
    // It may end in a reset.
    let _ = connection.read_to_end(&mut answer);
    assert!(answer.starts_with(b"HTTP/1.1 200") && !answer.ends_with(b"\r\n0\r\n\r\n"));
    assert_eq!(memchr::memmem::find(&answer, b"confidential"), None);
}

#[test]
fn an_admin_call_whose_token_was_deleted_meanwhile_does_nothing() {
    let node = Node::dev();
    let admin = node.admin();
    for path in ["/v2/CreateAdminToken", "/v2/CreateMetadataSnapshot"] {
        let token = admin
            .post("/v2/CreateAdminToken", &[], &json!({}))
            .expect(200)
            .json();
        let [id, secret] = ["id", "secretToken"].map(|name| token[name].as_str().unwrap());
        let request = Request::new("POST", path, "")
            .with("host", "node")
            .with("authorization", &format!("Bearer {secret}"));
        let delete = || {
            drop(
                admin
                    .post("/v2/DeleteAdminToken", &[("id", id)], &json!(null))
                    .expect(200),
            );
        };
        upload(node.admin_addr(), request.with_body("{}"), delete).expect(403);
    }
}

#[test]
fn the_command_says_whom_a_revocation_leaves_out() {
    let node = Node::dev();
    let revoke = |scope| {
        node.cli
            .run(&["key", "revoke", &node.credentials.key_id, scope])
    };
    assert!(revoke("--all-partitions").contains("Users with a prefix keep their access"));
    assert!(revoke("--partition=u.ann").contains(r#"for the partition "u.ann" are"#));
    assert!(revoke("--prefix=u.ann.").contains("everything below"));
}
