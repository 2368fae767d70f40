//! A replica fails a read instead of returning rows that its store yields out of order.

use crate::local_replica::{index_page, items_page};
use crate::page::items::PageQuery;
use crate::page::{PageBudget, PageLimits, Selection};
use troupe_store::range::KeyRange;
use troupe_store::rows::{Keyspace, RowBounds, RowIter, RowView};
use troupe_store::{Epoch, StoreError};
use troupe_test_fakes::model::{BUCKET, Model, commit, partition};
use troupe_test_fakes::store::memory_store;

/// A view that scans in the wrong direction.
struct Reversed<V>(V);

impl<V: RowView> RowView for Reversed<V> {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        self.0.row(keyspace, key)
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        self.0.range(keyspace, bounds, !descending)
    }
}

#[test]
fn a_scan_that_is_out_of_order_yields_no_page_of_items_or_partitions() {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    for (partition_key, sort_key) in [("p", "a"), ("p", "b"), ("q", "a")] {
        commit(&store, &[model.put(partition_key, sort_key, Some(b"v"))]);
    }
    let view = Reversed(store.snapshot().unwrap());
    let budget = &mut PageBudget::new(PageLimits::default());
    let hash = partition("p").hash;

    let selection = Selection::Range(KeyRange::all());
    assert_eq!(
        items_page(&view, hash, PageQuery::new(&selection, 9, true), budget),
        Err(StoreError::items_out_of_order(hash))
    );
    assert_eq!(
        index_page(&view, BUCKET, &KeyRange::all(), 9, budget),
        Err(StoreError::partitions_out_of_order(BUCKET))
    );
}
