//! Client connections: sockets, deadlines and connection limits.
//!
//! actix-web handles HTTP on a connection, but has no deadline for a request body or a response. So
//! each socket is wrapped in a `stream`, which tracks the connection's phase in the `connection`
//! state machine, and closes the socket when a deadline passes. The *head* of a request is its
//! request line and headers.
//!
//! ```text
//!            first byte         end of the head      end of the body        last byte sent
//!   Idle ───────────────▶ Head ─────────────────▶ Body ────────────────▶ Answer ─────────────▶ Idle
//!   75 s                  10 s                    paced by its reader                 └──────▶ Leftover   1 s, 8 MiB
//! ```
//!
//! With `tls`, the handshake counts as part of the first head. The `request` module notifies the
//! state machine when a request begins and when its response is fully sent. The `registry` of a
//! listener checks the deadlines of all its connections once per second, so requests need no
//! timers. With `http2`, a connection carries several requests at once, and is idle while it has
//! none.
//!
//! Every connection occupies one *slot* of the listener's `capacity`. A request counts as
//! unauthenticated until the application has verified it and calls [`claim()`]. From then on it
//! counts towards its tenant's share of the slots. When all slots are in use, the listener *sheds*
//! (closes) idle, slow or unauthenticated connections, in the order that `shedding` defines. TLS
//! `handshakes` run on separate threads.

mod bound_socket;
mod capacity;
mod claim;
mod connection;
mod handshakes;
pub mod http2;
pub mod limits;
mod link;
mod plaintext_http;
mod registry;
mod request;
mod server;
mod shedding;
mod stream;
mod tls;

pub use bound_socket::{AcceptGate, BoundSocket};
pub use capacity::{
    Capacity, ConnectionLimits, PROBES, Purpose, ShareUsedUp, TooFewDescriptors,
    check as check_descriptors,
};
pub(crate) use claim::RequestHandle;
pub(crate) use link::Credential;
pub use registry::Registry;
pub(crate) use request::handle;
pub use request::{claim, client_address};
pub(crate) use server::adopt_traceparent;
pub use server::{Listener, NOT_APPLIED, requests, serve};
pub use shedding::ClientNetwork;
pub use stream::Stream;
pub use tls::{Certificate, CertificateError};
