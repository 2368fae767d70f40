//! Sends a racer's requests to the cluster. A request with an idempotency key is retried until its
//! outcome is known. The sender also drops responses, sends duplicates concurrently through other
//! nodes, and sends more duplicates seconds or minutes later.

use super::record::{Delivery, Record, now_us};
use crate::caller::{Caller, call};
use crate::cluster::TIMEOUT;
use crate::history::Outcome;
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use troupe_harness::{Request, Response};

/// How long a racer waits for an answer, and how long it then avoids a node that did not serve it.
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// The maximum age of a request when a duplicate of it is sent. Including its retries, the
/// duplicate stays within the ten minutes for which an idempotency key is guaranteed to work.
const COPY_AGE_MAX: Duration = Duration::from_secs(600).saturating_sub(TIMEOUT);

/// The share of the requests whose first answer is dropped, and of those that are sent through two
/// nodes at once.
const DISTURBED_SHARE: f64 = 0.25;

pub(super) struct Sender {
    pub(super) caller: Caller,
    /// Whether no node's clock jumps in this run.
    pub(super) has_true_clocks: bool,
    pub(super) records: Vec<Record>,
    /// When each node last failed.
    failures: BTreeMap<IpAddr, Instant>,
    /// The requests that have an outcome, with the times of their first copies and their ids. The
    /// oldest is first.
    decided: VecDeque<(Instant, String, Request)>,
}

/// Repeats `attempt` until it has a result. Panics if `what` has none within [`TIMEOUT`].
pub(super) fn repeat<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(
            Instant::now() < deadline,
            "{what} has made no progress for {TIMEOUT:?}"
        );
    }
}

impl Sender {
    pub(super) fn new(caller: Caller, has_true_clocks: bool) -> Sender {
        let (records, failures, decided) = Default::default();
        Sender {
            caller,
            has_true_clocks,
            records,
            failures,
            decided,
        }
    }

    /// Sends a request once. `None` if there was no response.
    pub(super) fn call(&mut self, request: Request) -> Option<Response> {
        let node = self.pick(None);
        self.call_at(node, request)
    }

    /// The outcome of a write without an id. A 503 that promises to have stored nothing is held to
    /// that.
    pub(super) fn result(&mut self, place: &str, answer: Option<&Response>) -> Outcome {
        match answer.and_then(|answer| answer.header("x-troupe-applied")) {
            Some("no") => Outcome::Refused,
            Some(_) | None => self.caller.result(place, answer),
        }
    }

    /// One attempt at an isolated read. Returns a result of Transact for each sort key.
    pub(super) fn read_together(&mut self, pk: &str, sort_keys: &[&str]) -> Option<Value> {
        let ops: Vec<Value> = sort_keys
            .iter()
            .map(|sk| json!({ "sk": sk, "get": true }))
            .collect();
        let answer = self.call(post(pk, "transact", &json!({ "ops": ops })))?;
        self.is_outcome(&answer)
            .then(|| answer.expect(200).json()["results"].take())
    }

    /// The results of a Transact, or the failed operations of its 412.
    pub(super) fn transact(&mut self, pk: &str, ops: &Value) -> Result<Value, Value> {
        let answer = self.decide(|id| post(pk, "transact", &json!({ "id": id, "ops": ops })));
        match answer.status {
            412 => Err(answer.json()["failed"].take()),
            _ => Ok(answer.json()["results"].take()),
        }
    }

    /// The items of a Take.
    pub(super) fn take(&mut self, pk: &str, mut body: Value) -> Vec<Value> {
        let answer = self.decide(|id| {
            body["id"] = json!(id);
            post(pk, "take", &body)
        });
        answer.expect(200).json()["items"]
            .as_array()
            .expect("a list of items")
            .clone()
    }

