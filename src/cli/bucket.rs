use super::client::{Client, ClientError};
use super::error::CliError;
use super::prefix;
use super::report::{Report, confirm, fields, table};
use super::search::{find_bucket, find_key};
use clap::{Args, Subcommand};
use reqwest::StatusCode;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use troupe_admin::api;
use troupe_admin::model::{
    ApiBucketKeyPerm, ApiBucketQuotas, ApiCorsRule, BucketAliasRequest, BucketKeyPermChangeRequest,
    CreateBucketRequest, GetBucketInfoKey, GetBucketInfoResponse, UpdateBucketRequestBody,
};
use troupe_base::ids::PartitionKey;
use troupe_config::Bytes;
use troupe_control::PartitionScope;

#[derive(Debug, Subcommand)]
pub(super) enum BucketCommand {
    /// List all buckets and their usage
    List,
    /// Show a bucket, its usage and its access keys
    Info {
        /// The bucket's name, id or id prefix
        bucket: String,
    },
    /// Show the partitions of a bucket with the most stored bytes and tombstone bytes
    Largest {
        /// The bucket's name, id or id prefix
        bucket: String,
    },
    /// Create a bucket
    Create {
        /// The name of the new bucket
        name: String,
    },
    /// Delete an empty bucket
    Delete {
        /// The bucket's name, id or id prefix
        bucket: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Restore a bucket within a day of its deletion, with its names, permissions, quotas and CORS
    /// rules
    ///
    /// The restored bucket is empty, because only an empty bucket can be deleted. Use
    /// `troupe backup restore` to recover items that were deleted earlier.
    Undelete {
        /// A former name or the id of the bucket; omit it to list the deleted buckets
        bucket: Option<String>,
        /// A new name for the bucket, if another bucket now uses one of its former names
        #[arg(long = "as", value_name = "NAME", requires = "bucket")]
        alias: Option<String>,
    },
    /// Add an alias to a bucket
    Alias(AliasArgs),
    /// Remove an alias from a bucket
    Unalias(UnaliasArgs),
    /// Allow a key to use a bucket
    Allow(AllowArgs),
    /// Revoke permissions of a key on a bucket
    Deny(PermissionArgs),
    /// Show or change the CORS rules of a bucket
    Cors(CorsArgs),
    /// Set the quotas of a bucket
    SetQuotas(QuotaArgs),
}

#[derive(Debug, Args)]
pub(super) struct QuotaArgs {
    /// The limit on stored bytes (keys, values and overhead), such as 10GiB; `none` removes it
    #[arg(long, value_name = "SIZE", value_parser = bound::<Bytes>, required_unless_present = "max_objects")]
    max_size: Option<Bound<Bytes>>,
    /// The limit on items; `none` removes it
    #[arg(long, value_name = "COUNT", value_parser = bound::<u64>)]
    max_objects: Option<Bound<u64>>,
    /// The bucket's name, id or id prefix
    bucket: String,
}

/// The value of a quota option. `None` stands for the argument `none`, which removes the quota.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound<T>(pub(super) Option<T>);

pub(super) fn bound<T: FromStr>(text: &str) -> Result<Bound<T>, T::Err> {
    if text == "none" {
        Ok(Bound(None))
    } else {
        text.parse().map(|max| Bound(Some(max)))
    }
}

#[derive(Debug, Args)]
pub(super) struct AliasArgs {
    /// Make the alias local to this access key
    #[arg(long, value_name = "KEY")]
    local: Option<String>,
    /// The bucket's name, id or id prefix
    existing: String,
    /// The new name
    new: String,
}

#[derive(Debug, Args)]
pub(super) struct UnaliasArgs {
    /// The alias is local to this access key
    #[arg(long, value_name = "KEY")]
    local: Option<String>,
    /// The alias to remove
    name: String,
}

#[derive(Debug, Args)]
pub(super) struct PermissionArgs {
    /// The permission to read items, list partitions and poll
    #[arg(long)]
    read: bool,
    /// The permission to insert and delete items
    #[arg(long)]
    write: bool,
    /// The permission to change the bucket itself
    #[arg(long)]
    owner: bool,
    /// The bucket's name, id or id prefix
    bucket: String,
    /// The access key's id or name
    #[arg(long)]
    key: String,
}

#[derive(Debug, Args)]
pub(super) struct AllowArgs {
    #[command(flatten)]
    permissions: PermissionArgs,
    #[command(flatten)]
    extent: Extent,
}

#[derive(Debug, Default, Args)]
struct Extent {
    /// Restrict the given permissions to partition keys with this prefix, which must end with a
    /// separator such as `/`. Replaces any previous restriction
    #[arg(long, conflicts_with_all = ["owner", "whole_bucket"], value_parser = prefix::prefix)]
    prefix: Option<PartitionKey>,
    /// Restrict the given permissions to exactly this partition. Replaces any previous restriction
    #[arg(long, value_name = "KEY", conflicts_with_all = ["owner", "whole_bucket", "prefix"], value_parser = prefix::partition_of_permission)]
    partition: Option<PartitionKey>,
    /// Remove the prefix restriction from the given permissions. Without this option, a restricted
    /// key stays restricted
    #[arg(long)]
    whole_bucket: bool,
}

#[derive(Debug, Args)]
pub(super) struct CorsArgs {
    /// The bucket's name, id or id prefix
    bucket: String,
    #[command(flatten)]
    action: CorsAction,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct CorsAction {
    /// Replace the rules with those in a JSON file: a list, or S3's `{"CORSRules": [...]}`
    #[arg(long, value_name = "FILE")]
    set: Option<PathBuf>,
    /// Print the rules as JSON
    #[arg(long)]
    get: bool,
    /// Remove all rules
    #[arg(long)]
    clear: bool,
}

pub(super) async fn run(client: &Client, command: BucketCommand) -> Result<Report, CliError> {
    match command {
        BucketCommand::List => list(client).await,
        BucketCommand::Info { bucket } => Ok(show(&find_bucket(client, &bucket).await?)),
        BucketCommand::Largest { bucket } => largest(client, &bucket).await,
        BucketCommand::Create { name } => {
            let request = CreateBucketRequest {
                global_alias: Some(name.clone()),
                local_alias: None,
            };
            let made = client.post(api::CreateBucket, &[], &request).await?;
            let text = format!("Bucket {name} was created, with id {}.", made.id);
            Ok(Report::new(&made, text).short(&made.id))
        }
        BucketCommand::Delete { bucket, yes } => {
            let found = find_bucket(client, &bucket).await?;
            confirm(yes, &format!("Delete bucket {bucket}, {}?", found.id))?;
            client
                .post(api::DeleteBucket, &[("id", &found.id)], &())
                .await?;
            Ok(Report::done(format!(
                "Bucket {bucket} was deleted. For a day, `troupe bucket undelete` brings it back."
            )))
        }
        BucketCommand::Undelete { bucket, alias } => {
            undelete(client, bucket, &alias.unwrap_or_default()).await
        }
        BucketCommand::Alias(args) => alias(client, args).await,
        BucketCommand::Unalias(args) => unalias(client, args).await,
        BucketCommand::Allow(args) => {
            change_permissions(
                client,
                args.permissions,
                args.extent,
                api::AllowBucketKey,
                "allow",
            )
            .await
        }
        BucketCommand::SetQuotas(args) => set_quotas(client, args).await,
        BucketCommand::Deny(args) => {
            change_permissions(client, args, Extent::default(), api::DenyBucketKey, "deny").await
        }
        BucketCommand::Cors(args) => cors(client, args).await,
    }
}

async fn undelete(client: &Client, name: Option<String>, alias: &str) -> Result<Report, CliError> {
    let mut deleted = client.get(api::ListDeletedBuckets, &[]).await?;
    let Some(name) = name else {
        let rows = deleted.iter().map(|bucket| {
            vec![
                bucket.id.clone(),
                bucket.deleted.clone(),
                bucket.global_aliases.join(", "),
            ]
        });
        return Ok(Report::new(
            &deleted,
            table(&["ID", "Deleted", "Global aliases"], rows),
        ));
    };

    deleted.retain(|bucket| bucket.id == name || bucket.global_aliases.contains(&name));
    let [bucket] = &deleted[..] else {
        return Err(CliError::WhichDeleted {
            name,
            count: deleted.len(),
        });
    };

    let query = [("id", bucket.id.as_str()), ("globalAlias", alias)];
    match client.post(api::UndeleteBucket, &query, &()).await {
        Err(ClientError::Refused {
            status: status @ StatusCode::CONFLICT,
            mut message,
            request_id,
        }) => {
            message += ": choose another name with --as";
            Err(ClientError::Refused {
                status,
                message,
                request_id,
            }
            .into())
        }
        undeleted => Ok(show(&undeleted?)),
    }
}

async fn largest(client: &Client, bucket: &str) -> Result<Report, CliError> {
    let id = find_bucket(client, bucket).await?.id;
    let found = client
        .get(api::ListLargestPartitions, &[("id", &id)])
        .await?;
    // Clients choose the partition keys, so escape control characters before they reach the
    // terminal.
    let rows = found.partitions.iter().map(|row| {
        vec![
            Bytes(row.stored_bytes).to_string(),
            Bytes(row.bytes).to_string(),
            Bytes(row.tombstone_bytes).to_string(),
            row.entries.to_string(),
            row.tombstones.to_string(),
            row.partition_key.escape_debug().to_string(),
        ]
    });
    let header = [
        "Stored bytes",
        "Value bytes",
        "Tombstone bytes",
        "Items",
        "Tombstones",
        "Partition",
    ];
    let mut text = table(&header, rows);
    if !found.complete {
        text += &format!(
            "\n\nOnly the first {} partitions were scanned.",
            found.scanned
        );
    }
    Ok(Report::new(&found, text))
}

async fn list(client: &Client) -> Result<Report, CliError> {
    let buckets = client.get(api::ListBuckets, &[("totals", "true")]).await?;
    let rows = buckets.iter().map(|bucket| {
        let local = bucket
            .local_aliases
            .iter()
            .map(|l| format!("{}:{}", l.access_key_id, l.alias));
        let local = local.collect::<Vec<_>>().join(",");
        let items = bucket
            .totals
            .map_or("?".to_owned(), |totals| totals.entries.to_string());
        let size =
            |bytes: Option<u64>| bytes.map_or("?".to_owned(), |bytes| Bytes(bytes).to_string());
        vec![
            bucket.id.clone(),
            bucket.created.clone(),
            bucket.global_aliases.join(","),
            local,
            items,
            size(bucket.totals.map(|totals| totals.stored_bytes)),
            size(bucket.totals.map(|totals| totals.bytes)),
        ]
    });

    let text = table(
        &[
            "ID",
            "Created",
            "Global aliases",
            "Local aliases",
            "Items",
            "Stored bytes",
            "Value bytes",
        ],
        rows,
    );
    Ok(Report::new(&buckets, text).short(
        buckets
            .iter()
            .map(|bucket| &*bucket.id)
            .collect::<Vec<_>>()
            .join("\n"),
    ))
}

fn show(bucket: &GetBucketInfoResponse) -> Report {
    let exactly = |bytes: u64| format!("{} ({bytes} bytes)", Bytes(bytes));
    let head = fields(&[
        ("Bucket", bucket.id.clone()),
        ("Created", bucket.created.clone()),
        ("Global aliases", bucket.global_aliases.join(", ")),
        ("Partitions", bucket.partitions.to_string()),
        ("Items", bucket.objects.to_string()),
        ("Value bytes", exactly(bucket.bytes)),
        ("Stored bytes", exactly(bucket.stored_bytes)),
        ("Tombstone bytes", exactly(bucket.tombstone_bytes)),
        ("Idempotency bytes", exactly(bucket.idempotency_bytes)),
        ("Max items", or_none(bucket.quotas.max_objects)),
        (
            "Max stored bytes",
            or_none(bucket.quotas.max_size.map(exactly)),
        ),
        ("CORS rules", bucket.cors_rules.len().to_string()),
    ]);
    let mut text =
        format!("==== BUCKET INFORMATION ====\n{head}\n\n==== KEYS FOR THIS BUCKET ====\n");

    let rows = bucket.keys.iter().map(|key| {
        let local = key.bucket_local_aliases.join(",");
        vec![
            permissions_of(key),
            key.access_key_id.clone(),
            key.name.clone(),
            local,
        ]
    });
    text += &match bucket.keys.is_empty() {
        true => "No key may use it.".to_owned(),
        false => table(
            &["Permissions", "Access key", "Name", "Local aliases"],
            rows,
        ),
    };
    Report::new(bucket, text).short(&bucket.id)
}

fn permissions_of(key: &GetBucketInfoKey) -> String {
    permission_text(
        key.permissions,
        key.read_prefix.as_deref(),
        key.write_prefix.as_deref(),
    )
}

async fn alias(client: &Client, args: AliasArgs) -> Result<Report, CliError> {
    let bucket = find_bucket(client, &args.existing).await?;
    let key = match args.local {
        Some(key) => Some(find_key(client, &key).await?.access_key_id),
        None => None,
    };
    let request = alias_request(bucket.id, key, &args.new);
    let bucket = client.post(api::AddBucketAlias, &[], &request).await?;
    Ok(Report::new(
        &bucket,
        format!("{} is now a name of bucket {}.", args.new, args.existing),
    ))
}

async fn unalias(client: &Client, args: UnaliasArgs) -> Result<Report, CliError> {
    let request = match args.local {
        None => {
            let bucket = client
                .get(api::GetBucketInfo, &[("globalAlias", &args.name)])
                .await?;
            alias_request(bucket.id, None, &args.name)
        }
        Some(key) => {
            let key = find_key(client, &key).await?;
            let bucket = key
                .buckets
                .iter()
                .find(|bucket| bucket.local_aliases.contains(&args.name));
            let no_alias = || CliError::NoLocalAlias {
                key: key.access_key_id.clone(),
                alias: args.name.clone(),
            };
            alias_request(
                bucket.ok_or_else(no_alias)?.id.clone(),
                Some(key.access_key_id),
                &args.name,
            )
        }
    };

    let bucket = client.post(api::RemoveBucketAlias, &[], &request).await?;
    Ok(Report::new(
        &bucket,
        format!("{} is no longer a name of a bucket.", args.name),
    ))
}

/// Builds a request for an alias that is local to `access_key_id`, or for a global alias if
/// `access_key_id` is `None`.
fn alias_request(
    bucket_id: String,
    access_key_id: Option<String>,
    alias: &str,
) -> BucketAliasRequest {
    let global_alias = access_key_id.is_none().then(|| alias.to_owned());
    let local_alias = access_key_id.is_some().then(|| alias.to_owned());
    BucketAliasRequest {
        bucket_id,
        global_alias,
        local_alias,
        access_key_id,
    }
}

async fn change_permissions(
    client: &Client,
    args: PermissionArgs,
    extent: Extent,
    call: api::Post<BucketKeyPermChangeRequest, GetBucketInfoResponse>,
    verb: &'static str,
) -> Result<Report, CliError> {
    let permissions = ApiBucketKeyPerm {
        read: args.read,
        write: args.write,
        owner: args.owner,
    };
    if permissions == ApiBucketKeyPerm::default() {
        return Err(CliError::NoPermission(verb));
    }

    let bucket = find_bucket(client, &args.bucket).await?;
    let key = find_key(client, &args.key).await?;
    let access_key_id = key.access_key_id;
    let request = BucketKeyPermChangeRequest {
        bucket_id: bucket.id,
        access_key_id: access_key_id.clone(),
        permissions,
        prefix: extent
            .prefix
            .or(extent.partition)
            .map(|name| name.as_str().to_owned()),
        whole_bucket: extent.whole_bucket,
    };
    let bucket = client.post(call, &[], &request).await?;

    let is_key = |key: &&GetBucketInfoKey| key.access_key_id == access_key_id;
    let now = bucket
        .keys
        .iter()
        .find(is_key)
        .map_or_else(|| "---".to_owned(), permissions_of);
    Ok(Report::new(
        &bucket,
        format!(
            "Key {access_key_id} now has {now} on bucket {}.",
            args.bucket
        ),
    ))
}

pub(super) fn or_none(quota: Option<impl ToString>) -> String {
    quota.map_or("none".to_owned(), |max| max.to_string())
}

/// Updates the quotas of a bucket. A quota that `args` omits keeps its current value.
async fn set_quotas(client: &Client, args: QuotaArgs) -> Result<Report, CliError> {
    let bucket = find_bucket(client, &args.bucket).await?;
    let quotas = ApiBucketQuotas {
        max_size: args.max_size.map_or(bucket.quotas.max_size, |max| {
            max.0.map(|Bytes(bytes)| bytes)
        }),
        max_objects: args
            .max_objects
            .map_or(bucket.quotas.max_objects, |max| max.0),
    };
    let request = UpdateBucketRequestBody {
        quotas: Some(quotas),
        ..UpdateBucketRequestBody::default()
    };
    Ok(show(
        &client
            .post(api::UpdateBucket, &[("id", &bucket.id)], &request)
            .await?,
    ))
}

async fn cors(client: &Client, args: CorsArgs) -> Result<Report, CliError> {
    let bucket = find_bucket(client, &args.bucket).await?;
    let rules = match args.action.set {
        Some(file) => read_rules(&file)?,
        None if args.action.get => {
            return Ok(Report::json(&bucket.cors_rules));
        }
        // Neither `--set` nor `--get` was given, so the action is `--clear`.
        None => Vec::new(),
    };

    let count = rules.len();
    let request = UpdateBucketRequestBody {
        cors_rules: Some(rules),
        ..UpdateBucketRequestBody::default()
    };
    let bucket = client
        .post(api::UpdateBucket, &[("id", &bucket.id)], &request)
        .await?;
    Ok(Report::new(
        &bucket,
        format!("Bucket {} has {count} CORS rule(s).", args.bucket),
    ))
}

/// A CORS file in the format of S3's tools. The other accepted format is a plain list of rules.
#[derive(serde::Deserialize)]
struct S3CorsFile {
    #[serde(rename = "CORSRules")]
    rules: Vec<ApiCorsRule>,
}

fn read_rules(path: &Path) -> Result<Vec<ApiCorsRule>, CliError> {
    let text = std::fs::read(path).map_err(|source| CliError::ReadFile {
        path: path.to_owned(),
        source,
    })?;
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text);
    parse_rules(text).map_err(|source| CliError::CorsFile {
        path: path.to_owned(),
        source,
    })
}

/// Parses a CORS file. An error names the field and the line of the mistake.
fn parse_rules(text: &[u8]) -> Result<Vec<ApiCorsRule>, Box<dyn std::error::Error + Send + Sync>> {
    let mut json = serde_json::Deserializer::from_slice(text);
    let rules = if text.trim_ascii_start().starts_with(b"{") {
        serde_path_to_error::deserialize::<_, S3CorsFile>(&mut json)?.rules
    } else {
        serde_path_to_error::deserialize(&mut json)?
    };
    json.end()?;
    Ok(rules)
}

/// Formats permissions as `RWO` (read, write, owner), with a dash for each missing permission.
/// Appends the prefixes to which reads and writes are restricted, if any.
pub(super) fn permission_text(
    permissions: ApiBucketKeyPerm,
    read_prefix: Option<&str>,
    write_prefix: Option<&str>,
) -> String {
    let ApiBucketKeyPerm { read, write, owner } = permissions;
    let letters =
        [(read, 'R'), (write, 'W'), (owner, 'O')].map(|(is_set, c)| if is_set { c } else { '-' });
    let letters = String::from_iter(letters);
    let extent = |prefix| match PartitionScope::of_prefix(prefix) {
        PartitionScope::Under(prefix) => format!("under {prefix:?}"),
        PartitionScope::One(key) => format!("only {key:?}"),
    };
    match (read_prefix.map(extent), write_prefix.map(extent)) {
        (None, None) => letters,
        (Some(read), Some(write)) if read == write => format!("{letters} ({read})"),
        (Some(read), Some(write)) => format!("{letters} (R {read}, W {write})"),
        (Some(read), None) => format!("{letters} (R {read})"),
        (None, Some(write)) => format!("{letters} (W {write})"),
    }
}
