//! Reads of the changes in a range since a seen marker. The production core decides what to
//! request, repair and return. This module sends the requests, as the gateway does.

mod read;
mod repair;

use self::read::{hash_page, items_read};
use super::change_reports::{ChangesAnswer, ChangesRequest};
use super::client::{Reply, RequestNumber};
use super::frame::{Ask, Then};
use super::invariants::readable;
use super::lane::Change;
use super::machine::Inside;
use super::world::Cluster;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, PARTITIONS, SHARDS, shard_of};
use crate::oracle::{Histories, Writes};
use std::sync::Arc;
use troupe_base::ids::{ItemKey, NodeId, SortKey};
use troupe_causality::SeenMarker;
use troupe_control::layout::Layout;
use troupe_polls::range_poll::core::{ChangedPage, ChangesRead, Effect, Event, PollQuorums};
use troupe_quorum::page::Selection;
use troupe_quorum::page::merge::{
    HashPage, PageDifferences, ReplicaPage, differences, merge_differences,
};
use troupe_store::range::KeyRange;

/// An open read of a range poll.
pub(crate) struct OpenChangesRead {
    poll: RequestNumber,
    partition: usize,
    range: KeyRange,
    marker: Option<SeenMarker>,
    /// Held until the read ends.
    layout: Layout,
    /// The promised writes of each item in the range when the read began.
    promised: Vec<(ItemIndex, Writes)>,
    /// The replicas of the present step, and their answers.
    asked: Vec<NodeId>,
    answers: Vec<Option<ChangesAnswer>>,
    missing: usize,
    /// Identifies the present step.
    step: u64,
    is_patient: bool,
    phase: Phase,
    core: Option<ChangesRead>,
    /// Whether clients may rely on the result even for writes that were not acknowledged.
    is_promised: bool,
    /// The joined histories of the replicas whose states were read.
    known: Box<Histories>,
    returned: Vec<(ItemIndex, Writes)>,
}

/// The request that the replicas are answering.
enum Phase {
    /// Asks which replicas can report changes.
    Reporting,
    Listing,
    Reading,
    /// Asks for the states of the items on which the replicas differ.
    Completing {
        first: Box<ReplicaPage<'static>>,
        differences: PageDifferences,
        hashes: Vec<HashPage>,
    },
    Repairing,
}

/// The read and the step that an answer belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChangesStep {
    read_id: RequestNumber,
    step: u64,
    at: usize,
}

impl Cluster {
    pub(super) fn changes_begin(
        &mut self,
        node: usize,
        poll: RequestNumber,
        read_id: RequestNumber,
        partition: usize,
        range: KeyRange,
        marker: Option<SeenMarker>,
    ) -> Result<(), Violation> {
        let layout = self.layout_of(node);
        let readers = Arc::clone(&layout.read_set(SHARDS[shard_of(partition)]).nodes);
        let items = ItemIndex::all().filter(|at| at.is_in(partition, &range));
        let changing = OpenChangesRead {
            poll,
            partition,
            promised: items
                .map(|at| (at, self.promises.of(at).without(&self.unnotified(at))))
                .collect(),
            range: range.clone(),
            marker: marker.clone(),
            layout,
            asked: Vec::new(),
            answers: Vec::new(),
            missing: 0,
            step: 0,
            is_patient: true,
            phase: Phase::Reporting,
            core: None,
            is_promised: false,
            known: Box::default(),
            returned: Vec::new(),
        };
        if let Some(process) = &mut self.machines[node].process {
            process.changes.insert(read_id, changing);
        }
        let question = ChangesRequest::Since {
            partition,
            range,
            marker: marker.unwrap_or_default(),
        };
        let asks = readers
            .iter()
            .map(|reader| (*reader, question.clone()))
            .collect();
        let patience_us = self.random.between(200, 50_000);
        self.inside(node, patience_us, Inside::ChangesAreLate { read_id });
        self.changes_ask(node, read_id, Phase::Reporting, asks)
    }

    /// Writes that readers already see on a disk, but whose shard has not been notified of the
    /// commit. The shard signals its followers once it is.
    fn unnotified(&self, at: ItemIndex) -> Writes {
        let processes = self
            .machines
            .iter()
            .filter_map(|machine| machine.process.as_ref());
        let changes = processes
            .flat_map(|process| &process.in_flight)
            .flat_map(|sent| &sent.changes);
        let minted = changes
            .filter_map(Change::minted)
            .filter(|id| self.oracle.tried(*id).item == at);
        minted.collect()
    }

