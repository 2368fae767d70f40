//! Partition audits that read a few rows in each step.

use super::{AuditStep, PartitionAudit};
use troupe_store::Epoch;
use troupe_test_kit::model::{Model, commit, partition};
use troupe_test_kit::store::{MemoryStore, memory_store};

fn step(store: &MemoryStore, audit: &mut PartitionAudit, bytes_max: usize) -> AuditStep {
    audit.step(&store.snapshot().unwrap(), bytes_max).unwrap()
}

#[test]
fn an_audit_in_small_steps_matches_the_stored_state() {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    let names = ["a", "b", "c", "d", "e"];
    commit(
        &store,
        &names.map(|name| model.put("p", name, Some(&[1; 100]))),
    );
    let mut audit = PartitionAudit::new(partition("p").hash);
    let mut steps = 1;
    while !step(&store, &mut audit, 1).is_done {
        steps += 1;
    }
    assert_eq!(steps, names.len() + 1);
    assert!(audit.is_consistent());
    let audit = audit.finish().unwrap();
    assert_eq!(audit.counted, audit.stored.state);
    assert!(audit.correction().is_none());
}

#[test]
fn a_write_between_two_steps_is_noticed() {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    commit(
        &store,
        &["a", "b"].map(|name| model.put("p", name, Some(b"1"))),
    );
    let mut audit = PartitionAudit::new(partition("p").hash);
    step(&store, &mut audit, 1);
    // The counters stay the same; only the digest changes.
    commit(&store, &[model.put("p", "a", Some(b"2"))]);
    while !step(&store, &mut audit, 1).is_done {}
    assert!(!audit.is_consistent());

    let mut gone = PartitionAudit::new(partition("nobody wrote to this").hash);
    assert!(step(&store, &mut gone, 1).is_done);
    assert_eq!(gone.finish(), None);
}
