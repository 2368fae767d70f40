//! Operators. They change the layout, sometimes two at once, and create and revoke access keys,
//! each through a random node.

use super::invariants::agreed::{self, Promise};
use super::world::Cluster;
use crate::invariants::{Violation, control};
use crate::random::Random;
use crate::shape::Part;
use std::collections::BTreeMap;
use troupe_base::ids::{BucketId, NodeId};
use troupe_control::layout::{NodeRole, ParameterChanges, StagedRole};
use troupe_control::{Command, ControlError, Event, KeyId, Permissions, RequestId, SecretKey};

/// How many layout versions may be live before operators wait.
const LIVE_MAX: u64 = 4;

/// How many microseconds anti-entropy runs if shards are to be handed over soon.
const HAND_OVER_US: u64 = 500_000;

/// How often operators change the layout in one run.
const CHANGES_MAX: u32 = 8;

/// The operators' open commands, and the promises that they received.
#[derive(Default)]
pub(crate) struct Operators {
    asked: BTreeMap<u64, (usize, Command, Option<Promise>)>,
    asked_ever: u64,
    keys: u8,
    layout_changes: u32,
    pub(super) promises: Vec<Promise>,
    /// Keys that an operator has tried to revoke.
    revoked: Vec<KeyId>,
    /// Whether a command was sent since all control planes were last seen to be equal.
    pub(super) is_spreading: bool,
}

impl Cluster {
    pub(super) fn command(
        &mut self,
        node: usize,
        command: Command,
        promise: Option<Promise>,
    ) -> Result<(), Violation> {
        self.operators.asked_ever += 1;
        self.operators.is_spreading = true;
        let request = self.operators.asked_ever;
        self.trace
            .explain(|| format!("node {node}, operator's request {request}: {command:?}"));
        self.operators
            .asked
            .insert(request, (node, command.clone(), promise));
        self.control_steps(
            node,
            Event::Command {
                request: RequestId(request),
                command,
            },
        )
    }

    /// The answer to an operator.
    pub(super) fn operator_receives(
        &mut self,
        node: usize,
        request: u64,
        result: &Result<(), ControlError>,
    ) -> Result<(), Violation> {
        self.note(
            "node {}: an operator's request {} is {?refused|granted}",
            &[node as u64, request, u64::from(result.is_ok())],
        );
        self.trace.explain(|| format!("{result:?}"));
        let (Some((_, command, promise)), Ok(())) = (self.operators.asked.remove(&request), result)
        else {
            return Ok(());
        };
        self.operators
            .promises
            .extend(promise.map(|promise| Promise {
                since_us: self.busy_us,
                ..promise
            }));
        if self.is_alone() {
            control::check_made(&command, &self.control_rows(node)?)
        } else {
            Ok(())
        }
    }

    /// Whether every node has a role and serves clients. Until then an operator keeps applying the
    /// first layout.
    pub(super) fn is_founded(&mut self) -> Result<bool, Violation> {
        let is_up = self.machines[0].process.is_some();
        if self.layout.newest == 0 && self.operators.asked.is_empty() && is_up {
            let roles =
                (0..self.machines.len()).map(|node| (self.node_id(node), self.storage_role()));
            let roles = roles.collect();
            self.stage_and_apply(0, roles, None, 1)?;
        }
        let all_serve = (0..self.machines.len()).all(|node| self.serves(node));
        Ok(self.layout.newest == 1 && self.is_settled() && all_serve)
    }

    pub(super) fn storage_role(&mut self) -> StagedRole {
        let capacity_bytes = Some(1_000_000 * self.random.between(1, 4));
        StagedRole::Assign(NodeRole {
            zone: "here".to_owned(),
            capacity_bytes,
            tags: Vec::new(),
        })
    }

    pub(super) fn stage_and_apply(
        &mut self,
        node: usize,
        roles: Vec<(NodeId, StagedRole)>,
        parameters: Option<ParameterChanges>,
        version: u64,
    ) -> Result<(), Violation> {
        self.command(node, Command::StageLayout { roles, parameters }, None)?;
        self.command(node, Command::ApplyLayout { version }, None)
    }

