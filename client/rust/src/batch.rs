//! The operations of a batch, and their results.

use crate::error::InvalidResponse;
use crate::expiry::{Expiry, expiry_methods};
use crate::item::{Entry, Value, WireEntry};
use crate::op::{Condition, condition_methods};
use crate::range::{KeyRange, Page, bound_methods};
use crate::token::CausalityToken;
use serde::{Deserialize, Serialize};

/// One write of an [`insert_batch`](crate::Bucket::insert_batch) or a
/// [`write_batch`](crate::Bucket::write_batch).
///
/// ```
/// use k2v_client::{BatchInsert, CausalityToken};
/// let token = CausalityToken::from("opaque");
/// let ops = [
///     BatchInsert::new("users", "ann", b"1"),
///     BatchInsert::new("users", "bob", "2").token(&token),
///     BatchInsert::delete("users", "eve", &token),
/// ];
/// # assert_eq!(ops.len(), 3);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[must_use]
#[non_exhaustive]
pub struct BatchInsert {
    /// The partition key.
    #[serde(rename = "pk")]
    pub partition_key: String,
    /// The sort key.
    #[serde(rename = "sk")]
    pub sort_key: String,
    /// The causality token from the last read of the item. The write replaces the values that the
    /// token covers. With `None`, the write adds a concurrent value.
    #[serde(rename = "ct")]
    pub token: Option<CausalityToken>,
    /// The value to write, or a tombstone to delete the item.
    #[serde(rename = "v")]
    pub value: Value,
    /// A condition that the item must satisfy for the write to be applied. A write with both a
    /// condition and a token is rejected.
    #[serde(rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<Condition>,
    /// When the value expires; `None` means never.
    #[serde(flatten)]
    pub expiry: Option<Expiry>,
}

impl BatchInsert {
    /// Creates a write without a causality token, which adds `value` as a concurrent value beside
    /// any existing values.
    pub fn new(pk: impl Into<String>, sk: impl Into<String>, value: impl Into<Value>) -> Self {
        let partition_key = pk.into();
        let sort_key = sk.into();
        Self {
            partition_key,
            sort_key,
            token: None,
            value: value.into(),
            condition: None,
            expiry: None,
        }
    }

    /// Creates a write that deletes the values that `token` covers.
    pub fn delete(pk: impl Into<String>, sk: impl Into<String>, token: &CausalityToken) -> Self {
        Self::new(pk, sk, Value::Tombstone).token(token)
    }

    /// Sets the causality token, so that the write replaces the values that `token` covers.
    pub fn token(mut self, token: &CausalityToken) -> Self {
        self.token = Some(token.clone());
        self
    }

    condition_methods!(condition);
    expiry_methods!(expiry);
}

/// One query of a [`read_batch`](crate::Bucket::read_batch).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BatchRead {
    /// The partition to read.
    pub partition_key: String,
    /// The range of sort keys.
    #[serde(flatten)]
    pub range: KeyRange,
    /// Whether to read only the item whose sort key is the range's `start`.
    pub single_item: bool,
    /// Whether to return only items that have several concurrent values.
    pub conflicts_only: bool,
    /// Whether to also return deleted items, which contain only tombstones.
    pub tombstones: bool,
    /// Whether to return the ETag of each item.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub etags: bool,
}

impl BatchRead {
    /// Creates a query for the items of partition `pk` whose sort keys are in `range`.
    pub fn range(pk: impl Into<String>, range: KeyRange) -> Self {
        Self {
            partition_key: pk.into(),
            range,
            single_item: false,
            conflicts_only: false,
            tombstones: false,
            etags: false,
        }
    }

    /// Creates a query for one item. The resulting page is empty if the item does not exist or is
    /// deleted.
    pub fn item(pk: impl Into<String>, sk: impl Into<String>) -> Self {
        Self {
            single_item: true,
            ..Self::range(pk, KeyRange::all().start(sk))
        }
    }

    /// Restricts the query to items that have several concurrent values.
    #[must_use]
    pub fn conflicts_only(mut self) -> Self {
        self.conflicts_only = true;
        self
    }

