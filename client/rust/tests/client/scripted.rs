//! The driver for `tests/clients/python_js/scripted`, whose `trial.py` describes the protocol.

use std::io::{self, BufRead, BufReader, BufWriter, Write as _};
use std::pin::Pin;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{Ready, join_all, ready};
use futures_util::{StreamExt, TryStreamExt};
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k2v_client::{
    BatchDelete, BatchInsert, Bucket, CausalityToken, ClientBuilder, Condition, Credentials, Error,
    ErrorClass, Event, Expiry, HeldLock, HttpClient, Job, K2vClient, KeyRange, Lock, Op, Partition,
    Queue, RateLimit, RetryPolicy, Value, Written,
};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep, timeout};

const NODES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/clients/python_js/scripted"
);

#[test]
#[ignore = "needs python3"]
fn the_scripted_behaviours_hold() {
    let mut process = Command::new("python3")
        .args(["-B", NODES, "Rust"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let nodes = Nodes(Arc::new(Mutex::new(Pipes {
        input: BufWriter::new(process.stdin.take().unwrap()),
        output: BufReader::new(process.stdout.take().unwrap()),
        began_at: Instant::now(),
    })));

    // Each trial has a runtime of its own, which ends its tasks.
    while let Some(plan) = nodes.ask(json!({"event": "next"})) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        let plan = serde_json::from_value(plan).unwrap();
        runtime.unwrap().block_on(run_trial(&nodes, plan));
    }
    assert!(process.wait().unwrap().success());
}

/// The other process, which is also the client's connector.
#[derive(Clone)]
struct Nodes(Arc<Mutex<Pipes>>);

struct Pipes {
    input: BufWriter<ChildStdin>,
    output: BufReader<ChildStdout>,
    began_at: Instant,
}

impl Nodes {
    fn tell(&self, mut message: Json) {
        let mut pipes = self.0.lock().unwrap();
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        message["at"] = pipes.began_at.elapsed().as_secs_f64().into();
        message["wall"] = wall.as_secs_f64().into();
        writeln!(pipes.input, "{message}").unwrap();
    }

    /// `None` once the process has ended.
    fn ask(&self, message: Json) -> Option<Json> {
        self.tell(message);
        let mut pipes = self.0.lock().unwrap();
        pipes.input.flush().unwrap();
        let mut line = String::new();
        pipes.output.read_line(&mut line).unwrap();
        serde_json::from_str(&line).ok()
    }

    fn note(&self, text: &str) {
        self.tell(json!({"event": "note", "text": text}));
    }

    fn reporter(&self) -> impl Fn(&Error) + Send + Sync + use<> {
        let nodes = self.clone();
        move |error| nodes.note(&format!("reported {}", class_of(error)))
    }

    /// Carries one request and its answer, until either side closes the connection.
    async fn relay(self, connection: Json, mut stream: DuplexStream) -> Option<()> {
        let mut request = Vec::new();
        while !is_whole(&request) {
            let length = stream.read_buf(&mut request).await.ok()?;
            if length == 0 {
                return None;
            }
        }

        let text = String::from_utf8(request).unwrap();
        let mut message = json!({"event": "request", "connection": connection, "text": text});
        loop {
            let reply = self.ask(message).unwrap();
            let text = reply["text"].as_str().unwrap();
            stream.write_all(text.as_bytes()).await.ok()?;
            let wait = seconds(&reply["wait"])?;
            if timeout(wait, stream.read_u8()).await.is_ok() {
                return None;
            }
            message = json!({"event": "resume", "connection": connection});
        }
    }
}

fn is_whole(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request);
    text.split_once("\r\n\r\n").is_some_and(|(head, body)| {
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        length.unwrap_or("0") == body.len().to_string()
    })
}

impl tower_service::Service<Uri> for Nodes {
    type Response = Socket;
    type Error = io::Error;
    type Future = Ready<io::Result<Socket>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let endpoint: u32 = uri.host().unwrap()["node".len()..].parse().unwrap();
        let connection = self.ask(json!({"event": "connect", "endpoint": endpoint}));
        let connection = connection.unwrap();
        if connection == "refused" {
            return ready(Err(io::ErrorKind::ConnectionRefused.into()));
        }
        if connection == "untrusted" {
            let flaw = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
            return ready(Err(io::Error::other(flaw)));
        }
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        tokio::spawn(self.clone().relay(connection, theirs));
        ready(Ok(Socket(TokioIo::new(ours))))
    }
}

