//! Tests conditional writes, ETags, and the causality tokens that writes return.

use serde_json::{Value, json};
use troupe_harness::{Client, Item, Response, base64, check_error, shared_node, unique};

const RACERS: usize = 6;

fn put_if(
    client: &Client,
    pk: &str,
    sk: &str,
    (name, tags): (&str, &str),
    value: &str,
) -> Response {
    client
        .call(client.put_request(pk, sk, None, value).with(name, tags))
        .settled()
}

fn call_if(client: &Client, method: &str, pk: &str, (name, tags): (&str, &str)) -> Response {
    client.call(
        client
            .request(method, Some(pk), &[("sort_key", "sk")])
            .with(name, tags),
    )
}

fn version(response: &Response) -> (String, String) {
    (response.token(), response.etag())
}

fn batch_with_tokens(client: &Client, items: &Value) -> Response {
    client.call(
        client
            .request("POST", None, &[("tokens", "")])
            .with_body(items.to_string()),
    )
}

/// Runs `race` on [`RACERS`] threads, each with a connection of its own.
fn racing<T: Send>(client: &Client, race: impl Fn(&Client, usize) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let start = |racer| {
            let client = client.clone();
            let race = &race;
            scope.spawn(move || race(&client, racer))
        };
        let racers: Vec<_> = (0..RACERS).map(start).collect();
        racers
            .into_iter()
            .map(|racer| racer.join().unwrap())
            .collect()
    })
}

#[test]
fn a_writer_overwrites_its_own_value_without_reading_it() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("versions");
    let first = client.put(&pk, "sk", None, "one").expect(204);
    assert_eq!(version(&first), version(&client.get(&pk, "sk")));
    let second = client
        .put(&pk, "sk", Some(&first.token()), "two")
        .expect(204);
    assert!(client.read(&pk, "sk").holds(&[Some("two")]));
    let deleted = client.delete(&pk, "sk", Some(&second.token())).expect(204);
    assert_eq!(version(&deleted), version(&client.get(&pk, "sk")));
    assert!(
        client
            .write(&pk, "sk", Some(&deleted.token()), "three")
            .holds(&[Some("three")])
    );
}

#[test]
fn the_token_of_a_write_covers_its_value_and_none_that_the_writer_never_saw() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("unseen");
    client.put(&pk, "sk", None, "theirs").expect(204);
    let mine = client.put(&pk, "sk", None, "mine").expect(204);
    check_error(
        &put_if(&client, &pk, "sk", ("if-match", &mine.etag()), "x"),
        412,
        "PreconditionFailed",
    );
    let save = |token: String, n| {
        client
            .put(&pk, "sk", Some(&token), format!("mine {n}"))
            .expect(204)
            .token()
    };
    let token = (0..20).fold(mine.token(), save);
    let item = client.write(&pk, "sk", Some(&token), "mine at last");
    assert!(
        item.holds(&[Some("theirs"), Some("mine at last")]),
        "{item:?}"
    );
}

#[test]
fn a_batch_answers_with_tokens_in_its_own_order_if_asked() {
    let node = shared_node();
    let client = node.client();
    let partitions = [unique("tokens"), unique("tokens"), unique("tokens")];
    let keys: Vec<_> = ["z", "a"]
        .into_iter()
        .flat_map(|sk| partitions.iter().map(move |pk| (pk, sk)))
        .collect();
    let items = keys
        .iter()
        .map(|(pk, sk)| json!({ "pk": pk, "sk": sk, "v": "" }))
        .collect();
    let answer = batch_with_tokens(&client, &items).expect(200).json();
    let read = keys.iter().map(|(pk, sk)| client.get(pk, sk));
    assert_eq!(
        answer,
        read.map(|item| json!({ "ct": item.token(), "etag": item.etag() }))
            .collect::<Value>()
    );
    assert_eq!(
        batch_with_tokens(&client, &json!([])).expect(200).json(),
        json!([])
    );
}

#[test]
fn the_token_of_a_404_waits_for_the_first_value() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("not-yet");
    let missing = client.get(&pk, "sk").expect(404);
    client.poll(&pk, "sk", &missing.token(), "1").expect(304);
    let mut poll = client.begin(client.poll_request(&pk, "sk", &missing.token(), "600"));
    let written = client
        .put(&pk, "sk", Some(&missing.token()), "first")
        .expect(204);
    let woken = poll.receive().unwrap().expect(200);
    assert!(Item::of_answer(&woken).holds(&[Some("first")]));
    assert_eq!(woken.etag(), written.etag());
}

