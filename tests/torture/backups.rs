//! A cluster ships a continuous backup under faults. Restores to ten random times must agree with
//! the recorded history.

use crate::caller::{Caller, bucket, entry};
use crate::cluster::TestCluster;
use crate::driver::{self, Options, Pace};
use crate::faults::ALL;
use crate::history::Outcome;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use troupe_harness::{BUCKET, Client, Home, Request};

const WRITERS: u64 = 4;
const RESTORES: usize = 10;

/// A batch has one item in each.
const PARTITIONS: [&str; 3] = ["a", "b", "c"];

/// Transactions move money between these accounts of one partition, so its total is zero.
const BANK: &str = "bank";
const ACCOUNTS: u32 = 20;

/// After these a backup may be dated by clocks that are ahead, which the history could not be
/// compared with.
const LEFT_OUT: [&str; 2] = ["clock", "suspend"];

#[derive(Debug)]
struct Call {
    began: Timestamp,
    ended: Timestamp,
    result: Outcome,
}

#[derive(Debug)]
struct Batch {
    inserted: Call,
    deleted: Option<Call>,
}

pub(crate) fn run() {
    let home = Home::new();
    let mut options = Options::given(
        60,
        Pace {
            calm_ms: 2000..5000,
            ..Pace::fast()
        },
    );
    let repository = home.path().join("backups").display().to_string();
    if options.faults.is_empty() {
        let faults = ALL
            .iter()
            .filter(|fault| !fault.is_on_request && !LEFT_OUT.contains(&fault.name));
        options.faults = faults.map(|fault| fault.name.to_owned()).collect();
    }
    options.extra += &format!("\nbackup = {{ repository = '{repository}', interval = '1s' }}");
    println!("TROUPE_TORTURE_SEED={} draws the same faults", options.seed);
    let mut first = Timestamp::MIN;
    let (mut cluster, history) = driver::disturb(&options, |cluster| {
        let plan = || {
            cluster.command(
                0,
                &[
                    "backup",
                    "restore",
                    &repository,
                    "--bucket",
                    BUCKET,
                    "--dry-run",
                ],
            )
        };
        troupe_harness::wait_until("the bucket is backed up", plan);
        first = Timestamp::now();
        let end = Instant::now() + Duration::from_secs(options.seconds);
        let start = |writer| {
            let caller = Caller::new(
                cluster.addrs(),
                &cluster.credentials,
                &cluster.violations,
                options.seed + writer,
            );
            std::thread::spawn(move || write(caller, writer, end))
        };
        let writers: Vec<_> = (0..WRITERS).map(start).collect();
        std::thread::spawn(|| {
            writers
                .into_iter()
                .flat_map(|writer| writer.join().expect("no panic"))
                .collect()
        })
    });
    cluster
        .wait_until_whole()
        .unwrap_or_else(|error| cluster.violations.add(error));
    let caller = RefCell::new(Caller::new(
        cluster.addrs(),
        &cluster.credentials,
        &cluster.violations,
        options.seed,
    ));
    let recovered = cluster.wait_until("the backups go on", |cluster| {
        // An idle cluster writes few manifests.
        transfer(&mut caller.borrow_mut());
        cluster
            .command(0, &["backup", "verify", &repository, "--max-age", "3s"])
            .map(drop)
    });
    cluster.violations.check("the repository", recovered);
    let mut rng = StdRng::seed_from_u64(options.seed);
    let span = Duration::from_secs(options.seconds);
    let mut times = BTreeSet::new();
    for at in (0..RESTORES)
        .map(|_| first + span.mul_f64(rng.random()))
        .chain([Timestamp::now()])
    {
        let checked = check(&cluster, &repository, at, &history);
        cluster.violations.check(
            &format!("the restore to {at}"),
            checked.map(|time| _ = times.insert(time)),
        );
    }
    if times.len() < 3 {
        cluster.violations.add(format!(
            "hardly any backup was taken under the faults: {times:?}"
        ));
    }
    if !cluster.violations.all().is_empty() {
        driver::keep_logs(&cluster);
    }
    assert_eq!(cluster.violations.all(), Vec::<String>::new());
}

