//! `troupe key delegate` derives temporary credentials from an access key's secret, and
//! `troupe key revoke` revokes them.

use super::client::Client;
use super::error::CliError;
use super::expiration::time_from_now;
use super::limit_args::LimitArgs;
use super::prefix;
use super::report::Report;
use super::search::{find_bucket, find_key, find_key_with_secret};
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use serde_json::json;
use troupe_admin::api;
use troupe_admin::model::{GetKeyInfoResponse, KeyInfoBucketResponse, RevokeCredentialsRequest};
use troupe_base::clock::wall_now;
use troupe_base::ids::PartitionKey;
use troupe_control::{PartitionScope, Subject};
use troupe_gateway::http::delegation::Policy;
use troupe_gateway::http::sigv4::session_secret;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("scope").required(true))]
struct ScopeArgs {
    /// The parent key's id, name or id prefix
    key: String,
    /// The bucket; may be omitted if the key has permissions on only one bucket
    #[arg(long)]
    bucket: Option<String>,
    /// The prefix of the partition keys, which must end with a separator such as `/`
    #[arg(long, value_parser = prefix::prefix, group = "scope")]
    prefix: Option<PartitionKey>,
    /// Instead of --prefix: the key of exactly one partition
    #[arg(long, value_name = "KEY", value_parser = PartitionKey::new, group = "scope")]
    partition: Option<PartitionKey>,
    /// Instead of --prefix: select only credentials without a prefix, which can access all
    /// partitions that the key can access
    #[arg(long, group = "scope")]
    all_partitions: bool,
}

#[derive(Debug, Args)]
pub(super) struct DelegateArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// The name of the user who gets the credentials. Rate limits, the log and `troupe top` then
    /// identify the user by this name instead of the prefix. The name grants no permissions
    #[arg(long)]
    subject: Option<Subject>,
    /// The time until the credentials expire, such as 1h or 15m
    #[arg(long, value_name = "TIME", value_parser = time_from_now)]
    expires_in: Timestamp,
    /// Allow reading. This is the default, unless --write is given
    #[arg(long)]
    read: bool,
    /// Allow writing; add --read to allow both
    #[arg(long)]
    write: bool,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Instead of --prefix: revoke the credentials with this subject, whatever their prefix
    #[arg(long, group = "scope")]
    subject: Option<Subject>,
}

/// Derives temporary credentials from an access key. The report's text consists of shell commands
/// that set the clients' environment variables, and its short form is `id:secret:token`.
pub(super) async fn delegate(client: &Client, args: DelegateArgs) -> Result<Report, CliError> {
    let key = find_key_with_secret(client, &args.scope.key).await?;
    let id = &key.access_key_id;
    let cannot = |reason| CliError::CannotDelegate {
        key: id.clone(),
        reason,
    };

    let usable: Vec<_> = key
        .buckets
        .iter()
        .filter(|bucket| bucket.permissions.read || bucket.permissions.write)
        .collect();
    let bucket = match (&args.scope.bucket, usable.as_slice()) {
        (Some(name), _) => {
            let id = find_bucket(client, name).await?.id;
            usable
                .iter()
                .find(|bucket| bucket.id == id)
                .ok_or_else(|| cannot("it may not use this bucket"))?
        }
        (None, []) => return Err(cannot("it may use no bucket")),
        (None, [only]) => only,
        (None, all) => {
            return Err(CliError::WhichBucket {
                key: id.clone(),
                count: all.len(),
            });
        }
    };
    if key.expired {
        return Err(cannot("it has expired"));
    }

    let policy = policy(&args, bucket).map_err(cannot)?;
    let token = policy.session_token();
    Policy::parse(&token)
        .map_err(|_| cannot("the prefix is too long, or has too many separators"))?;
    let parent_secret = key
        .secret_access_key
        .as_deref()
        .ok_or_else(|| cannot("the node did not show its secret"))?;
    let secret = session_secret(parent_secret, &token);

    let expiration = format!("{:.0}", args.expires_in);
    let text = format!(
        "# Valid until {expiration}\nunset K2V_URL\nexport AWS_ACCESS_KEY_ID={id}\nexport AWS_SECRET_ACCESS_KEY={secret}\n\
         export AWS_SESSION_TOKEN={token}"
    );
    let answer = json!({
        "accessKeyId": id, "secretAccessKey": secret, "sessionToken": token, "expiration": expiration, "policy": policy,
    });
    Ok(Report::new(&answer, text).short(format!("{id}:{secret}:{token}")))
}

