use super::*;
use serde_json::json;

const KEY_FIELDS: [&str; 5] = ["accessKeyId", "buckets", "expired", "name", "permissions"];
const KEY_FIELDS_OPTIONAL: [&str; 3] = ["created", "expiration", "secretAccessKey"];

#[actix_rt::test]
async fn a_key_is_created_read_found_changed_and_deleted() {
    let api = Api::on_socket().await;
    let made = api.post("/v2/CreateKey", json!({ "name": "app" })).await;
    check_fields(&made, &KEY_FIELDS, &KEY_FIELDS_OPTIONAL);
    let id = made["accessKeyId"].as_str().unwrap();
    assert!(id.starts_with("GK") && id.len() == 26);
    assert_eq!(made["secretAccessKey"].as_str().unwrap().len(), 64);

    let info = api.get(&format!("/v2/GetKeyInfo?id={id}")).await;
    assert_eq!(info["secretAccessKey"], Value::Null);
    for search in [id, "app", &id[..10]] {
        assert_eq!(
            api.get(&format!("/v2/GetKeyInfo?search={search}")).await,
            info
        );
    }
    let shown = api
        .get(&format!("/v2/GetKeyInfo?id={id}&showSecretKey=true"))
        .await;
    assert_eq!(shown["secretAccessKey"], made["secretAccessKey"]);
    let list = api.get("/v2/ListKeys").await;
    check_fields(
        &list[0],
        &["expired", "id", "name"],
        &["created", "expiration"],
    );

    let path = format!("/v2/UpdateKey?id={id}");
    let changed = api
        .post(
            &path,
            json!({ "name": "new", "expiration": "2020-01-01T00:00:00Z", "allow": { "createBucket": true } }),
        )
        .await;
    assert_eq!(changed["name"], "new");
    assert_eq!(changed["expiration"], "2020-01-01T00:00:00Z");
    assert_eq!(
        (&changed["expired"], &changed["permissions"]),
        (&json!(true), &json!({ "createBucket": true }))
    );
    let changed = api
        .post(
            &path,
            json!({ "neverExpires": true, "deny": { "createBucket": true } }),
        )
        .await;
    assert_eq!(
        (&changed["expired"], &changed["expiration"]),
        (&json!(false), &Value::Null)
    );
    assert_eq!(changed["permissions"], json!({ "createBucket": false }));

    assert_eq!(
        api.post(&format!("/v2/DeleteKey?id={id}"), json!({})).await,
        Value::Null
    );
    let (status, code, _) = api
        .refused("GET", &format!("/v2/GetKeyInfo?id={id}"), json!({}))
        .await;
    assert_eq!((status, code.as_str()), (404, "NoSuchAccessKey"));
}

#[actix_rt::test]
async fn a_key_is_imported_only_once() {
    let api = Api::on_socket().await;
    let id = "GK31c2f218a2e44f485b94239e";
    let body = json!({ "accessKeyId": id, "secretAccessKey": "ab".repeat(32), "name": "old" });
    let info = api.post("/v2/ImportKey", body.clone()).await;
    check_fields(&info, &KEY_FIELDS, &KEY_FIELDS_OPTIONAL);
    let shown = api
        .get(&format!("/v2/GetKeyInfo?id={id}&showSecretKey=true"))
        .await;
    assert_eq!(shown["secretAccessKey"], json!("ab".repeat(32)));
    let (status, code, _) = api.refused("POST", "/v2/ImportKey", body).await;
    assert_eq!((status, code.as_str()), (409, "KeyAlreadyExists"));
    for (id, secret) in [
        ("GKshort", "ab".repeat(32)),
        (id, "secret".to_owned()),
        (&"ab".repeat(32), id.to_owned()),
    ] {
        let body = json!({ "accessKeyId": id, "secretAccessKey": secret });
        let (status, _, message) = api.refused("POST", "/v2/ImportKey", body).await;
        assert_eq!(status, 400);
        assert!(!message.contains("secret\""), "{message}");
    }
}

#[actix_rt::test]
async fn a_search_that_several_keys_match_is_refused() {
    let api = Api::on_socket().await;
    api.post("/v2/CreateKey", json!({ "name": "app" })).await;
    api.post("/v2/CreateKey", json!({ "name": "app" })).await;
    let (status, _, message) = api
        .refused("GET", "/v2/GetKeyInfo?search=app", json!({}))
        .await;
    assert_eq!(
        (status, message.as_str()),
        (400, "2 access keys match `app`: give the id")
    );
}

#[actix_rt::test]
async fn admin_tokens_are_created_listed_changed_and_deleted() {
    let tokens = PortTokens {
        admin: secret("root"),
        metrics: secret("numbers"),
        metrics_require_token: false,
    };
    let api = Api::new(ListenerAuth::Socket, tokens).await;
    let made = api
        .post(
            "/v2/CreateAdminToken",
            json!({ "name": "ci", "scope": ["ListBuckets", "GetKeyInfo"] }),
        )
        .await;
    let fields = ["expired", "name", "scope"];
    check_fields(
        &made,
        &["secretToken", "expired", "name", "scope"],
        &["created", "createdBy", "expiration", "id"],
    );
    let id = made["id"].as_str().unwrap();
    assert!(
        made["secretToken"]
            .as_str()
            .unwrap()
            .starts_with(&format!("{id}."))
    );
    let list = api.get("/v2/ListAdminTokens").await;
    assert_eq!(list.as_array().unwrap().len(), 3);
    check_fields(
        &list[2],
        &fields,
        &["created", "createdBy", "expiration", "id"],
    );
    assert!(!list.to_string().contains("root") && !list.to_string().contains("numbers"));

    let changed = api
        .post(
            &format!("/v2/UpdateAdminToken?id={id}"),
            json!({ "scope": ["*"] }),
        )
        .await;
    assert_eq!(
        (&changed["scope"], &changed["name"]),
        (&json!(["*"]), &json!("ci"))
    );
    for query in [format!("id={id}"), "search=ci".to_owned()] {
        assert_eq!(
            api.get(&format!("/v2/GetAdminTokenInfo?{query}")).await,
            changed
        );
    }
    let newer = json!({ "scope": ["ListBuckets", "CallOfANewerServer"] });
    assert_eq!(
        api.post(&format!("/v2/UpdateAdminToken?id={id}"), newer.clone())
            .await["scope"],
        newer["scope"]
    );
    api.post(&format!("/v2/DeleteAdminToken?id={id}"), json!({}))
        .await;
    assert_eq!(
        api.get("/v2/ListAdminTokens")
            .await
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[actix_rt::test]
async fn a_malformed_id_is_not_found() {
    let api = Api::on_socket().await;
    let bucket = api
        .post("/v2/CreateBucket", json!({ "globalAlias": "data" }))
        .await["id"]
        .clone();
    let grant = json!({ "bucketId": bucket, "accessKeyId": "x", "permissions": { "read": true } });
    for (call, body) in [
        ("AllowBucketKey", grant.clone()),
        ("DenyBucketKey", grant),
        (
            "DenyBucketKey",
            json!({ "bucketId": "x", "accessKeyId": "x", "permissions": { "read": true } }),
        ),
        (
            "AddBucketAlias",
            json!({ "bucketId": bucket, "accessKeyId": "x", "localAlias": "mine" }),
        ),
        ("DeleteKey?id=x", json!({})),
        ("DeleteAdminToken?id=x", json!({})),
    ] {
        let (status, code, _) = api.refused("POST", &format!("/v2/{call}"), body).await;
        assert!(
            status == 404 && code.starts_with("NoSuch"),
            "{call}: {status} {code}"
        );
    }
}
