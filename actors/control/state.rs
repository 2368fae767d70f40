use super::clock_corrections::ClockCorrections;
use super::entities::{
    AdminTokenState, BucketState, Closing, ClusterFormat, Imported, KeyState, Limits,
    PermissionState, Quotas, Secrets,
};
use super::layout::LayoutVersion;
use super::merge::{Latest, Lifetime, Merge, Timestamp};
use super::names::{AdminTokenId, Alias, KeyId};
use super::signature::LayoutSignature;
use crate::layout::{
    Incarnation, Layout, NodeProgress, ParameterChanges, Skipped, StagedRole, Tracker,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::{BucketId, ClusterId, NodeId};

/// The whole state of the control plane, or a *delta*: a state that holds only the changed
/// entities.
///
/// Merging a delta applies the change, whether it is local or came from a peer (Almeida, Shoker,
/// Baquero: "Delta state replicated data types", 2018).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ControlState {
    /// Secrets that nodes generated at their first start.
    pub secrets: Secrets,
    pub buckets: BTreeMap<BucketId, Lifetime<BucketState>>,
    /// Buckets that are closed to writes in preparation for deletion, or deleted.
    pub closing: BTreeMap<BucketId, Latest<Closing>>,
    pub quotas: BTreeMap<BucketId, Latest<Quotas>>,
    pub global_aliases: BTreeMap<Alias, Latest<Option<BucketId>>>,
    /// Access keys, by id.
    pub keys: BTreeMap<KeyId, Lifetime<KeyState>>,
    /// Limits, by access key.
    pub key_limits: BTreeMap<KeyId, Latest<Limits>>,
    /// The revocations of all temporary credentials, by access key (`None` for all keys). See
    /// [`Command::RevokeAll`](super::Command::RevokeAll). The inner map contains the latest
    /// revocation time for each number of preceding clock corrections.
    pub revoked_up_to_ms: BTreeMap<Option<KeyId>, BTreeMap<u64, u64>>,
    /// The time just after each correction of the cluster's clocks, by correction number. See
    /// [`ClockCorrections`].
    pub clock_corrections: BTreeMap<u64, u64>,
    /// Aliases that are valid for one key only.
    pub local_aliases: BTreeMap<(KeyId, Alias), Latest<Option<BucketId>>>,
    pub permissions: BTreeMap<(KeyId, BucketId), PermissionState>,
    /// Tokens of the admin API, by id.
    pub admin_tokens: BTreeMap<AdminTokenId, Lifetime<AdminTokenState>>,
    /// Every layout version that was applied, by number.
    pub layouts: BTreeMap<u64, Arc<LayoutVersion>>,
    /// The signature of each layout version except the first, by version number.
    pub layout_signatures: BTreeMap<u64, LayoutSignature>,
    /// The role changes that are staged for the next layout version.
    pub staged_roles: BTreeMap<NodeId, Latest<StagedRole>>,
    /// The parameter changes that are staged for the next layout version.
    pub staged_parameters: Option<Latest<ParameterChanges>>,
    /// The current incarnation of each node, as reported by that node. A node's incarnation changes
    /// when it loses data.
    pub incarnations: BTreeMap<NodeId, Latest<Incarnation>>,
    /// The progress of each incarnation of each node through layout changes.
    pub trackers: BTreeMap<(NodeId, Incarnation), Tracker>,
    /// Dead nodes for which a change of the layout does not wait.
    pub skipped: BTreeMap<NodeId, Skipped>,
    /// The layout version that was cancelled automatically because its joining nodes were
    /// unreachable. Cleared when an operator applies or reverts a layout change.
    pub cancelled: Option<Latest<Option<u64>>>,
    /// The provisioning steps that have run and must not run again, such as `bucket NAME`. See
    /// [`Command::Provision`](super::Command::Provision).
    pub provisioned: BTreeSet<String>,
    /// The keys and buckets that are marked as imported from another server. Later imports may
    /// change them.
    pub imported: BTreeSet<Imported>,
    /// The number of imports so far.
    pub import_revision: u64,
    /// The number of the layout version whose storage nodes vote on control-plane changes, or 0
    /// before the first layout.
    pub voter_version: u64,
    pub format: ClusterFormat,
    /// The nodes that are configured for continuous backup. See
    /// [`ControlSnapshot::backup_nodes`](crate::ControlSnapshot::backup_nodes).
    pub backup_nodes: Option<Latest<Option<BTreeSet<NodeId>>>>,
}

