use super::*;
use serde_json::json;

const BUCKET_FIELDS: [&str; 12] = [
    "bytes",
    "created",
    "globalAliases",
    "id",
    "keys",
    "objects",
    "quotas",
    "unfinishedMultipartUploadBytes",
    "unfinishedMultipartUploadParts",
    "unfinishedMultipartUploads",
    "unfinishedUploads",
    "websiteAccess",
];

async fn bucket(api: &Api, name: &str) -> String {
    let made = api
        .post("/v2/CreateBucket", json!({ "globalAlias": name }))
        .await;
    made["id"].as_str().unwrap().to_owned()
}

async fn key(api: &Api, name: &str) -> String {
    let made = api.post("/v2/CreateKey", json!({ "name": name })).await;
    made["accessKeyId"].as_str().unwrap().to_owned()
}

#[actix_rt::test]
async fn a_bucket_is_created_listed_described_and_deleted() {
    let api = Api::on_socket().await;
    let made = api
        .post("/v2/CreateBucket", json!({ "globalAlias": "photos" }))
        .await;
    check_fields(
        &made,
        &BUCKET_FIELDS,
        &[
            "websiteConfig",
            "partitions",
            "storedItems",
            "storedBytes",
            "tombstoneBytes",
            "idempotencyBytes",
            "corsRules",
        ],
    );
    let id = made["id"].as_str().unwrap();
    assert_eq!(id.len(), 64);
    assert_eq!(made["globalAliases"], json!(["photos"]));

    let list = api.get("/v2/ListBuckets").await;
    check_fields(
        &list[0],
        &["created", "globalAliases", "id", "localAliases"],
        &[],
    );
    for query in [
        format!("id={id}"),
        "globalAlias=photos".to_owned(),
        "search=photos".to_owned(),
    ] {
        assert_eq!(api.get(&format!("/v2/GetBucketInfo?{query}")).await, made);
    }
    assert_eq!(
        api.get(&format!("/v2/GetBucketInfo?search={}", &id[..8]))
            .await,
        made
    );

    assert_eq!(
        api.post(&format!("/v2/DeleteBucket?id={id}"), json!({}))
            .await,
        Value::Null
    );
    assert_eq!(api.get("/v2/ListBuckets").await, json!([]));
    assert_eq!(
        api.refused("GET", &format!("/v2/GetBucketInfo?id={id}"), json!({}))
            .await,
        (
            404,
            "NoSuchBucket".to_owned(),
            format!(
                "no bucket is called `{id}`, and no id starts with that; `troupe bucket list` lists them"
            )
        )
    );
}

#[actix_rt::test]
async fn a_bucket_that_holds_items_is_not_deleted() {
    let api = Api::on_socket().await;
    let id = bucket(&api, "photos").await;
    api.fill_buckets(BucketUsage {
        partitions: 1,
        entries: 2,
        conflicts: 1,
        values: 3,
        bytes: 30,
        stored_items: 4,
        stored_bytes: 310,
        tombstone_bytes: 140,
    });
    let info = api.get("/v2/GetBucketInfo?globalAlias=photos").await;
    assert_eq!(
        (&info["objects"], &info["bytes"], &info["partitions"]),
        (&json!(2), &json!(30), &json!(1))
    );
    let (status, code, _) = api
        .refused("POST", &format!("/v2/DeleteBucket?id={id}"), json!({}))
        .await;
    assert_eq!((status, code.as_str()), (409, "BucketNotEmpty"));
}

#[actix_rt::test]
async fn a_name_that_is_taken_or_malformed_is_refused() {
    let api = Api::on_socket().await;
    bucket(&api, "photos").await;
    let (status, code, message) = api
        .refused(
            "POST",
            "/v2/CreateBucket",
            json!({ "globalAlias": "photos" }),
        )
        .await;
    assert_eq!((status, code.as_str()), (409, "BucketAlreadyExists"));
    assert_eq!(
        message,
        "the name `photos` is already taken by another bucket"
    );
    let (status, code, _) = api
        .refused("POST", "/v2/CreateBucket", json!({ "globalAlias": "Ph" }))
        .await;
    assert_eq!((status, code.as_str()), (400, "InvalidBucketName"));
}

