use super::client::ClientError;
use super::remote::RemoteError;
use crate::provision::ProvisionError;
use std::path::PathBuf;
use troupe_admin::alarms::LOST_MAJORITY_ADVICE;
use troupe_backup::BackupError;
use troupe_config::{ConfigError, SecretFileError};
use troupe_control::NameError;
use troupe_garage::GarageError;
use troupe_node::NodeError;
use troupe_node::identity::IdentityError;
use troupe_shell_word::quoted;
use troupe_store::DAMAGE_ADVICE;
use troupe_transport::PeerAddr;

/// An error that ends a command.
///
/// The exit code is 2 for an invalid command line or configuration, 3 if the node cannot be
/// reached, 4 if a restore has skipped damaged objects, and 1 for any other failure.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("{0}")]
    BadBackups(&'static str),
    #[error(
        "the restore is incomplete, because objects of the backup are damaged or missing: the report lists what it lacks"
    )]
    IncompleteRestore,
    #[error(transparent)]
    Garage(#[from] GarageError),
    #[error("--garage-token-file: {0}")]
    GarageTokenFile(#[source] SecretFileError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(
        "{count} buckets called `{name}` were deleted within the last day: `troupe bucket undelete` lists the ids, and \
         `troupe backup restore` reaches further back"
    )]
    WhichDeleted { name: String, count: usize },
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(
        "the store was damaged again after {restarts} restarts in a row: {damage}. The disk is probably failing, full or \
         read-only: check it and the kernel log. Then start the node again on a sound disk, or {DAMAGE_ADVICE}"
    )]
    RepeatedDamage { damage: String, restarts: u32 },
    #[error(
        "the store is damaged: {damage}. The node cannot restart itself ({source}): start it again to have the store \
         salvaged, or {DAMAGE_ADVICE}"
    )]
    Restart {
        damage: String,
        source: std::io::Error,
    },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error("alarms that need attention: {0}")]
    Alarms(usize),
    #[error("{question}\nThere is no terminal to ask at: add --yes to confirm")]
    NeedsYes { question: String },
    #[error("nothing was done")]
    Declined,
    #[error("the admin API has no call {name}{hint}; docs/reference/admin-api.md lists them")]
    NoSuchCall { name: String, hint: String },
    #[error("the input of the call is not JSON: {0}")]
    Payload(#[source] serde_json::Error),
    #[error("{name} does not take {given}; `troupe json-api OpenApi` describes what calls take")]
    NoBody { name: String, given: String },
    #[error(
        "`accept-data-loss` acts on one node, and takes no --all-nodes: run it on each node that waits"
    )]
    AcceptDataLossOnAll,
    #[error(
        "a key is given as ID:SECRET; {}; {}",
        NameError::KeyId,
        NameError::SecretKey
    )]
    KeyPair,
    #[error(
        "the default key is missing: set both {prefix}_DEFAULT_ACCESS_KEY and {prefix}_DEFAULT_SECRET_KEY"
    )]
    DefaultKeyMissing { prefix: &'static str },
    #[error(
        "the default key's secret is a placeholder such as ${{NAME}}, which Troupe does not expand: give the secret itself"
    )]
    DefaultKeyPlaceholder,
    #[error("the file of the default key, {}: {source}", .path.display())]
    KeyFile {
        path: PathBuf,
        source: SecretFileError,
    },
    #[error(
        "{dir} belongs to the user {owner}, and this process runs as {user}: {source}. Run it as the owner, or hand the folder \
         over with `chown -R {user} {word}`", dir = .dir.display(), word = quoted(&.dir.to_string_lossy())
    )]
    OtherOwner {
        dir: PathBuf,
        owner: u32,
        user: u32,
        source: std::io::Error,
    },
    #[error("requests to this node may fail: {reason}; `troupe status` says what to do")]
    NotServed { reason: String },
    #[error(
        "{whole} of {all} shards have all of their replicas; `troupe status` shows what is missing"
    )]
    NotWhole { whole: usize, all: usize },
    #[error(
        "shards are still moving to their nodes of layout version {version}; `troupe status` shows the progress"
    )]
    Moving { version: u64 },
    #[error(
        "the upgrade is finalised, but has not ended: it completes automatically once all nodes \
         with a role run the new build"
    )]
    StillFinalizing,
    #[error("there is no link with {peer}, and nothing was changed: {reason}")]
    NotConnected { peer: PeerAddr, reason: String },
    #[error("node {node}: {reason}")]
    NodeRefused { node: String, reason: String },
    #[error(
        "node {node} has not finished the repair, which was paused, cancelled or has failed: {details}"
    )]
    RepairUnfinished { node: String, details: String },
    #[error("specify the permissions to {0}: --read, --write or --owner")]
    NoPermission(&'static str),
    #[error("key {key} has permissions on {count} buckets: name one with --bucket")]
    WhichBucket { key: String, count: usize },
    #[error("key {key} cannot delegate this: {reason}. See `troupe key info {}`", quoted(.key))]
    CannotDelegate { key: String, reason: &'static str },
    #[error("no node's id begins with `{0}`; `troupe status` lists them")]
    NoSuchNode(String),
    #[error("{count} nodes' ids begin with `{prefix}`: give more digits")]
    NodeAmbiguous { prefix: String, count: usize },
    #[error(
        "node {0} has no role yet: give a zone with -z, and a capacity with -c or -g for a gateway"
    )]
    NoRoleYet(String),
    #[error(
        "{what}\nStart them first, or remove them with `troupe layout remove`. To proceed anyway:\n\n    {command}"
    )]
    NodesDown { what: String, command: String },
    #[error(transparent)]
    NotReplaced(#[from] ReplaceError),
    #[error("the layout cannot be computed: {0}")]
    LayoutRefused(String),
    #[error("`{0}` is not a zone redundancy: give a number of zones, or `max`")]
    Redundancy(String),
    #[error(
        "no node is in the zone {0:?}: name zones that `troupe layout show` lists, or `all` alone"
    )]
    NoSuchZone(String),
    #[error("key {key} has no name `{alias}` for any bucket")]
    NoLocalAlias { key: String, alias: String },
    #[error("cannot read {}: {source}", .path.display())]
    ReadFile {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{} does not hold a list of CORS rules: {source}", .path.display())]
    CorsFile {
        path: PathBuf,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("cannot write {}: {source}", .path.display())]
    WriteFile {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot read standard input: {0}")]
    Input(#[source] std::io::Error),
    #[error("cannot write to standard output: {0}")]
    Output(#[from] std::io::Error),
}

impl CliError {
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            CliError::Client(
                ClientError::NotRunning { .. }
                | ClientError::NotAllowed { .. }
                | ClientError::Connect { .. }
                | ClientError::Unreachable { .. }
                | ClientError::NotHttp
                | ClientError::NotReceived
                | ClientError::Silent,
            ) => 3,
            CliError::RepeatedDamage { .. } => 5,
            CliError::Config(_)
            | CliError::Name(_)
            | CliError::Remote(_)
            | CliError::NeedsYes { .. }
            | CliError::NoSuchCall { .. }
            | CliError::Payload(_)
            | CliError::NoBody { .. }
            | CliError::KeyPair
            | CliError::Import(ImportError::Endpoints)
            | CliError::Garage(GarageError::Setting(_))
            | CliError::GarageTokenFile(_)
            | CliError::DefaultKeyMissing { .. }
            | CliError::AcceptDataLossOnAll
            | CliError::KeyFile { .. }
            | CliError::OtherOwner { .. }
            | CliError::NoPermission(_)
            | CliError::WhichBucket { .. }
            | CliError::CannotDelegate { .. }
            | CliError::NoRoleYet(_)
            | CliError::Redundancy(_)
            | CliError::NoSuchZone(_)
            | CliError::ReadFile { .. }
            | CliError::CorsFile { .. } => 2,
            CliError::IncompleteRestore => 4,
            _ => 1,
        }
    }
}

/// The reason why `troupe layout replace` cannot replace a node.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplaceError {
    #[error(
        "a node cannot take its own place: a node that lost its disk recovers its data automatically once it runs"
    )]
    SameNode,
    #[error("node {0} has no role in the layout: there is nothing to replace")]
    NoRole(String),
    #[error(
        "node {0} has a role already: name a node without one, or remove the other one with `troupe layout remove`"
    )]
    HasRole(String),
    #[error("node {0} is not connected: start it, and look for it in `troupe status`")]
    NotConnected(String),
    #[error(
        "other changes of the layout are staged: review them with `troupe layout show`, and apply or revert them first"
    )]
    OthersStaged,
    #[error(
        "of {all} storage nodes, this node does not reach {}: start them, or repair the network. \
         {LOST_MAJORITY_ADVICE}", down.join(", ")
    )]
    NoMajority { down: Vec<String>, all: usize },
    #[error(
        "node {old} is down, and {shards} shards have too few other replicas to be sure of having \
         every write that it acknowledged. Start it, so that it can hand over its data. If its \
         disk is lost, proceed without the data that only it held:\n\n    troupe layout assign \
         {new} {role} --replace {old}\n    troupe layout apply --version {version}\n    troupe \
         layout skip-dead-nodes --version {version} --allow-missing-data"
    )]
    OnlyThere {
        old: String,
        new: String,
        shards: usize,
        role: String,
        version: u64,
    },
    #[error("node {0} was given its role back meanwhile: look at `troupe layout show`")]
    TakenBack(String),
}

