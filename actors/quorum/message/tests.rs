use super::transaction::{
    Idempotency, ItemAction, ItemOperation, TakeKind, TakeQuery, Transaction, TransactionBody,
};
use super::{decode, encode, *};
use crate::page::Selection;
use proptest::prelude::*;
use troupe_base::ids::{Partition, PartitionKey, SortKey};
use troupe_base::limits::CONDITIONAL_ITEMS_MAX;
use troupe_causality::{Context, Dot, ETag, Item, Value};
use troupe_shard::{Condition, ItemWrite, WrittenVersion};
use troupe_store::idempotency::TransactionId;
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;
use troupe_store::timelines::StoreProgress;

fn write(context: Vec<(WriterId, u64)>, value: Value<'static>) -> ItemWrite {
    ItemWrite {
        partition: Partition::new(BucketId([7; 32]), PartitionKey::new("pk").unwrap()),
        sort_key: SortKey::new("sk").unwrap(),
        context: Context::from_ascending(context).unwrap(),
        value,
    }
}

/// The message has these bytes, and is read back from them.
fn check(message: &Message<'_>, hex_bytes: &str) {
    let bytes = message.encode();
    assert_eq!(hex::encode(&bytes), hex_bytes, "{message:?}");
    assert_eq!(Message::decode(&bytes).as_ref(), Ok(message));
}

#[test]
fn the_bytes_of_requests_never_change() {
    let partition = [1; 16];
    let place = "01".repeat(16);
    let one = write(vec![(WriterId(300), 5)], Value::Bytes(b"v"[..].into()));
    let other = write(vec![], Value::Tombstone);
    let bucket = "07".repeat(32);
    check(
        &Message::Coordinate {
            version: 3,
            writes: vec![WireWrite::of(&one), WireWrite::of(&other)],
            wants_item_versions: true,
            quota: None,
        },
        &format!("000302{bucket}02706b02736b01ac0205010176{bucket}02706b02736b00000100"),
    );
    let bytes = Some(troupe_shard::QuotaLimit {
        max: 5,
        used: 4,
        owner: troupe_shard::QuotaOwner::Key,
    });
    let idempotency_records = troupe_shard::IdempotencyLimits {
        bucket: None,
        key: Some(9),
        user: None,
    };
    let quota = troupe_shard::Quota {
        items: None,
        bytes,
        tombstone_bytes: None,
        idempotency_records,
    };
    check(&Message::Cancel { call: 9 }, "0f09");
    let early = Message::EarlyResults {
        proposal: ProposalId {
            time: 7,
            ..ProposalId::default()
        },
        results: vec![(9, Ok(Vec::new()))],
    };
    check(&early, "1600000701090000");
    let totals = Message::BucketTotals {
        buckets: vec![BucketId([7; 32])],
        shards: Box::default(),
    };
    check(&totals, &format!("1001{bucket}{}", "00".repeat(16)));
    check(
        &Message::Resolve {
            version: 3,
            shard: troupe_base::ids::ShardIndex::new(5).unwrap(),
            register: Box::default(),
        },
        &format!("0e0305{}", "00".repeat(18)),
    );
    check(
        &Message::Check {
            version: 3,
            writes: vec![WireWrite::of(&other)],
            quota: Some(quota),
        },
        &format!("010301{bucket}02706b02736b00000100010504010000010900"),
    );
    check(
        &Message::ItemDigest {
            partition,
            sort_key: "sk",
        },
        &format!("02{place}02736b"),
    );
    check(
        &Message::ItemState {
            partition,
            sort_key: "sk",
            bytes_max: 300,
        },
        &format!("03{place}02736bac02"),
    );
    let read = |bytes_max| WireItemRead {
        partition,
        sort_key: "sk",
        bytes_max,
    };
    check(
        &Message::Items {
            reads: vec![read(None), read(Some(300))],
            wait_ms: 7,
        },
        &format!("1902{place}02736b00{place}02736b01ac0207"),
    );
    let range = KeyRange {
        descending: true,
        ..KeyRange::prefix("a")
    };
    let keys = Selection::Keys(vec![SortKey::new("a").unwrap(), SortKey::new("b").unwrap()]);
    let range_of_keys = WireSelection::Range(WireRange::of(&range));
    let queries = vec![
        WireQuery {
            selection: range_of_keys,
            items_max: 2,
            with_tombstones: false,
        },
        WireQuery {
            selection: WireSelection::of(&keys),
            items_max: 1,
            with_tombstones: true,
        },
    ];
    let forms = [
        PageForm::States,
        PageForm::Hashes,
        PageForm::Outlines,
        PageForm::StatesIfAllFit,
    ];
    for (ordinal, form) in forms.into_iter().enumerate() {
        check(
            &Message::ItemsPage {
                partition,
                queries: queries.clone(),
                bytes_max: 128,
                item_bytes_max: 300,
                form,
            },
            &format!("04{place}020000016101016201020001020161016201018001ac020{ordinal}"),
        );
    }
    let all = KeyRange::all();
    check(
        &Message::PartitionsPage {
            bucket: BucketId([7; 32]),
            range: WireRange::of(&all),
            rows_max: 9,
        },
        &format!("05{bucket}02020009"),
    );
    let watched = WireWatched::Item {
        partition,
        sort_key: "sk".into(),
    };
    check(
        &Message::Subscribe { poll: 4, watched },
        &format!("060400{place}02736b"),
    );
    let watched = WireWatched::Range {
        partition,
        range: WireRange::of(&all),
    };
    check(
        &Message::Subscribe { poll: 4, watched },
        &format!("060401{place}020200"),
    );
    check(&Message::Unsubscribe { poll: 4 }, "0704");
    check(
        &Message::Signal {
            poll: 4,
            hash: None,
        },
        "080400",
    );
    check(
        &Message::Signal {
            poll: 4,
            hash: Some(WireHash(5)),
        },
        "0804010500000000000000",
    );
    check(
        &Message::Changes {
            partition,
            range: WireRange::of(&all),
            marker: vec![(WriterId(1), 2)],
            awaited: None,
        },
        &format!("09{place}02020001010200"),
    );
    let selection = WireSelection::of(&keys);
    let marker = vec![(WriterId(1), 2)];
    check(
        &Message::ChangedKeys {
            partition,
            selection,
            marker,
        },
        &format!("0a{place}010201610162010102"),
    );
}

