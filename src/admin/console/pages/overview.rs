//! The Overview page: cluster health, alarms, traffic, nodes, backup and repairs.

use crate::console::frame::{Page, Updates};
use crate::console::limits::{LIST_BYTES_MAX, SIDE_LIST_BYTES_MAX};
use crate::console::stored_text::cell;
use crate::console::visit::{ALL_NODES, Visit};
use crate::console::widgets::{
    Tone, badge, bar, bounded_table, card, count, counted, fit, html_bytes, latency, more,
    or_reason, sentence, short_id, size, usage_bar, with_short_ids,
};
use crate::model::{
    AlarmResp, GetClusterHealthResponse, GetClusterStatusResponse, LocalListWorkersRequest,
    MultiResponse, NodeResp, TrafficMinute, TrafficResp, WorkerInfoResp,
};
use crate::{CallFailure, api};
use maud::{Html, html};
use std::collections::BTreeMap;
use troupe_base::clock::wall_now;
use troupe_config::duration;
use troupe_gateway::metrics::TRAFFIC_MINUTES;

pub(super) async fn page(visit: &Visit<'_>) -> Page {
    let busy = LocalListWorkersRequest {
        busy_only: true,
        error_only: false,
    };
    let (health, status, findings, traffic, workers) = tokio::join!(
        visit.api.get(api::GetClusterHealth, &[]),
        visit.api.get(api::GetClusterStatus, &[]),
        visit.api.get(api::ListAlarms, ALL_NODES),
        visit.api.get(api::GetTraffic, ALL_NODES),
        visit.api.post(api::ListWorkers, ALL_NODES, &busy),
    );

    let body = html! {
        div.sections id="overview" data-live {
            (or_reason("Health", health.map(|health| decision(&health))))
            (or_reason("Alarms", alarms(findings, status.as_ref().ok())))
            (or_reason("Traffic", traffic.map(|answers| traffic_plot(&answers))))
            (or_reason("Nodes", status.map(|status| nodes(&status))))
            @if let Ok(workers) = &workers { (backup(workers)) }
            (or_reason("Repairs", workers.map(|workers| repairs(&workers))))
        }
    };
    Page {
        updates: Updates::Periodic,
        ..Page::of("Overview", body)
    }
}

/// Renders the card with the progress of the continuous backup, or nothing if no node reports a
/// backup.
fn backup(workers: &MultiResponse<Vec<WorkerInfoResp>>) -> Html {
    let lines = workers.success.iter().filter_map(|(node, workers)| {
        Some((
            node,
            workers
                .iter()
                .find(|worker| worker.name == WorkerInfoResp::BACKUP)?
                .progress
                .as_ref()?,
        ))
    });
    let lines = html! { @for (node, progress) in lines { p { "Node " code { (short_id(node)) } " " (progress) "." } } };
    if html_bytes(&lines) == 0 {
        lines
    } else {
        card("Backup", &lines)
    }
}

fn decision(health: &GetClusterHealthResponse) -> Html {
    let (tone, title) = match health.status.as_str() {
        "healthy" if health.not_ready.is_none() => (Tone::Good, "All data is available"),
        "degraded" if health.not_ready.is_none() => (
            Tone::Warning,
            "All data is available, with reduced redundancy",
        ),
        _ => (Tone::Bad, "Some requests fail"),
    };

    let of =
        |part: usize, whole: usize| format!("{} of {}", count(part as u64), count(whole as u64));
    html! {
        section class={ "card verdict " (tone.class()) } {
            div {
                h2 { (title) }
                p {
                    @if let Some(reason) = &health.not_ready { (sentence(reason)) }
                    @else if tone == Tone::Good { "Every item can be read and written, and all its replicas are available." }
                    @else { "Every item can be read and written, but another failure may make some \
                         items unavailable." }
                }
            }
            dl {
                div { dt { "Storage nodes up" } dd { (of(health.storage_nodes_up, health.storage_nodes)) } }
                div { dt { "Shards available" } dd { (of(health.partitions_quorum, health.partitions)) } }
                div { dt { "Fully replicated" } dd { (of(health.partitions_all_ok, health.partitions)) } }
            }
        }
    }
}

