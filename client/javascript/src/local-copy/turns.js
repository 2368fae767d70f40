// Lets a slow device write an item that a fast one keeps changing: it asks for a turn in its
// receipt.

import { clamp } from '../time.js'
import { LOSSES, RECEIPT_MAX, TURN } from './limits.js'
import { without } from './record.js'

export class Turns {
  /** Whether the next batch leaves out the wanted items, so that its receipt gets through. */
  mustAsk = false
  /** By sort key, how often in a row another writer was first. */
  #losses = new Map()
  /** By the key of its receipt, what another device has asked for. */
  #claims = new Map()
  #lastBatchAt = 0

  lose(keys) {
    for (const key of keys) this.#losses.set(key, (this.#losses.get(key) ?? 0) + 1)
    this.mustAsk = keys.some((key) => this.#losses.get(key) >= LOSSES.toAsk)
  }

  forget(keys) {
    for (const key of keys) this.#losses.delete(key)
  }

  /** The items on which this device was overtaken at least so often in a row. */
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

  /** The items that the next batch must leave out. */
  held() {
    const claims = [...this.#claims.values()].filter(({ until }) => performance.now() < until)
    const claimed = claims.flatMap(({ wants }) => wants)
    const wanted = this.lost(LOSSES.toAsk)
    return this.mustAsk ? [...claimed, ...wanted] : without(claimed, wanted)
  }

  /** Notes that a batch of these items is sent, and returns the fields to add to its receipt. */
  askBeside(keys) {
    const roundMs = performance.now() - this.#lastBatchAt
    this.#lastBatchAt = performance.now()
    this.mustAsk = false

    const wants = without(this.lost(LOSSES.toAsk), keys).slice(0, RECEIPT_MAX.wants)
    const waitMs = Math.round(clamp(roundMs * TURN.rounds, TURN.shortestMs, TURN.longestMs))
    return wants.length ? { wants, waitMs } : {}
  }
}
