// The rows that a local copy keeps in the tables of its store (see stores/store.js).
//
//   table        key                     value
//   partitions   SPACE                   the partition's state (state.js) as JSON text
//   items        SPACE, the sort key     a record (record.js), with its `lookups`
//   batches      SPACE, a batch's id     the batch's writes, until its outcome is known
//   history      SPACE, see history.js   checkpoints and replaced values
//
// SPACE is empty in a copy of one partition. In a copy of a prefix, it is the rest of the partition
// key, encoded as a part of an index key. A lookup is a letter of `LOOKUP`, followed by its details.

import { encodePart } from './index-keys.js'
import { byteString } from './key-range.js'
import { Record, same } from './record.js'

export const LOOKUP = {
  /** An unsent item: SPACE and `since`. A large one also has the same under `large`. */
  unsent: 'u',
  large: 'l',
  /** An item whose server's version still needs merging: SPACE. */
  unmerged: 'm',
  /** A member of a group: SPACE and `group`. */
  groupWrites: 'w',
  groupDeletions: 'd',
  /** An item of a prefix with a value that expires: the earliest expiry. */
  expiring: 'e',
  /** An item in the queue of a change feed: `queued`. */
  queued: 'q',
  /** An entry of an index: its name and version, and the entry as index-keys.js encodes it. */
  indexed: 'i',
  /** An item that was written without an index's function: its name and version. */
  unindexed: 'x',
}

/** Converts between the records of a local copy and the rows of its store. */
export class Layout {
  #scope

  /** @param {import('./names.js').Scope} scope */
  constructor(scope) {
    this.#scope = scope
  }

  /** @param {string} partitionKey */
  spaceOf(partitionKey) {
    const { key, isPrefix } = this.#scope
    return isPrefix ? encodePart(partitionKey.slice(key.length)) : ''
  }

  /**
   * @param {string} partitionKey
   * @param {string} sortKey
   */
  keyOf(partitionKey, sortKey) {
    return this.spaceOf(partitionKey) + byteString(sortKey)
  }

  /** @param {{ partitionKey?: string, key: string }} row */
  keyOfRow({ partitionKey = this.#scope.key, key }) {
    return this.keyOf(partitionKey, key)
  }

  /**
   * Returns the row of a record, or undefined if the record need not be stored. The row omits empty
   * fields, and omits `local` if it equals `base`.
   *
   * @param {string} partitionKey
   * @param {Record} record
   */
  rowOf(partitionKey, record) {
    const { local, indexEntries, ...fields } = record
    const isNeeded = record.isUnsent || local.length || record.forgotten.length || record.queued ||
      record.unreadable
    if (!isNeeded) return undefined

    /** @type {{ [field: string]: unknown }} */
    const row = {}
    for (const [name, value] of Object.entries(fields)) {
      if (value && value.length !== 0) row[name] = value
    }
    if (!same(local, record.base)) row.local = local
    if (this.#scope.isPrefix) row.partitionKey = partitionKey

    const lookups = [...this.#lookupsOf(partitionKey, record), ...indexEntries]
    if (lookups.length) row.lookups = lookups
    return row
  }

  /**
   * @param {any} row
   * @returns {{ partitionKey: string, record: Record }}
   */
  parse({ partitionKey = this.#scope.key, lookups = [], ...fields }) {
    const indexEntries = lookups.filter((/** @type {string} */ lookup) =>
      lookup[0] === LOOKUP.indexed || lookup[0] === LOOKUP.unindexed
    )
    const record = new Record({ local: fields.base ?? [], ...fields, indexEntries })
    return { partitionKey, record }
  }

  /**
   * @param {string} partitionKey
   * @param {Record} record
   */
  *#lookupsOf(partitionKey, record) {
    const { since, group, queued, local, baseExpires } = record
    const inPartition = (/** @type {string} */ letter) => letter + this.spaceOf(partitionKey)

    if (since) {
      yield inPartition(LOOKUP.unsent) + encodePart(since)
      if (record.isLarge) yield inPartition(LOOKUP.large) + encodePart(since)
    }
    if (group) {
      yield inPartition(local.length ? LOOKUP.groupWrites : LOOKUP.groupDeletions) +
        encodePart(group)
    }
    if (record.unmerged) yield inPartition(LOOKUP.unmerged)
    if (queued) yield LOOKUP.queued + encodePart(queued)

    const expiries = this.#scope.isPrefix ? baseExpires.filter(Boolean) : []
    if (expiries.length) yield LOOKUP.expiring + encodePart(Math.min(...expiries))
  }
}
