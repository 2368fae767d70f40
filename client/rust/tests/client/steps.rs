//! Executes the library calls that a Python scenario requests. `scripted.rs` and `behaviours.rs`
//! share this code. `tests/clients/python_js/behaviours/remote.py` describes the format of the
//! calls.

use std::num::NonZeroU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use k2v_client::{
    BatchDelete, BatchInsert, BatchRead, Bucket, CausalityToken, Condition, Delegation, ETag,
    Error, ErrorClass, Events, Expiry, HeldLock, Item, Job, KeyRange, Lock, Op, OpResult,
    Partition, Prune, Queue, RateLimit, Scope, Taken, Value, Written,
};
use serde::Deserialize;
use serde_json::{Value as Json, json};

/// One call, in the spelling of the Python client.
#[derive(Clone, Deserialize)]
pub(crate) struct Step {
    pub(crate) call: String,
    pub(crate) args: Vec<Json>,
    pub(crate) options: Json,
}

impl Step {
    pub(crate) fn text(&self, index: usize) -> &str {
        text(&self.args[index])
    }

    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.options[name].as_str()
    }

    pub(crate) fn seconds(&self, name: &str) -> Option<Duration> {
        seconds(&self.options[name])
    }

    pub(crate) fn count(&self, name: &str) -> Option<u32> {
        self.options[name].as_u64().map(|n| n.try_into().unwrap())
    }

    pub(crate) fn list(&self, index: usize) -> impl Iterator<Item = &Json> {
        self.args[index].as_array().unwrap().iter()
    }

    fn range(&self) -> KeyRange {
        let mut range = KeyRange::all();
        range.prefix = self.option("prefix").map(Into::into);
        range.start = self.option("start").map(Into::into);
        range.end = self.option("end").map(Into::into);
        range.limit = self.options["limit"].as_u64();
        range.reverse = self.options["reverse"] == true;
        range
    }

    fn page_size(&self) -> u64 {
        self.options["page_size"].as_u64().unwrap_or(1000)
    }
}

/// Awaits a builder, with the step's expiry if it has one.
macro_rules! expiring {
    ($builder:expr, $step:expr) => {
        $crate::steps::given(
            $builder,
            $crate::steps::expiry(&$step.options),
            |builder, expiry| builder.expiry(expiry),
        )
        .await?
    };
}
pub(crate) use expiring;

/// Holds what a call may consume.
pub(crate) type Slot<T> = tokio::sync::Mutex<Option<T>>;

pub(crate) fn slot<T>(content: T) -> Slot<T> {
    Slot::new(Some(content))
}

/// What a step can be made on. The durations are the lease of the queue.
#[expect(clippy::large_enum_variant, reason = "a scenario makes only a few")]
pub(crate) enum Object {
    Bucket(Bucket),
    Partition(Bucket, Partition),
    Item(Item),
    Lock(Lock),
    Lease(Slot<HeldLock>),
    Queue(Queue, Duration),
    Job(Slot<Job>, Duration),
    RateLimit(RateLimit),
    Watch(Slot<Events>),
    Prune(Prune),
    /// With the job that it has given last.
    Jobs(
        Slot<BoxStream<'static, Result<Job, Error>>>,
        Duration,
        Slot<Json>,
    ),
}

/// The objects that results have named by a handle.
#[derive(Default)]
pub(crate) struct Objects(Mutex<Vec<Arc<Object>>>);

impl Objects {
    /// Adds the object's handle to its fields.
    pub(crate) fn keep(&self, object: Object, mut fields: Json) -> Json {
        let mut objects = self.0.lock().unwrap();
        fields["handle"] = objects.len().into();
        objects.push(Arc::new(object));
        fields
    }

