//! Which pollers are woken, and which changes a range reader receives.

use super::*;
use troupe_base::ids::{PartitionHash, WriterId};
use troupe_causality::SeenMarker;
use troupe_store::range::KeyRange;

fn watched_partition() -> PartitionHash {
    partition("p")
}

fn partition(name: &str) -> PartitionHash {
    Partition::new(BucketId([1; 32]), PartitionKey::new(name).unwrap()).hash
}

fn key(name: &str) -> ItemKey {
    ItemKey {
        partition: watched_partition(),
        sort_key: SortKey::new(name).unwrap(),
    }
}

fn subscribe(shard: &mut ShardCore, poll: u64, watched: Watched) {
    assert_eq!(
        shard.feed(
            NOW,
            Event::Subscribe {
                poll: PollId(poll),
                watched
            }
        ),
        vec![]
    );
}

/// Writes and commits the keys in one batch, and returns the pollers that are woken.
fn woken_by(shard: &mut ShardCore, batch: u64, keys: &[&str]) -> Vec<u64> {
    let writes: Vec<ItemWrite> = keys
        .iter()
        .map(|key| {
            write(0, key, &Context::empty(), b"v", None)
                .writes
                .remove(0)
        })
        .collect();
    let plan = sole_plan();
    let id = RequestId(batch);
    let planned = shard.feed(
        NOW,
        Request {
            id,
            writes,
            stored: None,
            plan,
        },
    );
    assert!(
        matches!(planned.as_slice(), [Effect::Persist { .. }]),
        "{planned:?}"
    );
    let mut effects = shard.feed(NOW, persisted(batch)).into_iter();
    assert_eq!(
        effects.next(),
        Some(Effect::Answer {
            request: RequestId(batch),
            result: Ok(())
        })
    );
    let poll = |effect| match effect {
        Effect::Wake { poll } => poll.0,
        other @ (Effect::Persist { .. }
        | Effect::SendMerge { .. }
        | Effect::Answer { .. }
        | Effect::ScheduleTick) => {
            panic!("{other:?}")
        }
    };
    effects.map(poll).collect()
}

#[test]
fn a_commit_wakes_each_poll_that_watches_it_once_and_no_other() {
    let mut shard = shard();
    subscribe(&mut shard, 1, Watched::Item(key("a1")));
    subscribe(&mut shard, 2, Watched::Item(key("b")));
    subscribe(
        &mut shard,
        3,
        Watched::Range(watched_partition(), KeyRange::prefix("a")),
    );
    subscribe(
        &mut shard,
        4,
        Watched::Range(watched_partition(), KeyRange::all()),
    );
    subscribe(
        &mut shard,
        5,
        Watched::Range(partition("q"), KeyRange::all()),
    );
    assert_eq!(woken_by(&mut shard, 0, &["a1", "a2", "a1"]), [1, 3, 4]);
    assert_eq!(woken_by(&mut shard, 1, &["b"]), [2, 4]);
    assert_eq!(woken_by(&mut shard, 2, &["c"]), [4]);
}

#[test]
fn an_unsubscribed_poller_is_neither_woken_nor_counted() {
    let mut shard = shard();
    subscribe(&mut shard, 1, Watched::Item(key("a")));
    subscribe(&mut shard, 2, Watched::Item(key("a")));
    subscribe(
        &mut shard,
        3,
        Watched::Range(watched_partition(), KeyRange::all()),
    );
    for gone in [1, 3, 3, 99] {
        assert_eq!(
            shard.feed(NOW, Event::Unsubscribe { poll: PollId(gone) }),
            vec![]
        );
    }
    assert_eq!(shard.poller_count(), 1);
    assert_eq!(woken_by(&mut shard, 0, &["a"]), [2]);
}

#[test]
fn a_refused_write_wakes_no_poller() {
    let mut shard = shard();
    subscribe(&mut shard, 1, Watched::Item(key("a")));
    shard.feed(NOW, write(1, "a", &Context::empty(), b"v", None));
    let full = PersistError::Full(CommitError::MapFull);
    let effects = shard.feed(
        NOW,
        Event::Persisted {
            batch: BatchId(0),
            result: Err(full.clone()),
        },
    );
    assert_eq!(
        effects,
        vec![Effect::Answer {
            request: RequestId(1),
            result: Err(full.into())
        }]
    );
}

fn meta(writers: &[u64], watermark: u64) -> ShardMeta {
    ShardMeta::new(
        Epoch(1),
        writers.iter().copied().map(WriterId).collect(),
        watermark,
    )
}

fn reopened(meta: ShardMeta, epoch: u64) -> ShardCore {
    ShardCore::open(
        index(),
        NODE,
        Some(meta),
        Epoch(epoch),
        ShardLimits::default(),
        FENCE,
        [9; 32],
    )
}

fn since(shard: &ShardCore, writer: u64, time: u64) -> Since {
    let marker = SeenMarker {
        seen: vec![(WriterId(writer), time)],
    };
    shard
        .changes(NOW, watched_partition(), &KeyRange::all(), &marker)
        .unwrap()
        .since
}

#[test]
fn a_marker_of_a_writer_that_the_shard_does_not_know_has_seen_nothing() {
    assert_eq!(since(&shard(), 5, 10), Since::Everything);
    assert_eq!(
        since(&reopened(meta(&[5], 90), 2), 6, 10),
        Since::Everything
    );
}

