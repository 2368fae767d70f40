use super::*;
use serde_json::json;

#[actix_rt::test]
async fn status_and_health_follow_the_layout() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    *api.node.is_alone.lock().unwrap() = true;
    let health = api.get("/v2/GetClusterHealth").await;
    let fields = [
        "connectedNodes",
        "knownNodes",
        "notReady",
        "partitions",
        "partitionsAllOk",
        "partitionsQuorum",
        "status",
        "storageNodes",
        "storageNodesOk",
        "storageNodesUp",
    ];
    check_fields(&health, &fields, &[]);
    assert_eq!(
        (&health["status"], &health["partitionsQuorum"]),
        (&json!("unavailable"), &json!(0))
    );
    assert_eq!(api.raw("GET", "/livez", None, "").await.0, StatusCode::OK);
    let (ready, reason) = api.raw("GET", "/readyz", None, "").await;
    assert_eq!(ready, StatusCode::SERVICE_UNAVAILABLE);
    assert!(reason.contains("no layout"), "{reason}");
    let role = json!({ "id": NODE.to_string(), "zone": "z", "capacity": 1_000_000, "tags": [] });
    api.post("/v2/UpdateClusterLayout", json!({ "roles": [role] }))
        .await;
    api.post("/v2/ApplyClusterLayout", json!({ "version": 1 }))
        .await;
    *api.node.is_alone.lock().unwrap() = false;
    let health = api.get("/v2/GetClusterHealth").await;
    assert_eq!(
        (&health["status"], &health["partitionsAllOk"]),
        (&json!("healthy"), &json!(1024))
    );
    assert_eq!(api.raw("GET", "/health", None, "").await.0, StatusCode::OK);
    assert_eq!(api.raw("GET", "/readyz", None, "").await.0, StatusCode::OK);
    *api.node.is_stopping.lock().unwrap() = true;
    assert_eq!(
        api.raw("GET", "/readyz", None, "").await,
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "not ready: the node is stopping\n".to_owned()
        )
    );
    assert_eq!(api.raw("GET", "/livez", None, "").await.0, StatusCode::OK);

    let status = api.get("/v2/GetClusterStatus").await;
    check_fields(&status, &["layoutVersion", "nodes"], &["alarms"]);
    let node = &status["nodes"][0];
    let optional = [
        "addr",
        "dataPartition",
        "garageVersion",
        "hostname",
        "lastSeenSecsAgo",
        "link",
        "memory",
        "metadataPartition",
        "role",
        "state",
        "stateSecs",
    ];
    check_fields(node, &["draining", "id", "isUp"], &optional);
    check_fields(&node["role"], &["tags", "zone"], &["capacity"]);
    check_fields(&node["metadataPartition"], &["available", "total"], &[]);
    assert_eq!(
        (&node["isUp"], &node["id"]),
        (&json!(true), &json!(NODE.to_string()))
    );
    let peer = &status["nodes"][1];
    let shown = (&peer["id"], &peer["isUp"], &peer["addr"], &peer["role"]);
    assert_eq!(
        shown,
        (
            &json!(PEER.to_string()),
            &json!(true),
            &json!("b:1"),
            &json!(null)
        )
    );
    assert_eq!(
        node["dataPartition"],
        json!({ "available": 30, "total": 40 })
    );
    assert_eq!(
        peer["dataPartition"],
        json!({ "available": 1, "total": 2 }),
        "it is asked for it"
    );
    assert_eq!(
        node["memory"],
        json!({ "storeBytes": 50, "limitBytes": 20 })
    );
    assert_eq!(peer["memory"], json!(null), "it answers with an error");
}

/// The kind and the sentence of each alarm.
async fn alarms(api: &Api) -> Vec<(String, String)> {
    let status = api.get("/v2/GetClusterStatus").await;
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let alarms = status["alarms"].as_array().unwrap().iter();
    alarms
        .map(|alarm| (text(&alarm["alarm"]), text(&alarm["text"])))
        .collect()
}

