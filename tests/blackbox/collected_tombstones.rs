//! Tests the garbage collection of tombstones. A subscriber that missed a collected tombstone must
//! reload its range.

use serde_json::json;
use troupe_harness::answers::sort_keys_of;
use troupe_harness::{Home, Node, check_error, wait_until};

const SOON: &[(&str, &str)] = &[("TROUPE_TOMBSTONE_DELAY_SECONDS", "1")];

fn is_gone(node: &Node, pk: &str, sk: &str) -> Result<(), String> {
    match node.client().get(pk, sk) {
        answer if answer.status == 404 => Ok(()),
        answer => Err(answer.to_string()),
    }
}

#[test]
fn a_tombstone_is_collected_and_a_subscriber_that_missed_it_starts_over() {
    let node = Node::dev();
    let client = node.client();
    client.fill("pk", &["a", "b", "c"]);
    let marker = |body| client.poll_range("pk", &body).expect(200).json()["seenMarker"].clone();
    let old = marker(json!({}));
    let b = client.read("pk", "b");
    client.delete("pk", "b", Some(&b.token)).expect(204);
    assert!(
        client.read("pk", "b").holds(&[None]),
        "for a while it is a tombstone"
    );
    let new = marker(json!({ "seenMarker": old }));
    let node = Node::dev_in(node.stop(), SOON);
    let client = node.client();
    wait_until("the deletion is forgotten", || is_gone(&node, "pk", "b"));

    let said = check_error(
        &client.poll_range("pk", &json!({ "seenMarker": old })),
        400,
        "SeenMarkerExpired",
    );
    assert!(said.contains("poll once without it"), "{said}");
    let renewed = client
        .poll_range("pk", &json!({ "seenMarker": new }))
        .expect(200)
        .json();
    assert_eq!(renewed["items"], json!([]));
    let page = client.poll_range("pk", &json!({})).expect(200).json();
    assert_eq!(sort_keys_of(&page), ["a", "c"]);

    // A token of a collected item is still accepted, and the new value starts a new item.
    client.put("pk", "b", Some(&b.token), "again").expect(204);
    assert!(client.read("pk", "b").holds(&[Some("again")]));

    let node = Node::dev_in(node.kill(), SOON);
    let client = node.client();
    assert!(client.read("pk", "b").holds(&[Some("again")]));
    check_error(
        &client.poll_range("pk", &json!({ "seenMarker": old })),
        400,
        "SeenMarkerExpired",
    );
}

#[test]
fn a_client_that_keeps_polling_a_quiet_range_keeps_a_valid_marker() {
    // A marker is renewed long before a tombstone that is as old can be collected. A busy machine
    // may pause the client for longer, so the delay grows until the marker lasts.
    assert!(
        ["4", "16", "64"]
            .into_iter()
            .any(marker_outlasts_a_collection)
    );
}

fn marker_outlasts_a_collection(delay_s: &str) -> bool {
    let node = Node::dev_in(Home::new(), &[("TROUPE_TOMBSTONE_DELAY_SECONDS", delay_s)]);
    let client = node.client();
    let mut marker = json!(null);
    let mut poll = || {
        let answer = client
            .poll_range("pk", &json!({ "prefix": "quiet", "seenMarker": marker }))
            .settled();
        if answer.text().contains("SeenMarkerExpired") {
            return None;
        }
        let page = answer.expect(200).json();
        marker = page["seenMarker"].clone();
        Some(sort_keys_of(&page))
    };
    poll();
    client
        .delete(
            "pk",
            "other",
            Some(&client.write("pk", "other", None, "v").token),
        )
        .expect(204);
    wait_until("the deletion is forgotten", || {
        let Some(changed) = poll() else { return Ok(()) };
        assert_eq!(changed, [""; 0]);
        is_gone(&node, "pk", "other")
    });
    client.put("pk", "quiet", None, "v").expect(204);
    poll()
        .inspect(|changed| assert_eq!(*changed, ["quiet"]))
        .is_some()
}
