//! A user who makes random malicious calls throughout a run, with temporary credentials of the
//! access key that the checked clients use.
//!
//! The user writes to a fixed set of items and opens a bounded number of connections, so a run may
//! have any length. The final comparisons include this user's partitions.

use crate::caller::{Violations, bucket, call, entry};
use crate::cluster::{K2V_PORT, TestCluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufReader, Read};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};
use troupe_harness::{BUCKET, Client, Connection, Request, Response, base64};

/// Its calls are much heavier than those of the other clients, so it rests this many times as long.
const REST_FACTOR: u32 = 20;

/// Short, so that a node that hangs does not end the attack on the others.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Connections whose answers it does not finish. The oldest is dropped for a new one.
const HELD_MAX: usize = 24;

const BATCH_ITEMS: usize = 2_000;

/// The longest life of an expiring value, and of the brief identity's credentials.
const LIFE_MAX: Duration = Duration::from_secs(3);

/// An attack that got this many answers must have had its intended one. Otherwise it tests nothing.
const ANSWERS_TO_JUDGE: u64 = 30;

/// Partitions of the checked clients, and ones that nearly have a hostile prefix.
const FOREIGN: [&str; 6] = [
    "items-0",
    "sets",
    "batches",
    "hostile/",
    "hostile/free",
    "hostile/free2/x",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum Attack {
    LargeValues,
    HugeBatch,
    PhantomDeletes,
    Expiries,
    FailingConditions,
    UnreadAnswer,
    TrickledAnswer,
    Watch,
    MalformedBody,
    Trespass,
}

impl Attack {
    /// With how often each is drawn. The costly ones are rare.
    const WEIGHTS: [(Attack, u32); 10] = [
        (Attack::LargeValues, 1),
        (Attack::HugeBatch, 1),
        (Attack::PhantomDeletes, 1),
        (Attack::Expiries, 2),
        (Attack::FailingConditions, 4),
        (Attack::UnreadAnswer, 2),
        (Attack::TrickledAnswer, 2),
        (Attack::Watch, 3),
        (Attack::MalformedBody, 4),
        (Attack::Trespass, 6),
    ];

    /// Whether a sound node gives this status while no limit is reached.
    fn intends(self, status: u16) -> bool {
        match self {
            Attack::FailingConditions => status == 412,
            Attack::MalformedBody => status == 400,
            Attack::Trespass => status == 403,
            _ => matches!(status, 200 | 204),
        }
    }

    /// Faults and limits may refuse any call.
    fn allows(self, status: u16) -> bool {
        let is_past_authorisation = matches!(status, 409 | 507) && self != Attack::Trespass;
        self.intends(status) || matches!(status, 403 | 408 | 429 | 503) || is_past_authorisation
    }
}

/// The number of calls by attack and status. The status 0 stands for no answer.
#[derive(Default, Serialize)]
pub(crate) struct HostileCalls(BTreeMap<Attack, BTreeMap<u16, u64>>);

impl HostileCalls {
    pub(crate) fn print(&self) {
        let total: u64 = self.0.values().flat_map(BTreeMap::values).sum();
        println!(
            "{total} hostile calls, by status (0 is no answer): {:?}",
            self.0
        );
    }

    fn ineffective(&self) -> impl Iterator<Item = Attack> {
        self.0.iter().filter_map(|(&attack, statuses)| {
            let answers: u64 = statuses.range(200..500).map(|(_, count)| count).sum();
            let has_worked = statuses.keys().any(|&status| attack.intends(status));
            (answers >= ANSWERS_TO_JUDGE && !has_worked).then_some(attack)
        })
    }
}

/// The user at work. It stops when this is dropped.
pub(crate) struct HostileUser {
    running: mpsc::Sender<()>,
    thread: JoinHandle<HostileCalls>,
}

impl HostileUser {
    /// The seed alone determines the calls and their nodes: no draw depends on an answer.
    pub(crate) fn start(cluster: &TestCluster, seed: u64, client_rest: Duration) -> HostileUser {
        let client = |ip| {
            Client::new(
                SocketAddr::new(ip, K2V_PORT),
                cluster.credentials.clone(),
                BUCKET,
            )
        };
        let mut attacker = Attacker {
            rng: StdRng::seed_from_u64(!seed),
            nodes: cluster.addrs().into_iter().map(client).collect(),
            held: VecDeque::new(),
            calls: HostileCalls::default(),
            violations: cluster.violations.clone(),
        };
        let (running, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(client_rest * REST_FACTOR) == Err(RecvTimeoutError::Timeout)
            {
                attacker.turn();
            }
            for attack in attacker.calls.ineffective() {
                attacker.violations.add(format!(
                    "the hostile user's {attack:?} never had its intended answer"
                ));
            }
            attacker.calls
        });
        HostileUser { running, thread }
    }

    /// Returns when its connections are closed and its values have expired, so that no item changes
    /// under the checker.
    pub(crate) fn finish(self) -> HostileCalls {
        drop(self.running);
        let calls = self.thread.join().expect("the hostile user does not panic");
        std::thread::sleep(LIFE_MAX);
        calls
    }
}

