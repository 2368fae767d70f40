//! Operators' commands to the control plane. The caller generates ids and secrets, as the core has
//! no randomness.

use super::cors::{CorsError, CorsRule};
use super::entities::{LimitChanges, Limits, Quotas};
use super::limits::TOKEN_CREATORS_MAX;
use super::merge::Timestamp;
use super::names::{AdminTokenId, Alias, FreeText, KeyId, SecretKey};
use super::snapshot::Permissions;
use crate::layout::{AssignmentError, ParameterChanges, RoleError, StagedRole};
use std::collections::BTreeSet;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, NodeId, PartitionKey};
use troupe_base::limits::{
    ADMIN_SCOPE_MAX, CONTROL_COMMAND_S_MAX, CONTROL_CONFIRM_S, CONTROL_QUEUE_MAX,
    CONTROL_TEXT_BYTES_MAX, REPLICATION_FACTOR_MAX,
};
use troupe_store::CommitError;
use troupe_store::committer::PersistError;

/// A change to the control-plane state, which is applied atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Creates a bucket, optionally with a global alias and with an alias that is local to one
    /// access key.
    CreateBucket {
        /// A new random id.
        id: BucketId,
        global_alias: Option<Alias>,
        local_alias: Option<(KeyId, Alias, Permissions)>,
    },
    /// Deletes a bucket with its aliases and permissions. The caller has checked that it is empty.
    DeleteBucket {
        id: BucketId,
        /// The timestamp of the `CloseBucket` that preceded the caller's check that the bucket is
        /// empty. The command fails if the bucket has been reopened or closed again since. `None`
        /// skips this check.
        closed: Option<Timestamp>,
    },
    /// Restores a bucket within a day of its deletion, with its permissions, quotas, CORS rules and
    /// aliases.
    UndeleteBucket {
        id: BucketId,
        /// An additional global alias for the restored bucket. If it is given, former aliases that
        /// now belong to another bucket are skipped. Otherwise such an alias makes the command
        /// fail.
        alias: Option<Alias>,
    },
    /// Closes a bucket to writes before its deletion, so that an empty bucket stays empty. The
    /// command returns once every reachable node has stored the change, or at the latest after
    /// [`CONTROL_CONFIRM_S`](troupe_base::limits::CONTROL_CONFIRM_S).
    CloseBucket {
        id: BucketId,
    },
    /// Reopens a closed bucket for writes.
    ReopenBucket {
        id: BucketId,
        /// The timestamp of the `CloseBucket` to undo. If the bucket has been closed again since,
        /// the command fails and the bucket stays closed.
        closed: Timestamp,
    },
    /// Creates an initial bucket and access key, and grants the key all permissions on the bucket.
    /// Each of these three steps happens at most once for a given bucket name and key id, so
    /// repeating the command does not undo an operator's later changes or deletions.
    Provision {
        /// The bucket's name, and the id that it gets if there is no bucket of this name.
        bucket: Option<(Alias, BucketId)>,
        /// The key's id, secret and display name.
        key: Option<(KeyId, SecretKey, FreeText)>,
    },
    /// Applies changes that mirror the access keys and buckets of another server (Garage), and
    /// increments the import revision.
    Import {
        /// The import revision that the caller saw before it read the other server. The command
        /// fails if the revision has changed, so that an older import never overwrites a newer
        /// import.
        revision: u64,
        /// The changes, in order.
        changes: Vec<ImportChange>,
    },
    /// Replaces a bucket's CORS rules.
    SetCorsRules {
        id: BucketId,
        rules: Vec<CorsRule>,
    },
    /// Replaces a bucket's quotas.
    SetQuotas {
        id: BucketId,
        quotas: Quotas,
    },
    AddGlobalAlias {
        id: BucketId,
        alias: Alias,
    },
    RemoveGlobalAlias {
        id: BucketId,
        alias: Alias,
    },
    /// Adds a bucket alias that only the access key `key` can use.
    AddLocalAlias {
        id: BucketId,
        key: KeyId,
        alias: Alias,
    },
    /// Removes a bucket alias that only the access key `key` can use.
    RemoveLocalAlias {
        id: BucketId,
        key: KeyId,
        alias: Alias,
    },
    /// Grants an access key the permissions that are set in `permissions`, without removing any
    /// restriction to a partition-key prefix.
    ///
    /// A permission that the key already has keeps its prefix. A newly granted read or write
    /// permission gets the prefix that it had before it was revoked. If it had none, read inherits
    /// the prefix of write, and write the prefix of read.
    Allow {
        key: KeyId,
        id: BucketId,
        /// The permissions to grant. Permissions that are `false` here stay unchanged.
        permissions: Permissions,
    },
    /// Revokes the permissions of a key that are set in `permissions`.
    Deny {
        key: KeyId,
        id: BucketId,
        /// The permissions to revoke. Permissions that are `false` here stay unchanged.
        permissions: Permissions,
    },
    /// Creates or imports an access key.
    CreateKey {
        id: KeyId,
        secret: SecretKey,
        /// The display name.
        name: FreeText,
        /// The expiration time, in milliseconds since 1970.
        expires_ms: Option<u64>,
        may_create_buckets: bool,
        limits: Limits,
    },
    /// Updates an access key. Fields that are `None` stay unchanged.
    UpdateKey {
        id: KeyId,
        name: Option<FreeText>,
        /// The new expiration time, in milliseconds since 1970. `Some(None)` removes the
        /// expiration.
        expires_ms: Option<Option<u64>>,
        may_create_buckets: Option<bool>,
        limits: LimitChanges,
    },
    /// Revokes all temporary credentials that were issued up to `up_to_ms`. Used when the
    /// revocations of individual users may have been lost.
    RevokeAll {
        /// The access key whose temporary credentials are revoked, or `None` for all keys. A
        /// revocation for all keys spreads by gossip instead of consensus, because a node that lost
        /// data may be unable to reach a majority.
        key: Option<KeyId>,
        up_to_ms: u64,
    },
    /// Revokes all temporary credentials of an access key while the cluster's clocks seem to be
    /// behind.
    ///
    /// The revocation takes the time of the next clock correction as its date. Until that
    /// correction, newly issued credentials are rejected too.
    RevokeAllUndated {
        key: KeyId,
        /// A time that is known to have passed, although the clocks do not show it yet, in
        /// milliseconds since 1970.
        mark_ms: u64,
    },
    /// Records that the cluster's clocks were corrected to `now_ms`. See
    /// [`ClockCorrections`](super::ClockCorrections).
    RecordClockCorrection {
        /// The number of corrections that the submitting node knew of. It is used to record a
        /// correction only once if several nodes report it.
        known: u64,
        now_ms: u64,
    },
    /// Deletes an access key; its id cannot be used again.
    DeleteKey {
        id: KeyId,
    },
    CreateAdminToken {
        /// A new random id, which is the part of the bearer token before the dot.
        id: AdminTokenId,
        /// SHA-256 of the whole token.
        secret_sha256: [u8; 32],
        /// The display name.
        name: FreeText,
        /// The expiration time, in milliseconds since 1970.
        expires_ms: Option<u64>,
        /// The names of the admin API endpoints that the token may call, or `*` for all.
        scope: Vec<String>,
    },
    /// Updates an admin token. Fields that are `None` stay unchanged.
    UpdateAdminToken {
        id: AdminTokenId,
        name: Option<FreeText>,
        /// The new expiration time, in milliseconds since 1970. `Some(None)` removes the
        /// expiration.
        expires_ms: Option<Option<u64>>,
        scope: Option<Vec<String>>,
    },
    /// Deletes a token of the admin API; its id cannot be used again.
    DeleteAdminToken {
        id: AdminTokenId,
        /// Whether to also delete the tokens that this token created, directly or indirectly.
        with_descendants: bool,
    },
    /// Stages changes for the next layout version. Other staged changes are kept.
    StageLayout {
        /// Role changes, by node.
        roles: Vec<(NodeId, StagedRole)>,
        /// Parameter changes. Other staged parameters are kept.
        parameters: Option<ParameterChanges>,
    },
    /// Applies the staged changes as the next layout version.
    ApplyLayout {
        /// The number of the new version. It must be the current version plus one, so that the
        /// command fails if the layout has changed since the operator looked at it.
        version: u64,
    },
    /// Cancels the layout versions that reads have not switched to yet, by adding a new version
    /// that is a copy of the current read version. Staged changes are kept.
    CancelLayout {
        /// The number of the newest layout version. The command fails if it is outdated, so that an
        /// operator cancels only a change that they have seen.
        version: u64,
        /// The number of the layout version to return to. It must be the version that currently
        /// serves reads.
        back_to: u64,
        /// Nodes that the operator declares dead. The cancellation does not wait for a listed node
        /// if the node has no role in the restored version.
        dead: Vec<NodeId>,
    },
    /// Like [`Command::CancelLayout`] with no dead nodes, but also records the cancelled version so
    /// that an alarm is raised. Nodes submit this command automatically when writes are blocked by
    /// unreachable joining nodes.
    CancelStalledLayout {
        version: u64,
        /// The number of the layout version to return to. It must be the version that currently
        /// serves reads.
        back_to: u64,
    },
    /// Discards the staged layout changes, and clears the record that a
    /// [`Command::CancelStalledLayout`] has left.
    RevertLayout,
    /// Stops layout changes from waiting for dead nodes.
    SkipDeadNodes {
        /// The dead nodes.
        nodes: Vec<NodeId>,
        /// The newest layout version that may proceed without `nodes`.
        version: u64,
        /// Whether to proceed even if some data may exist only on the dead nodes. Such data is
        /// lost. Setting this also revokes all temporary credentials, because the lost data may
        /// include revocations.
        may_miss_data: bool,
    },
    /// Makes the storage nodes of layout version `version` the voters, which decide control-plane
    /// changes. Nodes submit this command automatically once every older version has retired and
    /// drained.
    MoveVoterVersion {
        version: u64,
    },
    /// Finalises an upgrade: every node raises the format version of its store, and then the
    /// cluster starts to use the new format version. This cannot be undone.
    FinalizeUpgrade {
        /// The format version that follows the active version. The caller has checked that the
        /// nodes support it.
        version: FormatVersion,
    },
    /// Activates the finalised format version. A node submits this command automatically once all
    /// nodes have upgraded their stores.
    ActivateFormat {
        version: FormatVersion,
        /// The nodes that have reported that their stores are at `version`.
        raised: BTreeSet<NodeId>,
    },
    /// Records whether a node is configured with a repository for continuous backup. Nodes submit
    /// this command automatically.
    SetBackupNode {
        node: NodeId,
        has_repository: bool,
    },
    /// Records that the cluster no longer expects a continuous backup, until a node is configured
    /// with a backup repository again.
    RetireBackup,
    /// Runs `command` on behalf of an admin token. The token is checked against the same state that
    /// the command changes, so the command cannot take effect after the token was revoked.
    ByToken {
        /// The id of the admin token that made the call.
        token: AdminTokenId,
        /// The name of the admin API endpoint that was called. The token's scope must include it.
        endpoint: &'static str,
        command: Box<Command>,
    },
    /// Grants an access key the permissions that are set in `permissions`, and restricts them to
    /// `prefix`, which replaces any previous prefix.
    AllowWithin {
        key: KeyId,
        id: BucketId,
        /// The permissions to grant. Permissions that are `false` here stay unchanged. `owner`
        /// cannot be combined with a prefix.
        permissions: Permissions,
        /// The partition-key prefix to which the permissions are restricted, or `None` for the
        /// whole bucket.
        prefix: Option<PartitionKey>,
    },
}

