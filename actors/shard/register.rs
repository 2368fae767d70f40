//! The Paxos register of a shard, which orders the shard's conditional writes (see
//! `actors/transactions/design/conditional-writes.md`).
//!
//! The register contains only the newest proposal. A leader makes a proposal only after a majority
//! has stored the items of the previous proposal, so older proposals need not be kept.
//!
//! ```text
//! register = postcard: promised ballot ‖ accepted id ‖ (0 | 1 ‖ proposal) ‖ id*          the ids are its lineage
//! ballot   = round varint ‖ leader varint          id = ballot ‖ time varint
//! proposal = origin ballot ‖ previous varint ‖ count varint ‖ item state* ‖ idempotency records
//! ```

use super::message::to_bytes;
use super::{ItemState, States};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{CONDITIONAL_ITEMS_MAX, LINEAGE_LEADERS_MAX};

/// A Paxos ballot. No two leaders use the same ballot.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct RegisterBallot {
    /// The Paxos round number. A leader chooses it higher than every round that it has seen.
    pub round: u64,
    /// A random id of the leader, which breaks ties between equal rounds. No leader uses 0.
    pub leader: u64,
}

/// Identifies a Paxos proposal. Proposals are ordered by ballot, and then by time.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct ProposalId {
    /// The ballot under which the proposal is made. A leader that completes another leader's
    /// proposal proposes it again under its own ballot.
    pub ballot: RegisterBallot,
    /// The logical time of the proposal, which is higher than the times of all its dots. It
    /// increases from each chosen proposal to the next.
    pub time: u64,
}

/// The value on which the replicas vote in Paxos: the changes made by one group of transactions.
/// Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// The ballot under which the proposal was first made. Together with the proposal's time, it
    /// identifies the proposal even if a later leader proposes it again.
    pub origin: RegisterBallot,
    /// The time of the preceding proposal, which is already finished (chosen and stored at a
    /// majority).
    pub previous: u64,
    /// The new item states with their dots and full contexts, and the idempotency records of the
    /// requests. The `clock` field is empty.
    #[serde(
        serialize_with = "serialize_states",
        deserialize_with = "deserialize_states"
    )]
    pub states: Arc<States>,
}

/// The other replicas to which a leader has sent a proposal. When the chosen proposal is stored,
/// the merges to these replicas omit its values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acceptors {
    pub id: ProposalId,
    pub nodes: Vec<NodeId>,
}

/// The recent history of a Paxos proposal: the newest proposal of each of the last few leaders,
/// newest first, each identified by its original ballot.
///
/// The lineage of a proposal is the lineage of the preceding chosen proposal, plus the proposal
/// itself. A leader that was interrupted uses it to find out whether its own proposal was chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lineage([ProposalId; LINEAGE_LEADERS_MAX]);

/// The final result of a Paxos proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProposalStatus {
    /// The proposal was chosen, and its items are stored at a majority of the replicas.
    Finished,
    /// The proposal was not chosen, and never will be.
    Aborted,
}

impl Lineage {
    /// Returns the lineage of the proposal `next`, which follows this lineage. Puts `next` first,
    /// and drops any earlier entry of the same leader, or else the oldest entry if the list is
    /// full.
    #[must_use]
    pub fn followed_by(self, next: ProposalId) -> Lineage {
        let others = self
            .0
            .into_iter()
            .filter(|id| id.ballot.leader != next.ballot.leader);
        let mut ids = std::iter::once(next).chain(others);
        Lineage(std::array::from_fn(|_| ids.next().unwrap_or_default()))
    }

    /// Determines whether the proposal `id` was chosen. `previous` is the time of the proposal that
    /// preceded `id`, and `self` must be the lineage of a finished proposal that is ordered after
    /// `id`.
    ///
    /// Returns `None` if the result is unknown, because later proposals have displaced the relevant
    /// entry.
    pub fn status(&self, id: ProposalId, previous: u64) -> Option<ProposalStatus> {
        let same_leader = self
            .0
            .iter()
            .find(|newest| newest.ballot.leader == id.ballot.leader);
        match same_leader {
            Some(newest) if *newest == id => Some(ProposalStatus::Finished),
            Some(newest) => (*newest < id).then_some(ProposalStatus::Aborted),
            None => {
                // If the lineage reaches back to `previous`, it lists every leader that has had a
                // proposal chosen since then.
                let reaches_back = self.0.iter().any(|other| other.time <= previous);
                reaches_back.then_some(ProposalStatus::Aborted)
            }
        }
    }
}

/// The Paxos state of one replica of a shard: the ballot that it has promised, and the newest
/// proposal that it has accepted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Register {
    /// The highest ballot that the replica has promised. Requests with a lower ballot are rejected.
    pub promised: RegisterBallot,
    /// The id of the newest proposal that the replica knows of.
    pub accepted: ProposalId,
    /// The contents of the proposal `accepted`. `None` once that proposal is known to be
    /// *finished*: chosen, and stored at a majority of the replicas.
    pub open: Option<Proposal>,
    pub lineage: Lineage,
}

impl Proposal {
    /// Returns the approximate size in bytes of the proposal's item states and idempotency records.
    pub fn bytes(&self) -> usize {
        self.states
            .items
            .iter()
            .map(ItemState::bytes)
            .sum::<usize>()
            + self.states.idempotency_records.bytes()
    }

    /// Returns whether the proposal adds data, and must therefore be rejected if the disk is full.
    /// That is the case if it writes a value, or if it stores idempotency records without deleting
    /// anything.
    pub fn grows(&self) -> bool {
        self.states.are_only_idempotency_records()
            || self
                .states
                .items
                .iter()
                .any(|state| !state.item().is_tombstone())
    }

    /// Returns whether the proposal is within the size limits, and all its items belong to `shard`.
    /// The item limit is twice the operation limit, because an operation that moves a job changes
    /// two items.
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
    /// Merges `other` into this register, keeping the higher promise and the later proposal. The
    /// operation is commutative, associative and idempotent.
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

    /// Returns the id under which the unfinished proposal was first proposed, or `None` if the
    /// register has no unfinished proposal.
    pub fn origin(&self) -> Option<ProposalId> {
        Some(ProposalId {
            ballot: self.open.as_ref()?.origin,
            time: self.accepted.time,
        })
    }

    /// Returns a time up to which all chosen proposals are known to be stored at a majority.
    pub fn finished_time(&self) -> u64 {
        self.open
            .as_ref()
            .map_or(self.accepted.time, |open| open.previous)
    }

    /// Returns the approximate size in bytes of the unfinished proposal, or 0 if there is none.
    pub fn bytes(&self) -> usize {
        self.open.as_ref().map_or(0, Proposal::bytes)
    }

    /// Returns whether the register's unfinished proposal is valid for `shard`. Returns `true` if
    /// there is no unfinished proposal.
    pub fn is_of(&self, shard: ShardIndex) -> bool {
        self.open.as_ref().is_none_or(|open| open.is_of(shard))
    }

    /// Encodes the register for storage.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = to_bytes(&(self.promised, self.accepted, &self.open));
        let ids = self
            .lineage
            .0
            .iter()
            .take_while(|id| **id != ProposalId::default());
        for id in ids {
            postcard::to_extend(id, &mut bytes).expect("a vector grows");
        }
        bytes
    }

    /// Decodes the output of [`Register::encode`]. Returns `None` if the bytes are invalid.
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