    /// Makes a request with a new id, and returns its outcome: a success or a 412.
    pub(super) fn decide(&mut self, with_id: impl FnOnce(&str) -> Request) -> Response {
        let id = format!(
            "{}-{:032x}",
            now_us() / 1000,
            self.caller.rng.random::<u128>()
        );
        let began = Instant::now();
        let request = with_id(&id);
        let mut delivery = Delivery::Awaited;
        if self.caller.rng.random_bool(DISTURBED_SHARE) && self.drop_answer(&request).is_some() {
            delivery = Delivery::AfterDrop;
        }
        let other = self
            .caller
            .rng
            .random_bool(DISTURBED_SHARE)
            .then(|| self.pick(None));
        let concurrent = other.and_then(|node| self.caller.send(node, request.clone(), TIME_LIMIT));
        let answer = self.deliver(&id, &request, other, delivery);
        if let Some(second) = concurrent.and_then(|mut connection| connection.receive().ok())
            && self.is_outcome(&second)
        {
            self.record(&id, &second, Delivery::Concurrent);
        }
        self.decided.push_back((began, id, request));
        answer
    }

    /// Sends any earlier request again. Its replicas may have crashed, lost their disks or been
    /// replaced since.
    pub(super) fn send_late_copy(&mut self) {
        while self
            .decided
            .pop_front_if(|(began, ..)| began.elapsed() > COPY_AGE_MAX)
            .is_some()
        {}
        if let Some((_, id, request)) = self
            .decided
            .make_contiguous()
            .choose(&mut self.caller.rng)
            .cloned()
        {
            self.deliver(&id, &request, None, Delivery::Late);
        }
    }

    /// Sends a copy, and hangs up before, while or after it is decided. `None` if the node is down.
    fn drop_answer(&mut self, request: &Request) -> Option<()> {
        let node = self.pick(None);
        let _connection = self.caller.send(node, request.clone(), TIME_LIMIT)?;
        std::thread::sleep(Duration::from_micros(
            100 << self.caller.rng.random_range(0..10),
        ));
        Some(())
    }

    /// Sends copies until one gets the outcome. The first one avoids the node `except`.
    fn deliver(
        &mut self,
        id: &str,
        request: &Request,
        mut except: Option<IpAddr>,
        delivery: Delivery,
    ) -> Response {
        let answer = repeat(&request.target(), || {
            let node = self.pick(except.take());
            self.call_at(node, request.clone())
                .filter(|answer| self.is_outcome(answer))
        });
        self.record(id, &answer, delivery);
        answer
    }

    /// Whether the answer is final. Panics if no fault explains it: a racer cannot go on without an
    /// outcome.
    fn is_outcome(&self, answer: &Response) -> bool {
        let blames_time = || {
            matches!(
                answer.json()["code"].as_str(),
                Some("IdempotencyKeyTooNew" | "IdempotencyKeyExpired")
            )
        };
        match answer.status {
            200 | 204 | 412 => true,
            // A node without a role knows no keys.
            403 | 408 | 503 | 507 => false,
            400 | 409 if !self.has_true_clocks && blames_time() => false,
            _ => panic!("no answer that a racer may get: {answer}"),
        }
    }

    fn record(&mut self, id: &str, answer: &Response, delivery: Delivery) {
        let [etag, token] =
            ["etag", "x-garage-causality-token"].map(|name| answer.header(name).unwrap_or("-"));
        let answer = format!(
            "{} {etag} {token} {}",
            answer.status,
            answer.repeatable_text()
        );
        self.records.push(Record::Answer {
            id: id.to_owned(),
            delivery,
            answer,
        });
    }

    /// A node that has not just failed and is not `except`, or else any.
    fn pick(&mut self, except: Option<IpAddr>) -> IpAddr {
        self.failures
            .retain(|_, since| since.elapsed() < TIME_LIMIT);
        let mut nodes = self.caller.addrs.clone();
        nodes.retain(|node| Some(*node) != except && !self.failures.contains_key(node));
        nodes
            .choose(&mut self.caller.rng)
            .copied()
            .unwrap_or_else(|| self.caller.pick())
    }

    fn call_at(&mut self, node: IpAddr, request: Request) -> Option<Response> {
        let answer = self.caller.call_within(node, request, TIME_LIMIT);
        if answer
            .as_ref()
            .is_none_or(|answer| !matches!(answer.status, 200 | 204 | 404 | 412))
        {
            self.failures.insert(node, Instant::now());
            // Without a quorum, every node refuses at once.
            std::thread::sleep(Duration::from_millis(50));
        }
        answer
    }
}

fn post(pk: &str, name: &str, body: &Value) -> Request {
    call("POST", pk, &[(name, "")]).with_body(body.to_string())
}