impl Merge for Arc<LayoutVersion> {
    /// Resolves a conflict between two layout versions with the same number by keeping the version
    /// with the greater id, so that every node makes the same choice.
    fn merge_with(&mut self, other: &Arc<LayoutVersion>) {
        if self != other && (other.id(), other) > (self.id(), &*self) {
            *self = Arc::clone(other);
        }
    }
}

impl Merge for LayoutSignature {
    fn merge_with(&mut self, other: &LayoutSignature) {
        if *other > *self {
            self.clone_from(other);
        }
    }
}

impl Merge for Tracker {
    fn merge_with(&mut self, other: &Tracker) {
        self.join(other);
    }
}

impl Merge for Skipped {
    fn merge_with(&mut self, other: &Skipped) {
        self.join(other);
    }
}

impl ControlState {
    /// Returns the delta that revokes all temporary credentials issued up to `up_to_ms`, for `key`
    /// or, if `key` is `None`, for all keys.
    pub(super) fn revoking(&self, key: Option<KeyId>, up_to_ms: u64) -> ControlState {
        let corrections = self.clock_corrections.len() as u64;
        ControlState {
            revoked_up_to_ms: [(key, [(corrections, up_to_ms)].into())].into(),
            ..ControlState::default()
        }
    }

    /// Returns the delta that records a clock correction to `now_ms`. `known` is the number of
    /// corrections that the reporting node knew of. The delta is empty if the same correction has
    /// been recorded since.
    pub(super) fn correcting_clock(&self, known: u64, now_ms: u64) -> ControlState {
        let corrections = ClockCorrections(self.clock_corrections.clone());
        if corrections.has_recorded(known, now_ms) {
            return ControlState::default();
        }
        ControlState {
            clock_corrections: [(corrections.count(), now_ms)].into(),
            ..ControlState::default()
        }
    }

    /// Returns the layout versions in `offered` that extend this state's newest version by an
    /// unbroken chain of valid signatures, together with those signatures. Each signer must have a
    /// role in a preceding version numbered `oldest_trusted` or higher.
    pub(super) fn proven_layouts(
        &self,
        cluster: Option<ClusterId>,
        oldest_trusted: u64,
        offered: &ControlState,
    ) -> ControlState {
        let trusted = self
            .layouts
            .range(oldest_trusted..)
            .flat_map(|(_, version)| version.roles.keys());
        let mut signers: BTreeSet<NodeId> = trusted.copied().collect();

        let mut proven = ControlState::default();
        let mut newest = self.layouts.values().next_back();
        let known = newest.map_or(0, |newest| newest.number);
        for version in offered
            .layouts
            .values()
            .filter(|version| version.number > known)
        {
            match (newest, offered.layout_signatures.get(&version.number)) {
                // The first version needs no signature: its hash is the cluster id.
                (None, _) if cluster == Some(ClusterId(version.id().0)) => {}
                (Some(parent), Some(signature)) if signature.links(parent, version, &signers) => {
                    proven
                        .layout_signatures
                        .insert(version.number, signature.clone());
                }
                _ => break,
            }
            proven.layouts.insert(version.number, Arc::clone(version));
            signers.extend(version.roles.keys());
            newest = Some(version);
        }
        proven
    }

    /// Computes the layout that routes requests, from the stored layout versions and the progress
    /// that the nodes have reported.
    pub fn layout(&self) -> Layout {
        self.layout_after(None)
    }

    /// Like [`ControlState::layout`], but reuses the unchanged parts of `before`.
    pub(super) fn layout_after(&self, before: Option<&Layout>) -> Layout {
        Layout::following(
            before,
            self.layouts.values().cloned(),
            self.progress_of_all(),
            self.retired_below(),
            self.voter_version,
        )
    }

