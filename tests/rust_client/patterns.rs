//! The programs of `docs/how-to/patterns.md` keep their promises: ten processes race through three nodes, answers to writes
//! are lost throughout, and one node is killed half way.

use crate::behaviours::bucket_at;
use crate::lossy_proxy::{Fate, LossyProxy};
use crate::program::built;
use futures_util::TryStreamExt;
use k2v_client::{BatchInsert, Bucket, Entry, to_json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, UNIX_EPOCH};
use troupe_harness::{BUCKET, Cluster, Process, rounds};

const PATTERNS: [&str; 9] =
    ["lock", "leader", "queue", "work_queue", "unique_name", "counter", "rate_limit", "session", "index"];
const RACERS: usize = 10;
/// In microseconds, like all times here.
const SECOND: u64 = 1_000_000;
/// The shortest life of a lease or a session of five seconds, whose end is rounded to a second.
const LEASE_MIN: u64 = 4 * SECOND;
/// Far longer than any lease.
const PATIENCE: Duration = Duration::from_secs(120);

#[test]
fn the_page_shows_each_program_as_it_is_run() {
    let read =
        |path: &str| std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let page = read("docs/how-to/patterns.md");
    let shown: Vec<&str> =
        page.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert_eq!(shown, PATTERNS.map(|pattern| read(&format!("client/examples/patterns/{pattern}.rs"))));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_pattern_keeps_its_promise_among_ten_racers_and_a_killed_node() {
    let rounds = rounds("PATTERN_ROUNDS", 4);
    let mut cluster = Cluster::start(3);
    let mut proxies = Vec::new();
    for member in &cluster.members {
        let every_seventh = |number| if number % 7 == 6 { Fate::LoseAnswer } else { Fate::Pass };
        proxies.push(LossyProxy::start(member.k2v_addr, every_seventh).await);
    }
    let (sender, lines) = mpsc::channel();
    let start = |racer: usize| {
        let endpoints = [0, 1, 2].map(|offset| proxies[(racer + offset) % 3].endpoint.as_str());
        start_racer(&cluster, &endpoints.join(","), &[&format!("racer{racer}"), &rounds.to_string()], &sender)
    };
    let racers: Vec<_> = (0..RACERS).map(start).collect();
    drop(sender);
    let (mut log, mut ended, mut killed_at) = (Log::default(), 0, u64::MAX);
    while let Some(line) = next_line(&lines) {
        ended += usize::from(["done", "failed"].contains(&line.event.as_str()));
        log.0.push(line);
        if ended == RACERS * PATTERNS.len() * rounds / 2 && cluster.is_running(0) {
            cluster.kill(0);
            killed_at = now();
        }
    }
    drop(racers);
    assert_eq!(ended, RACERS * PATTERNS.len() * rounds);
    let endpoint = format!("http://{}", cluster.members[1].k2v_addr);
    let bucket = bucket_at(&cluster, &endpoint);
    sweep(&cluster, &endpoint, &bucket, &mut log).await;
    log.0.sort_by_key(|line| line.time);

    check_failures(&log, killed_at);
    check_lock(&log);
    check_one_holder_at_a_time(&log, "leader");
    check_queue(&log, &bucket).await;
    check_work_queue(&log);
    check_unique_name(&log, &bucket).await;
    check_counter(&log, &bucket).await;
    check_rate_limit(&log);
    check_session(&log);
    check_index(&log, &bucket).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_pattern_is_stopped_by_what_others_have_left_behind() {
    let cluster = Cluster::start(1);
    let endpoint = format!("http://{}", cluster.members[0].k2v_addr);
    let bucket = bucket_at(&cluster, &endpoint);
    let job = |number: u32, value| BatchInsert::new("jobs", format!("{number:03}"), value);
    let mut writes: Vec<_> = (1..=100).map(|number| job(number, "no width")).collect();
    writes.extend([job(101, "640"), job(102, "640"), job(102, "800")]);
    // Users whose entries in the index are gone, and the lock of a dead holder.
    let address = to_json("lost@example.org").unwrap();
    writes.extend((0..3).map(|user| BatchInsert::new("users", format!("user/{user}"), &address)));
    writes.push(BatchInsert::new("lock", "fence", "7"));
    writes.push(BatchInsert::new("lock", "lease", r#"["dead",7]"#).expires_in(Duration::from_secs(3)));
    bucket.insert_batch(&writes).await.unwrap();
    let lease = bucket.partition("lock").get("lease").await.unwrap().expires_at();

    let (sender, lines) = mpsc::channel();
    let arguments = ["ann", "1", "work_queue", "lock", "index", "rate_limit"];
    let _racer = start_racer(&cluster, &endpoint, &arguments, &sender);
    drop(sender);
    let log = Log(std::iter::from_fn(|| next_line(&lines)).collect());

    let ran = BTreeSet::from_iter(log.subjects("work_queue", "ran"));
    assert_eq!(ran, BTreeSet::from(["000000-ann", "101", "102"]));
    assert_eq!((log.of("work_queue", "postponed").len(), entries(&bucket, "jobs").await.len()), (100, 100));
    let held = log.of("lock", "holds")[0];
    assert!(
        held.details[1] == "8"
            && lease.is_none_or(|end| end <= UNIX_EPOCH + Duration::from_micros(held.time + SECOND)),
        "{held:?}"
    );
    assert_eq!(log.of("index", "set").len(), 1);
    assert!(entries(&bucket, "requests/ann").await[0].item.expires_at().is_some(), "counts expire");
}

/// A line that a racer printed.
#[derive(Debug)]
struct Line {
    time: u64,
    racer: String,
    round: u64,
    pattern: String,
    event: String,
    details: Vec<String>,
}

#[derive(Default)]
struct Log(Vec<Line>);

impl Log {
    fn of(&self, pattern: &str, event: &str) -> Vec<&Line> {
        self.0.iter().filter(|line| line.pattern == pattern && line.event == event).collect()
    }

    /// The first detail of each such event.
    fn subjects(&self, pattern: &str, event: &str) -> Vec<&str> {
        self.of(pattern, event).iter().map(|line| line.details[0].as_str()).collect()
    }

    fn unknown_outcomes(&self, pattern: &str) -> usize {
        self.subjects(pattern, "failed").iter().filter(|class| **class == "OutcomeUnknown").count()
    }

    /// An event of the same racer, pattern and round as `line`.
    fn beside(&self, line: &Line, event: &str) -> Option<&Line> {
        let mut events = self.of(&line.pattern, event).into_iter();
        events.find(|other| other.racer == line.racer && other.round == line.round)
    }
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_micros().try_into().unwrap()
}

fn start_racer(
    cluster: &Cluster,
    endpoints: &str,
    arguments: &[&str],
    lines: &mpsc::Sender<String>,
) -> Process {
    let mut command =
        Command::new(built("examples/patterns", &["examples/patterns"], &["--example", "patterns"]));
    command.args(arguments).env_clear().env("K2V_ENDPOINT", endpoints).env("K2V_BUCKET", BUCKET);
    command.env("AWS_ACCESS_KEY_ID", &cluster.credentials.key_id);
    command.env("AWS_SECRET_ACCESS_KEY", &cluster.credentials.secret);
    let mut racer = Process::spawn(command.stdout(Stdio::piped()));
    let (output, lines) = (BufReader::new(racer.child.stdout.take().unwrap()), lines.clone());
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| lines.send(line)));
    racer
}

/// `None` once all racers have ended.
fn next_line(lines: &mpsc::Receiver<String>) -> Option<Line> {
    let text = lines.recv_timeout(PATIENCE);
    assert_ne!(text, Err(mpsc::RecvTimeoutError::Timeout), "the racers make no progress");
    let text = text.ok()?;
    let mut words = text.split(' ').map(str::to_owned);
    let [time, racer, round, pattern, event] = std::array::from_fn(|_| words.next().unwrap());
    let (time, round) = (time.parse().unwrap(), round.parse().unwrap());
    Some(Line { time, racer, round, pattern, event, details: words.collect() })
}

async fn entries(bucket: &Bucket, pk: &str) -> Vec<Entry> {
    bucket.items(pk).try_collect().await.unwrap()
}

/// Waits until the claims and sessions that were left behind have expired, then lets one worker finish the jobs.
async fn sweep(cluster: &Cluster, endpoint: &str, bucket: &Bucket, log: &mut Log) {
    for pk in ["claims", "sessions"] {
        let mut watch = bucket.watch(pk);
        while !entries(bucket, pk).await.is_empty() {
            tokio::time::timeout(PATIENCE, watch.try_next()).await.expect("values expire").unwrap();
        }
    }
    let (sender, lines) = mpsc::channel();
    let _sweeper = start_racer(cluster, endpoint, &["sweeper", "1", "work_queue"], &sender);
    drop(sender);
    log.0.extend(std::iter::from_fn(|| next_line(&lines)));
}

/// The other checks mean something only if rounds succeeded, also with a node down.
fn check_failures(log: &Log, killed_at: u64) {
    for pattern in PATTERNS {
        let failed = log.of(pattern, "failed");
        assert!(log.of(pattern, "done").iter().any(|line| line.time > killed_at), "{pattern}: {failed:?}");
        for line in failed {
            assert!(["OutcomeUnknown", "Unavailable"].contains(&line.details[0].as_str()), "{line:?}");
        }
    }
    assert!(PATTERNS.iter().any(|pattern| log.unknown_outcomes(pattern) > 0), "answers were lost");
}

/// No racer reports that it holds the lease while that of another has neither ended nor been released.
fn check_one_holder_at_a_time(log: &Log, pattern: &str) {
    let mut holders: BTreeMap<&str, u64> = BTreeMap::new();
    for line in log.0.iter().filter(|line| line.pattern == pattern) {
        holders
            .retain(|racer, until| *until > line.time && (*racer != line.racer || line.event != "releases"));
        if line.event == "holds" {
            let until = line.details[0].parse().unwrap();
            // A racer that was too slow knows that its lease has ended.
            let is_alone = until <= line.time || holders.keys().all(|racer| *racer == line.racer);
            assert!(is_alone, "{line:?} beside {holders:?}");
            holders.insert(&line.racer, until);
        }
    }
    assert!(!log.of(pattern, "holds").is_empty(), "{pattern}");
}

fn check_lock(log: &Log) {
    check_one_holder_at_a_time(log, "lock");
    let holds = log.of("lock", "holds");
    let fence = |line: &&Line| line.details[1].parse::<u64>().unwrap();
    assert_eq!(holds.iter().map(fence).collect::<BTreeSet<_>>().len(), holds.len(), "{holds:?}");
    let in_time = holds.iter().filter(|line| line.time < line.details[0].parse().unwrap());
    assert!(in_time.map(fence).is_sorted(), "fencing numbers grow: {holds:?}");
}

async fn check_queue(log: &Log, bucket: &Bucket) {
    let left = entries(bucket, "queue").await;
    let mut found = log.subjects("queue", "ran");
    found.extend(left.iter().map(|entry| entry.sort_key.as_str()));
    assert_eq!(found.iter().collect::<BTreeSet<_>>().len(), found.len(), "a job is there twice: {found:?}");
    // A round that queued its job and failed, failed in `take`.
    let queued = log.of("queue", "queued");
    let failed = queued.iter().filter_map(|line| log.beside(line, "failed"));
    let unknown_takes = failed.filter(|line| line.details[0] == "OutcomeUnknown").count();
    let lost: Vec<_> = queued.iter().filter(|line| !found.contains(&line.details[0].as_str())).collect();
    assert!(
        lost.len() <= unknown_takes,
        "{unknown_takes} takes had an unknown outcome, but {lost:?} are lost"
    );
}

fn check_work_queue(log: &Log) {
    let runs = log.of("work_queue", "ran");
    for queued in log.of("work_queue", "queued") {
        let of_job: Vec<_> = runs.iter().filter(|line| line.details == queued.details).collect();
        assert!(!of_job.is_empty(), "{queued:?} never ran");
        // Each run needs a claim of its own, and the first claim came after the start of the first run's round.
        let began = of_job.iter().map(|line| log.beside(line, "queued").unwrap().time).min().unwrap();
        for (earlier_claims, run) in (0..).zip(&of_job) {
            assert!(run.time >= began + earlier_claims * LEASE_MIN, "ran again within a lease: {of_job:?}");
        }
    }
}

async fn check_unique_name(log: &Log, bucket: &Bucket) {
    for line in log.of("unique_name", "owner") {
        let stored = bucket.partition("names").get(format!("name-{}", line.round)).await.unwrap();
        assert_eq!(stored.json::<String>().unwrap().as_ref(), Some(&line.details[0]), "{line:?}");
    }
}

async fn check_counter(log: &Log, bucket: &Bucket) {
    let drawn = log.subjects("counter", "drew");
    assert_eq!(drawn.iter().collect::<BTreeSet<_>>().len(), drawn.len(), "drawn twice: {drawn:?}");
    let stored: usize = bucket.partition("counters").get("invoices").await.unwrap().json().unwrap().unwrap();
    let possible = drawn.len()..=drawn.len() + log.unknown_outcomes("counter");
    assert!(possible.contains(&stored), "{stored} is not in {possible:?}");
}

fn check_rate_limit(log: &Log) {
    let allowed = log.subjects("rate_limit", "allowed");
    for minute in &allowed {
        assert!(allowed.iter().filter(|other| *other == minute).count() <= 5, "{allowed:?}");
    }
    // Only lost answers use up the limit without an allowed request.
    for minute in log.subjects("rate_limit", "refused") {
        let used =
            allowed.iter().filter(|other| **other == minute).count() + log.unknown_outcomes("rate_limit");
        assert!(used >= 5, "refused in minute {minute} after {allowed:?}");
    }
}

/// That sessions end by themselves is checked by [`sweep`].
fn check_session(log: &Log) {
    for line in log.of("session", "found") {
        assert!(log.beside(line, "closed").is_none(), "a closed session came back: {line:?}");
    }
    for line in log.of("session", "missed") {
        let may_have_expired = line.time >= log.beside(line, "opens").unwrap().time + LEASE_MIN;
        assert!(may_have_expired || log.beside(line, "closed").is_some(), "a live session is gone: {line:?}");
    }
}

async fn check_index(log: &Log, bucket: &Bucket) {
    let (mut records, mut index) = (BTreeSet::new(), BTreeSet::new());
    for Entry { sort_key, item } in entries(bucket, "users").await {
        let value: String = item.json().unwrap().unwrap();
        match sort_key.split_once('/').unwrap() {
            ("user", user) => records.insert((user.to_owned(), value)),
            (_, email) => index.insert((value, email.to_owned())),
        };
    }
    assert!(!records.is_empty() && !log.of("index", "set").is_empty());
    assert_eq!(records, index);
}
