//! Tests that the wire format of merges is stable, and that malformed messages are rejected.

use super::*;
use crate::message::{MalformedMerge, MergeAnswer, MergeRequest, MergedProposal};
use crate::{ProposalId, ValueCopy};
use bytes::Bytes;
use proptest::prelude::*;
use troupe_base::ids::WriterId;
use troupe_base::limits::MERGES_PER_MESSAGE_MAX;
use troupe_store::timelines::StoreProgress;

fn state(key: &str, encoded: &[u8]) -> ItemState {
    let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
    ItemState::new(
        partition,
        SortKey::new(key).unwrap(),
        Bytes::copy_from_slice(encoded),
    )
    .unwrap()
}

fn states(items: Vec<ItemState>) -> States {
    let clock = Context::from_ascending(vec![(WriterId(5), 300), (WriterId(9), u64::MAX)]).unwrap();
    States::new(clock, items)
}

#[test]
fn the_bytes_of_a_merge_never_change() {
    let mut item = Item::empty();
    item.write(
        Dot {
            writer: WriterId(5),
            time: 3,
        },
        &Context::empty(),
        Value::Bytes(b"v".as_slice().into()),
    );
    let states = states(vec![
        state("k", &item.encode()),
        state("l", &Item::empty().encode()),
    ]);
    let bucket = "01".repeat(32);
    let expected = [
        "9c07", // shard 924
        "02",
        "05",
        "ac02",
        "09",
        "ffffffffffffffffff01", // two pairs of the clock
        "00",                   // nothing is omitted
        "02",                   // two states
        &bucket,
        "0170",
        "016b",
        "0f",
        "01050000000000000000010301",
        "0176",
        &bucket,
        "0170",
        "016c",
        "01",
        "00",   // an item that the sender does not hold
        "0000", // no outcomes
        "00",   // no proposal
    ]
    .concat();
    assert_eq!(
        hex::encode(MergeRequest::encode(index(), &states)),
        expected
    );
    let body = Bytes::from(hex::decode(expected).unwrap());
    assert_eq!(
        MergeRequest::decode(&body),
        Ok(vec![MergeRequest {
            shard: index(),
            states,
            omitted: None,
            proposal: None,
            copies: Vec::new()
        }])
    );
}

#[test]
fn a_merge_names_its_copies_in_place_of_their_bytes() {
    let dot = |time| Dot {
        writer: WriterId(5),
        time,
    };
    let with_value = |bytes: &[u8]| {
        let mut item = Item::empty();
        item.write(dot(3), &Context::empty(), Value::Bytes(bytes.into()));
        states(vec![state("k", &item.encode())])
    };
    let mut proposed = with_value(b"a large value");
    let key = proposed.items[0].key();
    proposed.copies.push(ValueCopy {
        key: key.clone(),
        dot: dot(3),
        source_sort_key: SortKey::new("j").unwrap(),
        source_dot: dot(2),
    });
    let proposal = MergedProposal {
        id: ProposalId::default(),
        is_omitted: false,
    };

    let body = MergeRequest::encode_short(index(), &proposed, None, Some((proposal, &proposed)));
    let copies = format!("ff7f01{}016b0503016a0502", hex::encode(key.partition.0));
    assert!(hex::encode(&body).starts_with(&format!("{copies}9c07")));
    let expected = MergeRequest {
        shard: index(),
        states: with_value(b""),
        omitted: None,
        proposal: Some(proposal),
        copies: proposed.copies,
    };
    assert_eq!(MergeRequest::decode(&body.into()), Ok(vec![expected]));
}

#[test]
fn a_merge_is_as_long_after_many_crashes_as_after_one() {
    let encoded = |crashes: u64, time: fn(u64) -> u64| {
        let mut states = states(Vec::new());
        (1..crashes).for_each(|crash| _ = states.clock.raise(WriterId(1000 + crash), time(crash)));
        let short = crate::short_clock::shorten(&states.clock, &[].into());
        MergeRequest::encode_short(index(), &states, short, None)
    };
    assert_eq!(
        hex::encode(encoded(1, |_| u64::MAX)),
        "9c070105ac02010004c32e7b0eb6ebec8315f96b24c3341700000000"
    );
    assert_eq!(
        encoded(2_000, |_| u64::MAX).len(),
        encoded(1, |_| u64::MAX).len()
    );
    let open = |crash| 1000 + crash;
    assert_eq!(
        encoded(2_000, open).len(),
        encoded(10, open).len(),
        "nothing is closed while a replica is away"
    );
}

