//! The gateway of a node: it opens tokens, finds a coordinator for writes and a replica for reads,
//! and answers clients.

use super::client::{ClientRequest, Reply, RequestNumber};
use super::frame::{Ask, Then};
use super::invariants::agreed;
use super::machine::Inside;
use super::polls::Asker;
use super::world::{Cluster, Message};
use crate::invariants::{Violation, refused, tokens};
use crate::keyspace::SHARDS;
use crate::oracle::{Fate, WriteId};
use crate::token::SentToken;
use troupe_causality::Context;
use troupe_control::layout::Layout;
use troupe_quorum::write::core::{Coordination, Effect, WriteAttempt, candidates};
use troupe_transport::{NotSent, RequestError};

/// The writes to one shard while they search for a coordinator.
pub(crate) struct OpenCoordination {
    writes: Vec<(WriteId, Context)>,
    core: Coordination,
    /// Held until the write ends.
    layout: Layout,
}

/// An open request of a client.
pub(crate) struct Request {
    pub(super) client: usize,
    /// Parts that are not answered.
    parts: usize,
}

impl Cluster {
    /// Handles a client's request, or rejects it if the node does not serve clients.
    pub(super) fn request(
        &mut self,
        node: usize,
        client: usize,
        request: RequestNumber,
        wish: ClientRequest,
    ) -> Result<(), Violation> {
        if !self.serves(node) {
            if let ClientRequest::Write(writes) = wish {
                writes
                    .iter()
                    .for_each(|(id, _)| self.oracle.record_outcome(*id, Fate::Refused));
            }
            self.reply(client, request, Reply::NotServed);
            return Ok(());
        }
        agreed::check_revoked(self, node)?;
        match wish {
            ClientRequest::Write(writes) => match self.open_tokens(&writes)? {
                Some(writes) => self.write(node, client, request, writes),
                None => {
                    writes
                        .iter()
                        .for_each(|(id, _)| self.oracle.record_outcome(*id, Fate::Refused));
                    self.reply(client, request, Reply::Written);
                    Ok(())
                }
            },
            ClientRequest::Range(of) => self.range_begins(node, client, request, of),
            ClientRequest::Listing(of, listing) => {
                self.listing_begins(node, client, request, of, listing);
                Ok(())
            }
            ClientRequest::Read(at) => self.read_begins(node, Asker::Client(client), request, at),
            ClientRequest::Poll(wants) => self.poll_begins(node, client, request, wants),
        }
    }

    pub(super) fn reply(&mut self, client: usize, request: RequestNumber, reply: Reply) {
        let delay_us = self.hop_us();
        self.scheduler
            .send(delay_us, Message::Reply(client, request, reply));
    }

    /// The context of each write; `None` if a token is refused, and all writes with it.
    fn open_tokens(
        &self,
        writes: &[(WriteId, Option<SentToken>)],
    ) -> Result<Option<Vec<(WriteId, Context)>>, Violation> {
        let mut opened = Vec::new();
        for (id, token) in writes {
            let item = self.oracle.tried(*id).item;
            let context = match token {
                Some(token) => {
                    let context = token.open(item);
                    tokens::check_bound(item, token.issued_for(), context.is_some())?;
                    context
                }
                None => Some(Context::empty()),
            };
            opened.push(context.map(|context| (*id, context)));
        }
        Ok(opened.into_iter().collect())
    }

    pub(super) fn write(
        &mut self,
        node: usize,
        client: usize,
        request: RequestNumber,
        writes: Vec<(WriteId, Context)>,
    ) -> Result<(), Violation> {
        let mut groups: Vec<Vec<(WriteId, Context)>> = SHARDS.iter().map(|_| Vec::new()).collect();
        for (id, context) in writes {
            groups[self.oracle.tried(id).item.shard()].push((id, context));
        }
        let parts = groups.iter().filter(|group| !group.is_empty()).count();
        if let Some(process) = &mut self.machines[node].process {
            process.requests.insert(request, Request { client, parts });
        }
        for (shard, group) in groups
            .into_iter()
            .enumerate()
            .filter(|(_, group)| !group.is_empty())
        {
            self.find_coordinator(node, request, shard, group)?;
        }
        Ok(())
    }

    fn find_coordinator(
        &mut self,
        node: usize,
        request: RequestNumber,
        shard: usize,
        writes: Vec<(WriteId, Context)>,
    ) -> Result<(), Violation> {
        let layout = self.layout_of(node);
        let candidates = match self.conditions.include(writes[0].0) {
            true => self.leaders_of(node, &layout, shard),
            false => candidates(&layout, SHARDS[shard], |nodes| self.reachable(node, nodes)),
        };
        let (core, effect) = Coordination::start(candidates, &layout.read_set(SHARDS[shard]).nodes);
        if let Some(process) = &mut self.machines[node].process {
            process.coordinating.insert(
                (request, shard),
                OpenCoordination {
                    writes,
                    core,
                    layout,
                },
            );
        }
        self.coordination_steps(node, request, shard, effect)
    }