    pub(crate) fn get(&self, reference: &Json) -> Arc<Object> {
        if reference["$"] == "partition" {
            let Object::Bucket(bucket) = &*self.get(&reference["bucket"]) else {
                panic!("{reference} is of no bucket");
            };
            let items = bucket.partition(text(&reference["key"]));
            return Arc::new(Object::Partition(bucket.clone(), items));
        }
        let handle = usize::deserialize(&reference["handle"]).unwrap();
        Arc::clone(&self.0.lock().unwrap()[handle])
    }

    pub(crate) async fn call(&self, on: &Object, step: &Step) -> Result<Json, Error> {
        Ok(match (on, step.call.as_str()) {
            (Object::Bucket(bucket), _) => self.call_bucket(bucket, step).await?,
            (Object::Partition(bucket, items), _) => self.read(bucket, items, step).await?,
            (Object::Item(item), "value") => item.value()?.map(|data| bytes(data)).into(),
            (Object::Item(item), "text") => item.value()?.map(|data| utf8(data)).into(),
            (Object::Item(item), "json") => item.json()?.or(step.args.first().cloned()).into(),
            (Object::Prune(prune), "is_deleted") => prune.is_deleted(step.text(0)).into(),
            (Object::Lock(lock), "acquire") => {
                let lease = acquire(lock, step).await?;
                lease.map(|lease| self.lease(lease)).into()
            }
            (Object::Lease(lease), _) => {
                call_held_lock(&mut *lease.lock().await, step).await?.into()
            }
            (Object::Queue(queue, lease), _) => self.call_queue(queue, *lease, step).await?,
            (Object::Job(job, lease), _) => call_job(&mut *job.lock().await, *lease, step).await?,
            (Object::RateLimit(rate), "reset") => json!(rate.reset(step.text(0)).await?),
            (Object::RateLimit(rate), "hit") => {
                let cost = step.count("cost").unwrap_or(1);
                let hit = rate.hit(step.text(0), cost).await?;
                let retry_after = hit.retry_after.as_secs_f64();
                json!({"allowed": hit.allowed, "remaining": hit.remaining, "retry_after": retry_after})
            }
            (_, other) => panic!("there is no step {other}"),
        })
    }

    async fn call_bucket(&self, bucket: &Bucket, step: &Step) -> Result<Json, Error> {
        Ok(match step.call.as_str() {
            "write" => {
                let entries: Vec<_> = step.list(0).map(batch_entry).collect();
                let written = bucket.write_batch(&entries).await?;
                written.iter().map(version).collect()
            }
            "read" => {
                let query = |keys: &Json| BatchRead::item(text(&keys[0]), text(&keys[1])).etags();
                let queries: Vec<_> = step.list(0).map(query).collect();
                let pages = bucket.read_batch(&queries).await?;
                let entries = pages.into_iter().map(|mut page| page.items.pop());
                let items = entries.map(|found| found.map(|e| self.item(&e.sort_key, e.item)));
                items.collect()
            }
            "partitions" => {
                let listing = bucket.partitions().range(step.range());
                let listing = given(listing, step.options.get("receipts"), |all, _| {
                    all.receipts()
                });
                let found = listing.page_size(step.page_size()).map_ok(
                    |counts| json!({"partition_key": counts.partition_key, "entries": counts.entries}),
                );
                found.try_collect::<Vec<_>>().await?.into()
            }
            "delete_partitions" => bucket.delete_partitions(step.text(0)).await?.into(),
            "delegate" => {
                let key = bucket.delegate(&delegation(step))?;
                json!({
                    "$": "credentials",
                    "access_key_id": key.access_key_id,
                    "secret_access_key": key.secret_access_key,
                    "session_token": key.session_token,
                })
            }
            "revoke" => match (step.option("subject"), step.option("partition")) {
                (Some(subject), _) => json!(bucket.revoke_subject(subject).await?),
                (_, Some(key)) => json!(bucket.revoke(Scope::Partition(key.into())).await?),
                _ => json!(bucket.revoke(step.text(0)).await?),
            },
            other => panic!("there is no step {other}"),
        })
    }