fn kinds(alarms: &[(String, String)]) -> Vec<&str> {
    alarms.iter().map(|(kind, _)| kind.as_str()).collect()
}

#[actix_rt::test]
async fn alarms_are_in_status_and_metrics_with_the_most_urgent_first() {
    let api = Api::on_socket().await;
    api.post("/troupe/v1/AcceptDataLoss", json!(null)).await;
    *api.node.is_alone.lock().unwrap() = true;
    assert_eq!(kinds(&alarms(&api).await), ["shards_unavailable"]);
    *api.node.is_alone.lock().unwrap() = false;
    assert_eq!(alarms(&api).await, []);

    let bucket = api
        .post("/v2/CreateBucket", json!({ "globalAlias": "old" }))
        .await["id"]
        .clone();
    let id = bucket.as_str().unwrap().parse().unwrap();
    api.control()
        .change(Command::CloseBucket { id })
        .await
        .unwrap();
    *api.node.is_peer_full.lock().unwrap() = true;
    api.node
        .alarms
        .lock()
        .unwrap()
        .push(AlarmKind::DuplicateNodeId.raise("at b:1 and at d:1: stop one"));
    let said = alarms(&api).await;
    assert_eq!(
        kinds(&said),
        ["duplicate_node_id", "disk_full", "bucket_closed"]
    );
    assert!(said[0].1.contains("at b:1 and at d:1"), "{}", said[0].1);
    assert!(said[1].1.contains("(host-b) is full"), "{}", said[1].1);
    assert!(
        said[2].1.contains("bucket old is being deleted"),
        "{}",
        said[2].1
    );
    for (_, text) in &said {
        assert!(text.contains(": "), "it ends with the next step: {text}");
    }
    assert_eq!(
        api.get("/v2/GetClusterHealth").await["status"],
        json!("degraded")
    );
    let (_, metrics) = api.raw("GET", "/metrics", None, "").await;
    for line in [
        "troupe_alarms{alarm=\"duplicate_node_id\",severity=\"critical\"} 1",
        "troupe_alarms{alarm=\"disk_full\",severity=\"critical\"} 1",
        "troupe_alarms{alarm=\"bucket_closed\",severity=\"warning\"} 1",
        "troupe_alarms{alarm=\"removed\",severity=\"notice\"} 0",
    ] {
        assert!(
            metrics.lines().any(|other| other == line),
            "{line} is missing: {metrics}"
        );
    }
}

#[actix_rt::test]
async fn a_removed_node_reports_only_its_removal_and_duplicates() {
    let api = Api::on_socket().await;
    api.node
        .alarms
        .lock()
        .unwrap()
        .push(AlarmKind::DuplicateNodeId.raise("it runs twice: stop one"));
    assert_eq!(
        kinds(&alarms(&api).await),
        ["duplicate_node_id", "data_loss"]
    );
    *api.node.is_removed.lock().unwrap() = true;
    assert_eq!(kinds(&alarms(&api).await), ["duplicate_node_id", "removed"]);
}

