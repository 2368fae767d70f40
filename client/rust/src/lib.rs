//! A client for K2V servers: Troupe, Garage and any other implementation of the protocol.
//!
//! A [`Partition`] has the calls that most applications need. Its writes, such as `set` and `incr`,
//! are one request each, and are applied exactly once. They need Troupe as the server. [`Lock`],
//! [`Queue`] and [`RateLimit`] are built on them.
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
//! A call is a `Send + 'static` future, which borrows neither its handle nor its arguments. So
//! calls can be spawned and joined. Concurrent ones [share requests](ClientBuilder::pipelining).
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
//! Some calls have options, such as [`Write::expires_in`]. Set them before the call is first
//! polled: afterwards they panic. [`HeldLock::renew`], [`Queue::take_until`] and the calls of
//! [`compat`] do borrow their handles.
//!
//! # The calls of K2V
//!
//! [`Bucket`] has the nine calls of the protocol, which work with every server. Two of them,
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
//! A bucket holds items, each under a partition key and a sort key. An [`Item`] usually holds one
//! [`Value`], and several after concurrent plain writes. Nothing is lost then: the next writer
//! reads all values and decides how to merge them. Every read returns a [`CausalityToken`], and a
//! write that carries it replaces exactly the values that were read.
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
//! [`Bucket::items`] and [`Bucket::partitions`] are streams that fetch page by page;
//! [`Bucket::watch`] is a stream of what changes, and [`Bucket::watch_partitions`] follows many
//! partitions on one connection. [`Bucket::insert_batch`], [`Bucket::read_batch`] and
//! [`Bucket::delete_batch`] do many things in one request.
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
//! ([`Error::NoSuchBucket`]), and a refusal from an unavailable server; [`Error::class`] groups the
//! errors. A failed write was not applied, unless the error is [`Error::OutcomeUnknown`].
//!
//! Transactions, takes and conditional writes carry a request id, so the cluster applies them once.
//! They are repeated until their [deadline](field@RetryPolicy::deadline).
//!
//! Reads are retried, after pauses with jitter, when the server returns 503 or the connection
//! fails. So are writes with a token: at worst a retry stores the same value twice. That does no
//! harm, because a read returns equal siblings as one value, and the next write replaces both.
//! Other writes are retried only if they certainly had no effect. [`RetryPolicy`] and
//! [`RetryWrites`] change this.
//!
//! A call that exceeds the rate of its credentials waits as long as the server asks. If that would
//! take it past its deadline, it fails with [`Error::SlowDown`]. [`Error::request_id`] and
//! [`ClientBuilder::traceparent`] find a call in the servers' logs.
//!
//! A client can have several nodes of one cluster ([`ClientBuilder::add_endpoint`]). It uses the nearest
//! healthy one, and calls that may be retried fail over to the next one at once.
//!
//! Every call has a [deadline](field@RetryPolicy::deadline), every attempt a timeout, and every
//! response a size limit ([`limits`]). [`ClientBuilder`] changes them.
//!
//! Runtimes that share a client never share a request, but they do share connections, which end with
//! the runtime that opened them. A call on such a connection is repeated as after any cut, and a plain
//! write without a token fails with [`Error::OutcomeUnknown`]. A runtime that is kept but no longer
//! driven blocks its connections, and its calls keep their [places](limits::CALLS_MAX). Other calls
//! can then run into their deadline, so give a short-lived or idle runtime its own client.
//!
//! # Tracing
//!
//! Each call of the protocol runs in a span of the crate `tracing`, named `k2v`, with the fields
//! `operation`, `bucket` and, if it fails, `error`. Each repetition is an event with its `error` and
//! its `pause`. Both have the level `DEBUG`, so the filter `k2v_client=debug` shows them. A program
//! without a subscriber gets them through the crate `log`.
//!
//! # Keys
//! Keys are any non-empty text: `a//b`, `a/../b`, `%2F`, quotes, line feeds. They are encoded so
//! that nothing on the way changes them.

#![warn(missing_docs)]
// A new field or variant must not break callers, so a public type is `#[non_exhaustive]` unless it
// states why it cannot grow.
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
mod http_client;
mod item;
mod json;
pub mod limits;
mod lock;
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
mod resolver;
mod retry;
mod seconds;
#[cfg(feature = "tower-sessions")]
mod session_store;
mod setting;
mod sign;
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
