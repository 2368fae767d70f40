//! Where clients connect: sockets, how long a client may take for what it has to send, and how many there may be.
//!
//! actix-web speaks HTTP on a connection, and times nothing but its first head. So each socket is wrapped in a
//! [`stream`] that knows what the connection is doing, as its [`connection`] core says, and ends when its time is over:
//!
//! ```text
//!            first byte         end of the head      nobody reads more of it    last byte left
//!   Idle ───────────────▶ Head ─────────────────▶ Body ────────────────▶ Answer ─────────────▶ Idle
//!   75 s                  10 s                    paced by its reader                 └──────▶ Leftover   1 s, 8 MiB
//! ```
//!
//! With [`tls`] the handshake is a part of the first head. A [`request`] tells the core when it begins and when the last of its answer has left. The [`registry`] of a listener
//! looks at the time of all its connections once a second, which costs a request nothing. With [`http2`] a connection has several
//! requests, and is idle while it has none.
//!
//! A request is a stranger's until the application has verified it and calls [`claim`]. From then on it counts in the [`shares`]
//! of its key or token. A full listener takes places back by their [`progress`], in the order of [`shedding`]. TLS [`handshakes`]
//! have their own threads.

mod capacity;
mod connection;
mod descriptors;
mod handshakes;
mod http2;
pub(crate) mod limits;
mod link;
mod place;
mod progress;
mod registry;
mod request;
mod server;
mod shares;
mod shedding;
mod stream;
mod tls;

pub(crate) use capacity::Capacity;
pub(crate) use descriptors::{Room, TooFewDescriptors, check as check_descriptors};
pub(crate) use http2::door::serve_frames;
pub(crate) use place::{Gate, Place};
pub(crate) use request::claim;
pub(crate) use server::{Listener, serve};
pub(crate) use shares::{Party, Purpose, ShareUsedUp};
pub(crate) use tls::{Certificate, CertificateError};
