// Reads the rows of one partition from a local copy's store. rows.js describes them.

import { encodePart } from './index-keys.js'
import { byteString, KeyRange, textOf } from './key-range.js'
import { RANGE_READ_KEYS_MIN } from './limits.js'
import { Record } from './record.js'
import { LOOKUP } from './rows.js'

export class Database {
  #store
  #layout

  constructor(store, layout, partitionKey) {
    this.#store = store
    this.#layout = layout
    this.partitionKey = partitionKey
    /** The byte string with which the keys of all the partition's rows begin. */
    this.space = layout.spaceOf(partitionKey)
  }

  /**
   * Reads the records for the sort keys `keys`, in that order. An item that is not stored gets an
   * empty record.
   */
  async records(keys) {
    if (!keys.length) return []
    const encoded = keys.map((key) => this.space + byteString(key))
    const rows = (await this.#neighbours(encoded)) ?? (await this.#store.get('items', encoded))

    const byKey = new Map(rows.map((row) => [row?.key, row]))
    return keys.map((key) => (byKey.has(key) ? this.#parse(byKey.get(key)) : new Record({ key })))
  }

  /**
   * Returns the sort keys of up to `limit` unsent items, starting with the item that has been
   * unsent longest. If `size` is `'small'` or `'large'`, returns only items of that size class.
   */
  async oldestUnsent(limit, size) {
    if (size !== 'small') return await this.#lookUp(size ?? 'unsent', '', limit)
    const large = new Set(await this.#lookUp('large', ''))
    const keys = await this.#lookUp('unsent', '', limit + large.size)
    return keys.filter((key) => !large.has(key)).slice(0, limit)
  }

  /** Returns up to `limit` sort keys of a group's `'groupWrites'` or `'groupDeletions'`. */
  groupKeys(kind, group, limit) {
    return this.#lookUp(kind, encodePart(group), limit)
  }

  unmergedKeys() {
    return this.#lookUp('unmerged', '')
  }

  /**
   * Returns the saved writes of a batch. Returns an empty array if another tab has already finished
   * the batch, in which case the caller's commit will fail.
   */
  async writes(batchId) {
    const [writes = []] = await this.#store.get('batches', [this.space + batchId])
    return writes
  }

  /** Returns the value that `Step.setHistory` has stored at `key`, if any. */
  async history(key) {
    const [value] = await this.#store.get('history', [this.space + key])
    return value
  }

  historyUnder(prefix) {
    return this.#store.list('history', KeyRange.under(this.space + prefix))
  }

  /** Returns the first `limit` records of a `KeyRange` of sort keys, in the range's direction. */
  async page(range, limit) {
    const rows = await this.#store.list('items', range.within(this.space), limit)
    return rows.map((row) => this.#parse(row))
  }

  #parse(row) {
    return this.#layout.parse(row).record
  }

  async #lookUp(kind, details, limit) {
    const range = KeyRange.under(LOOKUP[kind] + this.space + details)
    const keys = await this.#store.findKeys(range, limit)
    return keys.map((key) => textOf(key.slice(this.space.length)))
  }

  /**
   * Tries to read all `keys` with one range request, and returns the rows in that range. Returns
   * undefined if there are too few keys, if they are not in order, or if the range contains more
   * rows than there are keys. This saves one request per item when a listing is stored.
   */
  async #neighbours(keys) {
    if (keys.length < RANGE_READ_KEYS_MIN) return undefined
    const ordered = keys[0] < keys[1] ? keys : [...keys].reverse()
    if (!ordered.every((key, at) => at === 0 || ordered[at - 1] < key)) return undefined

    const range = new KeyRange(ordered[0], `${ordered.at(-1)}\0`)
    const rows = await this.#store.list('items', range, keys.length + 1)
    return rows.length <= keys.length ? rows : undefined
  }
}
