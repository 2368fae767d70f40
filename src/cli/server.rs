use super::error::CliError;
use super::provision::{
    Credentials, Defaults, ProvisionError, audit, provision_defaults, role_of_disk,
    single_node_layout,
};
use crate::logging;
use clap::Args;
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use troupe_admin::Program;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_config::{Config, Secret, cleaned, variable};
use troupe_control::layout::StagedRole;
use troupe_control::{Alias, Command, Control};
use troupe_gateway::watchdog;
use troupe_node::{Node, NodeError, await_bind_addrs};

#[derive(Debug, Args)]
pub(super) struct ServerArgs {
    /// Run as a single-node cluster: take every shard, unless a layout has been applied before
    #[arg(long)]
    single_node: bool,
    /// Create a bucket of this name, once in the lifetime of the cluster [env:
    /// TROUPE_DEFAULT_BUCKET] [default name: default-bucket]
    #[arg(long, value_name = "BUCKET", num_args = 0..=1, default_missing_value = "")]
    default_bucket: Option<String>,
    /// Create this access key with all permissions on the default bucket, once in the lifetime of
    /// the cluster [env: TROUPE_DEFAULT_KEY]
    #[arg(long, value_name = "ID:SECRET")]
    default_key: Option<KeyPair>,
    /// Read that ID:SECRET from this file, which only its owner may read [env:
    /// TROUPE_DEFAULT_KEY_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "default_key")]
    default_key_file: Option<PathBuf>,
    /// Create the key in GARAGE_DEFAULT_ACCESS_KEY and GARAGE_DEFAULT_SECRET_KEY, and refuse to
    /// start without a default key
    #[arg(long)]
    default_access_key: bool,
}

/// `ID:SECRET`. It is never printed, not even in clap's error for an invalid value.
#[derive(Clone, Debug)]
struct KeyPair(Option<Credentials>);

impl From<&str> for KeyPair {
    fn from(text: &str) -> KeyPair {
        KeyPair(cleaned(text).split_once(':').and_then(|(id, secret)| {
            Some(Credentials {
                id: id.parse().ok()?,
                secret: secret.parse().ok()?,
            })
        }))
    }
}

const BUCKET_DEFAULT: &str = "default-bucket";

pub(super) async fn run(
    config: Config,
    args: ServerArgs,
    program: Program,
) -> Result<(), CliError> {
    logging::start();
    // Install the handler first, because an unhandled SIGHUP ends the process.
    let hangup = signal(SignalKind::hangup()).map_err(NodeError::Signals)?;
    for notice in &config.notices {
        log::warn!("configuration: {notice}");
    }
    // Validate all arguments before the node starts.
    let bucket = default_bucket(args.default_bucket)?;
    let may_be_open = config.allow_world_readable_secrets;
    let key = default_key(args.default_key, args.default_key_file, may_be_open)?;
    if args.default_access_key && key.is_none() {
        return Err(CliError::DefaultKeyMissing { prefix: "GARAGE" });
    }
    if !await_bind_addrs(&config).await? {
        return Ok(());
    }
    let mut node = Node::prepare(&config, program).await?;
    warn_if_empty_beside_garage(&config, &node);
    let defaults = Defaults { bucket, key };
    let is_ready = match prepare(&config, &node, args.single_node, &defaults).await {
        Ok(is_ready) => is_ready,
        Err(error) => {
            node.stop().await?;
            return Err(error);
        }
    };
    node.serve();
    let bootstrap = (!is_ready).then(|| {
        let config = config.clone();
        let control = node.control.clone();
        let id = node.id;
        actix_web::rt::spawn(async move { bootstrap(&config, control, id, defaults).await })
    });
    actix_web::rt::spawn(node.certificates().follow(hangup));
    actix_web::rt::spawn(watchdog::run(node.beats()));
    let ended = node.run_until_signal(watchdog::stopping).await;
    if let Some(task) = bootstrap {
        task.abort();
    }
    Ok(ended?)
}

/// An operator who only swaps the program expects to find the data.
fn warn_if_empty_beside_garage(config: &Config, node: &Node) {
    let mut databases = ["db.lmdb", "db.sqlite"]
        .into_iter()
        .map(|name| config.metadata_dir.join(name));
    if node.control.snapshot().buckets().is_empty()
        && let Some(database) = databases.find(|path| path.exists())
    {
        log::warn!(
            "this node starts empty: {} is Garage's database, which Troupe neither reads nor changes. Run Garage beside \
             Troupe, and bring over its keys, buckets and items with `troupe garage import`",
            database.display()
        );
    }
}

/// The default bucket, from the argument or from Troupe's or Garage's variable. An argument without
/// a value takes the name from the variable.
fn default_bucket(argument: Option<String>) -> Result<Option<Alias>, CliError> {
    let from_environment =
        || variable("TROUPE_DEFAULT_BUCKET").or_else(|| variable("GARAGE_DEFAULT_BUCKET"));
    let name = match argument {
        None => from_environment(),
        Some(name) if name.is_empty() => {
            from_environment().or_else(|| Some(BUCKET_DEFAULT.to_owned()))
        }
        Some(name) => Some(name),
    };
    Ok(name.map(|name| cleaned(&name).parse()).transpose()?)
}

