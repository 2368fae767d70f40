//! Errors in starting, running and stopping a node.

use super::identity::IdentityError;
use std::io;
use std::path::PathBuf;
use troupe_admin::socket::SocketError;
use troupe_base::blocking::BlockingError;
use troupe_control::{NewClusterError, StartError};
use troupe_engine::EngineError;
use troupe_gateway::edge::{CertificateError, TooFewDescriptors};
use troupe_membership::incarnation::actor::IncarnationError;
use troupe_store::lmdb::OpenError;
use troupe_store::{CommitError, DAMAGE_ADVICE, StoreError};
use troupe_transport::Duplicate;
use troupe_transport::tcp::TcpError;

/// The reason why a node failed to start or stopped abnormally.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Descriptors(#[from] TooFewDescriptors),
    #[error("metadata_dir {}: {source}", path.display())]
    MetadataDir { path: PathBuf, source: io::Error },
    /// The node's directory was restored from a snapshot whose files do not match the snapshot's
    /// checksums.
    #[error(
        "the snapshot fails the check against {}: {source}. Copy it again, or use another one. If you have no other one to \
         restore, remove the file `SHA256SUMS`, and run `troupe repair scrub` after the start: the node then salvages what is intact", path.display()
    )]
    Snapshot { path: PathBuf, source: io::Error },
    #[error("`backup.{0}` is invalid: {1}")]
    BackupSetting(&'static str, #[source] troupe_backup::BackupError),
    #[error("the section `[garage]` is invalid: {0}")]
    GarageSetting(#[source] troupe_garage::GarageError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A store cannot be opened or closed.
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The open store has detected damage, which the string describes. The next start salvages the
    /// store.
    #[error("the store is damaged: {0}. Start the node to have it salvaged, or {DAMAGE_ADVICE}")]
    Damaged(String),
    /// The store cannot be salvaged. It was not replaced with an empty store either, because the
    /// peers have not confirmed that they have its data.
    #[error(
        "{unusable}. The node can instead fetch its data from the other replicas, but only if all of them are in sync, \
         and {reason}. If those nodes return, start this node again"
    )]
    NotReplaced {
        unusable: Box<OpenError>,
        reason: String,
    },
    /// A stop signal arrived while the store was being opened. The string is the signal's name.
    #[error("the node stops before it has started: {0}")]
    Interrupted(&'static str),
    #[error(transparent)]
    Blocking(#[from] BlockingError),
    /// The record of this node's incarnation cannot be read or written.
    #[error(transparent)]
    Incarnation(#[from] IncarnationError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The control-plane rows of a new cluster cannot be stored.
    #[error(transparent)]
    Control(#[from] StartError),
    #[error("{}: there is no store here", .0.display())]
    NothingStored(PathBuf),
    /// The node's data cannot be turned into a new cluster.
    #[error(transparent)]
    NewCluster(#[from] NewClusterError),
    #[error("{}: `troupe meta new-cluster` was interrupted: run it again", .0.display())]
    NewClusterUnfinished(PathBuf),
    #[error("cannot listen on {addr} ({what}): {source}")]
    Bind {
        what: &'static str,
        addr: String,
        source: io::Error,
    },
    #[error("TLS of the {what}: {source}")]
    Certificate {
        what: &'static str,
        source: Box<CertificateError>,
    },
    /// The admin Unix socket, which the `troupe` commands use, cannot be created.
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error("no address for the K2V API is configured: set `api_bind_addr` in `[k2v_api]`")]
    NoK2vAddr,
    /// The transport to other nodes cannot start.
    #[error(transparent)]
    Transport(#[from] TcpError),
    #[error("`rpc_bind_addr` must be a host and a port")]
    RpcAddr,
    #[error("cannot wait for signals: {0}")]
    Signals(io::Error),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// An older process with this node's key is running, so this process must stop.
    #[error(
        "{duplicate}. Two processes must never run as one node, so this one, the later, stops. If \
         this one is the original: stop the copy at {} first. If {} is a copy: leave it stopped, \
         or turn it into a separate cluster with `troupe meta new-cluster`; or move everything out \
         of it and start again, so that the node gets a new identity and its data from the others",
        duplicate.older, path.display()
    )]
    Duplicate {
        duplicate: Duplicate,
        /// The `metadata_dir` of this process.
        path: PathBuf,
    },
    /// The node's process was resumed from an older memory snapshot, such as a VM snapshot. This
    /// was detected either in this run or in an earlier run.
    #[error(
        "this machine was reverted to a snapshot of its memory, or is a live clone: a peer has had answers from the node that \
         the node has forgotten. Its data could delete acknowledged writes at other replicas, so the node does not run on it. If \
         the original still runs, leave this clone stopped. Otherwise move everything except `node_key` out of {} and start the \
         node, which then fetches its data from the others. Only if they do not have it, remove just the file `reverted` there",
        .0.display()
    )]
    Reverted(PathBuf),
    #[error("the {what} is not served: {reason}")]
    Server { what: &'static str, reason: String },
    #[error("the node stopped, and all acknowledged writes are on disk: {0}")]
    StoreBroken(#[source] CommitError),
}
