use super::bootstrap::bootstrap;
use super::error::CliError;
use super::provision::{Credentials, Defaults, provision_defaults, single_node_layout};
use crate::{logging, restart};
use clap::Args;
use std::path::PathBuf;
use tokio::signal::unix::{SignalKind, signal};
use troupe_admin::Build;
use troupe_config::{Config, Secret, cleaned, is_placeholder, variable};
use troupe_control::Alias;
use troupe_gateway::watchdog;
use troupe_node::{Node, NodeError, await_bind_addrs};

#[derive(Debug, Args)]
pub(super) struct ServerArgs {
    /// Run as a single-node cluster: assign every shard to this node, unless a layout already
    /// exists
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
    /// Read the default key's ID:SECRET from this file, which only its owner may read [env:
    /// TROUPE_DEFAULT_KEY_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "default_key")]
    default_key_file: Option<PathBuf>,
    /// Create the default key from GARAGE_DEFAULT_ACCESS_KEY and GARAGE_DEFAULT_SECRET_KEY, and
    /// fail to start if there is no default key
    #[arg(long)]
    default_access_key: bool,
}

/// An access key given as `ID:SECRET`, or `None` if the text is invalid. Parsing never fails, so
/// that clap cannot print the secret in an error message.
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
    build: Build,
    limit: &restart::DamageLimit,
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
    if key
        .as_ref()
        .is_some_and(|key| is_placeholder(key.secret.reveal()))
    {
        return Err(CliError::DefaultKeyPlaceholder);
    }
    if args.default_access_key && key.is_none() {
        return Err(CliError::DefaultKeyMissing { prefix: "GARAGE" });
    }

    // After an automatic restart for store damage, the service manager still regards the node as
    // running and expects watchdog pings.
    let keep_alive = restart::has_happened().then(|| actix_web::rt::spawn(watchdog::keep_alive()));
    if !await_bind_addrs(&config).await? {
        return Ok(());
    }
    let mut node = limit.prepare(&config, build).await?;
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
        let may_found_cluster = node.may_found_cluster;
        actix_web::rt::spawn(async move {
            bootstrap(&config, control, id, defaults, may_found_cluster).await;
        })
    });
    actix_web::rt::spawn(node.certificates().follow(hangup));
    if let Some(task) = keep_alive {
        task.abort();
    }
    actix_web::rt::spawn(watchdog::run(node.beats()));

    let ended = node.run_until_signal(watchdog::stopping).await;
    if let Some(task) = bootstrap {
        task.abort();
    }
    Ok(ended?)
}

/// Logs a warning if the cluster has no buckets and `metadata_dir` contains a Garage database. An
/// operator who has only replaced Garage's binary with Troupe's would expect to find the data, but
/// it must be imported.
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

/// Returns the name of the default bucket from `--default-bucket`, or else from
/// `TROUPE_DEFAULT_BUCKET` or `GARAGE_DEFAULT_BUCKET`. If the flag has no value and neither
/// variable is set, the name is [`BUCKET_DEFAULT`].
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

/// Returns the default access key from the first source that is set: `argument`, `file`,
/// `TROUPE_DEFAULT_KEY`, `TROUPE_DEFAULT_KEY_FILE`, or the variables `*_DEFAULT_ACCESS_KEY` and
/// `*_DEFAULT_SECRET_KEY` of Troupe or Garage. `may_be_open` allows a key file that other users can
/// read.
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

/// With `--single-node`, creates the layout and the default bucket and key before the node serves
/// requests. Returns `true` if provisioning is complete, and `false` if it needs other nodes or an
/// operator and must continue in the background.
async fn prepare(
    config: &Config,
    node: &Node,
    single_node: bool,
    defaults: &Defaults,
) -> Result<bool, CliError> {
    // A node that has replaced its damaged store must get the layout from its peers instead of
    // creating one.
    let awaits_layout = !node.may_found_cluster && !node.control.snapshot().layout.is_assigned();
    if !single_node || awaits_layout {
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
