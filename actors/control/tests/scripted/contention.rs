//! Tests of the order in which proposers take turns, of command deadlines, and of gossip that
//! shares a flush with another disk operation.

use super::*;
use crate::limits::{TICKET_SILENCE_TICKS_MAX, TURN_STALL_TICKS_MAX};
use crate::rows::read_acceptor;
use troupe_base::limits::CONTROL_COMMAND_S_MAX;
use troupe_store::CommitError;
use troupe_store::committer::PersistError;

fn waits(ticket: u64) -> ControlMessage {
    ControlMessage::Turn {
        ticket,
        has_left: false,
    }
}

fn left(ticket: u64) -> ControlMessage {
    ControlMessage::Turn {
        ticket,
        has_left: true,
    }
}

/// The row that a voter broadcasts with each vote.
fn trace(voter: u8, time_ms: u64) -> ControlState {
    ControlState {
        incarnations: [(node(voter), latest(time_ms, Incarnation(1)))].into(),
        ..ControlState::default()
    }
}

impl Voter {
    /// A voter with a busy disk, which has room for a newer trace of node 1.
    fn busy() -> Voter {
        let mut voter = Voter::new();
        voter.receive(1, gossip(&trace(1, 1))).hold_disk();
        voter
    }

    /// A voter whose command waits behind a ticket of node 1.
    fn second_in_queue() -> Voter {
        let mut voter = Voter::new();
        voter.receive(1, waits(5));
        voter.command(create_key(KEY, "key"));
        assert_eq!(voter.announced(), waits(6));
        assert_eq!(voter.told("Prepare"), []);
        voter
    }

    fn announced(&self) -> ControlMessage {
        self.sent_envelope("Turn").message
    }

    /// Makes node 1 grant `prepare` and the following request, so that the command is chosen.
    fn finish_turn(&mut self, prepare: DecreeMessage) {
        let promise = crate::decree::Acceptor::default().answer(prepare).unwrap();
        self.receive(1, ControlMessage::Decree(promise))
            .granted_by(&[1], "Accept");
        assert_eq!(self.told("Decided"), [1, 2]);
    }

    /// Runs the write that the last step began and all waiting jobs, on a disk that refuses every
    /// write that needs space.
    fn run_on_full_disk(&mut self) {
        let grows = |effect: &Effect| matches!(effect, Effect::Persist { grows: true, .. });
        while let Some(rows) = self.writing.take() {
            if self.effects.iter().any(grows) {
                let full = PersistError::Full(CommitError::DiskFull);
                self.step(Event::PersistFailed(full));
            } else {
                self.disk.extend(rows);
                self.step(Event::Persisted);
            }
        }
    }
}

#[test]
fn a_proposer_waits_until_the_peer_ahead_leaves_disconnects_or_falls_silent() {
    let mut voter = Voter::second_in_queue();
    assert_eq!(voter.receive(1, left(5)).told("Prepare"), [1, 2]);
    // An earlier announcement that arrives late does not restore the ticket.
    voter.receive(1, waits(5));
    assert_eq!(voter.tick(1).told("Prepare"), [1, 2]);

    let mut voter = Voter::second_in_queue();
    voter.step(Event::Link {
        peer: node(1),
        is_up: false,
    });
    assert!(voter.tick(1).told("Prepare").contains(&2));

    let mut voter = Voter::second_in_queue();
    let first_request = (1..100).find(|_| !voter.tick(1).told("Prepare").is_empty());
    assert_eq!(first_request, Some(TICKET_SILENCE_TICKS_MAX + 1));
}

#[test]
fn a_command_keeps_its_ticket_when_it_loses_a_number() {
    let mut voter = Voter::second_in_queue();
    voter.receive(2, waits(7)).receive(1, waits(8));
    voter.receive(1, decided(2, &named("aaa")));
    assert_eq!(voter.told("Prepare"), [1, 2]);
}

#[test]
fn the_command_after_a_refused_command_draws_a_new_ticket() {
    let mut voter = Voter::new();
    let unknown_key = Command::DeleteKey { id: KEY };
    let request = voter.command(unknown_key).request("Prepare");
    voter.command(create_key(KEY, "key"));
    voter.receive(1, waits(2));

    let promise = crate::decree::Acceptor::default().answer(request).unwrap();
    voter.receive(1, ControlMessage::Decree(promise));
    assert_eq!(voter.announced(), waits(3));
}

#[test]
fn a_queued_command_goes_ahead_of_commands_that_arrived_later() {
    let mut voter = Voter::new();
    let request = voter.command(create_key(KEY, "key")).request("Prepare");
    voter.receive(1, waits(2));
    voter.command(Command::DeleteKey { id: KEY });
    voter.receive(2, waits(4));

    voter.finish_turn(request);
    assert_eq!(voter.announced(), waits(3));
    assert_eq!(voter.told("Prepare"), []);
    assert_eq!(voter.receive(1, waits(5)).told("Prepare"), [1, 2]);
}

