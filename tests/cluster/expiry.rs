//! Tests that values expire by cluster time, so that a jump of a node's clock deletes no value
//! early.

use crate::users::{move_data, read_as_user};
use serde_json::json;
use std::path::PathBuf;
use troupe_harness::{
    BUCKET, Client, Cluster, Home, Item, Response, faketime, now_ms, now_s, wait_for_status,
    wait_for_text, wait_until,
};

/// Longer than a test, and shorter than a jump. Signatures tolerate the jumps.
const TTL_S: u64 = 600;
const AHEAD: &str = "+13m";
const BEHIND: &str = "-13m";

/// A cluster whose wall clocks can be set while it runs.
struct Clocked {
    cluster: Cluster,
    clocks: Home,
    library: PathBuf,
    tombstone_delay_s: &'static str,
}

impl Clocked {
    fn start(nodes: usize) -> Clocked {
        let library = faketime().expect("libfaketime is installed");
        let mut clocked = Clocked {
            cluster: Cluster::start(nodes),
            clocks: Home::new(),
            library,
            tombstone_delay_s: "86400",
        };
        (0..nodes).for_each(|at| clocked.restart(at, "+0"));
        (0..nodes).for_each(|at| clocked.cluster.wait_until_served(at));
        clocked
    }

    fn restart(&mut self, at: usize, offset: &str) {
        self.cluster.stop(at);
        self.start_with(at, offset);
    }

    fn start_with(&mut self, at: usize, offset: &str) {
        let file = self.set(at, offset);
        let environment = [
            ("LD_PRELOAD", self.library.to_str().unwrap()),
            ("FAKETIME_TIMESTAMP_FILE", file.to_str().unwrap()),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("DONT_FAKE_MONOTONIC", "1"),
            ("TROUPE_TOMBSTONE_DELAY_SECONDS", self.tombstone_delay_s),
        ];
        self.cluster.start_node_under(at, &environment);
    }

    fn set(&self, at: usize, offset: &str) -> PathBuf {
        let file = self.clocks.path().join(at.to_string());
        std::fs::rename(self.clocks.write("next", offset), &file).unwrap();
        file
    }

    /// Sets a node's clock, and waits until the node has noticed the jump.
    fn jump(&self, at: usize, offset: &str) {
        self.set(at, offset);
        wait_until("the clock is untrusted", || {
            let metrics = self.cluster.admin(at).metrics();
            let is_trusted = metrics.contains("\ntroupe_clock_untrusted_seconds 0\n");
            (!is_trusted).then_some(()).ok_or_else(String::new)
        });
    }

    fn trust(&self, at: usize) {
        let said = self
            .cluster
            .command(at, &["repair", "trust-clock", "--yes"]);
        assert!(said.contains("a new key"), "{said}");
    }

    fn wait_until_counted(&self, items: u64) {
        wait_until("the bucket's totals follow", || {
            let info = self
                .cluster
                .admin(0)
                .get("/v2/GetBucketInfo", &[("globalAlias", BUCKET)]);
            let info = info.expect(200).json();
            if info["objects"] == items {
                Ok(())
            } else {
                Err(info.to_string())
            }
        });
    }

    fn wait_until_deleted(&self, at: usize, items: u64) {
        wait_until("expired values are deleted", || {
            match self.cluster.gauge(at, "expiry_items_total") {
                deleted if deleted == items => Ok(()),
                deleted => Err(format!("{deleted} items")),
            }
        });
    }
}

fn put(client: &Client, sk: &str, name: &str, seconds: u64) {
    let request = client.request(
        "PUT",
        Some("pk"),
        &[("sort_key", sk), (name, &seconds.to_string())],
    );
    client.call(request.with_body("v")).expect(204);
}

fn get(client: &Client, sk: &str) -> Response {
    client
        .get_accepting("pk", sk, "application/json")
        .expect(200)
}

/// Waits until the item read, the listing and the index all show `live`, or all do not.
fn wait_until_shown(client: &Client, is_shown: bool) {
    wait_until("all reads agree", || {
        let read = Item::of_answer(&get(client, "live")).holds(&[Some("v")]);
        let listed = !client
            .list(&json!({ "partitionKey": "pk", "prefix": "live" }))
            .is_empty();
        let counted = client.index(&[]).expect(200).json()["partitionKeys"] != json!([]);
        let shown = [read, listed, counted];
        if shown == [is_shown; 3] {
            Ok(())
        } else {
            Err(format!("{shown:?}"))
        }
    });
}

