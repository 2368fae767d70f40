//! The Paxos register of a shard, which orders its conditional writes
//! (`docs/design/conditional-writes.md`).
//!
//! The register holds one proposal: the newest. A leader proposes only after the proposal before it
//! is stored in the rows of a majority, so older proposals need not be kept.
//!
//! ```text
//! register = postcard: promised ballot ‖ accepted id ‖ (0 | 1 ‖ proposal) ‖ id*          the ids are its lineage
//! ballot   = round varint ‖ leader varint          id = ballot ‖ time varint
//! proposal = origin ballot ‖ previous varint ‖ count varint ‖ item state* ‖ outcomes
//! ```

use super::message::to_bytes;
use super::{ItemState, States};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{CONDITIONAL_ITEMS_MAX, LINEAGE_LEADERS_MAX};

/// A Paxos ballot. No two leaders use the same one.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct RegisterBallot {
    /// Above every round that the leader has seen.
    pub round: u64,
    /// A random number that breaks ties. 0 is no leader's.
    pub leader: u64,
}

/// The place of a proposal in the order of Paxos.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct ProposalId {
    /// The ballot under which it is proposed. A leader that finishes another leader's proposal uses
    /// its own.
    pub ballot: RegisterBallot,
    /// A time above those of its dots. Times ascend from one chosen proposal to the next.
    pub time: u64,
}

/// The result of a group of transactions. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// The ballot under which it was first proposed. With its time, this identifies it under any
    /// later ballot.
    pub origin: RegisterBallot,
    /// The time of the proposal before it, which is finished.
    pub previous: u64,
    /// The new states of the items with their dots and contexts, and the outcomes of the requests.
    /// The clock is empty.
    #[serde(
        serialize_with = "serialize_states",
        deserialize_with = "deserialize_states"
    )]
    pub states: Arc<States>,
}

/// The other replicas to which a leader has sent a proposal. They are not sent its values again
/// when it is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acceptors {
    pub id: ProposalId,
    pub nodes: Vec<NodeId>,
}

/// The newest proposal of each of the last leaders, newest first, each under the ballot of its
/// origin. A proposal's lineage is that of the chosen proposal before it, and the proposal itself.
/// So a leader that was interrupted can find out whether its own proposal was chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lineage([ProposalId; LINEAGE_LEADERS_MAX]);

/// What became of a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProposalStatus {
    /// It was chosen, and is stored at a majority.
    Finished,
    /// It was not chosen, and never will be.
    Aborted,
}

impl Lineage {
    /// The lineage of the next proposal.
    #[must_use]
    pub fn followed_by(self, next: ProposalId) -> Lineage {
        let others = self
            .0
            .into_iter()
            .filter(|id| id.ballot.leader != next.ballot.leader);
        let mut ids = std::iter::once(next).chain(others);
        Lineage(std::array::from_fn(|_| ids.next().unwrap_or_default()))
    }

    /// What became of the proposal `id`, which followed the one of the time `previous`. This must
    /// be the lineage of a finished proposal that outranks it. `None` if later proposals have
    /// displaced its record.
    pub fn status(&self, id: ProposalId, previous: u64) -> Option<ProposalStatus> {
        let same_leader = self
            .0
            .iter()
            .find(|newest| newest.ballot.leader == id.ballot.leader);
        match same_leader {
            Some(newest) if *newest == id => Some(ProposalStatus::Finished),
            Some(newest) => (*newest < id).then_some(ProposalStatus::Aborted),
            None => {
                // A lineage that reaches back to `previous` names every leader since.
                let reaches_back = self.0.iter().any(|other| other.time <= previous);
                reaches_back.then_some(ProposalStatus::Aborted)
            }
        }
    }
}

/// What one replica has promised and accepted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Register {
    /// No lower ballot is promised or accepted.
    pub promised: RegisterBallot,
    /// The newest proposal that the replica knows.
    pub accepted: ProposalId,
    /// That proposal; `None` once it is known to be *finished*: chosen, and stored at a majority of
    /// the replicas.
    pub open: Option<Proposal>,
    pub lineage: Lineage,
}