    /// Makes the query also return deleted items, which contain only tombstones.
    #[must_use]
    pub fn tombstones(mut self) -> Self {
        self.tombstones = true;
        self
    }

    /// Makes the query return the ETag of each item.
    #[must_use]
    pub fn etags(mut self) -> Self {
        self.etags = true;
        self
    }
}

/// One query of a [`delete_batch`](crate::Bucket::delete_batch).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BatchDelete {
    /// The partition to delete from.
    pub partition_key: String,
    /// If set, only items whose sort key begins with this prefix are deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The first sort key to delete, included.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The end of the range, excluded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// Whether to delete only the item whose sort key is `start`.
    pub single_item: bool,
}

impl BatchDelete {
    /// Creates a query that deletes every item of partition `pk`.
    pub fn all(pk: impl Into<String>) -> Self {
        Self {
            partition_key: pk.into(),
            prefix: None,
            start: None,
            end: None,
            single_item: false,
        }
    }

    /// Creates a query that deletes one item.
    pub fn item(pk: impl Into<String>, sk: impl Into<String>) -> Self {
        Self {
            start: Some(sk.into()),
            single_item: true,
            ..Self::all(pk)
        }
    }

    bound_methods!();
}

/// The wire format of the result of one read query.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WirePage<T> {
    items: Vec<T>,
    more: bool,
    #[serde(default)]
    next_start: Option<String>,
}

/// The wire format of the result of one delete query.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireDeleted {
    deleted_items: u64,
}

/// Parses a `ReadBatch` response into one page per query. Fails if the number of pages differs from
/// `sent`, the number of queries in the request.
pub(crate) fn parse_pages(body: &[u8], sent: usize) -> Result<Vec<Page<Entry>>, InvalidResponse> {
    let pages: Vec<WirePage<WireEntry>> = serde_json::from_slice(body)?;
    check_count(sent, pages.len())?;
    pages
        .into_iter()
        .map(|page| {
            Ok(Page {
                items: page
                    .items
                    .into_iter()
                    .map(Entry::try_from)
                    .collect::<Result<_, _>>()?,
                next_start: next_start(page.more, page.next_start)?,
            })
        })
        .collect()
}

/// Parses the response to a `ReadBatch` with a single `keysOnly` query into a page of sort keys.
pub(crate) fn parse_keys(body: &[u8]) -> Result<Page<String>, InvalidResponse> {
    #[derive(Deserialize)]
    struct WireKey {
        sk: String,
    }
    let [page]: [WirePage<WireKey>; 1] = serde_json::from_slice(body)?;
    let items = page.items.into_iter().map(|key| key.sk).collect();
    Ok(Page {
        items,
        next_start: next_start(page.more, page.next_start)?,
    })
}

/// Parses a `DeleteBatch` response into the number of deleted items per query. Fails if the number
/// of results differs from `sent`, the number of queries in the request.
pub(crate) fn parse_deleted(body: &[u8], sent: usize) -> Result<Vec<u64>, InvalidResponse> {
    let results: Vec<WireDeleted> = serde_json::from_slice(body)?;
    check_count(sent, results.len())?;
    Ok(results
        .into_iter()
        .map(|result| result.deleted_items)
        .collect())
}

pub(crate) fn next_start(
    more: bool,
    next_start: Option<String>,
) -> Result<Option<String>, InvalidResponse> {
    match (more, next_start) {
        (false, _) => Ok(None),
        (true, Some(start)) => Ok(Some(start)),
        (true, None) => Err(InvalidResponse::NoNextStart),
    }
}

pub(crate) fn check_count(sent: usize, received: usize) -> Result<(), InvalidResponse> {
    if sent == received {
        Ok(())
    } else {
        Err(InvalidResponse::ResultCount { sent, received })
    }
}

/// The key and the item counts of one partition, as returned by
/// [`read_index`](crate::Bucket::read_index).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionCounts {
    /// The partition key.
    #[serde(rename = "pk")]
    pub partition_key: String,
    /// The number of items that have at least one value other than a tombstone.
    pub entries: u64,
    /// The number of items that have several concurrent values.
    pub conflicts: u64,
    /// The number of values in the partition, not counting tombstones.
    pub values: u64,
    /// The total size of the partition's values, in bytes.
    pub bytes: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireIndex {
    partition_keys: Vec<PartitionCounts>,
    more: bool,
    #[serde(default)]
    next_start: Option<String>,
}