#[test]
fn a_queued_command_stays_behind_commands_that_arrived_earlier() {
    let mut voter = Voter::new();
    let request = voter.command(create_key(KEY, "key")).request("Prepare");
    voter.receive(1, waits(2)).receive(2, waits(3));
    voter.command(Command::DeleteKey { id: KEY });

    voter.finish_turn(request);
    assert_eq!(voter.announced(), waits(4));
}

#[test]
fn a_node_does_not_take_two_turns_in_a_row_while_a_peer_waits() {
    let mut voter = Voter::new();
    let request = voter.command(create_key(KEY, "key")).request("Prepare");
    voter.command(Command::DeleteKey { id: KEY });
    voter.receive(1, waits(100)).receive(2, waits(102));

    voter.finish_turn(request);
    assert_eq!(voter.announced(), waits(101));
    assert_eq!(voter.told("Prepare"), []);
}

#[test]
fn a_proposer_with_a_stalled_disk_leaves_the_queue() {
    let mut voter = Voter::busy();
    voter
        .command(create_key(KEY, "key"))
        .granted_by(&[1, 2], "Prepare")
        .granted_by(&[1, 2], "Accept");
    for _ in 0..TURN_STALL_TICKS_MAX {
        assert_eq!(voter.tick(1).announced(), waits(1));
    }
    assert_eq!(voter.tick(1).announced(), left(1));
    assert_eq!(voter.tick(1).told("Turn"), []);
}

#[test]
fn decrees_of_other_nodes_extend_a_deadline_up_to_a_limit() {
    let mut voter = Voter::second_in_queue();
    let failed_at_s = (1..100).find(|second| {
        voter.receive(1, waits(5)).agree(1);
        voter.receive(1, decided(second + 1, &named("aaa")));
        !voter.tick(1000).answers().is_empty()
    });
    assert_eq!(failed_at_s, Some(CONTROL_COMMAND_S_MAX));
}

#[test]
fn a_lagging_voter_does_not_vote_on_a_decree_that_is_already_chosen() {
    let mut voter = Voter::busy();
    voter.receive(1, prepare(2));
    voter.receive(1, accept(2, &named("aaa")));
    voter.receive(1, decided(2, &named("aaa")));
    assert_eq!(voter.release_disk().writes(), 1);
    assert_eq!(voter.position().decided, 2);
}

#[test]
fn gossip_shares_the_flush_of_a_vote_and_is_not_broadcast_again() {
    let mut voter = Voter::busy();
    voter
        .receive(1, gossip(&trace(1, 2)))
        .receive(1, prepare(2));
    assert_eq!(voter.release_disk().writes(), 1);
    assert!(voter.holds(&trace(1, 2)));
    assert_eq!(voter.told("Promise"), [1]);

    let ControlMessage::Rows { rows, .. } = voter.sent_envelope("Rows").message else {
        panic!()
    };
    let traces = ControlState::from_peer(&rows).incarnations;
    assert_eq!(Vec::from_iter(traces.into_keys()), [node(ME)]);
}

#[test]
fn a_barrier_does_not_overtake_gossip() {
    let mut voter = Voter::busy();
    voter.receive(1, gossip(&trace(1, 2)));
    voter.receive(1, ControlMessage::Barrier { change: 1 });
    voter.writing = None;
    assert_eq!(voter.step(Event::Persisted).told("Held"), []);
    assert_eq!(voter.release_disk().told("Held"), [1]);
}

#[test]
fn a_vote_does_not_overtake_the_proof_that_promises_were_lost() {
    let mut voter = Voter::busy();
    voter.receive(1, gossip(&trace(ME, 2 * NOW.0)));
    voter.receive(1, prepare(2));
    assert_eq!(voter.release_disk().told("Promise"), []);
    let acceptor = read_acceptor(&listed(&voter.disk)).unwrap();
    assert!(!acceptor.knows_promises(2));
}

#[test]
fn a_full_disk_deletes_a_key_while_gossip_that_needs_space_is_waiting() {
    let mut voter = Voter::new();
    voter.choose(create_key(KEY, "key"));
    let deleted = ControlState {
        keys: [(KEY, Lifetime::Deleted)].into(),
        ..ControlState::default()
    };

    for request in [prepare(3), accept(3, &deleted), decided(3, &deleted)] {
        let before = voter.disk.clone();
        voter.is_disk_held = true;
        voter.receive(1, gossip(&named("aaa")));
        voter.receive(1, gossip(&named("bbb")));
        voter.receive(1, request);
        voter.receive(1, gossip(&named("ccc")));

        let full = PersistError::Full(CommitError::DiskFull);
        voter.writing = None;
        voter.step(Event::PersistFailed(full));
        voter.run_on_full_disk();
        assert_ne!(voter.disk, before);
    }
    assert!(voter.holds(&deleted));
    assert!(!voter.holds(&named("bbb")));
}

#[test]
fn gossip_is_stored_alone_if_a_full_disk_refuses_the_shared_write() {
    let mut voter = Voter::busy();
    voter.receive(1, gossip(&trace(1, 2)));
    voter.receive(1, decided(2, &named("aaa")));
    voter.writing = None;
    voter.step(Event::Persisted).run_on_full_disk();
    assert!(voter.holds(&trace(1, 2)));
    assert_eq!(voter.position().decided, 1);
}
