//! Builds the summary table of the mode `table` (see `tests/torture/README.md`) from the lines
//! that runs have appended to a report file.

use serde_json::Value;
use std::collections::BTreeMap;

/// What came of all runs in which a fault was.
#[derive(Default)]
struct Row {
    runs: u64,
    seconds: u64,
    times: u64,
    operations: u64,
    acknowledged: u64,
    unknown: u64,
    broken: u64,
    gap_ms: u64,
    equal_after_ms: u64,
    never_equal: u64,
}

impl Row {
    fn add(&mut self, run: &Value, times: u64, gap_ms: u64) {
        let number = |name: &str| run[name].as_u64().unwrap_or(0);
        self.runs += 1;
        self.seconds += number("seconds");
        self.times += times;
        self.operations += number("operations");
        self.acknowledged += number("acknowledged");
        self.unknown += number("unknown");
        self.broken += u64::from(
            run["violations"]
                .as_array()
                .is_some_and(|found| !found.is_empty()),
        );
        self.gap_ms = self.gap_ms.max(gap_ms);
        self.never_equal += u64::from(run["equal_after_ms"].is_null());
        self.equal_after_ms = self.equal_after_ms.max(number("equal_after_ms"));
    }

    fn line(&self, name: &str) -> String {
        let seconds = |ms: u64| ms as f64 / 1000.0;
        let equal_after = match self.never_equal {
            0 => format!("{:.1} s", seconds(self.equal_after_ms)),
            runs => format!("never in {runs}"),
        };
        format!(
            "| {name} | {} | {} | {} | {} | {} | {} | {:.1} s | {equal_after} |",
            self.runs,
            self.times,
            self.operations,
            self.acknowledged,
            self.unknown,
            self.broken,
            seconds(self.gap_ms),
        )
    }
}

/// The table of a report.
pub(crate) fn of(path: &str) -> String {
    let text = std::fs::read_to_string(path).expect("the report can be read");
    rows(
        text.lines()
            .map(|line| serde_json::from_str(line).expect("a line of JSON for each run")),
    )
}

fn rows(runs: impl Iterator<Item = Value>) -> String {
    let mut all = Row::default();
    let mut faults: BTreeMap<String, Row> = BTreeMap::new();
    for run in runs {
        let struck = run["struck"].as_object().cloned().unwrap_or_default();
        let number = |value: &Value, name: &str| value[name].as_u64().unwrap_or(0);
        all.add(
            &run,
            struck.values().map(|fault| number(fault, "times")).sum(),
            number(&run, "gap_ms"),
        );
        for (name, fault) in &struck {
            let row = faults.entry(name.clone()).or_default();
            row.add(&run, number(fault, "times"), number(fault, "gap_ms"));
        }
    }
    let mut lines = vec![
        "| fault | runs | times | operations | acknowledged | unknown | runs with a broken promise | longest gap | equal after at most |"
            .to_owned(),
        "|---|---|---|---|---|---|---|---|---|".to_owned(),
    ];
    lines.extend(
        faults
            .iter()
            .map(|(name, row)| row.line(&format!("`{name}`"))),
    );
    lines.push(all.line(&format!("all, {} s", all.seconds)));
    lines.join("\n")
}

#[test]
fn a_run_counts_for_each_of_its_faults_and_once_for_all() {
    let run = |violations: &[&str]| {
        serde_json::json!({
            "seconds": 60, "operations": 100, "acknowledged": 40, "unknown": 2, "gap_ms": 1500, "equal_after_ms": 900,
            "violations": violations,
            "struck": { "kill": { "times": 3, "gap_ms": 1500 }, "delay": { "times": 2, "gap_ms": 100 } },
        })
    };
    let table = rows([run(&[]), run(&["a value is lost"])].into_iter());
    let lines: Vec<&str> = table.lines().skip(2).collect();
    assert_eq!(
        lines,
        [
            "| `delay` | 2 | 4 | 200 | 80 | 4 | 1 | 0.1 s | 0.9 s |",
            "| `kill` | 2 | 6 | 200 | 80 | 4 | 1 | 1.5 s | 0.9 s |",
            "| all, 120 s | 2 | 10 | 200 | 80 | 4 | 1 | 1.5 s | 0.9 s |",
        ]
    );
}
