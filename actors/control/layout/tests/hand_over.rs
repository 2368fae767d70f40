//! Randomized tests of layout changes. Each node has an outdated view of the other nodes, and every
//! acknowledged write must stay readable.
//!
//! The runs model a single shard. Each write is a number that is stored on some of the nodes.

use super::*;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::ShardIndex;
use troupe_test_fakes::effort::tried;

const NODES: u8 = 6;

/// One node's view and data.
struct Member {
    /// The number of versions that it has received.
    known: usize,
    trackers: BTreeMap<NodeId, Tracker>,
    layout: Layout,
    data: BTreeSet<u32>,
    /// The layout and value of each write in flight.
    writing: Vec<(Layout, u32)>,
}

struct Cluster {
    versions: Vec<Arc<LayoutVersion>>,
    members: BTreeMap<NodeId, Member>,
    acknowledged: BTreeSet<u32>,
    next_value: u32,
}

fn shard() -> ShardIndex {
    ShardIndex::new(0).unwrap()
}

impl Cluster {
    fn new(versions: Vec<Arc<LayoutVersion>>) -> Cluster {
        let layout = Layout::of(versions[..1].to_vec(), BTreeMap::new(), 0);
        let member = || Member {
            known: 1,
            trackers: BTreeMap::new(),
            layout: layout.clone(),
            data: BTreeSet::new(),
            writing: Vec::new(),
        };
        let members = (1..=NODES).map(|number| (node(number), member())).collect();
        Cluster {
            versions,
            members,
            acknowledged: BTreeSet::new(),
            next_value: 0,
        }
    }

    fn member(&mut self, node: NodeId) -> &mut Member {
        self.members.get_mut(&node).unwrap()
    }

    fn report(&mut self, node: NodeId, tracker: &Tracker) {
        let own = self.member(node).trackers.entry(node).or_default();
        let before = own.clone();
        own.join(tracker);
        if *own != before {
            self.refresh(node);
        }
    }

    fn refresh(&mut self, node: NodeId) {
        let versions = self.versions.clone();
        let member = self.member(node);
        let progress = member.trackers.iter().map(|(node, tracker)| {
            (
                *node,
                NodeProgress {
                    tracker: tracker.clone(),
                    ..NodeProgress::default()
                },
            )
        });
        let retired = member
            .trackers
            .values()
            .map(|tracker| tracker.retired)
            .max()
            .unwrap_or(0);
        member.layout = Layout::of(
            versions[..member.known].to_vec(),
            progress.collect(),
            retired,
        );
    }

    /// Control plane rows travel independently, so a tracker may arrive before the version that it
    /// refers to.
    fn gossip(&mut self, from: NodeId, to: NodeId, with_versions: bool) {
        let known = self.members[&from].known;
        let trackers = self.members[&from].trackers.clone();
        let member = self.member(to);
        let before = (member.known, member.trackers.clone());
        member.known = if with_versions {
            member.known.max(known)
        } else {
            member.known
        };
        for (node, tracker) in &trackers {
            member.trackers.entry(*node).or_default().join(tracker);
        }
        if before != (member.known, member.trackers.clone()) {
            self.refresh(to);
        }
    }

    /// A write reaches a random write quorum of each set and then counts.
    fn end_write(&mut self, node: NodeId, random: &mut StdRng) {
        let Some((layout, value)) = self.member(node).writing.pop() else {
            return;
        };
        for set in layout.write_sets(shard()) {
            for replica in set.nodes.iter().sample(random, set.write_quorum) {
                self.member(*replica).data.insert(value);
            }
        }
        self.acknowledged.insert(value);
    }

    fn compare(&mut self, node: NodeId) {
        let layout = self.members[&node].layout.clone();
        let Some(version) = layout.sync_version() else {
            return;
        };
        let shards = layout.to_sync(node);
        // A node that had the shard in every older version keeps its data, unless all replicas must
        // compare.
        let older = layout
            .live_replicas(shard())
            .into_iter()
            .filter(|(live, _)| *live <= version);
        let stays = older
            .map(|(live, nodes)| nodes.contains(&node) && !layout.comparing_all().contains(&live));
        if shards.contains(&shard()) && !stays.fold(true, |all, stays| all & stays) {
            for source in layout.sources(shard(), version) {
                let theirs = self.members[&source].data.clone();
                self.member(node).data.extend(theirs);
            }
        }
        let synced = BTreeMap::from([(version, shards.into_iter().collect())]);
        self.report(
            node,
            &Tracker {
                synced,
                ..Tracker::default()
            },
        );
    }

