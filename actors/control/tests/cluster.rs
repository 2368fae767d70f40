//! A seeded simulation of several control planes: lost, duplicated and late messages, crashes
//! before and after a write, clock jumps, operators at every node, and peers that forge messages.

use super::*;
use crate::decree::{Ballot, Decree, DecreeMessage};
use crate::layout::{Incarnation, LayoutParameters, NodeRole, StagedRole};
use crate::rows::{read_acceptor, read_position};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::format::{FormatRange, FormatVersion};
use troupe_base::limits::{CONTROL_CONFIRM_S, CONTROL_TICK_MS};
use troupe_store::CommitError;
use troupe_store::committer::PersistError;
use troupe_test_fakes::effort::tried;

/// An acknowledged change, as it must appear in the rows.
#[derive(Clone, Debug)]
pub(super) enum Promise {
    Bucket(BucketId),
    KeyGone(KeyId),
    /// A bucket was created under this name. No other bucket gets the name, as the test never
    /// removes aliases.
    Name(Alias, BucketId),
    /// The first key lost write access to this bucket. The test never grants it again.
    Denied(BucketId),
}

/// The program that nodes run unless a test installs another.
pub(super) const OLD: FormatRange = FormatRange {
    oldest: FormatVersion::FIRST,
    newest: FormatVersion::FIRST,
};

pub(super) struct Member {
    core: ControlCore,
    disk: StoredRows,
    /// The decoded disk content, computed on demand.
    stored: std::cell::OnceCell<ControlState>,
    /// The rows that are being persisted.
    writing: Option<Vec<Row>>,
    /// The format version to which the store is raised before them.
    raising: Option<FormatVersion>,
    clock_ms: i64,
    uptime_ms: u64,
    asked: BTreeMap<RequestId, Promise>,
    readiness: Readiness,
    /// Whether the node lost its disk and has not recovered yet.
    has_lost_data: bool,
}

impl Member {
    /// Whether another node may lose its disk. Two nodes that lack their promises at once would
    /// wait for an operator.
    fn is_fully_recovered(&self) -> bool {
        let rows = listed(&self.disk);
        !self.has_lost_data && read_acceptor(&rows).unwrap().knows_promises(u64::MAX)
    }
}

pub(super) struct Cluster {
    random: StdRng,
    members: BTreeMap<NodeId, Member>,
    messages: Vec<(NodeId, NodeId, Envelope)>,
    /// The message loss in percent.
    loss: u32,
    /// No message reaches or leaves it.
    cut_off: Option<NodeId>,
    pub(super) promises: Vec<Promise>,
    next: u64,
    /// Nodes that came later, and never get a role.
    unknown_peers: BTreeSet<NodeId>,
    /// The secret keys of the nodes whose ids are real public keys.
    node_keys: BTreeMap<NodeId, [u8; 32]>,
    /// The decrees that nodes announced as chosen, by number.
    chosen: BTreeMap<u64, Decree>,
    /// Its disk completes no write.
    pub(super) stalled: Option<NodeId>,
    /// The installed programs other than [`OLD`].
    pub(super) builds: BTreeMap<NodeId, FormatRange>,
    /// The format versions of the stores that were raised.
    pub(super) raised: BTreeMap<NodeId, FormatVersion>,
    pub(super) broken: Option<String>,
}

/// The default bucket that every node is configured with.
const DEFAULT_BUCKET: &str = "default";
const DEFAULT_KEY: KeyId = KeyId::from_random([9; 12]);

/// The admin token that nodes without a role try to make.
const FORGED_TOKEN: AdminTokenId = AdminTokenId([66; 12]);

fn number(node: NodeId) -> u8 {
    node.0[0]
}

impl Cluster {
    pub(super) fn new(seed: u64, nodes: u8) -> Cluster {
        let random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster {
            random,
            members: BTreeMap::new(),
            messages: Vec::new(),
            loss: 10,
            cut_off: None,
            promises: Vec::new(),
            next: 0,
            unknown_peers: BTreeSet::new(),
            node_keys: BTreeMap::new(),
            chosen: BTreeMap::new(),
            stalled: None,
            builds: BTreeMap::new(),
            raised: BTreeMap::new(),
            broken: None,
        };
        for node in (1..=nodes).map(|number| NodeId([number; 32])) {
            let clock_ms = cluster.random.random_range(-3_600_000..=3_600_000);
            cluster.start(node, StoredRows::default(), clock_ms, false);
        }
        cluster
    }

