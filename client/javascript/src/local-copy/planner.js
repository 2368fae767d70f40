// Chooses the items of each batch, so that an item that the server rejects does not block the
// others.

import { keysOf } from './batches.js'
import * as groups from './groups.js'
import { BATCH_MAX, LARGE_ITEM_BYTES } from './limits.js'
import { holdForEcho } from './moves.js'
import { sizeOf, without } from './record.js'

/**
 * Chooses the items of each batch. Batches of ordinary items, oldest first, alternate with batches
 * of "suspects": large items, and parts of batches that failed. A batch consists of "units", which
 * it contains completely or not at all. A unit is a group (see groups.js), or else a single item.
 * The planner's state is kept only in memory, because losing it is harmless.
 */
export class Planner {
  /** The parts of failed batches that remain to be sent, each as an array of sort keys. */
  #suspects = []
  #isTurnOfSuspects = false
  /** The groups that exceed one batch, and are sent in parts. */
  #oversized = new Set()
  #overhead

  /** `overheadBytes` is the number of bytes by which encryption lengthens each value. */
  constructor(overheadBytes) {
    this.#overhead = Math.ceil(overheadBytes / 3) * 4
  }

  isLarge(unit) {
    return this.#bytesOf(unit) > LARGE_ITEM_BYTES
  }

  /** Returns the records to send in the next batch, excluding the sort keys in `held`. */
  async choose(step, held) {
    for (;;) {
      const candidates = await this.#candidates(step, held)
      const { batch, waiting } = await this.#withGroups(step, candidates, new Set(held))
      if (batch.length || !waiting.length) return batch
      held = [...held, ...waiting]
    }
  }

  unitsOf(records) {
    const units = new Map()
    for (const record of records) {
      const id = this.#isTied(record) ? record.group : record.key
      if (!units.has(id)) units.set(id, [])
      units.get(id).push(record)
    }
    return [...units.values()]
  }

  /**
   * Splits the records of a failed batch into two parts that are sent separately, to isolate the
   * unit that caused the failure. The units that need the least additional storage are sent first.
   */
  split(records) {
    const units = this.unitsOf(records).sort((a, b) => growthOf(a) - growthOf(b))
    const shrinking = units.filter((unit) => growthOf(unit) <= 0).length
    const middle = shrinking > 0 && shrinking < units.length ? shrinking : units.length >> 1
    this.#suspects.unshift(
      keysOf(units.slice(0, middle).flat()),
      keysOf(units.slice(middle).flat()),
    )
  }

  /**
   * Handles a `unit` whose request was too large, for example for a proxy, and returns whether to
   * retry it in parts. That is the case for a group that exceeds an ordinary batch, unless one
   * large item may be the cause.
   */
  sendInParts(unit) {
    if (this.#bytesOf(unit) <= BATCH_MAX.bytes || unit.some(({ isLarge }) => isLarge)) return false
    for (const { group } of unit) this.#oversized.add(group)
    return true
  }

  /**
   * Removes from the parts of failed batches the items that need at least as much additional
   * storage as the record `refused`, which has exceeded a quota. Returns their sort keys, so that
   * they can be marked as rejected without being sent.
   */
  async takeLarger(step, refused) {
    if (this.#isTied(refused)) return []
    const cannotFit = (record) => {
      // A new item may have hit a limit on the number of items, which does not affect existing
      // items.
      const isComparable = (refused.base.length || !record.base.length) && !this.#isTied(record)
      return record.isSendable && isComparable && record.growth >= refused.growth
    }

    const larger = keysOf((await step.records(this.#suspects.flat())).filter(cannotFit))
    this.#suspects = this.#suspects.map((group) => without(group, larger))
    return larger
  }

  #bytesOf(unit) {
    return unit.reduce((sum, { local }) => sum + sizeOf(local) + local.length * this.#overhead, 0)
  }

  #isTied({ group }) {
    return group > 0 && !this.#oversized.has(group)
  }

  async #candidates(step, held) {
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
    return (await step.records(ordinary)).filter((record) =>
      (bytes += this.#bytesOf([record])) <= BATCH_MAX.bytes
    )
  }

  /**
   * Returns a `batch` of the units that contain `candidates`, and the keys of the items that are
   * `waiting`.
   */
  async #withGroups(step, candidates, held) {
    const batch = []
    let bytes = 0
    let waiting = []
    const visited = new Set()
    for (const candidate of candidates) {
      if (visited.has(candidate.key)) continue
      const { unit = [], waits = [] } = await this.#unitOf(step, candidate, held)
      for (const key of [...keysOf(unit), ...waits]) visited.add(key)
      waiting = waiting.concat(waits)
      if (await holdForEcho(step, unit)) {
        waiting.push(...keysOf(unit))
        continue
      }

      const isFull = batch.length + unit.length > BATCH_MAX.items
      if (!isFull && !this.isLarge(unit) && bytes + this.#bytesOf(unit) <= BATCH_MAX.bytes) {
        batch.push(...unit)
        bytes += this.#bytesOf(unit)
      } else if (!batch.length) {
        return { batch: unit, waiting }
      } else if (unit.length > 1) {
        this.#suspects.push(keysOf(unit))
      }
    }
    return { batch, waiting }
  }

  /**
   * Returns the `unit` that contains `record`, or else the keys of the items that have to wait like
   * `record` (`waits`).
   */
  async #unitOf(step, record, held) {
    if (!record.group) return { unit: [record] }

    const members = this.#isTied(record) && await groups.members(step, record.group)
    if (!members) {
      this.#oversized.add(record.group)
      const waits = record.local.length ? [] : await groups.waitingDeletions(step, record.group)
      return waits.length ? { waits } : { unit: [record] }
    }

    const keys = keysOf(members)
    if (!members.every(({ isSendable }) => isSendable)) {
      groups.holdBack(step, keys)
      return { waits: keys }
    }
    return keys.some((key) => held.has(key)) ? { waits: keys } : { unit: members }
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

function growthOf(unit) {
  return unit.reduce((sum, { growth }) => sum + growth, 0)
}

async function oldest(step, size, count, excluded) {
  const keys = await step.database.oldestUnsent(count + excluded.size, size)
  return keys.filter((key) => !excluded.has(key)).slice(0, count)
}
