// The application's reads and edits of one partition of a local copy. local-copy.d.ts documents them
// as `LocalItems`.

import { checkCount, checked, checkKey, DELETE, listOf, pairsOf, RANGE } from '../arguments.js'
import { randomName, toBase64 } from '../encoding.js'
import { InvalidRequest } from '../errors.js'
import { RECEIPTS } from '../receipts.js'
import { Content } from '../values.js'
import { Editor } from './editor.js'
import { KeyRange } from './key-range.js'
import { readKeys, readRange } from './reads.js'
import { valuesOf } from './record.js'
import { Seen } from './seen.js'

/**
 * @typedef {import('./record.js').Record} Record
 * @typedef {import('./editor.js').Basis} Basis
 *
 * @typedef {object} Owner What the items need from their local copy.
 * @property {() => number} expiryTime Returns the time in Unix seconds up to which values are hidden.
 * @property {() => void} onEdit
 */

export class Items {
  #disk
  #owner
  #editor
  #seen = new Seen()
  /** @type {WeakMap<object, Basis>} The base of the next edit of each item in a `basedOn`. */
  #bases = new WeakMap()

  /**
   * Moves an item between two partitions of a local copy, or within one.
   *
   * @param {Items} source
   * @param {string} from
   * @param {Items} target
   * @param {string} to
   */
  static move(source, from, target, to) {
    source.#beginEdit([from, to])
    return source.#editor.move(from, target.#editor, to)
  }

  /**
   * Returns the item of `record`, which was read at `revision` or later, and notes it as seen.
   *
   * @param {Items} items
   * @param {Record} record
   * @param {number} now
   * @param {number} revision
   */
  static handOut(items, record, now, revision) {
    const read = record.read(now, Math.max(revision, record.changedAt))
    items.#editor.noteRead(record.key, read)
    return items.#itemOf(record, read)
  }

  /**
   * Returns a promise for the edits so far. See `Editor.lastStep`.
   *
   * @param {Items} items
   */
  static lastStepOf(items) {
    return items.#editor.lastStep
  }