#[test]
fn the_bytes_of_answers_never_change() {
    let clock = || WireClock::of(&Context::from_ascending(vec![(WriterId(1), 2)]).unwrap());
    let mut item = Item::empty();
    item.write(
        Dot {
            writer: WriterId(1),
            time: 2,
        },
        &Context::empty(),
        Value::Tombstone,
    );
    let bytes = hex::encode(item.encode());
    let item = || WireItem::of(&item);
    let length = format!("{:02x}", bytes.len() / 2);
    let hash = WireHash(5);
    let growth = troupe_store::totals::Growth {
        items: 1,
        bytes: -2,
        tombstone_bytes: 3,
    };
    let item_versions = vec![WrittenVersion {
        context: Context::of(Dot {
            writer: WriterId(1),
            time: 2,
        }),
        etag: ETag(5),
        rewritten_bytes: 6,
    }];
    let written = WriteAnswer(Ok(Written {
        growth,
        item_versions,
    }));
    assert_eq!(
        hex::encode(written.encode()),
        "0002030601010102050000000000000006"
    );
    let refusal = troupe_shard::WriteError::TooManyConcurrentValues { max: 9 };
    assert_eq!(hex::encode(WriteAnswer(Err(refusal)).encode()), "010009");
    let digest = DigestAnswer {
        may_vote: true,
        hash: Some(hash),
    };
    assert_eq!(hex::encode(digest.encode()), "01010500000000000000");
    let state = StateAnswer {
        may_vote: false,
        clock: clock(),
        item: WireState::Item(item()),
    };
    assert_eq!(
        hex::encode(state.encode()),
        format!("0001010201{length}{bytes}")
    );
    let state = |item| StateAnswer {
        may_vote: true,
        clock: WireClock::default(),
        item,
    };
    assert_eq!(hex::encode(state(WireState::Missing).encode()), "010000");
    assert_eq!(
        hex::encode(state(WireState::TooLarge(300)).encode()),
        "010002ac02"
    );
    let page = |omitted, rows| PageAnswer {
        progress: StoreProgress::default(),
        may_vote: true,
        clock: clock(),
        omitted,
        rows,
    };
    let states = page(
        None,
        PageRows::States(vec![(Some("k"), vec![("k", item())])]),
    );
    assert_eq!(
        hex::encode(states.encode()),
        format!("0101010200000101016b01016b{length}{bytes}000000")
    );
    let hashes = page(
        Some(hash),
        PageRows::Hashes(vec![(None, vec![("k", hash)])]),
    );
    assert_eq!(
        hex::encode(hashes.encode()),
        "0101010201050000000000000001010001016b0500000000000000000000"
    );
    let larger = page(None, PageRows::TooLarge(300));
    assert_eq!(hex::encode(larger.encode()), "010101020002ac02000000");
    let counters = PartitionCounters {
        entries: 1,
        conflicts: 2,
        values: 3,
        bytes: 4,
    };
    let rows = vec![PartitionRow {
        key: "k".into(),
        counters,
        digest: hash,
    }];
    let partitions = PartitionsAnswer {
        voteless: vec![300],
        upto: None,
        rows,
    };
    assert_eq!(
        hex::encode(partitions.encode()),
        "01ac020001016b010203040500000000000000"
    );
    assert_eq!(
        hex::encode(SubscribeAnswer::Subscribed { may_vote: true }.encode()),
        "0001"
    );
    assert_eq!(hex::encode(SubscribeAnswer::Stopping.encode()), "02");
    let changes = |since| ChangesAnswer {
        progress: StoreProgress::default(),
        may_vote: true,
        reach: Some((WriterId(1), 2)),
        since,
        hashes: Vec::new(),
    };
    assert_eq!(
        hex::encode(changes(WireSince::Everything).encode()),
        "010101020000000000"
    );
    let recent = ChangesAnswer {
        hashes: vec![WireHash(5)],
        ..changes(WireSince::Recent(vec!["k".into()]))
    };
    assert_eq!(
        hex::encode(recent.encode()),
        "010101020101016b010500000000000000000000"
    );
    assert_eq!(
        hex::encode(changes(WireSince::Unseen).encode()),
        "010101020200000000"
    );
    assert_eq!(
        hex::encode(changes(WireSince::Expired).encode()),
        "010101020300000000"
    );
    assert_eq!(
        hex::encode(
            ChangedKeysAnswer {
                upto: Some("k"),
                keys: vec!["a"]
            }
            .encode()
        ),
        "01016b010161"
    );
}