    /// Operators change and remove some roles, and apply the new layout.
    pub(super) fn layout_changes(&mut self) -> Result<(), Violation> {
        let is_recovering = self.machines.iter().any(|machine| machine.loss.is_some());
        let waits = is_recovering && !self.shape.has(Part::LayoutsDuringRecovery);
        if self.layout.newest - self.oldest_anywhere.min(self.layout.newest) + 1 >= LIVE_MAX
            || waits
        {
            return Ok(());
        }
        if self.operators.layout_changes >= CHANGES_MAX {
            return Ok(());
        }
        self.operators.layout_changes += 1;
        if self.random.percent(50) && self.shape.has(Part::Rounds) {
            self.entropy_works_for(self.stretched(HAND_OVER_US));
        }
        let first = self.random.below(self.machines.len());
        let operators = self.random.between(1, 2) as usize;
        if operators > 1 && self.random.percent(50) && self.shape.has(Part::Cuts) {
            // The two nodes cannot reach each other.
            let second = (first + 1) % self.machines.len();
            self.network.cut(first, second);
            self.network.cut(second, first);
            self.links_break();
        }
        for node in first..first + operators {
            let node = node % self.machines.len();
            if !self.is_running(node) {
                continue;
            }
            let storage_min = self.copies.max();
            let mut roles = Vec::new();
            for other in 0..self.machines.len() {
                let role = match self.random.below(10) {
                    0..2 if other >= storage_min => StagedRole::Remove,
                    2 if other >= storage_min => StagedRole::Assign(NodeRole {
                        zone: "here".to_owned(),
                        capacity_bytes: None,
                        tags: Vec::new(),
                    }),
                    3..7 => self.storage_role(),
                    _ => continue,
                };
                roles.push((self.node_id(other), role));
            }
            roles.retain(|(other, role)| {
                let has_role = self.layout_of(node).version().roles.contains_key(other);
                *role != StagedRole::Remove || has_role
            });
            let version = self.layout_of(node).version().number + 1;
            self.note(
                "an operator changes the layout at node {} to version {}",
                &[node as u64, version],
            );
            let parameters = self.copies.change();
            self.stage_and_apply(node, roles, parameters, version)?;
        }
        Ok(())
    }

    /// An operator creates or revokes an access key. At a single node, operators also change
    /// buckets and permissions.
    pub(super) fn keys_change(&mut self) -> Result<(), Violation> {
        let node = self.random.below(self.machines.len());
        if !self.is_running(node) || !self.shape.has(Part::Operators) {
            return Ok(());
        }
        if self.is_alone() {
            return (0..self.random.between(1, 4)).try_for_each(|_| {
                let command = any_command(&mut self.random);
                self.command(node, command, None)
            });
        }
        let made = self
            .operators
            .promises
            .iter()
            .filter(|promise| promise.is_there);
        let made: Vec<KeyId> = made
            .map(|promise| promise.key)
            .filter(|key| !self.operators.revoked.contains(key))
            .collect();
        if !made.is_empty() && self.random.percent(50) {
            let key = *self.random.pick(&made);
            self.operators.revoked.push(key);
            let promise = Promise {
                key,
                is_there: false,
                since_us: 0,
            };
            return self.command(node, Command::DeleteKey { id: key }, Some(promise));
        }
        let Some(number) = self.operators.keys.checked_add(1) else {
            return Ok(());
        };
        self.operators.keys = number;
        let key = KeyId::from_random([number; 12]);
        let command = create_key(key);
        self.command(
            node,
            command,
            Some(Promise {
                key,
                is_there: true,
                since_us: 0,
            }),
        )
    }

    /// Drops the open commands of a node that died.
    pub(super) fn lose_operators(&mut self, node: usize) {
        self.operators.asked.retain(|_, (asked, ..)| *asked != node);
    }

    /// Whether every node has all of the operators' changes. Until then a lost disk may hold the
    /// only copy of an acknowledged change, or of a vote for a layout version.
    pub(super) fn is_control_spread(&mut self) -> bool {
        if self.operators.is_spreading {
            let all_up = self
                .machines
                .iter()
                .all(|machine| machine.process.is_some());
            self.operators.is_spreading = !all_up
                || !self.operators.asked.is_empty()
                || !self.is_settled()
                || !agreed::is_same(self);
        }
        !self.operators.is_spreading
    }

    /// The promises that still hold. A key need not exist once an operator has tried to revoke it.
    pub(super) fn kept_promises(&self) -> impl Iterator<Item = &Promise> {
        let promises = self.operators.promises.iter();
        promises
            .filter(|promise| !promise.is_there || !self.operators.revoked.contains(&promise.key))
    }
}

/// Draws one of a few changes to a few buckets and keys. Most of them are valid.
fn any_command(random: &mut Random) -> Command {
    let key = KeyId::from_random([random.below(3) as u8; 12]);
    let id = BucketId([random.below(3) as u8; 32]);
    let permissions = Permissions {
        read: random.percent(70),
        write: random.percent(70),
        owner: false,
    };
    match random.below(10) {
        0..2 => Command::CreateBucket {
            id,
            global_alias: None,
            local_alias: None,
        },
        2 => Command::DeleteBucket { id, closed: None },
        3..5 => create_key(key),
        5 => Command::DeleteKey { id: key },
        6..8 => Command::Deny {
            key,
            id,
            permissions,
        },
        _ => Command::Allow {
            key,
            id,
            permissions,
        },
    }
}

fn create_key(id: KeyId) -> Command {
    Command::CreateKey {
        id,
        secret: SecretKey::from_random([id.fingerprint()[0]; 32]),
        name: "key".parse().expect("a short name"),
        expires_ms: None,
        may_create_buckets: false,
        limits: troupe_control::Limits::default(),
    }
}