    fn step(&mut self, random: &mut StdRng) {
        let [node, other] = [(); 2].map(|()| node(random.random_range(1..=NODES)));
        match random.random_range(0..100) {
            0..4 => {
                let all = self.versions.len();
                let member = self.member(node);
                member.known = (member.known + 1).min(all);
                self.refresh(node);
            }
            4..44 => self.gossip(node, other, random.random_bool(0.5)),
            44..50 if self.members[&node].layout.has_role(node) => {
                self.next_value += 1;
                let value = self.next_value;
                let member = self.member(node);
                member.writing.push((member.layout.clone(), value));
            }
            50..65 => self.end_write(node, random),
            65..80 => {
                let member = self.member(node);
                let held = member
                    .writing
                    .iter()
                    .fold(LayoutsInUse::NONE, |held, (layout, _)| {
                        held.with(layout.watch().versions)
                    });
                let reported = member.layout.own_tracker(node, held);
                self.report(node, &reported);
            }
            80..95 => self.compare(node),
            _ => {
                let member = self.member(node);
                if !member.layout.keeps(node, shard()) {
                    member.data.clear();
                }
            }
        }
    }

    /// Whether every read quorum that some node might ask holds every acknowledged write.
    fn is_readable(&self) -> bool {
        self.members
            .iter()
            .filter(|(node, reader)| reader.layout.has_role(**node))
            .all(|(_, reader)| {
                let set = reader.layout.read_set(shard());
                let missing =
                    |node: &&NodeId| !self.acknowledged.is_subset(&self.members[*node].data);
                let behind: Vec<_> = set.nodes.iter().filter(missing).collect();
                // Any replicas can form a read quorum, so a write is unreadable only if that many
                // lack it.
                let lacking = |value: &u32| {
                    behind
                        .iter()
                        .filter(|node| !self.members[**node].data.contains(value))
                        .count()
                };
                behind.len() < set.read_quorum
                    || self
                        .acknowledged
                        .iter()
                        .all(|value| lacking(value) < set.read_quorum)
            })
    }
}

/// Returns the step at which a write became unreadable, if any, and otherwise the highest oldest
/// live version among the nodes.
fn run(versions: &[Arc<LayoutVersion>], seed: u64, steps: usize) -> (Option<usize>, u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::new(versions.to_vec());
    for step in 0..steps {
        cluster.step(&mut random);
        if !cluster.is_readable() {
            return (Some(step), 0);
        }
    }
    (
        None,
        cluster
            .members
            .values()
            .map(|member| member.layout.oldest_live())
            .max()
            .unwrap_or(0),
    )
}

fn two_changes() -> Vec<Arc<LayoutVersion>> {
    versions(&[&[1, 2, 3], &[2, 4, 5], &[4, 5, 6]])
}

fn there_and_back() -> Vec<Arc<LayoutVersion>> {
    versions(&[&[1, 2, 3], &[3, 4, 5], &[1, 2, 3]])
}

/// Of two and four replicas a read needs half.
fn even_numbers() -> Vec<Arc<LayoutVersion>> {
    versions_of(&[(2, &[1, 2]), (4, &[2, 3, 4, 5]), (4, &[3, 4, 5, 6])])
}

/// Each version has fewer replicas, and all that remain may lack an acknowledged write.
fn fewer_copies() -> Vec<Arc<LayoutVersion>> {
    versions_of(&[(3, &[1, 2, 3]), (2, &[1, 2]), (1, &[1])])
}

#[test]
fn what_was_acknowledged_stays_readable_while_layouts_follow_each_other() {
    let histories = [two_changes, there_and_back, even_numbers, fewer_copies];
    for versions in histories
        .iter()
        .take(tried(histories.len(), 1))
        .map(|history| history())
    {
        let mut taken_over = 0;
        for seed in 0..tried(15, 2) {
            let (broken, oldest_live) = run(&versions, seed, 600);
            assert_eq!(broken, None, "seed {seed}");
            taken_over += u64::from(oldest_live > 1);
        }
        assert!(
            taken_over > tried(3, 0),
            "hand-overs have to end for this test to see them: {taken_over}"
        );
    }
}
