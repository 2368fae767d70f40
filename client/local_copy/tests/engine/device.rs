//! A driver that keeps the engine's requests for the test to answer.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use troupe_local_copy::engine::{
    self, Driver, Effect, Engine, Handle, Host, Now, Request, RequestId, RequestKind, Response,
};
use troupe_local_copy::{Bytes, Edit, Item, Options, Range, Result, Scope};

pub(crate) const WALL_TIME: f64 = 1_800_000_000.0;

pub(crate) struct Device {
    pub(crate) copy: Handle,
    pub(crate) requests: BTreeMap<RequestId, Request>,
    /// The effects that are meant for the application.
    pub(crate) told: Vec<Effect>,
    pub(crate) wake_at: Option<Duration>,
    pub(crate) is_finished: bool,
    engine: Engine,
    time: Duration,
    last_event_id: u32,
}

struct StoppedClock;

impl Host for StoppedClock {
    fn wall_time(&self) -> f64 {
        WALL_TIME
    }

    fn wake(&self) {}
}

impl Device {
    pub(crate) fn try_open(path: &Path, scope: Scope, options: Options) -> Result<Self> {
        let driver = Driver {
            host: Arc::new(StoppedClock),
            seed: rand::random(),
            can_renew_credentials: false,
            shared_watch: None,
        };
        let (copy, engine) = engine::open(path, scope, options, driver)?;
        let mut device = Self {
            copy,
            requests: BTreeMap::new(),
            told: Vec::new(),
            wake_at: None,
            is_finished: false,
            engine,
            time: Duration::ZERO,
            last_event_id: 0,
        };
        device.run();
        Ok(device)
    }

    /// Opens the local copy of the partition `key`, or of a prefix if `key` ends with a slash.
    pub(crate) fn open(path: &Path, key: &str, options: Options) -> Self {
        let scope = if key.ends_with('/') {
            Scope::Prefix(key.into())
        } else {
            Scope::Partition(key.into())
        };
        Self::try_open(path, scope, options).expect("the file opens")
    }

    /// Turns the engine until it waits for a request or for a later time.
    pub(crate) fn run(&mut self) {
        loop {
            let turn = self.engine.turn(Now {
                monotonic: self.time,
                wall: WALL_TIME,
                cluster: WALL_TIME,
                answered_at: Some(self.time),
            });
            self.wake_at = turn.wake_at;
            self.is_finished = turn.is_finished;

            let mut has_run_job = false;
            for effect in turn.effects {
                match effect {
                    Effect::Send(id, request) => _ = self.requests.insert(id, request),
                    Effect::Cancel(id) => _ = self.requests.remove(&id),
                    Effect::Run(job) => {
                        job.run();
                        has_run_job = true;
                    }
                    effect => self.told.push(effect),
                }
            }
            if !has_run_job && self.wake_at.is_none_or(|wake_at| wake_at > self.time) {
                return;
            }
        }
    }

    pub(crate) fn wait(&mut self, seconds: f64) {
        let end = self.time + Duration::from_secs_f64(seconds);
        self.run();
        while self.time < end {
            self.time = self.wake_at.unwrap_or(end).min(end);
            self.run();
        }
    }

    pub(crate) fn set(&mut self, partition_key: &str, sort_key: &str, value: Option<&str>) {
        let edit = Edit {
            sort_key: sort_key.to_owned(),
            value: value.map(|value| Bytes::from(value.to_owned())),
            based_on: None,
        };
        self.copy
            .edit(partition_key, vec![edit])
            .expect("the edit is stored");
        self.run();
    }

    /// Returns a partition's items as `key=value|value`.
    pub(crate) fn items(&self, partition_key: &str) -> Vec<String> {
        let items = self
            .copy
            .peek(partition_key, &Range::default())
            .expect("the file is readable");
        items.iter().map(describe).collect()
    }

    pub(crate) fn refused(&self) -> Vec<String> {
        let refused = self.copy.status().refused;
        refused
            .iter()
            .map(|(key, error)| format!("{}: {}", key.sort_key, error.code))
            .collect()
    }

    /// Returns the open watch of a partition, or the tag watch of a prefix, with its body.
    pub(crate) fn watch(&self, key: &str) -> Option<(RequestId, Value)> {
        self.open_requests(RequestKind::Watch)
            .find(|(_, body)| body["partitions"][0] == key || body["prefix"] == key)
    }

