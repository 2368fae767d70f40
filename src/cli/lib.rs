//! The `troupe` command line. It uses Garage's commands, flags and argument order.
//!
//! `server` and `dev` run a node. The other commands call a running node, either through the admin
//! socket in the configured `metadata_dir` or through `--endpoint`. Each of these commands returns
//! a `Report`, which is printed as text, as JSON or in a short form for scripts.

// `note!` replaces `eprintln!`, which would pass control characters to the terminal.
#![warn(clippy::print_stderr)]

mod activity;
mod admin_token;
mod alarms;
mod backup;
mod bootstrap;
mod bucket;
mod client;
mod console;
mod delegation;
mod dev;
mod each_node;
mod error;
mod expiration;
mod garage;
mod health;
mod json_api;
mod key;
mod layout;
mod layout_config;
mod layout_nodes;
mod limit_args;
mod limits;
mod logging;
mod manual;
mod meta;
mod node;
mod owner;
mod prefix;
mod provision;
mod remote;
mod repair;
mod replace;
mod report;
mod restart;
mod search;
mod server;
mod status;
mod top;
mod upgrade;
mod worker;

use clap::{Arg, ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand, value_parser};
use clap_complete::Shell;
use client::Client;
use error::CliError;
use remote::{RemoteArgs, RemoteError};
use report::{Format, note};
use rustix::fs::Mode;
use std::path::PathBuf;
use std::process::ExitCode;
use troupe_admin::Build;
use troupe_config::{Config, cleaned};
use troupe_gateway::edge::check_descriptors;
use troupe_node::NodeError;

/// A distributed key-key-value store that serves Garage's K2V API.
#[derive(Debug, Parser)]
#[command(name = "troupe", version, arg_required_else_help = true)]
pub struct Cli {
    /// The configuration file [default: /etc/troupe.toml, or else /etc/garage.toml]
    #[arg(short, long, env = "TROUPE_CONFIG_FILE", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The output format
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORMAT",
        default_value = "table"
    )]
    output: Format,
    /// Print only the id or the secret of the object that is created or shown
    #[arg(short, long, global = true)]
    quiet: bool,
    #[command(flatten)]
    remote: RemoteArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node
    Server(server::ServerArgs),
    /// Run a single node for development, and print its connection settings
    Dev(dev::DevArgs),
    /// Print a single-use link that opens the web console in a browser
    Console(console::ConsoleArgs),
    /// Show the nodes and their roles
    Status,
    /// List the alarms of all nodes; fails if any alarm is a warning or critical
    Alarms,
    /// Count requests for a few seconds, and show the busiest partitions, buckets, access keys and
    /// users
    Top(top::TopArgs),
    /// Show the traffic of the last hour, and the most recent failed and slow requests with their
    /// reasons
    Activity,
    /// Show the statistics of the cluster and its nodes
    Stats {
        /// Include every node
        #[arg(short, long)]
        all_nodes: bool,
    },
    /// Show how many nodes are up and how many shards are available; fails if the cluster is
    /// unavailable
    Health,
    /// Succeed if the node is running and its cluster can serve requests; intended for container
    /// health checks
    Healthcheck(health::HealthcheckArgs),
    /// Show this node's id, or connect it to other nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Show background workers and change their rate limits
    #[command(subcommand)]
    Worker(worker::WorkerCommand),
    /// Back up the cluster to a directory or an S3 object store, and restore backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Import data from Garage, or follow Garage's keys and buckets
    #[command(subcommand)]
    Garage(garage::GarageCommand),
    /// Take snapshots, or create a new cluster from a snapshot
    #[command(subcommand)]
    Meta(meta::MetaCommand),
    /// Check and repair a node's data, or accept a data loss
    Repair(repair::RepairArgs),
    /// Manage the layout, which assigns shards to nodes
    #[command(subcommand)]
    Layout(layout::LayoutCommand),
    /// Show the progress of an upgrade, or finalise the upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Manage buckets, their aliases and their permissions
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Manage access keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Manage tokens of the admin API
    #[command(subcommand)]
    AdminToken(admin_token::AdminTokenCommand),
    /// Call any operation of the admin API, with JSON input and output
    JsonApi(json_api::JsonApiArgs),
    /// Print a shell completion script: `troupe completions bash >
    /// ~/.local/share/bash-completion/completions/troupe`
    Completions {
        /// The shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Write the man pages into a directory: `troupe man ~/.local/share/man/man1`
    Man {
        /// The directory; created if it does not exist
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

/// Returns the clap definition of the command line. Every subcommand also gets a hidden `--config`
/// option, with the short form `-c` unless the subcommand uses that flag for something else.
fn definitions() -> clap::Command {
    fn with_config(command: clap::Command) -> clap::Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf));
        let config = config.help("The configuration file").hide(true);
        let is_taken = command
            .get_arguments()
            .any(|arg| arg.get_short() == Some('c'));
        command
            .arg(if is_taken { config } else { config.short('c') })
            .mut_subcommands(with_config)
    }
    Cli::command().mut_subcommands(with_config)
}

