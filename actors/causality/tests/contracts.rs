//! Tests of the properties that dependent crates rely on besides the causality laws: size bounds,
//! views of an item, tags and markers.

use super::{bytes, context, dot, key};
use crate::{Context, ETag, Expiry, Item, MarkerError, SeenMarker, TokenKey, Value};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{PartitionHash, WriterId};
use troupe_base::limits::{MARKER_BYTES_MAX, TOKEN_WRITERS_MAX};

const PARTITION: PartitionHash = PartitionHash([3; 16]);

/// Concurrent values, each with its writer id and time.
fn item(values: impl IntoIterator<Item = (u64, u64, Value<'static>)>) -> Item<'static> {
    let mut item = Item::empty();
    for (writer, time, value) in values {
        item.write(dot(writer, time), &Context::empty(), value);
    }
    item
}

fn expiring(at_ms: u64) -> Value<'static> {
    Value::until(b"a"[..].into(), Expiry::at_ms(at_ms))
}

#[test]
fn a_context_only_grows_and_reports_when_it_does() {
    let mut raised = Context::of(dot(2, 5));
    let changes = [(2, 4), (2, 5), (2, 6), (1, 0), (3, 1)]
        .map(|(writer, time)| raised.raise(WriterId(writer), time));
    assert_eq!(changes, [false, false, true, false, true]);
    raised.join(&context(&[(2, 1), (3, 7), (4, 2)]));
    assert_eq!(raised, context(&[(2, 6), (3, 7), (4, 2)]));
}

#[test]
fn a_context_from_a_peer_names_each_writer_once() {
    let received = |writers: [u64; 2]| {
        let sent = postcard::to_vec(&writers.map(|writer| (WriterId(writer), 5_u64))[..]).unwrap();
        postcard::from_bytes::<Context>(&sent).ok()
    };
    assert_eq!(
        [[1, 2], [1, 1], [2, 1]].map(received),
        [Some(context(&[(1, 5), (2, 5)])), None, None]
    );
}

#[test]
fn the_bound_of_an_encoding_allows_for_the_longest_form_of_each_field() {
    assert_eq!(
        Item::encoded_bytes_max(3, 1000),
        10 + 28 * TOKEN_WRITERS_MAX as u64 + 3 * 35 + 1000
    );
    let longest = item(
        (1..=TOKEN_WRITERS_MAX as u64).map(|writer| (writer, u64::MAX - 1, expiring(1 << 42))),
    );
    let count = longest.sibling_count() as u64;
    assert!(longest.encoded_bytes() as u64 <= Item::encoded_bytes_max(count, count));
}

#[test]
fn an_item_tells_its_live_writers_from_those_that_it_only_covers() {
    let old = item([(1, 5, bytes("a")), (2, 6, bytes("b"))]);
    let mut new = old.clone();
    new.write(dot(3, 7), &context(&[(1, 5)]), bytes("c"));
    assert_eq!((new.branches().len(), new.live_writer_count()), (3, 2));
    assert_eq!(
        [1, 3, 4].map(|writer| new.newest_time_of(WriterId(writer))),
        [5, 7, 0]
    );
    assert_eq!(
        new.writers_of_other_values(&old).collect::<Vec<_>>(),
        [WriterId(1), WriterId(3)]
    );
    let unseen = |context| {
        new.siblings_not_covered_by(&context)
            .map(|(dot, _)| dot)
            .collect::<Vec<_>>()
    };
    assert_eq!(unseen(old.token_context()), [dot(3, 7)]);
    assert!(new.is_covered_by(&new.token_context()) && !new.is_covered_by(&old.token_context()));
    assert!(
        new.is_known_to(&context(&[(1, 5), (2, 6), (3, 7)]))
            && !new.is_known_to(&new.token_context())
    );
    assert!(Item::empty().is_empty() && !new.is_empty());
}

#[test]
fn copies_of_an_item_are_equal_and_its_bytes_can_be_replaced() {
    let original = item([(1, 5, bytes("a")), (2, 6, Value::Tombstone)]);
    let mut copy = original.borrowed().into_owned();
    assert_eq!(copy, original);
    copy.siblings_mut()
        .filter_map(|(_, value)| value.bytes_mut())
        .for_each(|bytes| bytes.to_mut().push(b'b'));
    assert_eq!(copy, item([(1, 5, bytes("ab")), (2, 6, Value::Tombstone)]));
}

#[test]
fn a_clock_that_covers_nothing_of_a_writer_adds_no_branch() {
    let mut filled = Item::empty();
    filled.fill(&context(&[(1, 0)]));
    assert_eq!(filled, Item::empty());
}

#[test]
fn the_same_bytes_get_another_tag_when_they_are_written_again() {
    let [first, second] = [5, 6].map(|time| item([(1, time, bytes("a"))]).etag());
    assert!(first != second && first != ETag::ABSENT);
    assert_eq!(item([(1, 5, Value::Tombstone)]).etag(), ETag::ABSENT);
}

#[test]
fn the_hash_that_anti_entropy_compares_never_changes() {
    assert_eq!(
        item([
            (1, 5, bytes("a")),
            (1, 6, Value::Tombstone),
            (2, 7, expiring(300))
        ])
        .written_hash(),
        0x1da0_e0ff_df78_74a7
    );
}

#[test]
fn the_schedule_keeps_only_the_moment_of_an_expiry() {
    let expiry = Expiry::after(
        ClusterTime {
            untrusted_ms: 200,
            ..WallMs(500).into()
        },
        100,
    )
    .unwrap();
    assert_eq!(Some(expiry.scheduled()), Expiry::at_ms(600));
    assert_eq!(
        item([(1, 5, expiring(700)), (1, 6, expiring(600))]).next_expiry(),
        Expiry::at_ms(600)
    );
}

#[test]
fn a_token_with_the_most_writers_opens_although_values_have_expired() {
    let mut full = item((1..=TOKEN_WRITERS_MAX as u64).map(|writer| (writer, 5, expiring(300))));
    full.expire(WallMs(300));
    let token = key().seal_item(PARTITION, "sk", &full);
    assert_eq!(
        key().open_token(PARTITION, "sk", &token),
        Ok(full.token_context())
    );
}

#[test]
fn a_marker_keeps_its_sequence_numbers_and_its_latest_time_of_issue() {
    let marker = SeenMarker {
        seen: vec![(WriterId(1), 5), (WriterId(2), 6)],
    };
    let reissued = marker.issued_at(WallMs(100)).issued_at(WallMs(200));
    assert_eq!(
        (marker.issued(), reissued.issued()),
        (None, Some(WallMs(200)))
    );
    assert_eq!(reissued.sequence_numbers().collect::<Vec<_>>(), marker.seen);
}

#[test]
fn only_text_above_the_limit_is_too_long() {
    let is_too_long =
        |length| key().open_marker(PARTITION, &"A".repeat(length)) == Err(MarkerError::TooLong);
    let limit = MARKER_BYTES_MAX.div_ceil(3) * 4;
    assert_eq!([limit, limit + 1].map(is_too_long), [false, true]);
}

#[test]
fn a_key_opens_what_the_other_keys_of_its_cluster_sealed_and_is_never_printed() {
    let marker = SeenMarker {
        seen: vec![(WriterId(1), 5)],
    };
    let text = TokenKey::new(&[8; 32]).seal_marker(PARTITION, &marker);
    assert_eq!(
        key()
            .opening([[8; 32]].iter())
            .open_marker(PARTITION, &text),
        Ok(marker)
    );
    assert_eq!(format!("{:?}", key()), "TokenKey(secret)");
}

#[test]
fn a_write_discards_only_the_equal_values_that_end_no_later() {
    let other = Value::until(b"b"[..].into(), Expiry::at_ms(100));
    let values = [
        expiring(100),
        expiring(200),
        expiring(300),
        bytes("a"),
        other,
    ];
    let kept = |new| {
        let mut item = item(
            (1..)
                .zip(values.clone())
                .map(|(time, value)| (1, time, value)),
        );
        item.discard_repeated(&new);
        item.siblings().map(|(dot, _)| dot.time).collect::<Vec<_>>()
    };
    assert_eq!(kept(expiring(200)), [3, 4, 5]);
    assert_eq!(kept(bytes("a")), [4, 5]);
}

#[test]
fn stripping_removes_all_that_filling_added() {
    let stored = item([(1, 5, bytes("a"))]);
    let clock = context(&[(1, 9), (2, 9)]);
    let mut state = stored.clone();
    state.fill(&clock);
    state.strip(&clock);
    assert_eq!(state, stored);
}