#[actix_rt::test]
async fn a_key_is_allowed_and_denied_and_gets_its_own_name_for_a_bucket() {
    let api = Api::on_socket().await;
    let id = bucket(&api, "photos").await;
    let key_id = key(&api, "app").await;
    let change = |read, write| {
        let permissions = json!({ "read": read, "write": write, "owner": false });
        json!({ "bucketId": id, "accessKeyId": key_id, "permissions": permissions })
    };
    let info = api.post("/v2/AllowBucketKey", change(true, true)).await;
    check_fields(
        &info["keys"][0],
        &["accessKeyId", "bucketLocalAliases", "name", "permissions"],
        &[],
    );
    assert_eq!(
        info["keys"][0]["permissions"],
        json!({ "read": true, "write": true, "owner": false })
    );
    let info = api.post("/v2/DenyBucketKey", change(true, false)).await;
    assert_eq!(
        info["keys"][0]["permissions"],
        json!({ "read": false, "write": true, "owner": false })
    );

    let local = json!({ "bucketId": id, "localAlias": "mine", "accessKeyId": key_id });
    let info = api.post("/v2/AddBucketAlias", local.clone()).await;
    assert_eq!(info["keys"][0]["bucketLocalAliases"], json!(["mine"]));
    let global = json!({ "bucketId": id, "globalAlias": "pictures" });
    let info = api.post("/v2/AddBucketAlias", global.clone()).await;
    assert_eq!(info["globalAliases"], json!(["photos", "pictures"]));
    api.post("/v2/RemoveBucketAlias", local).await;
    let info = api.post("/v2/RemoveBucketAlias", global).await;
    assert_eq!(info["globalAliases"], json!(["photos"]));

    let key = api.get(&format!("/v2/GetKeyInfo?id={key_id}")).await;
    check_fields(
        &key["buckets"][0],
        &["globalAliases", "id", "localAliases", "permissions"],
        &[],
    );
    assert_eq!(key["buckets"][0]["id"], json!(id));
}

#[actix_rt::test]
async fn a_bucket_can_be_created_with_only_a_local_alias() {
    let api = Api::on_socket().await;
    let key_id = key(&api, "app").await;
    let local = json!({ "accessKeyId": key_id, "alias": "mine", "allow": { "read": true } });
    let made = api
        .post("/v2/CreateBucket", json!({ "localAlias": local }))
        .await;
    assert_eq!(made["globalAliases"], json!([]));
    assert_eq!(
        made["keys"][0]["permissions"],
        json!({ "read": true, "write": false, "owner": false })
    );
    assert_eq!(api.get("/v2/GetBucketInfo?search=mine").await, made);
    let list = api.get("/v2/ListBuckets").await;
    assert_eq!(
        list[0]["localAliases"],
        json!([{ "accessKeyId": key_id, "alias": "mine" }])
    );
}

#[actix_rt::test]
async fn each_key_of_a_bucket_is_listed_with_its_own_local_aliases() {
    let api = Api::on_socket().await;
    let id = bucket(&api, "photos").await;
    for name in ["ann", "bob", "eve"] {
        let key_id = key(&api, name).await;
        for alias in [format!("old-{name}"), format!("new-{name}")] {
            let local = json!({ "bucketId": id, "localAlias": alias, "accessKeyId": key_id });
            api.post("/v2/AddBucketAlias", local).await;
        }
    }

    let info = api.get("/v2/GetBucketInfo?globalAlias=photos").await;
    let keys = info["keys"].as_array().unwrap();
    assert_eq!(keys.len(), 3);
    for key in keys {
        let name = key["name"].as_str().unwrap();
        let own = json!([format!("new-{name}"), format!("old-{name}")]);
        assert_eq!(key["bucketLocalAliases"], own);
    }
}

#[actix_rt::test]
async fn cors_rules_are_set_in_either_spelling_and_checked() {
    let api = Api::on_socket().await;
    let path = format!("/v2/UpdateBucket?id={}", bucket(&api, "photos").await);
    let s3 =
        json!([{ "AllowedOrigins": ["*"], "AllowedMethods": ["GET", "PUT"], "MaxAgeSeconds": 60 }]);
    let info = api.post(&path, json!({ "corsRules": s3 })).await;
    let ours = json!([{
        "AllowedOrigin": ["*"], "AllowedMethod": ["GET", "PUT"], "AllowedHeader": [], "ExposeHeader": [],
        "MaxAgeSeconds": 60
    }]);
    assert_eq!(info["corsRules"], ours);
    assert_eq!(
        api.post(&path, json!({ "corsRules": ours })).await["corsRules"],
        ours
    );
    let (status, _, message) = api
        .refused(
            "POST",
            &path,
            json!({ "corsRules": [{ "AllowedOrigin": ["*"], "AllowedMethod": ["get"] }] }),
        )
        .await;
    assert_eq!(status, 400);
    assert!(
        message.starts_with("CORS rule 1: `get` is not one of"),
        "{message}"
    );
    assert_eq!(
        api.post(&path, json!({ "corsRules": [] })).await["corsRules"],
        json!([])
    );
}

