//! A model of which temporary credentials a node must reject, and which it must admit. It follows
//! "Revoke" in `docs/reference/k2v-api.md` and "Revocations" in `actors/base/design/time.md`.

use crate::call::Access;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;
use troupe_base::ids::BucketId;
use troupe_control::KeyId;
use troupe_data_plane::ISSUED_AHEAD_STEP_MS;

#[derive(Clone, Debug)]
pub(super) struct Credentials {
    pub(super) key: KeyId,
    /// A global name, a local name or an id.
    pub(super) bucket: String,
    /// `None` for all partitions.
    pub(super) prefix: Option<&'static str>,
    pub(super) subject: Option<&'static str>,
    pub(super) issued_ms: Option<u64>,
    pub(super) rights: &'static [Access],
}

/// What a call of Revoke names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Named {
    AllPartitions,
    Prefix(&'static str),
    Subject(&'static str),
}

/// The credentials that a revocation is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    User(KeyId, Named, BucketId),
    /// All of one key, or of every key.
    Everybody(Option<KeyId>),
}

#[derive(Debug)]
pub(super) struct SignOut {
    pub(super) scope: Scope,
    /// The names that the bucket had for the key.
    pub(super) names: BTreeSet<String>,
    /// It ends the credentials that were issued until then.
    pub(super) least_ms: u64,
    /// The sign-out does not affect credentials that were issued after this time. It is greater
    /// than `least_ms` only after a clock has moved backwards.
    pub(super) most_ms: u64,
    pub(super) is_from_the_future: bool,
    /// From when each node must obey it.
    pub(super) binds: Vec<Instant>,
}

/// Credentials that were presented to a node before their date.
pub(super) struct EarlyUse {
    pub(super) key: KeyId,
    pub(super) issued_ms: u64,
    pub(super) lead_ms: u64,
    /// Whether the node accepted them while it could store their date.
    pub(super) is_recorded: bool,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) early_uses: Vec<EarlyUse>,
    pub(super) buckets: BTreeSet<BucketId>,
    /// A local name has its key.
    pub(super) names: BTreeMap<(Option<KeyId>, String), BucketId>,
    pub(super) sign_outs: Vec<SignOut>,
}

impl Credentials {
    /// The ways to name them in a revocation. The only separator in the test's prefixes is `/`.
    pub(super) fn named(&self) -> impl Iterator<Item = Named> + use<> {
        let name = self.prefix.unwrap_or_default();
        let above = name.match_indices('/').map(|(at, _)| &name[..=at]);
        let own = self.prefix.map_or(Named::AllPartitions, Named::Prefix);
        let named = above.map(Named::Prefix).chain([own]);
        BTreeSet::from_iter(named.chain(self.subject.map(Named::Subject))).into_iter()
    }
}

impl SignOut {
    /// Whether it is about the holder of `credentials`, in whatever bucket.
    fn is_about(&self, credentials: &Credentials) -> bool {
        match self.scope {
            Scope::User(key, named, _) => {
                key == credentials.key && credentials.named().any(|it| it == named)
            }
            Scope::Everybody(key) => key.is_none_or(|key| key == credentials.key),
        }
    }

    fn is_in(&self, bucket: Option<BucketId>) -> bool {
        match self.scope {
            Scope::User(.., own) => Some(own) == bucket,
            Scope::Everybody(_) => true,
        }
    }
}

impl Model {
    /// The dates between which early uses put a revocation that is made at `now_ms`.
    pub(super) fn dates_of_early_uses(&self, key: KeyId, now_ms: u64) -> (u64, u64) {
        let uses = || {
            let uses = self.early_uses.iter().filter(move |it| it.key == key);
            uses.filter(move |it| it.issued_ms + ISSUED_AHEAD_STEP_MS > now_ms)
        };
        let least = uses().filter(|it| it.is_recorded).map(|it| it.issued_ms);
        let most = uses().map(|it| (it.issued_ms + ISSUED_AHEAD_STEP_MS).max(now_ms + it.lead_ms));
        (least.max().unwrap_or(0), most.max().unwrap_or(0))
    }

    /// A key's local name hides a global one.
    pub(super) fn resolve(&self, key: KeyId, name: &str) -> Option<BucketId> {
        let named = |owner| self.names.get(&(owner, name.to_owned())).copied();
        let with_id = || self.buckets.iter().find(|it| it.to_string() == name);
        named(Some(key)).or(named(None)).or(with_id().copied())
    }

    /// The bucket's global names, and its local ones of this key.
    pub(super) fn names_of(&self, key: KeyId, bucket: BucketId) -> BTreeSet<String> {
        let mut names = self.names.clone();
        names.retain(|(owner, _), id| *id == bucket && owner.is_none_or(|owner| owner == key));
        names.into_keys().map(|(_, name)| name).collect()
    }

    /// The sign-out for which `node` must refuse a request for `bucket` that `began` then.
    pub(super) fn must_refuse(
        &self,
        credentials: &Credentials,
        bucket: Option<BucketId>,
        node: usize,
        began: Instant,
    ) -> Option<&SignOut> {
        self.sign_outs
            .iter()
            .filter(|it| it.is_about(credentials) && it.binds[node] <= began)
            .filter(|it| credentials.issued_ms <= Some(it.least_ms))
            .find(|it| it.is_in(bucket) || it.names.contains(&credentials.bucket))
    }

    /// A user's sign-outs in one bucket are stored as one, with all names and the latest date.
    pub(super) fn may_refuse(&self, credentials: &Credentials, bucket: Option<BucketId>) -> bool {
        let had_the_name = |scope| {
            let mut same = self.sign_outs.iter().filter(|it| it.scope == scope);
            same.any(|it| it.names.contains(&credentials.bucket))
        };
        self.sign_outs
            .iter()
            .filter(|it| it.is_about(credentials) && credentials.issued_ms <= Some(it.most_ms))
            .any(|it| it.is_in(bucket) || had_the_name(it.scope))
    }

    /// The sign-outs from the future count as made now. So does an earlier one that is stored with
    /// one of those, if a backend's fast clock has dated it later than now.
    pub(super) fn correct_clocks(&mut self, now_ms: u64) {
        let mut corrected = Vec::new();
        for sign_out in self.sign_outs.iter_mut().rev() {
            if sign_out.is_from_the_future {
                sign_out.least_ms = now_ms;
                sign_out.most_ms = now_ms;
                corrected.push(sign_out.scope);
            } else if corrected.contains(&sign_out.scope) {
                sign_out.least_ms = sign_out.least_ms.min(now_ms);
            }
        }
    }
}