#[test]
fn conditions_follow_an_item_from_its_creation_to_its_deletion() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("life");
    let put = |condition, value| put_if(&client, &pk, "sk", condition, value);
    let absent = client.get(&pk, "sk").expect(404).etag();
    assert_eq!(put(("if-match", "*"), "x").expect(412).etag(), absent);
    let created = put(("if-none-match", "*"), "one").expect(204);
    let refused = put(("if-none-match", "*"), "x");
    check_error(&refused, 412, "PreconditionFailed");
    assert_eq!(version(&refused), version(&created));
    let first = created.etag();
    let second = put(("if-match", &first), "one").expect(204).etag();
    assert_eq!(
        put(("if-match", &first), "x").expect(412).etag(),
        second,
        "the same bytes, another version"
    );
    call_if(&client, "DELETE", &pk, ("if-match", &first)).expect(412);
    assert!(client.read(&pk, "sk").holds(&[Some("one")]));
    assert_eq!(
        call_if(&client, "DELETE", &pk, ("if-match", &second))
            .expect(204)
            .etag(),
        absent
    );
    call_if(&client, "DELETE", &pk, ("if-match", "*")).expect(412);
    put(("if-match", &absent), "again").expect(204);
    assert!(client.read(&pk, "sk").holds(&[Some("again")]));
}

#[test]
fn a_write_with_a_condition_replaces_all_siblings() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("siblings");
    client.put(&pk, "sk", None, "a").expect(204);
    client.put(&pk, "sk", None, "b").expect(204);
    let etag = client.get(&pk, "sk").etag();
    client
        .call(
            client
                .put_request(&pk, "sk", None, "both")
                .with("if-match", &etag),
        )
        .expect(204);
    assert!(client.read(&pk, "sk").holds(&[Some("both")]));
}

#[test]
fn a_condition_that_cannot_be_honoured_stores_nothing() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("odd");
    let etag = client.put(&pk, "sk", None, "kept").expect(204).etag();
    let weak = format!("W/{etag}");
    let list = format!("{etag}, {etag}");
    for (condition, status) in [
        (("if-match", weak.as_str()), 412),
        (("if-match", "\"of another store\""), 412),
        (("if-match", etag.trim_matches('"')), 400),
        (("if-match", &list), 400),
        (("if-none-match", "\"other\""), 400),
    ] {
        put_if(&client, &pk, "sk", condition, "x").expect(status);
    }
    let batch = json!([{ "pk": pk, "sk": "sk", "v": "" }]).to_string();
    client
        .call(
            client
                .request("POST", None, &[])
                .with_body(batch)
                .with("if-none-match", "*"),
        )
        .expect(400);
    assert!(client.read(&pk, "sk").holds(&[Some("kept")]));
}

#[test]
fn a_read_of_an_unchanged_item_is_answered_with_304() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("unchanged");
    call_if(&client, "GET", &pk, ("if-match", "*")).expect(404);
    let old = client.put(&pk, "sk", None, "old").expect(204);
    for method in ["GET", "HEAD"] {
        let unchanged = call_if(&client, method, &pk, ("if-none-match", &old.etag())).expect(304);
        assert_eq!(version(&unchanged), version(&old));
        call_if(&client, method, &pk, ("if-match", &old.etag())).expect(200);
    }
    let new = client.put(&pk, "sk", Some(&old.token()), "new").expect(204);
    assert_eq!(
        call_if(&client, "GET", &pk, ("if-none-match", &old.etag()))
            .expect(200)
            .etag(),
        new.etag()
    );
    assert_eq!(
        call_if(&client, "GET", &pk, ("if-match", &old.etag()))
            .expect(412)
            .etag(),
        new.etag()
    );
}

#[test]
fn listings_have_etags_only_if_asked() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("listed");
    let etag = client.put(&pk, "sk", None, "x").expect(204).etag();
    for (etags, expected) in [(true, json!(etag)), (false, Value::Null)] {
        let listed = client
            .search(&json!([{ "partitionKey": pk, "etags": etags }]))
            .json();
        assert_eq!(listed[0]["items"][0]["etag"], expected);
        assert_eq!(
            client.poll_range(&pk, &json!({ "etags": etags })).json()["items"][0]["etag"],
            expected
        );
    }
}

