// Chooses the items of each batch, so that an item that the server rejects does not block the
// others.

import { keysOf } from './batches.js'
import { BATCH_MAX } from './limits.js'
import { sizeOf, without } from './record.js'

/**
 * Chooses the items of each batch. Batches of ordinary items, oldest first, alternate with batches
 * of "suspects": large items, and parts of batches that failed. The planner's state is kept only in
 * memory, because losing it is harmless.
 */
export class Planner {
  /** The parts of failed batches that remain to be sent, each as an array of sort keys. */
  #suspects = []
  #isTurnOfSuspects = false

  /** Returns the records to send in the next batch, excluding the sort keys in `held`. */
  async choose(step, held) {
    const excluded = new Set([...held, ...step.state.blocked, ...this.#suspects.flat()])
    const ordinary = await oldest(step, 'small', BATCH_MAX.items, excluded)

    if (this.#isTurnOfSuspects || !ordinary.length) {
      this.#isTurnOfSuspects = false
      const suspects = (await this.#nextSuspects(step, held)) ??
        (await step.records(await oldest(step, 'large', 1, excluded)))
      if (suspects.length) return suspects
    }

    this.#isTurnOfSuspects = true
    let bytes = 0
    return (await step.records(ordinary)).filter(({ local }) =>
      (bytes += sizeOf(local)) <= BATCH_MAX.bytes
    )
  }

  /**
   * Splits the records of a failed batch into two groups that are sent separately, to isolate the
   * item that caused the failure. The items that need the least additional storage are sent first.
   */
  split(records) {
    const keys = keysOf([...records].sort((a, b) => a.growth - b.growth))
    const shrinking = records.filter(({ growth }) => growth <= 0).length
    const middle = shrinking > 0 && shrinking < keys.length ? shrinking : keys.length >> 1
    this.#suspects.unshift(keys.slice(0, middle), keys.slice(middle))
  }

  /**
   * Removes from the parts of failed batches the items that need at least as much additional
   * storage as the record `refused`, which has exceeded a quota. Returns their sort keys, so that
   * they can be marked as rejected without being sent.
   */
  async takeLarger(step, refused) {
    const cannotFit = (record) => {
      // A new item may have hit a limit on the number of items, which does not affect existing
      // items.
      const isComparable = refused.base.length || !record.base.length
      return record.isSendable && isComparable && record.growth >= refused.growth
    }

    const larger = keysOf((await step.records(this.#suspects.flat())).filter(cannotFit))
    this.#suspects = this.#suspects.map((group) => without(group, larger))
    return larger
  }

  async #nextSuspects(step, held) {
    while (this.#suspects.length) {
      const group = await step.records(without(this.#suspects.shift(), held))
      const records = group.filter((record) => record.isSendable && !record.isLarge)
      if (records.length) return records
    }
    return undefined
  }
}

async function oldest(step, size, count, excluded) {
  const keys = await step.database.oldestUnsent(count + excluded.size, size)
  return keys.filter((key) => !excluded.has(key)).slice(0, count)
}