    /// Returns the highest `retired` value that any node has reported. All layout versions below
    /// this number have retired.
    fn retired_below(&self) -> u64 {
        self.trackers
            .values()
            .map(|tracker| tracker.retired)
            .max()
            .unwrap_or(0)
    }

    fn progress_of_all(&self) -> BTreeMap<NodeId, NodeProgress> {
        let with_a_word = self.incarnations.keys().chain(self.skipped.keys());
        with_a_word
            .map(|node| (*node, self.progress(*node)))
            .collect()
    }

    /// Returns the nodes that vote on control-plane changes: the storage nodes of layout version
    /// `voter_version`. The set is empty before the first layout.
    ///
    /// Nodes that a newer version adds start voting once the older version has drained, and nodes
    /// that it removes vote until then.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.layouts
            .get(&self.voter_version)
            .map_or_default(|version| version.storage_nodes())
    }

    /// Returns the id of layout version 1 as the cluster id. Returns `None` if this state does not
    /// contain that version.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.layouts.get(&1).map(|first| ClusterId(first.id().0))
    }

    fn progress(&self, node: NodeId) -> NodeProgress {
        let tracker = self
            .incarnations
            .get(&node)
            .and_then(|now| self.trackers.get(&(node, *now.get())));
        let skipped = self.skipped.get(&node).copied().unwrap_or_default();
        NodeProgress {
            tracker: tracker.cloned().unwrap_or_default(),
            skipped,
        }
    }

    /// Returns the latest time among all register timestamps and bucket creation times in this
    /// state, or 0 if there are none.
    pub fn newest_ms(&self) -> u64 {
        let created_ms = self
            .buckets
            .values()
            .filter_map(Lifetime::live)
            .map(|bucket| bucket.created_ms);
        self.timestamps()
            .map(|timestamp| timestamp.time_ms)
            .chain(created_ms)
            .max()
            .unwrap_or(0)
    }

    /// The timestamps of all registers.
    pub(super) fn timestamps(&self) -> impl Iterator<Item = Timestamp> {
        let secret = self.secrets.iter().map(|secret| secret.drawn);
        let buckets = self.buckets.values().filter_map(Lifetime::live);
        let buckets = buckets.map(|bucket| bucket.cors_rules.timestamp());
        let global = self.global_aliases.values().map(Latest::timestamp);
        let local = self.local_aliases.values().map(Latest::timestamp);
        let keys = self
            .keys
            .values()
            .filter_map(Lifetime::live)
            .flat_map(|key| {
                [
                    key.secret.timestamp(),
                    key.name.timestamp(),
                    key.expires_ms.timestamp(),
                    key.may_create_buckets.timestamp(),
                ]
            });
        let permissions = self
            .permissions
            .values()
            .flat_map(|p| [p.read.timestamp(), p.write.timestamp(), p.owner.timestamp()]);
        let tokens = self
            .admin_tokens
            .values()
            .filter_map(Lifetime::live)
            .flat_map(|token| {
                [
                    token.name.timestamp(),
                    token.expires_ms.timestamp(),
                    token.scope.timestamp(),
                ]
            });
        let roles = self.staged_roles.values().map(Latest::timestamp);
        let parameters = self.staged_parameters.iter().map(Latest::timestamp);
        let incarnations = self.incarnations.values().map(Latest::timestamp);
        let closing = self.closing.values().map(Latest::timestamp);
        let quotas = self.quotas.values().map(Latest::timestamp);

        secret
            .chain(buckets)
            .chain(global)
            .chain(local)
            .chain(keys)
            .chain(permissions)
            .chain(tokens)
            .chain(roles)
            .chain(parameters)
            .chain(incarnations)
            .chain(closing)
            .chain(self.key_limits.values().map(Latest::timestamp))
            .chain(quotas)
            .chain(self.cancelled.iter().map(Latest::timestamp))
            .chain(self.backup_nodes.iter().map(Latest::timestamp))
    }
}
