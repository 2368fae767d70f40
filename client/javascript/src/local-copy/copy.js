// The public methods that a copy of a partition and a copy of a prefix share, and `PrefixCopy`.
// local-copy.d.ts documents them.

import { checkCount, checked, checkKey, describe, isName, isPair, RANGE } from '../arguments.js'
import { InvalidRequest } from '../errors.js'
import { rangeOf } from './index-keys.js'
import { Items } from './items.js'
import { byCodePoint, KeyRange } from './key-range.js'
import { STEP_MAX } from './limits.js'
import { PartitionDisk } from './partition-disk.js'
import { readRange } from './reads.js'

/** @typedef {import('./replica.js').Replica} Replica */

const INDEX_KEY = { what: 'an array with the parts of a key', test: Array.isArray, narrows: true }
const INDEX_OPTIONS = {
  prefix: INDEX_KEY,
  start: INDEX_KEY,
  end: INDEX_KEY,
  after: {
    what: 'an entry of the index',
    test: (/** @type {any} */ entry) => isName(entry.partitionKey) && isName(entry.sortKey),
  },
}

export class Copy extends EventTarget {
  #replica

  /** @param {Replica} replica */
  constructor(replica) {
    super()
    this.#replica = replica
    replica.onChange = (changed) => {
      const keys = changed.flatMap(([partitionKey, sortKeys]) =>
        sortKeys.map((sortKey) => this.#keyOf(partitionKey, sortKey))
      )
      this.dispatchEvent(Object.assign(new Event('change'), { keys }))
    }
  }

  get status() {
    return this.#replica.status
  }

  /** @param {string} name */
  index(name) {
    checkCount('index', arguments, 1)
    if (this.#replica.indexes.has(name)) return new LocalIndex(this.#replica, name)
    throw new InvalidRequest(`the option \`indexes\` has no index ${JSON.stringify(name)}`)
  }

  async unsent() {
    checkCount('unsent', arguments, 0)
    const { disk } = this.#replica
    await this.#replica.awaitEdits()
    const keys = []
    for (const partitionKey of [...disk.state.pending].sort(byCodePoint)) {
      for (const sortKey of await disk.databaseOf(partitionKey).oldestUnsent()) {
        keys.push(this.#keyOf(partitionKey, sortKey))
      }
    }
    return keys
  }

  /**
   * @param {unknown} from
   * @param {unknown} to
   */
  async move(from, to) {
    checkCount('move', arguments, 2)
    await Items.move(...this.#placeOf(from), ...this.#placeOf(to))
  }

  /** @param {object} [options] */
  async sync(options) {
    checkCount('sync', arguments, 1)
    await this.#replica.sync(checked('sync', options, ['signal']).signal)
  }

  async acceptStore() {
    checkCount('acceptStore', arguments, 0)
    await this.#replica.acceptStore()
  }

  suspend() {
    return this.#replica.suspend()
  }

  resume() {
    this.#replica.resume()
  }

  networkChanged() {
    this.#replica.networkChanged()
  }

  close() {
    this.#replica.disk.close()
  }

  /** @param {object} [options] */
  async erase(options) {
    checkCount('erase', arguments, 1)
    await this.#replica.erase(checked('erase', options, ['discardUnsent']).discardUnsent)
  }

  /**
   * @param {string} partitionKey
   * @param {string} sortKey
   */
  #keyOf(partitionKey, sortKey) {
    return this.#replica.scope.isPrefix ? [partitionKey, sortKey] : sortKey
  }

  /**
   * The inverse of `#keyOf`, which returns the partition's items instead of its key.
   *
   * @param {any} key
   * @returns {[Items, string]}
   */
  #placeOf(key) {
    const replica = this.#replica
    if (!replica.scope.isPrefix) return [replica.itemsOf(replica.scope.key), key]
    if (isPair(key)) return [itemsUnder(replica, key[0]), key[1]]
    const rule = 'an item of a prefix is named by a pair of a partition key and a sort key'
    throw new InvalidRequest(`${rule}, not by ${describe(key)}`)
  }
}

export class PrefixCopy extends Copy {
  #replica

  /** @param {Replica} replica */
  constructor(replica) {
    super(replica)
    this.#replica = replica
  }

  /** @param {string} partitionKey */
  partition(partitionKey) {
    checkCount('partition', arguments, 1)
    return itemsUnder(this.#replica, partitionKey)
  }

  async partitions() {
    checkCount('partitions', arguments, 0)
    const { disk } = this.#replica
    await this.#replica.awaitEdits()
    const now = this.#replica.expiryTime()
    /** @type {string[]} */
    const keys = []
    await disk.forEachState((/** @type {any} */ state) =>
      state.size && keys.push(state.partitionKey)
    )

    // A partition's size includes the items that have expired.
    const shown = []
    while (keys.length) {
      const page = keys.splice(0, STEP_MAX.items)
      const firsts = await Promise.all(
        page.map((key) => readRange(new PartitionDisk(disk, key), KeyRange.of(), 1, now)),
      )
      shown.push(...page.filter((_, at) => firsts[at].length))
    }
    return shown
  }

  /** @param {unknown} include */
  setInclude(include) {
    checkCount('setInclude', arguments, 1)
    this.#replica.setInclude(checked('setInclude', { include }, ['include']).include)
  }
}

class LocalIndex {
  #replica
  #name

  /**
   * @param {Replica} replica
   * @param {string} name
   */
  constructor(replica, name) {
    this.#replica = replica
    this.#name = name
  }

  get [Symbol.toStringTag]() {
    return 'LocalIndex'
  }

  /** @param {object} [options] */
  async entries(options) {
    checkCount('entries', arguments, 1)
    const names = [...RANGE, 'reverse', 'limit', 'after']
    const { limit = Infinity, ...bounds } = checked('entries', options, names, INDEX_OPTIONS)
    const range = rangeOf(bounds)
    const replica = this.#replica
    await replica.awaitEdits()

    const { revision } = replica.disk.state
    const now = replica.expiryTime()
    const entries = await replica.indexes.entries(this.#name, range, limit, now)
    return entries.map(({ key, partitionKey, record }) => {
      const item = Items.handOut(replica.itemsOf(partitionKey), record, now, revision)
      return { key, partitionKey, sortKey: record.key, item }
    })
  }

  /** @param {object} [options] */
  async count(options) {
    checkCount('count', arguments, 1)
    const range = rangeOf(checked('count', options, RANGE, INDEX_OPTIONS))
    await this.#replica.awaitEdits()
    return this.#replica.indexes.count(this.#name, range)
  }
}

/**
 * @param {Replica} replica
 * @param {string} partitionKey
 */
function itemsUnder(replica, partitionKey) {
  const { key: prefix } = replica.scope
  if (checkKey(partitionKey).startsWith(prefix)) return replica.itemsOf(partitionKey)
  const problem = `${JSON.stringify(partitionKey)} is not under ${JSON.stringify(prefix)}`
  throw new InvalidRequest(`${problem}, which is the prefix of this local copy`)
}
