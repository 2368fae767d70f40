//! Pages of items as a quorum of replicas holds them: what asks, for [`crate::replication::range_read::merge`], which decides.

use crate::causality::Item;
use crate::ids::{NodeId, Partition, SortKey};
use crate::layout::Layout;
use crate::limits::PAGE_ITEMS_MAX;
use crate::replication::index::outline::outline;
use crate::replication::local_replica::items_page;
use crate::replication::message::{
    Form, Message, MessageError, PageAnswer, PageRows, WireItem, WireSelection,
};
use crate::replication::range_poll::core::ItemsRead;
use crate::replication::range_read::core::{Ask, Row, SourcePage};
use crate::replication::range_read::cursor::{PageBudget, PageLimits, Selection};
use crate::replication::range_read::merge::{HashPage, MergedPage, ReplicaPage, complete, differences};
use crate::replication::replicas::{ReadError, Replicas};
use crate::shard::View;
use futures_util::future::{BoxFuture, join_all};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A page as one replica showed it.
pub(crate) enum Shown {
    States(ReplicaPage<'static>),
    Hashes(HashPage),
    /// The first item alone is larger than was asked for: so many bytes.
    Larger(usize),
}

/// What is asked of every replica.
#[derive(Clone, Copy)]
pub(crate) struct Question<'q> {
    pub(crate) partition: &'q Partition,
    pub(crate) selection: &'q Selection,
    pub(crate) limits: PageLimits,
    pub(crate) wants_hashes: bool,
}

/// Why there is no page.
pub(crate) enum Missing {
    /// This replica did not answer, or may not vote.
    Replica(NodeId),
    /// [`Shown::Larger`]
    Larger(usize),
}

/// By key, the hash of the state that a replica showed.
type Hashes = BTreeMap<String, u64>;