    /// The layout that a write was planned by.
    pub(super) fn planned_by(&self, node: usize, request: RequestNumber, shard: usize) -> Layout {
        let process = self.machines[node].process.as_ref();
        let open = process.and_then(|process| process.coordinating.get(&(request, shard)));
        open.map_or_else(|| self.layout_of(node), |open| open.layout.clone())
    }

    pub(super) fn coordination_goes_on(
        &mut self,
        node: usize,
        request: RequestNumber,
        shard: usize,
        outcome: WriteAttempt,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        let open = process.and_then(|process| process.coordinating.get_mut(&(request, shard)));
        let Some(open) = open else { return Ok(()) };
        let effect = open.core.step(outcome);
        self.coordination_steps(node, request, shard, effect)
    }

    fn coordination_steps(
        &mut self,
        node: usize,
        request: RequestNumber,
        shard: usize,
        effect: Effect,
    ) -> Result<(), Violation> {
        let own = self.node_id(node);
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let Some(open) = process.coordinating.get(&(request, shard)) else {
            return Ok(());
        };
        let writes = open.writes.clone();
        let version = open.layout.version().number;
        match effect {
            Effect::Ask(replica) if replica == own => {
                let delay_us = self.hop_us() + self.busy_us();
                self.inside(
                    node,
                    delay_us,
                    Inside::Coordinate {
                        shard,
                        request,
                        writes,
                    },
                );
                Ok(())
            }
            Effect::Ask(replica) => {
                let to = self.node_of(replica);
                if !self.is_linked(node, to) {
                    let outcome = WriteAttempt::NoAnswer(RequestError::NotSent(NotSent::NoLink));
                    return self.coordination_goes_on(node, request, shard, outcome);
                }
                let then = Then::Coordinated { request, shard };
                self.call(
                    node,
                    to,
                    Ask::Coordinate {
                        shard,
                        version,
                        writes,
                    },
                    then,
                );
                Ok(())
            }
            Effect::Answer(outcome) => {
                process.coordinating.remove(&(request, shard));
                let ids: Vec<WriteId> = writes.iter().map(|(id, _)| *id).collect();
                let fate = match outcome {
                    Ok(()) => Fate::Acknowledged,
                    Err(error) if error.is_certainly_not_stored() => Fate::Refused,
                    Err(_) => Fate::Open,
                };
                self.part_is_answered(node, request, &ids, fate)
            }
        }
    }

    /// Whether a node has a link to another one, as far as it knows.
    pub(super) fn is_linked(&self, node: usize, other: usize) -> bool {
        let is_cut = self.network.is_cut(node, other) || self.network.is_cut(other, node);
        self.machines[other].process.is_some() && !is_cut
    }

    fn part_is_answered(
        &mut self,
        node: usize,
        request: RequestNumber,
        ids: &[WriteId],
        fate: Fate,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let Some(open) = process.requests.get_mut(&request) else {
            return Ok(());
        };
        open.parts -= 1;
        let client = open.client;
        let is_over = open.parts == 0;
        if is_over {
            process.requests.remove(&request);
        }
        // The deletion of a range reads its next page if this one was deleted.
        let deletion = process
            .streams
            .remove(&request)
            .filter(|_| fate == Fate::Acknowledged);
        self.note(
            "node {}, request {}: a part is {?unknown|acknowledged|refused}",
            &[node as u64, request.0, fate as u64],
        );
        for id in ids {
            if fate == Fate::Refused {
                refused::check_answer(&self.oracle, *id)?;
            }
            self.oracle.record_outcome(*id, fate);
            if fate == Fate::Acknowledged {
                self.promises.keep(self.oracle.tried(*id).item, *id);
            }
        }
        if let Some(deletion) = deletion {
            self.open_stream(node, request, deletion);
        } else if is_over {
            self.reply(client, request, Reply::Written);
        }
        Ok(())
    }

    /// Closes the client connections of a node that died.
    pub(super) fn lose_connections(&mut self, node: usize) {
        self.lose_operators(node);
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        let writes = std::mem::take(&mut process.requests).into_iter();
        let mut lost: Vec<_> = writes
            .map(|(request, open)| (open.client, request))
            .collect();
        let reads = std::mem::take(&mut process.reads).into_iter();
        lost.extend(reads.filter_map(|(request, reading)| match reading.asker {
            Asker::Client(client) => Some((client, request)),
            Asker::Poll(_) => None,
        }));
        let polls = std::mem::take(&mut process.polls).into_iter();
        lost.extend(polls.map(|(request, poll)| (poll.client, request)));
        let ranges = std::mem::take(&mut process.ranges).into_iter();
        lost.extend(ranges.map(|(request, ranging)| (ranging.client, request)));
        let streams = std::mem::take(&mut process.streams).into_iter();
        lost.extend(streams.map(|(request, stream)| (stream.client, request)));
        for (client, request) in lost {
            self.reply(client, request, Reply::ConnectionLost);
        }
    }
}
