//! Operators at all nodes, who create and delete access keys at the same time.

use super::{Client, Served};
use crate::disk::DiskStore;
use crate::durable;
use crate::operator::create_key;
use crate::replica::{READABLE, inspect};
use crate::run::{Promise, Run};
use std::collections::BTreeMap;
use std::sync::Arc;
use troupe_base::limits::CUT_OFF_AFTER_MS;
use troupe_control::layout::{Layout, LayoutVersion};
use troupe_control::{Command, KeyId};
use troupe_store::Snapshot;

/// How long a command waits for a node that is far slower than the majority, according to
/// `actors/control/design/control-plane.md`.
const STRAGGLER_WAIT_MS: u64 = 1000;

#[derive(Default)]
pub(crate) struct ControlOracle {
    versions: BTreeMap<u64, Arc<LayoutVersion>>,
    keys: Vec<KeyChange>,
}

/// The last change of a key.
struct KeyChange {
    id: KeyId,
    exists: bool,
    acknowledged_ms: u64,
    /// Whether the cluster had converged before the change began.
    was_converged: bool,
    /// Whether the command took so long that it may have stopped waiting for a slow node.
    may_have_left_straggler: bool,
}

impl ControlOracle {
    /// The lowest replication factor of all layout versions so far.
    pub(crate) fn fewest_copies(&self, run: &Run) -> usize {
        let factors = self
            .versions
            .values()
            .map(|it| it.parameters.replication_factor);
        factors.map(usize::from).fold(run.plan.copies(), usize::min)
    }

    pub(crate) fn check_layout(&mut self, run: &Run, layout: &Layout) {
        // Version 0 is what a node has by itself.
        for version in layout.live_versions().filter(|it| it.number > 0) {
            let known = self.versions.insert(version.number, Arc::clone(version));
            if known.is_some_and(|known| known != *version) {
                run.fail(
                    Promise::ControlIsAgreed,
                    format_args!("there are two layouts {}", version.number),
                );
            }
        }
    }
}

/// Creates a key, and perhaps deletes it again.
pub(super) async fn change_key(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let was_converged = run.is_converged();

    let bytes = [(); 12].map(|()| run.draw(256) as u8);
    let id = KeyId::from_random(bytes);
    let mut began_ms = run.now_ms();
    engine.control.change(create_key(id)).await?;
    durable::require(run, id, |store| mentions(store, &bytes));

    let exists = run.draw(2) == 0;
    if !exists {
        run.pause(2000).await;
        began_ms = run.now_ms();
        engine.control.change(Command::DeleteKey { id }).await?;
    }

    run.note(format_args!("{id:?} exists: {exists}"));
    run.oracles.control.borrow_mut().keys.push(KeyChange {
        id,
        exists,
        acknowledged_ms: run.now_ms(),
        was_converged,
        may_have_left_straggler: run.now_ms() >= began_ms + STRAGGLER_WAIT_MS,
    });
    Ok(())
}

/// Checks the access keys that the client's node knows. A serving node must know every change that
/// is a minute old. In a converged cluster it must know every acknowledged change, unless its disk
/// is far slower than those of the other nodes and the command has waited a second for it.
pub(super) fn check_keys(client: &Client) {
    let Client { run, engine, .. } = client;
    let snapshot = engine.control.snapshot();
    let is_straggler = run.plan.speeds.has_far_slower_disk(client.machine);
    for change in &run.oracles.control.borrow().keys {
        let is_old = change.acknowledged_ms + CUT_OFF_AFTER_MS < run.now_ms();
        let may_lag = is_straggler && change.may_have_left_straggler;
        let must_be_known = is_old || (change.was_converged && !may_lag);
        if must_be_known && snapshot.key_by_id(change.id).is_some() != change.exists {
            run.fail(
                Promise::ControlIsAgreed,
                format_args!("the change of {:?} is unknown", change.id),
            );
        }
    }
}

/// Whether a row of the control plane has these bytes: a key's own row, or an accepted decree.
fn mentions(store: &DiskStore, bytes: &[u8]) -> bool {
    let rows = inspect(store).control().expect(READABLE);
    let mut parts = rows.iter().flat_map(|(key, value)| [key, value]);
    parts.any(|part| part.windows(bytes.len()).any(|it| it == bytes))
}
