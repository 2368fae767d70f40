//! Clients of a cluster. Each request goes to a random node, with a fresh token, a stale one,
//! another item's, or none.

use super::polls::PollTarget;
use super::ranges::Range;
use super::sole_reads::{Listing, PAGE_WRITES_MAX};
use super::world::{Cluster, Message};
use crate::follower::Follower;
use crate::invariants::Violation;
use crate::keyspace::{ITEM_COUNT, ItemIndex};
use crate::oracle::{Fate, WriteId, Writes};
use crate::random::Random;
use crate::shape::{Part, Shape};
use crate::token::{SentToken, Token};
use troupe_causality::SeenMarker;
use troupe_quorum::page::items::ItemFilter;
use troupe_store::range::KeyRange;

/// Identifies a client's request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RequestNumber(pub(crate) u64);

/// A request.
pub(crate) enum ClientRequest {
    Write(Vec<(WriteId, Option<SentToken>)>),
    Read(ItemIndex),
    Range(Range),
    /// A request that a single node answers page by page.
    Listing(Range, Listing),
    Poll(PollTarget),
}

/// An answer.
pub(crate) enum Reply {
    /// The oracle has already recorded the outcome of the writes.
    Written,
    Item(ItemIndex, Token),
    /// A range was read.
    Listed,
    /// The items of a range that the client had not seen, and its next marker.
    Changed(Vec<(ItemIndex, Writes)>, SeenMarker),
    /// A poll found nothing new in time.
    NotModified,
    /// Tombstones were collected since the client's marker.
    MarkerExpired,
    /// Too few replicas answered.
    Unavailable,
    /// The node is down or does not serve clients.
    NotServed,
    /// The node crashed before it answered.
    ConnectionLost,
}

/// Parameters that all clients of one run share.
pub(crate) struct Workload {
    items_in_use: usize,
    delete_percent: u64,
    read_percent: u64,
    think_us_max: u64,
    round_percent: u64,
    rollback_percent: u64,
    beat_us: u64,
    haste: u64,
}

impl Workload {
    /// How often a node restarts on a restored or empty disk.
    pub(super) fn rollback_percent(&self) -> u64 {
        self.rollback_percent
    }

    /// The milliseconds that pass on a control plane's clock in one busy millisecond.
    pub(super) fn haste(&self) -> u64 {
        self.haste
    }

    /// Microseconds between two beats while clients are active.
    pub(super) fn beat_us(&self) -> u64 {
        self.beat_us
    }

    /// How often a request starts a period of anti-entropy.
    pub(super) fn round_percent(&self) -> u64 {
        self.round_percent
    }

    pub(super) fn drawn(random: &mut Random, shape: &Shape) -> Workload {
        let drawn = Workload {
            items_in_use: random.between(1, ITEM_COUNT as u64) as usize,
            delete_percent: *random.pick(&[5, 25, 60]),
            read_percent: *random.pick(&[20, 40, 60]),
            think_us_max: *random.pick(&[100, 2_000, 50_000]),
            round_percent: *random.pick(&[2, 10, 40]),
            rollback_percent: *random.pick(&[0, 20, 60]),
            beat_us: *random.pick(&[1_000, 5_000, 30_000]),
            haste: *random.pick(&[20, 100]) / shape.standing.stretch(),
        };
        if shape.has_deleted_runs {
            // Listings must often meet a deletion that some replica has not received yet.
            let items_in_use = drawn.items_in_use.min(5);
            return Workload {
                items_in_use,
                delete_percent: 50,
                read_percent: 60,
                think_us_max: 2_000,
                ..drawn
            };
        }
        drawn
    }
}

#[derive(Default)]
pub(crate) struct Client {
    tokens: Vec<(ItemIndex, Token)>,
    last_write: Option<WriteId>,
    waits_for: Option<RequestNumber>,
    /// Whether it waits for a single node to start.
    is_paused: bool,
    /// Its copy of a range, if it follows one.
    pub(super) follower: Option<Follower>,
}

impl Client {
    pub(super) fn draw_all(random: &mut Random) -> Vec<Client> {
        let others = random.between(2, 6);
        let followers = random.below(3);
        let mut draw_all: Vec<Client> = (0..others).map(|_| Client::default()).collect();
        let follower = |_| Client {
            follower: Some(Follower::new(random)),
            ..Client::default()
        };
        draw_all.extend((0..followers).map(follower));
        draw_all
    }

