//! Tests that forged or malformed input is rejected and never causes a panic.

use super::{bytes, context, dot, key};
use crate::{Context, Item, MarkerError, SeenMarker, TokenError, TokenKey, Value};
use proptest::prelude::*;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{PartitionHash, WriterId};
use troupe_base::limits::{MARKER_BYTES_MAX, TOKEN_BYTES_MAX};

const HERE: PartitionHash = PartitionHash([1; 16]);
const ELSEWHERE: PartitionHash = PartitionHash([2; 16]);
const ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

fn seal(context: &Context) -> String {
    key().seal_token(HERE, "sk", context)
}

fn open(token: &str) -> Result<Context, TokenError> {
    key().open_token(HERE, "sk", token)
}

fn token() -> String {
    seal(&context(&[(3, 5), (8, 13)]))
}

fn marker() -> SeenMarker {
    SeenMarker {
        seen: vec![(WriterId(3), 5)],
    }
}

fn wide_context(writer_count: u64) -> Context {
    Context::from_ascending(
        (0..writer_count)
            .map(|writer| (WriterId(writer), u64::MAX))
            .collect(),
    )
    .unwrap()
}

#[test]
fn a_token_with_any_one_character_changed_is_refused() {
    let token = token();
    for at in 0..token.len() {
        for other in ALPHABET
            .chars()
            .filter(|other| !token[at..].starts_with(*other))
        {
            let changed = format!("{}{other}{}", &token[..at], &token[at + 1..]);
            assert!(open(&changed).is_err(), "{changed}");
        }
    }
}

#[test]
fn a_token_that_is_cut_or_stretched_is_refused() {
    let token = token();
    for kept in 0..token.len() {
        assert!(open(&token[..kept]).is_err(), "{kept} characters");
    }
    for tail in ["A", "=", "==", " ", "\n", &token] {
        assert!(open(&format!("{token}{tail}")).is_err(), "{tail:?}");
    }
    let pairs_alone = &token[token.len() - 42..];
    assert!(open(pairs_alone).is_err());
}

#[test]
fn a_token_serves_its_item_alone() {
    assert_eq!(open(&token()), Ok(context(&[(3, 5), (8, 13)])));
    for (partition, sort_key) in [
        (ELSEWHERE, "sk"),
        (HERE, "sl"),
        (HERE, "s"),
        (HERE, "skk"),
        (HERE, ""),
    ] {
        assert_eq!(
            key().open_token(partition, sort_key, &token()),
            Err(TokenError::Forged),
            "{sort_key}"
        );
    }
}

/// Clients influence both the sort key and the first pair, so 16 bytes of one must not be accepted
/// as the other.
#[test]
fn bytes_moved_from_the_sort_key_into_a_token_break_its_seal() {
    let pair = "writeridtimetime";
    let long = key().seal_token(HERE, &format!("sk{pair}"), &Context::empty());
    let mac =
        base64::Engine::decode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, long).unwrap();
    let moved = [&mac[..], pair.as_bytes()].concat();
    let text = base64::Engine::encode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, moved);
    assert_eq!(open(&text), Err(TokenError::Forged));
}

#[test]
fn a_token_under_another_key_is_forged() {
    let foreign = TokenKey::new(&[8; 32]).seal_token(HERE, "sk", &context(&[(3, 5)]));
    assert_eq!(open(&foreign), Err(TokenError::Forged));
}

#[test]
fn a_token_in_the_form_of_other_servers_is_forged() {
    let xor_of_all = 3u64 ^ 5;
    let words = [xor_of_all, 3, 5].map(u64::to_be_bytes).concat();
    let text = base64::Engine::encode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, words);
    assert_eq!(open(&text), Err(TokenError::Forged));
}

#[test]
fn the_widest_token_is_read_back_and_a_wider_one_is_refused_unread() {
    let writer_count_max = (TOKEN_BYTES_MAX as u64 - 8) / 16;
    let widest = wide_context(writer_count_max);
    assert_eq!(open(&seal(&widest)), Ok(widest));
    let wider = seal(&wide_context(writer_count_max + 1));
    assert_eq!(open(&wider), Err(TokenError::TooLong));
}

#[test]
fn a_token_of_an_empty_context_is_valid() {
    let empty = seal(&Context::empty());
    assert_eq!(open(&empty), Ok(Context::empty()));
}

#[test]
fn a_marker_is_valid_only_for_its_partition() {
    let text = key().seal_marker(HERE, &marker());
    assert_eq!(key().open_marker(HERE, &text), Ok(marker()));
    let with_other_key = TokenKey::new(&[8; 32]).opening([[7; 32]].iter());
    assert_eq!(with_other_key.open_marker(HERE, &text), Ok(marker()));
    assert_eq!(
        key().open_marker(ELSEWHERE, &text),
        Err(MarkerError::Forged)
    );
}

#[test]
fn a_portable_marker_is_read_with_the_keys_of_any_backup_and_by_nobody_else() {
    let text = key()
        .in_format(FormatVersion::V0_2)
        .seal_marker(HERE, &marker());
    let other = TokenKey::new(&[8; 32]);
    for (cluster, opened) in [(key(), Ok(marker())), (other, Err(MarkerError::Forged))] {
        let secret = cluster.marker_keys();
        for keys in [secret, &secret.portable()] {
            assert_eq!(keys.open(HERE, &text), opened);
            assert_eq!(keys.open(ELSEWHERE, &text), Err(MarkerError::Forged));
        }
    }
}

