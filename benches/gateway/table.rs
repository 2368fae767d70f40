//! The throughput table: measures the servers in several rounds, and prints a row for each
//! workload.
//!
//! Each figure is the median over the rounds. Each ratio is the median of the ratios within each
//! round, so that a drift in the machine's speed affects both sides of the ratio equally.

use crate::Options;
use crate::contestant::{Contestant, Run};
use crate::load::median;
use crate::server::CpuTime;
use crate::workload::Workload;
use clap::ValueEnum;

/// The indexes of the first two contestants. The competing servers follow them.
const TROUPE: usize = 0;
const BARE: usize = 1;
const COMPETITORS: usize = 2;

/// The runs of one workload on one contestant, one for each round.
struct Series {
    workload: Workload,
    contestant: usize,
    runs: Vec<Run>,
}

/// Measures the workloads and prints the table. `contestants` are the measured build, the bare
/// server, and any number of competing servers, in that order.
pub(crate) fn print(options: &Options, contestants: &[Contestant<'_>]) {
    let groups = groups(options);
    if groups.is_empty() {
        return;
    }
    print_head(&contestants[COMPETITORS..]);
    let mut threads = String::new();
    for group in groups {
        let all = measure(&group, options, contestants);
        for own in all.iter().filter(|series| series.contestant == TROUPE) {
            println!("| {} |", cells(own, &all, contestants.len()).join(" | "));
            let mut time = CpuTime::default();
            own.runs.iter().for_each(|run| time.add(&run.cpu));
            threads += &format!("| {} | {} |\n", own.workload.name(), time.shares());
        }
    }
    println!("\nRates and µs of CPU time count calls, but items for `batch` and `scatter`.\n");
    if options.shows_threads {
        println!("| workload | Troupe's CPU time by thread |\n|---|---|\n{threads}");
    }
}

/// The chosen workloads. Those of a group share their rounds: conditional writes are compared with
/// `insert`.
fn groups(options: &Options) -> Vec<Vec<Workload>> {
    let all = Workload::value_variants().iter().copied();
    let is_chosen = |workload: &Workload| options.includes(&workload.name());
    let conditional: Vec<_> = all
        .clone()
        .filter(|one| one.is_conditional() && is_chosen(one))
        .collect();
    let group = |workload| match workload {
        Workload::Insert if !conditional.is_empty() => {
            Some([&[workload], &conditional[..]].concat())
        }
        _ => (is_chosen(&workload) && !workload.is_conditional()).then(|| vec![workload]),
    };
    all.filter_map(group).collect()
}

fn measure(group: &[Workload], options: &Options, contestants: &[Contestant<'_>]) -> Vec<Series> {
    let mut all = Vec::new();
    for &workload in group {
        for (at, contestant) in contestants
            .iter()
            .enumerate()
            .filter(|(_, one)| one.runs(workload))
        {
            contestant.prepare(workload, options);
            all.push(Series {
                workload,
                contestant: at,
                runs: Vec::new(),
            });
        }
    }
    let turns = all.len();
    let rounds = options.rounds.get();
    for round in 0..rounds {
        // Each round begins with another series.
        for turn in 0..turns {
            let series = &mut all[(turn + round * (turns / rounds).max(1)) % turns];
            let run =
                contestants[series.contestant].measure(series.workload, &series.runs, options);
            series.runs.push(run);
        }
    }
    all.sort_by_key(|series| series.workload as u8);
    all
}

fn print_head(competitors: &[Contestant<'_>]) {
    let mut head =
        "| workload | Troupe /s | bare requests/s | share of bare | p50 ms | p99 ms | p99 ÷ p50 \
                    | p99.9 ms | µs |"
            .to_owned();
    for Contestant { name, .. } in competitors {
        head += &format!(" {name} /s | Troupe ÷ {name} | its p50 / p99 ms | its µs |");
    }
    println!("{head}\n|{}", "---|".repeat(head.matches('|').count() - 1));
}

fn cells(own: &Series, all: &[Series], contestants: usize) -> Vec<String> {
    let find = |workload, at| {
        all.iter()
            .find(|one| one.workload == workload && one.contestant == at)
    };
    let workload = own.workload;
    let plain = if workload.is_conditional() {
        Workload::Insert
    } else {
        workload
    };
    let bare = find(plain, BARE).expect("the bare server runs every workload without conditions");
    let mut share = match workload.items_per_request() {
        1 => format!("{:.0} %", 100.0 * own.ratio_to(bare)),
        items => format!(
            "{:.2} items a bare request",
            items as f64 * own.ratio_to(bare)
        ),
    };
    if workload.is_conditional() {
        let insert = find(plain, TROUPE).expect("`insert` runs with the conditional writes");
        share += &format!(" ({:.0} % of insert)", 100.0 * own.ratio_to(insert));
    }
    let mut cells = vec![
        workload.name(),
        own.rate(),
        format!("{:.0}", bare.median(|run| run.load.per_second)),
        share,
        format!("{:.2}", own.median(|run| run.load.p50_ms)),
        format!("{:.2}", own.median(|run| run.load.p99_ms)),
        format!("{:.1}", own.median(|run| run.load.p99_ms / run.load.p50_ms)),
        format!("{:.2}", own.median(|run| run.load.p999_ms)),
        own.cpu_micros(),
    ];
    for at in COMPETITORS..contestants {
        cells.extend(
            find(workload, at).map_or_else(Default::default, |competitor| {
                let p50 = competitor.median(|run| run.load.p50_ms);
                let p99 = competitor.median(|run| run.load.p99_ms);
                let ratio = format!("{:.2}", own.ratio_to(competitor));
                [
                    competitor.rate(),
                    ratio,
                    format!("{p50:.2} / {p99:.2}"),
                    competitor.cpu_micros(),
                ]
            }),
        );
    }
    cells
}

impl Series {
    fn median(&self, figure: impl Fn(&Run) -> f64) -> f64 {
        median(self.runs.iter().map(figure))
    }

    fn ratio_to(&self, other: &Series) -> f64 {
        let rounds = self.runs.iter().zip(&other.runs);
        median(rounds.map(|(own, other)| own.load.per_second / other.load.per_second))
    }

    fn rate(&self) -> String {
        format!(
            "{:.0}",
            self.median(|run| run.load.per_second) * self.workload.items_per_request() as f64
        )
    }

    /// Empty for a server that the benchmark did not start.
    fn cpu_micros(&self) -> String {
        let items = self.workload.items_per_request();
        let micros =
            self.median(|run| 1e6 * run.cpu.seconds() / (run.load.requests * items) as f64);
        if micros > 0.0 {
            format!("{micros:.1}")
        } else {
            String::new()
        }
    }
}