    async fn read(&self, bucket: &Bucket, items: &Partition, step: &Step) -> Result<Json, Error> {
        let key = || step.text(0);
        let listing = || {
            let listing = items.items().range(step.range());
            let listing = listing.page_size(step.page_size());
            given(listing, step.options.get("receipts"), |all, _| {
                all.receipts()
            })
        };
        Ok(match step.call.as_str() {
            "get" => self.item(key(), items.get(key()).await?),
            "get_many" => {
                let keys: Vec<_> = step.list(0).map(text).collect();
                let found = items.get_many(keys.clone()).await?;
                let shown = keys.iter().map(|key| self.item(key, found[*key].clone()));
                shown.collect()
            }
            "poll" => {
                let wait = step.seconds("timeout").unwrap_or(Duration::from_secs(300));
                let item = items.poll(key(), &step.text(1).into(), wait).await?;
                item.map(|item| self.item(key(), item)).into()
            }
            "items" => {
                let only_conflicts = step.options.get("conflicts_only");
                let entries = given(listing(), only_conflicts, |all, _| all.conflicts_only());
                let found = entries.map_ok(|entry| self.item(&entry.sort_key, entry.item));
                found.try_collect::<Vec<_>>().await?.into()
            }
            "keys" => {
                let keys = match step.count("page_size") {
                    Some(_) => listing().keys(),
                    None => items.keys(step.range()),
                };
                keys.try_collect::<Vec<_>>().await?.into()
            }
            "presign" => {
                let valid_for = step.seconds("expires_in");
                let valid_for = valid_for.unwrap_or(Duration::from_secs(3600));
                match step.option("method") {
                    Some("PUT") => items.presign_put(key(), valid_for)?.into(),
                    _ => items.presign_get(key(), valid_for)?.into(),
                }
            }
            _ => self.write(bucket, items, step).await?,
        })
    }

    async fn write(&self, bucket: &Bucket, items: &Partition, step: &Step) -> Result<Json, Error> {
        let token = step.option("token").map(CausalityToken::from);
        let etag = step.option("etag").map(ETag::from);
        let key = || step.text(0);
        let value = || data(&step.args[1]);
        Ok(match step.call.as_str() {
            "set" => version(&expiring!(items.set(key(), value()), step)),
            "create" => version(&expiring!(items.create(key(), value()), step)),
            "replace" => {
                let replacement = items.replace(key(), value(), &etag.unwrap());
                version(&expiring!(replacement, step))
            }
            "insert" => {
                let insert = items.insert(key(), value());
                let insert = given(insert, token.as_ref(), k2v_client::Insert::token);
                version(&expiring!(insert, step))
            }
            "set_many" => {
                let pairs = step.args[0].as_object().unwrap().iter();
                let pairs: Vec<_> = pairs.map(|(key, value)| (key, data(value))).collect();
                let expiry = expiry(&step.options).unwrap_or(Expiry::Never);
                let written = items.set_many(pairs, expiry).await?;
                written.iter().map(version).collect()
            }
            "transact" => {
                let ops: Vec<_> = step.list(0).map(operation).collect();
                let results = items.transact(&ops).await?;
                results.iter().map(|result| self.result(result)).collect()
            }
            "delete" => match &token {
                Some(token) => json!(bucket.delete_item(items.key(), key(), token).await?),
                None => {
                    let deletion = items.delete(key());
                    json!(given(deletion, etag.as_ref(), k2v_client::Write::if_match).await?)
                }
            },
            "pop" => match items.pop(key()).await? {
                Some(taken) => self.taken(taken),
                None => self.content(key(), Vec::new(), Vec::new()),
            },
            "incr" => {
                let number = |name: &str| integer(&step.options[name]);
                let addition = items.incr(key(), number("by").unwrap_or(1));
                let addition = given(addition, number("min"), k2v_client::Write::min);
                expiring!(given(addition, number("max"), k2v_client::Write::max), step).into()
            }
            "touch" => json!(items.touch(key(), expiry(&step.options).unwrap()).await?),
            "take" => {
                let taken = match step.seconds("wait") {
                    Some(wait) => items.take_waiting(&step.range(), wait).await?,
                    None => items.take(&step.range()).await?,
                };
                taken.into_iter().map(|taken| self.taken(taken)).collect()
            }
            "delete_range" => delete_range(bucket, items, step).await?.into(),
            other => panic!("there is no step {other}"),
        })
    }

