// Chooses the items of each batch, so that one that cannot pass holds up no other.

import { keysOf } from './batches.js'
import { BATCH_MAX } from './limits.js'
import { sizeOf, without } from './record.js'

/**
 * Ordinary items go oldest first. They alternate with suspects: parts of failed batches, and large
 * items. Its memory need not last.
 */
export class Planner {
  /** Groups of sort keys. */
  #suspects = []
  #isTurnOfSuspects = false

  /** The records of the next batch, without the keys in `held`. */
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

  /** Has the items of a failed batch sent in two parts, first those that need least room. */
  split(records) {
    const keys = keysOf([...records].sort((a, b) => a.growth - b.growth))
    const shrinking = records.filter(({ growth }) => growth <= 0).length
    const middle = shrinking > 0 && shrinking < keys.length ? shrinking : keys.length >> 1
    this.#suspects.unshift(keys.slice(0, middle), keys.slice(middle))
  }

  /** Gives up the suspects that cannot fit into a quota which has no room for `refused`. */
  async takeLarger(step, refused) {
    const cannotFit = (record) => {
      // A new item may have met a limit on the number of items, which an existing one does not.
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
