//! Serializes items as JSON.

use super::expiry::push_expiries;
use super::item_version::push_etag;
use crate::http::json::{push_base64, push_list, push_string};
use std::ptr;
use troupe_base::ids::PartitionHash;
use troupe_causality::{Context, Item, TokenKey, Value};

/// Appends the item's distinct values as a JSON list of base64 strings, with `null` for a
/// tombstone.
pub(crate) fn push_values(out: &mut Vec<u8>, item: &Item<'_>) {
    if item.sibling_count() == 1 {
        // Fast path for the common case of one value, which needs no deduplication and no
        // allocation.
        push_list(out, item.siblings().map(|(_, value)| value), push_value);
    } else {
        push_list(out, item.values(), push_value);
    }
}

/// Appends `,"v":[…]` with the values that a transaction returns. If any value expires, also
/// appends the expiry times, in a field whose name is given by `expiries`.
pub(super) fn push_live_values(out: &mut Vec<u8>, values: &[Value<'_>], expiries: &str) {
    out.extend_from_slice(br#","v":"#);
    push_list(out, values, push_value);
    push_expiries(out, expiries, values);
}

/// Selects the optional JSON fields to include for each item of a listing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ItemFields {
    pub(crate) etag: bool,
    pub(crate) values: bool,
}

/// Appends `{"sk":…,"ct":…,"etag":…,"v":[…]}`, with `"expires"` if a value expires.
pub(crate) fn push_item(
    out: &mut Vec<u8>,
    partition: PartitionHash,
    sort_key: &str,
    item: &Item<'_>,
    tokens: &TokenKey,
    fields: ItemFields,
) {
    out.extend_from_slice(br#"{"sk":"#);
    push_string(out, sort_key);
    out.extend_from_slice(br#","ct":""#);
    out.extend_from_slice(tokens.seal_item(partition, sort_key, item).as_bytes());
    out.push(b'"');

    if fields.etag {
        push_etag(out, item.etag());
    }
    if fields.values {
        out.extend_from_slice(br#","v":"#);
        push_values(out, item);
    }
    if item.next_expiry().is_some() {
        push_expiries(out, "expires", item.values());
    }
    out.push(b'}');
}

/// Appends `,"cts":[…]` if the item has more than one sibling (concurrent value). For each entry of
/// `v`, the list has a causality token that covers exactly one write of that value.
pub(super) fn push_value_tokens(
    out: &mut Vec<u8>,
    partition: PartitionHash,
    sort_key: &str,
    item: &Item<'_>,
    tokens: &TokenKey,
) {
    if item.sibling_count() <= 1 {
        return;
    }

    out.extend_from_slice(br#","cts":"#);
    push_list(out, item.values(), |out, value| {
        let (dot, _) = item
            .siblings()
            .find(|(_, sibling)| ptr::eq(*sibling, value))
            .expect("each value is that of a sibling");
        let token = tokens.seal_token(partition, sort_key, &Context::only(dot));
        push_string(out, &token);
    });
}

fn push_value(out: &mut Vec<u8>, value: &Value<'_>) {
    match value.bytes() {
        None => out.extend_from_slice(b"null"),
        Some(bytes) => push_base64(out, bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::WriterId;
    use troupe_causality::Dot;

    fn item(values: &[Option<&'static str>]) -> Item<'static> {
        let mut item = Item::empty();
        for (time, value) in (1..).zip(values) {
            let value = value.map_or(Value::Tombstone, |text| {
                Value::Bytes(text.as_bytes().into())
            });
            item.write(
                Dot {
                    writer: WriterId(7),
                    time,
                },
                &Context::empty(),
                value,
            );
        }
        item
    }

    fn check(values: &[Option<&'static str>], expected: &str) {
        let mut out = Vec::new();
        push_values(&mut out, &item(values));
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn identical_concurrent_values_appear_once() {
        check(&[Some("a")], r#"["YQ=="]"#);
        check(&[Some("")], r#"[""]"#);
        check(&[None], "[null]");
        check(&[Some("a"), None, Some("b")], r#"["YQ==",null,"Yg=="]"#);
        check(&[Some("a"), Some("a"), None, None], r#"["YQ==",null]"#);
        check(&[None, None], "[null]");
    }

    #[test]
    fn an_item_carries_its_key_its_token_and_its_values() {
        let tokens = TokenKey::new(&[1; 32]);
        let item = item(&[Some("a")]);
        let mut out = Vec::new();
        let partition = PartitionHash([3; 16]);
        push_item(
            &mut out,
            partition,
            "k\"/é",
            &item,
            &tokens,
            ItemFields {
                etag: false,
                values: true,
            },
        );
        let token = tokens.seal_token(partition, "k\"/é", &item.token_context());
        let expected = format!(r#"{{"sk":"k\"/é","ct":"{token}","v":["YQ=="]}}"#);
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