  /**
   * @param {import('./partition-disk.js').PartitionDisk} disk
   * @param {Owner} owner
   */
  constructor(disk, owner) {
    this.#disk = disk
    this.#owner = owner
    this.#editor = new Editor(disk, this.#seen, {
      partitionKey: disk.partitionKey,
      merge: disk.options.merge,
      instance: randomName().slice(0, 8),
      expiryTime: owner.expiryTime,
    })
  }

  get [Symbol.toStringTag]() {
    return 'LocalItems'
  }

  /** @param {string} sortKey */
  async get(sortKey) {
    checkCount('get', arguments, 1)
    const [item] = await this.getMany([sortKey])
    return item
  }

  /** @param {Iterable<string>} sortKeys */
  async getMany(sortKeys) {
    checkCount('getMany', arguments, 1)
    const keys = listOf('getMany', sortKeys).map(checkKey)
    await this.#editor.lastStep
    const { revision } = this.#disk.header
    /** @type {Record[]} */
    const records = await readKeys(this.#disk, keys)
    const now = this.#owner.expiryTime()
    return records.map((record) => Items.handOut(this, record, now, revision))
  }

  /** @param {object} [options] */
  async entries(options) {
    checkCount('entries', arguments, 1)
    const names = [...RANGE, 'reverse', 'limit']
    const { limit = Infinity, ...bounds } = checked('entries', options, names)
    await this.#editor.lastStep
    const { revision } = this.#disk.header
    const now = this.#owner.expiryTime()
    const range = KeyRange.of(bounds)
    /** @type {Record[]} */
    const records = await readRange(this.#disk, range, limit, now)

    if (records.length < limit) this.#seen.noteListing(range, revision)
    else if (limit) this.#seen.noteListing(range.through(records[limit - 1].key), revision)
    return records.map((record) => [record.key, Items.handOut(this, record, now, revision)])
  }

  /**
   * @param {string} sortKey
   * @param {unknown} value
   * @param {object} [options]
   */
  async set(sortKey, value, options) {
    checkCount('set', arguments, 3)
    await this.#setOne('set', sortKey, value, options)
  }

  /**
   * @param {string} sortKey
   * @param {object} [options]
   */
  async delete(sortKey, options) {
    checkCount('delete', arguments, 2)
    await this.#setOne('delete', sortKey, DELETE, options)
  }

  /**
   * @param {object} entries
   * @param {object} [options]
   */
  async setMany(entries, options) {
    checkCount('setMany', arguments, 2)
    const { basedOn = [] } = checkedEdit('setMany', options, ['basedOn'])
    await this.#set(pairsOf('setMany', entries), listOf('`basedOn` of setMany', basedOn))
  }

  /**
   * @param {string} sortKey
   * @param {(item: Content) => unknown} change
   * @param {object} [options]
   */
  async update(sortKey, change, options) {
    checkCount('update', arguments, 3)
    checkedEdit('update', options, [])
    this.#beginEdit([sortKey])
    await this.#editor.update(sortKey, (record, read) => change(this.#itemOf(record, read)))
  }

  /** @param {string} sortKey */
  async revert(sortKey) {
    checkCount('revert', arguments, 1)
    checkEditable(sortKey)
    await this.#editor.revert(sortKey)
  }

  /** @param {string} sortKey */
  async discardUnreadable(sortKey) {
    checkCount('discardUnreadable', arguments, 1)
    checkEditable(sortKey)
    await this.#editor.discardUnreadable(sortKey)
  }

  /**
   * @param {string} method
   * @param {string} sortKey
   * @param {unknown} value
   * @param {object} [options]
   */
  #setOne(method, sortKey, value, options) {
    const { basedOn } = checkedEdit(method, options, ['basedOn'])
    if (basedOn !== undefined && basedOn.sortKey !== sortKey) throw wrongBasisError()
    return this.#set([[sortKey, value]], basedOn ? [basedOn] : [])
  }

  /**
   * @param {any[][]} entries
   * @param {Content[]} items
   */
  #set(entries, items) {
    const values = new Map(entries.map(([key, value]) => [key, valuesOf(value)]))
    const given = new Map(items.map((item) => [item?.sortKey, this.#basisOf(item)]))
    this.#beginEdit([...values.keys()])
    return this.#editor.set(values, given)
  }

  /**
   * Returns the `Basis` for an edit that is based on `item`. It is derived from the item's public
   * fields, because a framework may have wrapped the item in a proxy.
   *
   * @param {Content} item
   */
  #basisOf(item) {
    const isOwn = item instanceof Content && item.partitionKey === this.#disk.partitionKey
    if (!isOwn) throw wrongBasisError()
    const basis = this.#bases.get(item) ??
      { read: { values: item.values.map(toBase64), expires: [...item.expires], revision: 0 } }
    this.#bases.set(item, basis)
    return basis
  }

  /** @param {string[]} keys */
  #beginEdit(keys) {
    keys.forEach(checkEditable)
    this.#owner.onEdit()
  }

  /**
   * @param {Record} record
   * @param {import('./seen.js').Read} read
   */
  #itemOf({ key, isUnsent }, { values, expires }) {
    const content = new Content(this.#disk.partitionKey, { sk: key, v: values, expires })
    return Object.assign(content, { isUnsent })
  }
}

/**
 * Returns the validated options of an edit method. The `Partition` methods of the same names take
 * an expiry, which a local copy does not support.
 *
 * @param {string} method
 * @param {any} options
 * @param {string[]} names
 */
function checkedEdit(method, options, names) {
  if (options?.expiresIn === undefined && options?.expiresAt === undefined) {
    return checked(method, options, names)
  }
  const rule = `${method} of a local copy takes no such options, and its edits have no expiry`
  throw new InvalidRequest(`${rule}: write an item that expires through its \`Partition\``)
}

/** @param {string} key */
function checkEditable(key) {
  if (!checkKey(key).startsWith(RECEIPTS)) return
  throw new InvalidRequest(`keys that begin with ${RECEIPTS} are reserved for LocalCopy`)
}

function wrongBasisError() {
  return new InvalidRequest('`basedOn` must be the edited item, as this local copy has returned it')
}