impl Command {
    /// Returns the inner command of a `ByToken`, or `self` for any other command.
    pub(super) fn change(&self) -> &Command {
        if let Command::ByToken { command, .. } = self {
            command
        } else {
            self
        }
    }
}

/// Why a command failed. Nothing was changed unless the variant states otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    #[error("there is no bucket {0}")]
    NoSuchBucket(BucketId),
    #[error("there is no access key {0}")]
    NoSuchKey(Box<KeyId>),
    #[error("there is no admin token {0}")]
    NoSuchAdminToken(AdminTokenId),
    /// The caller's admin token was deleted, expired or lost the required scope while the command
    /// was waiting.
    #[error(
        "the admin token was deleted, has expired, or no longer covers this call: nothing was changed"
    )]
    TokenRevoked,
    /// The command creates, changes or deletes an admin token that has a wider scope or a later
    /// expiration than the caller's token.
    #[error(
        "an admin token manages only tokens within its own scope and expiration: use a stronger one"
    )]
    StrongerToken,
    #[error("`{0}` is not a name of this bucket")]
    NoSuchAlias(Alias),
    /// The alias belongs to another bucket.
    #[error("the name `{0}` is already taken by another bucket")]
    AliasTaken(Alias),
    /// The alias cannot be removed because it is the bucket's last alias.
    #[error("`{0}` is the bucket's last name: give it another one first, or delete the bucket")]
    LastAlias(Alias),
    /// The bucket id is or was in use.
    #[error("a bucket with id {0} exists, or existed and was deleted: ids are never used again")]
    BucketIdTaken(BucketId),
    /// The key id is or was in use.
    #[error(
        "an access key with id {0} exists, or existed and was deleted: ids are never used again, so make a new key with `troupe key create`"
    )]
    KeyIdTaken(Box<KeyId>),
    /// The token id is or was in use.
    #[error(
        "an admin token with id {0} exists, or existed and was deleted: ids are never used again"
    )]
    AdminTokenIdTaken(AdminTokenId),
    /// The CORS rules are invalid.
    #[error(transparent)]
    Cors(#[from] CorsError),
    /// The owner permission was requested for a prefix.
    #[error(
        "the owner permission concerns the whole bucket and takes no prefix: grant it separately"
    )]
    OwnerWithPrefix,
    /// The scope of an admin token is empty, has too many entries, or contains a name of invalid
    /// length.
    #[error(
        "the scope of an admin token is a list of 1 to {ADMIN_SCOPE_MAX} endpoint names, or `*`"
    )]
    Scope,
    /// The new admin token would have more than `TOKEN_CREATORS_MAX` ancestors (its creator, the
    /// creator's creator, and so on).
    #[error(
        "a token may descend from at most {TOKEN_CREATORS_MAX} others: delete those that are no longer used"
    )]
    TooManyCreators,
    #[error("node {node}: {reason}")]
    Role {
        node: NodeId,
        /// The limit that the role violates.
        reason: RoleError,
    },
    /// The replication factor is out of bounds.
    #[error("the replication factor is a number from 1 to {REPLICATION_FACTOR_MAX}")]
    ReplicationFactor,
    /// There are too many leader zones, or a zone name is empty or too long.
    #[error(
        "there can be at most {REPLICATION_FACTOR_MAX} leader zones, each with a name of 1 to \
         {CONTROL_TEXT_BYTES_MAX} bytes"
    )]
    LeaderZones,
    #[error("version {given} cannot be applied: the layout is at version {current}, so the next one is {}", .current.saturating_add(1))]
    WrongLayoutVersion {
        /// The requested version.
        given: u64,
        current: u64,
    },
    /// The format version to finalise is neither the active version nor its successor.
    #[error(
        "format version {given} cannot be finalised: the cluster uses {active}, and versions must \
         be finalised one at a time. See `troupe upgrade status`"
    )]
    WrongFormatVersion {
        given: FormatVersion,
        active: FormatVersion,
    },
    #[error(
        "layout version {0} cannot be cancelled: only the newest version can be cancelled, and \
         only until reads have moved to it. See `troupe layout history`"
    )]
    NotInProgress(u64),
    #[error("there is no layout version {given}: the layout is at version {current}")]
    NoSuchLayoutVersion {
        /// The requested version.
        given: u64,
        current: u64,
    },
    /// The bucket was reopened, or closed again, while the caller checked that it was empty.
    #[error(
        "bucket {0} was reopened meanwhile, or is being deleted by another command: it was left as it is"
    )]
    NotClosed(BucketId),
    #[error(
        "access key {0} exists with another secret, and a key's secret cannot be changed: use \
         another id"
    )]
    OtherSecret(Box<KeyId>),
    /// Another import was applied after this import was planned, or this import would change a key
    /// or bucket that is not marked as imported.
    #[error("keys or buckets have changed since the import was planned: plan it again")]
    ImportOutdated,
    #[error(
        "there is no layout yet, and nothing can be stored before there is one: give nodes a role with `troupe layout assign`, \
         then `troupe layout apply`"
    )]
    NoLayout,
    /// The node that received the command has no role in the layout, or is about to lose its role.
    #[error(
        "this node has no role in the current layout, and only nodes with a role make changes: run the command on one of them"
    )]
    NoRole,
    /// The first layout cannot be applied, because the node has not reached any of its configured
    /// peers, which may already have a layout.
    #[error(
        "this node knows of other nodes and has not reached any of them: they may have a layout already. Start them, or remove \
         them from `bootstrap_peers`"
    )]
    Unacquainted,
    /// The command timed out before a quorum responded. It was never proposed, so it has no effect.
    #[error("nothing was changed: {}", why_no_majority(.needed, .missing))]
    NoMajority {
        /// A description of the required quorum.
        needed: &'static str,
        /// The nodes that did not respond. Empty if the command timed out while it waited for other
        /// commands.
        missing: Vec<NodeId>,
    },
    /// The change was proposed, but was not confirmed as chosen in time. It may or may not take
    /// effect.
    #[error(
        "it is not known whether the change is made: {}. Check the state before you retry the \
         command",
        why_undecided(.missing)
    )]
    Undecided {
        /// The nodes that did not respond. Empty if the command was delayed by other commands.
        missing: Vec<NodeId>,
    },
    /// The change was proposed, and a later change to the same rows was applied before this node
    /// learned the result. The change may or may not have been made, and has no effect any more.
    #[error(
        "it is not known whether the change was made, because another command changed the same \
         settings at about the same time. Check the state before you retry the command"
    )]
    Overwritten,
    /// The change was made, but fewer than a majority of the voters confirmed in time that they
    /// have stored it.
    #[error(
        "the change is made, but only {held} of the {needed} nodes that make a majority confirmed within {CONTROL_CONFIRM_S} s \
         that they applied it. The others follow when they are connected"
    )]
    Unconfirmed {
        /// The number of voters (storage nodes) that confirmed the change.
        held: usize,
        /// The number of voters that form a majority.
        needed: usize,
    },
    /// There are no staged layout changes to apply.
    #[error("there are no staged changes to apply")]
    NothingStaged,
    /// The shards cannot be assigned to nodes with the staged roles and parameters.
    #[error(transparent)]
    Assignment(#[from] AssignmentError),
    /// The node's command queue is full (`CONTROL_QUEUE_MAX`).
    #[error("{CONTROL_QUEUE_MAX} changes are already waiting: try again")]
    Busy,
    /// The store is full. Nothing was changed.
    #[error("the change was not made: {0}")]
    NotStored(#[source] CommitError),
    /// The store failed while writing the change. The node stops serving, and whether the change
    /// was made is known only after a restart.
    #[error(
        "the change may or may not have been made: {0}. Check the state before you retry the \
         command"
    )]
    Unknown(#[source] PersistError),
    /// The node is stopping; whether the change was made is unknown.
    #[error(
        "the node is stopping; the change may or may not have been made. Check the state before \
         you retry the command"
    )]
    Stopped,
}