    async fn call_queue(&self, queue: &Queue, lease: Duration, step: &Step) -> Result<Json, Error> {
        Ok(match (step.call.as_str(), step.seconds("delay")) {
            ("put", None) => queue.put(data(&step.args[0])).await?.into(),
            ("put", Some(delay)) => queue.put_delayed(data(&step.args[0]), delay).await?.into(),
            ("take", _) => {
                let wait = step.seconds("wait").unwrap_or_default();
                let limit = step.options["limit"].as_u64().unwrap_or(1);
                let mut jobs = Vec::new();
                for job in queue.take(wait, limit).await? {
                    jobs.push(self.job(job, lease).await);
                }
                jobs.into()
            }
            ("stats", _) => {
                let stats = queue.stats().await?;
                json!({
                    "due": stats.due,
                    "delayed": stats.delayed,
                    "leased": stats.leased,
                    "dead": stats.dead,
                    "oldest_age": stats.oldest_age.as_secs_f64(),
                })
            }
            (other, _) => panic!("there is no step {other}"),
        })
    }

    pub(crate) fn item(&self, sort_key: &str, item: Item) -> Json {
        let mut values = Vec::new();
        let mut expires = Vec::new();
        for (index, value) in item.values.iter().enumerate() {
            if let Some(data) = value.data() {
                values.push(bytes(data));
                expires.push(item.expires.get(index).copied().flatten().map(unix_time));
            }
        }
        let fields = json!({
            "sort_key": sort_key,
            "values": values,
            "expires": expires,
            "exists": !item.is_tombstone(),
            "has_tombstone": item.values.contains(&Value::Tombstone),
            "token": item.token.as_str(),
            "etag": item.etag.as_ref().map(ETag::as_str),
        });
        self.keep(Object::Item(item), fields)
    }

    /// Values without a version, as an item.
    pub(crate) fn content(
        &self,
        sort_key: &str,
        values: Vec<Value>,
        expires: Vec<Option<SystemTime>>,
    ) -> Json {
        let mut item = Item::new("".into(), values);
        item.expires = expires;
        self.item(sort_key, item)
    }

    fn taken(&self, taken: Taken) -> Json {
        let values = taken.values.into_iter().map(Value::Data).collect();
        self.content(&taken.sort_key, values, taken.expires)
    }

    fn result(&self, result: &OpResult) -> Json {
        let before = result.values.clone();
        json!({
            "sort_key": result.sort_key,
            "existed": result.existed,
            "etag": result.etag.as_ref().map(ETag::as_str),
            "sum": result.sum,
            "expires": result.expires_at().map(unix_time),
            "before": before.map(|values| self.content(&result.sort_key, values, Vec::new())),
        })
    }

    fn lease(&self, lease: HeldLock) -> Json {
        let fields = json!({"fencing_token": lease.fencing_token()});
        self.keep(Object::Lease(slot(lease)), fields)
    }

    pub(crate) async fn job(&self, job: Job, lease: Duration) -> Json {
        let sort_key = job.key().await;
        let fields = json!({"name": job.name, "attempts": job.attempts, "sort_key": sort_key});
        self.keep(Object::Job(slot(job), lease), fields)
    }
}

pub(crate) async fn acquire(lock: &Lock, step: &Step) -> Result<Option<HeldLock>, Error> {
    match step.seconds("wait") {
        Some(wait) => lock.try_acquire(wait).await,
        None => lock.acquire().await.map(Some),
    }
}

