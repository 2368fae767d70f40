//! A few replicas of one item with their shard clocks, each paired with the oracle's view of it.

use super::history::{Events, Knowledge};
use crate::{Context, Dot, Item, Value};
use proptest::prelude::*;
use troupe_base::ids::WriterId;

pub(super) const REPLICA_COUNT: usize = 3;

/// The token that a client sends with a write.
#[derive(Clone, Debug)]
pub(super) enum Token {
    /// None.
    Absent,
    /// The token of a read at the same replica just now.
    Fresh,
    /// A token that any replica issued earlier.
    Old(prop::sample::Index),
    /// A token for the dot of one earlier write, which the replica may not have received.
    Only(prop::sample::Index),
}

/// One step of a history.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// A client writes at a replica whose clock has advanced.
    Write {
        replica: usize,
        token: Token,
        time_passed: u64,
        is_delete: bool,
    },
    /// A client reads, and keeps the token.
    Read { replica: usize },
    /// A replica sends its state.
    Send { replica: usize },
    /// A sent state arrives, possibly late, reordered or repeated.
    Arrive {
        message: prop::sample::Index,
        at: usize,
    },
    /// Two replicas merge each other's state and then raise their clocks.
    Round { a: usize, b: usize },
    /// A replica collects an item that has only tombstones covered by its clock.
    Drop { replica: usize },
    /// A replica keeps a copy of its disk.
    Image { replica: usize },
    /// A replica restores its copy and continues with a fresh writer id.
    Restore { replica: usize },
}

pub(super) fn steps() -> impl Strategy<Value = Vec<Step>> {
    let replica = 0..REPLICA_COUNT;
    let token = prop_oneof![
        2 => Just(Token::Absent),
        3 => Just(Token::Fresh),
        3 => any::<prop::sample::Index>().prop_map(Token::Old),
        3 => any::<prop::sample::Index>().prop_map(Token::Only),
    ];
    let step = prop_oneof![
        6 => (replica.clone(), token, 0..3u64, any::<bool>()).prop_map(
            |(replica, token, time_passed, is_delete)| Step::Write { replica, token, time_passed, is_delete }
        ),
        3 => replica.clone().prop_map(|replica| Step::Read { replica }),
        4 => replica.clone().prop_map(|replica| Step::Send { replica }),
        5 => (any::<prop::sample::Index>(), replica.clone())
            .prop_map(|(message, at)| Step::Arrive { message, at }),
        3 => (replica.clone(), replica.clone()).prop_map(|(a, b)| Step::Round { a, b }),
        2 => replica.clone().prop_map(|replica| Step::Drop { replica }),
        1 => replica.clone().prop_map(|replica| Step::Image { replica }),
        1 => replica.prop_map(|replica| Step::Restore { replica }),
    ];
    prop::collection::vec(step, 0..60)
}

/// A replica's stored state and the oracle's view of it.
#[derive(Clone, Default)]
struct Disk {
    /// Stripped by the clock.
    row: Item<'static>,
    /// Includes the replica's own writer id, because every write commits at once here.
    clock: Context,
    knowledge: Knowledge,
}

pub(super) struct Replica {
    disk: Disk,
    writer: WriterId,
    image: Disk,
}

impl Replica {
    /// The state as it is sent to another replica.
    pub(super) fn filled(&self) -> Item<'static> {
        let mut item = self.disk.row.clone();
        item.fill(&self.disk.clock);
        item
    }

    /// The state as it is stored.
    pub(super) fn row(&self) -> &Item<'static> {
        &self.disk.row
    }

    pub(super) fn clock(&self) -> &Context {
        &self.disk.clock
    }

    pub(super) fn knowledge(&self) -> &Knowledge {
        &self.disk.knowledge
    }

    fn take_in(&mut self, (item, knowledge): &(Item<'static>, Knowledge)) {
        let mut merged = self.filled();
        merged.merge(item);
        merged.strip(&self.disk.clock);
        self.disk.row = merged;
        self.disk.knowledge.learn(knowledge);
    }
}

