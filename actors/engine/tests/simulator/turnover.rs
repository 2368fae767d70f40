//! A node that joins the cluster, or is removed from it. It is always the last machine.
//!
//! ```text
//! Expected ─(it is switched on)─▶ Member ─(its clients go)─▶ Leaving ─(its shards have moved)─▶ Gone
//! ```

use crate::machine::Machine;
use crate::node::id_of;
use crate::operator;
use crate::plan::{Plan, Turnover};
use crate::run::{Promise, Run};
use crate::world::{REPAIR_MS_MAX, World};
use std::ops::Range;
use std::rc::Rc;
use troupe_engine::Engine;
use troupe_transport::Transport;

/// How long an operator waits before repeating a layout change that was refused.
const RETRY_MS: u64 = 5000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    /// It has never run, and no node knows of it.
    Expected,
    /// It has clients, and each layout change gives it a role.
    Member,
    /// It runs without clients, and each layout change removes it.
    Leaving,
    Gone,
}

impl Standing {
    /// That of the last machine when the cluster is founded.
    pub(crate) fn at_first(plan: &Plan) -> Standing {
        match plan.turnover {
            Some(Turnover::Joins) => Standing::Expected,
            Some(Turnover::Leaves) | None => Standing::Member,
        }
    }

    /// Whether the machine runs, apart from faults.
    pub(crate) fn is_in_service(self) -> bool {
        matches!(self, Standing::Member | Standing::Leaving)
    }
}

impl Run {
    pub(crate) fn standing(&self, machine: usize) -> Standing {
        if machine == self.plan.nodes - 1 {
            self.last_machine.get()
        } else {
            Standing::Member
        }
    }

    /// The machines that are to have a role.
    pub(crate) fn members(&self) -> Range<usize> {
        let lacks_last = self.last_machine.get() != Standing::Member;
        0..self.plan.nodes - usize::from(lacks_last)
    }

    /// Whether the cluster was founded without this machine.
    pub(crate) fn is_joining_node(&self, machine: usize) -> bool {
        self.plan.turnover == Some(Turnover::Joins) && machine == self.plan.nodes - 1
    }
}

impl World {
    pub(crate) fn members(&self) -> &[Machine] {
        &self.machines[self.run.members()]
    }

    /// Makes the following layout changes add or remove the last machine, if that is planned.
    pub(crate) fn begin_turnover(&mut self) {
        let run = &self.run;
        let last = &mut self.machines[run.plan.nodes - 1];
        match (run.plan.turnover, run.last_machine.get()) {
            (Some(Turnover::Joins), Standing::Expected) => {
                run.note("the last machine joins");
                run.last_machine.set(Standing::Member);
                last.start();
            }
            (Some(Turnover::Leaves), Standing::Member) => {
                run.note("the last machine leaves");
                run.last_machine.set(Standing::Leaving);
                last.enter(async |node| node.dismiss_clients());
            }
            _ => {}
        }
    }

    /// Changes the layout until it has added or removed the last machine, because faults may have
    /// prevented that. A machine that was removed is then switched off for good.
    pub(crate) fn finish_turnover(&mut self) -> Option<()> {
        let run = Rc::clone(&self.run);
        let Some(turnover) = run.plan.turnover else {
            return Some(());
        };
        self.begin_turnover();

        let last = run.plan.nodes - 1;
        let version_if_applied = |engine: &Engine| {
            let layout = engine.replicas.layout();
            let has_role = layout.version().roles.contains_key(&id_of(last));
            (has_role == (turnover == Turnover::Joins)).then_some(layout.version().number)
        };
        let deadline_ms = run.now_ms() + REPAIR_MS_MAX;
        while self.machines[0]
            .with_engine(version_if_applied)
            .flatten()
            .is_none()
        {
            if run.now_ms() >= deadline_ms {
                run.fail(Promise::CallsAreServed, "the layout cannot be changed");
            }
            self.machines[0].with_engine(|engine| {
                actix_rt::spawn(operator::change_layout(
                    Rc::clone(&run),
                    engine.control.clone(),
                ))
            });
            self.pass(RETRY_MS)?;
        }
        if turnover == Turnover::Joins {
            return Some(());
        }

        self.wait(REPAIR_MS_MAX, Promise::CallsAreServed, |world| {
            let newest = world.machines[0].with_engine(version_if_applied).flatten();
            newest.map_or(Some("node 0 has exited".to_owned()), |it| {
                world.moving_to(it)
            })
        })?;
        self.stop(last..last + 1)?;
        run.last_machine.set(Standing::Gone);
        run.stores.borrow_mut().remove(&last);
        self.pass(RETRY_MS)
    }

    /// Names a member that has no link with another one.
    pub(crate) fn missing_link(&self) -> Option<String> {
        let is_linked = |machine: &Machine| {
            let links =
                machine.enter(async |node| node.tcp.links().values().filter(|it| it.is_up).count());
            links == Some(self.members().len() - 1)
        };
        let number = self.members().iter().position(|it| !is_linked(it))?;
        Some(format!("node {number} lacks a link"))
    }
}
