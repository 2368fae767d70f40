//! The import of keys, buckets, aliases, grants and CORS rules.

use super::lies::{self, FakeGarage, Paging, entry};
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use troupe_garage::{GarageAdmin, GarageError, SYNC_CALL, SettingsImport, TroupeAccess};
use troupe_harness::{BUCKET, Cluster, Connection, Garage, Node, Ran, Request, Signing, run};

fn import(garage: &Garage, cluster: &Cluster, flags: &str) -> Ran {
    run(garage.import(&cluster.members[0].cli, cluster.client(0).addr, flags))
}

fn bucket_info(cluster: &Cluster, id: &str) -> Value {
    cluster
        .admin(0)
        .get("/v2/GetBucketInfo", &[("id", id)])
        .expect(200)
        .json()
}

#[test]
#[ignore = "needs garage"]
fn an_import_plans_first_and_brings_all_settings_but_quotas() {
    let garage = Garage::start();
    let cluster = Cluster::start(1);
    let bucket = garage.create_bucket("mail");
    let key = garage.create_key("");
    for bucket in [&bucket, &garage.create_bucket("without-rules")] {
        garage.allow(bucket, &key, &["read", "write", "owner"]);
    }
    garage.run(&format!("bucket alias --local {} mail mine", key.key_id));
    garage.run("bucket set-quotas mail --max-objects 1");
    let id = [("id", key.key_id.as_str())];
    garage.admin(
        "UpdateKey",
        &id,
        Some(&json!({ "expiration": "2100-01-01T00:00:00Z", "allow": { "createBucket": true } })),
    );
    let rules = "<CORSConfiguration><CORSRule><AllowedOrigin>https://app.example</AllowedOrigin>\
                 <AllowedMethod>GET</AllowedMethod><AllowedMethod>PUT</AllowedMethod>\
                 <MaxAgeSeconds>77</MaxAgeSeconds></CORSRule></CORSConfiguration>";
    let put = Request::new("PUT", "/mail", "cors=")
        .with("host", "garage")
        .with_body(rules);
    let put = key.sign_as(
        put,
        &Signing {
            service: "s3",
            ..Signing::default()
        },
    );
    Connection::open_at(garage.s3_addr)
        .unwrap()
        .call(&put)
        .unwrap()
        .expect(200);

    let plan = import(&garage, &cluster, "--dry-run").printed();
    assert!(
        plan.contains(&key.key_id) && !plan.contains(&key.secret) && plan.contains("CORS rules"),
        "{plan}"
    );
    assert!(!import(&garage, &cluster, "").is_success());
    cluster.admin(0).get("/v2/GetKeyInfo", &id).expect(404);

    let flags = format!("--yes --garage-s3 http://{}", garage.s3_addr);
    let done = import(&garage, &cluster, &flags);
    assert!(done.is_success(), "{done:?}");
    let again = import(&garage, &cluster, &flags);
    assert!(again.printed().contains("keys and buckets: 0"), "{again:?}");
    let client = cluster.client(0).with_key(&key);
    client
        .in_bucket("mine")
        .put("p", "s", None, "v")
        .expect(204);
    client.in_bucket("mail").get("p", "s").expect(200);
    let bucket = bucket_info(&cluster, &bucket);
    let key = cluster.admin(0).get("/v2/GetKeyInfo", &id).json();
    assert!(
        ["app.example", "PUT", "77"]
            .iter()
            .all(|part| bucket["corsRules"].to_string().contains(part)),
        "{bucket}"
    );
    assert_eq!(bucket["quotas"]["maxObjects"], Value::Null);
    assert!(
        key["permissions"]["createBucket"] == true
            && key["expiration"].to_string().contains("2100"),
        "{key}"
    );
}

#[test]
#[ignore = "needs garage"]
fn a_name_that_troupe_has_given_fails_the_import_and_opens_nothing() {
    let garage = Garage::start();
    let cluster = Cluster::start(1);
    let key = garage.create_key("app");
    garage.allow(&garage.create_bucket(BUCKET), &key, &["read"]);
    cluster.client(0).put("p", "s", None, "v").expect(204);
    let ran = import(&garage, &cluster, "--yes --skip-errors");
    assert!(
        !ran.is_success() && ran.printed().contains("troupe bucket unalias"),
        "{ran:?}"
    );
    cluster.client(0).with_key(&key).get("p", "s").expect(403);
    cluster.client(0).get("p", "s").expect(200);
}

struct FirstNode<'a>(&'a Cluster);

impl TroupeAccess for FirstNode<'_> {
    fn exchange(&self, request: Vec<u8>) -> LocalBoxFuture<'_, Result<Vec<u8>, GarageError>> {
        let request =
            Request::new("POST", &format!("/troupe/v1/{SYNC_CALL}"), "").with_body(request);
        Box::pin(async { Ok(self.0.admin(0).try_call(request).unwrap().expect(200).body) })
    }
}

#[tokio::test]
async fn the_admin_port_of_a_troupe_is_not_taken_for_that_of_a_garage() {
    let cluster = Cluster::start(1);
    let other = Node::dev();
    let garage = GarageAdmin::new(&format!("http://{}", other.admin_addr()), "token").unwrap();
    let import = SettingsImport {
        garage: &garage,
        s3: None,
        troupe: &FirstNode(&cluster),
    };
    assert!(
        import
            .apply()
            .await
            .is_err_and(|error| error.to_string().contains("admin port of a Troupe"))
    );
}