pub(crate) fn parse(body: &[u8]) -> Result<Page<PartitionCounts>, InvalidResponse> {
    let index: WireIndex = serde_json::from_slice(body)?;
    Ok(Page {
        items: index.partition_keys,
        next_start: next_start(index.more, index.next_start)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item::Item;

    fn check_json(value: &impl Serialize, expected: &str) {
        assert_eq!(serde_json::to_string(value).unwrap(), expected);
    }

    #[test]
    fn queries_use_the_field_names_of_the_protocol() {
        check_json(
            &BatchInsert::new("p", "s", "hello"),
            r#"{"pk":"p","sk":"s","ct":null,"v":"aGVsbG8="}"#,
        );
        check_json(
            &BatchInsert::delete("p", "s", &"tok".into()),
            r#"{"pk":"p","sk":"s","ct":"tok","v":null}"#,
        );
        check_json(
            &BatchInsert::new("p", "s", "")
                .if_absent()
                .expires_in(std::time::Duration::from_millis(1_500)),
            r#"{"pk":"p","sk":"s","ct":null,"v":"","if":"absent","ttl":1.5}"#,
        );
        check_json(
            &BatchRead::range("p", KeyRange::all().prefix("x").end("y").limit(3).reverse())
                .tombstones(),
            r#"{"partitionKey":"p","prefix":"x","end":"y","limit":3,"reverse":true,"singleItem":false,"conflictsOnly":false,"tombstones":true}"#,
        );
        check_json(
            &BatchRead::item("p", "s").conflicts_only(),
            r#"{"partitionKey":"p","start":"s","singleItem":true,"conflictsOnly":true,"tombstones":false}"#,
        );
        check_json(
            &BatchDelete::all("p").start("a"),
            r#"{"partitionKey":"p","start":"a","singleItem":false}"#,
        );
    }

    #[test]
    fn pages_are_read_with_their_continuation() {
        let body = br#"[{"partitionKey":"p","prefix":null,"start":null,"end":null,"limit":1,"reverse":false,
            "singleItem":false,"conflictsOnly":false,"tombstones":true,
            "items":[{"sk":"a\"\u00e9","ct":"tok","v":["aGVsbG8=",null]}],"more":true,"nextStart":"b"}]"#;
        let pages = parse_pages(body, 1).unwrap();
        let item = Item {
            token: "tok".into(),
            values: vec!["hello".into(), Value::Tombstone],
            etag: None,
            expires: Vec::new(),
        };
        let entry = Entry {
            sort_key: "a\"é".into(),
            item,
        };
        assert_eq!(
            pages,
            [Page {
                items: vec![entry],
                next_start: Some("b".into())
            }]
        );
    }

    #[test]
    fn a_wrong_number_of_results_is_an_error() {
        assert!(matches!(
            parse_deleted(br#"[{"deletedItems":3}]"#, 2),
            Err(InvalidResponse::ResultCount {
                sent: 2,
                received: 1
            })
        ));
        assert_eq!(parse_deleted(br#"[{"deletedItems":3}]"#, 1).unwrap(), [3]);
    }

    #[test]
    fn more_without_a_start_is_an_error_as_paging_would_never_end() {
        assert!(matches!(
            next_start(true, None),
            Err(InvalidResponse::NoNextStart)
        ));
    }

    #[test]
    fn partitions_are_read_with_their_counts() {
        let body = br#"{"prefix":null,"start":null,"end":null,"limit":null,"reverse":false,
            "partitionKeys":[{"pk":"k","entries":3,"conflicts":1,"values":4,"bytes":9}],"more":false,"nextStart":null}"#;
        let expected = PartitionCounts {
            partition_key: "k".into(),
            entries: 3,
            conflicts: 1,
            values: 4,
            bytes: 9,
        };
        assert_eq!(
            parse(body).unwrap(),
            Page {
                items: vec![expected],
                next_start: None
            }
        );
    }
}
