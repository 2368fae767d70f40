// The application's `merge` may be slow, so it never runs within a step. A step asks for results,
// and leaves out the items whose results are missing. They are computed before the next step.

import { Content } from '../values.js'
import { same, valuesOf } from './record.js'

export class Merges {
  /** By sort key, the record and the sides that `run` has to merge. */
  missing = new Map()
  #results = new Map()
  #partitionKey
  #merge

  constructor(partitionKey, merge) {
    this.#partitionKey = partitionKey
    this.#merge = merge
  }

  /** The merged values. Undefined if `merge` has failed, or if they are missing. */
  resultFor(record, sides) {
    const hasSiblings = sides.some((side) => side.length > 1)
    const plain = !hasSiblings && withoutConflict(...sides)
    if (plain) return plain

    // The user may have edited the item while `merge` ran.
    const known = this.#results.get(record.key)
    if (known?.sides.every((side, at) => same(side, sides[at]))) return known.values
    this.missing.set(record.key, { record, sides })
    return undefined
  }

  async run() {
    for (const [key, { record, sides }] of this.missing) {
      const values = await this.#merged(record, sides).catch((error) => {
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
      this.#call(record.key, record.hasLostBase ? undefined : base, local, remote)
  }

  async #folded(record, siblings) {
    if (record.knowsBaseOf(siblings)) return this.#call(record.key, ...record.conflict)

    let values = siblings.slice(0, 1)
    for (const value of siblings.slice(1)) {
      values = await this.#call(record.key, undefined, values, [value])
    }
    return values
  }

  /** `base` is undefined if it is unknown. */
  async #call(key, base, local, remote) {
    const contentOf = (v) => new Content(this.#partitionKey, { sk: key, v })
    const mergeBase = Object.assign(contentOf(base ?? []), { isUnknown: !base })
    return valuesOf(await this.#merge(mergeBase, contentOf(local), contentOf(remote)))
  }
}

/** Equal edits are a conflict too: two devices that each add 1 have made two edits. */
function withoutConflict(base, local, remote) {
  if (same(local, base)) return remote
  const isDeletedByBoth = !local.length && !remote.length
  return same(remote, base) || isDeletedByBoth ? local : undefined
}