#[actix_rt::test]
async fn disks_certificates_and_keys_are_reported_before_they_fail() {
    let api = Api::on_socket().await;
    api.post("/troupe/v1/AcceptDataLoss", json!(null)).await;
    let now = wall_now();
    let in_days = |days: i64| WallMs(now.0.saturating_add_signed(days * 86_400_000));
    let expiring = |days| json!({ "name": "job", "expiration": dates::rfc3339(in_days(days).0) });
    let set = |available, certificates| {
        *api.node.free_space.lock().unwrap() = Some(FreeSpaceResp {
            available,
            total: 1000,
        });
        *api.node.certificates.lock().unwrap() = certificates;
    };
    set(100, vec![("k2v_api", in_days(15))]);
    api.post("/v2/CreateKey", expiring(8)).await;
    api.post("/v2/CreateKey", expiring(-1)).await;
    assert_eq!(alarms(&api).await, []);

    set(99, vec![("k2v_api", in_days(13)), ("admin", in_days(-1))]);
    api.post("/v2/CreateKey", expiring(6)).await;
    api.post("/v2/CreateAdminToken", expiring(5)).await;
    let said = alarms(&api).await;
    assert_eq!(
        kinds(&said),
        [
            "certificate_expired",
            "disk_low",
            "certificate_expires",
            "key_expires",
            "key_expires"
        ]
    );
    assert!(
        said[3].1.contains("troupe admin-token set") && said[4].1.contains("troupe key set GK"),
        "{said:?}"
    );
    api.set_peer(PeerLiveness::Up);
    let (_, metrics) = api.raw("GET", "/metrics", None, "").await;
    for line in [
        "troupe_disk_available_bytes 99",
        "troupe_clock_skew_seconds 61",
        &format!(
            "troupe_key_expiry_timestamp_seconds {}",
            in_days(5).0 / 1000
        ),
    ] {
        assert!(
            metrics.lines().any(|other| other == line),
            "{line} is missing: {metrics}"
        );
    }
}

#[actix_rt::test]
async fn status_reports_the_state_its_duration_and_the_clock_skew_of_a_peer() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    let said = alarms(&api).await;
    let (_, lost) = said.iter().find(|(kind, _)| kind == "data_loss").unwrap();
    assert_eq!(lost, "this node lost data");
    let accepted = api.post("/troupe/v1/AcceptDataLoss", json!(null)).await;
    assert_eq!(
        accepted,
        json!({ "wasWaiting": "this node lost data", "keptDirectories": [] })
    );
    assert_eq!(kinds(&alarms(&api).await), ["no_layout"]);
    api.set_peer(PeerLiveness::Suspected);
    let said = alarms(&api).await;
    assert_eq!(kinds(&said), ["clock_skew", "no_layout"]);
    assert!(
        said[0].1.contains("(host-b) is 61 s behind this node's"),
        "{}",
        said[0].1
    );
    let status = api.get("/v2/GetClusterStatus").await;
    let shown = |peer: &serde_json::Value| {
        (
            peer["isUp"].clone(),
            peer["lastSeenSecsAgo"].clone(),
            peer["state"].clone(),
        )
    };
    assert_eq!(
        shown(&status["nodes"][1]),
        (json!(true), json!(null), json!("suspected"))
    );
    assert_eq!(
        api.get("/v2/GetClusterHealth").await["connectedNodes"],
        json!(2)
    );
    api.set_peer(PeerLiveness::NotConnected);
    let status = api.get("/v2/GetClusterStatus").await;
    assert_eq!(
        shown(&status["nodes"][1]),
        (json!(false), json!(90), json!("not connected"))
    );
    assert_eq!(
        api.get("/v2/GetClusterHealth").await["connectedNodes"],
        json!(1)
    );
}

#[actix_rt::test]
async fn a_running_node_without_a_link_is_not_to_be_started_or_replaced() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    let own = json!({ "id": NODE.to_string(), "zone": "z", "capacity": 1_000_000, "tags": [] });
    let peer = json!({ "id": PEER.to_string(), "zone": "z", "capacity": null, "tags": [] });
    api.post("/v2/UpdateClusterLayout", json!({ "roles": [own, peer] }))
        .await;
    api.post("/v2/ApplyClusterLayout", json!({ "version": 1 }))
        .await;
    let link = json!({ "roundTripMicros": 50_000, "sentBytes": 1, "receivedBytes": 2 });
    assert_eq!(
        api.get("/v2/GetClusterStatus").await["nodes"][1]["link"],
        link
    );
    for (state, expected) in [
        (PeerLiveness::NotConnected, "link_broken"),
        (PeerLiveness::Down, "node_down"),
    ] {
        api.set_peer(state);
        let mut said = alarms(&api).await;
        said.retain(|(kind, _)| kind == "link_broken" || kind == "node_down");
        assert_eq!(kinds(&said), [expected]);
        assert_eq!(
            said[0].1.contains("replace it"),
            state == PeerLiveness::Down,
            "{said:?}"
        );
    }
}