struct Socket(TokioIo<DuplexStream>);

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Write for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[derive(Deserialize)]
struct Plan {
    tasks: Vec<Vec<Step>>,
    options: Options,
}

#[derive(Deserialize)]
struct Options {
    endpoints: u32,
    deadline: f64,
    lease: f64,
    max_attempts: Option<u32>,
    pipelining: Option<bool>,
    #[serde(default)]
    renewable: bool,
    #[serde(default)]
    replaces_key: bool,
}

#[derive(Deserialize)]
struct Step {
    call: String,
    args: Vec<Json>,
    options: Json,
}

impl Step {
    fn text(&self, index: usize) -> &str {
        self.args[index].as_str().unwrap()
    }

    fn count(&self) -> usize {
        self.args[0].as_u64().unwrap().try_into().unwrap()
    }

    fn option(&self, name: &str) -> Option<&str> {
        self.options[name].as_str()
    }

    fn seconds(&self, name: &str) -> Option<Duration> {
        seconds(&self.options[name])
    }

    fn expiry(&self) -> Option<Expiry> {
        expiry_of(&self.options)
    }

    fn range(&self) -> KeyRange {
        KeyRange {
            prefix: self.option("prefix").map(Into::into),
            start: self.option("start").map(Into::into),
            end: self.option("end").map(Into::into),
            limit: self.options["limit"].as_u64(),
            reverse: self.options["reverse"] == true,
        }
    }

    fn page_size(&self) -> u64 {
        self.options["page_size"].as_u64().unwrap_or(1000)
    }
}

fn seconds(number: &Json) -> Option<Duration> {
    number.as_f64().map(Duration::from_secs_f64)
}

fn expiry_of(options: &Json) -> Option<Expiry> {
    let never = (options["expires_in"] == "never").then_some(Expiry::Never);
    let at = seconds(&options["expires_at"]).map(|time| Expiry::At(UNIX_EPOCH + time));
    never
        .or(at)
        .or(seconds(&options["expires_in"]).map(Expiry::In))
}

/// Applies a builder's method if the step has its argument.
fn given<B, A>(builder: B, argument: Option<A>, method: impl FnOnce(B, A) -> B) -> B {
    match argument {
        Some(argument) => method(builder, argument),
        None => builder,
    }
}

/// Awaits a builder, with the step's expiry if it has one.
macro_rules! expiring {
    ($builder:expr, $step:expr) => {
        given($builder, $step.expiry(), |builder, expiry| {
            builder.expiry(expiry)
        })
        .await?
    };
}

fn builder(endpoints: &str, options: &Options) -> ClientBuilder {
    if !options.renewable {
        return K2vClient::builder("garage", endpoints, "id", "secret");
    }
    let replaces_key = options.replaces_key;
    let serials = AtomicU32::new(1);
    ClientBuilder::with_credentials("garage", endpoints, move || {
        let serial = serials.fetch_add(1, Ordering::Relaxed);
        ready(Ok(Credentials {
            access_key_id: format!("id{}", if replaces_key { serial } else { 0 }),
            secret_access_key: "secret".into(),
            session_token: Some(format!("s{serial}")),
        }))
    })
}

async fn run_trial(nodes: &Nodes, Plan { tasks, options }: Plan) {
    nodes.0.lock().unwrap().began_at = Instant::now();
    let endpoints: Vec<_> = (0..options.endpoints)
        .map(|index| format!("http://node{index}"))
        .collect();
    let http = Client::builder(TokioExecutor::new()).build(nodes.clone());
    let client = builder(&endpoints.join(","), &options)
        .adopt_region()
        .pipelining(options.pipelining.unwrap_or(true))
        .http_client(HttpClient::from_hyper(http))
        .retry(RetryPolicy {
            deadline: Duration::from_secs_f64(options.deadline),
            ..RetryPolicy::default()
        });
    let bucket = client.build().unwrap().bucket("b");

    let items = bucket.partition("p");
    let lease = Duration::from_secs_f64(options.lease);
    let lock = Lock::new(&items, "lock").lease(lease);
    let queue = given(Queue::new(&items), options.max_attempts, |queue, most| {
        queue.dead_letter(most, &bucket.partition("dead"))
    });
    let running = tasks.iter().enumerate().map(|(index, steps)| {
        let task = Task {
            nodes: nodes.clone(),
            bucket: bucket.clone(),
            items: items.clone(),
            lease,
            lock: lock.clone().on_interruption(nodes.reporter()),
            queue: queue.clone().lease(lease).on_interruption(nodes.reporter()),
            held: None,
            jobs: Vec::new(),
        };
        task.run(index, steps)
    });
    join_all(running).await;
}

