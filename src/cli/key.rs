use super::bucket::{or_none, permission_text};
use super::client::Client;
use super::delegation::{DelegateArgs, RevokeArgs, delegate, revoke};
use super::error::CliError;
use super::expiration::{Expiration, NewExpiration, delete_all, expiration_text};
use super::limit_args::LimitArgs;
use super::report::{Report, confirm, fields, note, table};
use super::search::{find_key, find_key_with_secret};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use k2v_client::ConnectionUrl;
use serde_json::Value;
use std::io;
use troupe_admin::api;
use troupe_admin::model::{GetKeyInfoResponse, ImportKeyRequest, KeyPerm, UpdateKeyRequestBody};
use troupe_config::{Bytes, Config, ListenAddr, cleaned};
use troupe_node::reachable;
use troupe_shell_word::quoted;

#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// List all access keys
    List,
    /// Show an access key and the buckets that it may use
    Info {
        /// The key's id, name or id prefix
        key: String,
        /// Show the secret as well
        #[arg(long)]
        show_secret: bool,
        /// Print only the id
        #[arg(long, conflicts_with = "show_secret")]
        key_id: bool,
        /// Print only the secret
        #[arg(long, conflicts_with = "key_id")]
        secret_key: bool,
    },
    /// Print an access key, the region and the public endpoints as environment variables
    ExportEnv {
        /// The key's id, name or id prefix
        key: String,
    },
    /// Create an access key
    Create(CreateKeyArgs),
    /// Rename an access key
    Rename {
        /// The key's id, name or id prefix
        key: String,
        /// The new name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        new_name: String,
    },
    /// Set or remove the expiration or the limits of an access key
    Set(SetKeyArgs),
    /// Grant an access key permissions that are not tied to a bucket
    Allow(AllowArgs),
    /// Revoke permissions of an access key that are not tied to a bucket
    Deny(AllowArgs),
    /// Derive temporary credentials for a bucket, or a part of it, from an access key
    Delegate(DelegateArgs),
    /// Revoke all temporary credentials issued so far for one prefix, partition or subject
    ///
    /// --prefix also revokes the credentials for the prefixes and partitions below it.
    ///
    /// --all-partitions revokes only credentials without a prefix: users with a prefix keep their
    /// access. To lock out everybody, disable the key with `troupe key set KEY --expires-in 1s`,
    /// and give the backend a new key.
    Revoke(RevokeArgs),
    /// Delete an access key permanently; to disable it reversibly, use
    /// `key set KEY --expires-in 1s`
    Delete {
        /// The key's id, name or id prefix
        key: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Delete every access key whose expiration has passed
    DeleteExpired {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Import an access key from another server
    Import(ImportArgs),
}

#[derive(Debug, Args)]
pub(super) struct CreateKeyArgs {
    /// The name of the key
    name: Option<String>,
    #[command(flatten)]
    expiration: Expiration,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args([
    "expires_at", "expires_in", "never_expires", "requests_per_second", "bytes_per_second", "stored_bytes",
])))]
pub(super) struct SetKeyArgs {
    /// The key's id, name or id prefix
    key: String,
    #[command(flatten)]
    expiration: NewExpiration,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Debug, Args)]
pub(super) struct AllowArgs {
    /// The key's id, name or id prefix
    key: String,
    /// Let the key learn which buckets exist: a request for a missing bucket gets 404 instead
    /// of 403. The key cannot create buckets, because Troupe has no S3 API
    #[arg(long, required = true)]
    create_bucket: bool,
}

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// The key's id: 8 to 128 ASCII letters, digits, `-`, `_` and `.`
    key_id: String,
    /// The secret: 16 to 256 visible ASCII characters, or `-` to read it from standard input, which
    /// keeps it out of the process list
    #[arg(allow_hyphen_values = true)]
    secret_key: String,
    /// The name of the key
    #[arg(short, default_value = "Imported key")]
    name: String,
    /// Confirm that the key comes from another server; use `key create` for a new key
    #[arg(long)]
    yes: bool,
}