/// Inserts batches, and deletes a third of them later.
fn write(mut caller: Caller, writer: u64, end: Instant) -> Vec<(String, Batch)> {
    let call = |caller: &mut Caller, request: Request, body: [Value; 3]| {
        let began = Timestamp::now();
        let node = caller.pick();
        let answer = caller.call(node, request.with_body(json!(body).to_string()));
        // A damaged page may fail any call, and a refused batch may be stored in part.
        let is_done = answer.is_some_and(|answer| answer.status < 300);
        Call {
            began,
            ended: Timestamp::now(),
            result: if is_done {
                Outcome::Done
            } else {
                Outcome::Unknown
            },
        }
    };
    let mut batches: Vec<(String, Batch)> = Vec::new();
    while Instant::now() < end {
        let key = format!("{writer}-{}", batches.len());
        let inserted = call(
            &mut caller,
            bucket("POST", &[]),
            PARTITIONS.map(|pk| entry(pk, &key, &key)),
        );
        batches.push((
            key,
            Batch {
                inserted,
                deleted: None,
            },
        ));
        let old = caller.rng.random_range(0..2 * batches.len());
        if let Some((key, batch)) = batches
            .get_mut(old)
            .filter(|(_, old)| old.inserted.result == Outcome::Done && old.deleted.is_none())
        {
            let queries = PARTITIONS
                .map(|pk| json!({ "partitionKey": pk, "start": key, "singleItem": true }));
            batch.deleted = Some(call(
                &mut caller,
                bucket("POST", &[("delete", "")]),
                queries,
            ));
        }
        transfer(&mut caller);
        std::thread::sleep(Duration::from_millis(20));
    }
    batches
}

/// The client often hangs up before the answer.
fn transfer(caller: &mut Caller) {
    let to = caller.rng.random_range(1..ACCOUNTS).to_string();
    let body = json!({ "ops": [{ "sk": "0", "add": -1 }, { "sk": to, "add": 1 }] });
    let request = Request::new("POST", &format!("/{BUCKET}/{BANK}"), "transact=");
    let time_limit = Duration::from_micros(caller.rng.random_range(100..5000));
    let node = caller.pick();
    caller.call_within(node, request.with_body(body.to_string()), time_limit);
}

/// Returns the time of the backup that it has compared.
fn check(
    cluster: &TestCluster,
    repository: &str,
    at: Timestamp,
    history: &BTreeMap<String, Batch>,
) -> Result<Timestamp, String> {
    let node = cluster.replicas()[0];
    let name = format!("at-{}", at.as_nanosecond());
    let line = format!(
        "-o json backup restore {repository} --bucket {BUCKET} --into {name} --at {at} --yes"
    );
    let report: Value =
        serde_json::from_str(&cluster.command(node, &line.split(' ').collect::<Vec<_>>())?)
            .expect("JSON");
    let [complete, time] = ["completeUntil", "time"].map(|field| {
        report[field]
            .as_str()
            .and_then(|time| time.parse::<Timestamp>().ok())
            .expect("a time")
    });
    cluster.command(
        node,
        &[
            "bucket",
            "allow",
            &name,
            "--read",
            "--key",
            &cluster.credentials.key_id,
        ],
    )?;
    let client = Client::new(
        cluster.network.address(node, crate::cluster::K2V_PORT),
        cluster.credentials.clone(),
        &name,
    );
    let accounts = client
        .search(&json!([{ "partitionKey": BANK }]))
        .expect(200)
        .json();
    let balances = accounts[0]["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|account| {
            let digits = STANDARD
                .decode(account["v"][0].as_str().expect("a value"))
                .expect("base64");
            String::from_utf8_lossy(&digits)
                .parse::<i64>()
                .expect("a counter")
        });
    if balances.sum::<i64>() != 0 {
        return Err(format!(
            "the backup of {time} has a part of a transaction: {accounts}"
        ));
    }
    let mut parts: BTreeMap<String, usize> = BTreeMap::new();
    for (key, item) in PARTITIONS
        .iter()
        .flat_map(|pk| client.list(&json!({ "partitionKey": pk })))
    {
        if !history.contains_key(&key) || !item.holds(&[Some(&key)]) {
            return Err(format!("nobody wrote {key} as {item:?}"));
        }
        *parts.entry(key).or_default() += 1;
    }
    cluster.say(&format!(
        "the backup {:#} before {at} has {} batches",
        at.duration_since(time),
        parts.len()
    ));
    let is_certain = |call: &Call| call.result == Outcome::Done && call.ended < complete;
    for (key, batch @ Batch { inserted, deleted }) in history {
        let deleted = deleted.as_ref().filter(|call| call.began <= time);
        let found = parts.get(key).copied().unwrap_or(0);
        let is_right = if inserted.began > time || deleted.is_some_and(is_certain) {
            found == 0
        } else if is_certain(inserted) && deleted.is_none() {
            found == PARTITIONS.len()
        } else {
            found % PARTITIONS.len() == 0 || deleted.unwrap_or(inserted).result != Outcome::Done
        };
        if !is_right || time > at {
            return Err(format!(
                "the backup from {complete} to {time} has {found} items of {key}: {batch:?}"
            ));
        }
    }
    Ok(time)
}