struct Task {
    nodes: Nodes,
    bucket: Bucket,
    items: Partition,
    lease: Duration,
    lock: Lock,
    queue: Queue,
    held: Option<HeldLock>,
    jobs: Vec<Job>,
}

impl Task {
    async fn run(mut self, task: usize, steps: &[Step]) {
        for step in steps {
            let outcome = match Box::pin(self.call(step)).await {
                Ok(value) => json!({"event": "outcome", "task": task, "value": value}),
                Err(error) => json!({
                    "event": "outcome",
                    "task": task,
                    "error": class_of(&error),
                    "message": format!("{error:?}"),
                    "id": error.request_id(),
                }),
            };
            self.nodes.tell(outcome);
        }
    }

    async fn call(&mut self, step: &Step) -> Result<Json, Error> {
        let items = &self.items;
        Ok(match step.call.as_str() {
            "sleep" => {
                sleep(seconds(&step.args[0]).unwrap()).await;
                Json::Null
            }
            "get" => joined(&items.get(step.text(0)).await?.values, ",").into(),
            "get_many" => {
                let keys: Vec<String> = serde_json::from_value(step.args[0].clone()).unwrap();
                let found = items.get_many(&keys).await?;
                let values = keys.iter().map(|key| joined(&found[key].values, ","));
                values.collect()
            }
            "poll" => {
                let wait = step.seconds("timeout").unwrap();
                let item = items.poll(step.text(0), &step.text(1).into(), wait).await?;
                item.map(|item| joined(&item.values, ",")).into()
            }
            "items" => {
                let listing = items.items().range(step.range());
                let values = listing
                    .page_size(step.page_size())
                    .map_ok(|entry| joined(&entry.item.values, ","));
                values.try_collect::<Vec<_>>().await?.into()
            }
            "keys" => {
                let listing = items.items().range(step.range());
                let keys = listing.page_size(step.page_size()).keys();
                keys.try_collect::<Vec<_>>().await?.into()
            }
            "partitions" => {
                let listing = self.bucket.partitions().range(step.range());
                let keys = listing
                    .page_size(step.page_size())
                    .map_ok(|counts| counts.partition_key);
                keys.try_collect::<Vec<_>>().await?.into()
            }
            "watch" => self.watch(step).await?,
            "acquire" | "is_held" | "renew" | "release" | "hold" => self.call_lock(step).await?,
            "put" | "take_jobs" | "ack" | "retry" | "extend" => self.call_queue(step).await?,
            "work" => self.work(step).await?,
            "hit" | "forget_hits" => self.call_rate_limit(step).await?,
            _ => self.write(step).await?,
        })
    }

