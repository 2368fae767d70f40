//! Tests nodes that follow the keys and permissions of a real Garage server.

use serde_json::json;
use std::net::SocketAddr;
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{
    BUCKET, Client, Cluster, Credentials, Garage, Home, run, wait_for_status, wait_for_text,
};

pub(super) fn following(nodes: usize, garage: SocketAddr, token: &str) -> Cluster {
    let url = format!("http://{garage}");
    Cluster::start_under(
        nodes,
        "",
        &[
            ("TROUPE_GARAGE__FOLLOW", &url),
            ("TROUPE_GARAGE__ADMIN_TOKEN", token),
        ],
    )
}

#[track_caller]
pub(super) fn wait_for_read(client: &Client, status: u16) {
    wait_for_status("the change is followed", status, || client.get("p", "s"));
}

#[track_caller]
pub(super) fn wait_for_write(client: &Client, status: u16) {
    wait_for_status("the change is followed", status, || {
        client.put("p", "s", None, "mail")
    });
}

#[track_caller]
pub(super) fn wait_for_alarm(cluster: &Cluster, text: &str) {
    wait_for_text(text, || cluster.try_command(0, &["alarms"]).printed());
}

fn bucket_and_key(garage: &Garage) -> (String, Credentials) {
    let bucket = garage.create_bucket("mail");
    let key = garage.create_key("app");
    garage.allow(&bucket, &key, &["read", "write"]);
    (bucket, key)
}

#[test]
#[ignore = "needs garage"]
fn nodes_follow_each_kind_of_revocation_also_of_the_last_key_and_while_one_node_is_dead() {
    let garage = Garage::start();
    let token = garage.run(
        "admin-token create --quiet --scope ListKeys,GetKeyInfo,ListBuckets,GetBucketInfo troupe",
    );
    let mut cluster = following(3, garage.admin_addr, token.trim());
    let (bucket, key) = bucket_and_key(&garage);
    let client = cluster.client(1).with_key(&key).in_bucket("mail");
    let id = [("id", key.key_id.as_str())];
    wait_for_write(&client, 204);
    garage.deny(&bucket, &key, &["write"]);
    wait_for_write(&client, 403);
    wait_for_read(&client, 200);

    cluster.kill(0);
    garage.admin(
        "UpdateKey",
        &id,
        Some(&json!({ "expiration": "2020-01-01T00:00:00Z" })),
    );
    wait_for_read(&client, 403);
    garage.admin("UpdateKey", &id, Some(&json!({ "neverExpires": true })));
    wait_for_read(&client, 200);
    garage.admin("DeleteKey", &id, Some(&json!({})));
    wait_for_read(&client, 403);
    wait_for_write(&cluster.client(1), 204);
    let log = wait_for_text("revoke key", || {
        cluster.node(1).log() + &cluster.node(2).log()
    });
    assert!(
        log.contains("who=self via=garage from=- action=SyncWithGarage result=ok"),
        "{log}"
    );
    assert!(!log.contains(&key.secret) && !log.contains(token.trim()));
}

#[test]
#[ignore = "needs garage"]
fn what_garage_has_deleted_since_a_backup_is_revoked_after_its_restore() {
    let garage = Garage::start();
    let (bucket, key) = bucket_and_key(&garage);
    let gone = garage.create_key("gone");
    let home = Home::new();
    let repository = home.path().join("backups").display().to_string();
    garage.allow(&bucket, &gone, &["read", "write"]);
    let old = following(1, garage.admin_addr, Garage::TOKEN);
    [&key, &gone]
        .iter()
        .for_each(|key| wait_for_write(&old.client(0).with_key(key).in_bucket("mail"), 204));
    // Garage does not know this grant, so only the revocation of the key ends it.
    old.admin(0)
        .allow(&old.admin(0).bucket_id(BUCKET), &gone, &["read"]);
    old.command(0, &["backup", "create", &repository, "--plaintext-secrets"]);
    garage.admin("DeleteKey", &[("id", &gone.key_id)], Some(&json!({})));
    garage.run("bucket delete --yes mail");

    let new = Cluster::start(1);
    new.command(0, &["backup", "restore", &repository, "--yes"]);
    let of_bucket = new.client(0).with_key(&key).in_bucket("mail");
    let of_key = new.client(0).with_key(&gone);
    wait_for_read(&of_bucket, 200);
    wait_for_read(&of_key, 404);
    let _follower = home.start(garage.command(&new.members[0].cli, "follow"));
    wait_for_read(&of_bucket, 403);
    wait_for_read(&of_key, 403);
}

