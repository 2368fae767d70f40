//! Tests how permissions are revoked, what a missing permission hides, and how a bucket name is
//! resolved for an access key.

use serde_json::json;
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{Client, check_error, shared_node, unique};

#[test]
fn a_permission_that_is_taken_back_is_gone_at_once() {
    let node = shared_node();
    let admin = node.admin();
    let bucket = unique("taken-back");
    let id = admin.create_bucket(&bucket);
    let key = admin.create_key(&unique("key"), &node.credentials.region);
    let client = node.client().in_bucket(&bucket).with_key(&key);
    check_error(&client.put("pk", "sk", None, "x"), 403, "AccessDenied");
    admin.allow(&id, &key, &[READ, WRITE]);
    client.put("pk", "sk", None, "x").expect(204);
    admin.deny(&id, &key, &[WRITE]);
    check_error(&client.put("pk", "sk", None, "y"), 403, "AccessDenied");
    assert!(client.read("pk", "sk").holds(&[Some("x")]));
    admin.deny(&id, &key, &[READ]);
    check_error(&client.get("pk", "sk"), 403, "AccessDenied");
}

#[test]
fn a_deleted_key_is_an_unknown_key() {
    let node = shared_node();
    let admin = node.admin();
    let bucket = unique("deleted-key");
    let id = admin.create_bucket(&bucket);
    let key = admin.create_key(&unique("key"), &node.credentials.region);
    admin.allow(&id, &key, &[READ, WRITE]);
    let client = node.client().in_bucket(&bucket).with_key(&key);
    client.put("pk", "sk", None, "x").expect(204);
    admin
        .post("/v2/DeleteKey", &[("id", &key.key_id)], &json!(null))
        .expect(200);
    check_error(&client.get("pk", "sk"), 403, "AccessDenied");
}

#[test]
fn a_local_alias_wins_over_a_global_one_for_its_key_alone() {
    let node = shared_node();
    let admin = node.admin();
    let name = unique("same-name");
    let global = admin.create_bucket(&name);
    let local = admin.create_bucket(&unique("other"));
    let key = admin.create_key(&unique("key"), &node.credentials.region);
    for id in [&global, &local] {
        admin.allow(id, &key, &[READ, WRITE]);
        admin.allow(id, &node.credentials, &[READ, WRITE]);
    }
    admin.add_local_alias(&local, &key, &name);
    let everybody = node.client().in_bucket(&name);
    let insider = everybody.with_key(&key);
    everybody.put("pk", "sk", None, "global").expect(204);
    insider.put("pk", "sk", None, "local").expect(204);
    assert!(everybody.read("pk", "sk").holds(&[Some("global")]));
    assert!(insider.read("pk", "sk").holds(&[Some("local")]));
    assert!(
        everybody
            .in_bucket(&local)
            .read("pk", "sk")
            .holds(&[Some("local")])
    );
    assert!(
        insider
            .in_bucket(&global)
            .read("pk", "sk")
            .holds(&[Some("global")])
    );
}

#[test]
fn a_missing_bucket_looks_like_a_forbidden_one_unless_the_key_may_create_buckets() {
    let node = shared_node();
    let key = node
        .admin()
        .create_key(&unique("curious"), &node.credentials.region);
    let existing = node.client().with_key(&key);
    let missing = existing.in_bucket(&unique("missing"));
    let [of_existing, of_missing] = [&existing, &missing].map(|client| {
        [client.get("pk", "sk"), client.put("pk", "sk", None, "x")]
            .map(|answer| check_error(&answer, 403, "AccessDenied"))
    });
    assert_eq!(of_existing, of_missing);
    node.admin().allow_creating_buckets(&key);
    check_error(&missing.get("pk", "sk"), 404, "NoSuchBucket");
}

#[test]
fn a_key_that_may_not_read_deletes_without_learning_what_existed() {
    let node = shared_node();
    let admin = node.admin();
    let owner = node.client();
    let pk = unique("blind");
    let key = admin.create_key(&unique("key"), &node.credentials.region);
    admin.allow(&admin.bucket_id(&node.bucket), &key, &[WRITE]);
    owner.fill(&pk, &["a", "b"]);
    let delete = |client: &Client, query| client.delete_batch(&json!([query])).expect(200).json();
    assert_eq!(
        delete(
            &owner.with_key(&key),
            json!({ "partitionKey": pk, "prefix": "a" })
        )[0]["deletedItems"],
        0
    );
    assert_eq!(
        delete(&owner, json!({ "partitionKey": pk }))[0]["deletedItems"],
        1
    );
}