    async fn write(&self, step: &Step) -> Result<Json, Error> {
        let items = &self.items;
        let token = step.option("token").map(CausalityToken::from);
        let etag = step.option("etag").map(Into::into);
        let key = || step.text(0);
        let value = || step.text(1).to_owned();
        Ok(match step.call.as_str() {
            "set" => etag_of(&expiring!(items.set(key(), value()), step)),
            "create" => etag_of(&expiring!(items.create(key(), value()), step)),
            "replace" => etag_of(&expiring!(
                items.replace(key(), value(), etag.as_ref().unwrap()),
                step
            )),
            "insert" => {
                let insert = items.insert(key(), value());
                let insert = given(insert, token.as_ref(), k2v_client::Insert::token);
                etag_of(&expiring!(insert, step))
            }
            "set_many" => {
                let pairs = step.args[0].as_object().unwrap().iter();
                let pairs = pairs.map(|(key, value)| (key, value.as_str().unwrap().to_owned()));
                let expiry = step.expiry().unwrap_or(Expiry::Never);
                let written = items.set_many(pairs, expiry).await?;
                written.iter().map(etag_of).collect()
            }
            "transact" => {
                let ops: Vec<_> = step.args.iter().map(operation).collect();
                items.transact(&ops).await?;
                Json::Null
            }
            "delete" => match &token {
                Some(token) => json!(self.bucket.delete_item("p", key(), token).await?),
                None => {
                    let deletion = items.delete(key());
                    json!(given(deletion, etag.as_ref(), k2v_client::Write::if_match).await?)
                }
            },
            "pop" => {
                let taken = items.pop(key()).await?;
                let text = taken.map(|taken| taken.values.concat());
                String::from_utf8(text.unwrap_or_default()).unwrap().into()
            }
            "incr" => expiring!(items.incr(key(), 1), step).into(),
            "touch" => items.touch(key(), step.expiry().unwrap()).await?.into(),
            "take" => {
                let wait = step.seconds("wait").unwrap_or_default();
                let taken = items.take_waiting(&step.range(), wait).await?;
                let texts = taken.iter().map(|taken| taken.values.concat());
                texts.map(|text| String::from_utf8(text).unwrap()).collect()
            }
            "delete_range" => self.delete_range(step).await?.into(),
            "update" => {
                let update = items.update(key(), |old| {
                    self.nodes.note("change");
                    if step.options["deletes"] == true {
                        return Value::Tombstone;
                    }
                    let old = old.cloned().unwrap_or_default();
                    Value::Data([&old[..], b"+"].concat().into())
                });
                expiring!(update, step);
                Json::Null
            }
            "resolve" => {
                let merge = |values: &[Value]| Value::Data(joined(values, "+").into());
                expiring!(items.resolve(key(), merge), step);
                Json::Null
            }
            "write" => {
                let entries: Vec<_> = step.args.iter().map(batch_entry).collect();
                let written = self.bucket.write_batch(&entries).await?;
                written.iter().map(etag_of).collect()
            }
            "revoke" => json!(self.bucket.revoke(key()).await?),
            "delete_partitions" => self.bucket.delete_partitions(key()).await?.into(),
            other => panic!("there is no step {other}"),
        })
    }

    async fn delete_range(&self, step: &Step) -> Result<u64, Error> {
        let [prefix, start, end] = ["prefix", "start", "end"].map(|name| step.option(name));
        if let (Some(prefix), None, None) = (prefix, start, end) {
            return self.items.delete_prefix(prefix).await;
        }
        let range = given(BatchDelete::all("p"), prefix, BatchDelete::prefix);
        let range = given(range, start, BatchDelete::start);
        let range = given(range, end, BatchDelete::end);
        Ok(self.bucket.delete_batch(&[range]).await?[0])
    }

    async fn call_rate_limit(&self, step: &Step) -> Result<Json, Error> {
        let rate = RateLimit::new(&self.items, 2, Duration::from_secs(10));
        if step.call == "forget_hits" {
            return Ok(json!(rate.reset(step.text(0)).await?));
        }
        let cost = step.options["cost"].as_u64().unwrap_or(1);
        let hit = rate.hit(step.text(0), cost.try_into().unwrap()).await?;
        Ok(json!([hit.allowed, hit.remaining]))
    }

    async fn watch(&self, step: &Step) -> Result<Json, Error> {
        let events = self.items.watch().on_interruption(self.nodes.reporter());
        let events = given(events, step.option("since"), |events, cursor| {
            events.since(cursor.into())
        });
        let prune = step.options.get("prune");
        let events = given(events, prune, |events, _| events.prune());
        let shown = events.try_filter_map(|event| {
            ready(Ok(match event {
                Event::Item { entry, .. } => Some(entry.sort_key),
                Event::Reset { reason, .. } => Some(format!("reset {reason:?}").to_lowercase()),
                Event::Ready => Some("ready".to_owned()),
                Event::Prune(prune) => {
                    let keys = step.args[1..].iter().filter_map(Json::as_str);
                    let deleted: Vec<_> = keys.filter(|key| prune.is_deleted(key)).collect();
                    Some(format!("prune {}", deleted.join(" ")))
                }
                Event::Cursor(_) => None,
            }))
        });
        let seen: Vec<_> = shown.take(step.count()).try_collect().await?;
        Ok(seen.into())
    }

