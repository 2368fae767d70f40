//! Tests that `troupe garage import` moves the items of a Garage cluster that is in use.

use super::lies::FakeGarage;
use serde_json::{Value, json};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_garage::GarageAdmin;
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{
    Client, Credentials, Garage, Home, Item, Node, base64, page_items, run, wait_until,
};

const SWITCH: &str = "Switch the applications to Troupe now";

/// A Garage with the bucket `mail`, and an empty Troupe.
struct Move {
    garage: Garage,
    node: Node,
    key: Credentials,
}

impl Move {
    fn start() -> Move {
        let garage = Garage::start();
        let key = garage.create_key("app");
        garage.allow(&garage.create_bucket("mail"), &key, &[READ, WRITE]);
        Move {
            garage,
            node: Node::dev(),
            key,
        }
    }

    /// Of Garage, and of Troupe.
    fn clients(&self) -> [Client; 2] {
        [self.garage.k2v_addr, self.node.addr]
            .map(|addr| Client::new(addr, self.key.clone(), "mail"))
    }

    fn command(&self, options: &str) -> Command {
        self.garage.import(&self.node.cli, self.node.addr, options)
    }

    #[track_caller]
    fn import(&self, options: &str, code: i32, parts: &[&str]) {
        let ran = run(self.command(options));
        let printed = ran.printed();
        assert!(
            ran.code == code && parts.iter().all(|part| printed.contains(part)),
            "{printed}"
        );
        assert!(
            !printed.contains(&self.key.secret) && (code == 0 || !printed.contains(SWITCH)),
            "{printed}"
        );
    }

    #[track_caller]
    fn check_equal(&self, pk: &str) {
        let [old, new] = self.clients().map(|client| {
            let mut items = client.list(&json!({ "partitionKey": pk }));
            for (_, item) in &mut items {
                item.token.clear();
                item.values.sort();
            }
            items
        });
        assert!(
            old == new,
            "partition {pk}: {} and {} items",
            old.len(),
            new.len()
        );
    }

    fn has_temporary_key(&self) -> bool {
        self.node
            .admin()
            .get("/v2/ListKeys", &[])
            .expect(200)
            .text()
            .contains("garage import")
    }
}

fn replace(client: &Client, pk: &str, sk: &str, value: Option<&str>) {
    let held = client
        .list(&json!({ "partitionKey": pk, "start": sk, "singleItem": true, "tombstones": true }));
    let token = held.first().map(|(_, item)| &item.token);
    client
        .insert_batch(&json!([{ "pk": pk, "sk": sk, "ct": token, "v": value.map(base64) }]))
        .expect(204);
}

