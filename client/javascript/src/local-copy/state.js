// The metadata that a local copy stores next to its items. Every step reads and writes all of it,
// so it contains no item values.

import { randomName } from '../encoding.js'
import { newPosition } from './position.js'
import { newReceiptKey } from './receipt.js'
import { ABSENT } from './record.js'

/**
 * The counters of history.js: how many times a record has got a new base, the version of the newest
 * checkpoint, and the number of writes for which the replaced values were noted.
 */
const NO_HISTORY = { versions: 0, checkpointed: -1, replacements: 0 }

export function newState(revision) {
  return {
    /** The version of this state, which every committed step increments. */
    revision,
    /**
     * A random id that distinguishes this local copy from one that is created under the same name
     * after `erase`.
     */
    identity: randomName(),
    /**
     * Maps the id of each `Database` object that has committed recently to the last revision that
     * it committed. `Database.commit` maintains the map.
     */
    writers: new Map(),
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
    ...NO_HISTORY,
    /**
     * How far the server's clock was ahead of this device's clock when the local copy last caught
     * up.
     */
    clockOffsetMs: 0,

    receipt: newReceiptKey(),
    receiptEtag: ABSENT,
    /** The `number` of the last receipt that this database is known to have written. */
    receiptNumber: 0,
    batches: 0,
    /**
     * The batch in flight, if any: its `id`, and the `receiptEtag` at the time it was prepared.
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
 * Returns a stored state of this or an earlier version in the form of `newState`. The next commit
 * stores the result.
 */
export function upgraded({ overtaken, ...state }) {
  // The first libraries that wrote version 1 had another name for `contended`.
  return { ...NO_HISTORY, contended: overtaken, receiptNumber: state.batches, ...state }
}
