use super::client::Client;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::limits::{FAR_ZONE_FACTOR, FAR_ZONE_MARGIN_MS};
use super::report::{Report, harmless_line, or_dash, table};
use serde_json::json;
use std::collections::BTreeMap;
use troupe_admin::api;
use troupe_admin::model::{
    AlarmResp, FreeSpaceResp, GetClusterStatusResponse, LocalListWorkersRequest, NodeResp,
    WorkerInfoResp,
};
use troupe_config::{Bytes, duration};

/// The columns of the node table.
const HEAD: [&str; 14] = [
    "ID",
    "Hostname",
    "Address",
    "Tags",
    "Zone",
    "Capacity",
    "Shards",
    "Disk available",
    "Store / memory",
    "Round trip",
    "Sent / received",
    "Version",
    "Since",
    "State",
];

/// Runs `troupe status`, which reports the nodes, their sync progress and the alarms. The command
/// succeeds even if the cluster is unhealthy. Use `healthcheck` to test whether requests are
/// served.
pub(super) async fn status(client: &Client) -> Result<Report, CliError> {
    let status = client.get(api::GetClusterStatus, &[]).await?;
    let health = client.get(api::GetClusterHealth, &[]).await?;
    let layout = client.get(api::GetClusterLayout, &[]).await?;
    let shards = |node: &NodeResp| {
        or_dash(
            layout
                .role(&node.id)
                .and_then(|role| role.stored_partitions),
        )
    };

    let mut text = String::new();
    for (title, is_up) in [("HEALTHY NODES", true), ("FAILED NODES", false)] {
        let nodes = status.nodes.iter().filter(|node| node.is_up == is_up);
        let rows: Vec<_> = nodes.map(|node| row(node, shards(node))).collect();
        if !rows.is_empty() {
            text += &format!("==== {title} ====\n{}\n\n", table(&HEAD, rows));
        }
    }
    text += &format!(
        "Cluster: {} (layout version {}, {} of {} shards served)\n",
        health.status, status.layout_version, health.partitions_quorum, health.partitions
    );

    let wanted = LocalListWorkersRequest {
        busy_only: true,
        error_only: false,
    };
    let workers = client
        .post(api::ListWorkers, &[("node", "*")], &wanted)
        .await?;
    text += &syncing(&workers.success);

    for AlarmResp {
        severity,
        text: line,
        ..
    } in &status.alarms
    {
        let severity = match severity.as_str() {
            "critical" => "Critical",
            "warning" => "Warning",
            _ => "Notice",
        };
        text += &format!("{severity}: {}.\n", harmless_line(line));
    }
    if layout.has_staged() {
        text +=
            "Notice: changes of the layout are staged: review them with `troupe layout show`.\n";
    }
    if layout.parameters.leader_zones.is_empty() {
        text.extend(far_leaders(
            &zone_round_trips(&status),
            layout.parameters.replication_factor,
        ));
    }

    let answer = json!({ "cluster": status, "health": health, "layout": layout, "workers": workers.success });
    Ok(Report::new(&answer, text))
}

/// Returns, for each zone, the round-trip time in milliseconds from the queried node to the zone's
/// nearest running storage node.
fn zone_round_trips(status: &GetClusterStatusResponse) -> BTreeMap<&str, u64> {
    let mut zones = BTreeMap::new();
    for node in status.nodes.iter().filter(|node| node.is_up) {
        let Some(role) = node.role.as_ref().filter(|role| role.capacity.is_some()) else {
            continue;
        };
        // The queried node has no link to itself, so its round-trip time is 0.
        let ms = node.link.map_or(0, |link| link.round_trip_micros / 1000);
        zones
            .entry(role.zone.as_str())
            .and_modify(|nearest| *nearest = ms.min(*nearest))
            .or_insert(ms);
    }
    zones
}

/// Returns a notice that suggests `--leader-zones` if some zone is much farther away than a
/// majority of the replicas, and `None` otherwise.
fn far_leaders(round_trips_ms: &BTreeMap<&str, u64>, replication_factor: u8) -> Option<String> {
    let mut sorted: Vec<u64> = round_trips_ms.values().copied().collect();
    sorted.sort_unstable();
    let majority_ms = *sorted.get(usize::from(replication_factor) / 2)?;
    let limit_ms = majority_ms * FAR_ZONE_FACTOR + FAR_ZONE_MARGIN_MS;
    let (far, far_ms) = round_trips_ms
        .iter()
        .max_by_key(|(_, ms)| **ms)
        .filter(|(_, ms)| **ms > limit_ms)?;
    let near: Vec<&str> = round_trips_ms
        .iter()
        .filter(|(_, ms)| **ms <= limit_ms)
        .map(|(zone, _)| *zone)
        .collect();
    Some(format!(
        "Notice: zone {far} leads some transactions and is {far_ms} ms away, and a majority of the copies only {majority_ms} ms: \
         if most clients are near this node, run `troupe layout config --leader-zones {}`.\n",
        Vec::from_iter(near.into_iter().map(troupe_shell_word::quoted)).join(",")
    ))
}

