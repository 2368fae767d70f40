//! Randomized tests of revocations through real gateways, compared with the simple [`model`].
//!
//! Backends sign out prefixes and subjects, several in a row or at once. An operator moves global
//! and local aliases between buckets. Nodes restart or are isolated, and all clocks differ. After
//! each step, the test tries credentials that a revocation only just covers or only just misses.
//!
//! * A node rejects revoked credentials immediately if it was notified or has to read the user's
//!   revocations first, and otherwise after a minute. Requests in flight are ended too.
//! * A node admits all other credentials, unless it is isolated.
//!
//! `TROUPE_TEST_SEED` sets the first seed, and `TROUPE_TEST_REVOCATION_SEEDS` the number of seeds.

mod model;
mod node;

use crate::call::Access;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::k2v::tests::{CALLER, NODE, OWNER, Scene};
use crate::http::limits::GRANT_CHECK_INTERVAL;
use futures_util::future::join_all;
use model::{Credentials, EarlyUse, Model, Named, Scope, SignOut};
use node::{Clock, Environment, Node, layout_of};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use troupe_base::clock::{WallMs, simulate_clocks, wall_now};
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::{
    CLOCK_CORRECTION_MS_MAX, CUT_OFF_AFTER_MS, ISSUED_AHEAD_MS_MAX, REVOCATION_REFRESH_MS,
};
use troupe_base::process;
use troupe_control::{Command, KeyId, Permissions};
use troupe_test_fakes::effort::tried;
use troupe_test_fakes::network::MemoryNetwork;

const STEPS: usize = 80;
const KEYS: [KeyId; 2] = [CALLER, OWNER];
const NAMES: [&str; 4] = ["app", "mail", "notes", "post"];

const RIGHTS: [&[Access]; 3] = [
    &[Access::Read],
    &[Access::Write],
    &[Access::Read, Access::Write],
];

const CUT_OFF_AFTER: Duration = Duration::from_millis(CUT_OFF_AFTER_MS);
const REVOKED: &str = "RevokedToken";

/// The test fails unless each of these has happened.
const EFFECTS: [&str; 13] = [
    "a revocation follows an early use",
    "credentials are admitted",
    "a prefix is refused",
    "a subject is refused",
    "all partitions are refused",
    "everybody is refused",
    "the heir to a name is refused",
    "a cold cache refuses",
    "a node that is cut off cannot tell",
    "a request under way ends",
    "a request ends whose bucket has lost its name",
    "a revocation follows a step back",
    "a revocation from the future is corrected",
];

/// What happens to the nodes' clocks, besides that they differ by some seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Clocks {
    Steady,
    /// Each clock may move backwards once, by up to ten minutes.
    MovedBack,
    /// They will all be a day ahead for a while.
    BeforeTheFuture,
    InTheFuture,
    Corrected,
}

struct Scenario {
    environment: Environment,
    nodes: Vec<Node>,
    /// For each node, what the model knows of it.
    known: Vec<NodeFacts>,
    /// Some are prefixes of others, and some are spelt like a subject or like the item that stands
    /// for all partitions.
    prefixes: Vec<&'static str>,
    subjects: Vec<&'static str>,
    /// The time of a message from one node to another.
    delay: Duration,
    clocks: Clocks,
    /// The node that is cut off.
    absent: Option<usize>,
    held: Vec<HeldRequest>,
    model: Model,
    rng: RefCell<StdRng>,
    effects: BTreeSet<&'static str>,
}

#[derive(Clone, Default)]
struct NodeFacts {
    /// The users whom its cache may hold.
    asked: BTreeSet<(KeyId, Named)>,
    /// The time that the node's clock showed before it moved backwards, and the length of that
    /// step.
    moved_back_ms: Option<(u64, u64)>,
    reconnected: Option<Instant>,
}

/// A request that waits for the end of its permission, as polls and watches do.
struct HeldRequest {
    node: usize,
    credentials: Credentials,
    bucket: BucketId,
    grant: Grant,
    /// Yields the error that ends the request, and the time of that error.
    end: JoinHandle<(ApiError, Instant)>,
}

impl Drop for HeldRequest {
    fn drop(&mut self) {
        self.end.abort();
    }
}

/// A call of Revoke.
struct Call {
    node: usize,
    key: KeyId,
    named: Named,
    bucket: String,
    /// The time by the backend's clock.
    now_ms: Option<u64>,
}

