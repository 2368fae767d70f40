//! Tests a client that keeps running during a migration from Garage, and still sends causality
//! tokens and seen markers that Garage issued.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;
use troupe_harness::{Item, base64, check_error, page_items, shared_node, unique};

/// Recorded from Garage 2.2.
const TOKEN: &str = "RCCUIpV9wFtEIJWALxIq0gAAAaK6b-qJ";

/// Recorded from Garage 2.2: of an empty partition, and of one with an item.
const MARKERS: [&str; 2] = [
    "KLUv/QBYsQAAgqx2ZWN0b3JfY2xvY2uApWl0ZW1zgA==",
    "KLUv/QBYQQEAgqx2ZWN0b3JfY2xvY2uBz0QglYAvEirSzwAAAaK6b+qJpWl0ZW1zgA==",
];

/// A token in Garage's form that claims to have seen all that the writer in `own` will ever write.
fn covering_for_ever(own: &str) -> String {
    let writer = u64::from_be_bytes(
        URL_SAFE_NO_PAD.decode(own).unwrap()[8..16]
            .try_into()
            .unwrap(),
    );
    URL_SAFE_NO_PAD.encode([!writer, writer, u64::MAX].map(u64::to_be_bytes).concat())
}

#[test]
fn a_poll_with_garages_token_gets_the_item_at_once_and_then_waits() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("moved");
    client.write(&pk, "sk", None, "x");
    for (sk, value) in [("sk", Some("x")), ("absent", None)] {
        let item = Item::of_answer(&client.poll(&pk, sk, TOKEN, "600").expect(200));
        assert!(item.holds(&[value]));
        client.poll(&pk, sk, &item.token, "1").expect(304);
    }
    check_error(
        &client.poll(&pk, "sk", &TOKEN.replace('q', "r"), "1"),
        400,
        "CausalityToken",
    );
}

#[test]
fn a_poll_or_a_watch_with_garages_marker_starts_over() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("moved");
    client.fill(&pk, &["a"]);
    for (marker, (prefix, count)) in MARKERS.into_iter().zip([("a", 1), ("b", 0)]) {
        let poll = |marker| {
            client.poll_range(
                &pk,
                &json!({ "prefix": prefix, "seenMarker": marker, "timeout": 1 }),
            )
        };
        let page = poll(json!(marker)).expect(200).json();
        assert_eq!(page_items(&page).len(), count);
        poll(page["seenMarker"].clone()).expect(304);
        let mut watch = client.watch(&[
            ("partitions", &json!([pk]).to_string()),
            ("last_event_id", marker),
        ]);
        assert_eq!(
            watch.until("ready"),
            ["reset *", &format!("item {pk}/a"), "ready"]
        );
    }
}

#[test]
fn a_value_with_garages_token_becomes_a_sibling_and_moves_no_clock() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("moved");
    let hostile = covering_for_ever(&client.write(&pk, "sk", None, "a").token);
    client.put(&pk, "sk", Some(TOKEN), "b").expect(204);
    client.put(&pk, "sk", Some(&hostile), "c").expect(204);
    client
        .insert_batch(&json!([{ "pk": pk, "sk": "sk", "ct": hostile, "v": base64("d") }]))
        .expect(204);
    let item = client.read(&pk, "sk");
    assert!(item.holds(&["a", "b", "c", "d"].map(Some)));
    let [sealed, garages] =
        [item.token.as_str(), TOKEN].map(|token| URL_SAFE_NO_PAD.decode(token).unwrap());
    assert!(
        sealed
            .chunks(8)
            .all(|word| word != [0xff; 8] && *word != garages[8..16])
    );
    assert!(
        client
            .write(&pk, "sk", Some(&item.token), "e")
            .holds(&[Some("e")])
    );
}

#[test]
fn a_deletion_or_a_condition_with_garages_token_is_refused_and_changes_nothing() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("moved");
    client.write(&pk, "sk", None, "kept");
    let batch = json!([{ "pk": pk, "sk": "other", "v": "" }, { "pk": pk, "sk": "sk", "ct": TOKEN, "v": null }]);
    for refusal in [
        client.delete(&pk, "sk", Some(TOKEN)),
        client.insert_batch(&batch),
    ] {
        assert!(
            check_error(&refusal, 400, "CausalityToken")
                .contains("Garage's, so nothing was deleted")
        );
    }
    client
        .call(
            client
                .put_request(&pk, "sk", Some(TOKEN), "x")
                .with("if-match", "*"),
        )
        .expect(400);
    client
        .insert_batch(&json!([{ "pk": pk, "sk": "sk", "ct": TOKEN, "if": "exists", "v": "" }]))
        .expect(400);
    assert!(client.read(&pk, "sk").holds(&[Some("kept")]));
    client.get(&pk, "other").expect(404);
}