/// Runs a `troupe key` command. `config` is the local node's configuration, which `key create` uses
/// to print a connection URL. It is `None` with `--endpoint`.
pub(super) async fn run(
    client: &Client,
    command: KeyCommand,
    config: Option<&Config>,
) -> Result<Report, CliError> {
    match command {
        KeyCommand::List => list(client).await,
        KeyCommand::Info {
            key, key_id: true, ..
        } => Ok(bare(&find_key(client, &key).await?.access_key_id)),
        KeyCommand::Info {
            key,
            secret_key: true,
            ..
        } => {
            let key = find_key_with_secret(client, &key).await?;
            Ok(bare(&key.secret_access_key.unwrap_or_default()))
        }
        KeyCommand::Info {
            key,
            show_secret: true,
            ..
        } => Ok(show(&find_key_with_secret(client, &key).await?)),
        KeyCommand::Info { key, .. } => Ok(show(&find_key(client, &key).await?)),
        KeyCommand::ExportEnv { key } => export_env(client, &key).await,
        KeyCommand::Create(args) => {
            let request = UpdateKeyRequestBody {
                name: args.name,
                expiration: args.expiration.date(),
                limits: args.limits.changes(),
                ..UpdateKeyRequestBody::default()
            };
            let key = client.post(api::CreateKey, &[], &request).await?;
            Ok(show(&key).followed_by(&export_url(&key, config)))
        }
        KeyCommand::Rename { key, new_name } => {
            let change = UpdateKeyRequestBody {
                name: Some(new_name),
                ..Default::default()
            };
            update(client, &key, change).await
        }
        KeyCommand::Set(args) => {
            let (expiration, never_expires) = args.expiration.change();
            let limits = args.limits.changes();
            let change = UpdateKeyRequestBody {
                expiration,
                never_expires,
                limits,
                ..Default::default()
            };
            update(client, &args.key, change).await
        }
        KeyCommand::Allow(args) => {
            let allow = Some(KeyPerm {
                create_bucket: args.create_bucket,
            });
            let change = UpdateKeyRequestBody {
                allow,
                ..Default::default()
            };
            update(client, &args.key, change).await
        }
        KeyCommand::Deny(args) => {
            let deny = Some(KeyPerm {
                create_bucket: args.create_bucket,
            });
            let change = UpdateKeyRequestBody {
                deny,
                ..Default::default()
            };
            update(client, &args.key, change).await
        }
        KeyCommand::Delegate(args) => delegate(client, args).await,
        KeyCommand::Revoke(args) => revoke(client, args).await,
        KeyCommand::Delete { key, yes } => delete(client, &key, yes).await,
        KeyCommand::DeleteExpired { yes } => delete_expired(client, yes).await,
        KeyCommand::Import(args) => import(client, args).await,
    }
}

async fn list(client: &Client) -> Result<Report, CliError> {
    let keys = client.get(api::ListKeys, &[]).await?;
    let rows = keys.iter().map(|key| {
        let expiration = expiration_text(key.expiration.as_deref(), key.expired);
        vec![
            key.id.clone(),
            key.created.clone().unwrap_or_default(),
            key.name.clone(),
            expiration,
        ]
    });
    let text = table(&["ID", "Created", "Name", "Expiration"], rows);
    Ok(Report::new(&keys, text).short(
        keys.iter()
            .map(|key| &*key.id)
            .collect::<Vec<_>>()
            .join("\n"),
    ))
}

fn bare(text: &str) -> Report {
    Report::new(&text, text).short(text)
}

