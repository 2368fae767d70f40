mod actor;
mod agreement;
mod changes;
mod cluster;
mod contention;
mod golden;
mod histories;
mod joining_nodes;
mod laws;
mod lost_disks;
mod lost_promises;
mod messages;
mod ordering;
mod prefixes;
mod revocations;
mod scripted;
mod trust;
mod upgrades;

use super::*;
use crate::layout::{LayoutParameters, NodeRole, StagedRole};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::CONTROL_CONFIRM_S;

const NOW: WallMs = WallMs(1_000);
pub(super) const NODE: NodeId = NodeId([0xaa; 32]);
pub(super) const KEY: KeyId = KeyId::from_random([0x11; 12]);
pub(super) const BUCKET: BucketId = BucketId([0x22; 32]);

/// The first start of a node without peers.
pub(super) const START: Event = Event::Start {
    token_key: [9; 32],
    incarnation: crate::layout::Incarnation(1),
    has_peers: false,
};

pub(super) fn alias(text: &str) -> Alias {
    text.parse().unwrap()
}

pub(super) fn create_bucket(id: BucketId, name: &str) -> Command {
    Command::CreateBucket {
        id,
        global_alias: Some(alias(name)),
        local_alias: None,
    }
}

pub(super) fn create_key(id: KeyId, name: &str) -> Command {
    Command::CreateKey {
        id,
        secret: SecretKey::from_random([0x33; 32]),
        name: name.parse().unwrap(),
        expires_ms: None,
        may_create_buckets: false,
        limits: Limits::default(),
    }
}

/// Gives a node all shards.
pub(super) fn stage(node: NodeId, zone: &str) -> Command {
    let zone = zone.to_owned();
    let capacity_bytes = Some(1_000_000);
    let role = StagedRole::Assign(NodeRole {
        zone,
        capacity_bytes,
        tags: Vec::new(),
    });
    Command::StageLayout {
        roles: vec![(node, role)],
        parameters: None,
    }
}

/// What a store holds, by key.
pub(super) type StoredRows = std::collections::BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn listed(rows: &StoredRows) -> Vec<Row> {
    rows.iter()
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// A core whose disk never fails: each command is carried out at once.
pub(super) struct Plane {
    core: ControlCore,
    rows: StoredRows,
    pub(super) now: WallMs,
    uptime_ms: u64,
    pub(super) snapshot: std::sync::Arc<ControlSnapshot>,
}

impl Plane {
    /// Of a cluster of one node.
    pub(super) fn new() -> Plane {
        Plane::on(NODE)
    }

    pub(super) fn on(node: NodeId) -> Plane {
        let mut plane = Plane::without_layout(node, 1);
        plane.run(stage(node, "here")).unwrap();
        plane.run(Command::ApplyLayout { version: 1 }).unwrap();
        plane
    }

    /// The same, with a gateway that is not connected.
    fn with_gateway(node: NodeId, gateway: NodeId) -> Plane {
        let mut plane = Plane::without_layout(node, 1);
        let role = StagedRole::Assign(NodeRole {
            zone: "here".to_owned(),
            capacity_bytes: None,
            tags: Vec::new(),
        });
        plane
            .run(Command::StageLayout {
                roles: vec![(gateway, role)],
                parameters: None,
            })
            .unwrap();
        plane.run(stage(node, "here")).unwrap();
        plane.run(Command::ApplyLayout { version: 1 }).unwrap();
        plane
    }

    pub(super) fn without_layout(node: NodeId, replication_factor: u8) -> Plane {
        Plane::load(node, replication_factor, StoredRows::default())
    }

    /// The same plane after a restart.
    pub(super) fn restarted(self) -> Plane {
        Plane::load(NODE, 1, self.rows)
    }

    fn load(node: NodeId, replication_factor: u8, mut rows: StoredRows) -> Plane {
        let mut core = ControlCore::load(
            node,
            LayoutParameters::replicated(replication_factor),
            &listed(&rows),
        )
        .unwrap();
        let now = WallMs(1_000);
        let mut effects = core.step(now, START);
        let snapshot = loop {
            match effects.remove(0) {
                Effect::Persist { rows: new, .. } => {
                    rows.extend(new);
                    effects.extend(core.step(now, Event::Persisted));
                }
                Effect::Publish(snapshot) => break snapshot,
                Effect::Answer { .. } => panic!("nobody asked"),
                Effect::Send { .. } | Effect::Report(_) => {}
            }
        };
        let mut plane = Plane {
            core,
            rows,
            now,
            uptime_ms: 0,
            snapshot,
        };
        plane.drain(effects);
        plane
    }

    pub(super) fn run(&mut self, command: Command) -> Result<(), ControlError> {
        let request = RequestId(0);
        let mut effects = self
            .core
            .step(self.now, Event::Command { request, command });
        loop {
            if effects.is_empty() {
                // Other nodes are waited for, and there are none.
                self.uptime_ms += CONTROL_CONFIRM_S * 1000;
                effects = self.core.step(
                    self.now,
                    Event::Tick {
                        uptime_ms: self.uptime_ms,
                    },
                );
            }
            match effects.remove(0) {
                Effect::Persist { rows, .. } => {
                    self.rows.extend(rows);
                    effects.extend(self.core.step(self.now, Event::Persisted));
                }
                Effect::Publish(snapshot) => self.snapshot = snapshot,
                Effect::Answer { result, .. } => {
                    self.drain(effects);
                    return result;
                }
                Effect::Send { .. } | Effect::Report(_) => {}
            }
        }
    }

    /// Runs the effects that remain after the caller was answered.
    fn drain(&mut self, mut effects: Vec<Effect>) {
        while !effects.is_empty() {
            match effects.remove(0) {
                Effect::Persist { rows, .. } => {
                    self.rows.extend(rows);
                    effects.extend(self.core.step(self.now, Event::Persisted));
                }
                Effect::Publish(snapshot) => self.snapshot = snapshot,
                Effect::Answer { .. } | Effect::Send { .. } | Effect::Report(_) => {}
            }
        }
    }

    /// Runs a command and compares the refusal's text.
    pub(super) fn refuses(&mut self, command: Command, expect: &str) {
        assert_eq!(
            self.run(command).map_err(|e| e.to_string()),
            Err(expect.to_owned())
        );
    }
}
