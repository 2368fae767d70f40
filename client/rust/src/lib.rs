//! A client for K2V servers: Troupe, Garage and any other implementation of the protocol.
//!
//! A [`Partition`] has the calls that most applications need. Its writes, such as `set` and `incr`,
//! take one request each, and are applied exactly once. They require a Troupe server. [`Lock`],
//! [`Queue`] and [`RateLimit`] are built on these writes.
//!
//! ```no_run
//! # async fn example() -> Result<(), k2v_client::Error> {
//! use std::time::Duration;
//! use k2v_client::{Bucket, Expiry, Op};
//! let ann = Bucket::from_env()?.partition("ann");
//! ann.set("session", "secret").expires_in(Duration::from_secs(60)).await?;
//! ann.touch("session", Expiry::In(Duration::from_secs(3600))).await?;
//! let logins = ann.incr("logins", 1).await?;
//! ann.transact(&[Op::incr("credit", -5).min(0), Op::set("plan", "gold")]).await?;
//! println!("{:?}", ann.get("plan").await?.value()?);
//! # Ok(())
//! # }
//! ```
//!
//! # Many calls at once
//!
//! A call returns a `Send + 'static` future, which borrows neither the handle nor the arguments, so
//! calls can be spawned and joined. Concurrent calls can
//! [share one HTTP request](ClientBuilder::pipelining).
//!
//! ```no_run
//! # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
//! use futures_util::future::{join_all, try_join_all};
//! let stock = bucket.partition("stock");
//! let outcomes = join_all((0..100).map(|n| stock.set(format!("shelf {n}"), "empty"))).await;
//! let plans = try_join_all(["ann", "bob"].map(|user| bucket.partition(user).get("plan"))).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Some calls have options, such as [`Write::expires_in`]. Set the options before the future is
//! first polled, because setting one afterwards panics. [`HeldLock::renew`], [`Queue::take_until`]
//! and the calls of [`compat`] are exceptions that do borrow their handles.
//!
//! # The calls of K2V
//!
//! [`Bucket`] has the nine calls of the K2V protocol, which work with every server. Two of them,
//! `insert_item` and `read_item`, also exist on the client itself, where they take the bucket's
//! name, as in Garage's guide to K2V:
//!
//! ```no_run
//! use k2v_client::K2vClient;
//!
//! #[tokio::main]
//! async fn main() {
//!     let client = K2vClient::new(
//!         "garage",
//!         "http://localhost:3902",
//!         "access_key",
//!         "secret_key",
//!     ).unwrap();
//!
//!     // Insert a value
//!     client.insert_item(
//!         "my-bucket",
//!         "partition1",
//!         "sort-key1",
//!         b"value data",
//!         None,
//!     ).await.unwrap();
//!
//!     // Read a value
//!     let value = client.read_item(
//!         "my-bucket",
//!         "partition1",
//!         "sort-key1",
//!     ).await.unwrap();
//!
//!     println!("Value: {:?}", value);
//! }
//! ```
//!
//! # Items, values and tokens
//!
//! A bucket contains items, each identified by a partition key and a sort key. An [`Item`] usually
//! has one [`Value`]. After concurrent plain writes (writes that are neither conditional nor part
//! of a transaction) it has several values, called siblings. No write is lost: the next writer
//! reads all values and decides how to merge them. Every read returns a [`CausalityToken`], and a
//! write that carries the token replaces exactly the values that were read.
//!
//! ```no_run
//! # async fn example(client: k2v_client::K2vClient) -> Result<(), k2v_client::Error> {
//! let users = client.bucket("users");
//! let item = users.read_item("ann", "email").await?;
//! users.insert_item("ann", "email", "ann@example.org", Some(&item.token)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Many items
//! [`Bucket::items`] and [`Bucket::partitions`] return streams that fetch page by page.
//! [`Bucket::watch`] returns a stream of the changes in one partition, and
//! [`Bucket::watch_partitions`] watches many partitions on one connection.
//! [`Bucket::insert_batch`], [`Bucket::read_batch`] and [`Bucket::delete_batch`] send many
//! operations in one request.
//!
//! ```no_run
//! # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
//! use futures_util::TryStreamExt;
//! let mut recent = bucket.items("log").prefix("2026-").reverse().limit(10);
//! while let Some(entry) = recent.try_next().await? {
//!     println!("{}: {:?}", entry.sort_key, entry.item.value()?);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # When things go wrong
//!
//! [`Error`] distinguishes a missing item ([`Error::NoSuchKey`]) from a missing bucket
//! ([`Error::NoSuchBucket`]), and a rejected request from an unavailable server. [`Error::class`]
//! groups the errors. A failed write was not applied, unless the error is
//! [`Error::OutcomeUnknown`].
//!
//! Transactions, takes (which atomically read and delete items) and conditional writes carry an
//! idempotency key, so the cluster applies them at most once. They are retried until their
//! [deadline](field@RetryPolicy::deadline).
//!
//! Reads are retried, with backoff and jitter, when the server returns 503 or the connection fails.
//! Deletions with a causality token are retried too. Other plain writes are retried only if they
//! certainly had no effect, because a retry could store a value again that another client has
//! deleted since the first attempt. [`RetryPolicy`] and [`RetryWrites`] change this behaviour.
//!
//! A call that exceeds the rate limit of its credentials waits as long as the server asks. If the
//! wait would last beyond the call's deadline, the call fails with [`Error::SlowDown`]. Use
//! [`Error::request_id`] and [`ClientBuilder::traceparent`] to find a call in the servers' logs.
//!
//! A client can be given several nodes of one cluster ([`ClientBuilder::add_endpoint`]). It uses
//! the nearest healthy node, and calls that may be retried fail over to the next node without a
//! backoff.
//!
//! Every call has a [deadline](field@RetryPolicy::deadline), every attempt has a timeout, and every
//! response has a size limit ([`limits`]). [`ClientBuilder`] changes them.
//!
//! Tokio runtimes that share a client never share a request, but they do share connections, and a
//! connection closes when the runtime that opened it shuts down. A call on that connection is then
//! retried as after any other broken connection, and a plain write without a token fails with
//! [`Error::OutcomeUnknown`]. A runtime that still exists but is no longer driven blocks its
//! connections, and its calls keep counting against the
//! [limit on concurrent calls](limits::CALLS_MAX). Other calls can then miss their deadlines, so
//! give a short-lived or idle runtime its own client.
//!
//! # Tracing
//!
//! Each K2V call runs in a `tracing` span named `k2v`, with the fields `operation`, `bucket` and,
//! if the call fails, `error`. Each retry emits an event with the fields `error` and `pause`. Spans
//! and events have the level `DEBUG`, so the filter `k2v_client=debug` shows them. An application
//! without a subscriber gets them through the `log` crate.
//!
//! # Keys
//! A key can be any non-empty text, including `a//b`, `a/../b`, `%2F`, quotes and line feeds. Keys
//! are encoded so that proxies and URL normalization cannot change them.