/// Reports an access key, the region and the public endpoints as `NAME=value` lines. The region
/// appears twice, because Garage prints `AWS_DEFAULT_REGION` and Troupe's clients read
/// `AWS_REGION`.
async fn export_env(client: &Client, search: &str) -> Result<Report, CliError> {
    let key = find_key_with_secret(client, search).await?;
    let own = client.get(api::GetNodeInfo, &[]).await?;
    let node = own
        .success
        .values()
        .next()
        .map(|node| &node.connection_parameters);

    if node.is_none_or(|node| node.k2v_endpoint.is_none()) {
        note!("note: the node has no `k2v_api.public_endpoint`, so set K2V_ENDPOINT yourself");
    }
    if key.expired {
        note!(
            "warning: this key has expired: renew it with `troupe key set {} --expires-in 90d`",
            key.access_key_id
        );
    }

    let variables = [
        ("AWS_ACCESS_KEY_ID", Some(&key.access_key_id)),
        ("AWS_SECRET_ACCESS_KEY", key.secret_access_key.as_ref()),
        ("AWS_DEFAULT_REGION", node.map(|node| &node.region)),
        ("AWS_REGION", node.map(|node| &node.region)),
        (
            "AWS_ENDPOINT_URL",
            node.and_then(|node| node.s3_endpoint.as_ref()),
        ),
        (
            "K2V_ENDPOINT",
            node.and_then(|node| node.k2v_endpoint.as_ref()),
        ),
        // Clear `K2V_URL`, because clients prefer it and the shell may still have the URL of
        // another key.
        ("K2V_URL", Some(&String::new())),
    ];

    let set = || {
        variables
            .iter()
            .filter_map(|(name, value)| Some((*name, value.as_ref()?.as_str())))
    };
    let text = set()
        .map(|(name, value)| match value {
            "" => format!("{name}="),
            _ => format!("{name}={}", quoted(value)),
        })
        .collect::<Vec<_>>()
        .join("\n");
    Ok(Report::new(&set().collect::<Value>(), &text).short(text))
}

/// Builds the report for an access key. The short form is the id, or `ID:SECRET` if the response
/// includes the secret, which is the format that `server --default-key-file` reads.
fn show(key: &GetKeyInfoResponse) -> Report {
    let secret = key
        .secret_access_key
        .clone()
        .unwrap_or_else(|| "(redacted)".to_owned());
    let yes = |truth: bool| if truth { "yes" } else { "no" }.to_owned();
    let limits = key.limits.unwrap_or_default();
    let mut used = key
        .stored_bytes
        .map_or_default(|bytes| format!(" ({bytes} bytes used)"));
    used.extend(
        key.idempotency_bytes
            .map(|bytes| format!(", and {} of idempotency records", Bytes(bytes))),
    );

    let head = fields(&[
        ("Key ID", key.access_key_id.clone()),
        ("Key name", key.name.clone()),
        ("Secret key", secret),
        ("Created", key.created.clone().unwrap_or_default()),
        (
            "Expiration",
            key.expiration.clone().unwrap_or_else(|| "never".to_owned()),
        ),
        ("Expired", yes(key.expired)),
        ("Can create buckets", yes(key.permissions.create_bucket)),
        ("Max requests/s", or_none(limits.requests_per_second)),
        (
            "Max bytes/s",
            or_none(limits.bytes_per_second.map(|max| Bytes(max.get()))),
        ),
        (
            "Max stored bytes",
            or_none(limits.stored_bytes.map(|max| Bytes(max.get()))) + &used,
        ),
    ]);
    let mut text =
        format!("==== ACCESS KEY INFORMATION ====\n{head}\n\n==== BUCKETS FOR THIS KEY ====\n");

    let rows = key.buckets.iter().map(|bucket| {
        let global = bucket.global_aliases.join(",");
        let local = bucket.local_aliases.join(",");
        let read = bucket.read_prefix.as_deref();
        let write = bucket.write_prefix.as_deref();
        vec![
            permission_text(bucket.permissions, read, write),
            bucket.id.clone(),
            global,
            local,
        ]
    });
    text += &match key.buckets.is_empty() {
        true => "The key has no permissions on any bucket.".to_owned(),
        false => table(
            &["Permissions", "ID", "Global aliases", "Local aliases"],
            rows,
        ),
    };
    if let Some(date) = &key.all_revoked_up_to {
        text += &format!("\n\nTemporary credentials that were issued up to {date} are revoked.");
    }

    let short = match &key.secret_access_key {
        Some(secret) => format!("{}:{secret}", key.access_key_id),
        None => key.access_key_id.clone(),
    };
    Report::new(key, text).short(short)
}

