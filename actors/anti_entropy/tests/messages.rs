//! Tests of the wire format of anti-entropy messages.

use crate::{
    AntiEntropyRequest, AntiEntropyResponse, ClockDigest, ComparisonSide, CopiedPage,
    ExpectedSides, ListedRows, MalformedAntiEntropyMessage, RepairStart, Span, SpanListing,
};
use proptest::prelude::*;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, ShardIndex, SortKey, WriterId};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_shard::{ItemState, Moment, States};
use troupe_store::segments::Segment;

fn side(seed: u64) -> ComparisonSide {
    ComparisonSide {
        writer: WriterId(seed),
        committed: 300,
        is_in_sync: seed.is_multiple_of(2),
        digest: 5,
        learned: Moment(6),
        in_progress: [WriterId(4)].into(),
        clock_digest: seed.is_multiple_of(3).then(|| ClockDigest {
            reached: [WriterId(3)].into(),
            hash: [8; 8],
        }),
        clock: None,
        finished: 0,
        wants_register: false,
        register: None,
        items: 9,
        idempotency_records_upto_ms: None,
        is_returning: false,
    }
}

fn partition() -> Partition {
    Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap())
}

fn key(sort_key: &str) -> ItemKey {
    ItemKey {
        partition: partition().hash,
        sort_key: SortKey::new(sort_key).unwrap(),
    }
}

fn state(sort_key: &str) -> ItemState {
    let mut item = Item::empty();
    item.write(
        Dot {
            writer: WriterId(1),
            time: 2,
        },
        &Context::empty(),
        Value::Bytes(b"v".as_slice().into()),
    );
    let sort_key = SortKey::new(sort_key).unwrap();
    ItemState::new(partition(), sort_key, item.encode().into()).unwrap()
}

fn shard() -> ShardIndex {
    partition().shard()
}

fn questions(name: &str, number: u64) -> Vec<AntiEntropyRequest> {
    let began = RepairStart {
        boot: number,
        moment: 2,
    };
    let clock = Context::from_ascending(vec![(WriterId(number), 9)]).unwrap();
    let span = Span {
        after: Some(key(name)),
        ..Span::segment(Segment::of(partition().hash).index)
    };
    vec![
        AntiEntropyRequest::Compare(vec![(shard(), side(number))], None),
        AntiEntropyRequest::Segments(shard()),
        AntiEntropyRequest::List(shard(), vec![span.clone()]),
        AntiEntropyRequest::Digests(shard(), vec![key(name)]),
        AntiEntropyRequest::Fetch(shard(), vec![key(name)]),
        AntiEntropyRequest::Push(shard(), States::new(clock, vec![state(name)])),
        AntiEntropyRequest::Finish {
            shard: shard(),
            began,
            asker: side(number),
            asked: side(3),
        },
        AntiEntropyRequest::Copy(shard(), vec![span]),
        AntiEntropyRequest::IdempotencyRecords(
            shard(),
            troupe_store::idempotency::IdempotencySpan {
                after: None,
                upto_ms: number,
            },
        ),
    ]
}

fn answers(name: &str, number: u64) -> Vec<AntiEntropyResponse> {
    let writer = WriterId(number);
    let began = RepairStart {
        boot: 1,
        moment: number,
    };
    let clock = Context::from_ascending(vec![(writer, 9)]).unwrap();
    let items = SpanListing {
        rows: ListedRows::Items(vec![(key(name), number)]),
        through: None,
    };
    let states = States::new(clock.clone(), vec![state(name)]);
    let runs = SpanListing {
        rows: ListedRows::Runs(vec![(key(name), number)]),
        through: Some(key(name)),
    };
    vec![
        AntiEntropyResponse::Compared(began, vec![Some(side(number)), None]),
        AntiEntropyResponse::Segments(writer, vec![number; 256]),
        AntiEntropyResponse::Listed(writer, vec![items, runs]),
        AntiEntropyResponse::Digests(writer, vec![Some(number), None]),
        AntiEntropyResponse::Fetched {
            writer,
            clock,
            states: vec![Some(state(name)), None],
        },
        AntiEntropyResponse::Pushed(writer),
        AntiEntropyResponse::Finished,
        AntiEntropyResponse::Declined,
        AntiEntropyResponse::DiskFull(writer),
        AntiEntropyResponse::Copied(
            writer,
            CopiedPage {
                states,
                is_cut: true,
            },
        ),
    ]
}