#[derive(Default)]
pub(super) struct World {
    pub(super) replicas: Vec<Replica>,
    /// Every issued token, with its read's knowledge and the events that it covers.
    pub(super) tokens: Vec<(Context, Knowledge, Events)>,
    messages: Vec<(Item<'static>, Knowledge)>,
    written: Vec<Dot>,
    time: u64,
    writers_drawn: u64,
}

impl World {
    pub(super) fn after(steps: &[Step]) -> World {
        let mut world = World::default();
        for _ in 0..REPLICA_COUNT {
            let writer = world.draw_writer();
            world.replicas.push(Replica {
                disk: Disk::default(),
                writer,
                image: Disk::default(),
            });
        }
        for step in steps {
            world.take(step);
        }
        world
    }

    /// Every event that some replica knows.
    pub(super) fn all(&self) -> Events {
        self.replicas
            .iter()
            .flat_map(|replica| &replica.disk.knowledge.known)
            .copied()
            .collect()
    }

    fn draw_writer(&mut self) -> WriterId {
        self.writers_drawn += 1;
        // Scrambled, so that writer ids do not sort in order of creation.
        WriterId(self.writers_drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Write {
                replica,
                token,
                time_passed,
                is_delete,
            } => {
                self.time += 1 + time_passed;
                self.write(*replica, token, *is_delete);
            }
            Step::Read { replica } => {
                let token = self.fresh_token(*replica);
                self.tokens.push(token);
            }
            Step::Send { replica } => {
                let message = self.message_of(*replica);
                self.messages.push(message);
            }
            Step::Arrive { message, at } if !self.messages.is_empty() => {
                self.replicas[*at].take_in(message.get(&self.messages));
            }
            Step::Arrive { .. } => {}
            Step::Round { a, b } => {
                let of_a = self.message_of(*a);
                let of_b = self.message_of(*b);
                let own = |replica: &Replica| {
                    (replica.writer, replica.disk.clock.time_of(replica.writer))
                };
                let own_a = own(&self.replicas[*a]);
                let own_b = own(&self.replicas[*b]);
                for (at, state, (writer, committed)) in [(*a, of_b, own_b), (*b, of_a, own_a)] {
                    self.replicas[at].take_in(&state);
                    self.replicas[at].disk.clock.raise(writer, committed);
                }
            }
            Step::Drop { replica } => {
                let disk = &mut self.replicas[*replica].disk;
                if disk.row.is_tombstone() && disk.row.is_known_to(&disk.clock) {
                    disk.row = Item::empty();
                    disk.knowledge.drop_all();
                }
            }
            Step::Image { replica } => {
                let replica = &mut self.replicas[*replica];
                replica.image = replica.disk.clone();
            }
            Step::Restore { replica } => {
                let writer = self.draw_writer();
                let replica = &mut self.replicas[*replica];
                replica.disk = replica.image.clone();
                replica.writer = writer;
            }
        }
    }

    fn write(&mut self, replica: usize, token: &Token, is_delete: bool) {
        let (context, covered) = match token {
            Token::Absent => (Context::empty(), Events::new()),
            Token::Fresh => {
                let (context, _, covered) = self.fresh_token(replica);
                (context, covered)
            }
            Token::Old(_) if self.tokens.is_empty() => (Context::empty(), Events::new()),
            Token::Old(which) => {
                let (context, _, covered) = which.get(&self.tokens);
                (context.clone(), covered.clone())
            }
            Token::Only(_) if self.written.is_empty() => (Context::empty(), Events::new()),
            Token::Only(which) => {
                let dot = *which.get(&self.written);
                (Context::only(dot), [dot].into())
            }
        };
        let Replica { disk, writer, .. } = &mut self.replicas[replica];
        let dot = Dot {
            writer: *writer,
            time: self.time,
        };
        let value = if is_delete {
            Value::Tombstone
        } else {
            Value::Bytes(vec![self.time as u8].into())
        };
        disk.row.write(dot, &context, value);
        disk.clock.raise(dot.writer, dot.time);
        disk.row.strip(&disk.clock);
        disk.knowledge.write(dot, &covered);
        self.written.push(dot);
    }

    fn message_of(&self, replica: usize) -> (Item<'static>, Knowledge) {
        let replica = &self.replicas[replica];
        (replica.filled(), replica.disk.knowledge.clone())
    }

    fn fresh_token(&self, replica: usize) -> (Context, Knowledge, Events) {
        let Disk { row, knowledge, .. } = &self.replicas[replica].disk;
        (
            row.token_context(),
            knowledge.clone(),
            knowledge.covered_by_token(),
        )
    }
}