/// Returns the `--config` value of the innermost subcommand that has one.
fn config_after(command: &ArgMatches) -> Option<PathBuf> {
    let (_, command) = command.subcommand()?;
    config_after(command).or_else(|| command.get_one("config").cloned())
}

impl Cli {
    fn read(arguments: &ArgMatches) -> Result<Cli, clap::Error> {
        let cli = Cli::from_arg_matches(arguments)?;
        Ok(Cli {
            config: config_after(arguments).or(cli.config),
            ..cli
        })
    }
}

/// Checks whether a command-line argument, or a path in an environment variable, contains a secret
/// by mistake. If so, returns text that names the kind of secret and says how to pass it instead.
fn misplaced_secret() -> Option<&'static str> {
    let paths = [
        "TROUPE_CONFIG_FILE",
        "GARAGE_CONFIG_FILE",
        "TROUPE_METADATA_DIR",
    ]
    .map(std::env::var_os);
    let mut arguments = std::env::args_os().chain(paths.into_iter().flatten());
    arguments.find_map(|argument| match &*argument.to_string_lossy() {
        text if backup::holds_private_key(text) => {
            Some("a private key of age: name its file with --identity instead")
        }
        text if k2v_client::ConnectionUrl::is_secret_in(text) => Some(
            "a URL with a secret: remove the secret from the URL, and put it in the variable or \
             file that --help names",
        ),
        _ => None,
    })
}

