//! Tests of one control-plane core against scripted peers. The core is node 3, and its disk is fast
//! unless a test stalls it.

mod contention;
mod cut_off;
mod decrees;
mod joining;
mod roles;

use super::cluster::OLD;
use super::*;
use crate::decree::{Ballot, Decree, DecreeMessage};
use crate::layout::{Incarnation, LayoutVersion, Tracker};
use crate::rows::{DecreePosition, position_row, read_position};
use std::collections::BTreeSet;
use std::sync::Arc;
use troupe_base::ids::ClusterId;

const ME: u8 = 3;
const CONFIRM_MS: u64 = CONTROL_CONFIRM_S * 1000;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn role() -> StagedRole {
    StagedRole::Assign(NodeRole {
        zone: "here".to_owned(),
        capacity_bytes: Some(1_000_000),
        tags: Vec::new(),
    })
}

fn latest<T: Ord + Clone>(time_ms: u64, value: T) -> Latest<T> {
    Latest::new(
        Timestamp {
            time_ms,
            node: node(1),
        },
        value,
    )
}

/// The layout versions 1, 2, … of these nodes. Those of the first one vote.
fn with_versions(versions: &[&[u8]]) -> ControlState {
    let mut state = ControlState {
        voter_version: 1,
        ..ControlState::default()
    };
    let mut before = Arc::new(LayoutVersion::empty());
    for nodes in versions {
        let removed = before.roles.keys().map(|node| (*node, StagedRole::Remove));
        let staged: std::collections::BTreeMap<_, _> = removed
            .chain(nodes.iter().map(|at| (node(*at), role())))
            .collect();
        before = Arc::new(
            before
                .next(&staged, LayoutParameters::replicated(1))
                .unwrap(),
        );
        state.layouts.insert(before.number, Arc::clone(&before));
    }
    state
}

/// A change that no other row depends on.
fn named(name: &str) -> ControlState {
    ControlState {
        global_aliases: [(alias(name), latest(1, None))].into(),
        ..ControlState::default()
    }
}

fn staged(number: u8) -> ControlState {
    ControlState {
        staged_roles: [(node(number), latest(1, role()))].into(),
        ..ControlState::default()
    }
}

fn gossip(state: &ControlState) -> ControlMessage {
    ControlMessage::Rows {
        is_broadcast: true,
        rows: state.to_rows(),
        whole: None,
    }
}

fn decree(number: u64, state: &ControlState) -> Decree {
    let founders = if number == 1 {
        state.voters()
    } else {
        BTreeSet::new()
    };
    Decree {
        number,
        founders,
        rows: state.to_rows(),
    }
}

fn decided(number: u64, state: &ControlState) -> ControlMessage {
    ControlMessage::Decided {
        change: Some(7),
        decree: decree(number, state),
    }
}

const BALLOT: Ballot = Ballot {
    round: 1 << 62,
    node: NodeId([1; 32]),
};

fn prepare(number: u64) -> ControlMessage {
    ControlMessage::Decree(DecreeMessage::Prepare {
        number,
        ballot: BALLOT,
    })
}

fn accept(number: u64, state: &ControlState) -> ControlMessage {
    ControlMessage::Decree(DecreeMessage::Accept {
        ballot: BALLOT,
        decree: Box::new(decree(number, state)),
    })
}

