use super::*;
use serde_json::json;

const LAYOUT_FIELDS: [&str; 5] = [
    "parameters",
    "partitionSize",
    "roles",
    "stagedRoleChanges",
    "version",
];

fn assign(capacity: &Value) -> Value {
    json!({ "roles": [{ "id": NODE.to_string(), "zone": "par1", "capacity": capacity, "tags": ["fast"] }] })
}

#[actix_rt::test]
async fn a_layout_is_staged_previewed_and_applied() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    let staged = api
        .post("/v2/UpdateClusterLayout", assign(&json!(1_024_000)))
        .await;
    check_fields(&staged, &LAYOUT_FIELDS, &["stagedParameters"]);
    check_fields(
        &staged["stagedRoleChanges"][0],
        &["id", "zone", "tags"],
        &["capacity"],
    );
    assert_eq!(staged["version"], 0);
    let configured = json!({ "zoneRedundancy": "maximum", "replicationFactor": 1, "consistencyMode": "consistent" });
    assert_eq!(staged["parameters"], configured, "there is no version yet");

    let preview = api.post("/v2/PreviewClusterLayoutChanges", json!({})).await;
    check_fields(
        &preview,
        &["message", "newLayout"],
        &["downNodes", "statistics", "unservedPartitions"],
    );
    assert_eq!(preview["newLayout"]["version"], 1);

    let applied = api
        .post("/v2/ApplyClusterLayout", json!({ "version": 1 }))
        .await;
    check_fields(&applied, &["layout", "message"], &["statistics"]);
    let layout = api.get("/v2/GetClusterLayout").await;
    assert_eq!(applied["layout"], layout);
    let role = &layout["roles"][0];
    check_fields(
        role,
        &["id", "tags", "zone"],
        &["capacity", "storedPartitions", "usableCapacity"],
    );
    assert_eq!(
        (&role["storedPartitions"], &role["usableCapacity"]),
        (&json!(1024), &json!(1_024_000))
    );
    assert_eq!(
        (&layout["partitionSize"], &layout["stagedRoleChanges"]),
        (&json!(1000), &json!([]))
    );

    let history = api.get("/v2/GetClusterLayoutHistory").await;
    check_fields(
        &history,
        &["currentVersion", "minAck", "versions"],
        &["updateTrackers"],
    );
    let version = &history["versions"][0];
    check_fields(
        version,
        &["gatewayNodes", "status", "storageNodes", "version"],
        &["removedNodes"],
    );
    assert_eq!(
        (&version["version"], &version["status"]),
        (&json!(1), &json!("Current"))
    );

    let (status, _, message) = api
        .refused("POST", "/v2/ApplyClusterLayout", json!({ "version": 1 }))
        .await;
    assert_eq!(
        (status, message.as_str()),
        (
            400,
            "version 1 cannot be applied: the layout is at version 1, so the next one is 2"
        )
    );
}

#[actix_rt::test]
async fn the_preview_of_an_impossible_layout_gives_the_reason() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    api.post("/v2/UpdateClusterLayout", assign(&Value::Null))
        .await;
    let preview = api.post("/v2/PreviewClusterLayoutChanges", json!({})).await;
    check_fields(&preview, &["error"], &[]);
    let reverted = api.post("/v2/RevertClusterLayout", json!({})).await;
    assert_eq!(reverted["stagedRoleChanges"], json!([]));
}

#[actix_rt::test]
async fn parameters_and_removals_are_staged_as_well() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    api.post("/v2/UpdateClusterLayout", assign(&json!(1_000_000)))
        .await;
    let body = json!({ "parameters": { "zoneRedundancy": { "atLeast": 1 } } });
    let staged = api.post("/v2/UpdateClusterLayout", body.clone()).await;
    assert_eq!(
        staged["stagedParameters"]["zoneRedundancy"],
        body["parameters"]["zoneRedundancy"]
    );
    let mode = json!({ "parameters": { "consistencyMode": "dangerous" } });
    let staged = api.post("/v2/UpdateClusterLayout", mode).await;
    let both = json!({ "zoneRedundancy": { "atLeast": 1 }, "replicationFactor": 1, "consistencyMode": "dangerous" });
    assert_eq!(
        staged["stagedParameters"], both,
        "what is not named stays staged"
    );
    api.post("/v2/ApplyClusterLayout", json!({ "version": 1 }))
        .await;
    let body = json!({ "roles": [{ "id": NODE.to_string(), "remove": true }] });
    let staged = api.post("/v2/UpdateClusterLayout", body.clone()).await;
    assert_eq!(staged["stagedRoleChanges"], body["roles"]);
    for id in ["aaaa", "zz"] {
        let (status, _, message) = api
            .refused(
                "POST",
                "/v2/UpdateClusterLayout",
                json!({ "roles": [{ "id": id, "remove": true }] }),
            )
            .await;
        assert_eq!(
            (status, message.as_str()),
            (400, "`id` must be the 64 hex digits of a node id")
        );
    }
}