#[test]
fn the_bytes_of_an_answer_never_change() {
    let check = |answer: MergeAnswer, expected: &str| {
        let progress = StoreProgress::default();
        let answers = vec![answer];
        let body = MergeAnswer::encode_all(progress, &answers);
        assert_eq!(hex::encode(&body), format!("000000{expected}"));
        assert_eq!(MergeAnswer::decode_all(&body, 1), Ok((progress, answers)));
    };
    check(MergeAnswer::Stored, "00");
    check(MergeAnswer::Refused(WriteError::Overloaded), "0105");
    check(
        MergeAnswer::Refused(WriteError::InsufficientStorage(None)),
        "0104",
    );
    check(MergeAnswer::Refused(WriteError::NotHere), "0107");
    check(
        MergeAnswer::Refused(WriteError::Unknown(UnknownCause::Remote)),
        "010b",
    );
    check(
        MergeAnswer::OtherClock(Context::of(Dot {
            writer: WriterId(5),
            time: 9,
        })),
        "02010509",
    );
}

#[test]
fn a_state_of_another_shard_and_a_malformed_item_are_refused() {
    let good = MergeRequest::encode(index(), &states(vec![state("k", &[0])]));
    let other = ShardIndex::new(index().index() + 1).unwrap();
    let wrong = Bytes::from(MergeRequest::encode(other, &states(vec![state("k", &[0])])));
    assert_eq!(MergeRequest::decode(&wrong), Err(MalformedMerge));
    let mut broken = good.clone();
    broken[good.len() - 4] = 7;
    assert_eq!(
        MergeRequest::decode(&Bytes::from(broken)),
        Err(MalformedMerge),
        "seven branches are missing"
    );
    let stretched = Bytes::from([&good[..], &[0]].concat());
    assert_eq!(MergeRequest::decode(&stretched), Err(MalformedMerge));
}

#[test]
fn merges_that_share_a_message_are_decoded_in_order_and_limited_in_number() {
    let merge = |key| MergeRequest {
        shard: index(),
        states: states(vec![state(key, &[0])]),
        omitted: None,
        proposal: None,
        copies: Vec::new(),
    };
    let encoded = |merge: &MergeRequest| MergeRequest::encode(merge.shard, &merge.states);
    let merges = vec![merge("a"), merge("b"), merge("a")];
    let body: Vec<u8> = merges.iter().flat_map(encoded).collect();
    assert_eq!(MergeRequest::decode(&Bytes::from(body.clone())), Ok(merges));
    assert_eq!(
        MergeRequest::decode(&Bytes::from(body[..body.len() - 1].to_vec())),
        Err(MalformedMerge)
    );
    assert_eq!(MergeRequest::decode(&Bytes::new()), Err(MalformedMerge));
    let of = |merges: usize| Bytes::from(encoded(&merge("a")).repeat(merges));
    assert!(MergeRequest::decode(&of(MERGES_PER_MESSAGE_MAX)).is_ok());
    assert_eq!(
        MergeRequest::decode(&of(MERGES_PER_MESSAGE_MAX + 1)),
        Err(MalformedMerge)
    );
}

#[test]
fn each_merge_of_a_message_has_its_answer() {
    let answers = [
        MergeAnswer::Stored,
        MergeAnswer::Refused(WriteError::NotHere),
        MergeAnswer::Stored,
    ];
    let progress = StoreProgress::default();
    let body = MergeAnswer::encode_all(progress, &answers);
    assert_eq!(
        MergeAnswer::decode_all(&body, 3),
        Ok((progress, answers.to_vec()))
    );
    assert_eq!(
        MergeAnswer::decode_all(&body, 2),
        Err(MalformedMerge),
        "one is left"
    );
    assert_eq!(
        MergeAnswer::decode_all(&body, 4),
        Err(MalformedMerge),
        "one is missing"
    );
}

proptest! {
    #[test]
    fn a_merge_is_read_as_it_was_written(keys in prop::collection::vec("\\PC{1,9}", 0..9)) {
        let states = states(keys.iter().map(|key| state(key, &[0])).collect());
        let body = Bytes::from(MergeRequest::encode(index(), &states));
        prop_assert_eq!(MergeRequest::decode(&body), Ok(vec![MergeRequest { shard: index(), states, omitted: None, proposal: None, copies: Vec::new() }]));
    }

    #[test]
    fn arbitrary_bytes_are_decoded_without_a_panic(body in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = MergeRequest::decode(&Bytes::from(body.clone()));
        let _ = MergeAnswer::decode_all(&body, 1);
    }
}
