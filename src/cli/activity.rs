//! `troupe activity`: shows the traffic of the last hour, and the most recent failed and slow
//! requests of all nodes.

use super::client::Client;
use super::delegation::user_cell;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::{Report, or_dash, table};
use serde_json::json;
use troupe_admin::api;
use troupe_admin::model::{MultiResponse, RecentRequest, RecentRequestsResp, TrafficMinute};

pub(super) async fn run(client: &Client) -> Result<Report, CliError> {
    let traffic = client.get(api::GetTraffic, &[nodes(true)]).await?;
    let recent = client.get(api::ListRecentRequests, &[nodes(true)]).await?;
    let hour = traffic.success.iter().map(|(node, traffic)| {
        let mut sum = TrafficMinute::default();
        traffic.minutes.iter().for_each(|minute| sum.add(minute));
        let latency = |fraction| {
            let us = sum.latency_us(fraction, &traffic.latency_bounds_us);
            or_dash(us.map(|us| format!("{:.1} ms", us / 1000.0)))
        };
        vec![
            short(node),
            sum.requests.to_string(),
            sum.errors.to_string(),
            latency(0.5),
            latency(0.99),
        ]
    });

    let text = format!(
        "==== LAST HOUR ====\n{}\n\n==== ERRORS ====\n{}\n\n==== SLOW ====\n{}",
        table(
            &["Node", "Requests", "Errors", "Median", "99th percentile"],
            hour
        ),
        requests(&recent, |of_node| &of_node.errors),
        requests(&recent, |of_node| &of_node.slow),
    );
    Ok(
        Report::new(&json!({ "traffic": traffic, "requests": recent }), text)
            .failing(failure(&recent.error)),
    )
}

fn requests(
    recent: &MultiResponse<RecentRequestsResp>,
    list: impl Fn(&RecentRequestsResp) -> &Vec<RecentRequest>,
) -> String {
    let of_nodes = recent
        .success
        .iter()
        .flat_map(|(node, of_node)| list(of_node).iter().map(move |r| (node, r)));
    let mut requests: Vec<_> = of_nodes.collect();
    requests.sort_by_key(|(_, request)| request.time.parse::<jiff::Timestamp>().ok());
    if requests.is_empty() {
        return "None.".to_owned();
    }

    let row = |(node, request): (&String, &RecentRequest)| {
        let took = request
            .milliseconds
            .map_or_default(|ms| format!("{ms} ms, "));
        // The detail may contain text from a client, so keep control characters away from the
        // terminal.
        let detail = request.detail.replace(char::is_control, " ");
        vec![
            request.time.clone(),
            short(node),
            request.count.to_string(),
            request.status.to_string(),
            request.call.clone(),
            or_dash(request.bucket.as_ref()),
            or_dash(request.access_key_id.as_ref()),
            user_cell(request.prefix.as_deref(), request.subject.as_deref()),
            or_dash(request.request_id.as_ref()),
            format!("{took}{}: {detail}", request.reason),
        ]
    };
    table(
        &[
            "Last", "Node", "Count", "Status", "Call", "Bucket", "Key", "User", "Request", "Reason",
        ],
        requests.into_iter().map(row),
    )
}