/// Returns a heading and an `export K2V_URL=…` command with the key's credentials. The URL has the
/// placeholder `BUCKET`, and `HOST:PORT` if `config` does not give the node's address.
fn export_url(key: &GetKeyInfoResponse, config: Option<&Config>) -> String {
    let k2v = config.map(|config| &config.k2v);
    let host = match k2v.and_then(|k2v| k2v.bind_addr.as_ref()) {
        Some(ListenAddr::Tcp(addr)) if !addr.ends_with(":0") => addr
            .parse()
            .map_or_else(|_| addr.clone(), |addr| reachable(addr).to_string()),
        _ => "HOST:PORT".to_owned(),
    };
    let scheme = if k2v.is_some_and(|k2v| k2v.tls.is_some()) {
        "https"
    } else {
        "http"
    };
    let public = config.and_then(|config| config.public.k2v_endpoint.clone());

    let mut url = ConnectionUrl::new(
        k2v.map_or("garage", |k2v| &k2v.region),
        public.unwrap_or_else(|| format!("{scheme}://{host}")),
        &key.access_key_id,
        key.secret_access_key.as_deref().unwrap_or_default(),
    );
    url.bucket = Some("BUCKET".to_owned());
    format!(
        "==== FOR CLIENTS, WITH YOUR BUCKET AND NODES ====\nexport K2V_URL={}",
        quoted(&url.reveal())
    )
}

async fn update(
    client: &Client,
    key: &str,
    change: UpdateKeyRequestBody,
) -> Result<Report, CliError> {
    let id = find_key(client, key).await?.access_key_id;
    Ok(show(
        &client.post(api::UpdateKey, &[("id", &id)], &change).await?,
    ))
}

async fn delete(client: &Client, key: &str, yes: bool) -> Result<Report, CliError> {
    let GetKeyInfoResponse {
        access_key_id: id,
        name,
        ..
    } = find_key(client, key).await?;
    let question = format!(
        "A deleted key cannot be restored or imported again. To disable it in a way that can be undone, run\n\n    \
         troupe key set {id} --expires-in 1s\n\nDelete access key {id}, {name}?"
    );
    confirm(yes, &question)?;
    client.post(api::DeleteKey, &[("id", &id)], &()).await?;
    Ok(Report::done(format!("Key {id} was deleted.")))
}

async fn delete_expired(client: &Client, yes: bool) -> Result<Report, CliError> {
    let keys = client.get(api::ListKeys, &[]).await?;
    let ids = keys
        .into_iter()
        .filter(|key| key.expired)
        .map(|key| key.id)
        .collect();
    delete_all(client, "access key", api::DeleteKey, ids, yes).await
}

async fn import(client: &Client, args: ImportArgs) -> Result<Report, CliError> {
    confirm(
        args.yes,
        "Was the key made by another server? A new one is made with `troupe key create`.",
    )?;
    let secret_access_key = match args.secret_key.as_str() {
        "-" => {
            let mut line = String::new();
            io::stdin().read_line(&mut line).map_err(CliError::Input)?;
            line
        }
        _ => args.secret_key,
    };
    let request = ImportKeyRequest {
        access_key_id: cleaned(&args.key_id).to_owned(),
        secret_access_key: cleaned(&secret_access_key).to_owned(),
        name: Some(args.name),
    };
    Ok(show(&client.post(api::ImportKey, &[], &request).await?))
}