struct Attacker {
    rng: StdRng,
    /// With the key's own credentials, which serve only to derive temporary ones.
    nodes: Vec<Client>,
    held: VecDeque<(Attack, BufReader<TcpStream>)>,
    calls: HostileCalls,
    violations: Violations,
}

impl Attacker {
    fn turn(&mut self) {
        let (user, prefix) = self.identity();
        let attack = Attack::WEIGHTS
            .choose_weighted(&mut self.rng, |pair| pair.1)
            .expect("weights")
            .0;
        for request in requests(attack, &prefix, &mut self.rng) {
            let target = format!("{} at {}", request.target(), user.addr);
            let status = self.send(attack, &user, request).ok();
            *self
                .calls
                .0
                .entry(attack)
                .or_default()
                .entry(status.unwrap_or(0))
                .or_default() += 1;
            if let Some(status) = status
                && !attack.allows(status)
            {
                self.violations
                    .add(format!("{attack:?} of {prefix} got {status}: {target}"));
            }
        }
        for (_, answer) in self
            .held
            .iter_mut()
            .filter(|(attack, _)| *attack == Attack::TrickledAnswer)
        {
            // The node may have nothing to send yet, or may have ended the answer for its pace.
            drop(answer.read(&mut [0; 256]));
        }
    }

    /// A client of any node, and its prefix.
    fn identity(&mut self) -> (Client, String) {
        let now = unix_time().as_secs();
        let identities = [
            ("free", "expires", now + 3600),
            ("brief", "expires", now + LIFE_MAX.as_secs()),
            ("slowed", "bytesPerSecond", 20_000),
            ("small", "storedBytes", 100_000),
        ];
        let (name, field, value) = identities[self.rng.random_range(0..identities.len())];
        let prefix = format!("hostile/{name}/");
        let mut policy = json!({ "expires": now + 3600, "bucket": BUCKET, "prefix": prefix, "read": true, "write": true });
        policy[field] = value.into();
        (
            self.nodes
                .choose(&mut self.rng)
                .expect("nodes")
                .delegated(&policy),
            prefix,
        )
    }

    /// Reads only the head of the answer, and returns its status.
    fn send(&mut self, attack: Attack, user: &Client, request: Request) -> io::Result<u16> {
        let mut connection = Connection::open_narrow(user.addr)?;
        connection.set_timeout(TIMEOUT)?;
        connection.send(
            &user
                .sign(request.with("host", &user.addr.to_string()))
                .to_bytes(),
        )?;
        let mut answer = connection.into_reader();
        let status = Response::read(&mut answer, true)?.status;
        if status == 200
            && matches!(
                attack,
                Attack::UnreadAnswer | Attack::TrickledAnswer | Attack::Watch
            )
        {
            answer.get_ref().set_nonblocking(true)?;
            self.held.truncate(HELD_MAX - 1);
            self.held.push_front((attack, answer));
        }
        Ok(status)
    }
}

