//! Performs one run: starts a cluster and clients, injects faults chosen from a seed, waits for
//! convergence, and runs the checks.

use crate::caller::Violations;
use crate::checker;
use crate::clients::Clients;
use crate::cluster::{Plan, REPLICAS, TestCluster};
use crate::faults::{
    ALL, Fault, Kind, named, needs_block_device, needs_fake_clocks, needs_volatile_disks,
};
use crate::hostile_user::HostileUser;
use crate::report::Report;
use crate::resource_trend::ResourceTrend;
use crate::resources::Resources;
use crate::service::Service;
use crate::standing::StandingCondition;
use crate::{number, set};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use troupe_harness::faketime;

/// The options of a run.
pub(crate) struct Options {
    pub(crate) seconds: u64,
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// Names of faults; all of them if there are none.
    pub(crate) faults: Vec<String>,
    /// More lines for the nodes' configuration.
    pub(crate) extra: String,
    pub(crate) standing: StandingCondition,
    pub(crate) pace: Pace,
}

/// How much happens.
pub(crate) struct Pace {
    /// How long a client rests between two calls.
    pub(crate) client_rest: Duration,
    /// Between the end of a fault and the next one.
    pub(crate) calm_ms: Range<u64>,
    /// How many faults strike together. One of these numbers is drawn each time.
    pub(crate) at_once: &'static [usize],
    /// Faults strike other nodes than the first one.
    pub(crate) spares_first: bool,
    /// Whether the nodes' resource use is sampled throughout.
    pub(crate) is_watched: bool,
}

impl Pace {
    /// As much as two cores carry: the nodes, the network and the clients.
    pub(crate) fn fast() -> Pace {
        let client_rest = Duration::from_millis(number("REST_MS", 4));
        Pace {
            client_rest,
            calm_ms: 300..1500,
            at_once: &[1, 1, 2, 3],
            spares_first: false,
            is_watched: false,
        }
    }
}

impl Options {
    /// What the environment asks for.
    pub(crate) fn given(seconds: u64, pace: Pace) -> Options {
        Options {
            seconds: number("SECONDS", seconds),
            seed: number("SEED", rand::random::<u32>().into()),
            nodes: usize::try_from(number("NODES", 3).clamp(3, 5)).expect("a small number"),
            faults: set("FAULTS").map_or_else(Vec::new, |names| {
                names.split(',').map(str::to_owned).collect()
            }),
            extra: set("CONFIG").unwrap_or_default(),
            standing: StandingCondition::given(),
            pace,
        }
    }
}

struct Run {
    cluster: TestCluster,
    rng: StdRng,
    chosen: Vec<&'static Fault>,
    /// What strikes next: each fault once, then each again in another order.
    coming: VecDeque<&'static Fault>,
    resource_trend: Option<ResourceTrend>,
    at_once: &'static [usize],
    spares_first: bool,
    report: Report,
}

/// Plays a run, prints what came of it, and fails if a promise was broken.
pub(crate) fn run_and_judge(options: &Options) {
    println!("TROUPE_TORTURE_SEED={} draws the same faults", options.seed);
    let report = run(options);
    report.print();
    if let Some(path) = set("REPORT") {
        report.append_to(&path).expect("the report can be written");
    }
    assert!(
        report.violations.is_empty(),
        "{} promises were broken",
        report.violations.len()
    );
}

/// Starts a cluster and `work` on it, and injects faults until the work has ended.
pub(crate) fn disturb<T>(
    options: &Options,
    work: impl FnOnce(&TestCluster) -> JoinHandle<T>,
) -> (TestCluster, T) {
    let mut report = Report::default();
    let chosen = choose(options, &mut report.not_done);
    assert!(
        !chosen.is_empty(),
        "no fault can be injected: {:?}",
        report.not_done
    );
    let mut run = Run::start(options, chosen, report);
    let work = work(&run.cluster);
    run.rest(500..1500);
    while !work.is_finished() {
        run.strike();
        run.rest(options.pace.calm_ms.clone());
    }
    run.report
        .not_done
        .iter()
        .for_each(|why| println!("not done: {why}"));
    println!(
        "{} faults struck",
        run.report
            .struck
            .values()
            .map(|struck| struck.times)
            .sum::<u64>()
    );
    let result = work.join().inspect_err(|_| keep_logs(&run.cluster));
    (run.cluster, result.expect("the work does not panic"))
}

