//! Page usage of an environment.

use super::databases::Databases;
use crate::rows::Keyspace;
use heed::{DatabaseStat, Env, RoTxn, WithoutTls};

/// How full an environment is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreStats {
    /// Bytes of pages in use.
    pub used_bytes: u64,
    /// The size limit.
    pub map_bytes: u64,
    /// Bytes of all pages, used and free.
    pub file_bytes: u64,
    /// Items, tombstones included.
    pub items: u64,
    /// Partitions that the index lists.
    pub partitions: u64,
}

/// An environment's size as of its last commit.
pub(super) struct PageUse {
    pub(super) map_bytes: u64,
    pub(super) file_bytes: u64,
    page_bytes: u64,
    root_pages: u64,
}

impl PageUse {
    pub(super) fn of(env: &Env<WithoutTls>) -> PageUse {
        let (info, root) = (env.info(), env.unnamed_database_stat());
        let page_bytes = u64::from(root.page_size);
        PageUse {
            map_bytes: info.map_size as u64,
            file_bytes: (info.last_page_number as u64 + 1) * page_bytes,
            page_bytes,
            // Two pages of roots, then the tree of the tables' names.
            root_pages: 2 + pages(&root),
        }
    }

    /// Bytes of pages in use in `txn`. The size of the free list is estimated, because LMDB does not report it.
    pub(super) fn used_bytes(&self, tables: &Databases, txn: &RoTxn<'_>) -> heed::Result<u64> {
        let mut used = self.root_pages;
        for keyspace in Keyspace::ALL {
            used += pages(&tables.of(keyspace).stat(txn)?);
        }
        let free = (self.file_bytes / self.page_bytes).saturating_sub(used);
        Ok((used + free / 256) * self.page_bytes)
    }
}

fn pages(table: &DatabaseStat) -> u64 {
    (table.branch_pages + table.leaf_pages + table.overflow_pages) as u64
}