fn requests(attack: Attack, prefix: &str, rng: &mut StdRng) -> Vec<Request> {
    let pk = format!("{prefix}{attack:?}");
    let entries = |count: usize, value: &str| -> Vec<Value> {
        (0..count)
            .map(|number| entry(&pk, &number.to_string(), value))
            .collect()
    };
    // The deletion keeps siblings from adding up.
    let refill = |entries: Vec<Value>| {
        vec![
            post("delete", &json!([{ "partitionKey": pk }])),
            post("tokens", &entries.into()),
        ]
    };
    match attack {
        Attack::LargeValues => refill(entries(8, &"v".repeat(32 << 10))),
        Attack::HugeBatch => refill(entries(BATCH_ITEMS, "v")),
        Attack::PhantomDeletes => {
            let first = rng.random_range(0..BATCH_ITEMS * 4);
            let deletion = |number: usize| json!({ "pk": pk, "sk": number.to_string(), "v": null });
            vec![post(
                "tokens",
                &(first..first + BATCH_ITEMS / 4).map(deletion).collect(),
            )]
        }
        Attack::Expiries => {
            let mut expiring = entries(100, "");
            // The first value stays, so that the index lists the partition. A `ttl` would count
            // from a wrong clock.
            for value in &mut expiring[1..] {
                let end = unix_time() + LIFE_MAX.mul_f64(rng.random());
                value["expires"] = (end.as_millis() as f64 / 1000.0).into();
            }
            refill(expiring)
        }
        Attack::FailingConditions => {
            let op = |number: u32| json!({ "sk": number.to_string(), "if": "exists", "set": base64("v") });
            // Any partition, to meet the shards of the other clients.
            let pk = format!("{pk}{}", rng.random::<u8>());
            let ops: Value = (0..rng.random_range(1..200)).map(op).collect();
            vec![
                call("POST", &pk, &[("transact", "")]).with_body(json!({ "ops": ops }).to_string()),
            ]
        }
        Attack::UnreadAnswer | Attack::TrickledAnswer => {
            let search = json!({ "partitionKey": format!("{prefix}{:?}", Attack::LargeValues) });
            vec![post("search", &vec![search; 32].into())]
        }
        Attack::Watch => vec![post("watch", &json!({ "prefix": prefix }))],
        Attack::MalformedBody => vec![malformed(&pk, rng)],
        Attack::Trespass => vec![trespass(&pk, rng)],
    }
}

fn malformed(pk: &str, rng: &mut StdRng) -> Request {
    let sound = json!([entry(pk, "s", "v")]).to_string().into_bytes();
    let cut = rng.random_range(1..sound.len());
    let body = match rng.random_range(0..4) {
        0 => sound[..cut].to_vec(),
        1 => [&sound[..cut], &[0xff, 0], &sound[cut..]].concat(),
        2 => vec![b'['; 10_000],
        _ => rng.random::<[u8; 32]>().to_vec(),
    };
    let requests = [
        bucket("POST", &[]),
        bucket("POST", &[("search", "")]),
        bucket("POST", &[("delete", "")]),
        bucket("POST", &[("watch", "")]),
        call("POST", pk, &[("transact", "")]),
        call("POST", pk, &[("take", "")]),
    ];
    requests
        .choose(rng)
        .expect("requests")
        .clone()
        .with_body(body)
}

/// A call outside the prefix. A list names a partition of the user first.
fn trespass(own: &str, rng: &mut StdRng) -> Request {
    let foreign = FOREIGN[rng.random_range(0..FOREIGN.len())];
    let ranges = json!([{ "partitionKey": own }, { "partitionKey": foreign }]);
    let requests = [
        call("GET", foreign, &[("sort_key", "s")]),
        call("PUT", foreign, &[("sort_key", "s")]).with_body("forged"),
        call("POST", foreign, &[("take", "")]).with_body("{}"),
        call("POST", foreign, &[("poll_range", "")]).with_body("{}"),
        call("POST", foreign, &[("transact", "")])
            .with_body(r#"{"ops":[{"sk":"s","delete":true}]}"#),
        post(
            "tokens",
            &json!([entry(own, "s", "v"), entry(foreign, "s", "forged")]),
        ),
        post("search", &ranges),
        post("delete", &ranges),
        post("watch", &json!({ "partitions": [own, foreign] })),
        post("revoke", &json!({ "prefix": foreign })),
    ];
    requests.choose(rng).expect("requests").clone()
}

fn post(keyword: &str, body: &Value) -> Request {
    bucket("POST", &[(keyword, "")]).with_body(body.to_string())
}

fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().expect("it is after 1970")
}
