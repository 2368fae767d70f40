// Prevents a slow device from starving on an item that a fast device keeps changing. The slow
// device asks for a "turn" by naming the item in its receipt, and other devices then hold back
// their writes of that item for a while.

import { clamp } from '../time.js'
import { LOSSES, RECEIPT_MAX, TURN } from './limits.js'
import { without } from './record.js'

export class Turns {
  /**
   * Whether the next batch must ask other devices for a turn. That batch omits the contended items,
   * so that its receipt, which carries the request, is certain not to fail because of them.
   */
  mustAsk = false
  /**
   * Maps sort keys to the number of consecutive times that this device's write lost to a concurrent
   * write.
   */
  #losses = new Map()
  /**
   * The requests of other devices to hold back writes of certain items, by the sort key of each
   * device's receipt.
   */
  #claims = new Map()
  #lastBatchAt = 0

  lose(keys) {
    for (const key of keys) this.#losses.set(key, (this.#losses.get(key) ?? 0) + 1)
    this.mustAsk = keys.some((key) => this.#losses.get(key) >= LOSSES.toAsk)
  }

  forget(keys) {
    for (const key of keys) this.#losses.delete(key)
  }

  /**
   * Returns the sort keys of the items whose write lost to a concurrent write at least `times`
   * times in a row.
   */
  lost(times = 1) {
    return [...this.#losses.keys()].filter((key) => this.#losses.get(key) >= times)
  }

  hear(receiptKey, { batch, wants, waitMs }) {
    if (!wants.length) {
      this.#claims.delete(receiptKey)
    } else if (this.#claims.get(receiptKey)?.batch !== batch) {
      const until = performance.now() + clamp(waitMs, 0, TURN.longestMs)
      this.#claims.set(receiptKey, { batch, wants, until })
    }
  }

  /**
   * Returns the sort keys that the next batch must omit: items that other devices have asked for,
   * and this device's contended items if `mustAsk` is set. Otherwise this device's contended items
   * are sent even if another device has asked for them.
   */
  held() {
    const claims = [...this.#claims.values()].filter(({ until }) => performance.now() < until)
    const claimed = claims.flatMap(({ wants }) => wants)
    const wanted = this.lost(LOSSES.toAsk)
    return this.mustAsk ? [...claimed, ...wanted] : without(claimed, wanted)
  }

  /**
   * Records that a batch with the items `keys` is being sent. Returns the fields for its receipt
   * (`wants` and `waitMs`) that ask for a turn on the contended items outside the batch, or an
   * empty object if there are none.
   */
  askBeside(keys) {
    const roundMs = performance.now() - this.#lastBatchAt
    this.#lastBatchAt = performance.now()
    this.mustAsk = false

    const wants = without(this.lost(LOSSES.toAsk), keys).slice(0, RECEIPT_MAX.wants)
    const waitMs = Math.round(clamp(roundMs * TURN.rounds, TURN.shortestMs, TURN.longestMs))
    return wants.length ? { wants, waitMs } : {}
  }
}