#[test]
fn a_batch_with_conditions_happens_as_a_whole_or_not_at_all() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("whole");
    let old = client.put(&pk, "old", None, "old").expect(204);
    let missing = client.get(&pk, "new");
    let batch = |of_old: &str, of_new: &str| {
        json!([
            { "pk": pk, "sk": "old", "v": null, "if": of_old },
            { "pk": pk, "sk": "plain", "v": base64("plain") },
            { "pk": pk, "sk": "new", "v": base64("new"), "if": of_new },
        ])
    };
    let failed = |sk, item: &Response| json!({ "pk": pk, "sk": sk, "reason": "condition", "etag": item.etag(), "ct": item.token() });
    let refusal = client
        .insert_batch(&batch("absent", "exists"))
        .expect(412)
        .json();
    assert_eq!(refusal["code"], "PreconditionFailed");
    assert_eq!(
        refusal["failed"],
        json!([failed("old", &old), failed("new", &missing)])
    );
    let refusal = client
        .insert_batch(&batch(&old.etag(), "exists"))
        .expect(412)
        .json();
    assert_eq!(refusal["failed"], json!([failed("new", &missing)]));
    let live = || {
        client
            .list(&json!({ "partitionKey": pk }))
            .into_iter()
            .map(|(sk, _)| sk)
            .collect::<Vec<_>>()
    };
    assert_eq!(live(), ["old"]);
    let tokens = batch_with_tokens(&client, &batch(old.etag().trim_matches('"'), "absent"))
        .expect(200)
        .json();
    assert_eq!(live(), ["new", "plain"]);
    assert_eq!(tokens[2]["etag"], client.get(&pk, "new").etag());
}

#[test]
fn a_batch_that_cannot_be_decided_in_one_step_is_refused() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("undecidable");
    let item = |sk: usize| json!({ "pk": pk, "sk": sk.to_string(), "v": "", "if": "absent" });
    for batch in [
        json!([item(0), { "pk": "other", "sk": "1", "v": "" }]),
        json!([item(0), { "pk": pk, "sk": "1" }]),
        json!([item(0), { "pk": pk, "sk": "0", "v": "" }]),
        json!([{ "pk": pk, "sk": "0", "v": "", "if": "absnet" }]),
        (0..1001).map(item).collect(),
    ] {
        check_error(&client.insert_batch(&batch), 400, "InvalidRequest");
    }
    client.get(&pk, "0").expect(404);
    client
        .insert_batch(&(0..1000).map(item).collect())
        .expect(204);
}

#[test]
fn exactly_one_racer_creates_each_item_and_the_others_can_read_it() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("race");
    let wins = racing(&client, |client, racer| {
        let wins = |round: &usize| {
            let answer = put_if(
                client,
                &pk,
                &round.to_string(),
                ("if-none-match", "*"),
                &racer.to_string(),
            );
            assert!(matches!(answer.status, 204 | 412), "{answer}");
            assert_eq!(
                client.get(&pk, &round.to_string()).expect(200).etag(),
                answer.etag()
            );
            answer.status == 204
        };
        (0..20).filter(wins).collect::<Vec<_>>()
    });
    let mut rounds = wins.concat();
    rounds.sort_unstable();
    assert_eq!(rounds, (0..20).collect::<Vec<_>>());
}

#[test]
fn every_increment_of_racers_is_counted() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("counter");
    client.put(&pk, "sk", None, "0").expect(204);
    racing(&client, |client, _| {
        let mut counted = 0;
        while counted < 5 {
            let read = client
                .get_accepting(&pk, "sk", "application/octet-stream")
                .expect(200);
            let next = read.text().parse::<usize>().unwrap() + 1;
            let answer = put_if(
                client,
                &pk,
                "sk",
                ("if-match", &read.etag()),
                &next.to_string(),
            );
            assert!(matches!(answer.status, 204 | 412), "{answer}");
            counted += usize::from(answer.status == 204);
        }
    });
    assert!(
        client
            .read(&pk, "sk")
            .holds(&[Some(&(RACERS * 5).to_string())])
    );
}
