//! Tests the metrics, and that they match the dashboard, the alerts and the documentation.

use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use troupe_harness::Node;

const PREFIXES: [&str; 4] = ["api_", "cluster_", "rpc_", "troupe_"];

fn file(path: &str) -> String {
    let path: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The metrics that an expression names.
fn named(expression: &str) -> BTreeSet<String> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words
        .filter(|word| PREFIXES.iter().any(|prefix| word.starts_with(prefix)))
        .map(str::to_owned)
        .collect()
}

/// Labels and functions look like metrics to [`named`].
const LABELS: [&str; 2] = ["api_endpoint", "rpc_endpoint"];

#[test]
fn every_metric_that_the_dashboard_and_the_alerts_name_exists() {
    let node = Node::fresh(&[]);
    let client = node.client();
    client.put("pk", "sk", None, "value").expect(204);
    client.get("pk", "sk").expect(200);
    client.get("pk", "nobody wrote this").expect(404);
    let metrics = node.admin().metrics();
    let samples = metrics.lines().filter(|line| !line.starts_with('#'));
    let exist: BTreeSet<&str> = samples
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();

    let dashboard: Value = serde_json::from_str(&file("deploy/grafana/troupe.json")).unwrap();
    let targets = dashboard["panels"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|panel| panel["targets"].as_array().unwrap());
    let mut wanted: BTreeSet<String> = targets
        .flat_map(|target| named(target["expr"].as_str().unwrap()))
        .collect();
    assert!(
        wanted.len() > 20,
        "the dashboard names hardly anything: {wanted:?}"
    );
    let alerts = named(&file("deploy/prometheus/alerts.yml"));
    assert!(
        alerts.len() > 8,
        "the alerts name hardly anything: {alerts:?}"
    );
    wanted.extend(alerts);
    for name in wanted
        .iter()
        .filter(|name| !LABELS.contains(&name.as_str()))
    {
        assert!(
            exist.contains(name.as_str()),
            "nobody counts {name}: {exist:?}"
        );
    }
}

#[test]
fn every_metric_of_the_dashboard_is_that_of_the_chosen_cluster() {
    let dashboard: Value = serde_json::from_str(&file("deploy/grafana/troupe.json")).unwrap();
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    assert!(variables.iter().any(|variable| variable["name"] == "job"));

    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let expression = target["expr"].as_str().unwrap();
            // A metric that has the selector no longer looks like one.
            let rest = named(expression)
                .iter()
                .fold(expression.to_owned(), |rest, name| {
                    rest.replace(&format!(r#"{name}{{job="$job""#), "")
                });
            let is_label = |name: &String| LABELS.contains(&name.as_str());
            assert!(named(&rest).iter().all(is_label), "{expression}");

            // A Garage in the same job also exports the metrics that lack Troupe's prefix.
            let is_shared = |name: &String| !name.starts_with("troupe_") && !is_label(name);
            if named(expression).iter().any(is_shared) {
                assert!(
                    expression.contains("and on (job, instance) troupe_shards_ok"),
                    "{expression}"
                );
            }
        }
    }
}

#[test]
fn every_alert_is_tested_beside_a_healthy_cluster() {
    let tests = file("tests/deploy/prometheus/two_clusters.yml");
    for line in file("deploy/prometheus/alerts.yml").lines() {
        if let Some(alert) = line.trim().strip_prefix("- alert: ") {
            let expected = format!(r#"alertname="{alert}",job="troupe""#);
            assert!(tests.contains(&expected), "{alert}");
        }
    }
}

#[test]
fn the_operators_guide_says_of_every_alert_what_to_do() {
    let rules = file("deploy/prometheus/alerts.yml");
    let guide = file("docs/reference/metrics.md");
    let alerts: BTreeSet<&str> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .collect();
    // Name, meaning, what to do.
    let rows = guide
        .lines()
        .filter(|line| line.starts_with("| `Troupe") && line.matches(" | ").count() == 2);
    let explained: BTreeSet<&str> = rows.filter_map(|row| row.split('`').nth(1)).collect();
    assert_eq!(alerts, explained);
}

#[test]
fn every_metric_is_described_in_the_operators_guide() {
    let metrics = Node::dev().admin().metrics();
    let guide = file("docs/reference/metrics.md");
    let names = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let missing: Vec<&str> = names
        .filter(|name| {
            !["`", "{"]
                .iter()
                .any(|end| guide.contains(&format!("`{name}{end}")))
        })
        .collect();
    assert!(
        missing.is_empty(),
        "docs/reference/metrics.md does not say what these are: {missing:?}"
    );
}

#[test]
fn requests_are_counted_under_their_calls_and_errors_under_their_status() {
    let node = Node::dev();
    let client = node.client();
    for at in 0..3 {
        client.put("pk", &at.to_string(), None, "value").expect(204);
    }
    client.get("pk", "nobody wrote this").expect(404);
    let metrics = node.admin().get("/metrics", &[]).expect(200);
    for line in [
        "api_k2v_request_counter{api_endpoint=\"InsertItem\"} 3",
        "api_k2v_request_duration_count{api_endpoint=\"InsertItem\"} 3",
        "api_k2v_error_counter{api_endpoint=\"ReadItem\",status_code=\"404\"} 1",
        "cluster_available 1",
        "cluster_partitions_quorum 1024",
        "troupe_tombstones 0",
        "# TYPE troupe_tombstones_collected_total counter",
        "troupe_values 3",
        "troupe_conflicts 0",
    ] {
        assert!(
            metrics.text().lines().any(|other| other == line),
            "{line} is missing: {metrics}"
        );
    }
}
