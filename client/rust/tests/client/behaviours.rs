//! The driver for `tests/clients/python_js/behaviours`, whose `remote.py` describes the protocol.
//! It extends `steps.rs` with the constructors, the streams, and the calls that take a function.
//!
//! With `TROUPE_TEST_PIPELINED`, even a single call is sent in a pipeline, if it is eligible.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, TryStreamExt};
use k2v_client::{
    Bucket, ClientBuilder, Credentials, CredentialsError, Error, Event, Events, K2vClient, Lock,
    Partition, PollRange, Queue, RateLimit, RetryPolicy, Value,
};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::steps::{
    Object, Objects, Slot, Step, acquire, bytes, class_of, expiring, given, seconds, slot, text,
    value,
};

const SCENARIOS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/clients/python_js/behaviours"
);

/// The library's default.
const LEASE: Duration = Duration::from_secs(30);

#[test]
#[ignore = "needs cluster.py"]
fn the_behaviours_hold_at_real_nodes() {
    let mut scenarios = Command::new("python3")
        .args(["-B", SCENARIOS, "Rust"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let driver = Arc::new(Driver {
        input: Mutex::new(scenarios.stdin.take().unwrap()),
        questions: Mutex::default(),
        objects: Objects::default(),
    });

    // Only on one thread do the calls that begin together surely share a pipeline.
    let many_threads = Builder::new_multi_thread().enable_all().build().unwrap();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let one_thread = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));

    for line in BufReader::new(scenarios.stdout.take().unwrap()).lines() {
        let message: Json = serde_json::from_str(&line.unwrap()).unwrap();
        let Some(steps) = message["steps"].as_array() else {
            driver.pass_on(message);
            continue;
        };
        let runtime = match steps.len() {
            1 => many_threads.handle(),
            _ => &one_thread,
        };
        let perform = |step: &Json| Arc::clone(&driver).perform(step.clone()).boxed();
        runtime.spawn(join_all(steps.iter().map(perform)));
    }

    // A scenario that has failed may leave a function that waits for its answer.
    many_threads.shutdown_background();
    assert!(scenarios.wait().unwrap().success());
}

struct Driver {
    input: Mutex<ChildStdin>,
    questions: Mutex<Vec<Option<oneshot::Sender<Json>>>>,
    objects: Objects,
}

/// The fields of an error.
struct Failure(Json);

impl Failure {
    fn named(name: &str, message: &str) -> Self {
        Self(json!({"name": name, "message": message}))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(describe(&error))
    }
}

impl Driver {
    fn send(&self, message: &Json) {
        // The scenarios may have ended, and their exit status then says how.
        let line = format!("{message}\n");
        let _ = self.input.lock().unwrap().write_all(line.as_bytes());
    }

    /// Calls a function of a scenario.
    async fn ask(&self, function: &Json, argument: Json) -> Result<Json, Failure> {
        let (sender, answer) = oneshot::channel();
        let question = {
            let mut questions = self.questions.lock().unwrap();
            questions.push(Some(sender));
            questions.len() - 1
        };
        let function = &function["number"];
        self.send(&json!({"function": function, "question": question, "argument": argument}));

        let mut answer = answer.await.unwrap();
        match answer["error"].as_str() {
            Some(message) => Err(Failure::named("FunctionFailed", message)),
            None => Ok(answer["value"].take()),
        }
    }

    fn pass_on(&self, answer: Json) {
        let question = usize::deserialize(&answer["answer"]).unwrap();
        let asker = self.questions.lock().unwrap()[question].take().unwrap();
        // The library drops work whose lock is lost.
        let _ = asker.send(answer);
    }

    /// The value that the function of an `update` or a `resolve` makes of these.
    fn ask_for_value(&self, step: &Step, values: Vec<Json>) -> Value {
        let answer = self.ask(&step.args[1], values.into());
        match tokio::task::block_in_place(|| Handle::current().block_on(answer)) {
            Ok(result) => value(&result),
            Err(Failure(error)) => panic!("{error}"),
        }
    }

    fn reporter(self: &Arc<Self>, step: &Step) -> Option<impl Fn(&Error) + Send + Sync + use<>> {
        let function = step.options.get("on_interruption")?["number"].clone();
        let driver = Arc::clone(self);
        Some(move |error: &Error| {
            driver.send(&json!({"function": function, "argument": describe(error)}));
        })
    }

