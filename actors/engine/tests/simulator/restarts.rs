//! Scripted restarts of real nodes, for behaviour that few random seeds exercise.

use crate::clients::users::KEY;
use crate::machine::Machine;
use crate::options::Options;
use crate::plan::Plan;
use crate::run::{Promise, Run};
use crate::world::{BACKUP_AGE_MS, REPAIR_MS_MAX, World};
use crate::{operator, trace};
use std::rc::Rc;
use troupe_causality::{StoreChange, Timeline};
use troupe_control::layout::ShardSet;
use troupe_control::{Command, KeyId};
use troupe_engine::Engine;
use troupe_test_fakes::random::Random;

/// Founds a cluster without clients and faults, and plays `scenario` on it.
fn with_nodes(nodes: usize, scenario: impl FnOnce(&mut World) -> Option<()>) {
    trace::begin(false);
    let options = Options::parse(&format!("--scenario Rollbacks --nodes {nodes}"));
    let mut random = Random::new(options.seed);
    let run = Rc::new(Run::new(Plan::draw(&options, &mut random), random));

    let mut world = World::new(&run);
    let ended = world.found().and_then(|()| scenario(&mut world));
    assert!(ended.is_some(), "{}", trace::end().join("\n"));
}

#[test]
fn a_node_still_confirms_an_adopted_history_after_a_power_cut() {
    let change = StoreChange {
        timeline: Timeline::new(1),
        commit_number: 40,
    };
    with_nodes(1, |world| {
        world.call(0, async move |engine| {
            let history = engine.replicas.router().history();
            Ok(history.adopt(vec![vec![(change, ShardSet::ALL)]]).await?)
        })?;

        world.machines[0].cut_power();
        world.machines[0].start();
        world.wait(REPAIR_MS_MAX, Promise::CallsAreServed, World::alarm)?;

        let covered = world.machines[0]
            .with_engine(|engine| engine.replicas.router().history().shards_with(change));
        assert_eq!(covered, Some(ShardSet::ALL));
        Some(())
    });
}

#[test]
fn a_node_on_an_older_disk_and_one_that_was_away_do_not_revive_a_deleted_key() {
    const RESTORED: usize = 0;
    const INTACT: usize = 1;
    const AWAY: usize = 2;
    let admits_key = |engine: &Engine| {
        engine.control.serves() && engine.control.snapshot().key_by_id(KEY).is_some()
    };

    with_nodes(3, |world| {
        // Both peers learn that the node is ahead of its backup.
        let backup = world.machines[RESTORED].disk.copy();
        let other_key = operator::create_key(KeyId::from_random([99; 12]));
        world.call(RESTORED, async |engine| {
            Ok(engine.control.change(other_key).await?)
        })?;
        world.pass(BACKUP_AGE_MS)?;

        world.machines[AWAY].cut_power();
        let deletion = Command::DeleteKey { id: KEY };
        world.call(RESTORED, async |engine| {
            Ok(engine.control.change(deletion).await?)
        })?;

        // These two are a majority, and neither has the deletion.
        world.machines.iter_mut().for_each(Machine::cut_power);
        world.machines[RESTORED].disk = backup;
        world.machines[RESTORED].start();
        world.machines[AWAY].start();
        world.pass(15_000)?;
        for at in [RESTORED, AWAY] {
            assert_eq!(world.machines[at].with_engine(admits_key), Some(false));
        }

        world.machines[INTACT].start();
        world.pass(30_000)?;
        for machine in &world.machines {
            assert_eq!(machine.with_engine(|it| it.control.serves()), Some(true));
            assert_eq!(machine.with_engine(admits_key), Some(false));
        }
        Some(())
    });
}