#[test]
fn a_message_beyond_its_bounds_is_refused() {
    let pages = |count, keys, items_max, bytes_max| {
        let selection = WireSelection::Keys(vec!["k".into(); keys]);
        let queries = vec![
            WireQuery {
                selection,
                items_max,
                with_tombstones: true
            };
            count
        ];
        let form = PageForm::States;
        Message::ItemsPage {
            partition: [1; 16],
            queries,
            bytes_max,
            item_bytes_max: 0,
            form,
        }
        .encode()
    };
    let page = |items_max, bytes_max| pages(1, 0, items_max, bytes_max);
    assert_eq!(
        Message::decode(&pages(0, 0, 1, 0)),
        Err(MessageError::Bound("queries"))
    );
    assert_eq!(
        Message::decode(&pages(PAGE_ITEMS_MAX + 1, 0, 1, 0)),
        Err(MessageError::Bound("queries"))
    );
    assert_eq!(
        Message::decode(&pages(2, PAGE_ITEMS_MAX, 1, 0)),
        Err(MessageError::Bound("keys"))
    );
    assert!(Message::decode(&page(1, 0)).is_ok());
    assert_eq!(
        Message::decode(&page(0, 0)),
        Err(MessageError::Bound("items"))
    );
    assert_eq!(
        Message::decode(&page(1, u32::MAX)),
        Err(MessageError::Bound("bytes"))
    );
    let items = |count, bytes_max| {
        let read = WireItemRead {
            partition: [1; 16],
            sort_key: "k",
            bytes_max: Some(bytes_max as u64),
        };
        let reads = vec![read; count];
        Message::decode(&Message::Items { reads, wait_ms: 0 }.encode()).map(drop)
    };
    assert_eq!(
        items(READ_BATCH_ITEMS_MAX, READ_BATCH_ITEM_BYTES_MAX),
        Ok(())
    );
    assert_eq!(
        items(READ_BATCH_ITEMS_MAX + 1, 0),
        Err(MessageError::Bound("reads"))
    );
    assert_eq!(
        items(1, READ_BATCH_ITEM_BYTES_MAX + 1),
        Err(MessageError::Bound("bytes"))
    );
    let nothing = Message::Coordinate {
        version: 1,
        writes: vec![],
        wants_item_versions: false,
        quota: None,
    }
    .encode();
    assert_eq!(
        Message::decode(&nothing),
        Err(MessageError::Bound("writes"))
    );
    assert_eq!(Message::decode(b"\xff"), Err(MessageError::Malformed));
    assert_eq!(
        Message::decode(&[&page(1, 0)[..], b"x"].concat()),
        Err(MessageError::Malformed)
    );
}

