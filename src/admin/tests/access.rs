use super::*;
use serde_json::json;

async fn status(api: &Api, path: &str, token: Option<&str>) -> u16 {
    api.raw("GET", path, token, "").await.0.as_u16()
}

pub(super) fn tokens() -> PortTokens {
    PortTokens {
        admin: secret("root"),
        metrics: secret("numbers"),
        metrics_require_token: false,
    }
}

#[actix_rt::test]
async fn a_node_without_a_layout_is_not_ready() {
    let api = Api::without_layout(ListenerAuth::Port, tokens()).await;
    assert_eq!(status(&api, "/readyz", None).await, 503);
}

#[actix_rt::test]
async fn every_live_token_can_read_its_own_details() {
    const PATH: &str = "/v2/GetCurrentAdminTokenInfo";
    let api = Api::new(ListenerAuth::Port, tokens()).await;
    let (id, narrow) = made(&api, json!({ "scope": ["ListBuckets"] })).await;
    for (token, id, scope) in [
        (&*narrow, Some(&*id), "ListBuckets"),
        ("root", None, "*"),
        ("numbers", None, "Metrics"),
    ] {
        let info: Value =
            serde_json::from_str(&api.raw("GET", PATH, Some(token), "").await.1).unwrap();
        assert_eq!(
            (info["id"].as_str(), &info["scope"]),
            (id, &json!([scope])),
            "{info}"
        );
    }
    let (_, expired) = made(&api, json!({ "expiration": "2020-01-01T00:00:00Z" })).await;
    for token in [None, Some(&*expired), Some(&*format!("{id}.guessed"))] {
        assert_eq!(status(&api, PATH, token).await, 403, "{token:?}");
    }
}

#[actix_rt::test]
async fn a_node_that_restarts_without_a_majority_takes_no_token_that_may_have_been_deleted() {
    use sha2::{Digest, Sha256};
    use troupe_control::layout::LayoutVersion;
    use troupe_control::{AdminTokenId, AdminTokenState, ControlState, Latest, Lifetime};

    let id = AdminTokenId([5; 12]);
    let secret = format!("{id}.secret");
    let token = AdminTokenState {
        secret_sha256: Sha256::digest(&secret).into(),
        created_ms: 1,
        name: Latest::unset("all".parse().unwrap()),
        expires_ms: Latest::unset(None),
        scope: Latest::unset(vec!["*".to_owned()]),
        creators: Vec::new(),
    };
    let role = StagedRole::Assign(NodeRole {
        zone: "z".to_owned(),
        capacity_bytes: Some(1_000_000),
        tags: Vec::new(),
    });
    for (nodes, expected) in [(&[NODE][..], 200), (&[NODE, PEER, NodeId([0xcc; 32])], 503)] {
        let roles = nodes.iter().map(|node| (node, &role));
        let version = LayoutVersion::empty()
            .next(roles, LayoutParameters::replicated(1))
            .unwrap();
        let state = ControlState {
            voter_version: 1,
            layouts: [(1, Arc::new(version))].into(),
            admin_tokens: [(id, Lifetime::Live(token.clone()))].into(),
            ..ControlState::default()
        };
        let api = Api::on_rows(&state.to_rows(), ListenerAuth::Port, tokens()).await;
        assert_eq!(status(&api, "/v2/ListKeys", Some(&secret)).await, expected);
        assert_eq!(status(&api, "/v2/ListKeys", Some("root")).await, 200);
    }
}

#[actix_rt::test]
async fn metrics_without_a_token_of_their_own_are_open_unless_they_require_one() {
    let open = Api::new(
        ListenerAuth::Port,
        PortTokens {
            admin: secret("root"),
            ..PortTokens::default()
        },
    )
    .await;
    assert_eq!(status(&open, "/metrics", None).await, 200);
    let closed = PortTokens {
        metrics_require_token: true,
        ..PortTokens::default()
    };
    assert_eq!(
        status(
            &Api::new(ListenerAuth::Port, closed).await,
            "/metrics",
            None
        )
        .await,
        403
    );
}

#[actix_rt::test]
async fn a_port_without_any_token_says_what_to_set() {
    let api = Api::new(ListenerAuth::Port, PortTokens::default()).await;
    for token in [None, Some("anything")] {
        let (status, body) = api.raw("GET", "/v2/ListBuckets", token, "").await;
        assert_eq!(status, StatusCode::FORBIDDEN);
        assert!(
            body.contains("set `admin_token` in section [admin]"),
            "{body}"
        );
    }
}

#[actix_rt::test]
async fn unsupported_calls_are_refused_by_name_and_unknown_ones_are_not_found() {
    let api = Api::on_socket().await;
    for (method, path) in [
        ("POST", "/v2/CleanupIncompleteUploads"),
        ("POST", "/v2/GetBlockInfo?node=self"),
        ("POST", "/v2/PurgeBlocks?node=self"),
        ("GET", "/check?domain=example.org"),
    ] {
        let (status, code, _) = api.refused(method, path, json!({})).await;
        assert_eq!((status, code.as_str()), (501, "NotImplemented"), "{path}");
    }
    for path in [
        "/",
        "/v1/status",
        "/v2/",
        "/v2/NoSuchCall",
        "/v2/Metrics",
        "/v2/listbuckets",
    ] {
        assert_eq!(api.refused("GET", path, json!({})).await.0, 404, "{path}");
    }
    assert_eq!(
        api.refused("POST", "/v2/ListBuckets", json!({})).await.0,
        405
    );
    for path in ["/livez", "/readyz", "/health", "/v2/ListBuckets"] {
        let got = api.raw("GET", path, None, "").await.0;
        assert_eq!(api.raw("HEAD", path, None, "").await.0, got, "{path}");
    }
}