/// The compiler refuses a call on a released lease. Here it is false, as in the other clients.
async fn call_held_lock(slot: &mut Option<HeldLock>, step: &Step) -> Result<bool, Error> {
    match (slot.as_mut(), step.call.as_str()) {
        (None, _) => Ok(false),
        (Some(lease), "is_held") => Ok(lease.is_held()),
        (Some(lease), "renew") => lease.renew().await,
        (Some(_), "release") => slot.take().unwrap().release().await,
        (_, other) => panic!("there is no step {other}"),
    }
}

/// Executes a step on the job in `slot`. In Rust, a call on a job that was already acknowledged or
/// retried does not compile, so such a step returns false here, as it does in the other clients.
async fn call_job(slot: &mut Option<Job>, lease: Duration, step: &Step) -> Result<Json, Error> {
    let Some(job) = slot else {
        assert!(["extend", "ack", "retry"].contains(&step.call.as_str()));
        return Ok(false.into());
    };
    let lease = step.seconds("lease").unwrap_or(lease);
    Ok(match step.call.as_str() {
        "text" => utf8(&job.value).into(),
        "json" => job.json()?,
        "extend" => job.extend(lease).await?.into(),
        "ack" => slot.take().unwrap().ack().await?.into(),
        "retry" => match step.seconds("delay") {
            Some(delay) => slot.take().unwrap().retry(delay).await?.into(),
            None => slot.take().unwrap().retry_later().await?.into(),
        },
        other => panic!("there is no step {other}"),
    })
}

async fn delete_range(bucket: &Bucket, items: &Partition, step: &Step) -> Result<u64, Error> {
    let [prefix, start, end] = ["prefix", "start", "end"].map(|name| step.option(name));
    if let (Some(prefix), None, None) = (prefix, start, end) {
        return items.delete_prefix(prefix).await;
    }
    let range = given(BatchDelete::all(items.key()), prefix, BatchDelete::prefix);
    let range = given(range, start, BatchDelete::start);
    let range = given(range, end, BatchDelete::end);
    Ok(bucket.delete_ranges(&[range]).await?[0])
}

fn delegation(step: &Step) -> Delegation {
    let limit = |name: &str| step.options[name].as_u64().and_then(NonZeroU64::new);
    let prefix = step.option("prefix").map(Into::into);
    let partition = step.option("partition").map(Into::into);
    let scope = partition.map(Scope::Partition);
    let scope = scope.unwrap_or_else(|| prefix.map_or(Scope::AllPartitions, Scope::Prefix));

    let mut delegation = Delegation::read(scope, step.seconds("expires_in").unwrap());
    delegation.subject = step.option("subject").map(Into::into);
    delegation.read = step.options["read"] != false;
    delegation.write = step.options["write"] == true;
    delegation.requests_per_second = limit("requests_per_second");
    delegation.bytes_per_second = limit("bytes_per_second");
    delegation.stored_bytes = limit("stored_bytes");
    delegation
}

fn operation(fields: &Json) -> Op {
    let key = text(&fields["sort_key"]);
    let op = match text(&fields["action"]) {
        "check" => return Op::check(key, &condition(fields).unwrap()),
        "get" => Op::get(key),
        "set" => Op::set(key, data(&fields["value"])),
        "delete" => Op::delete(key),
        "incr" => Op::incr(key, integer(&fields["by"]).unwrap_or(1)),
        "touch" => Op::touch(key, Expiry::Never),
        "enqueue" => Op::enqueue(key, data(&fields["value"])),
        "requeue" => Op::requeue(key),
        other => panic!("there is no operation {other}"),
    };
    let op = given(op, fields.get("get"), |op, _| op.and_get());
    let op = given(op, expiry(fields), Op::expiry);
    match condition(fields) {
        None => op,
        Some(Condition::Absent) => op.if_absent(),
        Some(Condition::Exists) => op.if_exists(),
        Some(Condition::Matches(etag)) => op.if_match(&etag),
        Some(other) => panic!("unknown condition: {other:?}"),
    }
}