#[test]
#[ignore = "needs garage"]
fn grants_are_followed_by_bucket_where_keys_outnumber_buckets() {
    let garage = Garage::start();
    let cluster = following(1, garage.admin_addr, Garage::TOKEN);
    let bucket = garage.create_bucket("mail");
    // Rounds are two seconds apart and read one key each, in order, so the turn of the last comes
    // after these waits have ended.
    let key = (0..TIMEOUT.as_secs() * 2 / 3)
        .map(|_| garage.create_key("app"))
        .max_by_key(|key| key.key_id.clone())
        .unwrap();
    let client = cluster.client(0).with_key(&key).in_bucket("mail");
    garage.allow(&bucket, &key, &["read", "write"]);
    wait_for_write(&client, 204);
    garage.deny(&bucket, &key, &["write"]);
    wait_for_write(&client, 403);
    client.get("p", "s").expect(200);
    garage.create_bucket("other");
    garage.run("bucket delete --yes mail");
    wait_for_read(&client, 403);
}

#[test]
#[ignore = "needs garage"]
fn a_bucket_that_is_deleted_in_garage_keeps_its_items_and_a_new_one_of_its_name_does_not_show_them()
{
    let garage = Garage::start();
    let mut cluster = following(1, garage.admin_addr, Garage::TOKEN);
    let (old, key) = bucket_and_key(&garage);
    wait_for_write(&cluster.client(0).with_key(&key).in_bucket("mail"), 204);
    cluster.kill(0);
    garage.run("bucket delete --yes mail");
    garage.allow(&garage.create_bucket("mail"), &key, &["read"]);
    cluster.start_node(0);
    let client = cluster.client(0).with_key(&key);
    wait_for_read(&client.in_bucket("mail"), 404);
    client.in_bucket(&old).get("p", "s").expect(403);
    cluster
        .admin(0)
        .allow(&old, &cluster.credentials, &["read"]);
    wait_for_read(&cluster.client(0).in_bucket(&old), 200);
}

#[test]
#[ignore = "needs garage"]
fn the_command_follows_outlasts_a_garage_that_hangs_and_leaves_an_alarm_only_if_it_dies() {
    let garage = Garage::start();
    let mut cluster = Cluster::start(1);
    let home = Home::new();
    let (bucket, key) = bucket_and_key(&garage);
    let cli = &cluster.members[0].cli;
    let client = cluster.client(0).with_key(&key).in_bucket("mail");
    let wrong = home.write("token", "a-wrong-secret\n");
    let refused = run(garage.command(
        cli,
        &format!("follow --garage-token-file {}", wrong.display()),
    ));
    assert!(
        refused.code == 1
            && refused.err.contains("token is valid")
            && !refused.err.contains("a-wrong"),
        "{refused:?}"
    );

    let mut follower = home.start(garage.command(cli, "follow"));
    wait_for_write(&client, 204);
    garage.process.signal("STOP");
    wait_for_alarm(&cluster, "cannot be reached");
    client.get("p", "s").expect(200);
    garage.process.signal("CONT");
    garage.deny(&bucket, &key, &["read"]);
    wait_for_read(&client, 403);
    follower.stop();
    assert!(!follower.log().contains(&key.secret));
    assert!(
        !cluster
            .admin(0)
            .metrics()
            .contains("troupe_garage_age_seconds")
    );

    let mut follower = home.start(garage.command(cli, "follow"));
    wait_for_text("troupe_garage_age_seconds", || cluster.admin(0).metrics());
    follower.kill();
    cluster.release_permit();
    wait_for_alarm(&cluster, "may still work here");
}