#[test]
fn nodes_refuse_the_credentials_that_the_model_has_revoked_and_no_others() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().unwrap());
    let first: u64 = number("TROUPE_TEST_SEED").unwrap_or(0);
    let count = number("TROUPE_TEST_REVOCATION_SEEDS").unwrap_or(tried(48, 6));

    let mut effects = BTreeSet::new();
    for seed in first..first + count {
        // A failure names its thread, and so its seed.
        let thread = std::thread::Builder::new().name(format!("seed {seed}"));
        let runtime = || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_time().start_paused(true).build().unwrap()
        };
        let scenario = move || actix::System::with_tokio_rt(runtime).block_on(Box::pin(run(seed)));
        let thread = thread.stack_size(16 << 20).spawn(scenario).unwrap();
        effects.extend(thread.join().unwrap());
    }

    // The replay of one seed need not have them all.
    let lacking: Vec<_> = EFFECTS.iter().filter(|it| !effects.contains(*it)).collect();
    assert!(
        count == 1 || lacking.is_empty(),
        "never happened: {lacking:?}"
    );
}

async fn run(seed: u64) -> BTreeSet<&'static str> {
    let mut scenario = Scenario::start(seed).await;
    for _ in 0..STEPS {
        match scenario.below(20) {
            0..6 => scenario.revoke().await,
            6..11 => scenario.move_a_name().await,
            11 if scenario.one_in(3) => scenario.replace_a_bucket().await,
            11 if scenario.one_in(2) => scenario.revoke_everybody().await,
            12 => scenario.restart(scenario.below(scenario.nodes.len())).await,
            13 | 14 => scenario.cut_or_reconnect().await,
            15 | 16 => scenario.change_clocks().await,
            _ => {
                let thresholds = [1, 500, REVOCATION_REFRESH_MS, CUT_OFF_AFTER_MS];
                sleep(Duration::from_millis(scenario.pick(&thresholds))).await;
            }
        }
        for _ in 0..4 {
            scenario.try_credentials().await;
        }
        scenario.check_held_requests().await;
    }
    scenario.effects
}

impl Scenario {
    /// The number of nodes and the clocks go round, so that a few seeds have each.
    async fn start(seed: u64) -> Scenario {
        let process = Rc::default();
        process::simulate(Rc::clone(&process));
        simulate_clocks(WallMs(1_800_000_000_000));

        let count = [3, 1, 4, 3][seed as usize % 4];
        let ids: Vec<NodeId> = (1..=count).map(|number| NodeId([number; 32])).collect();
        let first = BucketId([1; 32]);
        let mut scenario = Scenario {
            environment: Environment {
                service: Scene::with_items(0).await.service,
                network: MemoryNetwork::new(),
                layout: layout_of(&ids),
                process,
            },
            nodes: Vec::new(),
            known: vec![NodeFacts::default(); ids.len()],
            prefixes: Vec::new(),
            subjects: Vec::new(),
            delay: Duration::ZERO,
            clocks: [Clocks::BeforeTheFuture, Clocks::MovedBack, Clocks::Steady][seed as usize % 3],
            absent: None,
            held: Vec::new(),
            model: Model {
                buckets: [first].into(),
                names: [((None, "app".to_owned()), first)].into(),
                ..Model::default()
            },
            rng: StdRng::seed_from_u64(seed).into(),
            effects: BTreeSet::new(),
        };

        // The longest names have the 256 bytes that a subject may have, and differ only at their end.
        let long = "n".repeat(254);
        let stem = scenario.pick(&["an", "é", &long]);
        let spelt = |end| &*format!("{stem}{end}").leak();
        scenario.prefixes = vec!["/", spelt("n"), spelt("n/"), spelt("n/a")];
        scenario.subjects = vec!["/", spelt("n"), spelt("N"), spelt("n/")];

        scenario.delay = Duration::from_millis(scenario.pick(&[0, 1, 6, 40, 150]));
        for id in ids {
            let node = Node::start(id, scenario.some_clock(), &scenario.environment);
            scenario.nodes.push(node);
        }
        scenario.connect_all();
        if scenario.clocks != Clocks::BeforeTheFuture {
            let version = FormatVersion::V0_2;
            let raised = [NODE].into();
            scenario.order(Command::FinalizeUpgrade { version }).await;
            scenario
                .order(Command::ActivateFormat { version, raised })
                .await;
            let control = &scenario.environment.service.control;
            assert_eq!(control.snapshot().format.active, version);
        }
        for _ in 0..scenario.pick(&[1, 1, 2, 5]) {
            scenario.create_bucket().await;
        }
        for _ in 0..6 {
            scenario.move_a_name().await;
        }
        scenario
    }