    fn start(&mut self, node: NodeId, disk: StoredRows, clock_ms: i64, has_lost_data: bool) {
        let mut core =
            ControlCore::load(node, LayoutParameters::replicated(1), &listed(&disk)).unwrap();
        core = core.of_build(self.builds.get(&node).copied().unwrap_or(OLD));
        if let Some(key) = self.node_keys.get(&node) {
            core = core.signing_with(key);
        }
        let asked = BTreeMap::new();
        let readiness = Readiness::Joining;
        let stored = std::cell::OnceCell::new();
        let member = Member {
            core,
            disk,
            stored,
            writing: None,
            raising: None,
            clock_ms,
            uptime_ms: 0,
            asked,
            readiness,
            has_lost_data,
        };
        self.members.insert(node, member);
        let token_key = [number(node); 32];
        let incarnation = Incarnation(u64::from(number(node)));
        self.step(
            node,
            Event::Start {
                token_key,
                incarnation,
                has_peers: true,
            },
        );
        self.step(node, Event::DataIntact(!has_lost_data));
        self.link(node, true);
        self.provision(node);
    }

    /// Starts a node that signs layout versions, with its clock `clock_ms` ahead.
    pub(super) fn add(&mut self, key: [u8; 32], clock_ms: i64) -> NodeId {
        let node = NodeId(
            ed25519_dalek::SigningKey::from_bytes(&key)
                .verifying_key()
                .to_bytes(),
        );
        self.node_keys.insert(node, key);
        self.start(node, StoredRows::default(), clock_ms, false);
        node
    }

    /// Submits a command to a node and runs the cluster long enough to apply it.
    pub(super) fn command(&mut self, node: NodeId, command: Command) {
        self.next += 1;
        self.step(
            node,
            Event::Command {
                request: RequestId(self.next),
                command,
            },
        );
        self.rest(3);
    }

    /// Sends a message in the name of `from`, without its core.
    pub(super) fn forge(&mut self, from: NodeId, to: NodeId, message: ControlMessage) {
        let cluster = read_position(&listed(&self.members[&to].disk))
            .unwrap()
            .cluster;
        self.messages.push((
            from,
            to,
            Envelope {
                cluster,
                decided: 0,
                decreed: 0,
                wall_ms: 0,
                message,
            },
        ));
    }

    /// The three messages that can carry a change of `from` to `to`: gossip, a chosen decree, a
    /// proposal.
    pub(super) fn carriers(
        &self,
        from: NodeId,
        to: NodeId,
        change: &ControlState,
    ) -> [ControlMessage; 3] {
        let number = read_position(&listed(&self.members[&to].disk))
            .unwrap()
            .decided
            + 1;
        let decree = Decree {
            number,
            founders: BTreeSet::new(),
            rows: change.to_rows(),
        };
        let ballot = Ballot {
            round: 1 << 40,
            node: from,
        };
        [
            ControlMessage::Rows {
                is_broadcast: true,
                rows: change.to_rows(),
                whole: None,
            },
            ControlMessage::Decided {
                change: None,
                decree: decree.clone(),
            },
            ControlMessage::Decree(DecreeMessage::Accept {
                ballot,
                decree: Box::new(decree),
            }),
        ]
    }

    /// A node without a role forges an admin token, and a node with a role sets an alias with the
    /// highest possible timestamp.
    fn attack(&mut self, from: NodeId) {
        let to = self.any_member();
        let mut change = ControlState::default();
        if self.unknown_peers.contains(&from) {
            change.admin_tokens.insert(FORGED_TOKEN, Lifetime::Deleted);
            self.forge(
                from,
                to,
                ControlMessage::Wanted {
                    buckets: (0..=u8::MAX).collect(),
                    asked_ms: None,
                },
            );
        } else {
            let name = alias(&format!("name-{}", self.random.random_range(0..4)));
            change.global_aliases.insert(
                name,
                Latest::new(
                    Timestamp {
                        time_ms: u64::MAX,
                        node: from,
                    },
                    Some(BUCKET),
                ),
            );
        }
        let message = self.carriers(from, to, &change)[self.random.random_range(0..3)].clone();
        self.forge(from, to, message);
    }