#[actix_rt::test]
async fn a_preview_names_storage_nodes_that_are_down_and_stages_nothing() {
    let api = Api::on_socket().await;
    api.post("/v2/UpdateClusterLayout", assign(&json!(1_000_000)))
        .await;
    let role = json!({ "id": PEER.to_string(), "zone": "par2", "capacity": 3_000_000, "tags": [] });
    let more = json!({ "roles": [role] });
    let preview = api
        .post("/v2/PreviewClusterLayoutChanges", more.clone())
        .await;
    assert_eq!(
        (&preview["downNodes"], &preview["unservedPartitions"]),
        (&json!([]), &json!(0))
    );

    api.set_peer(PeerLiveness::Down);
    let preview = api.post("/v2/PreviewClusterLayoutChanges", more).await;
    let down = json!({
        "id": PEER.to_string(), "hostname": "host-b", "state": "down", "stateSecs": 90, "storedPartitions": 768
    });
    assert_eq!(
        (&preview["downNodes"], &preview["unservedPartitions"]),
        (&json!([down]), &json!(768))
    );
    let layout = api.get("/v2/GetClusterLayout").await;
    assert_eq!(
        layout["stagedRoleChanges"].as_array().unwrap().len(),
        1,
        "nothing was staged by it"
    );

    let gateway = json!({ "roles": [{ "id": PEER.to_string(), "zone": "par2", "tags": [] }] });
    let preview = api.post("/v2/PreviewClusterLayoutChanges", gateway).await;
    assert_eq!(preview["downNodes"], json!([]), "a gateway holds nothing");
}

#[actix_rt::test]
async fn only_selected_nodes_that_are_down_are_skipped() {
    let api = Api::on_socket().await;
    let gateway = json!({ "roles": [{ "id": PEER.to_string(), "zone": "par2", "tags": [] }] });
    api.post("/v2/UpdateClusterLayout", gateway).await;
    api.post("/v2/ApplyClusterLayout", json!({ "version": 2 }))
        .await;
    // The call waits to see whether a node that others reach is down.
    tokio::time::pause();
    let this = json!([NODE.to_string()]);
    let peer = json!([PEER.to_string()]);
    let cases = [
        (PeerLiveness::Up, &Value::Null, json!([])),
        (PeerLiveness::NotConnected, &peer, json!([])),
        (PeerLiveness::Down, &this, json!([])),
        (PeerLiveness::Down, &peer, peer.clone()),
        (PeerLiveness::Down, &Value::Null, peer.clone()),
    ];
    let skip = |nodes: &Value| json!({ "version": 2, "allowMissingData": false, "nodes": nodes });
    for (state, nodes, expected) in cases {
        api.set_peer(state);
        let skipped = api
            .post("/v2/ClusterLayoutSkipDeadNodes", skip(nodes))
            .await;
        assert_eq!(skipped["ackUpdated"], expected, "{state:?} {nodes}");
    }
    let remove = json!({ "roles": [{ "id": PEER.to_string(), "remove": true }] });
    api.post("/v2/UpdateClusterLayout", remove).await;
    let applied = api
        .post("/v2/ApplyClusterLayout", json!({ "version": 3 }))
        .await;
    let advice = applied["message"]
        .as_array()
        .unwrap()
        .last()
        .unwrap()
        .to_string();
    assert!(
        advice.contains(&PEER.to_string()) && advice.contains("skip-dead-nodes --version 3"),
        "{advice}"
    );
    let no_id = skip(&json!(["aaaa"]));
    assert_eq!(
        api.refused("POST", "/v2/ClusterLayoutSkipDeadNodes", no_id)
            .await
            .0,
        400
    );
}

#[actix_rt::test]
async fn removing_a_node_without_a_role_succeeds_and_stages_nothing() {
    let api = Api::on_socket().await;
    let remove = json!({ "roles": [{ "id": "ee".repeat(32), "remove": true }] });
    assert_eq!(
        api.post("/v2/UpdateClusterLayout", remove).await["stagedRoleChanges"],
        json!([])
    );
}
