// Derives the entries of the application's indexes, and answers queries.
//
// An item's entries are lookups of its row (see rows.js), so they change atomically with the item.
// The header lists each index with its version. A tab that lacks this version's function marks the
// items that it writes as "unindexed", and a query first derives their entries.
//
// Opening a local copy removes the other versions of the tab's indexes. If an older tab then makes a
// query, its version is added again, so that two tabs never keep rebuilding each other's index.

import { describe, isPlainObject } from '../arguments.js'
import { InvalidRequest } from '../errors.js'
import { Content } from '../values.js'
import { encodeEntry, encodeKey, keyOfEntry } from './index-keys.js'
import { KeyRange } from './key-range.js'
import { STEP_MAX } from './limits.js'
import { LOOKUP } from './rows.js'

/**
 * @typedef {import('./commit.js').Commit} Commit
 * @typedef {import('./record.js').Record} Record
 * @typedef {import('./state.js').Header} Header
 * @typedef {(value: Content, place: { partitionKey: string, sortKey: string }) => any} Keys
 * @typedef {Map<string, { version: number, keys: Keys }>} Definitions
 * @typedef {{ key: unknown[], partitionKey: string, record: Record }} Entry
 */

export class Indexes {
  #disk
  #definitions
  /** Whether this tab's versions have replaced the other versions in the header. */
  #isRegistered = false
  #isSuspended = false
  /** @type {Promise<void> | undefined} */
  #updating

  /** @param {import('./disk.js').Disk} disk */
  constructor(disk) {
    this.#disk = disk
    /** @type {Definitions} */
    this.#definitions = disk.options.indexes
  }

  /** @param {string} name */
  has(name) {
    return this.#definitions.has(name)
  }

  /** Starts or stops the update in the background. Resolves when a stopped update has ended. */
  async setSuspended(/** @type {boolean} */ isSuspended) {
    this.#isSuspended = isSuspended
    // A query repeats a failed update, and reports its error.
    if (this.#definitions.size) {
      await (isSuspended ? this.#updating : this.update())?.catch(() => {})
    }
  }

  /**
   * Registers this tab's indexes, and derives their missing entries in short steps. While the local
   * copy is suspended, it makes only one step.
   */
  update() {
    return this.#updating ??= this.#update().finally(() => (this.#updating = undefined))
  }

  /**
   * Returns the first `limit` entries of an index whose items have an unexpired value at `now`.
   *
   * @param {string} name
   * @param {KeyRange} range A result of `rangeOf`.
   * @param {number} limit
   * @param {number} now
   * @returns {Promise<Entry[]>}
   */
  async entries(name, range, limit, now) {
    const prefix = this.#prefixOf(LOOKUP.indexed, name)
    /** @type {Entry[]} */
    const entries = []
    for (let rest = range.within(prefix); entries.length < limit;) {
      const wanted = limit - entries.length
      const rows = await this.#whenComplete(
        name,
        (onHeader) => this.#disk.store.find(rest, wanted, onHeader),
      )
      for (const [lookup, item] of this.#entriesOf(rows, rest)) {
        const key = keyOfEntry(lookup.slice(prefix.length))
        if (item.record.shown(now).length) entries.push({ key, ...item })
        rest = rest.beyond(lookup)
      }
      if (rows.length < wanted) break
    }
    return entries
  }

  /**
   * @param {string} name
   * @param {KeyRange} range A result of `rangeOf`.
   */
  count(name, range) {
    const lookups = range.within(this.#prefixOf(LOOKUP.indexed, name))
    return this.#whenComplete(name, (onHeader) => this.#disk.store.count(lookups, onHeader))
  }

  /**
   * Returns the lookups by which `find` has returned `rows`, in order, each with its item.
   *
   * @param {unknown[]} rows
   * @param {KeyRange} range
   */
  #entriesOf(rows, range) {
    /** @type {Map<string, { partitionKey: string, record: Record }>} */
    const items = new Map()
    for (const row of rows) {
      const item = this.#disk.layout.parse(row)
      for (const lookup of item.record.indexEntries) if (range.has(lookup)) items.set(lookup, item)
    }
    const direction = range.reverse ? -1 : 1
    return [...items].sort(([one], [other]) => (one < other ? -direction : direction))
      .slice(0, rows.length)
  }