/// The reason why an import from Garage did not complete. It is safe to run the import again.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    #[error("--garage-k2v must name the K2V port of Garage, and --k2v that of Troupe: check both")]
    Endpoints,
    #[error(
        "--garage-k2v: {0}. It must name `api_bind_addr` of Garage's section [k2v_api], and --garage-region its region"
    )]
    GarageK2v(k2v_client::Error),
    #[error("--k2v: {0}. It must name the K2V port of this cluster, whose region must be Garage's")]
    TroupeK2v(k2v_client::Error),
    #[error("bucket {0}, from Garage (the source) to Troupe (the target): {1}")]
    Copy(String, Box<k2v_copy::CopyError>),
    #[error(
        "nothing was imported: follow the advice above, or import everything else with --skip-errors"
    )]
    NotBegun,
    #[error(
        "a part of what Garage has cannot be imported: follow the advice above, and repeat the import"
    )]
    Refused,
    #[error(
        "everything is verified except for what is refused above: switch to Troupe if you can do without that"
    )]
    Skipped,
    #[error("this Garage has no bucket, so nothing was imported: check --garage-admin")]
    NoBuckets,
    #[error(
        "nothing was imported, because it would delete items in Troupe that Garage has deleted since the switch ({0}). If \
         applications deleted them, give --delete. If you have cleaned up Garage, give --no-items"
    )]
    LateDeletions(u64),
    #[error(
        "nothing was imported, because it would give keys access that you may have revoked in Troupe since the switch. \
         Revoke it in Garage too, or accept the changes above with an import with --no-items. Then repeat this one"
    )]
    LateGrants,
    #[error(
        "items that need your decision: {0}. Follow the advice above; --dry-run lists all of them"
    )]
    Differs(u64),
    #[error(
        "do not switch yet: applications still write to Garage (changes copied meanwhile: {0}). Pause them, and \
         import the rest"
    )]
    StillWritten(u64),
    #[error(
        "do not switch yet: Garage's index lags behind its writes. Pause the writers, and import again"
    )]
    IndexLags,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_that_cannot_be_reached_gives_exit_code_3() {
        let error = ClientError::Connect {
            socket: "admin.sock".into(),
            cause: "not a directory".into(),
        };
        assert_eq!(CliError::Client(error).exit_code(), 3);
    }
}