#[test]
fn writes_of_several_shards_are_not_one_batch() {
    let one = write(vec![], Value::Tombstone);
    let other = (0..100).map(|number| {
        let key = PartitionKey::new(&format!("pk{number}")).unwrap();
        ItemWrite {
            partition: Partition::new(BucketId([7; 32]), key),
            ..one.clone()
        }
    });
    let other = other
        .into_iter()
        .find(|other| other.partition.shard() != one.partition.shard())
        .unwrap();
    let both = vec![WireWrite::of(&one), WireWrite::of(&other)];
    assert_eq!(WireWrite::open_all(both), Err(MessageError::Malformed));
    let shard = one.partition.shard();
    assert_eq!(
        WireWrite::open_all(vec![WireWrite::of(&one)]),
        Ok((shard, vec![one.clone()]))
    );
}

fn range() -> impl Strategy<Value = KeyRange> {
    let bound = || {
        prop_oneof![
            Just(std::ops::Bound::Unbounded),
            proptest::collection::vec(any::<u8>(), 0..9).prop_map(std::ops::Bound::Included),
            proptest::collection::vec(any::<u8>(), 0..9).prop_map(std::ops::Bound::Excluded),
        ]
    };
    (bound(), bound(), any::<bool>()).prop_map(|(low, high, descending)| KeyRange {
        low,
        high,
        descending,
    })
}