    /// Returns the batch in flight, with its writes.
    pub(crate) fn batch(&self) -> Option<(RequestId, Value)> {
        self.open_requests(RequestKind::Batch).next()
    }

    /// Sends events on the watch of `key`, each with a new id.
    pub(crate) fn deliver(&mut self, key: &str, events: &[(&str, Value)]) {
        let (id, _) = self
            .watch(key)
            .unwrap_or_else(|| panic!("{key} is not watched: {:?}", self.requests));
        self.deliver_to(id, events);
    }

    pub(crate) fn deliver_to(&mut self, id: RequestId, events: &[(&str, Value)]) {
        for (name, data) in events {
            self.last_event_id += 1;
            let event = format!(
                "event: {name}\nid: e{}\ndata: {data}\n\n",
                self.last_event_id
            );
            self.engine.receive(id, event.as_bytes());
        }
        // A long task pauses between its steps.
        self.wait(0.05);
    }

    /// Answers the first watch of a partition with these items.
    pub(crate) fn list(&mut self, partition_key: &str, items: &[(&str, &str)]) {
        let items = items
            .iter()
            .map(|(key, value)| item(partition_key, key, Some(value)));
        let events: Vec<_> = [reset("new")]
            .into_iter()
            .chain(items)
            .chain([ready()])
            .collect();
        self.deliver(partition_key, &events);
    }

    pub(crate) fn complete(&mut self, id: RequestId, result: Result<Value>) {
        self.requests.remove(&id);
        let response = |body: Value| Response {
            stamp: Some("stamp".to_owned()),
            body: body.to_string().into_bytes(),
        };
        self.engine.complete(id, result.map(response));
        self.run();
    }

    /// Answers the read of the device's receipt with this value in base64, or `null`. Returns the receipt's key.
    pub(crate) fn answer_receipt(&mut self, value: &Value) -> Value {
        let (id, body) = self
            .open_requests(RequestKind::Read)
            .next()
            .expect("the receipt is read");
        let key = body["ops"][0]["sk"].clone();
        self.complete(
            id,
            Ok(json!({"results": [{"sk": key, "v": [value], "etag": "\"r\""}]})),
        );
        key
    }

    /// Tells the device that it has no receipt, if it has asked.
    pub(crate) fn answer_receipt_if_read(&mut self) {
        while self.open_requests(RequestKind::Read).next().is_some() {
            self.answer_receipt(&Value::Null);
        }
    }

    /// Confirms the batch in flight, and returns the keys of its items.
    pub(crate) fn accept_batch(&mut self) -> Vec<String> {
        let (id, writes) = self.batch().expect("a batch is in flight");
        self.complete(id, Ok(json!([])));
        let keys = writes
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|write| write["sk"].as_str());
        keys.filter(|key| !key.starts_with('~'))
            .map(str::to_owned)
            .collect()
    }

    fn open_requests(&self, kind: RequestKind) -> impl Iterator<Item = (RequestId, Value)> {
        let requests = self
            .requests
            .iter()
            .filter(move |(_, request)| request.kind == kind);
        requests.map(|(id, request)| {
            (
                *id,
                serde_json::from_slice(&request.body).unwrap_or_default(),
            )
        })
    }
}

/// Returns a temporary directory, in memory if possible, because these tests make thousands of durable commits.
pub(crate) fn tempdir() -> std::io::Result<tempfile::TempDir> {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())
}

pub(crate) fn describe(item: &Item) -> String {
    let values: Vec<_> = item
        .values
        .iter()
        .map(|value| String::from_utf8_lossy(value))
        .collect();
    format!("{}={}", item.sort_key, values.join("|"))
}

pub(crate) fn item(
    partition_key: &str,
    sort_key: &str,
    value: Option<&str>,
) -> (&'static str, Value) {
    let encoded = value.map(|value| BASE64_STANDARD.encode(value));
    let etag = format!("\"{}\"", value.unwrap_or_default());
    (
        "item",
        json!({"pk": partition_key, "sk": sort_key, "v": [encoded], "ct": "token", "etag": etag}),
    )
}

pub(crate) fn reset(reason: &str) -> (&'static str, Value) {
    ("reset", json!({"pk": null, "reason": reason}))
}

pub(crate) fn tag(partition_key: &str, tag: Option<&str>) -> (&'static str, Value) {
    ("partition", json!({"pk": partition_key, "tag": tag}))
}

pub(crate) fn ready() -> (&'static str, Value) {
    ("ready", json!({}))
}