    fn changing(&mut self, node: usize, read_id: RequestNumber) -> Option<&mut OpenChangesRead> {
        self.machines[node]
            .process
            .as_mut()?
            .changes
            .get_mut(&read_id)
    }

    /// Sends the requests in parallel.
    fn changes_ask(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        phase: Phase,
        asks: Vec<(NodeId, ChangesRequest)>,
    ) -> Result<(), Violation> {
        let Some(changing) = self.changing(node, read_id) else {
            return Ok(());
        };
        changing.step += 1;
        changing.phase = phase;
        changing.asked = asks.iter().map(|(asked, _)| *asked).collect();
        changing.answers = asks.iter().map(|_| None).collect();
        changing.missing = asks.len();
        if asks.is_empty() {
            return self.changes_go_on(node, read_id);
        }
        let step = changing.step;
        for (at, (replica, question)) in asks.into_iter().enumerate() {
            let to = self.node_of(replica);
            let place = ChangesStep { read_id, step, at };
            if to == node {
                let delay_us = self.hop_us();
                self.inside(
                    node,
                    delay_us,
                    Inside::ReadChangesLocally {
                        place,
                        question: Box::new(question),
                    },
                );
            } else {
                self.call(node, to, Ask::Changes(question), Then::Changes(place));
            }
        }
        Ok(())
    }

    pub(super) fn changes_come(
        &mut self,
        node: usize,
        place: ChangesStep,
        report: Option<ChangesAnswer>,
    ) -> Result<(), Violation> {
        let Some(changing) = self
            .changing(node, place.read_id)
            .filter(|changing| changing.step == place.step)
        else {
            return Ok(());
        };
        changing.answers[place.at] = report;
        changing.missing -= 1;
        self.changes_go_on(node, place.read_id)
    }

    /// Handles the hedge timer: if enough replicas have reported their changes, the read stops
    /// waiting for the others.
    pub(super) fn changes_are_late(
        &mut self,
        node: usize,
        read_id: RequestNumber,
    ) -> Result<(), Violation> {
        match self.changing(node, read_id) {
            Some(changing) if matches!(changing.phase, Phase::Reporting) => {
                changing.is_patient = false;
                self.changes_go_on(node, read_id)
            }
            _ => Ok(()),
        }
    }

    fn changes_go_on(&mut self, node: usize, read_id: RequestNumber) -> Result<(), Violation> {
        let Some(changing) = self.changing(node, read_id) else {
            return Ok(());
        };
        let set = changing
            .layout
            .read_set(SHARDS[shard_of(changing.partition)]);
        let needed = set.read_quorum;
        let wanted = set.repair_quorum;
        if matches!(changing.phase, Phase::Reporting) {
            if changing
                .answers
                .iter()
                .flatten()
                .any(|report| matches!(report, ChangesAnswer::Expired))
            {
                return self.changes_are_over(node, read_id, Reply::MarkerExpired);
            }
            let tellers = changing.answers.iter().flatten().count();
            if changing.missing > 0 && (changing.is_patient || tellers < wanted) {
                return Ok(());
            }
        } else if changing.missing > 0 {
            return Ok(());
        }
        let answers = std::mem::take(&mut changing.answers);
        let asked = std::mem::take(&mut changing.asked);
        // Late answers are ignored.
        changing.step += 1;
        let event = match std::mem::replace(&mut changing.phase, Phase::Reporting) {
            Phase::Reporting => return self.changes_are_reported(node, read_id, needed, answers),
            Phase::Listing => Event::Listed(
                answers
                    .into_iter()
                    .map(|report| report.and_then(ChangesAnswer::keys))
                    .collect(),
            ),
            Phase::Reading => {
                let pages: Vec<_> = answers
                    .into_iter()
                    .map(|report| report.and_then(ChangesAnswer::page))
                    .collect();
                if let Some(lost) = pages.iter().position(Option::is_none) {
                    Event::Read(Err(asked[lost]))
                } else {
                    return self.pages_are_read(
                        node,
                        read_id,
                        asked,
                        pages.into_iter().flatten().collect(),
                    );
                }
            }
            Phase::Completing {
                first,
                differences,
                hashes,
            } => {
                let mut others = Vec::new();
                let mut lost = None;
                for (replica, report) in asked[1..].iter().zip(answers.into_iter().skip(1)) {
                    match report.and_then(ChangesAnswer::page) {
                        Some((page, known)) => {
                            changing.knows(&known, &differences.keys);
                            others.push(page);
                        }
                        None => lost = lost.or(Some(*replica)),
                    }
                }
                let hashes = asked.iter().copied().zip(hashes).collect();
                match lost {
                    Some(lost) => Event::Read(Err(lost)),
                    None => Event::Read(Ok(items_read(
                        merge_differences(*first, &differences, others, false),
                        hashes,
                    ))),
                }
            }
            Phase::Repairing => {
                let is_stored =
                    |report: &Option<ChangesAnswer>| matches!(report, Some(ChangesAnswer::Stored));
                let stored = asked
                    .into_iter()
                    .zip(&answers)
                    .filter(|(_, report)| is_stored(report));
                Event::Repaired(stored.map(|(replica, _)| replica).collect())
            }
        };
        self.changes_step(node, read_id, event)
    }

