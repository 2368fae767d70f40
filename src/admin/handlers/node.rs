use crate::access::Audience;
use crate::call::AdminCall;
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::model::{AcceptDataLossResponse, FreeSpaceResp, GetClusterHealthResponse};
use crate::{Admin, alarms};
use crate::{api, health};
use actix_web::HttpResponse;
use actix_web::http::header::ContentType;
use serde_json::Value;
use troupe_base::blocking;
use troupe_base::process::{cluster_now, cluster_time};
use troupe_gateway::http::k2v;
use troupe_gateway::metrics::Exposition;

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::text(api::Health, health).at("/health", Audience::Probes),
        Endpoint::text(api::Live, live).at("/livez", Audience::Probes),
        Endpoint::text(api::Ready, ready)
            .at("/readyz", Audience::Probes)
            .accepts("readOnly", "`true` to check only reads"),
        Endpoint::text(api::Metrics, metrics).at("/metrics", Audience::Scrapers),
        Endpoint::new(api::OpenApi, description).at("/openapi.json", Audience::Public),
        Endpoint::preencoded(api::K2vOpenApi, k2v_description)
            .at("/k2v-openapi.json", Audience::Public),
        Endpoint::new(api::AcceptDataLoss, accept_data_loss).extension(),
    ]
}

/// Handles `/health`, for load balancers. Returns 200 if every shard can be read and written, and
/// 503 otherwise.
async fn health(admin: &Admin, _: &AdminCall) -> AdminResult {
    let health = health::of(admin).await;
    let status = &health.status;
    let served = health.partitions_quorum;
    let all = health.partitions;
    let text = format!("{status}: {served} of {all} shards can be read and written\n");
    probed(served == all, text)
}

fn probed(is_ok: bool, text: String) -> AdminResult {
    let mut answer = if is_ok {
        HttpResponse::Ok()
    } else {
        HttpResponse::ServiceUnavailable()
    };
    Ok(answer.content_type(ContentType::plaintext()).body(text))
}

/// Handles `/livez`, for orchestrators. Always returns 200. It does not check whether the node can
/// serve requests, because a restart would not fix that.
async fn live(_: &Admin, _: &AdminCall) -> AdminResult {
    probed(true, "live\n".to_owned())
}

/// Handles `/readyz`, for load balancers and orchestrators. Returns 200 if reads and writes through
/// this node would succeed and the node counts as a replica of its shards, and 503 otherwise. With
/// `readOnly`, writes are not checked.
async fn ready(admin: &Admin, call: &AdminCall) -> AdminResult {
    let not_ready = if call.flag("readOnly")? {
        health::not_readable(admin).await
    } else {
        health::of_replicas(admin).await.not_ready
    };
    match not_ready.or_else(|| health::not_caught_up(admin)) {
        None => probed(true, "ready\n".to_owned()),
        Some(reason) => probed(false, format!("not ready: {reason}\n")),
    }
}

/// Handles `/metrics`: returns the metrics in Prometheus' text format. The cluster metrics reflect
/// this node's view, and have the same names as in Garage.
async fn metrics(admin: &Admin, call: &AdminCall) -> AdminResult {
    let health = health::of(admin).await;
    // Measure the store only so that the report below has its current size.
    let (alarms, space, _) = tokio::join!(
        alarms::all(admin),
        admin.node.free_space(),
        admin.node.memory()
    );

    let mut out = Exposition::default();
    // A reader has authenticated exactly if a metrics token is configured.
    out.shows_names = call.caller.login().is_some() || admin.tokens.metrics.is_some();
    write_cluster_gauges(&health, &mut out);
    write_node_gauges(admin, &health, space, &mut out);
    admin.node.report().write_metrics(&mut out);
    alarms::write_expiries(admin, cluster_now(), &mut out);
    alarms::write(&alarms, &mut out);
    admin.identity.build.write(&mut out);
    admin.node.write_metrics(&mut out);

    Ok(HttpResponse::Ok()
        .content_type("text/plain; version=0.0.4; charset=utf-8")
        .body(out.into_text()))
}