/// Renders the card with the alarms of all nodes. If `ListAlarms` failed, shows only this node's
/// alarms from `status`. Renders nothing if there are no alarms.
fn alarms(
    all: Result<MultiResponse<Vec<AlarmResp>>, CallFailure>,
    status: Option<&GetClusterStatusResponse>,
) -> Result<Html, CallFailure> {
    let by_node = match (all, status) {
        (Ok(all), _) => all.success,
        (Err(_), Some(status)) => BTreeMap::from([("this node".to_owned(), status.alarms.clone())]),
        (Err(failure), None) => return Err(failure),
    };

    // Equal alarms of several nodes share a row. The key sorts them by urgency: critical,
    // warning, notice.
    let mut reporters: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (node, alarms) in &by_node {
        for AlarmResp { severity, text, .. } in alarms {
            reporters
                .entry((severity == "notice", severity.as_str(), text))
                .or_default()
                .push(node);
        }
    }

    let (rows, left_out) = fit(
        &reporters,
        (usize::MAX, SIDE_LIST_BYTES_MAX),
        |((_, severity, text), nodes)| {
            let tone = match *severity {
                "critical" => Tone::Bad,
                "warning" => Tone::Warning,
                _ => Tone::Neutral,
            };
            let by = if let [node] = nodes[..] {
                short_id(node)
            } else {
                counted(nodes.len() as u64, "node")
            };
            html! { li { (badge(tone, severity)) p { (sentence(&with_short_ids(text))) small { "Reported by " (by) } } } }
        },
    );

    let list = html! {
        ul.alarms { (rows) }
        @if left_out.is_some() { (more("troupe alarms")) }
    };
    Ok(if reporters.is_empty() {
        html! {}
    } else {
        card("Alarms", &list)
    })
}

fn nodes(status: &GetClusterStatusResponse) -> Html {
    let mut zones: BTreeMap<Option<&str>, Vec<&NodeResp>> = BTreeMap::new();
    // Sort nodes that are down first, so that they are shown even if the list is truncated.
    let mut nodes: Vec<_> = status.nodes.iter().collect();
    nodes.sort_by_key(|node| node.is_up);
    let (_, left_out) = fit(
        nodes.iter().enumerate(),
        (usize::MAX, LIST_BYTES_MAX),
        |(_, node)| node_tile(node),
    );
    for node in &nodes[..left_out.map_or(nodes.len(), |(at, _)| at)] {
        zones
            .entry(node.role.as_ref().map(|role| role.zone.as_str()))
            .or_default()
            .push(node);
    }

    let content = html! {
        div.zones {
            @for (zone, nodes) in &zones {
                div {
                    h3 { @if let Some(zone) = zone { "Zone " (cell(zone)) } @else { "Without a role" } }
                    ul.nodes { @for node in nodes { (node_tile(node)) } }
                }
            }
        }
        @if left_out.is_some() { (more("troupe status")) }
    };
    card("Nodes", &content)
}

fn node_tile(node: &NodeResp) -> Html {
    let role = match &node.role {
        Some(role) => role.capacity.map_or("Gateway".to_owned(), |bytes| {
            format!("Capacity: {}", size(bytes))
        }),
        None if node.draining => "Handing over its data".to_owned(),
        None => "No role".to_owned(),
    };

    html! {
        li.down[!node.is_up] {
            p { strong { (cell(node.hostname.as_deref().unwrap_or("unknown host"))) } (node_state(node)) }
            p { code { (short_id(&node.id)) } small { (cell(node.addr.as_deref().unwrap_or_default())) } }
            @if let Some(disk) = node.data_partition {
                (usage_bar(disk.total.saturating_sub(disk.available), disk.total))
                p { small { "Disk: " (size(disk.available)) " free of " (size(disk.total)) } }
            }
            @if let Some(memory) = node.memory {
                p { small { "Store: " (size(memory.store_bytes)) } small { "Memory: " (size(memory.limit_bytes)) } }
            }
            @if let Some(link) = node.link {
                p { small { "Round-trip time: " (latency(link.round_trip_micros as f64)) } }
                p { small { "Sent: " (size(link.sent_bytes)) } small { "Received: " (size(link.received_bytes)) } }
            }
            p { small { (role) } small { (cell(node.garage_version.as_deref().unwrap_or_default())) } }
        }
    }
}

pub(super) fn node_state(node: &NodeResp) -> Html {
    let state = node.state.as_deref().unwrap_or("down");
    match (state, node.state_secs) {
        ("up", _) => badge(Tone::Good, state),
        ("suspected", _) => badge(Tone::Warning, state),
        ("down", Some(seconds)) => badge(Tone::Bad, &format!("{state} for {}", duration(seconds))),
        _ => badge(Tone::Bad, state),
    }
}