#![warn(missing_docs)]
// Adding a field or variant must not break callers, so every public type is `#[non_exhaustive]`,
// unless it documents why it will never be extended.
#![warn(clippy::exhaustive_enums, clippy::exhaustive_structs)]

mod batch;
mod bucket;
mod call;
mod client;
pub mod compat;
mod credentials;
mod delegation;
mod deletion;
mod endpoint_pool;
mod environment;
mod error;
mod events;
mod expiry;
mod future;
mod gzip;
mod http_client;
mod item;
mod json;
pub mod limits;
mod lock;
mod lock_waiters;
mod nonce;
mod op;
mod outage;
mod pages;
mod partition;
mod percent;
mod poll;
mod queue;
mod range;
mod rate_limit;
pub mod raw;
mod receipts;
mod resolver;
mod retry;
mod seconds;
#[cfg(feature = "tower-sessions")]
mod session_store;
mod setting;
mod sign;
mod take;
mod throttle;
mod token;
mod trace;
mod transact;
mod update;
mod url;
mod write;

pub use batch::{BatchDelete, BatchInsert, BatchRead, PartitionCounts};
pub use bucket::Bucket;
pub use call::Call;
pub use client::{ClientBuilder, K2vClient};
pub use credentials::{Credentials, CredentialsError};
pub use delegation::{Delegation, Scope, TemporaryCredentials};
pub use error::{
    Error, ErrorClass, FailedCondition, FailureReason, InvalidArgument, InvalidResponse,
    RemoteError, Source, TlsFailure,
};
pub use events::{Event, Events, Prune, ResetReason};
pub use expiry::Expiry;
pub use future::CallFuture;
pub use http_client::HttpClient;
pub use item::{Entry, IntoData, Item, Value, Written};
pub use json::{AsJson, TryIntoData, to_json};
pub use lock::{HeldLock, Lock};
pub use op::{Condition, Op, OpResult, Taken};
pub use pages::{Items, Partitions};
pub use partition::Partition;
pub use poll::{Changes, PollRange};
pub use queue::{Job, Queue, QueueStats};
pub use range::{KeyRange, Page};
pub use rate_limit::{ItemLimits, RateLimit, RateLimitResult};
pub use receipts::RECEIPT_PREFIX;
pub use retry::{RetryPolicy, RetryWrites};
pub use seconds::Seconds;
#[cfg(feature = "tower-sessions")]
pub use session_store::TroupeStore;
pub use token::{CausalityToken, ETag, SeenMarker};
pub use transact::Write;
pub use update::{Edit, LastBy, Resolve, Resolver, Union, Update};
pub use url::ConnectionUrl;
pub use write::Insert;

/// Compiles the examples in this package's README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Guide;