/// Creates a token through the port, using the configured admin token.
pub(super) async fn made(api: &Api, body: Value) -> (String, String) {
    let (status, made) = api
        .raw(
            "POST",
            "/v2/CreateAdminToken",
            Some("root"),
            &body.to_string(),
        )
        .await;
    assert_eq!(status, StatusCode::OK, "{made}");
    let made: Value = serde_json::from_str(&made).unwrap();
    let text = |name: &str| made[name].as_str().unwrap().to_owned();
    (text("id"), text("secretToken"))
}

async fn call(api: &Api, path: &str, token: &str, body: Value) -> u16 {
    api.raw("POST", path, Some(token), &body.to_string())
        .await
        .0
        .as_u16()
}

#[actix_rt::test]
async fn a_token_cannot_grant_more_than_its_own_scope() {
    let api = Api::new(ListenerAuth::Port, tokens()).await;
    let scope = json!(["CreateAdminToken", "UpdateAdminToken", "ListBuckets"]);
    let (id, token) = made(&api, json!({ "scope": scope })).await;
    for beyond in [
        json!({}),
        json!({ "scope": ["*"] }),
        json!({ "scope": ["ListBuckets", "ListKeys"] }),
    ] {
        assert_eq!(
            call(&api, "/v2/CreateAdminToken", &token, beyond.clone()).await,
            403,
            "{beyond}"
        );
        let (status, body) = api
            .raw(
                "POST",
                "/v2/CreateAdminToken",
                Some(&token),
                &beyond.to_string(),
            )
            .await;
        assert!(
            status == 403 && body.contains("[CreateAdminToken, UpdateAdminToken, ListBuckets]"),
            "{body}"
        );
    }
    for within in [json!(["ListBuckets"]), scope] {
        assert_eq!(
            call(
                &api,
                "/v2/CreateAdminToken",
                &token,
                json!({ "scope": within })
            )
            .await,
            200,
            "{within}"
        );
    }
    let myself = format!("/v2/UpdateAdminToken?id={id}");
    assert_eq!(
        call(&api, &myself, &token, json!({ "scope": ["*"] })).await,
        403
    );
    assert_eq!(
        call(&api, &myself, &token, json!({ "name": "still the same" })).await,
        200
    );
    let (stronger, _) = made(&api, json!({})).await;
    let stronger = format!("/v2/UpdateAdminToken?id={stronger}");
    assert_eq!(
        call(&api, &stronger, &token, json!({ "name": "mine" })).await,
        403
    );
    assert_eq!(
        call(&api, &myself, "root", json!({ "scope": ["*"] })).await,
        200
    );
}

#[actix_rt::test]
async fn a_token_cannot_grant_a_later_expiration_than_its_own() {
    let api = Api::new(ListenerAuth::Port, tokens()).await;
    let (id, token) = made(&api, json!({ "expiration": "2100-01-01T00:00:00Z" })).await;
    let myself = format!("/v2/UpdateAdminToken?id={id}");
    for beyond in [
        json!({ "neverExpires": true }),
        json!({ "expiration": "2100-01-01T00:00:01Z" }),
    ] {
        assert_eq!(
            call(&api, "/v2/CreateAdminToken", &token, beyond.clone()).await,
            403,
            "{beyond}"
        );
        assert_eq!(
            call(&api, &myself, &token, beyond.clone()).await,
            403,
            "{beyond}"
        );
    }
    assert_eq!(
        call(&api, "/v2/CreateAdminToken", &token, json!({})).await,
        403
    );
    let within = json!({ "expiration": "2099-12-31T00:00:00Z" });
    assert_eq!(
        call(&api, "/v2/CreateAdminToken", &token, within.clone()).await,
        200
    );
    assert_eq!(call(&api, &myself, &token, within).await, 200);
}

#[actix_rt::test]
async fn a_token_neither_weakens_nor_deletes_a_stronger_one() {
    let api = Api::new(ListenerAuth::Port, tokens()).await;
    let own = json!({ "scope": ["UpdateAdminToken", "DeleteAdminToken"], "expiration": "2100-01-01T00:00:00Z" });
    let (_, token) = made(&api, own.clone()).await;
    let weak = json!({ "scope": ["UpdateAdminToken"], "expiration": "2020-01-01T00:00:00Z" });
    let wider = json!({ "expiration": own["expiration"] });
    let longer = json!({ "scope": own["scope"] });
    for (other, status) in [(wider, 403), (longer, 403), (own, 200)] {
        let (id, _) = made(&api, other).await;
        assert_eq!(
            call(
                &api,
                &format!("/v2/UpdateAdminToken?id={id}"),
                &token,
                weak.clone()
            )
            .await,
            status
        );
        assert_eq!(
            call(
                &api,
                &format!("/v2/DeleteAdminToken?id={id}"),
                &token,
                Value::Null
            )
            .await,
            status
        );
    }
}
