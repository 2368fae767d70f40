//! `troupe alarms`: the findings of all nodes, for operators and for checks that use the exit code.

use super::client::Client;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::Report;
use std::collections::BTreeMap;
use troupe_admin::model::{FindingResp, MultiResponse};

pub(super) async fn run(client: &Client) -> Result<Report, CliError> {
    let answers: MultiResponse<Vec<FindingResp>> =
        client.get("ListFindings", &[nodes(true)]).await?;

    // A finding that several nodes report is listed once. Critical findings sort before warnings,
    // and notices last.
    let mut reporters: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (node, findings) in &answers.success {
        for FindingResp {
            finding,
            severity,
            text,
        } in findings
        {
            reporters
                .entry((severity == "notice", severity, finding, text))
                .or_default()
                .push(short(node));
        }
    }

    let mut text = String::new();
    for ((_, severity, finding, sentence), nodes) in &reporters {
        text += &format!(
            "{severity}, {finding}, reported by {}:\n  {sentence}.\n",
            nodes.join(", ")
        );
    }
    for (node, reason) in &answers.error {
        text += &format!(
            "Node {} did not report its alarms: {reason}.\n",
            short(node)
        );
    }
    if text.is_empty() {
        text += "No alarms.";
    }

    let alarms = reporters
        .keys()
        .filter(|(is_notice, ..)| !is_notice)
        .count();
    let failure = if alarms > 0 {
        Some(CliError::Alarms(alarms))
    } else {
        failure(&answers.error)
    };
    Ok(Report::new(&answers, text).failing(failure))
}