fn run(options: &Options) -> Report {
    let mut report = Report {
        faults: if options.faults.is_empty() {
            "mixed".to_owned()
        } else {
            options.faults.join("+")
        },
        condition: options.standing.name(),
        seed: options.seed,
        nodes: options.nodes,
        seconds: options.seconds,
        ..Report::default()
    };
    let chosen = choose(options, &mut report.not_done);
    if chosen.is_empty() {
        return report;
    }
    let mut run = Run::start(options, chosen, report);
    let service = Arc::clone(&run.cluster.service);
    let violations = run.cluster.violations.clone();
    let quiescent = Resources::of(&run.cluster);
    let clients = Clients::start(
        &run.cluster,
        &service,
        &violations,
        options.seed,
        options.pace.client_rest,
    );
    let hostile = HostileUser::start(&run.cluster, options.seed, options.pace.client_rest);
    let end = Instant::now() + Duration::from_secs(options.seconds);
    run.rest(500..1500);
    while Instant::now() < end || run.owes(options) {
        let begun = run.strike();
        run.rest(options.pace.calm_ms.clone());
        run.note_gap(&begun);
    }
    run.cluster.say("nothing is done any more");
    let books = clients.finish();
    service.expect(false, Instant::now());
    let Run {
        mut cluster,
        mut report,
        resource_trend,
        ..
    } = run;
    report.hostile_calls = hostile.finish();
    report.gap = service.longest();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    report.load = load.split(' ').next().unwrap_or_default().to_owned();
    report.operations = books.count.operations;
    report.acknowledged = books.count.acknowledged;
    report.unknown = books.count.unknown;
    report.equal_after = checker::check(&mut cluster, books, &quiescent);
    if let Some(resource_trend) = resource_trend {
        resource_trend
            .decision()
            .into_iter()
            .for_each(|grown| violations.add(grown));
        report.held = resource_trend.looks;
    }
    report.violations = violations.all();
    if !report.violations.is_empty() {
        keep_logs(&cluster);
    }
    report
}

/// The faults that are asked for, but for those that this machine, or a run with the others, cannot
/// have.
fn choose(options: &Options, not_done: &mut Vec<String>) -> Vec<&'static Fault> {
    let names = || {
        ALL.iter()
            .map(|fault| fault.name)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let find = |name: &String| {
        named(name).unwrap_or_else(|| panic!("there is no fault `{name}`: {}", names()))
    };
    let mut chosen: Vec<&'static Fault> = options.faults.iter().map(find).collect();
    if chosen.is_empty() {
        chosen = ALL.iter().filter(|fault| !fault.is_on_request).collect();
    }
    let is_chosen = |chosen: &[&Fault], name: &str| chosen.iter().any(|fault| fault.name == name);
    if faketime().is_none() {
        let why = "libfaketime is not installed (Debian's package libfaketime)";
        let impossible = chosen.extract_if(.., |fault| needs_fake_clocks(fault.name));
        not_done.extend(impossible.map(|fault| format!("{}: {why}", fault.name)));
    }
    if let Some(why) = crate::volatile::obstacle() {
        let impossible = chosen.extract_if(.., |fault| needs_volatile_disks(fault.name));
        not_done.extend(impossible.map(|fault| format!("{}: {why}", fault.name)));
    }
    // A run has one kind of disk.
    if options.standing.flush_time().is_some() {
        chosen.retain(|fault| fault.name != "full-disk");
    }
    if is_chosen(&chosen, "full-disk") && chosen.iter().any(|fault| needs_block_device(fault.name))
    {
        match options.seed.is_multiple_of(2) {
            true => chosen.retain(|fault| fault.name != "full-disk"),
            false => chosen.retain(|fault| !needs_block_device(fault.name)),
        }
    }
    chosen
}

impl Run {
    /// Starts a cluster on which the `chosen` faults can be injected.
    fn start(options: &Options, chosen: Vec<&'static Fault>, report: Report) -> Run {
        let is_chosen = |name: &str| chosen.iter().any(|fault| fault.name == name);
        let plan = Plan {
            nodes: options.nodes,
            seed: options.seed,
            has_small_disks: is_chosen("full-disk"),
            has_volatile_disks: chosen.iter().any(|fault| needs_volatile_disks(fault.name))
                || options.standing.flush_time().is_some(),
            fakes_clocks: chosen.iter().any(|fault| needs_fake_clocks(fault.name))
                || options.standing == StandingCondition::WrongClock,
            standing: options.standing,
            extra: options.extra.clone(),
        };
        Run {
            cluster: TestCluster::start(&plan, Arc::new(Service::new()), &Violations::default()),
            rng: StdRng::seed_from_u64(options.seed),
            chosen,
            coming: VecDeque::new(),
            resource_trend: options.pace.is_watched.then(ResourceTrend::new),
            at_once: options.pace.at_once,
            spares_first: options.pace.spares_first,
            report,
        }
    }

