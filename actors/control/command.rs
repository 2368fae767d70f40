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

/// One atomic change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Creates a bucket with up to two aliases.
    CreateBucket {
        /// A new random id.
        id: BucketId,
        global_alias: Option<Alias>,
        local_alias: Option<(KeyId, Alias, Permissions)>,
    },
    /// Deletes a bucket with its aliases and permissions. The caller has checked that it is empty.
    DeleteBucket {
        id: BucketId,
        /// The timestamp of the close that preceded the caller's check. If the bucket was reopened
        /// since, it is not deleted.
        closed: Option<Timestamp>,
    },
    /// Brings back a bucket within a day of its deletion, with its permissions, quotas, CORS rules
    /// and aliases.
    UndeleteBucket {
        id: BucketId,
        /// A new global alias. Without it, an old alias that another bucket has taken is an error;
        /// with it, it is left out.
        alias: Option<Alias>,
    },
    /// Closes a bucket to writes, so that an empty bucket stays empty. Answered once every
    /// reachable node holds the change, or else after
    /// [`CONTROL_CONFIRM_S`](troupe_base::limits::CONTROL_CONFIRM_S).
    CloseBucket {
        id: BucketId,
    },
    /// Reopens a closed bucket for writes.
    ReopenBucket {
        id: BucketId,
        /// The timestamp of the close to undo. If the bucket was closed again since, it stays
        /// closed.
        closed: Timestamp,
    },
    /// Creates a bucket and a key, and grants the key all permissions on the bucket. Each of the
    /// three happens once per cluster, so later changes and deletions by operators are kept.
    Provision {
        /// The bucket's name, and the id that it gets if there is no bucket of this name.
        bucket: Option<(Alias, BucketId)>,
        /// The key's id, secret and display name.
        key: Option<(KeyId, SecretKey, FreeText)>,
    },
    /// Makes keys and buckets as another server has them, and raises the import revision by one.
    Import {
        /// The revision before the other server was read. An older reading thus never overwrites a
        /// newer one.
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
    /// Adds an alias that is valid for one key.
    AddLocalAlias {
        id: BucketId,
        key: KeyId,
        alias: Alias,
    },
    /// Removes an alias that is valid for one key.
    RemoveLocalAlias {
        id: BucketId,
        key: KeyId,
        alias: Alias,
    },
    /// Grants a key the permissions that are set in `permissions`, and lifts no restriction. A
    /// permission that the key holds stays as it is. Another gets the prefix that it had last, or
    /// else the prefix of the other permission.
    Allow {
        key: KeyId,
        id: BucketId,
        /// The permissions to grant. The others are unchanged.
        permissions: Permissions,
    },
    /// Revokes the permissions of a key that are set in `permissions`.
    Deny {
        key: KeyId,
        id: BucketId,
        /// The permissions to revoke. The others are unchanged.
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
    /// Updates the fields that are `Some`.
    UpdateKey {
        id: KeyId,
        name: Option<FreeText>,
        /// A new expiration; `Some(None)` for never.
        expires_ms: Option<Option<u64>>,
        may_create_buckets: Option<bool>,
        limits: LimitChanges,
    },
    /// Revokes all temporary credentials that were issued up to a time, because users' revocations
    /// may be lost.
    RevokeAll {
        /// `None` for every key. That spreads by gossip, because a node that lost data may have no
        /// majority.
        key: Option<KeyId>,
        up_to_ms: u64,
    },
    /// Revokes all temporary credentials of a key, while the clocks seem to be behind. It counts as
    /// made at the next correction of the clocks, and refuses new credentials too until then.
    RevokeAllUndated {
        key: KeyId,
        /// A time that has come, although the clocks do not show it yet.
        mark_ms: u64,
    },
    /// Records that the clocks were set right: see [`ClockCorrections`](super::ClockCorrections).
    RecordClockCorrection {
        /// How many corrections the node knew. Nodes that notice the same one share a decree.
        known: u64,
        now_ms: u64,
    },
    /// Deletes an access key; its id cannot be used again.
    DeleteKey {
        id: KeyId,
    },
    CreateAdminToken {
        /// The part before the dot: a new random id.
        id: AdminTokenId,
        /// SHA-256 of the whole token.
        secret_sha256: [u8; 32],
        /// The display name.
        name: FreeText,
        /// The expiration time, in milliseconds since 1970.
        expires_ms: Option<u64>,
        /// Endpoints that it may call.
        scope: Vec<String>,
    },
    /// Updates the fields that are `Some`.
    UpdateAdminToken {
        id: AdminTokenId,
        name: Option<FreeText>,
        /// A new expiration; `Some(None)` for never.
        expires_ms: Option<Option<u64>>,
        scope: Option<Vec<String>>,
    },
    /// Deletes a token of the admin API; its id cannot be used again.
    DeleteAdminToken {
        id: AdminTokenId,
        /// Also deletes the tokens that it created, directly or through others.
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
        /// The number of the new version: the current one plus one, so that an operator applies
        /// only what they have seen.
        version: u64,
    },
    /// Withdraws the versions that are not read yet: the next version repeats the one that is read.
    /// Staged changes are kept.
    CancelLayout {
        /// The newest version, so that an operator withdraws only what they have seen.
        version: u64,
        /// The version that is read.
        back_to: u64,
        /// Nodes that are dead. The change does not wait for those of them that lose their role.
        dead: Vec<NodeId>,
    },
    /// Like [`Command::CancelLayout`] without dead nodes, and records the version for an alarm.
    /// Nodes issue it themselves when writes wait for new nodes that are absent.
    CancelStalledLayout {
        version: u64,
        /// The version that is read.
        back_to: u64,
    },
    /// Discards the staged changes, and the record of a [`Command::CancelStalledLayout`].
    RevertLayout,
    /// Stops layout changes from waiting for dead nodes.
    SkipDeadNodes {
        /// The dead nodes.
        nodes: Vec<NodeId>,
        /// The newest version that does not wait for them.
        version: u64,
        /// Whether to continue even if only these nodes may hold some data, which is then lost.
        may_miss_data: bool,
    },
    /// Makes the storage nodes of this layout version the voters. Nodes issue it themselves once
    /// every older version has retired.
    MoveVoterVersion {
        version: u64,
    },
    /// Has every node raise its store, after which the cluster uses the new format version. No
    /// command undoes it.
    FinalizeUpgrade {
        /// The version after the active one. The caller has checked that the nodes support it.
        version: FormatVersion,
    },
    /// Makes the finalised format version the active one. Nodes issue it themselves.
    ActivateFormat {
        version: FormatVersion,
        /// The nodes whose stores have it.
        raised: BTreeSet<NodeId>,
    },
    /// Records whether a node is configured for the continuous backup. Nodes issue it themselves.
    SetBackupNode {
        node: NodeId,
        has_repository: bool,
    },
    /// Expects no continuous backup any more, until a node is configured for one again.
    RetireBackup,
    /// A command of an admin token. The token is checked against the state that the command
    /// changes, so no change is decided after the token's revocation.
    ByToken {
        /// The caller.
        token: AdminTokenId,
        /// The endpoint that its scope must cover.
        endpoint: &'static str,
        command: Box<Command>,
    },
    /// Grants a key the permissions that are set in `permissions`, and replaces their prefix.
    AllowWithin {
        key: KeyId,
        id: BucketId,
        /// The permissions to grant. The others are unchanged. `owner` takes no prefix.
        permissions: Permissions,
        /// The prefix of the partition keys; `None` for the whole bucket.
        prefix: Option<PartitionKey>,
    },
}

impl Command {
    /// The change itself, without its caller.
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
    /// The caller's admin token was revoked while the command waited.
    #[error(
        "the admin token was deleted, has expired, or no longer covers this call: nothing was changed"
    )]
    TokenRevoked,
    /// The command creates, changes or deletes an admin token that is stronger than the caller's.
    #[error(
        "an admin token manages only tokens within its own scope and expiration: use a stronger one"
    )]
    StrongerToken,
    #[error("`{0}` is not a name of this bucket")]
    NoSuchAlias(Alias),
    /// The alias belongs to another bucket.
    #[error("the name `{0}` is already taken by another bucket")]
    AliasTaken(Alias),
    /// Removing the alias would leave the bucket with only its id.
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
    /// The scope is out of bounds.
    #[error(
        "the scope of an admin token is a list of 1 to {ADMIN_SCOPE_MAX} endpoint names, or `*`"
    )]
    Scope,
    /// The chain of a new token's creators is too long.
    #[error(
        "a token may descend from at most {TOKEN_CREATORS_MAX} others: delete those that are no longer used"
    )]
    TooManyCreators,
    #[error("node {node}: {reason}")]
    Role {
        node: NodeId,
        /// The violated bound.
        reason: RoleError,
    },
    /// The replication factor is out of bounds.
    #[error("the replication factor is a number from 1 to {REPLICATION_FACTOR_MAX}")]
    ReplicationFactor,
    /// There are too many leader zones, or a name is out of bounds.
    #[error(
        "at most {REPLICATION_FACTOR_MAX} zones lead, and each has a name of 1 to {CONTROL_TEXT_BYTES_MAX} bytes"
    )]
    LeaderZones,
    #[error("version {given} cannot be applied: the layout is at version {current}, so the next one is {}", .current.saturating_add(1))]
    WrongLayoutVersion {
        /// The requested version.
        given: u64,
        current: u64,
    },
    /// The format version is neither the active one nor the next.
    #[error(
        "format version {given} cannot be finalised: the cluster uses {active}, and rises by one at a time. See `troupe upgrade status`"
    )]
    WrongFormatVersion {
        given: FormatVersion,
        active: FormatVersion,
    },
    #[error(
        "layout version {0} cannot be withdrawn: only the newest version can, until reads have moved to it. See `troupe layout history`"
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
    #[error("access key {0} exists with another secret: keys keep their secrets; give another id")]
    OtherSecret(Box<KeyId>),
    /// Another import came first, or the import would touch a key or a bucket that is not imported.
    #[error("keys or buckets have changed since the import was planned: plan it again")]
    ImportOutdated,
    #[error(
        "there is no layout yet, and nothing can be stored before there is one: give nodes a role with `troupe layout assign`, \
         then `troupe layout apply`"
    )]
    NoLayout,
    /// The node that was asked has no role, or is losing it.
    #[error(
        "this node has no role in the current layout, and only nodes with a role make changes: run the command on one of them"
    )]
    NoRole,
    /// The node has configured peers and has not reached any of them.
    #[error(
        "this node knows of other nodes and has not reached any of them: they may have a layout already. Start them, or remove \
         them from `bootstrap_peers`"
    )]
    Unacquainted,
    /// No quorum was gathered in time, and nothing was proposed.
    #[error("nothing was changed: {}", why_no_majority(.needed, .missing))]
    NoMajority {
        /// A description of the required quorum.
        needed: &'static str,
        /// The nodes that did not answer. Empty if the command only waited for its turn.
        missing: Vec<NodeId>,
    },
    /// The change was proposed and too few nodes answered, so its outcome is unknown.
    #[error(
        "it is not known whether the change is made: {}. Check the state before you repeat the \
         command",
        why_undecided(.missing)
    )]
    Undecided {
        /// The nodes that did not answer. Empty if other commands have delayed it.
        missing: Vec<NodeId>,
    },
    /// The change is made, but too few nodes confirmed that they hold it.
    #[error(
        "the change is made, but only {held} of the {needed} nodes that make a majority confirmed within {CONTROL_CONFIRM_S} s \
         that they applied it. The others follow when they are connected"
    )]
    Unconfirmed {
        /// Voters that hold it.
        held: usize,
        /// The size of a majority.
        needed: usize,
    },
    /// Applying would change nothing.
    #[error("there are no staged changes to apply")]
    NothingStaged,
    /// The roles allow no assignment.
    #[error(transparent)]
    Assignment(#[from] AssignmentError),
    /// Too many changes are waiting.
    #[error("{CONTROL_QUEUE_MAX} changes are already waiting: try again")]
    Busy,
    /// The store is full. Nothing was changed.
    #[error("the change was not made: {0}")]
    NotStored(#[source] CommitError),
    /// The store failed while it wrote the change. The node stops serving, and the outcome is known
    /// after its next start.
    #[error(
        "the change may or may not have been made: {0}. Check the state before you repeat the \
         command"
    )]
    Unknown(#[source] PersistError),
    /// The node is stopping; whether the change was made is unknown.
    #[error(
        "the node is stopping; the change may or may not have been made. Check the state before \
         you repeat the command"
    )]
    Stopped,
}

/// The cluster chooses one change at a time, no matter which nodes receive the commands.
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
            // `Fenced` does not happen: no batch of the control plane builds on a refused one.
            error @ (PersistError::Fenced | PersistError::Broken(_) | PersistError::Stopping) => {
                ControlError::Unknown(error)
            }
        }
    }
}

/// A part of a [`Command::Import`]. None deletes a key or a bucket, so a later one can undo it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImportChange {
    /// Creates or updates a key, and marks it. A key that exists must have this secret.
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
    /// Creates a bucket unless it exists, and marks it.
    Bucket(BucketId),
    /// Replaces the CORS rules of a bucket.
    Cors(BucketId, Vec<CorsRule>),
    /// Adds, moves or removes an alias, which is local if a key is given. A bucket may lose its
    /// last name.
    Alias(Option<KeyId>, Alias, Option<BucketId>),
    /// Like [`Command::Allow`].
    Allow(KeyId, BucketId, Permissions),
    /// Like [`Command::Deny`].
    Deny(KeyId, BucketId, Permissions),
}