    async fn perform(self: Arc<Self>, request: Json) {
        let step = Step::deserialize(&request).unwrap();
        let call = std::panic::AssertUnwindSafe(self.call(&request["on"], &step)).catch_unwind();
        let cutoff = seconds(&request["cutoff"]).unwrap_or(Duration::MAX);
        let result = match tokio::time::timeout(cutoff, call).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(Failure::named("Panic", "see the output of the test")),
            Err(_) => Err(Failure::named("Cancelled", "")),
        };
        self.send(&match result {
            Ok(value) => json!({"step": request["step"], "value": value}),
            Err(Failure(error)) => json!({"step": request["step"], "error": error}),
        });
    }

    async fn call(self: &Arc<Self>, on: &Json, step: &Step) -> Result<Json, Failure> {
        let keep = |object| self.objects.keep(object, json!({}));
        if on.is_null() {
            return Ok(keep(self.construct(step)?));
        }

        let on = self.objects.get(on);
        Ok(match (&*on, step.call.as_str()) {
            (Object::Bucket(_), "close") => Json::Null,
            (Object::Bucket(bucket), "watch") => keep(self.watch(events(bucket, step), step)),
            (Object::Bucket(bucket), "watch_range") => {
                keep(self.watch(bucket.watch(step.text(0), PollRange::all()), step))
            }
            (Object::Partition(_, items), "watch") => keep(self.watch(items.watch(), step)),
            (Object::Watch(events), "next") => {
                let event = events.lock().await.as_mut().unwrap().try_next().await?;
                event.map(|event| self.change(event)).into()
            }
            (Object::Watch(events), "close") => close(events).await,
            (Object::Partition(_, items), "update" | "resolve") => {
                self.change_item(items, step).await?
            }
            (Object::Lock(lock), "hold") => self.hold(lock, step).await?,
            (Object::Queue(queue, lease), "jobs") => keep(self.jobs(queue, *lease, step)),
            (Object::Jobs(jobs, lease, last), "next") => {
                let Some(job) = jobs.lock().await.as_mut().unwrap().try_next().await? else {
                    return Ok(Json::Null);
                };
                let job = self.objects.job(job, *lease).await;
                last.lock().await.insert(job).clone()
            }
            // A loop that ends drops its job too.
            (Object::Jobs(jobs, _, last), "close") => {
                let last = last.lock().await.take().map(|job| self.objects.get(&job));
                if let Some(Object::Job(job, _)) = last.as_deref() {
                    close(job).await;
                }
                close(jobs).await
            }
            _ => self.objects.call(&on, step).await?,
        })
    }

    fn construct(self: &Arc<Self>, step: &Step) -> Result<Object, Error> {
        let items = || self.partition(&step.args[0]);
        let lease = step.seconds("lease");
        Ok(match step.call.as_str() {
            "Bucket" => Object::Bucket(self.client(step)?.bucket(step.text(0))),
            "from_url" => Object::Bucket(Bucket::from_url(step.text(0))?),
            "Lock" => {
                let lock = given(Lock::new(&items(), step.text(1)), lease, Lock::lease);
                Object::Lock(given(lock, self.reporter(step), Lock::on_interruption))
            }
            "Queue" => {
                let queue = given(Queue::new(&items()), lease, Queue::lease);
                let queue = given(queue, self.reporter(step), Queue::on_interruption);
                let queue = given(queue, step.count("max_attempts"), |queue, most| {
                    queue.dead_letter(most, &self.partition(&step.options["dead_letter"]))
                });
                Object::Queue(queue, lease.unwrap_or(LEASE))
            }
            "RateLimit" => {
                let limit = step.count("limit").unwrap();
                let window = step.seconds("window").unwrap();
                Object::RateLimit(RateLimit::new(&items(), limit, window))
            }
            other => panic!("there is no constructor {other}"),
        })
    }

    fn partition(&self, reference: &Json) -> Partition {
        match &*self.objects.get(reference) {
            Object::Partition(_, items) => items.clone(),
            _ => panic!("{reference} is no partition"),
        }
    }

    fn client(self: &Arc<Self>, step: &Step) -> Result<K2vClient, Error> {
        let endpoints = step.list(1).map(text).collect::<Vec<_>>().join(",");
        let mut builder = self.builder(&endpoints, &step.args[2]);
        if std::env::var_os("TROUPE_TEST_PIPELINED").is_some() {
            builder = builder.pipeline_every_call();
        }
        if let Some(timeout) = step.seconds("timeout") {
            builder = builder.request_timeout(timeout);
        }
        if let Some(deadline) = step.seconds("deadline") {
            let usual = RetryPolicy::default();
            builder = builder.retry(usual.deadline(deadline));
        }
        if let Some(parent) = step.option("traceparent").map(str::to_owned) {
            builder = builder.traceparent(move || Some(parent.clone()));
        }
        if let Some(path) = step.options["trust"][0].as_str() {
            builder = builder.root_certificates_pem(std::fs::read(path).unwrap());
        }
        builder.build()
    }

    fn builder(self: &Arc<Self>, endpoints: &str, source: &Json) -> ClientBuilder {
        if source["$"] != "function" {
            let key = credentials(source);
            let builder = K2vClient::builder(
                "garage",
                endpoints,
                key.access_key_id,
                key.secret_access_key,
            );
            let token = key.session_token.as_deref();
            return given(builder, token, ClientBuilder::session_token);
        }

        let driver = Arc::clone(self);
        let function = source.clone();
        ClientBuilder::with_credentials("garage", endpoints, move || {
            let driver = Arc::clone(&driver);
            let function = function.clone();
            async move {
                match driver.ask(&function, Json::Null).await {
                    Ok(key) => Ok(credentials(&key)),
                    Err(Failure(error)) => Err(CredentialsError::from(error.to_string())),
                }
            }
        })
    }

    async fn change_item(&self, items: &Partition, step: &Step) -> Result<Json, Error> {
        let key = step.text(0);
        if step.call == "update" {
            let update = items.update(key, |old| {
                self.ask_for_value(step, old.iter().map(|data| bytes(data)).collect())
            });
            return Ok(expiring!(update, step)
                .data()
                .map(|data| bytes(data))
                .into());
        }

        let merge = |values: &[Value]| {
            let live = values.iter().filter_map(Value::data);
            self.ask_for_value(step, live.map(|data| bytes(data)).collect())
        };
        let merged = expiring!(items.resolve(key, merge), step);
        Ok(self.objects.content(key, vec![merged], Vec::new()))
    }

    async fn hold(&self, lock: &Lock, step: &Step) -> Result<Json, Failure> {
        let Some(lease) = acquire(lock, step).await? else {
            return Err(Failure::named("LockTimeout", ""));
        };
        // The work gets only the fence, because `run` consumes the lease.
        let consumed = || Object::Lease(Slot::default());
        let shown = |fencing_token| {
            self.objects
                .keep(consumed(), json!({"fencing_token": fencing_token}))
        };
        let work = |fencing_token: u64| self.ask(&step.args[0], shown(fencing_token));
        lease.run(work).await?
    }

    fn jobs(self: &Arc<Self>, queue: &Queue, lease: Duration, step: &Step) -> Object {
        let driver = Arc::clone(self);
        let jobs = match step.options.get("until").cloned() {
            Some(until) => {
                queue.jobs_until(async move { driver.ask(&until, Json::Null).await.is_ok() })
            }
            None => queue.jobs(),
        };
        Object::Jobs(slot(jobs), lease, Slot::default())
    }

    fn watch(self: &Arc<Self>, events: Events, step: &Step) -> Object {
        let events = given(events, step.option("since").map(Into::into), Events::since);
        let events = given(events, step.options.get("prune"), |events, _| {
            events.prune()
        });
        let events = given(events, step.options.get("receipts"), |events, _| {
            events.receipts()
        });
        let events = given(events, self.reporter(step), Events::on_interruption);
        Object::Watch(slot(events))
    }

    fn change(&self, event: Event) -> Json {
        match event {
            Event::Item {
                partition_key,
                entry,
            } => {
                let mut item = self.objects.item(&entry.sort_key, entry.item);
                item["partition_key"] = partition_key.into();
                json!({"kind": "item", "item": item})
            }
            Event::Reset { reason, .. } => {
                json!({"kind": "reset", "reason": format!("{reason:?}").to_lowercase()})
            }
            Event::Prune(prune) => self
                .objects
                .keep(Object::Prune(prune), json!({"kind": "prune"})),
            Event::Ready => json!({"kind": "ready"}),
            Event::Cursor(cursor) => json!({"kind": "cursor", "cursor": cursor.as_str()}),
            other => panic!("unknown event: {other:?}"),
        }
    }
}