/// Also while the nodes delete nothing, so that no commit wakes the poll.
fn check_a_poll_receives_an_expiry(client: &Client) {
    // A busy machine may take longer than the value lives, so its life grows until it is read.
    let read_in_time = |ttl: u64| {
        let sk = format!("polled {ttl}");
        put(client, &sk, "ttl", ttl);
        let item = Item::of_answer(&get(client, &sk));
        item.holds(&[Some("v")]).then_some((sk, item.token))
    };
    let (sk, token) = (1..).find_map(read_in_time).unwrap();
    let poll = client
        .poll_request("pk", &sk, &token, "30")
        .with("accept", "application/json");
    assert!(Item::of_answer(&client.call(poll).expect(200)).holds(&[None]));
}

#[test]
#[ignore = "needs libfaketime"]
fn a_single_node_deletes_nothing_after_a_jump_until_an_operator_confirms_it() {
    let clocked = Clocked::start(1);
    let client = clocked.cluster.client(0);
    put(&client, "live", "ttl", TTL_S);
    clocked.jump(0, AHEAD);
    // Once this value is deleted, a pass has run after the jump.
    put(&client, "short", "expires", now_s() + 1);
    clocked.wait_until_deleted(0, 1);
    wait_until_shown(&client, false);
    clocked.set(0, "+0");
    wait_until_shown(&client, true);

    clocked.jump(0, AHEAD);
    wait_for_text("troupe repair trust-clock", || {
        clocked.cluster.command(0, &["status"])
    });
    clocked.trust(0);
    clocked.wait_until_deleted(0, 2);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_lease_that_begins_after_a_jump_ends_in_time_and_older_values_stay() {
    let mut clocked = Clocked::start(1);
    put(&clocked.cluster.client(0), "live", "ttl", TTL_S);
    clocked.jump(0, AHEAD);
    for sk in ["before a restart", "after it"] {
        let client = clocked.cluster.client(0);
        put(&client, sk, "ttl", 2);
        wait_until("the lease ends", || match get(&client, sk) {
            answer if Item::of_answer(&answer).holds(&[None]) => Ok(()),
            answer => Err(answer.to_string()),
        });
        // A clock that is untrusted keeps the write from discarding the lease, which no read shows
        // beside it.
        assert!(client.write("pk", sk, None, "next").holds(&[Some("next")]));
        client.write("pk", "live", None, "beside");
        clocked.restart(0, AHEAD);
        clocked.cluster.wait_until_served(0);
    }
    let client = clocked.cluster.client(0);
    check_a_poll_receives_an_expiry(&client);

    clocked.set(0, "+0");
    wait_until("the older value is shown again", || {
        match get(&client, "live") {
            answer if Item::of_answer(&answer).holds(&[Some("v"), Some("beside")]) => Ok(()),
            answer => Err(answer.to_string()),
        }
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn a_subscriber_learns_of_the_values_that_end_during_a_sleep_and_after_it() {
    let clocked = Clocked::start(1);
    let client = clocked.cluster.client(0);
    put(&client, "live", "ttl", TTL_S);
    let before = client.poll_range("pk", &json!({})).expect(200).json();
    clocked.jump(0, AHEAD);
    let poll = json!({ "seenMarker": before["seenMarker"], "timeout": 30 });
    let after = client.poll_range("pk", &poll).expect(200).json();
    assert_eq!(after["items"][0]["v"], json!([null]));

    // A busy machine may take longer than the lease lasts, so its life grows until it is seen.
    let seen_in_time = |ttl: u64| {
        let prefix = format!("lease {ttl}.");
        put(&client, &prefix, "ttl", ttl);
        let first = client
            .poll_range("pk", &json!({ "prefix": prefix }))
            .expect(200)
            .json();
        let poll =
            json!({ "prefix": prefix, "seenMarker": first["seenMarker"], "timeout": ttl + 20 });
        first["items"][0]["v"][0].is_string().then_some(poll)
    };
    let poll = (2..).find_map(seen_in_time).unwrap();
    assert_eq!(
        client.poll_range("pk", &poll).expect(200).json()["items"][0]["v"],
        json!([null])
    );
}

#[test]
#[ignore = "needs libfaketime"]
fn a_single_node_that_starts_with_a_clock_far_ahead_hides_values_and_deletes_none() {
    let mut clocked = Clocked::start(1);
    let restart = |clocked: &mut Clocked, offset| {
        clocked.restart(0, offset);
        clocked.cluster.wait_until_served(0);
        clocked.cluster.client(0)
    };
    put(&clocked.cluster.client(0), "live", "ttl", TTL_S);

    // A second start does not take the time of the first one for right.
    for _ in 0..2 {
        let client = restart(&mut clocked, AHEAD);
        wait_for_text("this node was stopped or asleep for", || {
            clocked.cluster.command(0, &["status"])
        });
        wait_until_shown(&client, false);
        // The value keeps its space, and so its part of the quota.
        clocked.wait_until_counted(1);
    }
    wait_until_shown(&restart(&mut clocked, "+0"), true);
    clocked.wait_until_counted(1);

    restart(&mut clocked, AHEAD);
    clocked.trust(0);
    clocked.wait_until_deleted(0, 1);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_rolling_restart_while_all_clocks_are_ahead_deletes_nothing_early() {
    let mut clocked = Clocked::start(3);
    let client = clocked.cluster.client(1);
    put(&client, "live", "ttl", TTL_S);
    (0..3).for_each(|at| clocked.jump(at, AHEAD));
    for at in 0..3 {
        clocked.restart(at, AHEAD);
        clocked.cluster.wait_until_served(at);
    }
    // A peer may delete a value first, and pass the deletion on.
    wait_until("a pass has run with the clocks of a majority", || {
        let sk = troupe_harness::unique("short");
        put(&clocked.cluster.client(2), &sk, "expires", now_s() - TTL_S);
        (clocked.cluster.gauge(2, "expiry_items_total") > 0)
            .then_some(())
            .ok_or_else(String::new)
    });

    (0..3).for_each(|at| _ = clocked.set(at, "+0"));
    (0..3).for_each(|at| wait_until_shown(&clocked.cluster.client(at), true));
}

#[test]
#[ignore = "needs libfaketime"]
fn wrong_clocks_in_a_cluster_destroy_no_value() {
    let clocked = Clocked::start(3);
    let client = clocked.cluster.client(1);
    put(&client, "live", "ttl", TTL_S);

    // All clocks jump together: the value is hidden, and it is back when they are.
    (0..3).for_each(|at| clocked.jump(at, AHEAD));
    wait_until_shown(&client, false);
    check_a_poll_receives_an_expiry(&client);
    (0..3).for_each(|at| _ = clocked.set(at, "+0"));
    (0..3).for_each(|at| wait_until_shown(&clocked.cluster.client(at), true));

    // One node believes in its wrong clock, and is outvoted.
    for (round, offset) in (1..).zip([AHEAD, BEHIND]) {
        clocked.jump(1, offset);
        clocked.trust(1);
        // The peers' clocks were ahead a moment ago, and a setback is believed only when it has
        // lasted.
        wait_until("a time to live counts from the right time", || {
            let before = now_s();
            let sk = troupe_harness::unique("ttl");
            put(&client, &sk, "ttl", TTL_S);
            let answer = get(&client, &sk);
            let at: u64 = answer
                .header("x-troupe-expires")
                .unwrap()
                .split('.')
                .next()
                .unwrap()
                .parse()
                .unwrap();
            // The peers' clocks are known only as well as their messages are fast.
            let is_right = (before + TTL_S - 60..now_s() + TTL_S + 60).contains(&at);
            if is_right {
                Ok(())
            } else {
                Err(answer.to_string())
            }
        });
        put(&client, &format!("short {round}"), "expires", now_s() - 60);
        assert!(Item::of_answer(&get(&client, &format!("short {round}"))).holds(&[None]));
        if offset == AHEAD {
            // A peer may delete a value first, and pass the deletion on.
            wait_until("the node with the wrong clock has run a pass", || {
                put(
                    &client,
                    &troupe_harness::unique("short"),
                    "expires",
                    now_s() - 60,
                );
                (clocked.cluster.gauge(1, "expiry_items_total") > 0)
                    .then_some(())
                    .ok_or("no deletion".to_owned())
            });
        }
        (0..3).for_each(|at| wait_until_shown(&clocked.cluster.client(at), true));
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn a_node_that_starts_a_month_behind_refuses_what_needs_the_time_until_its_clock_is_set() {
    let mut clocked = Clocked::start(1);
    let key = clocked.cluster.credentials.key_id.clone();
    put(&clocked.cluster.client(0), "live", "ttl", TTL_S);
    put(&clocked.cluster.client(0), "ended", "expires", now_s() - 60);
    let expiring = clocked.cluster.admin(0).create_key("expiring", "garage");
    clocked
        .cluster
        .command(0, &["key", "set", &expiring.key_id, "--expires-in", "1h"]);
    clocked.cluster.command(
        0,
        &[
            "bucket",
            "allow",
            BUCKET,
            "--read",
            "--key",
            &expiring.key_id,
        ],
    );
    clocked.restart(0, "-30d");
    wait_for_text("time_unknown", || {
        clocked.cluster.try_command(0, &["alarms"]).text()
    });

    wait_for_text("does not know the time", || {
        clocked.cluster.try_command(0, &["healthcheck"]).err
    });

    let client = clocked.cluster.client(0);
    assert!(
        client
            .write("other", "plain", None, "v")
            .holds(&[Some("v")])
    );
    assert!(Item::of_answer(&get(&client, "ended")).holds(&[None]));
    let post = |call, pk, body: serde_json::Value| {
        client
            .request("POST", pk, &[(call, "")])
            .with_body(body.to_string())
    };
    let refused = [
        client
            .request("PUT", Some("pk"), &[("sort_key", "new"), ("ttl", "60")])
            .with_body("v"),
        client.request("GET", Some("pk"), &[("sort_key", "live")]),
        post("search", None, json!([{ "partitionKey": "pk" }])),
        post("take", Some("jobs"), json!({ "lease": 5 })),
        post(
            "transact",
            Some("jobs"),
            json!({ "ops": [{ "sk": "a", "enqueue": "", "delay": 5 }] }),
        ),
        post("revoke", None, json!({ "allPartitions": true })),
        post(
            "transact",
            Some("pk"),
            json!({ "ops": [{ "sk": "live", "get": true }] }),
        ),
        post(
            "take",
            Some("pk"),
            json!({ "start": "live", "singleItem": true }),
        ),
        post("poll_range", Some("pk"), json!({})),
        client
            .request("PUT", Some("pk"), &[("sort_key", "live")])
            .with("if-none-match", "*"),
    ];
    for request in refused {
        let answer = clocked.cluster.client(0).once().call(request);
        assert_eq!(
            (answer.status, answer.header("x-troupe-applied")),
            (503, Some("no")),
            "{answer}"
        );
    }
    let revoke = ["key", "revoke", &key, "--bucket", BUCKET, "--prefix", "u/"];
    for command in [&revoke[..], &["key", "set", &key, "--expires-in", "1h"]] {
        let refusal = clocked.cluster.try_command(0, command).err;
        assert!(refusal.contains("cannot trust its clock"), "{refusal}");
    }
    let expiring = client.with_key(&expiring);
    assert_eq!(
        expiring.once().get("other", "plain").status,
        503,
        "the key may have expired"
    );

    clocked.set(0, "+0");
    wait_until_shown(&client, true);
    put(&client, "new", "ttl", TTL_S);
    clocked.cluster.command(0, &revoke);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_snapshot_that_starts_with_an_old_clock_revives_no_revoked_user() {
    let mut clocked = Clocked::start(1);
    let snapshot = PathBuf::from(
        clocked
            .cluster
            .command(0, &["meta", "snapshot", "-q"])
            .trim(),
    );
    let issued = now_ms() + 1;
    clocked
        .cluster
        .client(0)
        .revoke(&json!({ "subject": "ann", "now": issued }))
        .expect(204);
    clocked.cluster.stop(0);
    let home = clocked.cluster.home(0).path().to_owned();
    std::fs::rename(snapshot, home.join("snapshot")).unwrap();
    std::fs::remove_dir_all(home.join("meta")).unwrap();
    std::fs::rename(home.join("snapshot"), home.join("meta")).unwrap();
    clocked.start_with(0, "-30d");
    wait_for_text("time_unknown", || {
        clocked.cluster.try_command(0, &["alarms"]).text()
    });

    clocked.set(0, "+0");
    assert_eq!(read_as_user(&clocked.cluster, 0, issued).status, 403);
    assert_eq!(read_as_user(&clocked.cluster, 0, now_ms()).status, 404);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_restore_takes_the_newest_backup_while_a_step_of_the_clock_is_untrusted() {
    let mut clocked = Clocked::start(1);
    let home = Home::new();
    let repository = home.path().join("repository").display().to_string();
    let back_up = |clocked: &Clocked, sk| {
        clocked.cluster.client(0).write("pk", sk, None, "v");
        clocked
            .cluster
            .command(0, &["backup", "create", &repository]);
    };
    clocked.restart(0, BEHIND);
    clocked.trust(0);
    back_up(&clocked, "old");
    clocked.jump(0, "+0");
    back_up(&clocked, "new");
    clocked.cluster.command(
        0,
        &[
            "backup",
            "restore",
            &repository,
            "--bucket",
            BUCKET,
            "--mode",
            "exact",
            "--yes",
        ],
    );
    assert!(
        clocked
            .cluster
            .client(0)
            .read("pk", "new")
            .holds(&[Some("v")])
    );
}

#[test]
#[ignore = "needs libfaketime"]
fn tombstones_are_collected_after_a_start_with_a_clock_far_ahead() {
    let mut clocked = Clocked {
        tombstone_delay_s: "1",
        ..Clocked::start(1)
    };
    clocked.restart(0, AHEAD);
    clocked.cluster.wait_until_served(0);
    let token = clocked.cluster.client(0).write("pk", "sk", None, "v").token;
    clocked.restart(0, "+0");
    clocked.cluster.wait_until_served(0);
    let client = clocked.cluster.client(0);
    client.delete("pk", "sk", Some(&token)).expect(204);
    wait_for_status("the tombstone is collected", 404, || client.get("pk", "sk"));
}

#[test]
#[ignore = "needs libfaketime"]
fn a_clock_that_is_moved_back_by_minutes_refuses_nothing_and_spoils_no_sign_out() {
    let mut clocked = Clocked::start(1);
    clocked.restart(0, "+3m");
    clocked.cluster.wait_until_served(0);
    put(&clocked.cluster.client(0), "live", "ttl", TTL_S);
    let issued = now_ms() + 3 * 60_000;
    let check = |cluster: &Cluster, name: &str| {
        let client = cluster.client(0);
        put(&client, "new", "ttl", TTL_S);
        assert!(Item::of_answer(&get(&client, "live")).holds(&[Some("v")]));

        for field in ["prefix", "subject"] {
            let name = format!("{field}/{name}");
            let user = client.delegated(&json!({
                "expires": now_s() + 3600, "issued": issued, "bucket": BUCKET, "prefix": name, "subject": name, "read": true,
            }));
            user.get(&name, "sk").expect(404);
            client.revoke(&json!({ field: name })).expect(204);
            user.get(&name, "sk").expect(403);
        }
        read_as_user(cluster, 0, now_ms()).expect(404);
    };

    clocked.jump(0, "+0");
    check(&clocked.cluster, "u/bob/");
    check_a_poll_receives_an_expiry(&clocked.cluster.client(0));

    clocked.restart(0, "+0");
    clocked.cluster.wait_until_served(0);
    check(&clocked.cluster, "u/eve/");
}

#[test]
#[ignore = "needs libfaketime"]
fn a_move_and_a_sign_out_during_a_boot_a_year_ahead_lock_nobody_out() {
    for was_trusted in [false, true] {
        let mut clocked = Clocked::start(1);
        let key = clocked.cluster.credentials.key_id.clone();
        let names = [["--prefix", "u/ann/"], ["--subject", "ann"]];
        let record = clocked
            .cluster
            .node(0)
            .home
            .path()
            .join("meta/store-identity");
        let identity = || std::fs::read_to_string(&record).unwrap();
        let first_identity = identity();
        let old = now_ms();

        clocked.cluster.stop(0);
        move_data(&clocked.cluster, 0);
        clocked.start_with(0, "+365d");
        wait_until("the move is recorded", || {
            (identity() != first_identity)
                .then_some(())
                .ok_or(String::new())
        });
        clocked.cluster.command(0, &["healthcheck", "--wait", "1m"]);
        for [option, name] in names {
            let sign_out = ["key", "revoke", &key, option, name];
            clocked.cluster.command(0, &sign_out);
        }
        if was_trusted {
            clocked.trust(0);
        }

        clocked.restart(0, "+0");
        let cluster = &clocked.cluster;
        if was_trusted {
            wait_for_text("time_unknown", || {
                cluster.try_command(0, &["alarms"]).text()
            });
            clocked.trust(0);
        }
        wait_for_status("new credentials work", 404, || {
            read_as_user(cluster, 0, now_ms())
        });
        read_as_user(cluster, 0, old).expect(403);

        // The sign-out from the future does not hide a later one.
        for [option, name] in names {
            let renewed = now_ms();
            cluster.command(0, &["key", "revoke", &key, option, name]);
            read_as_user(cluster, 0, renewed).expect(403);
            read_as_user(cluster, 0, now_ms() + 1).expect(404);
        }
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn confirming_the_clock_ends_a_session_that_was_dated_ahead() {
    let mut clocked = Clocked::start(1);
    clocked.restart(0, AHEAD);
    clocked.cluster.wait_until_served(0);
    put(&clocked.cluster.client(0), "live", "ttl", 1);

    clocked.restart(0, "+0");
    clocked.cluster.wait_until_served(0);
    wait_until_shown(&clocked.cluster.client(0), true);
    clocked.trust(0);
    wait_until_shown(&clocked.cluster.client(0), false);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_move_just_after_a_clock_was_moved_back_revives_no_credentials() {
    let mut old = Clocked::start(1);
    let key = old.cluster.admin(0).create_key("app", "garage");
    let bucket = old.cluster.admin(0).create_bucket("mail");
    old.cluster.admin(0).allow(&bucket, &key, &["read"]);
    old.restart(0, "+3m");
    old.cluster.wait_until_served(0);
    let issued = now_ms() + 3 * 60_000;
    old.jump(0, "+0");
    // Otherwise the backup's own date is ahead, which also protects.
    old.trust(0);

    let home = Home::new();
    let repository = home.path().join("repository").display().to_string();
    old.cluster
        .command(0, &["backup", "create", &repository, "--plaintext-secrets"]);
    let new = Cluster::start(1);
    new.command(
        0,
        &[
            "backup",
            "restore",
            &repository,
            "--bucket",
            "mail",
            "--yes",
        ],
    );

    let read = |issued: u64| {
        let policy = json!({
            "expires": now_s() + 3600, "issued": issued, "bucket": "mail", "prefix": "u/", "read": true,
        });
        let backend = new.client(0).with_key(&key).in_bucket("mail");
        backend.delegated(&policy).get("u/notes", "sk").settled()
    };
    read(issued).expect(403);
    read(now_ms() + 4 * 60_000).expect(404);
    wait_for_text("revocation_in_future", || {
        new.try_command(0, &["alarms"]).text()
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn a_restore_with_a_clock_that_is_behind_revives_no_credentials() {
    let old = Cluster::start(1);
    let key = old.admin(0).create_key("app", "garage");
    let bucket = old.admin(0).create_bucket("mail");
    old.admin(0).allow(&bucket, &key, &["read"]);
    let home = Home::new();
    let repository = home.path().join("repository").display().to_string();
    old.command(0, &["backup", "create", &repository, "--plaintext-secrets"]);
    let issued_after_the_backup = now_ms();

    let mut new = Clocked::start(1);
    new.restart(0, "-1d");
    new.trust(0);
    new.cluster.command(
        0,
        &[
            "backup",
            "restore",
            &repository,
            "--bucket",
            "mail",
            "--yes",
        ],
    );
    wait_for_text("revocation_in_future", || {
        new.cluster.try_command(0, &["alarms"]).text()
    });

    new.restart(0, "+0");
    new.cluster.wait_until_served(0);
    let read = |issued: u64| {
        let policy = json!({
            "expires": now_s() + 3600, "issued": issued, "bucket": "mail", "prefix": "u/", "read": true,
        });
        let backend = new.cluster.client(0).with_key(&key).in_bucket("mail");
        backend.delegated(&policy).get("u/notes", "sk").settled()
    };
    read(issued_after_the_backup).expect(403);
    wait_for_status("new credentials work", 404, || read(now_ms()));
    read(issued_after_the_backup).expect(403);
    let alarms = new.cluster.try_command(0, &["alarms"]).text();
    assert!(!alarms.contains("revocation_in_future"), "{alarms}");
}

#[test]
#[ignore = "needs libfaketime"]
fn giving_up_data_with_a_clock_that_is_behind_revives_no_credentials() {
    // Commands run by the machine's clock. For them to be behind, the right time is ahead of it.
    let mut clocked = Clocked::start(1);
    clocked.restart(0, "+5m");
    clocked.trust(0);
    let minutes_ahead = |minutes: u64| now_ms() + minutes * 60_000;
    let issued_during_the_stop = minutes_ahead(9);

    clocked.restart(0, "+0");
    let skip = json!({"version": 1, "allowMissingData": true});
    let admin = clocked.cluster.admin(0);
    admin
        .post("/v2/ClusterLayoutSkipDeadNodes", &[], &skip)
        .expect(503);

    clocked.cluster.stop(0);
    crate::new_cluster::revive(&mut clocked.cluster, 0);
    clocked.start_with(0, "+10m");
    let cluster = &clocked.cluster;
    cluster.wait_until_served(0);
    wait_for_status("new credentials work", 404, || {
        read_as_user(cluster, 0, minutes_ahead(10))
    });
    read_as_user(cluster, 0, issued_during_the_stop).expect(403);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_new_cluster_that_was_made_with_a_clock_ahead_locks_nobody_out() {
    // The command runs by the machine's clock, so the right time is before that.
    let mut clocked = Clocked::start(1);
    clocked.restart(0, "-20m");
    clocked.trust(0);
    let logged_bytes = clocked.cluster.node(0).log().len();
    clocked.cluster.stop(0);
    crate::new_cluster::revive(&mut clocked.cluster, 0);

    clocked.start_with(0, "-20m");
    wait_for_text("the time has gone back", || {
        clocked.cluster.node(0).log().split_off(logged_bytes)
    });
    clocked.restart(0, BEHIND);
    wait_for_status("new credentials work", 404, || {
        read_as_user(&clocked.cluster, 0, now_ms() - 13 * 60_000)
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn subscribers_receive_the_values_that_a_clock_ahead_had_hidden() {
    let queries: [&[(&str, &str)]; 2] = [&[("partitions", r#"["pk"]"#)], &[]];
    for nodes in [1, 3] {
        let clocked = Clocked::start(nodes);
        put(&clocked.cluster.client(0), "live", "ttl", TTL_S);
        let contents = clocked.cluster.client(0).contents();

        (0..nodes).for_each(|at| clocked.jump(at, "+14m"));
        (0..nodes).for_each(|at| clocked.cluster.wait_until_served(at));
        let client = clocked.cluster.client(0);
        wait_until_shown(&client, false);
        let listed = client.poll_range("pk", &json!({})).expect(200).json();
        let subscribers = queries.map(|query| {
            let mut subscriber = client.watch(query);
            subscriber.until("ready");
            assert!(subscriber.copy.is_empty());
            (subscriber, query)
        });

        (0..nodes).for_each(|at| _ = clocked.set(at, "+0"));
        wait_until_shown(&client, true);
        let poll = json!({ "seenMarker": listed["seenMarker"], "timeout": 1 });
        wait_for_status("the poll reports it", 200, || {
            client.poll_range("pk", &poll)
        });
        let polled = client.poll_range("pk", &poll).expect(200).json();
        assert_eq!(
            polled["items"][0]["v"],
            json!([troupe_harness::base64("v")])
        );

        for (subscriber, query) in subscribers {
            let mut subscriber = subscriber.resume(&client, query, || ());
            subscriber.until("ready");
            assert_eq!(subscriber.copy, contents, "{nodes} nodes, {query:?}");
            assert!(!subscriber.reasons.contains(&"lost".to_owned()));
        }
    }
}
