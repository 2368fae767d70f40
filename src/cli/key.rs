use super::bucket::or_none;
use super::client::Client;
use super::confirm::confirm;
use super::delegate::{DelegateArgs, ScopeArgs, delegate, revoke};
use super::error::CliError;
use super::expiration::{Expiration, NewExpiration, expiration_text};
use super::expired::delete_all;
use super::key_limits::LimitArgs;
use super::limits::REVOCATIONS_SHOWN_MAX;
use super::permission::permission_text;
use super::report::Report;
use super::search::find_key;
use super::table::{fields, table};
use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;
use std::io;
use troupe_admin::model::{
    GetKeyInfoResponse, ImportKeyRequest, KeyPerm, ListKeysResponseItem, UpdateKeyRequestBody,
};
use troupe_config::{Bytes, cleaned};

#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// List all access keys
    List,
    /// Show an access key and the buckets that it may use
    Info {
        /// An id, a name, or the beginning of an id
        key: String,
        /// Show the secret as well
        #[arg(long)]
        show_secret: bool,
    },
    /// Create an access key
    Create(CreateKeyArgs),
    /// Rename an access key
    Rename {
        /// An id, a name, or the beginning of an id
        key: String,
        /// The new name
        new_name: String,
    },
    /// Set or remove an expiration or limits
    Set(SetKeyArgs),
    /// Grant an access key permissions that are not tied to a bucket
    Allow(AllowArgs),
    /// Revoke permissions of an access key that are not tied to a bucket
    Deny(AllowArgs),
    /// Derive temporary credentials for a bucket, or a part of it, from an access key
    Delegate(DelegateArgs),
    /// Revoke the temporary credentials that were derived so far for exactly one prefix
    ///
    /// --all-partitions revokes only credentials without a prefix: users with a prefix keep their access. To lock out
    /// everybody, disable the key with `troupe key set KEY --expires-in 1s`, and give the backend a new one.
    Revoke(ScopeArgs),
    /// Delete an access key permanently; `key set KEY --expires-in 1s` disables one reversibly
    Delete {
        /// An id, a name, or the beginning of an id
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
    /// An id, a name, or the beginning of an id
    key: String,
    #[command(flatten)]
    expiration: NewExpiration,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Debug, Args)]
pub(super) struct AllowArgs {
    /// An id, a name, or the beginning of an id
    key: String,
    /// Let the key learn which buckets exist: a missing one is a 404 instead of a 403. Troupe has no S3 API to create
    /// buckets
    #[arg(long, required = true)]
    create_bucket: bool,
}

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// 8 to 128 ASCII letters, digits, `-`, `_` and `.`
    key_id: String,
    /// 16 to 256 visible ASCII characters, or `-` to read them from standard input, which keeps them out of the process list
    #[arg(allow_hyphen_values = true)]
    secret_key: String,
    /// The name of the key
    #[arg(short, default_value = "Imported key")]
    name: String,
    /// Confirm that the key comes from another server; use `key create` for a new one
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(client: &Client, command: KeyCommand) -> Result<Report, CliError> {
    match command {
        KeyCommand::List => list(client).await,
        KeyCommand::Info { key, show_secret } => {
            let shown = if show_secret { "true" } else { "false" };
            let key = client.get("GetKeyInfo", &[("search", &key), ("showSecretKey", shown)]).await?;
            Ok(show(&key))
        }
        KeyCommand::Create(args) => {
            let request = UpdateKeyRequestBody {
                name: args.name,
                expiration: args.expiration.date(),
                limits: args.limits.changes(),
                ..UpdateKeyRequestBody::default()
            };
            Ok(show(&client.post("CreateKey", &[], &request).await?))
        }
        KeyCommand::Rename { key, new_name } => {
            update(client, &key, UpdateKeyRequestBody { name: Some(new_name), ..Default::default() }).await
        }
        KeyCommand::Set(args) => {
            let (expiration, never_expires) = args.expiration.change();
            let limits = args.limits.changes();
            let change = UpdateKeyRequestBody { expiration, never_expires, limits, ..Default::default() };
            update(client, &args.key, change).await
        }
        KeyCommand::Allow(args) => {
            let allow = Some(KeyPerm { create_bucket: args.create_bucket });
            update(client, &args.key, UpdateKeyRequestBody { allow, ..Default::default() }).await
        }
        KeyCommand::Deny(args) => {
            let deny = Some(KeyPerm { create_bucket: args.create_bucket });
            update(client, &args.key, UpdateKeyRequestBody { deny, ..Default::default() }).await
        }
        KeyCommand::Delegate(args) => delegate(client, args).await,
        KeyCommand::Revoke(args) => revoke(client, args).await,
        KeyCommand::Delete { key, yes } => delete(client, &key, yes).await,
        KeyCommand::DeleteExpired { yes } => delete_expired(client, yes).await,
        KeyCommand::Import(args) => import(client, args).await,
    }
}