/// Writes the `cluster_*` health gauges, which have the same names as in Garage.
fn write_cluster_gauges(health: &GetClusterHealthResponse, out: &mut Exposition) {
    let mut cluster = |name, help, value: usize| out.gauge(name, help, value as f64);
    let is_available = health.partitions_quorum == health.partitions;
    cluster(
        "cluster_healthy",
        "Whether every shard has all of its replicas.",
        usize::from(health.status == "healthy"),
    );
    cluster(
        "cluster_available",
        "Whether every shard has a quorum.",
        usize::from(is_available),
    );

    cluster(
        "cluster_known_nodes",
        "Nodes that this node knows.",
        health.known_nodes,
    );
    cluster(
        "cluster_connected_nodes",
        "Nodes that are up, including this node.",
        health.connected_nodes,
    );
    cluster(
        "cluster_storage_nodes",
        "Nodes with a capacity.",
        health.storage_nodes,
    );
    cluster(
        "cluster_storage_nodes_ok",
        "Storage nodes that are up.",
        health.storage_nodes_ok,
    );

    cluster("cluster_partitions", "Shards.", health.partitions);
    cluster(
        "cluster_partitions_quorum",
        "Shards with a quorum of replicas.",
        health.partitions_quorum,
    );
    cluster(
        "cluster_partitions_all_ok",
        "Shards with all replicas.",
        health.partitions_all_ok,
    );
}

/// Writes the Troupe-specific gauges that no background task reports, such as the layout version,
/// disk space and clock skew.
fn write_node_gauges(
    admin: &Admin,
    health: &GetClusterHealthResponse,
    space: Option<FreeSpaceResp>,
    out: &mut Exposition,
) {
    let snapshot = admin.control.snapshot();
    let mut gauge =
        |name: &str, help: &str, value: f64| out.gauge(&format!("troupe_{name}"), help, value);
    gauge(
        "shards_ok",
        "Shards that can be read and written.",
        health.partitions_quorum as f64,
    );
    gauge(
        "layout_version",
        "The current layout version.",
        snapshot.layout.version().number as f64,
    );
    gauge(
        "buckets",
        "Buckets that exist.",
        snapshot.buckets().len() as f64,
    );
    gauge(
        "access_keys",
        "Access keys that exist.",
        snapshot.keys().len() as f64,
    );

    if let Some(space) = space {
        gauge(
            "disk_available_bytes",
            "Bytes available on the disk of metadata_dir.",
            space.available as f64,
        );
        gauge(
            "disk_size_bytes",
            "The size of the disk of metadata_dir.",
            space.total as f64,
        );
    }

    let peers = admin
        .node
        .peers()
        .into_values()
        .filter(|peer| peer.state.is_up());
    let skew_ms = peers
        .filter_map(|peer| peer.clock_ahead_ms)
        .map(i64::unsigned_abs)
        .max()
        .unwrap_or(0);
    gauge(
        "clock_skew_seconds",
        "The largest difference between this node's clock and another node's clock.",
        skew_ms as f64 / 1000.0,
    );
}

async fn description(_: &Admin, _: &AdminCall) -> AdminResult<Value> {
    Ok(crate::openapi::document(&super::ENDPOINTS))
}

async fn k2v_description(_: &Admin, _: &AdminCall) -> AdminResult {
    Ok(HttpResponse::Ok()
        .content_type(ContentType::json())
        .body(k2v::OPENAPI_DOCUMENT))
}

/// Handles `AcceptDataLoss`: lets this node take part in read quorums again after a data loss,
/// although it has not synced with all other replicas. Also revokes all temporary credentials that
/// have been issued so far.
async fn accept_data_loss(admin: &Admin, _: &AdminCall) -> AdminResult<AcceptDataLossResponse> {
    // Revoke up to the latest possible time, because credentials may have been issued before a
    // clock moved backwards.
    let time = cluster_time();
    let latest = time.latest?;
    let revoked_up_to = time.for_revocations().unwrap_or(latest).max(latest);

    // Preserve the damaged files first, because the node deletes them as soon as it stops waiting
    // for the other replicas.
    let node = admin.node.clone();
    let kept_directories = blocking::run(move || node.keep_damaged_files())
        .await
        .unwrap_or_else(|error| Err(error.to_string()))
        .map_err(AdminError::Disk)?;

    Ok(AcceptDataLossResponse {
        was_waiting: admin.node.accept_data_loss(revoked_up_to).await?,
        kept_directories,
    })
}
