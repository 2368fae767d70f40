//! The simulated shell of a node's control plane. The production core stores its rows through the
//! node's lane.

use super::frame::Tell;
use super::invariants::{acknowledged, agreed};
use super::lane::Stored;
use super::machine::Inside;
use super::world::{Channel, Cluster};
use crate::invariants::{Violation, control};
use crate::keyspace::ItemIndex;
use std::collections::BTreeMap;
use std::sync::Arc;
use troupe_base::ids::NodeId;
use troupe_control::layout::{Incarnation, LayoutParameters, LayoutVersion};
use troupe_control::{
    ControlCore, ControlSnapshot, ControlStatus, Effect, Envelope, Event, PublishedLayouts,
    RequestId, Row,
};
use troupe_store::lane::{Batch, BatchId, Fence, Owner, PersistError};
use troupe_store::{Snapshot, Write};

/// The control plane of one process.
pub(crate) struct Control {
    core: ControlCore,
    snapshot: Option<Arc<ControlSnapshot>>,
    status: Option<ControlStatus>,
    layouts: PublishedLayouts,
    batches: u64,
    /// Its start time, on the clock that runs only while the cluster is busy.
    started_us: u64,
}

impl Control {
    pub(super) fn load(
        node: NodeId,
        configured: LayoutParameters,
        rows: &[Row],
        started_us: u64,
    ) -> Result<Control, Violation> {
        let core = ControlCore::load(node, configured, rows)
            .map_err(|error| control::unreadable(&error))?;
        let snapshot = None;
        let status = None;
        let layouts = PublishedLayouts::default();
        Ok(Control {
            core,
            snapshot,
            status,
            layouts,
            batches: 0,
            started_us,
        })
    }

    pub(super) fn snapshot(&self) -> Option<&Arc<ControlSnapshot>> {
        self.snapshot.as_ref()
    }
}

impl Cluster {
    /// Rows of a node's control plane that are on its disk.
    pub(super) fn control_rows(&self, node: usize) -> Result<Vec<Row>, Violation> {
        let rows = self.machines[node]
            .disk
            .store
            .snapshot()
            .and_then(|snapshot| snapshot.control());
        rows.map_err(|error| control::unreadable(&error))
    }

    pub(super) fn control_starts(&mut self, node: usize) -> Result<(), Violation> {
        let token_key = self.random.seed();
        let store = self.machines[node].disk.environment();
        let incarnation = Incarnation(store.id);
        self.control_steps(
            node,
            Event::Start {
                token_key,
                incarnation,
                has_peers: !self.is_alone(),
            },
        )
    }

    /// A node's uptime as its control plane counts it. It runs fast while the cluster is busy, and
    /// slowly while it is idle.
    pub(super) fn uptime_ms(&self, node: usize) -> u64 {
        let process = self.machines[node].process.as_ref();
        let started_us = process.map_or(self.busy_us, |process| process.control.started_us);
        (self.busy_us - started_us) * self.workload.haste() / 1_000
    }

    /// Whether a node serves clients: it runs, and has recently been in contact with a majority.
    pub(super) fn serves(&self, node: usize) -> bool {
        if !self.is_running(node) {
            return false;
        }
        let status = self.machines[node]
            .process
            .as_ref()
            .and_then(|process| process.control.status.as_ref());
        status.is_some_and(|status| status.readiness.serves(self.uptime_ms(node)))
    }

    /// Whether a node knows that it has no role: then it gets no keys and serves no clients.
    pub(super) fn lacks_role(&self, node: usize) -> bool {
        let snapshot = self.machines[node]
            .process
            .as_ref()
            .and_then(|process| process.control.snapshot());
        snapshot.is_some_and(|snapshot| snapshot.lacks_role(self.node_id(node)))
    }

    /// A node for a client to ask. The first one never loses its role.
    pub(super) fn any_with_role(&mut self) -> usize {
        let node = self.random.below(self.machines.len());
        if self.lacks_role(node) || self.newcomers.is_dead(node) {
            0
        } else {
            node
        }
    }

    /// Runs the actor's tick, except for its check of the links.
    pub(super) fn control_ticks(&mut self, node: usize) -> Result<(), Violation> {
        let synced = self.synced(node);
        if let Some(synced) = synced {
            self.control_steps(node, synced)?;
        }
        let uptime_ms = self.uptime_ms(node);
        self.control_steps(node, Event::Tick { uptime_ms })
    }