    /// Every start asks for the default bucket and key.
    fn provision(&mut self, node: NodeId) {
        self.next += 1;
        let bucket = Some((alias(DEFAULT_BUCKET), self.fresh_bucket()));
        let key = Some((
            DEFAULT_KEY,
            SecretKey::from_random([9; 32]),
            "default".parse().unwrap(),
        ));
        let command = Command::Provision { bucket, key };
        self.step(
            node,
            Event::Command {
                request: RequestId(self.next),
                command,
            },
        );
    }

    fn fresh_bucket(&self) -> BucketId {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&self.next.to_be_bytes());
        BucketId(id)
    }

    fn link(&mut self, node: NodeId, is_up: bool) {
        for peer in self.others(node) {
            if !(is_up && self.is_cut(node, peer)) {
                self.step(node, Event::Link { peer, is_up });
                self.step(peer, Event::Link { peer: node, is_up });
            }
        }
    }

    fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        self.cut_off
            .is_some_and(|node| node == one || node == other)
    }

    /// Partitions one node from the others, and reconnects the previous one.
    pub(super) fn cut_off(&mut self, node: Option<NodeId>) {
        let before = std::mem::replace(&mut self.cut_off, node);
        before.into_iter().for_each(|node| self.link(node, true));
        node.into_iter().for_each(|node| self.link(node, false));
        let messages = std::mem::take(&mut self.messages);
        self.messages = messages
            .into_iter()
            .filter(|(from, to, _)| !self.is_cut(*from, *to))
            .collect();
    }

    pub(super) fn others(&self, node: NodeId) -> Vec<NodeId> {
        self.members
            .keys()
            .filter(|other| **other != node)
            .copied()
            .collect()
    }

    fn any_member(&mut self) -> NodeId {
        let at = self.random.random_range(0..self.members.len());
        *self.members.keys().nth(at).unwrap()
    }

    pub(super) fn step(&mut self, node: NodeId, event: Event) {
        let Some(member) = self.members.get_mut(&node) else {
            return;
        };
        let mut has_changed = matches!(event, Event::Persisted);
        let now_ms = 1_700_000_000_000 + member.clock_ms + i64::try_from(member.uptime_ms).unwrap();
        for effect in member.core.step(WallMs(now_ms.unsigned_abs()), event) {
            match effect {
                Effect::Persist { rows, raise_to, .. } => {
                    member.writing = Some(rows);
                    member.raising = raise_to;
                }
                Effect::Publish(snapshot) => {
                    let durable = member
                        .stored
                        .get_or_init(|| ControlState::from_rows(&listed(&member.disk)).unwrap());
                    let known: BTreeSet<BucketId> = durable.buckets.keys().copied().collect();
                    let layout = durable.layouts.keys().next_back().copied().unwrap_or(0);
                    let is_durable = snapshot
                        .buckets()
                        .iter()
                        .all(|bucket| known.contains(&bucket.id))
                        && snapshot.layout.version().number <= layout;
                    if !is_durable {
                        self.broken = Some("published, not durable".to_owned());
                    }
                }
                Effect::Answer {
                    request,
                    result: Ok(()),
                } => {
                    self.promises.extend(member.asked.remove(&request));
                    has_changed = true;
                }
                Effect::Answer { .. } => {}
                Effect::Report(status) => member.readiness = status.readiness,
                Effect::Send { to, envelope } => {
                    if let ControlMessage::Decided { decree, .. } = &envelope.message
                        && self
                            .chosen
                            .entry(decree.number)
                            .or_insert_with(|| decree.clone())
                            != decree
                    {
                        self.broken =
                            Some(format!("two decrees with the number {}", decree.number));
                    }
                    let is_cut = self
                        .cut_off
                        .is_some_and(|cut_off| cut_off == node || cut_off == to);
                    self.messages
                        .extend((!is_cut).then_some((node, to, envelope)));
                }
            }
        }
        if has_changed {
            self.check();
        }
    }

    pub(super) fn state(&self, node: NodeId) -> &ControlState {
        let Member { disk, stored, .. } = &self.members[&node];
        stored.get_or_init(|| ControlState::from_rows(&listed(disk)).unwrap())
    }

    fn check(&mut self) {
        let found = self.violation();
        self.broken = self.broken.take().or(found);
    }

    /// No number has two versions, no name two owners, and what was promised is durable at a
    /// majority.
    fn violation(&self) -> Option<String> {
        let mut versions = BTreeMap::new();
        let states: BTreeMap<NodeId, &ControlState> = self
            .members
            .keys()
            .map(|node| (*node, self.state(*node)))
            .collect();
        for (number, version) in states.values().flat_map(|state| &state.layouts) {
            if versions
                .insert(*number, version)
                .is_some_and(|other| other != version)
            {
                return Some(format!("two versions with the number {number}"));
            }
        }
        if states
            .values()
            .any(|state| state.admin_tokens.contains_key(&FORGED_TOKEN))
        {
            return Some("a node without a role made a change".to_owned());
        }
        let mut of_unknown_peers = self
            .unknown_peers
            .iter()
            .filter_map(|node| states.get(node));
        if of_unknown_peers.any(|state| !state.keys.is_empty() || !state.buckets.is_empty()) {
            return Some("a node without a role holds keys or buckets".to_owned());
        }
        let voters = states
            .values()
            .max_by_key(|state| state.voter_version)
            .map(|state| state.voters());
        let voters = voters.unwrap_or_default();
        let forgets = |node: &NodeId| self.members[node].has_lost_data;
        self.promises.iter().find_map(|promise| {
            let holds = |voter: &&NodeId| is_kept(states[*voter], promise) || forgets(voter);
            let replica_nodes = voters.iter().filter(holds).count();
            (replica_nodes <= voters.len() / 2)
                .then(|| format!("{promise:?} is held by {replica_nodes} of {}", voters.len()))
        })
    }

    fn disturb(&mut self) {
        let node = self.any_member();
        match self.random.random_range(0..1_000) {
            0..2 => return self.meet_an_unknown_peer(),
            2..5 if self.members.values().all(Member::is_fully_recovered) => {
                return self.lose_disk(node);
            }
            5..15 => return self.attack(node),
            _ => {}
        }
        self.disturb_keeping_disks(node);
    }

    pub(super) fn disturb_keeping_disks(&mut self, node: NodeId) {
        match self.random.random_range(0..1_000) {
            0..4 => self.crash(node),
            4..8 => {
                let clock_ms = self.random.random_range(-7_200_000..7_200_000);
                self.members.get_mut(&node).unwrap().clock_ms = clock_ms;
            }
            8..40 => self.operate(node),
            40..100 => self.tick(node),
            100..350 => self.disk(node, true),
            _ => self.network(),
        }
    }

    /// Starts an additional node with the same configuration and an empty disk.
    fn meet_an_unknown_peer(&mut self) {
        if let Some(node) = [101, 102]
            .map(|number| NodeId([number; 32]))
            .into_iter()
            .find(|node| !self.unknown_peers.contains(node))
        {
            self.unknown_peers.insert(node);
            self.start(node, StoredRows::default(), 0, false);
        }
    }

    /// Kills a node and starts it with `build`, unless that refuses the store.
    pub(super) fn install(&mut self, node: NodeId, build: FormatRange) {
        let Some(member) = self.end(node) else { return };
        if self
            .raised
            .get(&node)
            .is_none_or(|store| build.contains(*store))
        {
            self.builds.insert(node, build);
        }
        self.start(node, member.disk, member.clock_ms, member.has_lost_data);
    }

    fn crash(&mut self, node: NodeId) {
        let Some(mut member) = self.end(node) else {
            return;
        };
        if self.random.random_bool(0.5) {
            self.raised
                .extend(member.raising.map(|version| (node, version)));
            member
                .disk
                .extend(member.writing.take().into_iter().flatten());
        }
        self.start(node, member.disk, member.clock_ms, member.has_lost_data);
    }

    /// The node starts again on an empty disk.
    pub(super) fn lose_disk(&mut self, node: NodeId) {
        let Some(member) = self.end(node) else { return };
        self.raised.remove(&node);
        self.start(
            node,
            StoredRows::default(),
            member.clock_ms,
            !self.unknown_peers.contains(&node),
        );
    }

    /// Kills a process and drops its messages in flight.
    pub(super) fn end(&mut self, node: NodeId) -> Option<Member> {
        let member = self.members.remove(&node)?;
        let others: Vec<NodeId> = self.members.keys().copied().collect();
        others.into_iter().for_each(|peer| {
            self.step(
                peer,
                Event::Link {
                    peer: node,
                    is_up: false,
                },
            );
        });
        self.messages
            .retain(|(from, to, _)| *from != node && *to != node);
        Some(member)
    }

    fn tick(&mut self, node: NodeId) {
        let is_linked_with_all = self.cut_off.is_none();
        let member = self.members.get_mut(&node).unwrap();
        member.uptime_ms += CONTROL_TICK_MS;
        let uptime_ms = member.uptime_ms;
        // Its items were compared with all others, too.
        let knows_again =
            member.has_lost_data && is_linked_with_all && member.readiness != Readiness::Joining;
        member.has_lost_data &= !knows_again;
        if knows_again {
            self.step(node, Event::DataIntact(true));
        }
        self.step(node, Event::Tick { uptime_ms });
    }

    fn disk(&mut self, node: NodeId, may_fail: bool) {
        let fails = may_fail && self.random.random_bool(0.1);
        let member = self.members.get_mut(&node).unwrap();
        let Some(rows) = member.writing.take_if(|_| self.stalled != Some(node)) else {
            return;
        };
        // The raise is a transaction of its own, and stays if the rows are refused.
        self.raised
            .extend(member.raising.take().map(|version| (node, version)));
        if fails {
            let full = PersistError::Full(CommitError::DiskFull);
            return self.step(node, Event::PersistFailed(full));
        }
        member.disk.extend(rows);
        member.stored.take();
        self.step(node, Event::Persisted);
    }

    fn network(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.messages.len());
        let fate = self.random.random_range(0..100);
        if fate < self.loss {
            self.messages.swap_remove(at);
            return;
        }
        let (from, to, envelope) = match fate {
            90.. if self.loss > 0 => self.messages[at].clone(),
            _ => self.messages.swap_remove(at),
        };
        self.step(to, Event::Received { from, envelope });
    }

    pub(super) fn operate(&mut self, node: NodeId) {
        self.next += 1;
        let request = RequestId(self.next);
        let key = KeyId::from_random([self.random.random_range(0..4); 12]);
        let next = self
            .state(node)
            .layouts
            .keys()
            .next_back()
            .copied()
            .unwrap_or(0)
            + 1;
        let zone = self.next.to_string();
        let id = self.fresh_bucket();
        let (command, promise) = match self.random.random_range(0..10) {
            0 => {
                let create = Command::CreateBucket {
                    id,
                    global_alias: None,
                    local_alias: None,
                };
                (create, Some(Promise::Bucket(id)))
            }
            1..3 => {
                let name = alias(&format!("name-{}", self.random.random_range(0..4)));
                (
                    create_bucket(id, name.as_str()),
                    Some(Promise::Name(name, id)),
                )
            }
            3 => (create_key(key, "key"), None),
            4 => (Command::DeleteKey { id: key }, Some(Promise::KeyGone(key))),
            5 => {
                let target = self
                    .state(node)
                    .global_aliases
                    .get(&alias(DEFAULT_BUCKET))
                    .and_then(|t| *t.get());
                let Some(id) = target else { return };
                let permissions = Permissions {
                    write: true,
                    ..Permissions::default()
                };
                (
                    Command::Deny {
                        key: DEFAULT_KEY,
                        id,
                        permissions,
                    },
                    Some(Promise::Denied(id)),
                )
            }
            6 => {
                let role = NodeRole {
                    zone,
                    capacity_bytes: Some(1_000_000),
                    tags: Vec::new(),
                };
                let founders = self.members.keys().filter(|node| number(**node) < 100);
                let roles = founders
                    .map(|node| (*node, StagedRole::Assign(role.clone())))
                    .collect();
                (
                    Command::StageLayout {
                        roles,
                        parameters: None,
                    },
                    None,
                )
            }
            _ => (Command::ApplyLayout { version: next }, None),
        };
        let member = self.members.get_mut(&node).unwrap();
        member
            .asked
            .extend(promise.map(|promise| (request, promise)));
        self.step(node, Event::Command { request, command });
    }

    /// Founds the cluster without faults.
    pub(super) fn found(&mut self) {
        let loss = self.loss;
        while self
            .members
            .keys()
            .any(|node| self.state(*node).layouts.is_empty())
        {
            self.operate(NodeId([1; 32]));
            self.rest(1);
        }
        self.loss = loss;
    }

    /// Advances the time without running any node.
    pub(super) fn sleep(&mut self, time_ms: u64) {
        self.members
            .values_mut()
            .for_each(|member| member.uptime_ms += time_ms);
    }

    /// Runs for `seconds` without faults.
    pub(super) fn rest(&mut self, seconds: u64) {
        self.loss = 0;
        for _ in 0..seconds * 1000 / (2 * CONTROL_TICK_MS) {
            let nodes: Vec<NodeId> = self.members.keys().copied().collect();
            for node in nodes {
                self.tick(node);
                self.tick(node);
            }
            for _ in 0..5_000 {
                if self.messages.is_empty()
                    && self.members.values().all(|member| member.writing.is_none())
                {
                    break;
                }
                let nodes: Vec<NodeId> = self.members.keys().copied().collect();
                nodes.into_iter().for_each(|node| self.disk(node, false));
                self.network();
            }
        }
    }

    /// The nodes that serve clients, each with its published state.
    pub(super) fn serving(&self) -> BTreeMap<NodeId, ControlState> {
        let serves = |member: &Member| member.readiness.serves(member.uptime_ms);
        let serving = self.members.iter().filter(|(_, member)| serves(member));
        serving
            .map(|(node, _)| (*node, self.state(*node).clone()))
            .collect()
    }

    /// Ends all faults. After a while all nodes hold the same state, including every acknowledged
    /// change.
    pub(super) fn calm(&mut self) {
        self.rest(15);
        let asked = self.promises.len() + self.members.len() - self.unknown_peers.len();
        for node in self.members.keys().copied().collect::<Vec<_>>() {
            self.create_bucket_at(node);
        }
        self.rest(8);
        if self
            .members
            .keys()
            .all(|node| !self.state(*node).layouts.is_empty())
            && self.promises.len() < asked
        {
            self.broken
                .get_or_insert("a change is not made although everything works".to_owned());
        }
        let found = self.difference();
        self.broken = self.broken.take().or(found);
    }

    fn create_bucket_at(&mut self, node: NodeId) {
        self.next += 1;
        let request = RequestId(self.next);
        let id = self.fresh_bucket();
        let member = self.members.get_mut(&node).unwrap();
        member.asked.insert(request, Promise::Bucket(id));
        let command = Command::CreateBucket {
            id,
            global_alias: None,
            local_alias: None,
        };
        self.step(node, Event::Command { request, command });
    }

    fn difference(&self) -> Option<String> {
        let with_role = self
            .members
            .keys()
            .filter(|node| !self.unknown_peers.contains(node));
        let states: Vec<&ControlState> = with_role.map(|node| self.state(*node)).collect();
        let rows: BTreeSet<Row> = states.iter().flat_map(|state| state.to_rows()).collect();
        let is_everywhere = |(key, value): &Row| {
            states
                .iter()
                .all(|state| state.to_row(key).as_ref() == Some(value))
        };
        if let Some((key, _)) = rows.iter().find(|row| !is_everywhere(row)) {
            return Some(format!("the nodes differ in {}", hex::encode(key)));
        }
        if self
            .unknown_peers
            .iter()
            .any(|node| self.state(*node).current_layout() != states[0].current_layout())
        {
            return Some("a node without a role lacks the layout".to_owned());
        }
        let lost = self
            .promises
            .iter()
            .find(|promise| !is_kept(states[0], promise));
        lost.map(|lost| format!("{lost:?} is lost"))
    }
}