/// The name of a message's variant.
fn kind(message: &ControlMessage) -> String {
    let text = if let ControlMessage::Decree(inner) = message {
        format!("{inner:?}")
    } else {
        format!("{message:?}")
    };
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

struct Voter {
    core: ControlCore,
    disk: StoredRows,
    is_disk_held: bool,
    writing: Option<Vec<Row>>,
    uptime_ms: u64,
    status: Option<ControlStatus>,
    /// The effects of the last input.
    effects: Vec<Effect>,
}

impl Voter {
    /// A node that has these rows and decrees, and links to the nodes 1 and 2.
    fn load(state: &ControlState, decided: u64) -> Voter {
        let mut rows = state.to_rows();
        rows.push(position_row(DecreePosition {
            cluster: state.cluster_id(),
            decided,
        }));
        let core = ControlCore::load(node(ME), LayoutParameters::replicated(1), &rows).unwrap();
        let core = core.of_build(OLD.next()).signing_with(&[ME; 32]);
        let disk = rows.into_iter().collect();
        let effects = Vec::new();
        let mut voter = Voter {
            core,
            disk,
            is_disk_held: false,
            writing: None,
            uptime_ms: 0,
            status: None,
            effects,
        };
        voter.step(Event::Start {
            token_key: [9; 32],
            incarnation: Incarnation(1),
            has_peers: true,
        });
        [1, 2].into_iter().for_each(|peer| {
            _ = voter.step(Event::Link {
                peer: node(peer),
                is_up: true,
            });
        });
        voter
    }

    /// The same after it has agreed with node 1.
    fn of(state: &ControlState) -> Voter {
        let mut voter = Voter::load(state, u64::from(!state.layouts.is_empty()));
        voter.agree(1);
        voter
    }

    fn new() -> Voter {
        Voter::of(&with_versions(&[&[1, 2, 3]]))
    }

    fn step(&mut self, event: Event) -> &mut Voter {
        self.effects.clear();
        let mut next = Some(event);
        while let Some(event) = next {
            for effect in self.core.step(NOW, event) {
                match &effect {
                    Effect::Persist { rows, .. } => {
                        assert_eq!(self.writing.replace(rows.clone()), None);
                    }
                    Effect::Report(status) => self.status = Some(status.clone()),
                    Effect::Publish(_) | Effect::Answer { .. } | Effect::Send { .. } => {}
                }
                self.effects.push(effect);
            }
            next = self.complete_write();
        }
        self
    }

    fn complete_write(&mut self) -> Option<Event> {
        self.disk
            .extend(self.writing.take_if(|_| !self.is_disk_held)?);
        Some(Event::Persisted)
    }

    /// Keeps the disk busy with a change.
    fn hold_disk(&mut self) -> &mut Voter {
        self.is_disk_held = true;
        self.receive(1, gossip(&staged(99)))
    }

    fn release_disk(&mut self) -> &mut Voter {
        self.is_disk_held = false;
        let persisted = self.complete_write().unwrap();
        self.step(persisted)
    }

    fn tick(&mut self, passed_ms: u64) -> &mut Voter {
        self.uptime_ms += passed_ms;
        self.step(Event::Tick {
            uptime_ms: self.uptime_ms,
        })
    }

    fn command(&mut self, command: Command) -> &mut Voter {
        self.step(Event::Command {
            request: RequestId(0),
            command,
        })
    }

    fn envelope(&self, message: ControlMessage) -> Envelope {
        Envelope {
            cluster: self.position().cluster,
            decided: 0,
            decreed: 0,
            wall_ms: NOW.0,
            message,
        }
    }

    fn receive(&mut self, from: u8, message: ControlMessage) -> &mut Voter {
        self.receive_in(self.position().cluster, from, message)
    }

    fn receive_in(
        &mut self,
        cluster: Option<ClusterId>,
        from: u8,
        message: ControlMessage,
    ) -> &mut Voter {
        self.step(Event::Received {
            from: node(from),
            envelope: Envelope {
                cluster,
                ..self.envelope(message)
            },
        })
    }

    fn agree(&mut self, peer: u8) -> &mut Voter {
        self.receive(
            peer,
            ControlMessage::Same {
                asked_ms: self.uptime_ms,
                is_intact: true,
            },
        )
    }

    /// Node 2 has the same decreed rows, and this many decrees.
    fn peer_has_decided(&mut self, decided: u64) -> &mut Voter {
        let decreed = self
            .step(Event::Link {
                peer: node(2),
                is_up: true,
            })
            .sent_envelope("Summary")
            .decreed;
        let envelope = Envelope {
            decided,
            decreed,
            ..self.envelope(ControlMessage::Held { change: 99 })
        };
        self.step(Event::Received {
            from: node(2),
            envelope,
        })
    }

    fn sent(&self, name: &str) -> impl Iterator<Item = (u8, &Envelope)> {
        self.effects.iter().filter_map(move |effect| match effect {
            Effect::Send { to, envelope } if kind(&envelope.message) == name => {
                Some((to.0[0], envelope))
            }
            _ => None,
        })
    }

    /// The nodes that were sent a message of this kind.
    fn told(&self, name: &str) -> Vec<u8> {
        self.sent(name).map(|(to, _)| to).collect()
    }

    fn sent_envelope(&self, name: &str) -> Envelope {
        self.sent(name)
            .next()
            .unwrap_or_else(|| panic!("no {name}: {:?}", self.effects))
            .1
            .clone()
    }

    fn request(&self, name: &str) -> DecreeMessage {
        let ControlMessage::Decree(request) = self.sent_envelope(name).message else {
            panic!()
        };
        request
    }

    /// These peers grant the request that was just sent, as acceptors without a past do.
    fn granted_by(&mut self, peers: &[u8], name: &str) -> &mut Voter {
        let reply = crate::decree::Acceptor::default()
            .answer(self.request(name))
            .unwrap();
        peers
            .iter()
            .for_each(|peer| _ = self.receive(*peer, ControlMessage::Decree(reply.clone())));
        self
    }

    /// Has the command chosen. Returns the confirmation that the node then waits for.
    fn choose(&mut self, command: Command) -> ControlMessage {
        self.command(command)
            .granted_by(&[1], "Prepare")
            .granted_by(&[1], "Accept");
        let ControlMessage::Decided {
            change: Some(change),
            ..
        } = self.sent_envelope("Decided").message
        else {
            panic!()
        };
        ControlMessage::Held { change }
    }

    fn answers(&self) -> Vec<Result<(), ControlError>> {
        let result = |effect: &Effect| {
            if let Effect::Answer { result, .. } = effect {
                Some(result.clone())
            } else {
                None
            }
        };
        self.effects.iter().filter_map(result).collect()
    }

    fn writes(&self) -> usize {
        self.effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Persist { .. }))
            .count()
    }

    fn position(&self) -> DecreePosition {
        read_position(&listed(&self.disk)).unwrap()
    }

    fn state(&self) -> ControlState {
        ControlState::from_rows(&listed(&self.disk)).unwrap()
    }

    fn holds(&self, state: &ControlState) -> bool {
        state
            .to_rows()
            .iter()
            .all(|(key, value)| self.disk.get(key) == Some(value))
    }

    fn readiness(&self) -> Readiness {
        self.status.as_ref().unwrap().readiness
    }
}

/// Lets all versions before the newest retire.
fn retired(mut state: ControlState) -> ControlState {
    let newest = state.current_layout().number;
    for node in state.layout().nodes() {
        let tracker = Tracker {
            acked: newest,
            released: newest,
            retired: newest,
            drained: newest,
            ..Tracker::default()
        };
        state.incarnations.insert(node, latest(1, Incarnation(1)));
        state.trackers.insert((node, Incarnation(1)), tracker);
    }
    state
}
