//! A compatibility layer with the API of Garage's `k2v-client` 0.0.4, implemented on top of this
//! crate.
//!
//! An application written for Garage's client compiles after one `use` line is added:
//!
//! ```no_run
//! use k2v_client::compat as k2v_client;
//!
//! use k2v_client::{K2vClient, K2vClientConfig, K2vValue};
//!
//! # async fn example() -> Result<(), k2v_client::Error> {
//! let client = K2vClient::new(K2vClientConfig {
//!     endpoint: "http://localhost:3902".into(),
//!     region: "garage".into(),
//!     aws_access_key_id: "GK1".into(),
//!     aws_secret_access_key: "secret".into(),
//!     bucket: "my-bucket".into(),
//!     user_agent: None,
//! })?;
//! client.insert_item("users", "ann", b"1".to_vec(), None).await?;
//! let read = client.read_item("users", "ann").await?;
//! assert_eq!(read.value, [K2vValue::Value(b"1".to_vec())]);
//! client.delete_item("users", "ann", read.causality).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Retries, timeouts and encoding work as in [`crate::K2vClient`], which new applications should
//! use instead.
//!
//! [`Error`] differs from Garage's type. A `match` on it needs a wildcard arm, failures of the HTTP
//! and signing libraries are [`Error::Other`], and [`Error::InvalidResponse`] contains this crate's
//! [`InvalidResponse`](crate::InvalidResponse).
//!
//! With the feature `compat-hyper`, this module re-exports `hyper_rustls` and `hyper_util`.

#![expect(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    reason = "programs for Garage's client construct and match these types"
)]

mod batch;
mod client;

pub use crate::token::CausalityToken;
pub use batch::{
    BatchDeleteOp, BatchInsertOp, BatchReadOp, CausalValue, Filter, K2vValue, PaginatedRange,
    PartitionInfo, PollRangeFilter, PollRangeResult,
};
pub use client::{Body, Error, K2vClient, K2vClientConfig};

#[cfg(feature = "compat-hyper")]
pub use {hyper_rustls, hyper_util};