    /// Whether the client still waits for an answer.
    pub(super) fn waits(&self) -> bool {
        self.waits_for.is_some()
    }

    pub(super) fn tokens(&self) -> impl Iterator<Item = &(ItemIndex, Token)> {
        self.tokens.iter()
    }

    pub(super) fn newest_token(&self, item: ItemIndex) -> Option<Token> {
        self.tokens_of(item).last().map(|token| (*token).clone())
    }

    fn tokens_of(&self, item: ItemIndex) -> Vec<&Token> {
        self.tokens
            .iter()
            .filter(|(at, _)| *at == item)
            .map(|(_, token)| token)
            .collect()
    }
}

impl Cluster {
    pub(super) fn client_acts(&mut self, at: usize) -> Result<(), Violation> {
        // Otherwise the clients of a single node would spend most of their requests while it is
        // down.
        if self.is_alone()
            && self.machines[0]
                .process
                .as_ref()
                .is_none_or(|process| process.is_stopping)
        {
            self.clients[at].is_paused = true;
            return Ok(());
        }
        if let Some(wish) = self.follow(at) {
            if !self.shape.has(Part::Followers) {
                return Ok(());
            }
            let node = self.any_with_role();
            return self.asks(node, at, wish);
        }
        if self.is_settling() {
            return Ok(());
        }
        self.bank_clients_act();
        let is_read = self.random.percent(self.workload.read_percent);
        let range_percent = if self.shape.has_deleted_runs { 50 } else { 25 };
        let is_range = self.random.percent(range_percent) && self.shape.has(Part::Ranges);
        let polls = self.random.percent(10) && self.shape.has(Part::ItemPollers);
        let polled = polls.then(|| self.polled_token(at)).flatten();
        let wish = match (polled, is_read) {
            (Some((at, token)), _) => ClientRequest::Poll(PollTarget::Item { at, token }),
            (None, true) if is_range && self.is_alone() => self.any_listing(),
            (None, true) if is_range => ClientRequest::Range(self.any_range()),
            (None, true) => ClientRequest::Read(self.any_item()),
            (None, false) => self.any_writes(at),
        };
        self.requests_left -= 1;
        let node = self.any_with_role();
        self.asks(node, at, wish)?;
        self.wake_entropy();
        if self.is_settling() {
            self.settle();
        }
        Ok(())
    }

    /// Wakes the clients that have waited for a single node to start.
    pub(super) fn clients_resume(&mut self) {
        for at in 0..self.clients.len() {
            if std::mem::take(&mut self.clients[at].is_paused) {
                let delay_us = self.random.between(0, 5_000);
                self.scheduler.send(delay_us, Message::ClientActs(at));
            }
        }
    }

    /// A client sends a request to a node.
    pub(super) fn asks(
        &mut self,
        node: usize,
        client: usize,
        wish: ClientRequest,
    ) -> Result<(), Violation> {
        self.requests_made += 1;
        let request = RequestNumber(self.requests_made);
        self.clients[client].waits_for = Some(request);
        self.request(node, client, request, wish)
    }

    fn any_writes(&mut self, client: usize) -> ClientRequest {
        if let Some(request) = self.any_conditional_writes(client) {
            return request;
        }
        let is_batch = self.random.percent(25) && self.shape.has(Part::Batches);
        let count = if is_batch {
            self.random.between(2, 5) as usize
        } else {
            1
        };
        if !self.oracle.has_capacity(count) {
            return ClientRequest::Read(self.any_item());
        }
        let mut writes = Vec::new();
        for _ in 0..count {
            let (item, token) = self.any_save(client).unwrap_or_else(|| {
                let item = self.any_item();
                (item, self.any_token(client, item))
            });
            let is_delete = self.random.percent(self.workload.delete_percent);
            // The node will refuse a token of another item.
            let own = token.as_ref().filter(|(issued_for, _)| *issued_for == item);
            let seen = own.map_or(Writes::default(), |(_, token)| token.seen);
            let id = self.oracle.try_write(item, is_delete, seen);
            self.clients[client].last_write = Some(id);
            self.note(
                "a client wants write {} on item {}: {?a value|a deletion}",
                &[id.0 as u64, item.0 as u64, u64::from(is_delete)],
            );
            self.trace.explain(|| format!("over {seen:?}"));
            writes.push((
                id,
                token.map(|(issued_for, token)| SentToken::new(issued_for, &token)),
            ));
        }
        ClientRequest::Write(writes)
    }