    fn below(&self, bound: usize) -> usize {
        self.rng.borrow_mut().random_range(0..bound)
    }

    fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn some_bucket(&self) -> BucketId {
        self.pick(&Vec::from_iter(self.model.buckets.clone()))
    }

    /// A name or the id. A name may be hidden by a local one.
    fn some_name(&self, key: KeyId, bucket: BucketId) -> String {
        let mut names = Vec::from_iter(self.model.names_of(key, bucket));
        if names.is_empty() || self.one_in(3) {
            names = vec![bucket.to_string()];
        }
        self.pick(&names)
    }

    /// Within a cluster, a node goes by its own clock while that is less than a minute off.
    fn some_clock(&self) -> Rc<Clock> {
        let is_ahead = self.clocks == Clocks::InTheFuture;
        let day_ms = if is_ahead { 86_400_000 } else { 0 };
        let offset_ms = day_ms + self.pick(&[0, 0, -25_000, -700, 3, 25_000]);
        Clock::start(offset_ms, &self.environment.process)
    }

    fn record_if(&mut self, has_happened: bool, effect: &'static str) {
        self.effects.extend(has_happened.then_some(effect));
    }
}

/// What backends and the operator do.
impl Scenario {
    /// Signs one user out, once or several times.
    async fn revoke(&mut self) {
        let earlier = self.some_credentials();
        let named = self.pick(&Vec::from_iter(earlier.named()));
        let calls: Vec<Call> = (0..self.pick(&[1, 1, 1, 2, 4]))
            .map(|_| self.some_call(&earlier, named))
            .collect();

        // Calls at the same time leave siblings in the user's item.
        let at_once = if self.one_in(2) { calls.len() } else { 1 };
        for calls in calls.chunks(at_once) {
            let sign_outs = join_all(calls.iter().map(|call| self.send(call))).await;
            self.model.sign_outs.extend(sign_outs.into_iter().flatten());
        }
        let follows_a_step = |call: &Call| self.known[call.node].moved_back_ms.is_some();
        let follows_a_step = calls.iter().any(follows_a_step);
        self.record_if(follows_a_step, "a revocation follows a step back");
        let now_ms = self.nodes[calls[0].node].clock.now_ms();
        let (used_ms, _) = self.model.dates_of_early_uses(earlier.key, now_ms);
        self.record_if(used_ms > now_ms, "a revocation follows an early use");

        if self.one_in(10) {
            self.check_that_a_user_revokes_nothing().await;
        }
    }

    fn some_call(&self, credentials: &Credentials, named: Named) -> Call {
        let key = credentials.key;
        let node = self.below(self.nodes.len());
        let bucket = self.model.resolve(key, &credentials.bucket);
        let bucket = bucket.filter(|_| !self.one_in(3));

        // With the limit itself, a correction could not tell the backend's clock from a wrong one.
        let most_ms = ISSUED_AHEAD_MS_MAX.cast_signed();
        let skews_ms = [-840_000, -5000, 0, 5000, 840_000, most_ms, most_ms + 60_000];
        let has_corrections = !matches!(self.clocks, Clocks::Steady | Clocks::MovedBack);
        let skew_ms = self.pick(&skews_ms[..if has_corrections { 5 } else { 7 }]);
        let now_ms = self.nodes[node].clock.now_ms();
        Call {
            node,
            key,
            named,
            bucket: self.some_name(key, bucket.unwrap_or_else(|| self.some_bucket())),
            now_ms: self
                .one_in(2)
                .then_some(now_ms.saturating_add_signed(skew_ms)),
        }
    }