async fn list(client: &Client) -> Result<Report, CliError> {
    let keys: Vec<ListKeysResponseItem> = client.get("ListKeys", &[]).await?;
    let rows = keys.iter().map(|key| {
        let expiration = expiration_text(key.expiration.as_deref(), key.expired);
        vec![key.id.clone(), key.created.clone().unwrap_or_default(), key.name.clone(), expiration]
    });
    let text = table(&["ID", "Created", "Name", "Expiration"], rows);
    Ok(Report::new(&keys, text).short(keys.iter().map(|key| &*key.id).collect::<Vec<_>>().join("\n")))
}

/// Describes a key. The short form is its id, with the secret if present, as `server --default-key-file` reads it.
fn show(key: &GetKeyInfoResponse) -> Report {
    let secret = key.secret_access_key.clone().unwrap_or_else(|| "(redacted)".to_owned());
    let yes = |truth: bool| if truth { "yes" } else { "no" }.to_owned();
    let limits = key.limits.unwrap_or_default();
    let used = key.stored_bytes.map(|bytes| format!(" ({bytes} bytes used)")).unwrap_or_default();
    let head = fields(&[
        ("Key ID", key.access_key_id.clone()),
        ("Key name", key.name.clone()),
        ("Secret key", secret),
        ("Created", key.created.clone().unwrap_or_default()),
        ("Expiration", key.expiration.clone().unwrap_or_else(|| "never".to_owned())),
        ("Expired", yes(key.expired)),
        ("Can create buckets", yes(key.permissions.create_bucket)),
        ("Max requests/s", or_none(limits.requests_per_second.map(|max| max.to_string()))),
        ("Max bytes/s", or_none(limits.bytes_per_second.map(|max| Bytes(max.get()).to_string()))),
        ("Max stored bytes", or_none(limits.stored_bytes.map(|max| Bytes(max.get()).to_string())) + &used),
    ]);
    let mut text = format!("==== ACCESS KEY INFORMATION ====\n{head}\n\n==== BUCKETS FOR THIS KEY ====\n");
    let rows = key.buckets.iter().map(|bucket| {
        let (global, local) = (bucket.global_aliases.join(","), bucket.local_aliases.join(","));
        let (read, write) = (bucket.read_prefix.as_deref(), bucket.write_prefix.as_deref());
        vec![permission_text(bucket.permissions, read, write), bucket.id.clone(), global, local]
    });
    text += &match key.buckets.is_empty() {
        true => "It may use no bucket.".to_owned(),
        false => table(&["Permissions", "ID", "Global aliases", "Local aliases"], rows),
    };
    if !key.revocations.is_empty() {
        text += &format!("\n\n==== REVOKED TEMPORARY CREDENTIALS ====\n{}", revocations(key));
    }
    let short = match &key.secret_access_key {
        Some(secret) => format!("{}:{secret}", key.access_key_id),
        None => key.access_key_id.clone(),
    };
    Report::new(key, text).short(short)
}

fn revocations(key: &GetKeyInfoResponse) -> String {
    let rows = key.revocations.iter().take(REVOCATIONS_SHOWN_MAX).map(|revocation| {
        let prefix = revocation
            .prefix
            .as_ref()
            .map_or_else(|| "(no prefix)".to_owned(), |prefix| format!("{prefix:?}"));
        vec![revocation.issued_up_to.clone(), revocation.bucket_id.clone(), prefix]
    });
    let all = key.all_revoked_up_to.clone().map(|date| vec![date, "any".to_owned(), "any".to_owned()]);
    let text = table(&["Issued up to", "Bucket", "Prefix"], rows.chain(all));
    match key.revocations.len().saturating_sub(REVOCATIONS_SHOWN_MAX) {
        0 => text,
        more => format!("{text}\n`-o json` shows {more} more."),
    }
}

async fn update(client: &Client, key: &str, change: UpdateKeyRequestBody) -> Result<Report, CliError> {
    let id = find_key(client, key).await?.access_key_id;
    Ok(show(&client.post("UpdateKey", &[("id", &id)], &change).await?))
}

async fn delete(client: &Client, key: &str, yes: bool) -> Result<Report, CliError> {
    let GetKeyInfoResponse { access_key_id: id, name, .. } = find_key(client, key).await?;
    let question = format!(
        "A deleted key cannot be restored or imported again. To disable it in a way that can be undone, run\n\n    \
         troupe key set {id} --expires-in 1s\n\nDelete access key {id}, {name}?"
    );
    confirm(yes, &question)?;
    client.post::<()>("DeleteKey", &[("id", &id)], &json!({})).await?;
    Ok(Report::done(format!("Key {id} was deleted.")))
}

async fn delete_expired(client: &Client, yes: bool) -> Result<Report, CliError> {
    let keys: Vec<ListKeysResponseItem> = client.get("ListKeys", &[]).await?;
    let ids = keys.into_iter().filter(|key| key.expired).map(|key| key.id).collect();
    delete_all(client, "access key", "DeleteKey", ids, yes).await
}

async fn import(client: &Client, args: ImportArgs) -> Result<Report, CliError> {
    confirm(args.yes, "Was the key made by another server? A new one is made with `troupe key create`.")?;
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
    Ok(show(&client.post("ImportKey", &[], &request).await?))
}