/// The default key, from an argument or a variable (inline or as a file), or from a pair of
/// Troupe's or Garage's variables.
fn default_key(
    argument: Option<KeyPair>,
    file: Option<PathBuf>,
    may_be_open: bool,
) -> Result<Option<Credentials>, CliError> {
    let read = |path: PathBuf| match Secret::read_file(&path, may_be_open) {
        Ok(text) => Ok(KeyPair::from(text.reveal())),
        Err(source) => Err(CliError::KeyFile { path, source }),
    };
    let pair = argument
        .map(Ok)
        .or_else(|| file.map(read))
        .or_else(|| variable("TROUPE_DEFAULT_KEY").map(|text| Ok(KeyPair::from(&*text))))
        .or_else(|| variable("TROUPE_DEFAULT_KEY_FILE").map(|file| read(file.into())));
    if let Some(KeyPair(credentials)) = pair.transpose()? {
        return credentials.map(Some).ok_or(CliError::KeyPair);
    }
    for prefix in ["TROUPE", "GARAGE"] {
        let id = format!("{prefix}_DEFAULT_ACCESS_KEY");
        let secret = format!("{prefix}_DEFAULT_SECRET_KEY");
        match (variable(&id), variable(&secret)) {
            (Some(id), Some(secret)) => {
                return Ok(Some(Credentials {
                    id: id.parse()?,
                    secret: secret.parse()?,
                }));
            }
            (None, None) => {}
            _ => return Err(CliError::DefaultKeyMissing { prefix }),
        }
    }
    Ok(None)
}

/// Provisions a single node before it serves. Returns false if provisioning has to wait for the
/// cluster's layout.
async fn prepare(
    config: &Config,
    node: &Node,
    single_node: bool,
    defaults: &Defaults,
) -> Result<bool, CliError> {
    if !single_node {
        return Ok(false);
    }
    let factor = config.replication_factor.get();
    single_node_layout(&node.control, node.id, factor, &config.metadata_dir).await?;
    let decides_alone = node
        .control
        .snapshot()
        .voters
        .iter()
        .all(|voter| *voter == node.id);
    if decides_alone {
        provision_defaults(&node.control, defaults).await?;
    }
    Ok(decides_alone)
}

// Sets up a cluster without an operator: the first layout, if the configuration gives the number of
// nodes to expect, and then the default bucket and key.
//
// Every node stages its own role, and staged roles spread to the other nodes. When the expected
// number of roles is known, a node that is linked with all of them applies them as the first
// layout, because each has to accept it. The nodes take turns by their ids. Only one version can
// become the first. A node that joins later, or with an empty disk, receives the layout from the
// others, which discards its staged role.

/// The interval between checks of the staged roles, and the delay before a failed step is retried.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How much later each node tries the first layout than the one before it, and how long a link may
/// be missing before the log names it. Nodes that try at once only delay each other, so the time
/// need not suit the network.
const TURN: Duration = Duration::from_secs(2);

/// Returns once the cluster has a layout and its default bucket and key.
async fn bootstrap(config: &Config, control: Control, node: NodeId, defaults: Defaults) {
    let role = role_of_disk(&config.metadata_dir, &config.bootstrap);
    let expect = config.bootstrap.expect.map(std::num::NonZero::get);
    let mut last_error = String::new();
    let mut complete_since = None;
    loop {
        let done = match (control.snapshot().layout.is_assigned(), expect) {
            (true, _) => provision_defaults(&control, &defaults).await.map(|()| true),
            (false, Some(expect)) => {
                offer_role_or_apply_layout(&control, node, expect, &role, &mut complete_since)
                    .await
                    .map(|()| false)
            }
            // The operator creates the layout.
            (false, None) => Ok(false),
        };
        match done {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                let error = error.to_string();
                if last_error != error {
                    log::warn!(
                        "the cluster bootstrap is not finished and will be retried: {error}"
                    );
                    last_error = error;
                }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// One step towards the first layout. `complete_since` is when all offers had arrived.
async fn offer_role_or_apply_layout(
    control: &Control,
    node: NodeId,
    expect: usize,
    role: &StagedRole,
    complete_since: &mut Option<Instant>,
) -> Result<(), ProvisionError> {
    let snapshot = control.snapshot();
    let offered: Vec<NodeId> = snapshot.staged_roles.keys().copied().collect();
    let Some(rank) = offered.iter().position(|other| *other == node) else {
        let roles = vec![(node, role.clone())];
        control
            .change(Command::StageLayout {
                roles,
                parameters: None,
            })
            .await?;
        audit(
            "UpdateClusterLayout",
            json!({ "node": node.to_string(), "expectedNodes": expect }),
        );
        return Ok(());
    };
    if offered.len() < expect {
        return Ok(());
    }
    let waited = complete_since.get_or_insert_with(monotonic_now).elapsed();
    let unlinked = offered
        .iter()
        .filter(|other| **other != node && !control.is_linked(**other));
    let unlinked: Vec<String> = unlinked.map(|other| format!("node {other}")).collect();
    if !unlinked.is_empty() && waited >= TURN {
        return Err(ProvisionError::Unlinked(unlinked.join(", ")));
    }
    if unlinked.is_empty() && waited >= TURN * rank as u32 {
        control.change(Command::ApplyLayout { version: 1 }).await?;
        audit(
            "ApplyClusterLayout",
            json!({ "version": 1, "nodes": offered.len() }),
        );
    }
    Ok(())
}