pub(super) fn is_kept(state: &ControlState, promise: &Promise) -> bool {
    match promise {
        Promise::Bucket(id) => state.buckets.contains_key(id),
        Promise::KeyGone(id) => state.keys.get(id) == Some(&Lifetime::Deleted),
        Promise::Name(name, id) => {
            state.global_aliases.get(name).map(Latest::get) == Some(&Some(*id))
        }
        Promise::Denied(id) => {
            let permissions = state.permissions.get(&(DEFAULT_KEY, *id));
            permissions.is_some_and(|permissions| !permissions.get().write)
        }
    }
}

struct RunSummary {
    broken: Option<String>,
    promises: usize,
    version: u64,
}

fn run(seed: u64, steps: usize) -> RunSummary {
    let nodes = 3 + u8::try_from(seed % 3).unwrap() * 2;
    let mut cluster = Cluster::new(seed, nodes);
    // Most faults need an existing cluster. A quarter of the runs cover its founding.
    if !seed.is_multiple_of(4) {
        cluster.found();
    }
    for _ in 0..steps {
        cluster.disturb();
        if cluster.broken.is_some() {
            break;
        }
    }
    if cluster.broken.is_none() {
        cluster.calm();
    }
    let version = cluster
        .members
        .keys()
        .filter_map(|node| cluster.state(*node).layouts.keys().next_back().copied());
    let version = version.max().unwrap_or(0);
    RunSummary {
        broken: cluster.broken,
        promises: cluster.promises.len(),
        version,
    }
}