    /// Whether a fault that was asked for by name has not struck yet.
    fn owes(&self, options: &Options) -> bool {
        !options.faults.is_empty()
            && self
                .chosen
                .iter()
                .any(|fault| !self.report.struck.contains_key(fault.name))
    }

    /// What strikes now: often one fault, at times two or three that go together.
    fn draw(&mut self) -> Vec<&'static Fault> {
        let wanted = self.at_once[self.rng.random_range(0..self.at_once.len())];
        let mut drawn: Vec<&'static Fault> = Vec::new();
        while drawn.len() < wanted {
            if self.coming.is_empty() {
                self.chosen.shuffle(&mut self.rng);
                self.coming.extend(&self.chosen);
            }
            let fits = |fault: &&Fault| drawn.iter().all(|other| may_go_together(fault, other));
            let Some(fault) = self
                .coming
                .iter()
                .position(fits)
                .and_then(|at| self.coming.remove(at))
            else {
                break;
            };
            drawn.push(fault);
        }
        // An operator's change is begun and waited for while nothing else is wrong.
        drawn.sort_by_key(|fault| fault.kind != Kind::Operator);
        drawn
    }

    /// Injects one fault, or several at once, and ends them.
    fn strike(&mut self) -> Vec<&'static Fault> {
        let faults = self.draw();
        let replicas = self.cluster.replicas();
        let targets = if self.spares_first {
            &replicas[1..]
        } else {
            &replicas[..]
        };
        let first = self.rng.random_range(0..targets.len());
        let mut begun = Vec::new();
        for (number, &fault) in faults.iter().enumerate() {
            let at = targets[(first + number) % targets.len()];
            self.cluster.say(&format!("{} of node {at}", fault.name));
            self.report.struck.entry(fault.name).or_default().times += 1;
            let result = (fault.begin)(&mut self.cluster, at, &mut self.rng);
            self.note(fault, result);
            begun.push((fault, at));
        }
        self.rest(500..4000);
        while let Some((fault, at)) = begun.pop() {
            self.cluster
                .say(&format!("the end of {} of node {at}", fault.name));
            let result = (fault.end)(&mut self.cluster, at, &mut self.rng);
            self.note(fault, result);
        }
        // Two replicas that lose data at the same time may lose acknowledged writes.
        if faults.iter().any(|fault| fault.kind == Kind::Data)
            && let Err(error) = self.cluster.wait_until_whole()
        {
            self.cluster.violations.add(error);
        }
        faults
    }

    fn note(&mut self, fault: &Fault, result: Result<(), String>) {
        if let Err(error) = result {
            self.cluster.say(&format!("{}: {error}", fault.name));
            let why = format!("{}: {error}", fault.name);
            if !self.report.not_done.contains(&why) {
                self.report.not_done.push(why);
            }
        }
    }

    /// The longest time without service since these faults began.
    fn note_gap(&mut self, faults: &[&'static Fault]) {
        let gap = self.cluster.service.take_lately(Instant::now());
        for fault in faults {
            let struck = self.report.struck.entry(fault.name).or_default();
            struck.gap = struck.gap.max(gap);
        }
    }

    /// Lets the clients work for a random time, so that a fault may come at any moment.
    fn rest(&mut self, milliseconds: Range<u64>) {
        let end = Instant::now() + Duration::from_millis(self.rng.random_range(milliseconds));
        while Instant::now() < end {
            self.cluster.look_after_processes();
            if let Some(resource_trend) = &mut self.resource_trend {
                resource_trend.look(&self.cluster);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Whether the cluster must still keep its promises under both faults at once, and both faults can
/// end.
fn may_go_together(one: &Fault, other: &Fault) -> bool {
    let is_alone = |fault: &Fault| {
        matches!(
            fault.name,
            "restart" | "restart-all" | "power-cut-all" | "revoke" | "no-clock" | "suspend"
        )
    };
    one.kind != other.kind && !is_alone(one) && !is_alone(other)
}

/// Keeps the evidence of a broken promise after the cluster is gone.
pub(crate) fn keep_logs(cluster: &TestCluster) {
    let folder = std::path::Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join(format!("torture-{}", std::process::id()));
    for at in 0..cluster.members.len() {
        let kept = std::fs::create_dir_all(&folder)
            .and_then(|()| std::fs::write(folder.join(format!("node-{at}.log")), cluster.log(at)));
        if kept.is_err() {
            return;
        }
    }
    println!("the nodes' logs are in {}", folder.display());
}

const _: () = assert!(REPLICAS == 3, "`look` in arena.rs counts triples");
