// The `Prefix` class, which names the partitions of a local copy or a change feed.

import { describe } from './arguments.js'
import { InvalidRequest } from './errors.js'
import { Partition } from './partition.js'

/** @typedef {import('./caller.js').Caller} Caller */

/** @type {WeakMap<object, Caller>} */
const callers = new WeakMap()

export class Prefix {
  /**
   * @param {Caller} caller
   * @param {string} key
   */
  constructor(caller, key) {
    callers.set(this, caller)
    this.key = key
  }

  get [Symbol.toStringTag]() {
    return 'Prefix'
  }
}

/**
 * Returns the `Caller` of a prefix or a partition. Throws for anything else, naming `owner` in the
 * message.
 *
 * @param {Prefix | Partition} source
 * @param {string} [owner]
 * @returns {Caller}
 */
export function callerOf(source, owner) {
  const caller = source instanceof Partition ? Partition.callerOf(source) : callers.get(source)
  if (caller) return caller
  const rule = `${owner} takes the result of \`bucket.partition(key)\` or \`bucket.prefix(key)\``
  throw new InvalidRequest(`${rule}, not ${describe(source)}`)
}