    /// Returns what the call has revoked, unless it was rightly refused.
    async fn send(&self, call: &Call) -> Option<SignOut> {
        let mut body = match call.named {
            Named::AllPartitions => json!({ "allPartitions": true }),
            Named::Prefix(prefix) => json!({ "prefix": prefix }),
            Named::Subject(subject) => json!({ "subject": subject }),
        };
        call.now_ms.inspect(|now_ms| body["now"] = json!(now_ms));

        let node = &self.nodes[call.node];
        let now_ms = node.clock.now_ms();
        let uri = format!("/{}?revoke", call.bucket);
        let body = body.to_string();
        let error = node.call(call.key, None, ("POST", &uri, &body)).await;
        let refusal = if call.now_ms > Some(now_ms + ISSUED_AHEAD_MS_MAX) {
            Some("InvalidRequest")
        } else {
            (self.absent == Some(call.node)).then_some("ServiceUnavailable")
        };
        assert_eq!(error.as_deref(), refusal, "{uri} {body}");
        if refusal.is_some() {
            return None;
        }
        assert!(node.clock.now_ms() > now_ms, "the next sign-in is spared");

        let binds = self.known.iter().enumerate().map(|(at, facts)| {
            let is_cached = facts.asked.contains(&(call.key, call.named));
            let time_limit = match self.absent {
                _ if at == call.node || !is_cached => Duration::ZERO,
                Some(absent) if at == absent => CUT_OFF_AFTER,
                _ => self.delay + Duration::from_millis(2),
            };
            Instant::now() + time_limit
        });
        let (highest_ms, step_ms) = self.known[call.node].moved_back_ms.unwrap_or_default();
        let (used_ms, ahead_ms) = self.model.dates_of_early_uses(call.key, now_ms);
        let least_ms = now_ms
            .max(highest_ms)
            .max(call.now_ms.unwrap_or(0))
            .max(used_ms);
        let bucket = self.model.resolve(call.key, &call.bucket).unwrap();
        Some(SignOut {
            scope: Scope::User(call.key, call.named, bucket),
            names: self.model.names_of(call.key, bucket),
            least_ms,
            most_ms: least_ms.max(now_ms + step_ms).max(ahead_ms),
            is_from_the_future: self.clocks == Clocks::InTheFuture,
            binds: binds.collect(),
        })
    }

    async fn check_that_a_user_revokes_nothing(&mut self) {
        let at = self.below(self.nodes.len());
        let credentials = self.some_credentials();
        self.record_asked(at, &credentials);
        let uri = format!("/{}?revoke", credentials.bucket);
        let request = ("POST", &*uri, r#"{"allPartitions":true}"#);
        let began = Instant::now();
        let call = self.nodes[at].call(credentials.key, Some(&credentials), request);
        let error = call.await.expect("a user cannot revoke");

        // Credentials that are refused anyway get that error first.
        if error != "AccessDenied" {
            let bucket = self.model.resolve(credentials.key, &credentials.bucket);
            let may_be_unsure = self.absent == Some(at);
            self.judge(at, &credentials, bucket, began, Some(&error), may_be_unsure);
        }
    }

    async fn revoke_everybody(&mut self) {
        let key = self.pick(&[Some(CALLER), Some(OWNER), None]);
        let up_to_ms = self.nodes[self.below(self.nodes.len())].clock.now_ms();
        assert!(self.order(Command::RevokeAll { key, up_to_ms }).await);
        self.model.sign_outs.push(SignOut {
            scope: Scope::Everybody(key),
            names: BTreeSet::new(),
            least_ms: up_to_ms,
            most_ms: up_to_ms,
            is_from_the_future: self.clocks == Clocks::InTheFuture,
            binds: vec![Instant::now(); self.nodes.len()],
        });
    }

    /// Takes a global or a local name from its bucket, and mostly gives it to one.
    async fn move_a_name(&mut self) {
        let owner = self.pick(&[None, None, Some(CALLER), Some(CALLER), Some(OWNER)]);
        let name = (owner, self.pick(&NAMES).to_owned());
        let alias = || name.1.parse().unwrap();

        if let Some(&id) = self.model.names.get(&name) {
            let alias = alias();
            let remove = match owner {
                Some(key) => Command::RemoveLocalAlias { id, key, alias },
                None => Command::RemoveGlobalAlias { id, alias },
            };
            // A bucket keeps its last name.
            if !self.order(remove).await {
                return;
            }
            self.model.names.remove(&name);
        }

        if !self.one_in(5) {
            let id = self.some_bucket();
            let alias = alias();
            let add = match owner {
                Some(key) => Command::AddLocalAlias { id, key, alias },
                None => Command::AddGlobalAlias { id, alias },
            };
            assert!(self.order(add).await);
            self.model.names.insert(name, id);
        }
    }

    async fn replace_a_bucket(&mut self) {
        let id = self.some_bucket();
        assert!(self.order(Command::DeleteBucket { id, closed: None }).await);
        self.model.buckets.remove(&id);
        self.model.names.retain(|_, bucket| *bucket != id);
        self.create_bucket().await;
    }

    async fn create_bucket(&mut self) {
        let id = BucketId(self.rng.borrow_mut().random());
        let create = Command::CreateBucket {
            id,
            global_alias: None,
            local_alias: None,
        };
        assert!(self.order(create).await);
        self.model.buckets.insert(id);

        let permissions = Permissions {
            read: true,
            write: true,
            owner: false,
        };
        for key in KEYS {
            let allow = Command::Allow {
                key,
                id,
                permissions,
            };
            assert!(self.order(allow).await);
        }
    }

    /// Returns whether the control plane has accepted it.
    async fn order(&self, command: Command) -> bool {
        let control = &self.environment.service.control;
        control.change(command).await.is_ok()
    }
}

/// What happens to the nodes.
impl Scenario {
    async fn restart(&mut self, at: usize) {
        self.let_messages_arrive().await;
        self.held.retain(|request| request.node != at);
        self.nodes[at].restart(&self.environment);
        self.known[at].asked.clear();
    }