/// The holder of a backup can seal any inner part, but cannot compute the issuer's MAC for it.
#[test]
fn a_cluster_rejects_a_portable_marker_without_its_own_mac() {
    let key = key().in_format(FormatVersion::V0_2);
    let [one, other] = [marker(), SeenMarker::default()].map(|it| key.seal_marker(HERE, &it));
    let spliced = format!("{}{}", &other[..8], &one[8..]);
    assert_eq!(
        key.marker_keys().portable().open(HERE, &spliced),
        Ok(marker())
    );
    assert_eq!(key.open_marker(HERE, &spliced), Err(MarkerError::Forged));
}

#[test]
fn markers_are_portable_only_once_all_nodes_can_read_them() {
    let text = key()
        .in_format(FormatVersion::FIRST)
        .seal_marker(HERE, &marker());
    assert_eq!(text, key().seal_marker(HERE, &marker()));
    let upgraded = key().in_format(FormatVersion::V0_2);
    assert_eq!(upgraded.open_marker(HERE, &text), Ok(marker()));
}

#[test]
fn a_token_is_no_marker_and_a_marker_is_no_token() {
    let marker_text = key().seal_marker(HERE, &marker());
    assert_eq!(open(&marker_text), Err(TokenError::Forged));
    assert_eq!(
        key().open_token(HERE, "", &marker_text),
        Err(TokenError::Forged)
    );
    let token_text = seal(&context(&[(3, 5)]));
    assert_eq!(
        key().open_marker(HERE, &token_text),
        Err(MarkerError::Forged)
    );
}

#[test]
fn an_overlong_marker_is_refused_unread() {
    let seen = (0..MARKER_BYTES_MAX as u64 / 16 + 1)
        .map(|writer| (WriterId(writer), 1))
        .collect();
    let text = key().seal_marker(HERE, &SeenMarker { seen });
    assert_eq!(key().open_marker(HERE, &text), Err(MarkerError::TooLong));
}

#[test]
fn the_key_does_not_show_in_debug_output() {
    assert_eq!(format!("{:?}", key()), "TokenKey(secret)");
}

fn sample_item() -> Item<'static> {
    let mut item = Item::empty();
    item.write(dot(7, 300), &Context::empty(), bytes("one"));
    item.write(dot(7, 301), &Context::empty(), bytes(""));
    item.write(dot(9, 2), &context(&[(7, 300), (8, 4)]), Value::Tombstone);
    item
}

#[test]
fn an_item_that_is_cut_or_stretched_is_not_an_item() {
    let encoded = sample_item().encode();
    for kept in 0..encoded.len() {
        assert_eq!(Item::decode(&encoded[..kept]), None, "{kept} bytes");
    }
    assert_eq!(Item::decode(&[&encoded[..], &[0]].concat()), None);
}

#[test]
fn an_item_whose_order_is_broken_is_not_an_item() {
    let branch = |writer: u8, seen: u8, times: &[u8]| {
        let mut row = vec![writer, 0, 0, 0, 0, 0, 0, 0, seen, times.len() as u8];
        row.extend(times.iter().flat_map(|&time| [time, 0]));
        row
    };
    let item = |branches: &[Vec<u8>]| [vec![branches.len() as u8], branches.concat()].concat();
    assert!(Item::decode(&item(&[branch(1, 0, &[1, 2]), branch(2, 7, &[6])])).is_some());
    assert_eq!(
        Item::decode(&item(&[branch(2, 0, &[1]), branch(1, 0, &[1])])),
        None,
        "writers descend"
    );
    assert_eq!(
        Item::decode(&item(&[branch(1, 0, &[1]), branch(1, 0, &[2])])),
        None,
        "a writer twice"
    );
    assert_eq!(
        Item::decode(&item(&[branch(1, 0, &[2, 1])])),
        None,
        "times descend"
    );
    assert_eq!(
        Item::decode(&item(&[branch(1, 0, &[1, 1])])),
        None,
        "a dot twice"
    );
    let endless = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
    assert_eq!(Item::decode(&endless), None, "a count that no memory holds");
}

/// Any bytes that decode yield a well-formed item that survives a round trip.
fn check_any_bytes(bytes: &[u8]) {
    if let Some(item) = Item::decode(bytes) {
        assert_eq!(Item::decode(&item.encode()), Some(item.clone()));
        assert!(item.is_covered_by(&item.token_context()));
    }
}

proptest! {
    #[test]
    fn no_bytes_make_the_item_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        check_any_bytes(&bytes);
    }

    #[test]
    fn no_damage_to_an_item_makes_the_decoder_panic(at in any::<prop::sample::Index>(), flip in 1..=255u8) {
        let mut encoded = sample_item().encode();
        let at = at.index(encoded.len());
        encoded[at] ^= flip;
        check_any_bytes(&encoded);
    }

    #[test]
    fn no_text_opens_that_was_not_sealed_here(text in any::<String>(), words in "[A-Za-z0-9_-]{0,200}") {
        for text in [text, words] {
            prop_assert!(open(&text).is_err());
            prop_assert!(key().open_marker(HERE, &text).is_err());
        }
    }

    #[test]
    fn sealed_text_opens_with_the_same_key(
        pairs in prop::collection::btree_map(any::<u64>(), any::<u64>(), 0..40)
    ) {
        let pairs: Vec<_> = pairs.into_iter().map(|(writer, time)| (WriterId(writer), time)).collect();
        let context = Context::from_ascending(pairs.clone()).unwrap();
        prop_assert_eq!(open(&seal(&context)), Ok(context));
        let marker = SeenMarker { seen: pairs };
        prop_assert_eq!(key().open_marker(HERE, &key().seal_marker(HERE, &marker)), Ok(marker));
    }
}