#[test]
fn nodes_agree_in_the_end_and_keep_what_they_promised() {
    let mut promises = 0;
    let mut versions = 0;
    for seed in 0..tried(9, 1) {
        let summary = run(seed, 3_000);
        assert_eq!(summary.broken, None, "seed {seed}");
        promises += summary.promises;
        versions += summary.version;
    }
    assert!(
        promises > tried(40, 4) && versions > tried(9, 0),
        "{promises} promises, {versions} versions"
    );
}

/// Three nodes get a command each, `apart` steps of 50 ms after one another. A message takes one
/// step, and a write `flush` steps. Returns how many commands succeed.
fn compete(seed: u64, apart: u64, flush: u64) -> usize {
    const TICK: u64 = CONTROL_TICK_MS / 50;
    let mut cluster = Cluster::new(seed, 3);
    cluster.found();
    cluster.rest(5);
    let before = cluster.promises.len();
    let nodes: Vec<NodeId> = cluster.members.keys().copied().collect();
    let phases = [(); 3].map(|()| cluster.random.random_range(0..TICK));
    let mut flushing = [0; 3];
    for step in 0..(CONTROL_CONFIRM_S + 5) * 20 {
        for (from, to, envelope) in std::mem::take(&mut cluster.messages) {
            cluster.step(to, Event::Received { from, envelope });
        }
        if cluster.promises.len() == before + nodes.len() {
            break;
        }
        for (at, node) in nodes.iter().copied().enumerate() {
            if step == at as u64 * apart {
                cluster.create_bucket_at(node);
            }
            if step % TICK == phases[at] {
                cluster.tick(node);
            }
            flushing[at] += u64::from(cluster.members[&node].writing.is_some());
            if flushing[at] > flush {
                flushing[at] = 0;
                cluster.disk(node, false);
            }
        }
    }
    assert_eq!(cluster.broken, None);
    cluster.promises.len() - before
}

#[test]
fn commands_at_distant_nodes_with_slow_disks_do_not_starve_each_other() {
    for flush in [2, 5] {
        for apart in (0..20).step_by(tried(1, 7)) {
            assert_eq!(
                compete(apart, apart, flush),
                3,
                "{apart} apart, a flush of {flush}"
            );
        }
    }
}