/// Formats a table with the progress of the workers that are repairing or moving shards, or returns
/// an empty string if there are none. Nodes that do not respond appear only in the node table.
fn syncing(workers: &BTreeMap<String, Vec<WorkerInfoResp>>) -> String {
    let rows = workers.iter().flat_map(|(node, workers)| {
        let syncing = workers.iter().filter(|worker| worker.is_syncing());
        syncing.map(|worker| {
            vec![
                short(node),
                worker.name.clone(),
                worker.progress.clone().unwrap_or_default(),
                worker.queue_length.unwrap_or(0).to_string(),
            ]
        })
    });
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "\n==== SYNCING ====\n{}\n\n",
        table(&["ID", "What", "Progress", "Shards to go"], rows)
    )
}

pub(super) async fn stats(client: &Client, all_nodes: bool) -> Result<Report, CliError> {
    let cluster = client.get(api::GetClusterStatistics, &[]).await?;
    let mut text = format!("==== CLUSTER ====\n{}", cluster.freeform);
    let nodes = client
        .get(api::GetNodeStatistics, &[nodes(all_nodes)])
        .await?;
    for (node, stats) in &nodes.success {
        text += &format!("\n==== NODE {} ====\n{}", short(node), stats.freeform);
    }
    let answer = json!({ "cluster": cluster, "nodes": nodes });
    Ok(Report::new(&answer, text).failing(failure(&nodes.error)))
}

fn row(node: &NodeResp, shards: String) -> Vec<String> {
    let (tags, zone, capacity) = match &node.role {
        None if node.draining => ("-".to_owned(), "-".to_owned(), "leaves".to_owned()),
        None => (
            "-".to_owned(),
            "-".to_owned(),
            "NO ROLE ASSIGNED".to_owned(),
        ),
        Some(role) => (
            role.tags.join(","),
            role.zone.clone(),
            capacity(role.capacity),
        ),
    };

    vec![
        short(&node.id),
        or_dash(node.hostname.as_ref()),
        or_dash(node.addr.as_ref()),
        tags,
        zone,
        capacity,
        shards,
        or_dash(node.data_partition.map(available)),
        or_dash(node.memory.map(|memory| {
            format!(
                "{} / {}",
                Bytes(memory.store_bytes),
                Bytes(memory.limit_bytes)
            )
        })),
        or_dash(
            node.link
                .map(|link| format!("{:.1} ms", link.round_trip_micros as f64 / 1000.0)),
        ),
        or_dash(node.link.map(|link| {
            format!(
                "{} / {}",
                Bytes(link.sent_bytes),
                Bytes(link.received_bytes)
            )
        })),
        or_dash(node.garage_version.as_ref())
            .trim_start_matches("troupe ")
            .to_owned(),
        or_dash(node.state_secs.map(duration)),
        node.state
            .clone()
            .unwrap_or_else(|| if node.is_up { "up" } else { "down" }.to_owned()),
    ]
}

pub(super) fn capacity(bytes: Option<u64>) -> String {
    bytes.map_or("gateway".to_owned(), |bytes| Bytes(bytes).to_string())
}

fn available(space: FreeSpaceResp) -> String {
    let percent = space
        .available
        .saturating_mul(100)
        .checked_div(space.total)
        .unwrap_or(0);
    format!("{} ({percent} %)", Bytes(space.available))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_zones_are_suggested_only_where_a_majority_is_much_nearer_than_some_zone() {
        let advice = |[a, b, c]: [u64; 3]| far_leaders(&[("a", a), ("b", b), ("c", c)].into(), 3);
        let notice = advice([10, 110, 0]).unwrap();
        assert!(
            notice.contains("zone b leads some transactions and is 110 ms away"),
            "{notice}"
        );
        assert!(notice.contains("--leader-zones a,c`"), "{notice}");
        for round_trips_ms in [[0, 100, 110], [0, 0, 20], [0, 30, 90]] {
            assert_eq!(advice(round_trips_ms), None);
        }
        assert_eq!(far_leaders(&[("a", 0)].into(), 3), None);
    }
}
