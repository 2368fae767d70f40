use crate::record::BackupTime;
use std::error::Error;
use std::io;
use std::path::PathBuf;

/// An error from a backup, a restore, a verification or a prune. All of these operations are safe
/// to retry.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Refused(String),
    #[error(
        "the command and the node do not understand each other: use the same version of `troupe` for both"
    )]
    Protocol,
    #[error("the cluster has no bucket `{0}`: `troupe bucket list` shows the names")]
    NoSuchBucket(String),
    #[error(
        "no consistent backup of the bucket `{0}` was reached: it is written faster than the \
         backup reads and uploads it, a DeleteBatch is still running, or nodes keep failing. Try \
         again under less load; the uploaded data is reused"
    )]
    Outpaced(String),

    #[error("a repository must be a folder or s3://BUCKET/PREFIX")]
    Location,
    #[error(
        "AWS_ENDPOINT_URL must be the http or https address of the S3 store, such as \
         http://garage:3900, without a user or a password"
    )]
    Endpoint,
    #[error(
        "an S3 repository needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment, and usually \
         AWS_ENDPOINT_URL and AWS_REGION. For the role of an EC2 instance, set AWS_METADATA_ENDPOINT=http://169.254.169.254"
    )]
    NoCredentials,
    #[error("the credentials for the S3 repository are incomplete: {0} is missing or empty")]
    IncompleteCredentials(&'static str),
    #[error("AWS_CA_BUNDLE names the file {}, which cannot be used: {reason}", .path.display())]
    CaBundle { path: PathBuf, reason: String },
    #[error(
        "the repository belongs to the user with id {0}, who could not use what root adds to it: \
         run the command as that user, or name a new folder"
    )]
    OtherOwner(u32),
    #[error("the repository {location} cannot be used: {}. {advice}", with_cause(.source))]
    Store {
        location: String,
        source: io::Error,
        advice: &'static str,
    },
    #[error(
        "{0} is no backup repository, because the object `repository` is missing there: check the path, and that its disk is mounted"
    )]
    NoRepository(String),
    #[error(
        "the backups in {0} have vanished: mount its disk again, and restart a container that \
         still sees the empty folder (compose: rolling-up.sh). Otherwise use a different \
         location, or start a new repository in this one with `troupe backup create \
         --new-repository {0}`"
    )]
    Vanished(String),
    #[error(
        "{0} holds the backups of another cluster. They can be restored here, but this cluster's own backups need another \
         folder or prefix"
    )]
    OtherCluster(String),
    #[error(
        "the backups in {0} are encrypted to another key, which could not decrypt this backup: \
         give their recipient and its authentication key. If the key has been changed, the key \
         given here is the retired one, and must not be used again. To change the key \
         deliberately, run `troupe backup create --new-key` once with the new key"
    )]
    OtherKey(String),
    #[error(
        "a copy of this cluster writes to {0}, or this cluster was rolled back, for example to a snapshot: give the \
         copy, or the cluster that was rolled back, a new repository"
    )]
    Diverged(String),
    #[error("the object {0} has another format: use the version of `troupe` that wrote it")]
    OtherFormat(String),
    #[error("the object {0} is missing: `troupe backup verify` shows which backups are affected")]
    Missing(String),
    #[error("the object {0} is damaged: `troupe backup verify` shows which backups are affected")]
    Damaged(String),
    #[error(
        "the object {0} is not authentic: it was written for another key than those of \
         --identity, without encryption, or by somebody other than this repository's cluster"
    )]
    NotAuthentic(String),
    #[error(
        "{0}. To restore everything that is still readable, run the restore with --skip-damaged"
    )]
    Skippable(#[source] Box<BackupError>),
    #[error(
        "the object {0} is damaged or missing. Its backup cannot be read without it, and --skip-damaged has found no \
         earlier backup to use instead"
    )]
    ContentsLost(String),
    #[error(
        "the object {object} is damaged or missing, so it is unknown which bucket of the backup was called `{name}`: \
         give --bucket one of these instead: {names}"
    )]
    NamesLost {
        object: String,
        name: String,
        names: String,
    },
    #[error("{source}. For --at, the nearest backups that do not need that object are: {times}")]
    Unrestorable {
        source: Box<BackupError>,
        times: String,
    },
    #[error(
        "the lease on the repository has lapsed, because this process or the repository stalled \
         for two minutes: try again"
    )]
    LeaseLapsed,

    #[error(
        "a recipient must be an age public key, which begins with `age1`: create one with \
         `age-keygen -o FILE`"
    )]
    Recipient,
    #[error(
        "a recipient needs its authentication key, and that is missing, mistyped or made for another recipient: \
         `troupe backup auth-key --identity FILE` derives it from the private key"
    )]
    AuthKey,
    #[error("{} holds no private key of age: {reason}", .path.display())]
    IdentityFile { path: PathBuf, reason: String },
    #[error("the backup is encrypted: name the file of its private key with --identity")]
    NoIdentity,
    #[error(
        "this backup is not encrypted but later ones are, so the restore cannot learn which access they have revoked: \
         restore a bucket with --into, or add --restore-revoked-access and revoke that access again"
    )]
    RevocationsEncrypted,
    #[error(
        "the repository is for encrypted backups, and this one would not be: give the public key, with --recipient or \
         as `recipient` in [backup]"
    )]
    WouldBePlaintext,

    #[error(
        "the repository has no backup {what} from {at} or before: `troupe backup list` shows what it has"
    )]
    NoBackup { what: String, at: BackupTime },
    #[error(
        "the backup of {time} has no bucket `{name}`; it has: {names}. If the bucket was deleted before then, choose an \
         earlier backup with --at"
    )]
    NotInBackup {
        name: String,
        time: BackupTime,
        names: String,
    },
    #[error("--at {0} lies in the future: the cluster's time is {1}. Check the time zone")]
    Future(BackupTime, BackupTime),
    #[error(
        "without --bucket, everything is restored into a new and empty cluster, but {0}: name a bucket with --bucket"
    )]
    NotEmpty(String),
    #[error(
        "the bucket `{0}` is in use, and a restore of all of it brings back everything that users have deleted since \
         the backup: select the affected partitions with --partition or --prefix, or confirm with `--mode missing`, \
         `--mode replace` or `--mode exact`"
    )]
    ModeNeeded(String),
    #[error(
        "the bucket `{0}` has items that are not from this backup. If applications wrote them before the restore, they \
         started from an empty bucket, so counters and unique names are wrong: stop the applications, and restore with \
         `--mode exact`, which discards these writes. `--mode replace` overwrites only the items that are in the backup, \
         and `--mode missing` keeps all"
    )]
    WrittenBeforeRestore(String),
    #[error(
        "applications wrote to the bucket `{bucket}` while it was incomplete, so {items} of its items were not restored: \
         stop the applications, and restore again with `--mode exact`, which discards their writes"
    )]
    WrittenDuringRestore { bucket: String, items: u64 },
    #[error(
        "this cluster does not remember the backup of {time}: either a clone of the cluster made it, or the cluster was \
         rolled back. To restore it anyway, use `--at {time}`{}",
        .own.map_or_default(|own| format!(". For the cluster's own backup before it, use `--at {own}`"))
    )]
    ForeignBackup {
        time: BackupTime,
        own: Option<BackupTime>,
    },
    #[error(
        "two copies of the cluster have used this repository, so the backup of {0} may be of either: inspect it with \
         `--at {0} --bucket NAME --into NEW`, and then give --at the exact time of the right backup, from \
         `troupe backup list`"
    )]
    Forked(BackupTime),
    #[error("--into creates a new bucket, and the name `{0}` is taken: choose another name")]
    NameTaken(String),
    #[error(
        "the changes cannot be sorted in a temporary file: {0}. Set TMPDIR to use another \
         directory"
    )]
    TemporaryFile(#[source] io::Error),
    #[error("a backup object cannot be encoded: {0}")]
    Encoding(#[source] io::Error),
}

impl BackupError {
    /// Returns the name of the repository object that is missing, damaged or not authentic, or
    /// `None` for any other error.
    pub(crate) fn object(&self) -> Option<&str> {
        match self {
            BackupError::Missing(name)
            | BackupError::Damaged(name)
            | BackupError::NotAuthentic(name)
            | BackupError::ContentsLost(name)
            | BackupError::NamesLost { object: name, .. } => Some(name),
            BackupError::Skippable(source) => source.object(),
            _ => None,
        }
    }

    /// Returns whether the error reports a damaged or missing object. An object that fails
    /// authentication does not count as damaged: its checksum is correct, so the likely cause is a
    /// wrong key.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, BackupError::Missing(_) | BackupError::Damaged(_))
    }

    /// Adds the advice to use `--skip-damaged` if an object is damaged or missing.
    pub(crate) fn with_advice_to_skip(self) -> BackupError {
        if self.is_damage() {
            BackupError::Skippable(Box::new(self))
        } else {
            self
        }
    }
}

/// Formats `error` together with its root cause, because the messages of HTTP clients omit the
/// cause, such as a refused connection. Replaces control characters with spaces.
fn with_cause(error: &io::Error) -> String {
    let text = error.to_string();
    let cause = std::iter::successors(error.source(), |&error| error.source()).last();
    let text = match cause
        .map(ToString::to_string)
        .filter(|cause| !text.contains(cause))
    {
        Some(cause) => format!("{text}: {cause}"),
        None => text,
    };
    // The text can contain an arbitrary file name or a message from a server.
    text.replace(char::is_control, " ")
}