    async fn cut_or_reconnect(&mut self) {
        self.let_messages_arrive().await;
        if let Some(at) = self.absent.take() {
            self.connect_all();
            self.known[at].reconnected = Some(Instant::now());
        } else if self.nodes.len() > 1 {
            let at = self.below(self.nodes.len());
            let id = self.nodes[at].id;
            for other in self.nodes.iter().filter(|other| other.id != id) {
                self.environment.network.sever(id, other.id);
            }
            self.absent = Some(at);
        }
    }

    fn connect_all(&self) {
        let network = &self.environment.network;
        for (at, first) in self.nodes.iter().enumerate() {
            for second in &self.nodes[..at] {
                network.reconnect(first.id, second.id);
                network.delay(first.id, second.id, self.delay);
                network.delay(second.id, first.id, self.delay);
            }
        }
    }

    async fn let_messages_arrive(&self) {
        sleep(2 * self.delay + Duration::from_millis(5)).await;
    }

    async fn change_clocks(&mut self) {
        match self.clocks {
            Clocks::Steady => {}
            Clocks::MovedBack => {
                let at = self.below(self.nodes.len());
                let step_ms = self.pick(&[5000, 90_000, CLOCK_CORRECTION_MS_MAX - 1000]);
                let clock = &self.nodes[at].clock;
                self.known[at].moved_back_ms.get_or_insert_with(|| {
                    let highest_ms = clock.now_ms();
                    clock.moved_back(step_ms);
                    (highest_ms, step_ms)
                });
            }
            Clocks::BeforeTheFuture => self.restart_with(Clocks::InTheFuture).await,
            Clocks::InTheFuture => {
                self.restart_with(Clocks::Corrected).await;
                self.record_correction().await;
            }
            // An operator may confirm the clocks at any time.
            Clocks::Corrected => self.record_correction().await,
        }
    }

    async fn restart_with(&mut self, clocks: Clocks) {
        self.clocks = clocks;
        for at in 0..self.nodes.len() {
            self.nodes[at].clock = self.some_clock();
            self.restart(at).await;
        }
    }

