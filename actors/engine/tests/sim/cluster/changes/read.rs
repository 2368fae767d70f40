//! The replicas' states of the items that changed.

use super::OpenChangesRead;
use crate::keyspace::ItemIndex;
use crate::oracle::Histories;
use std::borrow::Cow;
use std::collections::BTreeSet;
use troupe_base::ids::{NodeId, SortKey};
use troupe_polls::range_poll::core::ItemsRead;
use troupe_quorum::page::merge::{HashPage, MergedPage, ReplicaPage};

impl OpenChangesRead {
    /// Records that these items were read at a replica with the histories `known`.
    pub(super) fn knows(&mut self, known: &Histories, keys: &[SortKey]) {
        let keys: BTreeSet<&SortKey> = keys.iter().collect();
        let partition = self.partition;
        let read = ItemIndex::all()
            .filter(|at| at.partition() == partition && keys.contains(&at.key().sort_key));
        read.for_each(|at| self.known.join(at, known.of(at)));
    }
}

pub(super) fn hash_page(page: &ReplicaPage<'_>) -> HashPage {
    let rows = page
        .page
        .items
        .iter()
        .map(|(key, item)| (key.to_string(), item.state_hash()));
    HashPage {
        rows: rows.collect(),
        upto: page.page.upto.as_ref().map(ToString::to_string),
    }
}

pub(super) fn items_read(
    merged: MergedPage<'static>,
    hashes: Vec<(NodeId, HashPage)>,
) -> ItemsRead {
    let MergedPage {
        page,
        repairs,
        clock,
    } = merged;
    let hashes = hashes
        .into_iter()
        .map(|(replica, page)| (replica, page.rows.into_iter().collect()));
    let upto = page.upto.map(Cow::into_owned);
    ItemsRead {
        items: page.items,
        upto,
        differing: repairs,
        clock,
        hashes: hashes.collect(),
    }
}