pub(super) async fn revoke(client: &Client, args: RevokeArgs) -> Result<Report, CliError> {
    let ScopeArgs {
        key,
        bucket,
        prefix,
        partition,
        all_partitions,
    } = args.scope;
    let prefix = prefix.or(partition).map(|name| name.as_str().to_owned());
    let subject = args.subject.map(|subject| subject.as_str().to_owned());
    let GetKeyInfoResponse {
        access_key_id,
        buckets,
        ..
    } = find_key(client, &key).await?;
    let bucket_id = match (bucket, buckets.as_slice()) {
        (Some(name), _) => find_bucket(client, &name).await?.id,
        (None, [only]) => only.id.clone(),
        (None, all) => {
            return Err(CliError::WhichBucket {
                key: access_key_id,
                count: all.len(),
            });
        }
    };

    let text = revoked_text(&access_key_id, prefix.as_deref(), subject.as_deref());
    let request = RevokeCredentialsRequest {
        access_key_id,
        bucket_id,
        prefix,
        subject,
        all_partitions,
    };
    client.post(api::RevokeCredentials, &[], &request).await?;
    Ok(Report::done(text))
}

/// Formats the user of temporary credentials for a table cell: the subject, else the prefix, else a
/// dash. The name is quoted and escaped, so that it cannot imitate another column or send control
/// characters to the terminal.
pub(super) fn user_cell(prefix: Option<&str>, subject: Option<&str>) -> String {
    match (subject, prefix) {
        (Some(subject), _) => format!("subject {subject:?}"),
        (None, Some(prefix)) => format!("{prefix:?}"),
        (None, None) => "-".to_owned(),
    }
}

/// Returns the confirmation of a revocation, which states exactly which credentials were revoked.
/// The cluster does not track issued credentials, so it cannot reject a mistyped prefix or subject.
fn revoked_text(key: &str, prefix: Option<&str>, subject: Option<&str>) -> String {
    const NEW_ONES: &str = "New credentials will work immediately, unless a clock is wrong.";
    if let Some(subject) = subject {
        return format!(
            "The temporary credentials of the subject {subject:?} are revoked.\n{NEW_ONES}"
        );
    }
    let Some(prefix) = prefix else {
        return format!(
            "Only the temporary credentials without a prefix are revoked.\n{NEW_ONES}\n\
             Users with a prefix keep their access. To lock out everybody, disable the key with \
             `troupe key set {key} --expires-in 1s`, and give the backend a new one."
        );
    };
    let covered = match PartitionScope::of_prefix(prefix) {
        PartitionScope::Under(_) => format!("{prefix:?} and everything below it"),
        PartitionScope::One(_) => format!("the partition {prefix:?}"),
    };
    format!("The temporary credentials for {covered} are revoked.\n{NEW_ONES}")
}

/// Builds the policy for temporary credentials. Fails if the parent key lacks a requested
/// permission everywhere under the requested prefix.
///
/// The policy identifies the bucket by id, because a name could later refer to a different bucket.
fn policy(args: &DelegateArgs, bucket: &KeyInfoBucketResponse) -> Result<Policy, &'static str> {
    let expires = u64::try_from(args.expires_in.as_second()).unwrap_or(0);
    let text = |name: &PartitionKey| name.as_str().to_owned();
    let all_partitions = args.scope.all_partitions;
    let limits = args.limits.changes().unwrap_or_default();
    let policy = Policy {
        expires,
        bucket: bucket.id.clone(),
        prefix: args.scope.prefix.as_ref().map(text),
        partition: args.scope.partition.as_ref().map(text),
        all_partitions,
        subject: args.subject.clone(),
        read: args.read || !args.write,
        write: args.write,
        issued: Some(wall_now().0),
        requests_per_second: limits.requests_per_second.flatten(),
        bytes_per_second: limits.bytes_per_second.flatten(),
        stored_bytes: limits.stored_bytes.flatten(),
    };

    let overlaps = |granted: Option<&str>| {
        let granted = PartitionScope::of_prefix(granted.unwrap_or_default());
        granted.intersection(policy.scope()).is_some()
    };
    let may_read = bucket.permissions.read && overlaps(bucket.read_prefix.as_deref());
    let may_write = bucket.permissions.write && overlaps(bucket.write_prefix.as_deref());
    if (policy.read && !may_read) || (policy.write && !may_write) {
        return Err("it lacks the permission for this part of the bucket");
    }
    Ok(policy)
}