impl Replicas {
    /// The items of a selection that hold a live value, up to some key, as a quorum of the shard's replicas holds them.
    /// The nearest replica shows its states; the others show hashes, and the states of what differs.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn page(
        &self,
        layout: &Layout,
        partition: &Partition,
        ask: Ask<'_>,
        limits: PageLimits,
    ) -> Result<SourcePage<'static>, ReadError> {
        let limits = PageLimits { items_max: ask.items_max.min(PAGE_ITEMS_MAX), ..limits };
        let question = Question { partition, selection: ask.selection, limits, wants_hashes: false };
        let (mut nodes, quorum) = self.readers(layout, partition.shard());
        loop {
            let Some(asked) = nodes.get(..quorum).filter(|asked| !asked.is_empty()) else {
                return Err(ReadError::Unavailable);
            };
            match self.page_of(asked, question).await {
                Ok((merged, hashes)) => {
                    let hashes: Vec<_> = asked.iter().copied().zip(hashes).collect();
                    self.repair_page(&hashes, partition, &merged.repairs);
                    return Ok(merged.page);
                }
                Err(Missing::Replica(failed)) => nodes.retain(|node| *node != failed),
                Err(Missing::Larger(bytes)) => return Err(ReadError::NeedsRoom(bytes)),
            }
        }
    }

    /// Items as all of these replicas hold them together, the first of which shows its states.
    ///
    /// # Errors
    /// [`Missing`].
    pub(crate) async fn items_at(
        &self,
        nodes: &[NodeId],
        partition: &Partition,
        keys: Vec<SortKey>,
        limits: PageLimits,
    ) -> Result<ItemsRead, Missing> {
        let selection = Selection::Keys(keys);
        let question = Question { partition, selection: &selection, limits, wants_hashes: true };
        let (MergedPage { page, repairs, clock }, hashes) = self.page_of(nodes, question).await?;
        let hashes = nodes.iter().copied().zip(hashes).collect();
        let upto = page.upto.map(Cow::into_owned);
        Ok(ItemsRead { items: page.items, upto, differing: repairs, clock, hashes })
    }

    async fn page_of(
        &self,
        nodes: &[NodeId],
        question: Question<'_>,
    ) -> Result<(MergedPage<'static>, Vec<Hashes>), Missing> {
        let is_descending = question.selection.is_descending();
        let forms = std::iter::once(Form::States).chain(std::iter::repeat(Form::Hashes));
        let (mut states, mut hash_pages) = (None, Vec::new());
        for shown in self.ask_all(nodes, forms, question).await {
            match shown.map_err(Missing::Replica)? {
                Shown::States(page) => states = Some(page),
                Shown::Hashes(page) => hash_pages.push(page),
                Shown::Larger(bytes) => return Err(Missing::Larger(bytes)),
            }
        }
        let states = states.ok_or(Missing::Replica(nodes[0]))?;
        let differences = differences(&states.page, &hash_pages, is_descending);
        let mut hashes: Vec<Hashes> = Vec::new();
        if question.wants_hashes || !differences.keys.is_empty() {
            hashes.push(states.hashes().into_iter().collect());
            hashes.extend(hash_pages.into_iter().map(|page| page.rows.into_iter().collect()));
        }
        let mut others = Vec::new();
        if !differences.keys.is_empty() {
            let selection = Selection::Keys(differences.keys.clone());
            let limits = PageLimits { items_max: PAGE_ITEMS_MAX, ..question.limits };
            let question = Question { selection: &selection, limits, ..question };
            let forms = std::iter::repeat(Form::States);
            for (node, shown) in nodes[1..].iter().zip(self.ask_all(&nodes[1..], forms, question).await) {
                match shown.map_err(Missing::Replica)? {
                    Shown::States(page) => others.push(page),
                    Shown::Hashes(_) => return Err(Missing::Replica(*node)),
                    Shown::Larger(bytes) => return Err(Missing::Larger(bytes)),
                }
            }
        }
        Ok((complete(states, &differences, others, is_descending), hashes))
    }

    /// Asks all of them at the same time, the remote ones first.
    pub(crate) async fn ask_all(
        &self,
        nodes: &[NodeId],
        forms: impl Iterator<Item = Form>,
        question: Question<'_>,
    ) -> Vec<Result<Shown, NodeId>> {
        let is_own = |node: &NodeId| *node == self.inner.node;
        let asked: Vec<(NodeId, Form)> = nodes.iter().copied().zip(forms).collect();
        let remote = asked.iter().filter(|(node, _)| !is_own(node));
        let remote: Vec<_> = remote.map(|(node, form)| self.page_at(*node, *form, question)).collect();
        self.prepare_own(nodes, question.partition.shard()).await;
        let own = asked.iter().find(|(node, _)| is_own(node)).map(|(_, form)| self.own_page(*form, question));
        let mut remote = join_all(remote).await.into_iter();
        let mut own = own;
        let answer = |(node, _): (NodeId, Form)| {
            let shown = if is_own(&node) { own.take() } else { remote.next() };
            shown.flatten().ok_or(node)
        };
        asked.into_iter().map(answer).collect()
    }

    fn own_page(&self, form: Form, question: Question<'_>) -> Option<Shown> {
        let shard = question.partition.shard();
        let ask = Ask { selection: question.selection, items_max: question.limits.items_max, unseen: None };
        let view = self.inner.shards.view(shard);
        // Asked afterwards: a replica that loses its vote does so before it shows less.
        if !self.inner.shards.may_vote(shard) || !self.inner.shards.is_looked_through(shard) {
            return None;
        }
        let page = view.and_then(|View { snapshot, clock, .. }| {
            let page =
                items_page(&snapshot, question.partition.hash, ask, &mut PageBudget::new(question.limits))?;
            let page = match form {
                Form::States => match page.within(question.limits.item_bytes_max) {
                    Ok(page) => page,
                    Err(bytes) => return Ok(Shown::Larger(bytes)),
                },
                Form::Hashes | Form::Outlines => page,
            };
            let upto = page.upto.map(Cow::into_owned);
            Ok(match form {
                Form::Hashes => {
                    let rows = page.items.iter().map(|(key, item)| (key.to_string(), item.state_hash()));
                    Shown::Hashes(HashPage { rows: rows.collect(), upto })
                }
                Form::States | Form::Outlines => {
                    let state = |item: Item<'_>| match form {
                        Form::Outlines => outline(&item),
                        Form::States | Form::Hashes => item.into_owned(),
                    };
                    let items = page.items.into_iter();
                    let items =
                        items.map(|(key, item)| (Cow::Owned(key.into_owned()), state(item))).collect();
                    Shown::States(ReplicaPage {
                        clock,
                        page: SourcePage { items, upto: upto.map(Cow::Owned) },
                    })
                }
            })
        });
        page.inspect_err(|error| log::error!("a page is read at other replicas: {error}")).ok()
    }

    fn page_at(&self, node: NodeId, form: Form, question: Question<'_>) -> BoxFuture<'static, Option<Shown>> {
        let answer = self.ask(
            node,
            &Message::ItemsPage {
                partition: question.partition.hash.0,
                selection: WireSelection::of(question.selection),
                items_max: u32::try_from(question.limits.items_max).unwrap_or(u32::MAX),
                bytes_max: u32::try_from(question.limits.bytes_max).unwrap_or(u32::MAX),
                item_bytes_max: question.limits.item_bytes_max as u64,
                form,
                changed_since: None,
            },
        );
        Box::pin(async move { shown(&answer.await.ok()?).ok().flatten() })
    }

    /// In the background: a page is no moment of the partition, and the next one would not wait for it either.
    fn repair_page(&self, shown: &[(NodeId, Hashes)], partition: &Partition, repairs: &[Row<'static>]) {
        for (node, hashes) in shown {
            let is_behind =
                |key: &str, item: &Item<'_>| hashes.get(key).copied().unwrap_or(0) != item.state_hash();
            let behind = repairs.iter().filter(|(key, item)| is_behind(key, item));
            let states = behind.filter_map(|(key, item)| Some((SortKey::new(key).ok()?, item.clone())));
            let states: Vec<_> = states.collect();
            if !states.is_empty() {
                self.inner.runtime.spawn(self.mend(*node, partition, &states));
            }
        }
    }
}

/// Reads the page that was sent; `None` if the replica may not vote.
fn shown(body: &[u8]) -> Result<Option<Shown>, MessageError> {
    let answer = PageAnswer::decode(body)?;
    if !answer.may_vote {
        return Ok(None);
    }
    let upto = answer.upto.map(Cow::into_owned);
    let clock = answer.clock.open()?;
    Ok(Some(match answer.rows {
        PageRows::Hashes(rows) => {
            let rows = rows.into_iter().map(|(key, hash)| (key.to_owned(), hash.0)).collect();
            Shown::Hashes(HashPage { rows, upto })
        }
        PageRows::Larger(bytes) => Shown::Larger(usize::try_from(bytes).unwrap_or(usize::MAX)),
        PageRows::States(rows) | PageRows::Outlines(rows) => {
            let row = |(key, item): &(&str, WireItem<'_>)| -> Result<Row<'static>, MessageError> {
                Ok((Cow::Owned((*key).to_owned()), item.open()?.into_owned()))
            };
            let items = rows.iter().map(row).collect::<Result<_, _>>()?;
            Shown::States(ReplicaPage { clock, page: SourcePage { items, upto: upto.map(Cow::Owned) } })
        }
    }))
}