/// Advice for errors caused by contention. The cluster decides one change at a time, so sending
/// commands to different nodes does not help.
const CONTENTION_ADVICE: &str = "Send fewer changes at once";

fn why_no_majority(needed: &str, missing: &[NodeId]) -> String {
    if missing.is_empty() {
        return format!(
            "the command did not get its turn, because other changes have delayed it for \
             {CONTROL_COMMAND_S_MAX} s, or a slow disk for {CONTROL_CONFIRM_S} s. \
             {CONTENTION_ADVICE}, and try again"
        );
    }
    format!(
        "it takes {needed}, and these did not answer within {CONTROL_CONFIRM_S} s: {}. \
         `troupe status` says what to do",
        list(missing)
    )
}

fn why_undecided(missing: &[NodeId]) -> String {
    if missing.is_empty() {
        return format!(
            "other changes have delayed it for {CONTROL_COMMAND_S_MAX} s, or a slow disk for \
             {CONTROL_CONFIRM_S} s. {CONTENTION_ADVICE}"
        );
    }
    format!(
        "these did not answer within {CONTROL_CONFIRM_S} s: {}. The nodes decide it as soon as a \
         majority is connected",
        list(missing)
    )
}

fn list(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    ids.join(", ")
}

impl From<PersistError> for ControlError {
    fn from(error: PersistError) -> ControlError {
        match error {
            PersistError::Full(cause) => ControlError::NotStored(cause),
            // `Fenced` cannot occur, because no control-plane write depends on an earlier rejected
            // write.
            error @ (PersistError::Fenced | PersistError::Broken(_) | PersistError::Stopping) => {
                ControlError::Unknown(error)
            }
        }
    }
}

/// One step of a [`Command::Import`]. No step deletes a key or a bucket, so a later import can undo
/// any step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImportChange {
    /// Creates or updates an access key, and marks it as imported. Fails if the key exists with a
    /// different secret.
    Key {
        id: KeyId,
        secret: SecretKey,
        /// The display name.
        name: FreeText,
        /// The expiration time, in milliseconds since 1970.
        expires_ms: Option<u64>,
        may_create_buckets: bool,
    },
    /// Sets the expiration time of a key, in milliseconds since 1970.
    Expire(KeyId, u64),
    /// Creates a bucket unless it exists, and marks it as imported.
    Bucket(BucketId),
    /// Replaces the CORS rules of a bucket.
    Cors(BucketId, Vec<CorsRule>),
    /// Points an alias at a bucket, or removes the alias if the bucket is `None`. The alias is
    /// local to the key if a key is given, and global otherwise. This may remove a bucket's last
    /// alias.
    Alias(Option<KeyId>, Alias, Option<BucketId>),
    /// Grants a key permissions on a bucket, like [`Command::Allow`].
    Allow(KeyId, BucketId, Permissions),
    /// Revokes permissions of a key on a bucket, like [`Command::Deny`].
    Deny(KeyId, BucketId, Permissions),
}