#[actix_rt::test]
async fn quotas_are_replaced_both_at_a_time() {
    let api = Api::on_socket().await;
    let path = format!("/v2/UpdateBucket?id={}", bucket(&api, "photos").await);
    let set = |quotas: Value| {
        let body = json!({ "quotas": quotas });
        async { api.post(&path, body).await["quotas"].clone() }
    };
    let both = json!({ "maxSize": 1000, "maxObjects": 7 });
    assert_eq!(set(both.clone()).await, both);
    assert_eq!(
        api.post(&path, json!({})).await["quotas"],
        both,
        "they stay"
    );
    assert_eq!(
        set(json!({ "maxObjects": 8 })).await,
        json!({ "maxSize": null, "maxObjects": 8 })
    );
    assert_eq!(
        set(json!({})).await,
        json!({ "maxSize": null, "maxObjects": null })
    );
}

#[actix_rt::test]
async fn enabling_a_website_is_refused() {
    let api = Api::on_socket().await;
    let path = format!("/v2/UpdateBucket?id={}", bucket(&api, "photos").await);
    let nothing = json!({
        "quotas": { "maxSize": null, "maxObjects": null },
        "websiteAccess": { "enabled": false }
    });
    api.post(&path, nothing).await;
    let website = json!({ "websiteAccess": { "enabled": true, "indexDocument": "index.html" } });
    let (status, code, _) = api.refused("POST", &path, website).await;
    assert_eq!((status, code.as_str()), (501, "NotImplemented"));
}

#[actix_rt::test]
async fn an_incomplete_request_is_refused_and_names_the_missing_field() {
    let api = Api::on_socket().await;
    let id = bucket(&api, "photos").await;
    let message = |refused: (u16, String, String)| (refused.0, refused.2);
    assert_eq!(
        message(api.refused("POST", "/v2/DeleteBucket", json!({})).await),
        (400, "`id` is missing".to_owned())
    );
    assert_eq!(
        message(api.refused("GET", "/v2/GetBucketInfo", json!({})).await),
        (
            400,
            "give exactly one of `id`, `globalAlias` and `search`".to_owned()
        )
    );
    let half = json!({ "bucketId": id, "localAlias": "mine" });
    assert_eq!(
        message(api.refused("POST", "/v2/AddBucketAlias", half).await),
        (
            400,
            "give exactly one of `globalAlias`, and `localAlias` with `accessKeyId`".to_owned()
        )
    );
    let (status, _, message) = api.refused("POST", "/v2/AddBucketAlias", json!([])).await;
    assert_eq!(status, 400);
    assert!(
        message.starts_with("the body is not valid JSON for this call: "),
        "{message}"
    );
    let (status, body) = api
        .raw("POST", "/v2/CreateBucket", None, &"[".repeat(2 << 20))
        .await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(body.contains("it has more than 1048576 bytes"), "{body}");
}

#[actix_rt::test]
async fn k2v_specific_calls_have_their_own_path_prefix() {
    let api = Api::on_socket().await;
    let id = bucket(&api, "photos").await;
    let usage = BucketUsage {
        partitions: 1,
        entries: 2,
        conflicts: 1,
        values: 3,
        bytes: 30,
        stored_items: 4,
        stored_bytes: 310,
        tombstone_bytes: 140,
    };
    api.fill_buckets(usage);
    let totals = api
        .get(&format!("/troupe/v1/GetBucketTotals?id={id}"))
        .await;
    assert_eq!(
        serde_json::from_value::<BucketUsage>(totals).unwrap(),
        usage
    );
    let conflicts = api.get(&format!("/troupe/v1/ListConflicts?id={id}")).await;
    assert_eq!(
        conflicts,
        json!({ "partitions": [{ "partitionKey": "pk", "conflicts": 2 }], "next": "pk" })
    );
    let rest = api
        .get(&format!("/troupe/v1/ListConflicts?id={id}&after=pk"))
        .await;
    assert_eq!(rest, json!({ "partitions": [], "next": null }));
    assert_eq!(
        api.get("/troupe/v1/GetPollers").await["success"][NODE.to_string()],
        json!({ "pollers": 3 })
    );
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    assert_eq!(
        api.get("/troupe/v1/GetShardMap").await,
        json!({ "versions": [] }),
        "no layout was applied"
    );
}