#[actix_rt::test]
async fn the_alarm_about_a_link_that_keeps_failing_names_the_mtu() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    for (losses, expected) in [(4, false), (5, true)] {
        *api.node.link_losses.lock().unwrap() = losses;
        let said = alarms(&api).await;
        assert_eq!(
            said.iter()
                .any(|(kind, text)| kind == "link_broken" && text.contains("MTU")),
            expected
        );
    }
}

#[actix_rt::test]
async fn connecting_reports_a_result_for_each_node() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    let peers = [format!("{PEER}@b:1"), "b:1".to_owned(), "b".to_owned()];
    let results = api.post("/v2/ConnectClusterNodes", json!(peers)).await;
    assert_eq!(results[0], json!({ "success": true, "error": null }));
    assert_eq!(
        results[1],
        json!({ "success": false, "error": "nobody is there" })
    );
    let error = results[2]["error"].as_str().unwrap();
    assert!(error.contains("a host and a port"), "{error}");
    let many = vec!["b:1"; 101];
    assert_eq!(
        api.refused("POST", "/v2/ConnectClusterNodes", json!(many))
            .await
            .0,
        400
    );
}

#[actix_rt::test]
async fn a_node_reports_its_version_and_statistics() {
    let api = Api::without_layout(ListenerAuth::Socket, PortTokens::default()).await;
    *api.node.is_alone.lock().unwrap() = true;
    for node in ["self", "*", &NODE.to_string()] {
        let info = api.get(&format!("/v2/GetNodeInfo?node={node}")).await;
        check_fields(&info, &["error", "success"], &[]);
        check_fields(
            &info["success"][NODE.to_string()],
            &[
                "connectionParameters",
                "dbEngine",
                "garageVersion",
                "nodeId",
                "rustVersion",
            ],
            &["garageFeatures", "hostname"],
        );
    }
    assert_eq!(
        api.refused("GET", "/v2/GetNodeInfo?node=abc", json!({}))
            .await
            .0,
        404
    );
    let statistics = api.get("/v2/GetNodeStatistics?node=self").await;
    let freeform = statistics["success"][NODE.to_string()]["freeform"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(
        freeform.contains("pollers") && freeform.contains('3'),
        "{freeform}"
    );
    assert!(!freeform.contains("hedges"), "{freeform}");
    let cluster = api.get("/v2/GetClusterStatistics").await["freeform"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(
        cluster.contains("storage_nodes") && cluster.contains("0 (0 up)"),
        "{cluster}"
    );
    let (_, metrics) = api.raw("GET", "/metrics", None, "").await;
    assert!(
        metrics.contains("# TYPE troupe_pollers gauge\ntroupe_pollers 3\n"),
        "{metrics}"
    );
    assert!(metrics.contains("troupe_shards_ok 0\n"), "{metrics}");
    assert!(
        metrics.contains("# TYPE counted counter\ncounted 7\n"),
        "{metrics}"
    );
    assert!(
        metrics.contains(" counter\ntroupe_hedges_total 6\n"),
        "{metrics}"
    );
    assert!(metrics.contains("cluster_available 0\n"), "{metrics}");
    assert!(metrics.contains("cluster_partitions 1024\n"), "{metrics}");
}

#[actix_rt::test]
async fn a_format_version_that_skips_one_is_refused_without_blaming_the_nodes() {
    let api = Api::on_socket().await;
    let (status, _, message) = api
        .refused(
            "POST",
            "/troupe/v1/FinalizeUpgrade",
            json!({ "formatVersion": 255 }),
        )
        .await;
    assert!(
        status == 400 && message.contains("one at a time"),
        "{status} {message}"
    );
}
