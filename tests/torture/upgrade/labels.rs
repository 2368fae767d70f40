//! A client for the format version that `next_version.patch` adds. In that version a value may have
//! a *label*: a number that `PUT …?label=7` stores with the value, and that a read returns in the
//! header `x-troupe-label`.
//!
//! The client sends a label with every write, whichever binary is running. If a node rejects the
//! label, the client writes the value without it. So the first label is stored as soon as any node
//! accepts labels.

use crate::caller::{Caller, call};
use crate::cluster::TestCluster;
use rand::RngExt;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use troupe_base::limits::VALUE_WITH_ITEM_BYTES_MAX;
use troupe_base::lock;
use troupe_harness::percent::query_of;
use troupe_harness::{BUCKET, Request};

const PARTITIONS: usize = 4;

/// The shortest pause between two values. It keeps them few, since the checks read each many times.
const REST_MIN: Duration = Duration::from_millis(20);

/// The ways in which a value is written. Each passes through other code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Plain,
    /// Its bytes get a row of their own.
    Large,
    /// It travels in a proposal.
    Conditional,
    Expiring,
    /// A transaction writes it again, with another expiry.
    Touched,
    /// It becomes a tombstone within a second, and the hashes of its replicas must still agree.
    Expired,
}

const WAYS: [Way; 6] = [
    Way::Plain,
    Way::Large,
    Way::Conditional,
    Way::Expiring,
    Way::Touched,
    Way::Expired,
];

/// An acknowledged value. Nothing else is written to its item.
#[derive(Clone, Debug)]
pub(super) struct WrittenValue {
    number: usize,
    way: Way,
    label: Option<u8>,
    /// The `ETag` that its write returned, unless a later write may have changed it. It is a hash,
    /// so both programs must compute the same.
    etag: Option<String>,
}

/// The thread that writes, and its record.
pub(super) struct LabelWriter {
    shared: Arc<WriterState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct WriterState {
    written: Mutex<Vec<WrittenValue>>,
    allows_labels: AtomicBool,
    is_over: AtomicBool,
}

impl LabelWriter {
    /// Starts a client beside others that pause this long between two calls.
    pub(super) fn start(cluster: &TestCluster, seed: u64, rest: Duration) -> LabelWriter {
        let mut caller = Caller::new(
            cluster.addrs(),
            &cluster.credentials,
            &cluster.violations,
            seed,
        );
        let shared = Arc::new(WriterState::default());
        let state = Arc::clone(&shared);
        let thread = std::thread::spawn(move || {
            for number in (0..).take_while(|_| !state.is_over.load(Ordering::SeqCst)) {
                if let Some(value) = write(&mut caller, number) {
                    if value.label.is_some() && !state.allows_labels.load(Ordering::SeqCst) {
                        let violation =
                            format!("{value:?} has a label, although nodes can go back");
                        caller.violations.add(violation);
                    }
                    lock(&state.written).push(value);
                }
                std::thread::sleep(rest.max(REST_MIN));
            }
        });
        LabelWriter {
            shared,
            thread: Some(thread),
        }
    }

    /// Call it before the upgrade is finalised. A node that takes a label earlier fails the run.
    pub(super) fn allow_labels(&self) {
        self.shared.allows_labels.store(true, Ordering::SeqCst);
    }

    /// What has been acknowledged so far, oldest first.
    pub(super) fn written(&self) -> Vec<WrittenValue> {
        lock(&self.shared.written).clone()
    }

    /// Waits for the last write, and ends the client.
    pub(super) fn stop(&mut self) {
        self.shared.is_over.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("a client does not panic");
        }
    }
}

impl Drop for LabelWriter {
    /// Like the other clients, it must not outlive the nodes' network.
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::SeqCst);
        // If it still runs, the run has failed already.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Fails unless these values include a labelled one for each way of writing.
pub(super) fn check_all_ways(values: &[WrittenValue]) -> Result<(), String> {
    let has_label = |way: &Way| {
        let mut of_way = values.iter().filter(|value| value.way == *way);
        of_way.any(|value| value.label.is_some())
    };
    match WAYS.iter().find(|way| !has_label(way)) {
        Some(way) => Err(format!("no value of the way {way:?} has a label")),
        None => Ok(()),
    }
}

