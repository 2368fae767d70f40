//! The engine's tasks.
//!
//! ```text
//! leader            announces changes, ends calls of `sync`, retries refused items, elects the syncing process
//! ├── indexer       keeps the indexes up to date
//! └── term          exists while this process leads, and publishes the health
//!     ├── encryption    reads the key ring
//!     └── directory     only for a prefix: follows the tag watch, and starts and stops sessions
//!         └── session       one partition
//!             ├── receiver      applies the server's changes
//!             └── sender        sends edits in the batches that its planner chooses
//! ```
//!
//! Any task can be cancelled at any wait, without cleanup. Its successor then recovers as after a crash.

mod directory;
mod encryption;
mod events;
mod indexer;
pub(crate) mod leader;
mod plaintext;
mod planner;
mod receiver;
mod remote;
mod sender;
mod session;
pub(crate) mod shared_watch;
mod term;
