//! `troupe top`: samples the requests on all nodes, and shows the totals for the busiest
//! partitions, buckets, keys and users.

use super::client::Client;
use super::delegation::user_cell;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::{Report, or_dash, table};
use clap::{Args, value_parser};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use troupe_admin::api;
use troupe_admin::model::{TopResp, TopRow, TopUser};
use troupe_config::Bytes;
use troupe_gateway::metrics::{TOP_REPORTED_MAX, TOP_SECONDS_DEFAULT, TOP_SECONDS_MAX};

#[derive(Debug, Args)]
pub(super) struct TopArgs {
    /// The length of the sample, in seconds
    #[arg(short, long, default_value_t = TOP_SECONDS_DEFAULT)]
    #[arg(value_parser = value_parser!(u8).range(1..=i64::from(TOP_SECONDS_MAX)))]
    seconds: u8,
    /// The maximum number of rows in each table
    #[arg(short = 'n', long, default_value_t = 10)]
    #[arg(value_parser = value_parser!(u8).range(1..=TOP_REPORTED_MAX as i64))]
    rows: u8,
}

pub(super) async fn run(client: &Client, args: &TopArgs) -> Result<Report, CliError> {
    let seconds = args.seconds.to_string();
    let answers = client
        .get(api::GetTop, &[nodes(true), ("seconds", &seconds)])
        .await?;
    let samples = || answers.success.values();
    let text = if samples().all(|sample| sample.buckets.is_empty() && sample.users.is_empty()) {
        format!("No requests were counted in {seconds} s.")
    } else {
        format!(
            "==== PARTITIONS ====\n{}\n\n==== BUCKETS ====\n{}\n\n==== ACCESS KEYS ====\n{}\n\n{}==== READS FROM DISKS ====\n{}",
            busiest(
                args,
                "Hash",
                samples().flat_map(|sample| &sample.partitions)
            ),
            busiest(args, "ID", samples().flat_map(|sample| &sample.buckets)),
            busiest(args, "ID", samples().flat_map(|sample| &sample.keys)),
            users(args, &TopUser::sums(samples())),
            disks(args, &answers.success),
        )
    };
    Ok(Report::new(&answers, text).failing(failure(&answers.error)))
}

/// Formats the section of `troupe top` about users of temporary credentials. Returns an empty
/// string if `users` is empty.
fn users(args: &TopArgs, users: &[TopUser]) -> String {
    if users.is_empty() {
        return String::new();
    }
    let rows = users.iter().take(args.rows.into()).map(|user| {
        let rates = [user.reads, user.writes, user.errors].map(|count| rate(args, count));
        [
            rates,
            [
                user.access_key_id.clone(),
                user.bucket.clone(),
                user_cell(user.prefix.as_deref(), user.subject.as_deref()),
            ],
        ]
        .concat()
    });

    let titles = ["Reads/s", "Writes/s", "Errors/s", "Key", "Bucket", "User"];
    format!(
        "==== USERS OF TEMPORARY CREDENTIALS ====\n{}\n\n",
        table(&titles, rows)
    )
}

fn rate(args: &TopArgs, count: u64) -> String {
    format!("{:.1}", count as f64 / f64::from(args.seconds))
}

fn disks(args: &TopArgs, samples: &BTreeMap<String, TopResp>) -> String {
    let rate = |count: Option<u64>| count.map(|count| count.div_ceil(args.seconds.into()));
    let rows = samples.iter().map(|(node, TopResp { disk, .. })| {
        vec![
            or_dash(rate(disk.waits)),
            or_dash(rate(disk.major_faults)),
            or_dash(rate(disk.bytes).map(Bytes)),
            short(node),
        ]
    });
    table(&["Waits/s", "Page faults/s", "Read/s", "Node"], rows)
}

fn busiest<'r>(args: &TopArgs, id_title: &str, rows: impl Iterator<Item = &'r TopRow>) -> String {
    let mut sums: BTreeMap<&str, TopRow> = BTreeMap::new();
    for row in rows {
        let sum = sums.entry(&row.id).or_insert_with(|| TopRow {
            reads: 0,
            writes: 0,
            ..row.clone()
        });
        sum.reads = sum.reads.saturating_add(row.reads);
        sum.writes = sum.writes.saturating_add(row.writes);
    }

    let mut rows: Vec<TopRow> = sums.into_values().collect();
    rows.sort_by_key(|row| Reverse(row.reads.saturating_add(row.writes)));
    let rate = |count| rate(args, count);
    // Clients choose the partition keys, so escape control characters before they reach the
    // terminal.
    let cells = |row: TopRow| {
        vec![
            rate(row.reads),
            rate(row.writes),
            row.id,
            row.name.escape_debug().to_string(),
        ]
    };
    table(
        &["Reads/s", "Writes/s", id_title, "Name"],
        rows.into_iter().take(args.rows.into()).map(cells),
    )
}