    async fn call_lock(&mut self, step: &Step) -> Result<Json, Error> {
        Ok(match step.call.as_str() {
            "acquire" => {
                self.held = match step.seconds("wait") {
                    Some(wait) => self.lock.try_acquire(wait).await?,
                    None => Some(self.lock.acquire().await?),
                };
                self.held.as_ref().map(HeldLock::fence).into()
            }
            "is_held" => self.held.as_ref().is_some_and(HeldLock::is_held).into(),
            "renew" => self.held.as_mut().unwrap().renew().await?.into(),
            "release" => self.held.take().unwrap().release().await?.into(),
            _ => {
                let work = |_| sleep(seconds(&step.args[0]).unwrap());
                self.lock.acquire().await?.run(work).await?;
                Json::Null
            }
        })
    }

    async fn call_queue(&mut self, step: &Step) -> Result<Json, Error> {
        let delay = step.seconds("delay").unwrap_or_default();
        Ok(match step.call.as_str() {
            "put" => {
                let value = step.text(0).to_owned();
                self.queue.put_delayed(value, delay).await?;
                Json::Null
            }
            "take_jobs" => {
                let wait = step.seconds("wait").unwrap_or_default();
                let limit = step.options["limit"].as_u64().unwrap_or(1);
                self.jobs = self.queue.take(wait, limit).await?;
                self.jobs.iter().map(shown).collect()
            }
            "ack" => self.jobs.remove(0).ack().await?.into(),
            "retry" => self.jobs.remove(0).retry(delay).await?.into(),
            _ => {
                let lease = step.seconds("lease").unwrap_or(self.lease);
                self.jobs[0].extend(lease).await?.into()
            }
        })
    }

    async fn work(&self, step: &Step) -> Result<Json, Error> {
        let jobs = match step.seconds("stop_after") {
            Some(time) => self.queue.jobs_until(sleep(time)),
            None => self.queue.jobs(),
        };
        let mut jobs = jobs.take(step.count());
        let mut worked = Vec::new();
        while let Some(job) = jobs.try_next().await? {
            if let Some(lease) = step.seconds("extends") {
                job.extend(lease).await?;
            }
            sleep(seconds(&step.args[1]).unwrap()).await;
            let name = shown(&job);
            let was_held = match step.option("then") {
                Some("leave") => None,
                Some("retry") => Some(job.retry(Duration::ZERO).await?),
                _ => Some(job.ack().await?),
            };
            worked.push(json!([name, was_held]));
        }
        Ok(worked.into())
    }
}

fn operation(op: &Json) -> Op {
    let key = op[1].as_str().unwrap();
    match op[0].as_str().unwrap() {
        "check" => Op::check(key, &Condition::Exists),
        "get" => Op::get(key),
        "set" => Op::set(key, "x"),
        "delete" => Op::delete(key),
        "pop" => Op::delete(key).and_get(),
        "incr" => Op::incr(key, 1),
        "touch" => Op::touch(key, Expiry::Never),
        "enqueue" => Op::enqueue(key, "x"),
        other => panic!("there is no operation {other}"),
    }
}

fn batch_entry(entry: &Json) -> BatchInsert {
    let text = |name: &str| entry[name].as_str();
    let value = text("value").unwrap().to_owned();
    let mut insert = BatchInsert::new("p", text("key").unwrap(), value);
    insert.token = text("token").map(Into::into);
    insert.expiry = expiry_of(entry);
    given(insert, text("condition"), |insert, _| insert.if_absent())
}

fn joined(values: &[Value], separator: &str) -> String {
    let live = values.iter().filter_map(Value::data);
    let texts: Vec<_> = live.map(|data| String::from_utf8_lossy(data)).collect();
    texts.join(separator)
}

fn etag_of(written: &Written) -> Json {
    written.etag.as_str().into()
}

fn shown(job: &Job) -> String {
    format!("{}#{}", job.name, job.attempts)
}

fn class_of(error: &Error) -> &'static str {
    match (error, error.class()) {
        (Error::SlowDown(_), _) => "slow_down",
        (Error::LockLost(_), _) => "lock_lost",
        (Error::LeaseLost { .. }, _) => "lease_lost",
        (_, ErrorClass::InvalidRequest) => "invalid",
        (_, ErrorClass::InvalidData) => "invalid_data",
        (_, ErrorClass::Denied) => "denied",
        (_, ErrorClass::PreconditionFailed) => "precondition",
        (_, ErrorClass::Unavailable) => "unavailable",
        (_, ErrorClass::OutcomeUnknown) => "unknown",
    }
}
