//! The driver for `tests/clients/python_js/scripted`, whose `trial.py` describes the protocol.

use std::io::{self, BufRead, BufReader, BufWriter, Write as _};
use std::pin::Pin;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{BoxFuture, join_all, pending, ready};
use futures_util::{StreamExt, TryStreamExt};
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k2v_client::{
    Bucket, ClientBuilder, Credentials, CredentialsError, Error, Event, HttpClient, K2vClient,
    Lock, Partition, Queue, RateLimit, RetryPolicy, Value,
};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep, timeout};

use crate::steps::{Object, Objects, Step, class_of, data, expiring, given, seconds, text, utf8};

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

    // Each run has its own runtime, so that dropping the runtime ends the run's tasks.
    while let Some(plan) = nodes.ask(json!({"event": "next"})) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        let plan = serde_json::from_value(plan).unwrap();
        runtime.unwrap().block_on(run_probe(&nodes, plan));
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
        move |error| nodes.note(&format!("reported {}", short_class(error)))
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
    type Future = BoxFuture<'static, io::Result<Socket>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let endpoint: u32 = uri.host().unwrap()["node".len()..].parse().unwrap();
        let connection = self.ask(json!({"event": "connect", "endpoint": endpoint}));
        let connection = connection.unwrap();
        if connection == "refused" {
            return Box::pin(ready(Err(io::ErrorKind::ConnectionRefused.into())));
        }
        if connection == "unplugged" {
            return Box::pin(pending());
        }
        if connection == "untrusted" {
            let flaw = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
            return Box::pin(ready(Err(io::Error::other(flaw))));
        }
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        tokio::spawn(self.clone().relay(connection, theirs));
        Box::pin(ready(Ok(Socket(TokioIo::new(ours)))))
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
    #[serde(default)]
    backend: Vec<(f64, String)>,
}

fn builder(nodes: &Nodes, endpoints: &str, options: &Options) -> ClientBuilder {
    if !options.renewable {
        return K2vClient::builder("garage", endpoints, "id", "secret");
    }
    let replaces_key = options.replaces_key;
    let serials = AtomicU32::new(1);
    let backend = Mutex::new(options.backend.clone().into_iter());
    let nodes = nodes.clone();
    ClientBuilder::with_credentials("garage", endpoints, move || {
        let serial = serials.fetch_add(1, Ordering::Relaxed);
        let id = format!("id{}", if replaces_key { serial } else { 0 });
        let mut credentials = Credentials::new(id, "secret");
        credentials.session_token = Some(format!("s{serial}"));
        let credentials = credentials;
        let answer = backend.lock().unwrap().next();
        if answer.is_some() {
            nodes.note("asked");
        }
        async move {
            let Some((seconds, result)) = answer else {
                return Ok(credentials);
            };
            sleep(Duration::from_secs_f64(seconds)).await;
            match result.as_str() {
                "fails" => Err("the backend is down".into()),
                "denies" => Err(CredentialsError::denied("signed out")),
                _ => Ok(credentials),
            }
        }
    })
}

async fn run_probe(nodes: &Nodes, Plan { tasks, options }: Plan) {
    nodes.0.lock().unwrap().began_at = Instant::now();
    let endpoints: Vec<_> = (0..options.endpoints)
        .map(|index| format!("http://node{index}"))
        .collect();
    let http = Client::builder(TokioExecutor::new()).build(nodes.clone());
    let client = builder(nodes, &endpoints.join(","), &options)
        .auto_region()
        .pipelining(options.pipelining.unwrap_or(true))
        .http_client(HttpClient::from_hyper(http))
        .retry(RetryPolicy::default().deadline(Duration::from_secs_f64(options.deadline)));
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
            objects: Objects::default(),
            held: Json::Null,
            job: Json::Null,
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
    objects: Objects,
    /// The result of the last `acquire`.
    held: Json,
    /// The first job of the last `take_jobs`.
    job: Json,
}

impl Task {
    async fn run(mut self, task: usize, steps: &[Step]) {
        for step in steps {
            let result = match Box::pin(self.call(step)).await {
                Ok(value) => json!({"event": "outcome", "task": task, "value": value}),
                Err(error) => json!({
                    "event": "outcome",
                    "task": task,
                    "error": short_class(&error),
                    "message": format!("{error} {error:?}"),
                    "id": error.request_id(),
                }),
            };
            self.nodes.tell(result);
        }
    }

    async fn call(&mut self, step: &Step) -> Result<Json, Error> {
        let duration = || seconds(&step.args[0]).unwrap();
        match step.call.as_str() {
            "sleep" => sleep(duration()).await,
            "hold" => {
                self.lock
                    .acquire()
                    .await?
                    .run(|_| sleep(duration()))
                    .await?;
            }
            "update" => self.update(step).await?,
            "resolve" => {
                let merge = |values: &[Value]| {
                    let live = values.iter().filter_map(Value::data);
                    let texts: Vec<_> = live.map(|data| utf8(data)).collect();
                    Value::from(texts.join("+"))
                };
                expiring!(self.items.resolve(step.text(0), merge), step);
            }
            "put" | "transact" => _ = self.call_object(step).await?,
            "watch" => return self.watch(step).await,
            "work" => return self.work(step).await,
            _ => return Ok(plain(self.call_object(step).await?)),
        }
        Ok(Json::Null)
    }

