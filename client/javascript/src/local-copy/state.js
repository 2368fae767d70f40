// The metadata that a local copy stores next to its items: a header, and a state for each partition.
// Every step reads and writes the header and its partition's state, so they contain no item values.

import { randomName } from '../encoding.js'
import { newPosition } from './position.js'
import { newReceiptKey } from './receipt.js'
import { ABSENT } from './record.js'

/**
 * @typedef {object} Header
 * @property {number} revision Every commit increments it.
 * @property {string} identity A random id that distinguishes this local copy from one that is
 *   created under the same name after `erase`.
 * @property {boolean} [isErased]
 * @property {string[]} [keyRings] The sealed key rings in base64. Is set if and only if the local
 *   copy is encrypted.
 * @property {number} unsent The sum over all partitions.
 * @property {string[]} pending The keys of the partitions for which `isPending` is true.
 * @property {{ name: string, version: number, scanAfter?: string, hasGaps?: boolean }[]} indexes
 *   While an index is rebuilt, the rows after the key `scanAfter` remain to be visited. `hasGaps`
 *   is set while rows may be marked as unindexed.
 * @property {number} clockOffsetMs How far the server's clock was ahead of this device's clock when
 *   a partition last caught up.
 * @property {{ received: number }} [progress] Is set until a prefix has first caught up.
 * @property {string} [leader] This and the other fields mean for a prefix what the fields of the
 *   same names in `newState` mean for a partition.
 * @property {number} asked
 * @property {number} answered
 * @property {number} answeredRank
 *
 * @typedef {{ [field: string]: any }} State The state of a partition. See `newState`.
 */

/** The fields of a state that JSON stores as arrays. */
const COLLECTIONS = { contended: Set, instances: Map, refused: Map, blocked: Set }

/** @returns {Header} */
export function newHeader(revision) {
  return {
    revision,
    identity: randomName(),
    unsent: 0,
    pending: [],
    indexes: [],
    clockOffsetMs: 0,
    progress: { received: 0 },
    asked: 0,
    answered: 0,
    answeredRank: 0,
  }
}

/**
 * Returns a header that can be modified. Its `writers` belong to the store, which never modifies them.
 *
 * @returns {Header}
 */
export function copyOf({ writers, ...header }) {
  return { ...JSON.parse(JSON.stringify(header)), writers }
}

/** @returns {State} */
export function newState(partitionKey) {
  return {
    partitionKey,
    /** The id of the only session that is allowed to sync. */
    leader: undefined,

    position: newPosition(),
    progress: { received: 0, total: undefined },
    /**
     * The sort keys of the items whose condition failed in the last batch. A key is removed when a
     * watch reports the item or catches up.
     */
    contended: new Set(),
    /**
     * The progress of clearing the records' bases after a watch was reset: records after this sort
     * key remain to be cleared. Undefined if no reset is in progress.
     */
    forgettingAfter: undefined,
    /** The `Recovery` of history.js, during the listing after a watch was reset. */
    recovery: undefined,
    /** The revision that has dropped the partition's items, until they are downloaded again. */
    droppedAt: undefined,
    /**
     * The counters of history.js: how many times a record has got a new base, the version of the
     * newest checkpoint, and the number of writes for which the replaced values were noted.
     */
    versions: 0,
    checkpointed: -1,
    replacements: 0,
    /** Is set once a local copy without a key ring has received a value in the encrypted format. */
    mayBeEncrypted: undefined,

    /** In a copy of a prefix, the number of items that have a value. */
    size: 0,
    /**
     * The server's tag for exactly the items that the partition has here, if it is known. `changes`
     * counts the steps that have invalidated a tag. See directory.js.
     */
    tag: undefined,
    changes: 0,

    receipt: newReceiptKey(),
    receiptEtag: ABSENT,
    /** The `number` of the last receipt that this database is known to have written. */
    receiptNumber: 0,
    batches: 0,
    /**
     * The batch in flight, if any: its `id`, the `receiptEtag` at the time it was prepared, and the
     * sort `keys` of its items.
     * `hasSkipped` is set once the receiver has skipped an event because of this batch.
     */
    batch: undefined,
    /**
     * The abandoned batches that the server may still apply, because it rejected their
     * cancellation. Each has a `doubtfulUntil`, the time at which its last attempt expires, in Unix
     * milliseconds by the nodes' clocks.
     */
    doubtful: [],

    lastEdit: 0,
    /**
     * Maps the ids of the most recent instances to the number of their last edit. Each call of
     * `LocalCopy.open` creates an instance.
     */
    instances: new Map(),
    /**
     * The last receipt of another copy of this database, such as the original of a backup, until
     * the local copy has caught up. It is empty if the receipt was removed. Nothing is sent while
     * it is set.
     */
    predecessor: undefined,

    unsent: 0,
    /**
     * Maps the sort key of each rejected or held-back item to its error. `refusalChanges` counts
     * the changes of this map.
     */
    refused: new Map(),
    refusalChanges: 0,
    /** The sort keys of the rejected items that are not yet due for another attempt. */
    blocked: new Set(),

    /**
     * The number of `sync` calls that were made (`asked`), and the number that have been completed
     * (`answered`).
     */
    asked: 0,
    answered: 0,
    /** The rank of the leader tab that last completed `sync` calls. */
    answeredRank: 0,
  }
}

/**
 * Returns whether a partition has work for the sender, or something to report.
 *
 * @param {State} state
 */
export function isPending({ unsent, batch, doubtful, refused }) {
  return Boolean(unsent || batch || doubtful.length || refused.size)
}

/** @param {State} state */
export function hasSendable({ unsent, blocked }) {
  return unsent > blocked.size
}

export function encodeState(state) {
  const stored = { ...state }
  for (const name in COLLECTIONS) stored[name] = [...state[name]]
  return JSON.stringify(stored)
}

/**
 * Parses the result of `encodeState`. Returns a new state if `text` is undefined.
 *
 * @returns {State}
 */
export function decodeState(partitionKey, text) {
  if (text === undefined) return newState(partitionKey)
  const state = JSON.parse(text)
  for (const name in COLLECTIONS) state[name] = new COLLECTIONS[name](state[name])
  return state
}
