// Runs the application's `merge` function outside of steps, because it may be slow. A step asks for
// merge results, and skips the items whose results are missing. These results are then computed
// before the next step.

import { Conflict } from '../errors.js'
import { Content } from '../values.js'
import { same, valuesOf } from './record.js'

export const KEEP_BOTH = Symbol('KEEP_BOTH')

export class Merges {
  /**
   * The merges that `run` still has to compute. Maps each sort key to its record and its `sides`:
   * the base, local and remote values.
   */
  missing = new Map()
  #results = new Map()
  #partitionKey
  #merge

  constructor(partitionKey, merge) {
    this.#partitionKey = partitionKey
    this.#merge = merge
  }

  /**
   * Returns the merged values for `sides`, which are an item's base, local and remote values.
   * Returns undefined if `merge` has failed, or if the result has not been computed yet. In the
   * latter case, adds the item to `missing`.
   */
  resultFor(record, sides) {
    const hasSiblings = sides.some((side) => side.length > 1)
    const plain = !hasSiblings && withoutConflict(...sides)
    if (plain) return plain

    // Use a result only if its inputs still match, because the user may have edited the item while
    // `merge` ran.
    const known = this.#results.get(record.key)
    if (known?.sides.every((side, at) => same(side, sides[at]))) return known.values
    this.missing.set(record.key, { record, sides })
    return undefined
  }

  async run() {
    for (const [key, { record, sides }] of this.missing) {
      const values = await this.#merged(record, sides).catch((error) => {
        if (error === KEEP_BOTH) return
        console.error('troupe-k2v: `merge` has failed, so both values stay:', error)
      })
      this.#results.set(key, { sides, values })
    }
    this.missing.clear()
  }

  async #merged(record, sides) {
    const folded = []
    for (const siblings of sides) folded.push(await this.#folded(record, siblings))

    const [base, local, remote] = folded
    return withoutConflict(base, local, remote) ??
      this.#call(record.key, base, local, remote)
  }

  async #folded(record, siblings) {
    if (record.knowsBaseOf(siblings)) return this.#call(record.key, ...record.conflict)

    let values = siblings.slice(0, 1)
    for (const value of siblings.slice(1)) {
      values = await this.#call(record.key, undefined, values, [value])
    }
    return values
  }

  /**
   * Calls the application's `merge` function, and returns the resulting list of values. `base` is
   * undefined if the base is unknown.
   */
  async #call(key, base, local, remote) {
    const contentOf = (v) => new Content(this.#partitionKey, { sk: key, v })
    const mergeBase = Object.assign(contentOf(base ?? []), { isUnknown: !base })
    if (!base) forbidReads(mergeBase)
    const result = await this.#merge(mergeBase, contentOf(local), contentOf(remote))
    // This abandons the whole merge, which may consist of several calls.
    if (result === KEEP_BOTH) throw result
    return valuesOf(result)
  }
}

/**
 * Makes the values of an unknown `base` throw. A function that took the base for an empty item
 * would count shared edits twice.
 */
function forbidReads(base) {
  const get = () => {
    const what = `the base of ${JSON.stringify(base.sortKey)} is unknown`
    throw new Conflict(`${what}: check \`base.isUnknown\` first`, { code: 'UnknownBase' })
  }
  for (const name of ['values', 'expires', 'hasTombstone']) {
    Object.defineProperty(base, name, { get, enumerable: false })
  }
}

/**
 * Returns the merged values if at most one side has changed since `base`, or if both sides deleted
 * the item. Otherwise returns undefined. Equal edits count as a conflict, because two devices that
 * each add 1 have made two edits.
 */
function withoutConflict(base, local, remote) {
  if (same(local, base)) return remote
  const isDeletedByBoth = !local.length && !remote.length
  return same(remote, base) || isDeletedByBoth ? local : undefined
}