    fn changes_are_reported(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        needed: usize,
        answers: Vec<Option<ChangesAnswer>>,
    ) -> Result<(), Violation> {
        let tellers: Vec<_> = answers
            .into_iter()
            .flatten()
            .filter_map(ChangesAnswer::teller)
            .collect();
        if tellers.len() < needed {
            return self.changes_fail(node, read_id);
        }
        let Some(changing) = self.changing(node, read_id) else {
            return Ok(());
        };
        let shard = SHARDS[shard_of(changing.partition)];
        let seen = changing.marker.clone().unwrap_or_default();
        let quorums = PollQuorums::of(&changing.layout, shard);
        // If the read quorum is smaller than the write quorum, too few replicas of another version
        // may hold the result.
        changing.is_promised = tellers.len() >= quorums.read.write_quorum
            && quorums
                .others
                .iter()
                .all(|set| set.read_quorum == set.write_quorum);
        let mut core = ChangesRead::new(changing.range.clone(), seen, tellers, quorums);
        let effects = core.next_page();
        changing.core = Some(core);
        self.run_changes_effects(node, read_id, effects)
    }

    /// The first replica returned states and the others returned hashes. Requests the states that
    /// differ.
    fn pages_are_read(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        asked: Vec<NodeId>,
        pages: Vec<(ReplicaPage<'static>, Box<Histories>)>,
    ) -> Result<(), Violation> {
        let hashes: Vec<HashPage> = pages.iter().map(|(page, _)| hash_page(page)).collect();
        let Some((first, known)) = pages.into_iter().next() else {
            return Ok(());
        };
        let found = differences(&first.page, &hashes[1..], false);
        let Some(changing) = self.changing(node, read_id) else {
            return Ok(());
        };
        let read = first
            .page
            .items
            .iter()
            .filter_map(|(key, _)| SortKey::new(key).ok());
        let keys: Vec<SortKey> = read.chain(found.keys.iter().cloned()).collect();
        changing.knows(&known, &keys);
        if found.keys.is_empty() {
            let merged = merge_differences(first, &found, Vec::new(), false);
            let read = items_read(merged, asked.into_iter().zip(hashes).collect());
            return self.changes_step(node, read_id, Event::Read(Ok(read)));
        }
        let question = ChangesRequest::Page {
            partition: changing.partition,
            selection: Selection::Keys(found.keys.clone()),
        };
        // The request to the first replica is redundant. It keeps the answers in their positions.
        let asks = asked
            .into_iter()
            .map(|replica| (replica, question.clone()))
            .collect();
        let phase = Phase::Completing {
            first: Box::new(first),
            differences: found,
            hashes,
        };
        self.changes_ask(node, read_id, phase, asks)
    }

    fn changes_step(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        event: Event,
    ) -> Result<(), Violation> {
        let Some(changing) = self.changing(node, read_id) else {
            return Ok(());
        };
        let is_lost = match &event {
            Event::Listed(lists) => lists.iter().any(Option::is_none),
            Event::Read(read) => read.is_err(),
            Event::Repaired(_) => false,
        };
        let read = changing
            .layout
            .read_set(SHARDS[shard_of(changing.partition)]);
        // The read may continue without that replica, and with fewer than a write quorum.
        changing.is_promised &= !is_lost || read.read_quorum == read.write_quorum;
        let Some(core) = &mut changing.core else {
            return Ok(());
        };
        let effects = core.step(event);
        self.run_changes_effects(node, read_id, effects)
    }

    fn run_changes_effects(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        effects: Vec<Effect>,
    ) -> Result<(), Violation> {
        for effect in effects {
            let Some(changing) = self.changing(node, read_id) else {
                return Ok(());
            };
            let partition = changing.partition;
            match effect {
                Effect::List(selection, since) => {
                    let ask = |(replica, since)| {
                        (
                            replica,
                            ChangesRequest::Changed {
                                partition,
                                selection: selection.clone(),
                                since,
                            },
                        )
                    };
                    self.changes_ask(
                        node,
                        read_id,
                        Phase::Listing,
                        since.into_iter().map(ask).collect(),
                    )?;
                }
                Effect::Read(replicas, keys) => {
                    if changing
                        .core
                        .as_ref()
                        .is_some_and(|core| replicas.len() < core.readers().len())
                    {
                        self.note("node {}: reported hashes stand for a read", &[node as u64]);
                    }
                    let question = ChangesRequest::Page {
                        partition,
                        selection: Selection::Keys(keys),
                    };
                    let asks = replicas
                        .into_iter()
                        .map(|replica| (replica, question.clone()))
                        .collect();
                    self.changes_ask(node, read_id, Phase::Reading, asks)?;
                }
                Effect::Repair(repairs) => {
                    changing.step += 1;
                    changing.phase = Phase::Repairing;
                    changing.asked = repairs.iter().map(|(replica, _)| *replica).collect();
                    changing.answers = repairs.iter().map(|_| None).collect();
                    changing.missing = repairs.len();
                    let step = changing.step;
                    self.changes_repair(node, read_id, step, repairs)?;
                }
                // No step has this number, so the answers are ignored.
                Effect::RepairLater(repairs) => self.changes_repair(node, read_id, 0, repairs)?,
                Effect::Emit(page) => self.changes_return(node, read_id, &page)?,
                Effect::Expired => self.changes_are_over(node, read_id, Reply::MarkerExpired)?,
                Effect::Unavailable => self.changes_fail(node, read_id)?,
            }
        }
        Ok(())
    }

    fn changes_return(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        page: &ChangedPage,
    ) -> Result<(), Violation> {
        for (key, item) in &page.items {
            let Some(changing) = self.changing(node, read_id) else {
                return Ok(());
            };
            let partition = PARTITIONS[changing.partition].hash;
            let at = SortKey::new(key).ok().and_then(|sort_key| {
                ItemIndex::of(&ItemKey {
                    partition,
                    sort_key,
                })
            });
            let at = at.ok_or_else(|| Violation {
                invariant: readable::WRITTEN,
                what: format!("{key} of partition {}", changing.partition),
            })?;
            let live = readable::returned(&self.oracle, at, item)?;
            if self
                .changing(node, read_id)
                .is_some_and(|changing| changing.is_promised)
            {
                self.promises.keep_all(at, &live);
            }
            if let Some(changing) = self.changing(node, read_id) {
                changing.returned.push((at, live));
            }
        }
        let Some(changing) = self.changing(node, read_id) else {
            return Ok(());
        };
        if page.is_last {
            return self.changes_end(node, read_id);
        }
        let effects = changing
            .core
            .as_mut()
            .map(ChangesRead::next_page)
            .unwrap_or_default();
        self.run_changes_effects(node, read_id, effects)
    }

    fn changes_end(&mut self, node: usize, read_id: RequestNumber) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        let Some(changing) = process.and_then(|process| process.changes.remove(&read_id)) else {
            return Ok(());
        };
        if let (Some(poll), Some(core)) = (self.poll_of(node, changing.poll), &changing.core) {
            poll.watch.last_read_at = core.readers();
        }
        let marker = changing.core.map(|core| core.marker()).unwrap_or_default();
        self.check_followed(node, changing.poll, &changing.promised, &changing.returned)?;
        let has_changes = !changing.returned.is_empty() || changing.marker.is_none();
        let unseen = has_changes.then_some(Reply::Changed(changing.returned, marker));
        self.poll_has_changes(node, changing.poll, unseen)
    }

    fn changes_fail(&mut self, node: usize, read_id: RequestNumber) -> Result<(), Violation> {
        self.changes_are_over(node, read_id, Reply::Unavailable)
    }

    /// Ends the read and its poll.
    fn changes_are_over(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        reply: Reply,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        match process.and_then(|process| process.changes.remove(&read_id)) {
            Some(changing) => self.poll_ends(node, changing.poll, reply),
            None => Ok(()),
        }
    }
}