async fn close<T>(slot: &Slot<T>) -> Json {
    slot.lock().await.take();
    Json::Null
}

fn events(bucket: &Bucket, step: &Step) -> Events {
    match step.option("prefix") {
        Some(prefix) => bucket.watch_prefix(prefix),
        None if step.args.is_empty() => bucket.watch_all_partitions(),
        None => bucket.watch_partitions(step.list(0).map(text)),
    }
}

fn credentials(fields: &Json) -> Credentials {
    let mut credentials = Credentials::new(
        text(&fields["access_key_id"]),
        text(&fields["secret_access_key"]),
    );
    credentials.session_token = fields["session_token"].as_str().map(Into::into);
    credentials
}

fn describe(error: &Error) -> Json {
    let remote = error.remote();
    let failed = remote.iter().flat_map(|remote| &remote.failed).map(|item| {
        let mut reason = format!("{:?}", item.reason);
        reason[..1].make_ascii_lowercase();
        json!({"sort_key": item.sort_key, "etag": item.etag.as_str(), "reason": reason})
    });
    let cause = match error {
        Error::LockLost(cause) => cause.as_deref().map(class_of),
        _ => None,
    };
    json!({
        "name": class_of(error),
        "message": error.to_string(),
        "code": remote.map(|remote| &remote.code),
        "status": remote.map(|remote| remote.status.as_u16()),
        "request_id": error.request_id(),
        "retry_after": error.retry_after().map(|pause| pause.as_secs_f64()),
        "failed": failed.collect::<Vec<_>>(),
        "cause": cause,
    })
}