fn batch_entry(fields: &Json) -> BatchInsert {
    let [partition_key, sort_key] = ["partition_key", "sort_key"].map(|name| text(&fields[name]));
    let mut entry = BatchInsert::new(partition_key, sort_key, value(&fields["value"]));
    entry.token = fields["token"].as_str().map(Into::into);
    entry.expiry = expiry(fields);
    match condition(fields) {
        None => entry,
        Some(Condition::Absent) => entry.if_absent(),
        Some(Condition::Exists) => entry.if_exists(),
        Some(Condition::Matches(etag)) => entry.if_match(&etag),
        Some(other) => panic!("unknown condition: {other:?}"),
    }
}

fn condition(fields: &Json) -> Option<Condition> {
    Some(match fields["condition"].as_str()? {
        "absent" => Condition::Absent,
        "exists" => Condition::Exists,
        etag => Condition::Matches(etag.into()),
    })
}

pub(crate) fn expiry(options: &Json) -> Option<Expiry> {
    if let Some(time) = seconds(&options["expires_at"]) {
        // The float is the one nearest to a millisecond, which the library would round up.
        let milliseconds = (time + Duration::from_micros(500)).as_millis();
        let time = Duration::from_millis(milliseconds.try_into().unwrap());
        return Some(Expiry::At(UNIX_EPOCH + time));
    }
    let duration = options.get("expires_in")?;
    Some(seconds(duration).map_or(Expiry::Never, Expiry::In))
}

/// Applies a builder's method if the step has its argument.
pub(crate) fn given<B, A>(builder: B, argument: Option<A>, method: impl FnOnce(B, A) -> B) -> B {
    match argument {
        Some(argument) => method(builder, argument),
        None => builder,
    }
}

pub(crate) fn text(json: &Json) -> &str {
    json.as_str().unwrap()
}

pub(crate) fn seconds(number: &Json) -> Option<Duration> {
    number.as_f64().map(Duration::from_secs_f64)
}

fn integer(json: &Json) -> Option<i64> {
    json.as_i64()
        .or_else(|| json["digits"].as_str()?.parse().ok())
}

pub(crate) fn value(json: &Json) -> Value {
    if json["$"] == "delete" {
        return Value::Tombstone;
    }
    Value::Data(data(json))
}

pub(crate) fn data(json: &Json) -> Bytes {
    match (json.as_str(), json["base64"].as_str()) {
        (Some(text), _) => text.to_owned().into(),
        (_, Some(encoded)) => BASE64_STANDARD.decode(encoded).unwrap().into(),
        _ => json.to_string().into(),
    }
}

pub(crate) fn bytes(data: &[u8]) -> Json {
    json!({"$": "bytes", "base64": BASE64_STANDARD.encode(data)})
}

pub(crate) fn utf8(data: &[u8]) -> String {
    String::from_utf8(data.to_vec()).unwrap()
}

fn unix_time(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

fn version(written: &Written) -> Json {
    json!({"token": written.token.as_str(), "etag": written.etag.as_str()})
}

/// The class that this error has in Python and JavaScript.
pub(crate) fn class_of(error: &Error) -> &'static str {
    match (error, error.class()) {
        (Error::SlowDown(_), _) => "SlowDown",
        (Error::LockLost(_), _) => "LockLost",
        (Error::LeaseLost { .. }, _) => "LeaseLost",
        (Error::Conflict { .. }, _) => "Conflict",
        (_, ErrorClass::InvalidRequest) => "InvalidRequest",
        (_, ErrorClass::InvalidData) => "InvalidData",
        (_, ErrorClass::Denied) => "Denied",
        (_, ErrorClass::PreconditionFailed) => "PreconditionFailed",
        (_, ErrorClass::Unavailable) => "Unavailable",
        (_, ErrorClass::OutcomeUnknown) => "OutcomeUnknown",
    }
}