    /// Sometimes the item of the client's last write, with the token that this write was answered
    /// with.
    fn any_save(&mut self, client: usize) -> Option<(ItemIndex, Option<(ItemIndex, Token)>)> {
        let last = self.oracle.tried(self.clients[client].last_write?);
        let receipt = last
            .receipt
            .clone()
            .filter(|_| last.fate == Fate::Acknowledged)?;
        let saves = self.shape.has(Part::Saves) && self.random.percent(30);
        saves.then_some((last.item, Some((last.item, receipt))))
    }

    fn any_token(&mut self, client: usize, item: ItemIndex) -> Option<(ItemIndex, Token)> {
        let all = &self.clients[client].tokens;
        if !all.is_empty() && self.random.percent(2) {
            return Some(self.random.pick(all).clone());
        }
        let tokens = self.clients[client].tokens_of(item);
        let newest = *tokens.last()?;
        let token = match self.random.below(10) {
            0 => return None,
            1..7 => newest,
            _ => self.random.pick(&tokens),
        };
        Some((item, token.clone()))
    }

    /// The client's newest token or, at a single node, sometimes a stale one.
    fn polled_token(&mut self, client: usize) -> Option<(ItemIndex, Token)> {
        let tokens = &self.clients[client].tokens;
        let newest = tokens.last()?;
        Some(
            if self.is_alone() && self.random.percent(30) {
                self.random.pick(tokens)
            } else {
                newest
            }
            .clone(),
        )
    }

    fn any_listing(&mut self) -> ClientRequest {
        let mut of = self.any_range();
        of.limit = of.limit.map(|_| self.random.between(0, 3));
        let may_delete =
            self.shape.has(Part::RangeDeletions) && self.oracle.has_capacity(PAGE_WRITES_MAX);
        let listing = match self.random.below(15) {
            0..4 => Listing::Partitions,
            4..7 if may_delete => Listing::Deletion,
            _ => Listing::Items(ItemFilter {
                with_tombstones: self.random.percent(30),
                conflicts_only: self.random.percent(20),
                unseen: None,
            }),
        };
        ClientRequest::Listing(of, listing)
    }

    fn any_range(&mut self) -> Range {
        let range = if self.random.percent(60) {
            KeyRange::all()
        } else {
            KeyRange::prefix("a")
        };
        let range = KeyRange {
            descending: self.random.percent(30),
            ..range
        };
        let limit = self.random.percent(40).then(|| self.random.between(1, 3));
        Range {
            partition: self.any_item().partition(),
            range,
            limit,
        }
    }

    pub(super) fn any_item(&mut self) -> ItemIndex {
        // Conditional writes race only if they meet at the same items.
        let is_narrow = self.conditions.are_on() && self.random.percent(60);
        ItemIndex(
            self.random
                .below(
                    self.workload
                        .items_in_use
                        .min(if is_narrow { 2 } else { ITEM_COUNT }),
                ),
        )
    }

    pub(super) fn client_receives(&mut self, at: usize, request: RequestNumber, reply: Reply) {
        let client = &mut self.clients[at];
        if client.waits_for != Some(request) {
            return;
        }
        client.waits_for = None;
        match reply {
            Reply::Item(item, token) => client.tokens.push((item, token)),
            Reply::Changed(changed, marker) => self.follower_receives(at, changed, marker),
            Reply::MarkerExpired => {
                if let Some(follower) = &mut client.follower {
                    follower.begin_again();
                }
            }
            // A follower polls again when all nodes are up.
            Reply::Unavailable | Reply::NotServed | Reply::ConnectionLost if self.is_settling() => {
                return;
            }
            Reply::Written
            | Reply::NotModified
            | Reply::Listed
            | Reply::Unavailable
            | Reply::NotServed
            | Reply::ConnectionLost => {}
        }
        let delay_us = match self.random.below(100) {
            0..2 => self.random.between(1_000_000, 200_000_000),
            2..30 => 0,
            _ => self.random.between(0, self.workload.think_us_max),
        };
        self.scheduler.send(delay_us, Message::ClientActs(at));
    }
}