    async fn record_correction(&mut self) {
        let control = self.environment.service.control.snapshot().clone();
        let known = control.clock_corrections.count();
        let now_ms = wall_now().0;
        let record = Command::RecordClockCorrection { known, now_ms };
        assert!(self.order(record).await);
        self.model.correct_clocks(now_ms);

        let is_needed = self.model.sign_outs.iter().any(|it| it.is_from_the_future);
        self.record_if(is_needed, "a revocation from the future is corrected");
    }
}

/// What users try.
impl Scenario {
    /// Mostly those that a sign-out has only just ended, or that differ from those in one respect.
    fn some_credentials(&self) -> Credentials {
        if !self.held.is_empty() && self.one_in(6) {
            return self.held[self.below(self.held.len())].credentials.clone();
        }

        let key = self.pick(&KEYS);
        let now_ms = self.nodes[self.below(self.nodes.len())].clock.now_ms();
        let ahead_ms = self.pick(&[0, 0, 0, 60_000, ISSUED_AHEAD_MS_MAX + 60_000]);
        let any = Credentials {
            key,
            bucket: self.some_name(key, self.some_bucket()),
            prefix: (!self.one_in(4)).then(|| self.pick(&self.prefixes)),
            subject: self.one_in(2).then(|| self.pick(&self.subjects)),
            issued_ms: (!self.one_in(5)).then_some(now_ms + ahead_ms),
            rights: self.pick(&RIGHTS),
        };
        let sign_outs = &self.model.sign_outs;
        if sign_outs.is_empty() || self.one_in(5) {
            return any;
        }

        let recent = sign_outs.len().min(self.pick(&[2, usize::MAX]));
        let sign_out = &sign_outs[sign_outs.len() - 1 - self.below(recent)];
        let mut ended = Credentials {
            issued_ms: Some(sign_out.least_ms),
            ..any.clone()
        };
        if let Scope::User(key, named, bucket) = sign_out.scope {
            ended.key = key;
            let mut names = Vec::from_iter(sign_out.names.clone());
            names.push(self.some_name(key, bucket));
            ended.bucket = self.pick(&names);
            match named {
                Named::AllPartitions => ended.prefix = None,
                Named::Prefix(prefix) => ended.prefix = Some(prefix),
                Named::Subject(subject) => ended.subject = Some(subject),
            }
        }

        match self.below(12) {
            0 => ended.key = any.key,
            1 => ended.bucket = any.bucket,
            2 => ended.bucket = self.pick(&NAMES).to_owned(),
            3 => ended.prefix = any.prefix,
            4 => ended.subject = any.subject,
            5 => ended.issued_ms = any.issued_ms,
            6 | 7 => ended.issued_ms = Some(sign_out.most_ms + 1),
            _ => {}
        }
        ended
    }

    fn record_asked(&mut self, at: usize, credentials: &Credentials) -> bool {
        let issued_ms = credentials.issued_ms.unwrap_or(0);
        let lead_ms = issued_ms.saturating_sub(self.nodes[at].clock.now_ms());
        if (1..=ISSUED_AHEAD_MS_MAX).contains(&lead_ms) {
            // A node that was cut off does not repeat a failed write, and nodes whose clocks differ
            // by minutes take each other's records for mistakes.
            let was_cut_off = self.absent == Some(at) || self.known[at].reconnected.is_some();
            self.model.early_uses.push(EarlyUse {
                key: credentials.key,
                issued_ms,
                lead_ms,
                is_recorded: self.clocks == Clocks::Steady && !was_cut_off,
            });
        }

        let users = credentials.named().map(|named| (credentials.key, named));
        let known = self.known[at].asked.len();
        self.known[at].asked.extend(users);
        self.known[at].asked.len() > known
    }

    async fn try_credentials(&mut self) {
        let at = self.below(self.nodes.len());
        let credentials = self.some_credentials();
        let bucket = self.model.resolve(credentials.key, &credentials.bucket);
        let is_cold = self.record_asked(at, &credentials);
        let began = Instant::now();

        // A node that is cut off fails a whole call even if it has admitted it.
        let is_whole_call = self.absent != Some(at) && self.one_in(3);
        let error = if is_whole_call {
            self.call_as_user(at, &credentials).await
        } else {
            let access = self.pick(credentials.rights);
            let admitted = self.nodes[at].admit(&credentials, access).await;
            let error = admitted.as_ref().err().map(|it| it.code().to_owned());
            if let Some((grant, bucket)) = admitted.ok().zip(bucket) {
                self.hold(at, credentials.clone(), bucket, grant);
            }
            error
        };

        let may_be_unsure = self.absent == Some(at);
        self.judge(
            at,
            &credentials,
            bucket,
            began,
            error.as_deref(),
            may_be_unsure,
        );
        let is_revoked = error.as_deref() == Some(REVOKED);
        self.record_if(is_cold && is_revoked, "a cold cache refuses");
    }

    async fn call_as_user(&self, at: usize, credentials: &Credentials) -> Option<String> {
        let partition = credentials.prefix.unwrap_or("p");
        let search = json!([{ "partitionKey": partition }]);
        let (method, query, body) = match self.pick(credentials.rights) {
            // An item would go by the layout of the shared control plane, which has one node.
            Access::Write => ("POST", "", "[]".to_owned()),
            Access::Read if self.one_in(2) => ("POST", "?search", search.to_string()),
            Access::Read => ("GET", "", String::new()),
        };
        let uri = format!("/{}{query}", credentials.bucket);
        let request = (method, &*uri, &*body);
        let node = &self.nodes[at];
        node.call(credentials.key, Some(credentials), request).await
    }