pub(super) fn repairs(workers: &MultiResponse<Vec<WorkerInfoResp>>) -> Html {
    let of_nodes = workers
        .success
        .iter()
        .flat_map(|(node, workers)| workers.iter().map(move |worker| (node, worker)));
    let of_nodes = of_nodes.filter(|(_, worker)| worker.name != WorkerInfoResp::BACKUP);
    let busy: Vec<_> = of_nodes
        .filter_map(|(node, worker)| Some((node, worker, worker.progress.as_deref()?)))
        .collect();
    if busy.is_empty() {
        return card(
            "Repairs",
            &html! { p.hint { "No reachable node is repairing or moving data." } },
        );
    }

    let columns = [("Task", ""), ("Node", "wide"), ("Progress", "")];
    let table = bounded_table(
        &columns,
        busy,
        (SIDE_LIST_BYTES_MAX / 2, "troupe status"),
        |(node, worker, progress)| {
            html! {
                tr {
                    td { (cell(&worker.name)) }
                    td.wide { code { (short_id(node)) } }
                    td { (cell(progress)) @if let Some((done, all)) = fraction(progress) { (bar(done, all, Tone::Neutral)) } }
                }
            }
        },
    );
    card("Repairs", &table)
}

/// Extracts the completed and total counts from a worker's progress text, such as `12/1024 shards`.
fn fraction(progress: &str) -> Option<(u64, u64)> {
    let (done, all) = progress.split(' ').find_map(|word| word.split_once('/'))?;
    done.parse().ok().zip(all.parse().ok())
}

/// The width of one minute in a traffic plot, in the units of the SVG `viewBox`.
const STEP: usize = 5;
const HEIGHT: f64 = 60.0;

/// Renders the plots of requests, latency and errors in the last hour, summed over all nodes.
fn traffic_plot(nodes: &MultiResponse<TrafficResp>) -> Html {
    let now = wall_now().0 / 60_000;
    let mut minutes = vec![TrafficMinute::default(); TRAFFIC_MINUTES as usize];
    let mut hour = TrafficMinute::default();
    for minute in nodes.success.values().flat_map(|node| &node.minutes) {
        // Count traffic from a node whose clock is ahead towards the current minute.
        let age = now
            .saturating_sub(minute.start / 60)
            .min(TRAFFIC_MINUTES - 1);
        minutes[(TRAFFIC_MINUTES - 1 - age) as usize].add(minute);
        hour.add(minute);
    }

    let bounds = nodes
        .success
        .values()
        .next()
        .map_or(&[][..], |node| &node.latency_bounds_us);
    let series = |of: &dyn Fn(&TrafficMinute) -> f64| minutes.iter().map(of).collect::<Vec<_>>();
    let per_minute = |value: f64| format!("{} per minute", count(value as u64));
    let quantile = |fraction| {
        hour.latency_us(fraction, bounds)
            .map_or("–".to_owned(), latency)
    };
    let share = format!(
        "{:.1} % of requests",
        100.0 * hour.errors as f64 / hour.requests.max(1) as f64
    );
    let slowest = series(&|minute| minute.latency_us(0.99, bounds).unwrap_or(0.0));

    html! {
        div.plots {
            (plot(("Requests", "neutral"), (&count(hour.requests), "in the last hour"), &series(&|m| m.requests as f64), &per_minute))
            (plot(("Latency, 99th percentile", "violet"), (&quantile(0.99), &format!("median {}", quantile(0.5))), &slowest, &latency))
            (plot(("Errors", "bad"), (&count(hour.errors), &share), &series(&|m| m.errors as f64), &per_minute))
        }
    }
}

fn plot(
    (title, class): (&str, &str),
    (figure, remark): (&str, &str),
    values: &[f64],
    unit: &dyn Fn(f64) -> String,
) -> Html {
    let peak = values.iter().copied().fold(0.0, f64::max);
    let summary = if peak > 0.0 {
        format!("peak {}", unit(peak))
    } else {
        "none".to_owned()
    };

    html! {
        section.card.plot {
            h2 { (title) }
            p.figure { strong { (figure) } " " small { (remark) } }
            svg class=(class) role="img" aria-label={ (title) " by minute: " (summary) }
                viewBox={ "0 0 " (values.len() * STEP) " " (HEIGHT) } preserveAspectRatio="none" {
                @for (at, value) in values.iter().enumerate().filter(|(_, value)| **value > 0.0) {
                    @let height = (HEIGHT * value / peak).ceil().max(2.0);
                    rect x=(at * STEP) y=(HEIGHT - height) width=(STEP - 1) height=(height) {
                        title { (values.len() - 1 - at) " min ago: " (unit(*value)) }
                    }
                }
            }
            p.axis aria-hidden="true" { span { "−60 min" } span { @if peak > 0.0 { (summary) } } span { "now" } }
        }
    }
}