    /// Handles a message from another node's control plane.
    pub(super) fn control_receives(
        &mut self,
        node: usize,
        from: usize,
        body: &[u8],
    ) -> Result<(), Violation> {
        let envelope = Envelope::decode(body).ok_or_else(|| Violation {
            invariant: "what control planes send can be read",
            what: format!("{body:?}"),
        })?;
        self.control_steps(
            node,
            Event::Received {
                from: self.node_id(from),
                envelope,
            },
        )
    }

    pub(super) fn control_persisted(
        &mut self,
        node: usize,
        outcome: Result<(), PersistError>,
    ) -> Result<(), Violation> {
        if let Err(error) = &outcome {
            self.trace.explain(|| {
                format!("node {node}: the control plane's change is not stored: {error}")
            });
        }
        self.control_steps(
            node,
            outcome.map_or_else(Event::PersistFailed, |()| Event::Persisted),
        )
    }

    /// Feeds an event to the core and runs the effects.
    pub(super) fn control_steps(&mut self, node: usize, event: Event) -> Result<(), Violation> {
        let now = self.wall(node);
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        for effect in process.control.core.step(now, event) {
            match effect {
                Effect::Persist { rows, grows, .. } => self.persist_control(node, rows, grows),
                Effect::Publish(snapshot) => self.control_publishes(node, snapshot)?,
                Effect::Answer {
                    request: RequestId(request),
                    result,
                } => {
                    self.operator_receives(node, request, &result)?;
                }
                Effect::Send { to, envelope } => {
                    let to = self.node_of(to);
                    self.tell(node, to, Tell::Control(envelope.encode()));
                }
                Effect::Report(status) => {
                    if let Some(process) = &mut self.machines[node].process {
                        process.control.status = Some(status);
                    }
                }
            }
        }
        let held = self.machines[node]
            .process
            .as_mut()
            .and_then(|process| process.control.layouts.in_use_update());
        held.map_or(Ok(()), |held| {
            self.control_steps(node, Event::LayoutsInUse(held))
        })
    }

    fn control_publishes(
        &mut self,
        node: usize,
        snapshot: Arc<ControlSnapshot>,
    ) -> Result<(), Violation> {
        agreed::check_versions(&mut self.versions, &snapshot.layout_history)?;
        if self.is_alone() {
            control::check_published(&snapshot, &self.control_rows(node)?)?;
        }
        let returned = snapshot.layout.clone();
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let control = &mut process.control;
        control.snapshot = Some(snapshot);
        let of = |layouts: &PublishedLayouts| {
            layouts
                .newest()
                .map(|layout| (layout.newest, layout.reads_by))
        };
        let before = of(&control.layouts);
        if control.layouts.publish(&returned) {
            let now = of(&control.layouts).unwrap_or_default();
            self.record_layout(&returned);
            if before != Some(now) {
                self.note(
                    "node {} uses layout version {}, and reads by {}",
                    &[node as u64, now.0, now.1],
                );
            }
            drop(returned);
            if before.is_some_and(|(_, reads_by)| reads_by != now.1) {
                self.check_promises()?;
            }
            self.readers_may_have_moved(node);
        }
        Ok(())
    }

    /// Checks that the new read replicas hold every promised write.
    fn check_promises(&self) -> Result<(), Violation> {
        ItemIndex::all().try_for_each(|at| {
            let promised = self
                .promises
                .of(at)
                .without(&self.oracle.covered(at))
                .without(&self.oracle.buried);
            acknowledged::check_readers(self, at.shard(), promised.iter())
        })
    }

    fn persist_control(&mut self, node: usize, rows: Vec<Row>, grows: bool) {
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        process.control.batches += 1;
        let number = process.control.batches;
        let row = |(key, value)| Write::PutControl { key, value, grows };
        let writes: Vec<Write> = rows.into_iter().map(row).collect();
        let payload = Stored {
            shard: None,
            batch: BatchId(number),
            changes: Vec::new(),
        };
        let batch = Batch::new(Owner::Control, Fence::first(number), writes, payload);
        let delay_us = self.hop_us();
        self.inside_on(
            Channel::ControlToLane { node },
            node,
            delay_us,
            Inside::Persist(batch),
        );
    }
}

/// Every layout version that some node published, by its number.
pub(crate) type Versions = BTreeMap<u64, Arc<LayoutVersion>>;
