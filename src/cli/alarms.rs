//! `troupe alarms`: lists the alarms of all nodes. Monitoring scripts can use the exit code.

use super::client::Client;
use super::each_node::{failure, nodes, short};
use super::error::CliError;
use super::report::{Report, harmless_line};
use std::collections::BTreeMap;
use troupe_admin::api;
use troupe_admin::model::{AlarmResp, MultiResponse};

pub(super) async fn run(client: &Client) -> Result<Report, CliError> {
    let answers = client.get(api::ListAlarms, &[nodes(true)]).await?;
    Ok(report(&answers))
}

fn report(answers: &MultiResponse<Vec<AlarmResp>>) -> Report {
    // An alarm that several nodes report is listed once. Critical alarms sort before warnings,
    // and notices last.
    let mut reporters: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (node, findings) in &answers.success {
        for AlarmResp {
            alarm,
            severity,
            text,
        } in findings
        {
            reporters
                .entry((severity == "notice", severity, alarm, text))
                .or_default()
                .push(short(node));
        }
    }

    let mut text = String::new();
    for ((_, severity, alarm, sentence), nodes) in &reporters {
        text += &format!(
            "{severity}, {alarm}, reported by {}:\n  {}.\n",
            nodes.join(", "),
            harmless_line(sentence)
        );
    }
    for (node, reason) in &answers.error {
        text += &format!(
            "Node {} did not report its alarms: {}.\n",
            short(node),
            harmless_line(reason)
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
    Report::new(answers, text).failing(failure)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Format;

    #[test]
    fn foreign_text_neither_controls_the_terminal_nor_forges_a_line() {
        let foreign = "\u{1b}[2J\u{202e}\nNo alarms";
        let alarm = AlarmResp {
            alarm: "garage_lagging".into(),
            severity: "warning".into(),
            text: foreign.into(),
        };
        let answers = MultiResponse {
            success: [("a".repeat(64), vec![alarm])].into(),
            error: [("b".repeat(64), foreign.into())].into(),
        };

        let text = report(&answers).output(Format::Table, false);
        let escaped = r"\u{1b}[2J\u{202e}\nNo alarms";
        assert_eq!(text.matches(escaped).count(), 2, "{text}");
    }
}
