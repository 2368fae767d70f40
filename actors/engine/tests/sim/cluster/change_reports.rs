//! A replica's answers to a range poll: its position, the rows that changed since a marker, and
//! their states.

use super::world::Cluster;
use crate::keyspace::{PARTITIONS, shard_of};
use crate::oracle::Histories;
use std::borrow::Cow;
use troupe_base::ids::WriterId;
use troupe_causality::SeenMarker;
use troupe_polls::range_poll::marker::ReplicaChanges;
use troupe_quorum::local_replica::items_page;
use troupe_quorum::page::items::{self as items, ItemEntry, SourcePage};
use troupe_quorum::page::merge::{HashPage, ReplicaPage};
use troupe_quorum::page::{ChangedKeys, PageBudget, Selection};
use troupe_shard::{Since, Unseen};
use troupe_store::range::KeyRange;

/// A range poll's request to a replica.
#[derive(Clone)]
pub(crate) enum ChangesRequest {
    /// What changed since a marker.
    Since {
        partition: usize,
        range: KeyRange,
        marker: SeenMarker,
    },
    /// Which rows changed since these pairs of a marker; without pairs, all of them.
    Changed {
        partition: usize,
        selection: Selection,
        since: Vec<(WriterId, u64)>,
    },
    /// The states of the selected rows.
    Page {
        partition: usize,
        selection: Selection,
    },
}

/// The replica's answer.
#[derive(Clone)]
pub(crate) enum ChangesAnswer {
    ReplicaChanges(ReplicaChanges),
    Keys(ChangedKeys),
    /// A page, with the oracle's histories of the replica.
    Page(Box<ReplicaPage<'static>>, Box<Histories>),
    /// The replica has collected tombstones since the marker.
    Expired,
    /// The replica has stored a repair.
    Stored,
}

impl ChangesAnswer {
    pub(super) fn teller(self) -> Option<ReplicaChanges> {
        if let ChangesAnswer::ReplicaChanges(teller) = self {
            Some(teller)
        } else {
            None
        }
    }

    pub(super) fn keys(self) -> Option<ChangedKeys> {
        if let ChangesAnswer::Keys(keys) = self {
            Some(keys)
        } else {
            None
        }
    }

    pub(super) fn page(self) -> Option<(ReplicaPage<'static>, Box<Histories>)> {
        if let ChangesAnswer::Page(page, known) = self {
            Some((*page, known))
        } else {
            None
        }
    }
}

impl Cluster {
    /// Answers a request. `None` if the replica may not vote.
    pub(super) fn report_changes(
        &self,
        node: usize,
        question: &ChangesRequest,
    ) -> Option<ChangesAnswer> {
        let machine = &self.machines[node];
        let process = machine.process.as_ref()?;
        let (ChangesRequest::Since { partition, .. }
        | ChangesRequest::Changed { partition, .. }
        | ChangesRequest::Page { partition, .. }) = question;
        let core = &process.shards[shard_of(*partition)];
        let hash = PARTITIONS[*partition].hash;
        if !self.may_vote(node, shard_of(*partition)) {
            return None;
        }
        let page = |selection: &Selection, unseen: Option<Unseen>| {
            let snapshot = machine.disk.store.snapshot().ok()?;
            let ask = items::PageQuery {
                selection,
                items_max: self.page_limits.items_max,
                unseen,
                with_tombstones: true,
            };
            let page =
                items_page(&snapshot, hash, ask, &mut PageBudget::new(self.page_limits)).ok()?;
            let own =
                |(key, item): ItemEntry<'_>| (Cow::Owned(key.into_owned()), item.into_owned());
            let items: Vec<ItemEntry<'static>> = page.items.into_iter().map(own).collect();
            Some(SourcePage {
                items,
                upto: page.upto.map(|key| Cow::Owned(key.into_owned())),
            })
        };
        Some(match question {
            ChangesRequest::Since { range, marker, .. } => {
                let changes = core.changes(self.wall(node), hash, range, marker);
                changes.map_or(ChangesAnswer::Expired, |changes| {
                    let keys = if let Since::Recent(keys) = &changes.since {
                        keys.clone()
                    } else {
                        Vec::new()
                    };
                    let page = page(&Selection::Keys(keys.clone()), None);
                    let hashes = page
                        .map(|page| HashPage::of(&page).hashes_of(&keys))
                        .unwrap_or_default();
                    ChangesAnswer::ReplicaChanges(
                        ReplicaChanges::of(machine.id, changes).with_hashes(hashes),
                    )
                })
            }
            ChangesRequest::Changed {
                selection, since, ..
            } => {
                let range = match selection {
                    Selection::Range(range) => range.clone(),
                    Selection::Keys(_) => KeyRange::all(),
                };
                let marker = SeenMarker {
                    seen: since.clone(),
                };
                let unseen = match since.as_slice() {
                    [] => None,
                    _ => {
                        core.changes(self.wall(node), hash, &range, &marker)
                            .ok()?
                            .unseen
                    }
                };
                let page = page(selection, unseen)?;
                let keys = page
                    .items
                    .into_iter()
                    .map(|(key, _)| key.into_owned())
                    .collect();
                ChangesAnswer::Keys(ChangedKeys {
                    keys,
                    upto: page.upto.map(Cow::into_owned),
                })
            }
            ChangesRequest::Page { selection, .. } => {
                let page = ReplicaPage {
                    clock: core.clock().advertised(),
                    page: page(selection, None)?,
                };
                ChangesAnswer::Page(Box::new(page), Box::new(machine.disk.held))
            }
        })
    }
}