    fn hold(&mut self, node: usize, credentials: Credentials, bucket: BucketId, grant: Grant) {
        // Most requests end at once, so that their users leave the cache.
        if !self.one_in(3) {
            return;
        }
        if self.held.len() == 8 {
            self.held.remove(0);
        }

        let control = self.environment.service.control.clone();
        let waiting = grant.clone();
        let clock = &self.nodes[node].clock;
        self.held.push(HeldRequest {
            node,
            credentials,
            bucket,
            grant,
            end: clock.spawn(async move { (waiting.ended(&control).await, Instant::now()) }),
        });
    }

    async fn check_held_requests(&mut self) {
        for mut request in std::mem::take(&mut self.held) {
            let at = request.node;
            let control = &self.environment.service.control;
            let checked = self.nodes[at].clock.enter(|| request.grant.check(control));
            let error = checked.err().map(|it| it.code());

            // It reads again with its next refresh.
            let reconnected = self.known[at].reconnected;
            let is_absent = self.absent == Some(at);
            let may_be_unsure_at = |time: Instant| {
                is_absent || reconnected.is_some_and(|it| time < it + CUT_OFF_AFTER / 2)
            };
            let may_be_unsure = may_be_unsure_at(Instant::now());
            let bucket = Some(request.bucket);
            let credentials = &request.credentials;
            self.judge(
                at,
                credentials,
                bucket,
                Instant::now(),
                error,
                may_be_unsure,
            );

            if error == Some(REVOKED) {
                let named = self.model.resolve(credentials.key, &credentials.bucket);
                self.record_if(
                    named != bucket,
                    "a request ends whose bucket has lost its name",
                );
                self.record_if(true, "a request under way ends");
                let ended = timeout(2 * GRANT_CHECK_INTERVAL, &mut request.end).await;
                ended.expect("the revocation wakes the request").unwrap();
            } else if !request.end.is_finished() {
                self.held.push(request);
            } else {
                let (ended, time) = (&mut request.end).await.unwrap();
                assert!(
                    error.is_some() || may_be_unsure_at(time),
                    "it has ended: {ended}"
                );
            }
        }
    }

    /// Compares the answer to a request for `bucket` with the model.
    fn judge(
        &mut self,
        at: usize,
        credentials: &Credentials,
        bucket: Option<BucketId>,
        began: Instant,
        error: Option<&str>,
        may_be_unsure: bool,
    ) {
        let latest_ms = self.nodes[at].clock.now_ms() + ISSUED_AHEAD_MS_MAX;
        let is_issued_after = |ms| credentials.issued_ms > Some(ms);
        let exists = bucket.is_some_and(|id| self.model.buckets.contains(&id));
        let binding = self.model.must_refuse(credentials, bucket, at, began);

        let is_right = match error {
            None => exists && binding.is_none() && !is_issued_after(latest_ms),
            Some(REVOKED) => self.model.may_refuse(credentials, bucket),
            Some("ExpiredToken") => is_issued_after(latest_ms - began.elapsed().as_millis() as u64),
            Some("AccessDenied") => !exists,
            Some("ServiceUnavailable") => may_be_unsure,
            Some(_) => false,
        };
        assert!(
            is_right,
            "node {at} answers {error:?} to {credentials:?} for {bucket:?}. It must obey {binding:?}"
        );

        let effect = match (error, binding.map(|it| it.scope)) {
            (None, _) => "credentials are admitted",
            (Some("ServiceUnavailable"), _) => "a node that is cut off cannot tell",
            (Some(REVOKED), Some(Scope::Everybody(_))) => "everybody is refused",
            (Some(REVOKED), Some(Scope::User(_, named, revoked))) if exists => match named {
                _ if bucket != Some(revoked) => "the heir to a name is refused",
                Named::AllPartitions => "all partitions are refused",
                Named::Prefix(_) => "a prefix is refused",
                Named::Subject(_) => "a subject is refused",
            },
            _ => return,
        };
        self.effects.insert(effect);
    }
}
