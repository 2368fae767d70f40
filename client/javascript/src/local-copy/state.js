// What a copy stores beside its items. Every step reads and writes it, so it holds no values.

import { randomName } from '../encoding.js'
import { newPosition } from './position.js'
import { newReceiptKey } from './receipt.js'
import { ABSENT } from './record.js'

export function newState(revision) {
  return {
    /** Counts the steps. */
    revision,
    /** Tells this copy from one that was made under the same name after `erase`. */
    identity: randomName(),
    /** The last revision that each recent writer has committed. `Database.commit` maintains it. */
    writers: new Map(),
    /** The session that may sync. */
    leader: undefined,

    position: newPosition(),
    progress: { received: 0, total: undefined },
    /** The items whose condition failed in the last batch, until a watch reports them. */
    contended: new Set(),
    /** After a reset: the items beyond this key have yet to forget their bases. */
    forgettingAfter: undefined,
    /** How far the store's clock was last ahead of this device's. */
    clockOffsetMs: 0,

    receipt: newReceiptKey(),
    receiptEtag: ABSENT,
    batches: 0,
    /**
     * The batch in flight: its `id`, and the `receiptEtag` when it was prepared. It
     * `hasSkipped` once the receiver has left out an event for its sake.
     */
    batch: undefined,
    /**
     * Batches that have not been applied, but still can be: the store has refused to cancel them.
     * Each is `doubtfulUntil` its last copy has expired, in Unix milliseconds by the nodes' time.
     */
    doubtful: [],

    lastEdit: 0,
    /** The latest instances, each with the number of its last edit. Each `open` makes one. */
    instances: new Map(),
    /** While a copy from a backup catches up: the last receipt of the device that it replaces. */
    predecessor: undefined,

    unsent: 0,
    /** By sort key, why the store has refused an item, and a count of this map's changes. */
    refused: new Map(),
    refusalChanges: 0,
    /** The refused items that are not due for another attempt. */
    blocked: new Set(),

    /** The calls of `sync` that have begun, and those that may end. */
    asked: 0,
    answered: 0,
    /** The rank of the leader that has answered last. */
    answeredRank: 0,
  }
}
