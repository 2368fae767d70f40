use crate::incarnation::{
    CommitReport, DataLoss, IncarnationId, IncarnationRecord, Message, QueryReply, RecordError,
    SavedState,
};
use proptest::prelude::*;
use std::collections::BTreeMap;
use troupe_base::ids::NodeId;
use troupe_base::limits::STARTS_REMEMBERED_MAX;
use troupe_transport::Environment;

fn store() -> impl Strategy<Value = Environment> {
    any::<(u64, u64)>().prop_map(|(id, sequence)| Environment { id, sequence })
}

fn report() -> impl Strategy<Value = CommitReport> {
    (any::<(u64, u64)>(), any::<u64>(), store()).prop_map(|((number, id), boot, store)| {
        let incarnation = IncarnationId { number, id };
        CommitReport {
            incarnation,
            boot,
            store,
        }
    })
}

fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        (report(), any::<Vec<u64>>())
            .prop_map(|(report, starts)| Message::Query { report, starts }),
        (prop::option::of(report()), any::<bool>())
            .prop_map(|(heard, is_lost)| Message::Reply(QueryReply { heard, is_lost })),
        report().prop_map(Message::Heartbeat),
        report().prop_map(Message::Contradiction),
    ]
}

fn state() -> impl Strategy<Value = IncarnationRecord> {
    let loss = prop_oneof![
        any::<(u64, u64)>().prop_map(|(heard, mine)| DataLoss::RolledBack { heard, mine }),
        Just(DataLoss::Wiped),
        Just(DataLoss::Copied),
    ];
    let saved = prop_oneof![
        (store(), any::<bool>())
            .prop_map(|(since, is_new)| SavedState::Verifying { since, is_new }),
        loss.prop_map(SavedState::Lost),
        store().prop_map(|store| SavedState::Intact { store }),
    ];
    let heard = prop::collection::btree_map(any::<[u8; 32]>().prop_map(NodeId), report(), 0..4);
    let starts = prop::collection::vec(any::<u64>(), 0..4);
    (any::<(u64, u64)>(), saved, starts, heard).prop_map(|((number, id), saved, starts, heard)| {
        IncarnationRecord {
            incarnation: IncarnationId { number, id },
            saved,
            heard,
            starts,
        }
    })
}

proptest! {
    #[test]
    fn every_message_is_read_as_it_was_written(message in message()) {
        let bytes = postcard::to_vec(&message).unwrap();
        prop_assert_eq!(postcard::from_bytes::<Message>(&bytes), Ok(message));
    }

    #[test]
    fn every_state_is_read_as_it_was_written(state in state(), at in any::<prop::sample::Index>()) {
        let mut bytes = state.encode();
        prop_assert_eq!(IncarnationRecord::decode(&bytes), Ok(state));
        let at = at.index(bytes.len());
        bytes[at] ^= 1;
        prop_assert_eq!(IncarnationRecord::decode(&bytes), Err(RecordError::Damaged));
        prop_assert_eq!(IncarnationRecord::decode(&bytes[..at]), Err(RecordError::Damaged));
    }
}

const REPORT: &str = "01090203ac02";

fn example() -> CommitReport {
    let store = Environment {
        id: 3,
        sequence: 300,
    };
    CommitReport {
        incarnation: IncarnationId { number: 1, id: 9 },
        boot: 2,
        store,
    }
}

#[test]
fn the_bytes_of_messages_never_change() {
    let bytes = |message: &Message| hex::encode(postcard::to_vec(message).unwrap());
    assert_eq!(
        bytes(&Message::Query {
            report: example(),
            starts: vec![1, 2]
        }),
        format!("00{REPORT}020102")
    );
    let answer = |heard| {
        Message::Reply(QueryReply {
            heard,
            is_lost: true,
        })
    };
    assert_eq!(bytes(&answer(Some(example()))), format!("0101{REPORT}01"));
    assert_eq!(bytes(&answer(None)), "010001");
    assert_eq!(bytes(&Message::Heartbeat(example())), format!("02{REPORT}"));
    assert_eq!(
        bytes(&Message::Contradiction(example())),
        format!("03{REPORT}")
    );
}

#[test]
fn the_bytes_of_the_file_never_change() {
    let incarnation = IncarnationId { number: 1, id: 9 };
    let check = |saved, expected: &str| {
        let heard = BTreeMap::from([(NodeId([4; 32]), example())]);
        let bytes = IncarnationRecord {
            incarnation,
            saved,
            heard,
            starts: vec![2, 300],
        }
        .encode();
        let (_sum, body) = bytes.split_first_chunk::<4>().unwrap();
        let node = "04".repeat(32);
        assert_eq!(
            hex::encode(body),
            format!("5452504901{}{expected}01{node}{REPORT}0202ac02", "0109")
        );
    };
    check(
        SavedState::Verifying {
            since: example().store,
            is_new: true,
        },
        "0003ac0201",
    );
    check(
        SavedState::Lost(DataLoss::RolledBack { heard: 2, mine: 1 }),
        "01000201",
    );
    check(SavedState::Lost(DataLoss::Wiped), "0101");
    check(SavedState::Lost(DataLoss::Copied), "0102");
    check(
        SavedState::Intact {
            store: example().store,
        },
        "0203ac02",
    );
}

#[test]
fn a_file_of_a_newer_build_is_refused_by_its_format() {
    let body = b"TRPI\x02";
    let bytes = [crc32c::crc32c(body).to_be_bytes().as_slice(), body].concat();
    assert_eq!(
        IncarnationRecord::decode(&bytes),
        Err(RecordError::Newer(2))
    );
}

#[test]
fn a_query_names_no_more_starts_than_a_node_remembers() {
    let query = |count| Message::Query {
        report: example(),
        starts: vec![1; count],
    };
    assert!(query(STARTS_REMEMBERED_MAX).is_within_bounds());
    assert!(!query(STARTS_REMEMBERED_MAX + 1).is_within_bounds());
}