  /**
   * Returns the result of `read` at a time when the index lacks no entry.
   *
   * @template T
   * @param {string} name
   * @param {(onHeader: import('./stores/store.js').OnHeader) => Promise<T>} read
   * @returns {Promise<T>}
   */
  async #whenComplete(name, read) {
    for (;;) {
      this.#disk.closed.throwIfAborted()
      /** @type {Header | undefined} */
      let header
      const result = await read((current) => (header = current))
      header ??= await this.#disk.store.header()
      const index = this.#ownIn(header).find((index) => index.name === name)
      if (index && index.scanAfter === undefined && !index.hasGaps) return result
      await this.update()
    }
  }

  /**
   * @param {string} letter
   * @param {string} name
   */
  #prefixOf(letter, name) {
    return prefixOf(letter, { name, version: this.#definitions.get(name)?.version })
  }

  /**
   * Returns the indexes in the header whose functions this tab has.
   *
   * @param {Header | undefined} header
   */
  #ownIn(header) {
    return (header?.indexes ?? []).filter((index) => functionOf(this.#definitions, index))
  }

  async #update() {
    const disk = this.#disk
    const { indexes } = this.#isRegistered ? await disk.refresh() : disk.state
    const isMissing = this.#ownIn(disk.state).length < this.#definitions.size
    if (isMissing || indexes.some((index) => this.#replaces(index))) {
      await disk.write((commit) => this.#register(commit), 'relaxed')
    }
    this.#isRegistered = true

    while (
      this.#ownIn(disk.state).some((index) => index.hasGaps || index.scanAfter !== undefined)
    ) {
      await disk.write((commit) => this.#derive(commit), 'relaxed')
      if (this.#isSuspended) return
    }
  }

  /** @param {Commit} commit */
  async #register({ state, store }) {
    const isEmpty = !(await store.list('items', KeyRange.of(), 1)).length
    for (const [name, { version }] of this.#definitions) {
      if (this.#ownIn(state).some((index) => index.name === name)) continue
      state.indexes.push({ name, version, scanAfter: isEmpty ? undefined : '' })
    }
    state.indexes = state.indexes.filter((index) => !this.#replaces(index))
  }

  /** @param {{ name: string, version: number }} index */
  #replaces(index) {
    return !this.#isRegistered && this.has(index.name) && !functionOf(this.#definitions, index)
  }

  /**
   * Returns the next rows that lack entries of this tab's `indexes`, or undefined if all indexes are
   * complete.
   *
   * @param {Header} header
   */
  async #findWork(header) {
    const { store } = this.#disk
    const own = this.#ownIn(header)
    const { scanAfter } = own.find((index) => index.scanAfter !== undefined) ?? {}
    if (scanAfter !== undefined) {
      const rows = await store.list('items', KeyRange.of().beyond(scanAfter), STEP_MAX.items)
      return { indexes: own.filter((index) => index.scanAfter === scanAfter), rows, isScan: true }
    }

    const index = own.find(({ hasGaps }) => hasGaps)
    if (!index) return undefined
    const rows = await store.find(KeyRange.under(prefixOf(LOOKUP.unindexed, index)), STEP_MAX.items)
    return { indexes: [index], rows, isScan: false }
  }

  /** @param {Commit} commit */
  async #derive(commit) {
    const work = await this.#findWork(commit.state)
    if (!work) return

    const { layout } = this.#disk
    const others = commit.state.indexes.filter((index) => !work.indexes.includes(index))
    const prefixes = others.flatMap((index) =>
      [LOOKUP.indexed, LOOKUP.unindexed].map((letter) => prefixOf(letter, index))
    )
    const isKept = (/** @type {string} */ entry) => prefixes.some((each) => entry.startsWith(each))
    let lastKey
    for (const row of work.rows) {
      const { partitionKey, record } = layout.parse(row)
      const derived = derive(this.#definitions, work.indexes, partitionKey, record)
      const indexEntries = [...record.indexEntries.filter(isKept), ...derived]
      commit.put(partitionKey, record.with({ indexEntries }))
      lastKey = layout.keyOf(partitionKey, record.key)
    }
    for (const index of work.indexes) {
      if (work.isScan) index.scanAfter = lastKey
      else index.hasGaps = work.rows.length === STEP_MAX.items
    }
  }
}

/**
 * Validates the option `indexes`.
 *
 * @param {object} indexes
 * @returns {Definitions}
 */
export function definitionsOf(indexes = {}) {
  for (const [name, index] of Object.entries(indexes)) {
    const hasVersion = isPlainObject(index) && Number.isSafeInteger(index.version)
    if (hasVersion && typeof index.keys === 'function') continue
    const rule =
      `the index "${name}" needs a whole number as \`version\`, and a function as \`keys\``
    throw new InvalidRequest(rule)
  }
  return new Map(Object.entries(indexes))
}

/**
 * Returns the lookups of a record for `indexes`, which are taken from a commit's header. Sets
 * `hasGaps` of each index whose function this tab lacks.
 *
 * @param {Definitions} definitions
 * @param {Header['indexes']} indexes
 * @param {string} partitionKey
 * @param {Record} record
 * @returns {string[]}
 */
export function derive(definitions, indexes, partitionKey, { key: sortKey, local }) {
  if (!local.length) return []
  return indexes.flatMap((index) => {
    const keysOf = functionOf(definitions, index)
    if (!keysOf) {
      index.hasGaps = true
      return [prefixOf(LOOKUP.unindexed, index)]
    }

    const prefix = prefixOf(LOOKUP.indexed, index)
    const entries = new Set()
    try {
      for (const value of local) {
        const content = new Content(partitionKey, { sk: sortKey, v: [value], expires: undefined })
        for (const key of listOfKeys(keysOf(content, { partitionKey, sortKey }))) {
          entries.add(prefix + encodeEntry({ key, partitionKey, sortKey }))
        }
      }
    } catch (error) {
      const item = JSON.stringify([partitionKey, sortKey])
      console.error(`troupe-k2v: \`keys\` has failed, so "${index.name}" lacks ${item}:`, error)
      return []
    }
    return [...entries]
  })
}

/** @param {any} keys The result of the application's function. */
function listOfKeys(keys) {
  if (keys?.[Symbol.iterator]) return keys
  // The failure of an async function must not become an unhandled rejection.
  if (keys instanceof Promise) keys.catch(() => {})
  throw new TypeError(`\`keys\` must return a list of keys, not ${describe(keys)}`)
}

/**
 * @param {Definitions} definitions
 * @param {{ name: string, version: number }} index
 */
function functionOf(definitions, { name, version }) {
  const definition = definitions.get(name)
  return definition?.version === version ? definition.keys : undefined
}

/**
 * @param {string} letter
 * @param {{ name: string, version: number | undefined }} index
 */
function prefixOf(letter, { name, version }) {
  return letter + encodeKey([name, version])
}