#[test]
#[ignore = "needs garage"]
fn every_write_during_the_move_arrives_and_none_after_the_switch_is_undone() {
    let moving = Move::start();
    let [old, new] = moving.clients();
    old.fill("p", &["changed", "deleted", "both", "late"]);
    old.fill("emptied", &["a"]);
    let is_paused = AtomicBool::new(false);
    let during = std::thread::scope(|scope| {
        for pk in ["w0", "w1"] {
            let [old, _] = moving.clients();
            let is_paused = &is_paused;
            scope.spawn(move || {
                for round in (0..100_000).take_while(|_| !is_paused.load(Ordering::Relaxed)) {
                    replace(
                        &old,
                        pk,
                        &(round % 23).to_string(),
                        (round % 5 > 0).then(|| round.to_string()).as_deref(),
                    );
                }
            });
        }
        let ran = run(moving.command("--yes"));
        is_paused.store(true, Ordering::Relaxed);
        ran
    });
    // A writer may have been idle during a whole walk.
    assert!(
        during.is_success() || during.err.contains("do not switch yet"),
        "{during:?}"
    );
    assert!(new.read("emptied", "a").holds(&[Some("a")]));
    replace(&old, "emptied", "a", None);
    old.fill("last", &["a"]);
    moving.import(
        if during.is_success() {
            "--yes --delete"
        } else {
            "--yes"
        },
        0,
        &[SWITCH],
    );
    for pk in ["p", "w0", "w1", "emptied", "last"] {
        moving.check_equal(pk);
    }

    replace(&new, "p", "changed", Some("new"));
    replace(&new, "p", "deleted", None);
    replace(&new, "p", "both", Some("new"));
    replace(&old, "p", "late", Some("straggler"));
    moving.import("--yes", 0, &["3 written only at the target"]);
    replace(&old, "p", "both", Some("straggler"));
    moving.import(
        "--yes",
        1,
        &[r#"mail: item "p" / "both": written on both sides"#],
    );
    for (sk, value) in [
        ("changed", Some("new")),
        ("deleted", None),
        ("both", Some("new")),
        ("late", Some("straggler")),
    ] {
        assert!(new.read("p", sk).holds(&[value]), "{sk}");
    }
}

#[test]
#[ignore = "needs garage"]
fn cleaning_up_garage_after_the_switch_deletes_nothing_in_troupe_unless_that_is_asked_for() {
    let moving = Move::start();
    let [old, new] = moving.clients();
    old.fill("p", &["a"]);
    moving.import("--yes", 0, &[SWITCH]);
    replace(&old, "p", "a", None);
    moving.garage.run("bucket alias mail post");
    moving.import(
        "--yes --skip-errors",
        1,
        &["To delete", "since the switch (1)"],
    );
    moving.import("--yes --no-items", 0, &["`post`"]);
    assert!(new.in_bucket("post").read("p", "a").holds(&[Some("a")]));
    moving.import("--yes --delete", 0, &[SWITCH]);
    assert!(new.read("p", "a").holds(&[None]));
}

#[test]
#[ignore = "needs garage"]
fn an_import_after_the_switch_undoes_no_denial_and_none_from_another_garage_revokes() {
    let moving = Move::start();
    let other = Garage::start();
    let [_, new] = moving.clients();
    moving.import("--yes", 0, &[SWITCH]);
    assert!(
        moving
            .node
            .cli
            .try_run(&["bucket", "deny", "mail", "--write", "--key", "app"])
            .is_success()
    );
    moving.import("--yes", 1, &["you may have revoked"]);
    new.put("p", "a", None, "").expect(403);
    other.create_bucket("mail");
    let moving = Move {
        garage: other,
        ..moving
    };
    moving.import("--yes", 1, &["imports one Garage"]);
    new.get("p", "a").expect(404);
}

#[test]
#[ignore = "needs garage"]
fn an_import_without_records_does_not_fill_a_bucket_that_is_in_use() {
    let moving = Move::start();
    let [old, new] = moving.clients();
    old.fill("jobs", &["done"]);
    moving.import("--yes --no-items", 0, &[]);
    new.fill("jobs", &["new"]);
    moving.import("--yes", 1, &["no record of a copy"]);
    new.get("jobs", "done").expect(404);
    moving.import("--yes --add-missing", 0, &[SWITCH]);
}

#[test]
#[ignore = "needs garage"]
fn small_partitions_arrive_beside_large_ones_and_behind_many_tombstones() {
    let moving = Move::start();
    let [old, new] = moving.clients();
    let small = (0..250).map(|n| json!({ "pk": format!("p{n:03}"), "sk": "z", "v": "" }));
    let large = (0..150).map(|n| json!({ "pk": "p120", "sk": n.to_string(), "v": "" }));
    let deleted = (0..150).map(|n| json!({ "pk": "p010", "sk": n.to_string(), "v": null }));
    old.insert_batch(&small.chain(large).chain(deleted).collect())
        .expect(204);
    moving.import("--yes", 0, &[SWITCH]);
    assert!((0..250).all(|n| new.read(&format!("p{n:03}"), "z").holds(&[Some("")])));
    moving.check_equal("p120");
}

#[test]
#[ignore = "needs garage"]
fn a_poller_misses_nothing_across_the_move() {
    let moving = Move::start();
    let [old, new] = moving.clients();
    old.fill("p", &["a", "b"]);
    let token = old.read("p", "a").token;
    let page = old.poll_range("p", &json!({})).expect(200).json();
    replace(&old, "p", "a", Some("unseen"));
    replace(&old, "p", "b", None);
    moving.import("--yes", 0, &[SWITCH]);

    assert!(
        Item::of_answer(&new.poll("p", "a", &token, "30").expect(200)).holds(&[Some("unseen")])
    );
    let after = |page: &Value| {
        new.poll_range("p", &json!({ "seenMarker": page["seenMarker"] }))
            .expect(200)
            .json()
    };
    let page = after(&page);
    let items = page_items(&page);
    assert!(
        items[0].1.holds(&[Some("unseen")]) && items[1].1.holds(&[None]),
        "{page}"
    );
    new.fill("p", &["c"]);
    assert_eq!(page_items(&after(&page)).pop().unwrap().0, "c");
}

#[test]
#[ignore = "needs garage"]
fn the_plan_names_every_refusal_and_its_settings_admit_the_items() {
    let moving = Move::start();
    let [old, new] = moving.clients();
    old.fill("p", &["", "z"]);
    old.fill("", &["a"]);
    old.put("p", "large", None, vec![7; 1_048_577]).expect(204);
    old.insert_batch(
        &(0..300)
            .map(|n| json!({ "pk": "p", "sk": "many", "v": base64(n.to_string()) }))
            .collect(),
    )
    .expect(204);
    let locked = moving.garage.create_bucket("locked");
    let refusals = [
        r#"partition "": refused by the target: the key is empty"#,
        r#"item "p" / "": refused by the target: the key is empty"#,
        "`troupe.value_bytes_max = 1048577`",
        "`troupe.concurrent_values_max = 300`",
        "garage bucket allow --read locked",
    ];
    for options in ["--dry-run", "--yes"] {
        moving.import(options, 1, &refusals);
        new.get("p", "z").expect(403);
    }
    moving.import(
        "--yes --skip-errors",
        1,
        &[&refusals[..], &["everything is verified except"]].concat(),
    );
    assert_eq!(new.list(&json!({ "partitionKey": "p" })).len(), 1);

    moving.garage.allow(&locked, &moving.key, &[READ]);
    replace(&old, "p", "", None);
    replace(&old, "", "a", None);
    let settings = [
        ("TROUPE_VALUE_BYTES_MAX", "1048577"),
        ("TROUPE_CONCURRENT_VALUES_MAX", "300"),
    ];
    let moving = Move {
        node: Node::dev_in(Home::new(), &settings),
        ..moving
    };
    moving.import("--yes", 0, &[SWITCH]);
    moving.check_equal("p");
}

#[test]
#[ignore = "needs garage"]
fn a_bucket_without_a_name_or_a_writer_is_moved() {
    let moving = Move::start();
    let bucket = moving.garage.admin("CreateBucket", &[], Some(&json!({})));
    let id = bucket["id"].as_str().unwrap();
    let [old, new] = moving.clients().map(|client| client.in_bucket(id));
    moving.garage.allow(id, &moving.key, &[READ, WRITE]);
    old.fill("p", &["a"]);
    moving.garage.deny(id, &moving.key, &[WRITE]);
    moving.import("--yes", 0, &[SWITCH]);
    assert!(new.read("p", "a").holds(&[Some("a")]));
    new.put("p", "b", None, "x").expect(403);
}

#[test]
#[ignore = "needs garage"]
fn a_wrong_port_is_refused_with_advice() {
    let moving = Move::start();
    assert_eq!(
        run(moving
            .garage
            .import(&moving.node.cli, moving.garage.k2v_addr, "--yes"))
        .code,
        2
    );
    let ports = format!(
        "--garage-k2v http://{} --k2v http://{}",
        moving.garage.s3_addr, moving.node.addr
    );
    let ran = run(moving
        .garage
        .command(&moving.node.cli, &format!("import {ports}")));
    assert!(ran.code == 1 && ran.err.contains("[k2v_api]"), "{ran:?}");
}

#[test]
#[ignore = "needs garage"]
fn an_interrupted_import_leaves_garage_as_it_was_and_resumes() {
    let moving = Move::start();
    let [old, new] = moving.clients();
    old.insert_batch(
        &(0..2_100)
            .map(|n| json!({ "pk": "p", "sk": n.to_string(), "v": "" }))
            .collect(),
    )
    .expect(204);
    let of_garage = || {
        let lists = ["ListKeys", "ListBuckets", "ListAdminTokens"]
            .map(|call| moving.garage.admin(call, &[], None));
        let grants = moving
            .garage
            .admin("GetBucketInfo", &[("globalAlias", "mail")], None);
        (
            lists,
            grants,
            old.list(&json!({ "partitionKey": "p", "tombstones": true })),
        )
    };
    for signal in ["KILL", "INT"] {
        replace(&old, "p", "0", Some(signal));
        let before = of_garage();
        let mut import = moving.node.home.start(moving.command("--yes"));
        wait_until("the first batch arrives", || {
            let item = Item::of_answer(&new.get("p", "0").with_status(200)?);
            if item.holds(&[Some(signal)]) {
                Ok(())
            } else {
                Err(import.log())
            }
        });
        import.signal(signal);
        import.wait();
        assert!(of_garage() == before, "{signal}");
    }
    moving.import("--yes", 0, &[SWITCH]);
    moving.check_equal("p");
    assert!(!moving.has_temporary_key());
}

#[tokio::test]
async fn the_index_is_current_only_when_its_queue_is_empty_on_every_node() {
    let fake = FakeGarage::start(&"a".repeat(64), 0..1);
    let garage = GarageAdmin::new(&format!("http://{}", fake.addr), "token").unwrap();
    for (name, is_current) in [
        ("k2v_index_counter_v2 queue", false),
        ("object queue", true),
    ] {
        let nodes = json!({ "a": [], "b": [{ "name": name, "queueLength": 1 }] });
        fake.answer("ListWorkers", 200, json!({ "success": nodes }));
        assert_eq!(garage.is_index_current().await.unwrap(), is_current);
    }
}