impl Proposal {
    /// Its approximate size.
    pub fn bytes(&self) -> usize {
        self.states
            .items
            .iter()
            .map(ItemState::bytes)
            .sum::<usize>()
            + self.states.idempotency_records.bytes()
    }

    /// Whether a full disk must refuse it: it adds a value, or records outcomes without deleting
    /// anything.
    pub fn grows(&self) -> bool {
        self.states.are_only_idempotency_records()
            || self
                .states
                .items
                .iter()
                .any(|state| !state.item().is_tombstone())
    }

    /// Whether it is within its bounds, and all its items belong to `shard`. An operation that
    /// moves a job changes two items.
    pub fn is_of(&self, shard: ShardIndex) -> bool {
        let States {
            items,
            idempotency_records,
            ..
        } = &*self.states;
        items.len() <= 2 * CONDITIONAL_ITEMS_MAX
            && idempotency_records.recorded.len() <= CONDITIONAL_ITEMS_MAX
            && items.iter().all(|state| state.partition.shard() == shard)
    }
}

impl Register {
    /// Adds what another register records. This is commutative, associative and idempotent.
    pub fn join(&mut self, other: &Register) {
        self.promised = self.promised.max(other.promised);

        // The later proposal wins. For the same proposal, the register that has it as finished
        // wins.
        if (other.accepted, other.open.is_none()) > (self.accepted, self.open.is_none()) {
            self.accepted = other.accepted;
            self.open = other.open.clone();
            self.lineage = other.lineage;
        }
    }

    /// The id under which the open proposal was first proposed.
    pub fn origin(&self) -> Option<ProposalId> {
        Some(ProposalId {
            ballot: self.open.as_ref()?.origin,
            time: self.accepted.time,
        })
    }

    /// A time up to which all chosen proposals are finished.
    pub fn finished_time(&self) -> u64 {
        self.open
            .as_ref()
            .map_or(self.accepted.time, |open| open.previous)
    }

    /// The size of its open proposal.
    pub fn bytes(&self) -> usize {
        self.open.as_ref().map_or(0, Proposal::bytes)
    }

    /// Whether its open proposal, if it has one, belongs to `shard`.
    pub fn is_of(&self, shard: ShardIndex) -> bool {
        self.open.as_ref().is_none_or(|open| open.is_of(shard))
    }

    /// The bytes that are stored.
    pub fn encode(&self) -> Vec<u8> {
        let bytes = to_bytes(&(self.promised, self.accepted, &self.open));
        let ids = self
            .lineage
            .0
            .iter()
            .take_while(|id| **id != ProposalId::default());
        ids.fold(bytes, |bytes, id| {
            postcard::to_extend(id, bytes).expect("a vector grows")
        })
    }

    /// Reads what [`Register::encode`] wrote; `None` for any other bytes.
    pub fn decode(bytes: &[u8]) -> Option<Register> {
        let ((promised, accepted, open), mut rest) = postcard::take_from_bytes(bytes).ok()?;
        let mut lineage = Lineage::default();
        for id in &mut lineage.0 {
            if !rest.is_empty() {
                (*id, rest) = postcard::take_from_bytes(rest).ok()?;
            }
        }
        rest.is_empty().then_some(Register {
            promised,
            accepted,
            open,
            lineage,
        })
    }
}

fn serialize_states<S: Serializer>(states: &States, serializer: S) -> Result<S::Ok, S::Error> {
    (&states.items, &states.idempotency_records).serialize(serializer)
}