/// Parses the arguments of this process, runs the command, and returns the exit code.
pub fn main(build: Build) -> ExitCode {
    // Check this first, because any later error message about the argument or path would print the
    // secret.
    if let Some(secret) = misplaced_secret() {
        note!("error: an argument or a path holds {secret}");
        return ExitCode::from(2);
    }

    let command = definitions().version(&*build.version().leak());
    let cli = Cli::read(&command.get_matches()).unwrap_or_else(|error| error.exit());
    let is_node = matches!(
        cli.command,
        Command::Dev(_) | Command::Server(_) | Command::Meta(meta::MetaCommand::NewCluster { .. })
    );

    // Files and sockets that this process creates are private to its user.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    if is_node {
        // Install the panic hook before the first thread starts and before any file is opened.
        troupe_node::end_with_critical_threads();
    }
    let ready = if is_node {
        check_descriptors().map_err(NodeError::Descriptors)
    } else {
        Ok(())
    };

    let result = match ready {
        Ok(()) => actix_web::rt::System::new().block_on(run(cli, build)),
        Err(error) => Err(error.into()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            note!("error: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}

async fn run(cli: Cli, build: Build) -> Result<(), CliError> {
    let from_garage = || std::env::var_os("GARAGE_CONFIG_FILE").map(PathBuf::from);
    let clean = |file: PathBuf| {
        file.to_str()
            .map(|text| cleaned(text).into())
            .unwrap_or(file)
    };
    let file = cli
        .config
        .or_else(from_garage)
        .map(clean)
        .filter(|file| !file.as_os_str().is_empty());

    let remote = cli.remote.resolve()?;
    // These are closures, because some commands need neither a configuration nor a node.
    let load = || match remote {
        None => Ok(Config::load(file.as_deref())?),
        Some(_) => Err(CliError::from(RemoteError::LocalCommand)),
    };
    let load_as_owner =
        || load().and_then(|config| owner::assume(&config.metadata_dir).map(|()| config));
    let client = || match &remote {
        None => Ok::<_, CliError>(Client::at_socket(load()?.admin_socket())?),
        Some(remote) => Ok(remote.clone()),
    };

    let report = match cli.command {
        Command::Dev(_) if remote.is_some() => Err(RemoteError::LocalCommand.into()),
        Command::Dev(args) => {
            let node = async |limit: &_| dev::run(args, build, limit).await;
            return restart::after_damage(node).await;
        }
        Command::Server(args) => {
            let config = load_as_owner()?;
            let node = async |limit: &_| server::run(config, args, build, limit).await;
            return restart::after_damage(node).await;
        }
        Command::Node(node::NodeCommand::Id) if remote.is_none() => node::id_from_files(&load()?),
        Command::Node(node::NodeCommand::Init) if remote.is_none() => {
            node::id_from_files(&Config {
                create_if_missing: true,
                created_marker: None,
                ..load()?
            })
        }
        Command::Node(command) => node::run(&client()?, &command).await,
        Command::Alarms => alarms::run(&client()?).await,
        Command::Console(args) => console::run(&client()?, args).await,
        Command::Activity => activity::run(&client()?).await,
        Command::Top(args) => top::run(&client()?, &args).await,
        Command::Status => status::status(&client()?).await,
        Command::Health => health::show(&client()?).await,
        Command::Healthcheck(args) => health::healthcheck(&client()?, &args).await,
        Command::Stats { all_nodes } => status::stats(&client()?, all_nodes).await,
        Command::Worker(command) => worker::run(&client()?, command).await,
        Command::Meta(meta::MetaCommand::Snapshot { all }) => meta::snapshot(&client()?, all).await,
        Command::Meta(meta::MetaCommand::NewCluster { yes }) => {
            meta::new_cluster(&load_as_owner()?, yes).await
        }
        Command::Meta(meta::MetaCommand::RebuildChecksums { yes }) => {
            meta::rebuild_checksums(&load_as_owner()?, yes)
        }
        Command::Backup(command) => backup::run(&client, command, cli.quiet).await,
        Command::Garage(command) => garage::run(&client()?, command, cli.quiet).await,
        Command::Repair(args) => repair::run(&client()?, &args, cli.quiet).await,
        Command::Layout(command) => layout::run(&client()?, command).await,
        Command::Upgrade(command) => upgrade::run(&client()?, command).await,
        Command::Bucket(command) => bucket::run(&client()?, command).await,
        Command::Key(command) => key::run(&client()?, command, load().ok().as_ref()).await,
        Command::AdminToken(command) => admin_token::run(&client()?, command).await,
        Command::JsonApi(args) => json_api::run(&client()?, args).await,
        Command::Completions { shell } => Ok(manual::completions(shell)),
        Command::Man { folder } => manual::man(folder),
    };
    report?.print(cli.output, cli.quiet)
}

#[cfg(test)]
mod tests {
    mod documentation;

    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        let words = std::iter::once("troupe").chain(line.split(' '));
        definitions()
            .try_get_matches_from(words)
            .and_then(|arguments| Cli::read(&arguments))
    }

    #[test]
    fn the_argument_definitions_are_consistent() {
        definitions().debug_assert();
    }

    #[test]
    fn the_configuration_file_is_named_before_or_after_the_command() {
        for line in [
            "-c f status",
            "status -c f",
            "bucket -c f list",
            "bucket list -c f",
            "bucket info photos --config f",
            "layout assign 563e -z a -c 1G --config f",
            "-c other bucket list -c f",
        ] {
            let cli = parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
            assert_eq!(cli.config, Some(PathBuf::from("f")), "{line}");
        }
    }

    #[test]
    fn scripts_for_garage_parse() {
        for line in [
            "server --single-node --default-bucket photos --default-key GK0:0",
            "server --single-node --default-bucket",
            "dev --dir d --k2v-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --rpc-addr [::1]:0",
            "-c f node id -q",
            "node connect node1:3901",
            "node connect 563e1ac825ee3323aa441e72c26d1030d6d4414aeb3dd25287c531e7fc2bc95d@[::1]:3901",
            "layout assign 563e -z dc1 -c 1G -t a -t b",
            "layout assign -z dc1 -g 563e 77aa",
            "layout assign 563e -z dc1 -c 1G --replace 77aa",
            "layout apply --version 1",
            "layout apply --version 1 --allow-down-nodes",
            "layout replace 77aa 563e",
            "layout replace 77aa 563e -z dc1 -c 1G -t a --yes --no-wait --allow-down-nodes",
            "layout revert --yes",
            "repair --yes accept-data-loss",
            "repair accept-data-loss --yes",
            "repair scrub",
            "repair --yes -a scrub pause",
            "repair recount start",
            "repair compact",
            "repair tables",
            "repair -a rebalance",
            "repair clear-resync-queue",
            "layout config -r 2",
            "layout config --replication-factor 3 --consistency-mode degraded --yes",
            "healthcheck",
            "healthcheck --wait 5m",
            "worker list",
            "stats -a",
            "worker list --busy -e",
            "worker info 3",
            "worker get -a",
            "worker get anti-entropy-bytes-per-second",
            "worker set -a anti-entropy-bytes-per-second 1MiB",
            "meta snapshot",
            "meta snapshot --all",
            "meta new-cluster --yes",
            "meta rebuild-checksums --yes",
            "bucket delete --yes photos",
            "bucket alias --local GK0 photos mine",
            "bucket unalias --local GK0 mine",
            "bucket allow --read --write photos --key app",
            "bucket allow photos --read --write --owner --key app",
            "bucket deny --owner photos --key app",
            "bucket cors photos --set rules.json",
            "bucket set-quotas --max-size 10GiB --max-objects 1000 photos",
            "bucket set-quotas --max-size none photos",
            "key create app",
            "key info app --show-secret",
            "key import GK0 0 -n NAME --yes",
            "key import -n NAME --yes GK0 0",
            "key rename app new",
            "key delete --yes app",
            "key set app --expires-at 2030-01-01T00:00:00Z",
            "key set app --never-expires",
            "key delete-expired --yes",
            "admin-token delete-expired",
            "key create app --expires-in 30d",
            "admin-token set ci --scope ListBuckets",
            "admin-token create ci --expires-in 12h -q",
            "bucket list -o json",
            "-o json bucket list",
            "json-api GetClusterHealth",
            "json-api CreateKey -",
            "key allow --create-bucket app",
            "admin-token create ci --scope ListBuckets,GetKeyInfo",
        ] {
            if let Err(error) = parse(line) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn an_incomplete_command_is_a_usage_error() {
        for line in [
            "bucket allow photos --read",
            "bucket cors photos",
            "repair scrub hard",
            "top --seconds 0",
            "bucket cors photos --get --clear",
            "bucket set-quotas photos",
            "bucket set-quotas --max-size much photos",
            "key import GK0",
            "key set app",
            "key create app --expires-in soon",
            "bucket list -o yaml",
            "layout assign -z a -c 1X 563e",
            "layout assign -z a -c 1G -g 563e",
            "layout apply",
            "layout config",
            "layout config --yes",
            "layout config --consistency-mode eventual",
            "layout replace 77aa",
            "healthcheck --wait long",
            "node connect",
            "node connect node1",
            "node connect 563e@node1:3901",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