/// Reads each value from `bucket` at a node, and compares its bytes, its label and its tag.
pub(super) fn check_values(
    cluster: &mut TestCluster,
    at: usize,
    bucket: &str,
    values: &[WrittenValue],
) -> Result<(), String> {
    let labelled = values.iter().filter(|value| value.label.is_some()).count();
    cluster.say(&format!(
        "{} values, {labelled} with a label, are read from {bucket} at node {at}",
        values.len()
    ));
    if values.is_empty() {
        return Err("no value was acknowledged".to_owned());
    }

    let node = cluster.members[at].addr;
    let caller = RefCell::new(Caller::new(
        vec![node],
        &cluster.credentials,
        &cluster.violations,
        0,
    ));
    for value in values.iter().filter(|value| value.way != Way::Expired) {
        let path = format!("/{bucket}/{}", value.partition());
        let query = query_of(&[("sort_key", &value.sort_key())]);
        let request = Request::new("GET", &path, &query).with("accept", "application/octet-stream");
        let answer = Cell::new(None);
        cluster.wait_until("a value can be read", |_| {
            let served = caller.borrow_mut().call(node, request.clone());
            let served = served.filter(|answer| answer.status != 503);
            answer.set(Some(served.ok_or("the node does not serve")?));
            Ok(())
        })?;
        let answer = answer.take().expect("the wait has ended");

        let label = value.label.map(|label| label.to_string());
        let has_label = answer.header("x-troupe-label") == label.as_deref();
        // A restore writes each value anew, which gives it another tag.
        let etag = value.etag.as_deref().filter(|_| bucket == BUCKET);
        let has_etag = etag.is_none_or(|etag| answer.header("etag") == Some(etag));
        if answer.text() != value.text() || !has_label || !has_etag {
            return Err(format!("{value:?} in {bucket} at node {at}: {answer}"));
        }
    }
    Ok(())
}

impl WrittenValue {
    fn partition(&self) -> String {
        format!("labels-{}", self.number % PARTITIONS)
    }

    fn sort_key(&self) -> String {
        self.number.to_string()
    }

    fn text(&self) -> String {
        let padding = match self.way {
            Way::Large => VALUE_WITH_ITEM_BYTES_MAX,
            _ => 0,
        };
        format!("value {}{}", self.number, "x".repeat(padding))
    }

    fn insertion(&self) -> Request {
        let sort_key = self.sort_key();
        let label = self.label.map(|label| label.to_string());
        let mut query = vec![("sort_key", sort_key.as_str())];
        query.extend(label.as_deref().map(|label| ("label", label)));
        match self.way {
            Way::Expiring => query.push(("ttl", "86400")),
            Way::Expired => query.push(("ttl", "1")),
            Way::Plain | Way::Large | Way::Conditional | Way::Touched => {}
        }

        let request = call("PUT", &self.partition(), &query).with_body(self.text());
        match self.way {
            Way::Conditional => request.with("if-none-match", "*"),
            _ => request,
        }
    }
}

/// Writes a new item through any node. `None` if that was not acknowledged.
fn write(caller: &mut Caller, number: usize) -> Option<WrittenValue> {
    let node = caller.pick();
    let mut value = WrittenValue {
        number,
        way: WAYS[number % WAYS.len()],
        label: Some(caller.rng.random_range(1..=u8::MAX)),
        etag: None,
    };

    // The old program does not know the parameter, and the new one refuses it until the upgrade is
    // finalised.
    let mut answer = caller.call(node, value.insertion())?;
    if answer.status == 400 {
        value.label = None;
        answer = caller.call(node, value.insertion())?;
    }
    if answer.status != 204 {
        return caller.excuse(&format!("{value:?} at {node}"), &answer);
    }

    if value.way == Way::Touched {
        let body = json!({ "ops": [{ "sk": value.sort_key(), "touch": true, "ttl": 86400 }] });
        let touch = call("POST", &value.partition(), &[("transact", "")]);
        let answer = caller.call(node, touch.with_body(body.to_string()))?;
        if answer.status != 200 {
            return caller.excuse(&format!("the touch of {value:?} at {node}"), &answer);
        }
    } else {
        value.etag = answer.header("etag").map(str::to_owned);
    }
    Some(value)
}
