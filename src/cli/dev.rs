use super::client::Client;
use super::console;
use super::error::CliError;
use super::report::print;
use super::restart::DamageLimit;
use crate::logging;
use crate::provision;
use crate::provision::{Credentials, ProvisionError};
use clap::Args;
use k2v_client::ConnectionUrl;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use troupe_admin::Build;
use troupe_base::whole_file;
use troupe_config::{Config, environment};
use troupe_node::{Node, reachable};
use troupe_shell_word::quoted;

#[derive(Debug, Args)]
pub(super) struct DevArgs {
    /// The directory for all data; created with a .gitignore if it does not exist
    #[arg(long, default_value = "troupe-dev")]
    dir: PathBuf,
    /// The listen address of the K2V API; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:3904")]
    k2v_addr: SocketAddr,
    /// The listen address of the admin API
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:3903")]
    admin_addr: SocketAddr,
    /// The listen address for RPC connections from other nodes
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:3901")]
    rpc_addr: SocketAddr,
}

const BUCKET: &str = "dev";
const KEY_NAME: &str = "dev";
const CONFIG_FILE: &str = "troupe.toml";
const GITIGNORE_FILE: &str = ".gitignore";
const GITIGNORE: &str = "# Written by `troupe dev`, because this folder holds secret keys.\n*\n";

pub(super) async fn run(args: DevArgs, build: Build, limit: &DamageLimit) -> Result<(), CliError> {
    super::owner::assume(&args.dir)?;
    logging::start();

    let unwritable = |source| CliError::WriteFile {
        path: args.dir.join(CONFIG_FILE),
        source,
    };
    let file = config_file(&args.dir).map_err(unwritable)?;
    hide_from_git(&args.dir).map_err(|source| CliError::WriteFile {
        path: args.dir.join(GITIGNORE_FILE),
        source,
    })?;
    let text = config_text(&args, &file).map_err(unwritable)?;
    let mut config = Config::parse(&file, &text, &environment())?;
    // The image sets a marker, which would refuse a second directory in the same container.
    config.created_marker = None;
    for notice in &config.notices {
        log::warn!("configuration: {notice}");
    }

    let client = Client::at_socket(config.admin_socket())?;
    let mut node = limit.prepare(&config, build).await?;
    // The node has locked the directory, so this cannot overwrite the configuration of another
    // running node.
    let ready = match whole_file::replace(&args.dir, CONFIG_FILE, text.as_bytes()) {
        Ok(()) => provision(&config, &node).await,
        Err(source) => Err(unwritable(source)),
    };

    let link = console::link(&client, None).await;
    // Drop the client now. If the socket's path is long, the client owns a temporary symbolic link,
    // which would be left behind if the process were killed.
    drop(client);

    let shown = ready.and_then(|credentials| {
        let (link, _) = link?;
        node.serve();
        print(&exports(&config, &node, &credentials, &file, &link)).map_err(CliError::Output)
    });

    match shown {
        Ok(()) => Ok(node.run_until_signal(|| ()).await?),
        Err(error) => {
            node.stop().await?;
            Err(error)
        }
    }
}

/// Returns the absolute path of the configuration file in `dir`. Creates `dir` if it does not
/// exist.
fn config_file(dir: &Path) -> io::Result<PathBuf> {
    whole_file::create_dir(dir)?;
    Ok(dir.canonicalize()?.join(CONFIG_FILE))
}

/// Writes a `.gitignore` into `dir`, so that `git add` does not stage the node's secrets. Writes
/// the file only if `dir` is empty, because otherwise, as with `--dir .`, it would also hide the
/// user's own files.
fn hide_from_git(dir: &Path) -> io::Result<()> {
    if fs::read_dir(dir)?.next().is_none() {
        return fs::write(dir.join(GITIGNORE_FILE), GITIGNORE);
    }

    let is_first_start = !dir.join(CONFIG_FILE).exists();
    let is_hidden =
        fs::read(dir.join(GITIGNORE_FILE)).is_ok_and(|text| text == GITIGNORE.as_bytes());
    if is_first_start && !is_hidden {
        log::warn!(
            "{} has other files, so it gets no .gitignore: keep the node's files out of version control, because they \
             hold secret keys",
            dir.display()
        );
    }
    Ok(())
}

/// Generates the contents of the development node's configuration file.
fn config_text(args: &DevArgs, file: &Path) -> io::Result<String> {
    let dir = file.parent().and_then(Path::to_str);
    let dir = dir.ok_or_else(|| io::Error::other("the folder's path is not UTF-8"))?;
    Ok(format!(
        "# Written by `troupe dev` at every start.\nmetadata_dir = {}\nreplication_factor = 1\nrpc_bind_addr = \
         \"{}\"\n\n[k2v_api]\napi_bind_addr = \"{}\"\n\n[admin]\napi_bind_addr = \"{}\"\n",
        toml::Value::from(dir),
        args.rpc_addr,
        args.k2v_addr,
        args.admin_addr
    ))
}

async fn provision(config: &Config, node: &Node) -> Result<Credentials, CliError> {
    if !node.may_found_cluster && !node.control.snapshot().layout.is_assigned() {
        return Err(ProvisionError::StoreReplaced.into());
    }
    let factor = config.replication_factor.get();
    provision::single_node_layout(&node.control, node.id, factor, &config.metadata_dir).await?;
    Ok(provision::development(&node.control, &BUCKET.parse()?, &KEY_NAME.parse()?).await?)
}

/// Returns the shell commands that set the connection variables for clients, preceded by comments
/// with the URLs of the admin API and the console.
fn exports(
    config: &Config,
    node: &Node,
    credentials: &Credentials,
    file: &Path,
    console: &str,
) -> String {
    let endpoint = node
        .k2v_addr
        .map_or_else(String::new, |addr| format!("http://{}", reachable(addr)));
    let mut text = "# Troupe serves.\n".to_owned();
    if let Some(addr) = node.admin_addr {
        text += &format!(
            "# Admin API: http://{} (see `troupe admin-token create`)\n",
            reachable(addr)
        );
    }
    text += &format!("# Console: {console} (works once; `troupe console` prints another)\n");

    let mut url = ConnectionUrl::new(
        &config.k2v.region,
        &endpoint,
        credentials.id.to_string(),
        credentials.secret.reveal(),
    );
    url.bucket = Some(BUCKET.to_owned());
    text += &format!("export K2V_URL={}\n", quoted(&url.reveal()));
    text += &format!(
        "export K2V_ENDPOINT={endpoint}\nexport AWS_REGION={}\nexport AWS_ACCESS_KEY_ID={}\nexport \
         AWS_SECRET_ACCESS_KEY={}\nexport TROUPE_CONFIG_FILE={}\nexport K2V_BUCKET={BUCKET}",
        config.k2v.region,
        credentials.id,
        quoted(credentials.secret.reveal()),
        quoted(&file.display().to_string())
    );
    text
}