proptest! {
    #[test]
    fn a_range_arrives_as_it_was_sent(range in range(), rows_max in 1..1000_u32) {
        let bucket = BucketId([1; 32]);
        let bytes = Message::PartitionsPage { bucket, range: WireRange::of(&range), rows_max }.encode();
        let Ok(Message::PartitionsPage { range: sent, .. }) = Message::decode(&bytes) else { panic!() };
        prop_assert_eq!(sent.open(), Ok(range));
    }

    #[test]
    fn a_write_arrives_as_it_was_sent(writers in proptest::collection::btree_map(any::<u64>(), any::<u64>(), 0..9), value: Option<Vec<u8>>) {
        let context = writers.into_iter().map(|(writer, time)| (WriterId(writer), time)).collect();
        let write = write(context, value.map_or(Value::Tombstone, |bytes| Value::Bytes(bytes.into())));
        let bytes = Message::Coordinate { version: 1, writes: vec![WireWrite::of(&write)], wants_item_versions: false, quota: None }.encode();
        let Ok(Message::Coordinate { writes, .. }) = Message::decode(&bytes) else { panic!() };
        prop_assert_eq!(WireWrite::open_all(writes), Ok((write.partition.shard(), vec![write])));
    }

    #[test]
    fn arbitrary_bytes_are_no_message_or_one_within_its_bounds(bytes: Vec<u8>) {
        if let Ok(message) = Message::decode(&bytes) {
            prop_assert!(Message::decode(&message.encode()).is_ok());
        }
        let _ = PageAnswer::decode(&bytes).and_then(|page| page.clock.clone().open());
        let _ = ChangedKeysAnswer::decode(&bytes);
        let _ = (PartitionsAnswer::decode(&bytes), ChangesAnswer::decode(&bytes), StateAnswer::decode(&bytes));
    }
}

fn transaction(body: TransactionBody) -> Transaction {
    let partition = Partition::new(BucketId([7; 32]), PartitionKey::new("pk").unwrap());
    let once = Idempotency {
        id: TransactionId {
            time_ms: 5,
            hash: [8; 16],
        },
        fingerprint: [8; 8],
    };
    Transaction {
        partition,
        once: Some(once),
        body,
        answer_bytes_max: 300,
        quota: None,
    }
}

fn take(kind: TakeKind, items_max: usize) -> TransactionBody {
    TransactionBody::Take(TakeQuery {
        kind,
        items_max,
        will_wait: true,
    })
}

#[test]
fn the_bytes_of_a_transaction_never_change() {
    let value = || Value::Bytes(b"v"[..].into());
    let one = |action, bytes| {
        let sort_key = SortKey::new("k").unwrap();
        let condition = Some(Condition::Exists);
        let operation = ItemOperation {
            sort_key,
            condition,
            wants_values: false,
            action: Some(action),
        };
        (
            TransactionBody::Operations(vec![operation]),
            format!("0001016b01010001{bytes}"),
        )
    };
    for (body, bytes) in [
        one(ItemAction::Set(value()), "00010176"),
        one(
            ItemAction::Insert(Context::empty(), Value::Tombstone),
            "010000",
        ),
        one(
            ItemAction::Add {
                amount: -1,
                min: None,
                max: Some(2),
                expiry: None,
            },
            "020100010400",
        ),
        one(ItemAction::Touch(None), "0300"),
        one(
            ItemAction::Enqueue {
                value: value(),
                delay_ms: 9,
            },
            "0401017609",
        ),
        one(
            ItemAction::Requeue {
                delay_ms: 9,
                reason: transaction::RequeueReason::Retry,
            },
            "050900",
        ),
        (
            take(TakeKind::Delete(KeyRange::all()), 2),
            "01000202000201".to_owned(),
        ),
        (
            take(TakeKind::Lease { lease_ms: 9 }, 2),
            "0101090201".to_owned(),
        ),
    ] {
        let sent = transaction(body);
        let encoded = encode(&WireTransaction::of(&sent));
        let expected = format!(
            "{}02706b0105{}{bytes}ac0200",
            "07".repeat(32),
            "08".repeat(24)
        );
        assert_eq!(hex::encode(&encoded), expected);
        assert_eq!(
            decode::<WireTransaction<'_>>(&encoded).unwrap().open(),
            Ok(sent)
        );
    }
}

#[test]
fn a_transaction_without_items_or_with_too_many_is_refused() {
    let too_many = take(TakeKind::Lease { lease_ms: 1 }, CONDITIONAL_ITEMS_MAX + 1);
    for body in [TransactionBody::Operations(Vec::new()), too_many] {
        assert!(WireTransaction::of(&transaction(body)).open().is_err());
    }
}