#[test]
fn a_marker_of_any_earlier_writer_keeps_its_sequence_number() {
    for epoch in [1, 2] {
        assert_eq!(
            since(&reopened(meta(&[9, 5, 7], 90), epoch), 5, 40),
            Since::Unseen
        );
    }
}

#[test]
fn a_restart_neither_repeats_what_was_seen_nor_hides_what_was_not() {
    let clean = reopened(meta(&[5], 90), 1);
    assert_eq!(
        since(&clean, 5, 90),
        Since::Recent(vec![]),
        "the marker that the shard gives out at once"
    );
    assert_eq!(
        since(&clean, 5, 80),
        Since::Unseen,
        "what came between was not kept in memory"
    );

    let unclean = reopened(meta(&[5], 90), 2);
    assert_eq!(
        since(&unclean, 5, 90),
        Since::Recent(vec![]),
        "nothing above its watermark is stored"
    );
    assert_eq!(since(&unclean, 5, 89), Since::Unseen);
    assert_eq!(
        since(&unclean, 5, 200),
        Since::Recent(vec![]),
        "what an older image lacks is not seen in it"
    );
}

/// Regression: after every clean restart, range polls of a shard with no write in this epoch
/// returned the whole range again.
#[test]
fn an_idle_shard_keeps_its_markers_over_clean_restarts() {
    for meta in [None, Some(meta(&[5], 90))] {
        let open = |seed| {
            ShardCore::open(
                index(),
                NODE,
                meta.clone(),
                Epoch(2),
                ShardLimits::default(),
                FENCE,
                [seed; 32],
            )
        };
        let marker = open(1)
            .changes(
                NOW,
                watched_partition(),
                &KeyRange::all(),
                &SeenMarker::default(),
            )
            .unwrap()
            .marker;
        let mut restarted = open(2);
        assert_eq!(
            restarted
                .changes(NOW, watched_partition(), &KeyRange::all(), &marker)
                .unwrap()
                .since,
            Since::Recent(vec![])
        );
        woken_by(&mut restarted, 0, &["k"]);
        let keys = vec![SortKey::new("k").unwrap()];
        assert_eq!(
            restarted
                .changes(NOW, watched_partition(), &KeyRange::all(), &marker)
                .unwrap()
                .since,
            Since::Recent(keys)
        );
    }
}

#[test]
fn shards_and_epochs_begin_with_writer_ids_of_their_own() {
    let reach = |shard: usize, epoch| {
        let shard = ShardIndex::new(shard).unwrap();
        let core = ShardCore::open(
            shard,
            NODE,
            None,
            Epoch(epoch),
            ShardLimits::default(),
            FENCE,
            [8; 32],
        );
        core.changes(
            NOW,
            watched_partition(),
            &KeyRange::all(),
            &SeenMarker::default(),
        )
        .unwrap()
        .marker
        .seen[0]
            .0
    };
    let mut writers: Vec<_> = (0..1024)
        .flat_map(|shard| [reach(shard, 1), reach(shard, 2)])
        .collect();
    writers.sort_unstable();
    writers.dedup();
    assert_eq!(writers.len(), 2048);
}

/// An older image is restored and issues a marker. Then a newer image is restored. Both have the
/// same writer id and watermark, but only the newer one has the writes made in between.
#[test]
fn a_marker_of_one_image_has_not_seen_what_only_another_one_holds() {
    let mut older = reopened(meta(&[5], 90), 2);
    let marker = older
        .changes(
            NOW,
            watched_partition(),
            &KeyRange::all(),
            &SeenMarker::default(),
        )
        .unwrap()
        .marker;
    assert_eq!(
        older
            .changes(NOW, watched_partition(), &KeyRange::all(), &marker)
            .unwrap()
            .since,
        Since::Recent(vec![])
    );

    let newer = ShardCore::open(
        index(),
        NODE,
        Some(meta(&[5], 90)),
        Epoch(3),
        ShardLimits::default(),
        FENCE,
        [8; 32],
    );
    assert_eq!(
        newer
            .changes(NOW, watched_partition(), &KeyRange::all(), &marker)
            .unwrap()
            .since,
        Since::Everything
    );

    woken_by(&mut older, 0, &["k"]);
    let keys = vec![SortKey::new("k").unwrap()];
    assert_eq!(
        older
            .changes(NOW, watched_partition(), &KeyRange::all(), &marker)
            .unwrap()
            .since,
        Since::Recent(keys)
    );
}

#[test]
fn changes_are_limited_to_the_requested_range_and_partition() {
    let mut shard = shard();
    woken_by(&mut shard, 0, &["x"]);
    let marker = shard
        .changes(
            NOW,
            watched_partition(),
            &KeyRange::all(),
            &SeenMarker::default(),
        )
        .unwrap()
        .marker;
    woken_by(&mut shard, 1, &["b", "a1", "a2", "a1"]);
    let keys = |partition, range: &KeyRange| match shard
        .changes(NOW, partition, range, &marker)
        .unwrap()
        .since
    {
        Since::Recent(keys) => keys
            .iter()
            .map(|key| key.as_str().to_owned())
            .collect::<Vec<_>>(),
        other @ (Since::Everything | Since::Unseen) => panic!("{other:?}"),
    };
    assert_eq!(
        keys(watched_partition(), &KeyRange::all()),
        ["a1", "a2", "b"],
        "each once, in order"
    );
    assert_eq!(
        keys(watched_partition(), &KeyRange::prefix("a")),
        ["a1", "a2"]
    );
    assert_eq!(keys(partition("q"), &KeyRange::all()), [""; 0]);
}