const QUESTIONS: [&str; 9] = [
    "00019c0707ac020005060104000000000009000000",
    "019c07",
    "029c07019901PLACE017300",
    "039c0701PLACE0173",
    "049c0701PLACE0173",
    "059c07010709010101010101010101010101010101010101010101010101010101010101010101017001730f0101000000000000000001020101760000",
    "069c07070207ac020005060104000000000009000003ac020005060104010103080808080808080800000000090000",
    "079c07019901PLACE017300",
    "089c070007",
];

const ANSWERS: [&str; 9] = [
    "000107020107ac020005060104000000000009000000",
    "0207020001PLACE017307000101PLACE01730701PLACE0173",
    "030702010700",
    "040701070902010101010101010101010101010101010101010101010101010101010101010101017001730f01010000000000000000010201017600",
    "0507",
    "06",
    "07",
    "0807",
    "0907010709010101010101010101010101010101010101010101010101010101010101010101017001730f010100000000000000000102010176000001",
];

#[test]
fn the_bytes_of_anti_entropy_requests_never_change() {
    let hash_of = hex::encode(partition().hash.0);
    let bytes =
        |question: &AntiEntropyRequest| hex::encode(question.encode()).replace(&hash_of, "PLACE");
    let encoded: Vec<String> = questions("s", 7).iter().map(bytes).collect();
    assert_eq!(encoded, QUESTIONS);
}

#[test]
fn the_bytes_of_anti_entropy_responses_never_change() {
    let hash_of = hex::encode(partition().hash.0);
    let answers = answers("s", 7);
    let bytes = answers
        .iter()
        .filter(|answer| !matches!(answer, AntiEntropyResponse::Segments(..)));
    let encoded: Vec<String> = bytes
        .map(|answer| hex::encode(answer.encode()).replace(&hash_of, "PLACE"))
        .collect();
    assert_eq!(encoded, ANSWERS);
}

#[test]
fn a_message_that_exceeds_its_bounds_is_refused() {
    let elsewhere = ShardIndex::new((shard().index() + 1) % 1024).unwrap();
    let outside = [
        AntiEntropyRequest::Compare(
            vec![(shard(), side(1))],
            Some(Box::new(ExpectedSides {
                shards: ShardIndex::all().collect(),
                hash: [0; 16],
            })),
        ),
        AntiEntropyRequest::Fetch(elsewhere, vec![key("s")]),
        AntiEntropyRequest::Fetch(shard(), Vec::new()),
        AntiEntropyRequest::List(shard(), vec![Span::segment(0); 65]),
        AntiEntropyRequest::Copy(shard(), vec![Span::segment(3); 2]),
        AntiEntropyRequest::Push(elsewhere, States::new(Context::empty(), vec![state("s")])),
    ];
    for question in outside {
        assert_eq!(
            AntiEntropyRequest::decode(&question.encode()),
            Err(MalformedAntiEntropyMessage),
            "{question:?}"
        );
    }
    let descending = ListedRows::Items(vec![(key("b"), 1), (key("a"), 1)]);
    let answer = AntiEntropyResponse::Listed(
        WriterId(1),
        vec![SpanListing {
            rows: descending,
            through: None,
        }],
    );
    assert_eq!(
        AntiEntropyResponse::decode(&answer.encode()),
        Err(MalformedAntiEntropyMessage)
    );
    assert_eq!(
        AntiEntropyResponse::decode(
            &AntiEntropyResponse::Segments(WriterId(1), vec![1; 255]).encode()
        ),
        Err(MalformedAntiEntropyMessage)
    );
}

proptest! {
    #[test]
    fn messages_are_read_as_they_were_written(name in "\\PC{1,40}", number: u64) {
        for question in questions(&name, number) {
            prop_assert_eq!(AntiEntropyRequest::decode(&question.encode()), Ok(question));
        }
        for answer in answers(&name, number) {
            prop_assert_eq!(AntiEntropyResponse::decode(&answer.encode()), Ok(answer));
        }
    }

    #[test]
    fn any_bytes_are_a_message_or_refused(bytes: Vec<u8>) {
        let _ = (AntiEntropyRequest::decode(&bytes), AntiEntropyResponse::decode(&bytes));
    }
}
