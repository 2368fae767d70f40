//! The named LMDB databases of an environment, one for each keyspace.

use super::error::OpenAbort;
use crate::keys::{
    buckets, deleted_runs, environment, expiries, items, names, outcomes, partitions, shards, unlisted,
    values,
};
use crate::rows::{Keyspace, RowChange};
use heed::types::Bytes;
use heed::{CommitOrAbort, Database, Env, RwTxn, WithoutTls};

/// The database of one keyspace.
pub(super) type RowTable<'e> = Database<'e, Bytes, Bytes>;

/// The databases, in the order of [`Keyspace::ALL`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Databases([RowTable<'static>; Keyspace::ALL.len()]);

impl Databases {
    /// Opens all databases, or creates all. `prepare` gets the keyspace `environment` within the same transaction.
    pub(super) fn open(
        env: &Env<WithoutTls>,
        prepare: impl FnOnce(&mut RwTxn<'_>, RowTable<'_>) -> Result<(), OpenAbort>,
    ) -> Result<Databases, OpenAbort> {
        let created = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            let mut missing = Vec::new();
            for name in Keyspace::ALL.map(name_of) {
                if opener.open_database::<Bytes, Bytes>(txn, Some(name))?.is_none() {
                    missing.push(name);
                }
            }
            let mut tables = [opener.create_database(txn, Some(environment::NAME))?; Keyspace::ALL.len()];
            for keyspace in Keyspace::ALL {
                tables[keyspace.index()] =
                    opener.create_database::<Bytes, Bytes>(txn, Some(name_of(keyspace)))?;
            }
            prepare(txn, tables[Keyspace::Environment.index()])?;
            // After `prepare`, which refuses other formats: they may have other keyspaces.
            if (1..tables.len()).contains(&missing.len()) {
                return Err(OpenAbort::KeyspaceLost(missing[0]));
            }
            Ok::<_, OpenAbort>(CommitOrAbort::<_, ()>::Commit(tables))
        })?;
        Ok(Databases(created.unwrap_commit()))
    }

    /// The database of a keyspace.
    pub(super) fn of(&self, keyspace: Keyspace) -> &RowTable<'static> {
        &self.0[keyspace.index()]
    }

    /// Writes or removes one row.
    pub(super) fn apply(&self, txn: &mut RwTxn<'_>, row: &RowChange<'_>) -> heed::Result<()> {
        let table = self.of(row.keyspace);
        let Some(value) = row.value else { return table.delete(txn, row.key).map(drop) };
        // LMDB merges nearly empty pages only after a removal, never after a row shrinks.
        let shrinks = row.keyspace == Keyspace::Items
            && table.get(txn, row.key)?.is_some_and(|stored| stored.len() > value.len());
        if shrinks {
            table.delete(txn, row.key)?;
        }
        table.put(txn, row.key, value)
    }
}

/// The name of a keyspace's database.
pub(super) fn name_of(keyspace: Keyspace) -> &'static str {
    match keyspace {
        Keyspace::Items => items::NAME,
        Keyspace::Partitions => partitions::NAME,
        Keyspace::Shards => shards::NAME,
        Keyspace::Control => environment::CONTROL,
        Keyspace::Environment => environment::NAME,
        Keyspace::Names => names::NAME,
        Keyspace::Values => values::NAME,
        Keyspace::DeletedRuns => deleted_runs::NAME,
        Keyspace::Expiries => expiries::NAME,
        Keyspace::Buckets => buckets::NAME,
        Keyspace::Outcomes => outcomes::NAME,
        Keyspace::Unlisted => unlisted::NAME,
        Keyspace::PartitionExpiries => expiries::BY_PARTITION,
    }
}