fn deserialize_states<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<States>, D::Error> {
    let (items, idempotency_records) = Deserialize::deserialize(deserializer)?;
    Ok(Arc::new(States {
        items,
        idempotency_records,
        ..States::default()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey};
    use troupe_store::idempotency::TransactionId;

    /// An id names one proposal, so the proposal follows from it.
    fn register((promised, round, time, is_open): (u64, u64, u64, bool)) -> Register {
        let ballot = RegisterBallot { round, leader: 9 };
        let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
        let items = vec![ItemState::lacking(partition, SortKey::new("k").unwrap())];
        let states = Arc::new(States {
            items,
            ..States::default()
        });
        Register {
            promised: RegisterBallot {
                round: promised,
                leader: 9,
            },
            accepted: ProposalId { ballot, time },
            open: is_open.then_some(Proposal {
                origin: ballot,
                previous: time / 2,
                states,
            }),
            lineage: Lineage::default().followed_by(ProposalId { ballot, time }),
        }
    }

    fn joined(a: &Register, b: &Register) -> Register {
        let mut joined = a.clone();
        joined.join(b);
        joined
    }

    #[test]
    fn the_bytes_of_a_register_never_change() {
        assert_eq!(hex::encode(Register::default().encode()), "000000000000");
        let expected = format!(
            "03090209ac02010209960101{}0170016b010000000209ac02",
            "01".repeat(32)
        );
        assert_eq!(hex::encode(register((3, 2, 300, true)).encode()), expected);
    }

    #[test]
    fn a_lineage_tells_what_became_of_a_proposal_until_its_record_is_displaced() {
        let id = |leader, time| ProposalId {
            ballot: RegisterBallot {
                round: time,
                leader,
            },
            time,
        };
        let before = Lineage::default().followed_by(id(1, 10));
        assert_eq!(
            before.followed_by(id(2, 12)).status(id(1, 11), 10),
            Some(ProposalStatus::Aborted)
        );
        assert_eq!(
            before.followed_by(id(2, 12)).status(id(3, 11), 10),
            Some(ProposalStatus::Aborted)
        );
        let mut lineage = before.followed_by(id(1, 11));
        for other in 0..LINEAGE_LEADERS_MAX as u64 {
            assert_eq!(
                lineage.status(id(1, 11), 10),
                Some(ProposalStatus::Finished)
            );
            lineage = lineage
                .followed_by(id(2 + other, 20 + 2 * other))
                .followed_by(id(2 + other, 21 + 2 * other));
        }
        assert_eq!(lineage.status(id(1, 11), 10), None);
    }

    /// A register whose open proposal has so many items and outcomes.
    fn register_of(items: usize, idempotency_records: usize) -> Register {
        let mut register = register((1, 1, 1, true));
        let states = Arc::make_mut(&mut register.open.as_mut().unwrap().states);
        let id = TransactionId {
            time_ms: 1,
            hash: [1; 16],
        };
        states.items = vec![states.items[0].clone(); items];
        states.idempotency_records.recorded = vec![(id, vec![7].into()); idempotency_records];
        register
    }

    #[test]
    fn the_idempotency_records_of_a_proposal_are_counted_and_stored() {
        let register = register_of(1, 1);
        assert!(register.bytes() > register_of(1, 0).bytes());
        assert_eq!(Register::decode(&register.encode()), Some(register));
    }

    #[test]
    fn a_proposal_may_move_as_many_jobs_as_a_group_has_items_and_only_in_its_shard() {
        const MAX: usize = CONDITIONAL_ITEMS_MAX;
        let own = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap()).shard();
        let other = ShardIndex::all().find(|shard| *shard != own).unwrap();
        assert!(register_of(2 * MAX, MAX).is_of(own));
        assert!(!register_of(2 * MAX + 1, 0).is_of(own));
        assert!(!register_of(1, MAX + 1).is_of(own));
        assert!(!register_of(1, 0).is_of(other));
    }

    proptest! {
        #[test]
        fn registers_join_in_any_order(all in [(0..3_u64, 0..3_u64, 0..3_u64, any::<bool>()), (0..3_u64, 0..3_u64, 0..3_u64, any::<bool>()), (0..3_u64, 0..3_u64, 0..3_u64, any::<bool>())]) {
            let [a, b, c] = all.map(register);
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            prop_assert_eq!(joined(&a, &a), a);
        }

        #[test]
        fn a_register_is_read_as_it_was_written(numbers: (u64, u64, u64, bool)) {
            let register = register(numbers);
            prop_assert_eq!(Register::decode(&register.encode()), Some(register));
        }
    }
}
