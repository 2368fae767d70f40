//! Golden tests of the encodings that are stored on disk or kept by clients.

use super::{bytes, context, dot, key};
use crate::{Context, Item, SeenMarker, Value};
use troupe_base::ids::{PartitionHash, WriterId};

const A: u64 = 0x0102_0304_0506_0708;

#[test]
fn the_bytes_of_an_item_never_change() {
    let mut item = Item::empty();
    item.write(dot(A, 300), &Context::empty(), bytes("old"));
    item.write(dot(A, 301), &item.token_context(), bytes("hi"));
    item.write(dot(u64::MAX, 302), &context(&[(3, 1)]), Value::Tombstone);
    item.fill(&context(&[(u64::MAX, 303)]));
    let expected = concat!(
        "03", // three branches
        "0300000000000000",
        "01", // writer id, seen up to 1
        "00", // no sibling
        "0807060504030201",
        "00", // writer id, seen up to its newest sibling
        "01",
        "ad02",
        "01",
        "02",
        "6869", // one sibling: 301, bytes, two of them, `hi`
        "ffffffffffffffff",
        "af02", // writer id, seen up to 303
        "01",
        "ae02",
        "00", // one sibling: 302, tombstone
    );
    assert_eq!(hex::encode(item.encode()), expected);
    assert_eq!(Item::decode(&hex::decode(expected).unwrap()), Some(item));
}

#[test]
fn an_explicit_seen_time_must_be_above_the_newest_sibling() {
    // One writer id with the value `hi` at 301.
    let is_item = |seen: &str| {
        Item::decode(&hex::decode(format!("010807060504030201{seen}01ad0201026869")).unwrap())
            .is_some()
    };
    let [implicit, at_300, at_301, at_302] = ["00", "ac02", "ad02", "ae02"].map(is_item);
    assert!(implicit && at_302 && !at_300 && !at_301);
}

#[test]
fn the_hash_of_a_state_never_changes() {
    let mut item = Item::empty();
    assert_eq!(item.state_hash(), 0);
    item.write(dot(A, 300), &Context::empty(), bytes("old"));
    assert_eq!(item.state_hash(), 0x1240_f5ff_906b_dd20);
    item.write(dot(2, 301), &Context::empty(), Value::Tombstone);
    assert_eq!(item.state_hash(), 0xea83_9f51_3c9c_5338);
}

#[test]
fn the_text_of_a_token_never_changes() {
    let context = context(&[(1, 2), (0x0102_0304_0506_0708, 0x1112_1314_1516_1718)]);
    let text = "Hw52TxQO4kYAAAAAAAAAAQAAAAAAAAACAQIDBAUGBwgREhMUFRYXGA";
    assert_eq!(
        key().seal_token(PartitionHash([5; 16]), "sk", &context),
        text
    );
    assert_eq!(
        key().open_token(PartitionHash([5; 16]), "sk", text),
        Ok(context)
    );
}

#[test]
fn the_text_of_a_marker_never_changes() {
    let marker = SeenMarker {
        seen: vec![(WriterId(9), 4), (WriterId(1), 2)],
    };
    let text = "SXHrC8DnqA3smUztTILcis4Ze5PmG5VG9kBZEZ7Rda00Ryuth6-Qww";
    assert_eq!(key().seal_marker(PartitionHash([5; 16]), &marker), text);

    let portable = "8H-ysRxE44vBkISz0sxVPEoy421jB70nAN4BFNbD9Nwqe-Z54dXpR-XY7gfKljPh";
    let upgraded = key().in_format(troupe_base::format::FormatVersion::V0_2);
    assert_eq!(
        upgraded.seal_marker(PartitionHash([5; 16]), &marker),
        portable
    );
    for text in [text, portable] {
        assert_eq!(
            key().open_marker(PartitionHash([5; 16]), text),
            Ok(marker.clone())
        );
    }
}

#[test]
fn a_dot_that_was_overwritten_before_it_arrived_follows_the_branches() {
    let mut item = Item::empty();
    item.write(dot(1, 2), &Context::only(dot(3, 300)), Value::Tombstone);
    let branches = "01010000000000000000010200";
    assert_eq!(hex::encode(item.encode()), format!("{branches}03ac02"));
    let decode = |dots: &str| {
        Item::decode(&hex::decode(format!("{branches}{dots}")).unwrap()).map(Item::into_owned)
    };
    assert_eq!(decode("03ac02"), Some(item));
    assert_eq!(
        ["0102", "03020302", "03020301"].map(decode),
        [None, None, None],
        "covered, or out of order"
    );
}