#[tokio::test]
async fn huge_cors_rules_are_refused_for_their_bucket_alone() {
    let cluster = Cluster::start(1);
    let bucket = "a".repeat(64);
    let fake = FakeGarage::start(&bucket, 0..1);
    fake.answer(
        &bucket,
        200,
        json!({ "corsRules": [{ "AllowedOrigin": ["a".repeat(100_000)] }] }),
    );
    let garage = GarageAdmin::new(&format!("http://{}", fake.addr), "token").unwrap();
    let import = SettingsImport {
        garage: &garage,
        s3: None,
        troupe: &FirstNode(&cluster),
    };
    assert!(
        import.apply().await.unwrap().1.refusals[0].contains(r#""mail": its CORS rules exceed"#)
    );
    assert_eq!(
        bucket_info(&cluster, &bucket)["globalAliases"],
        json!(["mail"])
    );
}

#[test]
fn a_local_alias_does_not_capture_the_id_of_another_bucket() {
    let cluster = Cluster::start(1);
    let prefix = &cluster.admin(0).bucket_id(BUCKET)[..16];
    cluster.command(0, &["bucket", "create", "other"]);
    cluster.command(
        0,
        &[
            "bucket",
            "alias",
            "--local",
            &cluster.credentials.key_id,
            "other",
            prefix,
        ],
    );
    assert!(
        !cluster
            .try_command(0, &["bucket", "info", prefix])
            .is_success()
    );
}

#[tokio::test]
async fn cors_rules_arrive_from_the_admin_api_of_a_newer_garage() {
    let cluster = Cluster::start(1);
    let bucket = "a".repeat(64);
    let fake = FakeGarage::start(&bucket, 0..1);
    let garage = GarageAdmin::new(&format!("http://{}", fake.addr), "token").unwrap();
    let import = SettingsImport {
        garage: &garage,
        s3: None,
        troupe: &FirstNode(&cluster),
    };
    for rules in [
        json!([{ "ID": null, "AllowedOrigin": ["https://app.example"], "AllowedMethod": ["GET"] }]),
        Value::Null,
    ] {
        fake.answer(&bucket, 200, json!({ "corsRules": rules }));
        assert_eq!(import.apply().await.unwrap().1.notes, [""; 0]);
        assert_eq!(
            bucket_info(&cluster, &bucket)["corsRules"]
                .to_string()
                .contains("app.example"),
            rules.is_array()
        );
    }
}

/// The plan of an import, or its error.
async fn plan(fake: &FakeGarage, cluster: &Cluster) -> Result<String, String> {
    let garage = GarageAdmin::new(&format!("http://{}", fake.addr), "token").unwrap();
    let import = SettingsImport {
        garage: &garage,
        s3: None,
        troupe: &FirstNode(cluster),
    };
    import
        .plan()
        .await
        .map(|(_, report)| report.to_string())
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn an_import_reads_all_pages_of_a_list_and_refuses_a_full_one_without_pages() {
    let cluster = Cluster::start(1);
    for list in ["ListKeys", "ListBuckets"] {
        let fake = FakeGarage::start(&"a".repeat(64), 0..1);
        fake.fill_first_page(list);
        let refusal = plan(&fake, &cluster).await.unwrap_err();
        assert!(
            refusal.contains(&format!("{list} is cut")) && refusal.contains("10,000"),
            "{refusal}"
        );
        fake.page(Paging::Honest);
        let allow = format!(
            "allow key {} on bucket aaaaaaaaaaaaaaaa \"mail\"",
            lies::key(0).key_id
        );
        assert!(
            plan(&fake, &cluster).await.unwrap().contains(&allow),
            "{list}"
        );
    }
}

#[tokio::test]
async fn an_import_refuses_a_list_that_omits_a_granted_bucket_or_never_ends() {
    let cluster = Cluster::start(1);
    let fake = FakeGarage::start(&"a".repeat(64), 0..1);
    fake.answer("ListBuckets", 200, json!([entry(&"b".repeat(64))]));
    assert!(
        plan(&fake, &cluster)
            .await
            .unwrap_err()
            .contains("ListBuckets is cut")
    );
    fake.page(Paging::Endless);
    let refusal = plan(&fake, &cluster).await.unwrap_err();
    assert!(refusal.contains("ListKeys is too long"), "{refusal}");
}

#[tokio::test]
async fn the_plan_warns_of_preflights_for_a_local_alias() {
    let cluster = Cluster::start(1);
    let fake = FakeGarage::start(&"a".repeat(64), 0..1);
    assert!(!plan(&fake, &cluster).await.unwrap().contains("preflight"));
    let mut bucket = entry(&"a".repeat(64));
    bucket["localAliases"] = json!([{ "accessKeyId": lies::key(0).key_id, "alias": "mine" }]);
    fake.answer("ListBuckets", 200, json!([bucket]));
    assert!(
        plan(&fake, &cluster)
            .await
            .unwrap()
            .contains("preflight for a local alias")
    );
}