    /// Makes a step of `steps.rs`, on the object that the name of the call implies.
    async fn call_object(&mut self, step: &Step) -> Result<Json, Error> {
        let on = match step.call.as_str() {
            "is_held" | "renew" | "release" => self.objects.get(&self.held),
            "ack" | "retry" | "extend" => self.objects.get(&self.job),
            "acquire" => Object::Lock(self.lock.clone()).into(),
            "put" | "take_jobs" => Object::Queue(self.queue.clone(), self.lease).into(),
            "hit" | "forget_hits" => {
                Object::RateLimit(RateLimit::new(&self.items, 2, Duration::from_secs(10))).into()
            }
            "write" | "partitions" | "delete_partitions" | "revoke" => {
                Object::Bucket(self.bucket.clone()).into()
            }
            _ => Object::Partition(self.bucket.clone(), self.items.clone()).into(),
        };

        let mut general = step.clone();
        match step.call.as_str() {
            "take_jobs" => general.call = "take".into(),
            "forget_hits" => general.call = "reset".into(),
            "write" => general.args = vec![step.args.iter().map(batch_entry).collect()],
            "transact" => general.args = vec![step.args.iter().map(operation).collect()],
            _ => {}
        }

        let result = self.objects.call(&on, &general).await?;
        match step.call.as_str() {
            "acquire" => self.held = result.clone(),
            "take_jobs" => self.job = result[0].clone(),
            _ => {}
        }
        Ok(result)
    }

    async fn update(&self, step: &Step) -> Result<(), Error> {
        let update = self.items.update(step.text(0), |old| {
            self.nodes.note("change");
            if step.options["deletes"] == true {
                return Value::Tombstone;
            }
            let old = old.cloned().unwrap_or_default();
            Value::Data([&old[..], b"+"].concat().into())
        });
        expiring!(update, step);
        Ok(())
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
                other => panic!("unknown event: {other:?}"),
            }))
        });
        let seen: Vec<_> = shown.take(count(step)).try_collect().await?;
        Ok(seen.into())
    }

    async fn work(&self, step: &Step) -> Result<Json, Error> {
        let jobs = match step.seconds("stop_after") {
            Some(time) => self.queue.jobs_until(sleep(time)),
            None => self.queue.jobs(),
        };
        let mut jobs = jobs.take(count(step));
        let mut worked = Vec::new();
        while let Some(job) = jobs.try_next().await? {
            if let Some(lease) = step.seconds("extends") {
                job.extend(lease).await?;
            }
            sleep(seconds(&step.args[1]).unwrap()).await;
            let name = format!("{}#{}", job.name, job.attempts);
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

/// How many events or jobs a step waits for.
fn count(step: &Step) -> usize {
    usize::deserialize(&step.args[0]).unwrap()
}

fn operation(op: &Json) -> Json {
    match text(&op[0]) {
        "check" => json!({"action": "check", "sort_key": op[1], "condition": "exists"}),
        "pop" => json!({"action": "delete", "sort_key": op[1], "get": true}),
        action => json!({"action": action, "sort_key": op[1], "value": "x"}),
    }
}

fn batch_entry(entry: &Json) -> Json {
    let mut fields = entry.clone();
    fields["partition_key"] = "p".into();
    fields["sort_key"] = entry["key"].clone();
    if entry["value"] == "delete" {
        fields["value"] = json!({"$": "delete"});
    }
    fields
}

/// A result in the form that all scripted drivers give it.
fn plain(result: Json) -> Json {
    if let Json::Array(elements) = result {
        return elements.into_iter().map(plain).collect();
    }
    if let Some(values) = result["values"].as_array() {
        let texts: Vec<_> = values.iter().map(|value| utf8(&data(value))).collect();
        return texts.join(",").into();
    }
    if let Some(attempts) = result.get("attempts") {
        return format!("{}#{attempts}", text(&result["name"])).into();
    }
    if let Some(allowed) = result.get("allowed") {
        return json!([allowed, result["remaining"]]);
    }
    let mut fields = ["etag", "partition_key", "fencing_token"].into_iter();
    let field = fields.find_map(|name| result.get(name));
    field.unwrap_or(&result).clone()
}

fn short_class(error: &Error) -> &'static str {
    match class_of(error) {
        "SlowDown" => "slow_down",
        "LockLost" => "lock_lost",
        "LeaseLost" => "lease_lost",
        "InvalidRequest" | "Conflict" => "invalid",
        "Denied" => "denied",
        "PreconditionFailed" => "precondition",
        "Unavailable" => "unavailable",
        "OutcomeUnknown" => "unknown",
        other => other,
    }
}
