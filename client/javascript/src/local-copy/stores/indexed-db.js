// Stores each local copy in an IndexedDB database. Each table of store.js is an object store. The
// header is the single object in the store `state`, whose key is the revision. The store `bundles`
// has the short-lived rows of `items`, as bundles.js describes.
//
// So that any library can list and erase a newer database, all versions keep the store `state`, the
// way in which `write` replaces its object, and the fields `identity`, `unsent` and `isErased`.
//
// A browser may freeze a tab at any moment, and a transaction that waits for that tab's script
// blocks all other tabs. So a transaction here issues all its requests at once, and then commits.

import { randomName } from '../../encoding.js'
import { InvalidRequest } from '../../errors.js'
import { fromBytes, toBytes } from '../key-range.js'
import { TRANSACTION_READ_MAX, WRITERS_MAX } from '../limits.js'
import { parseName } from '../names.js'
import { Layout } from '../rows.js'
import { Bundles } from './bundles.js'
import { Connection, isConnectionFailure, openExisting } from './connection.js'
import { upgrade, VERSION } from './indexed-db-schema.js'
import { deviceFullError, newerVersionError } from './store.js'

/**
 * @typedef {import('../key-range.js').KeyRange} KeyRange
 * @typedef {import('./bundles.js').Query} Query
 * @typedef {import('./store.js').Changes} Changes
 * @typedef {import('./store.js').Durability} Durability
 * @typedef {import('./store.js').OnHeader} OnHeader
 * @typedef {import('./store.js').Store} Store
 * @typedef {import('./store.js').Table} Table
 * @typedef {Map<string, number>} Writers Maps the id of each `IndexedDbStore` that has committed
 *   recently to the last revision that it committed.
 * @typedef {import('../state.js').Header & { writers?: Writers, bundles?: string[] }} Header
 *   `bundles` has the ids of all bundles.
 * @typedef {Changes & { deleted: string[], added: import('./bundles.js').StoredBundle[] }} Plan
 *   The changes of a commit, with the bundles to delete and to add.
 */

const NO_BUNDLES = new Bundles()

/**
 * Returns the browser's storage. Throws if the runtime lacks it.
 *
 * @returns {import('./store.js').Storage}
 */
export function browserStorage() {
  if (globalThis.indexedDB && globalThis.navigator?.locks) return STORAGE
  throw new InvalidRequest(
    'LocalCopy needs IndexedDB and Web Locks: use it in a page from https or localhost, ' +
      'or pass a `storage` from troupe-k2v/sqlite',
  )
}

/** @type {import('./store.js').Storage} */
const STORAGE = {
  /** An upgrade closes the local copy in the tabs that run an earlier library. */
  async open(name) {
    const request = indexedDB.open(name, VERSION)
    request.onupgradeneeded = ({ oldVersion }) => upgrade(request, oldVersion)
    return new IndexedDbStore(await resultOf(request))
  },

  async openExisting(name) {
    const handle = await openExisting(name)
    return handle && new IndexedDbStore(handle)
  },

  names: async () => (await indexedDB.databases()).map(({ name = '' }) => name),
  lock: (name, options, hold) => navigator.locks.request(name, options, hold),
  channel: (name) => new BroadcastChannel(name),
  hasTabs: true,
  persistence: (method) => navigator.storage[method](),
}

/** @implements {Store} */
class IndexedDbStore {
  #connection
  /** The random id of this object in the header's `writers`. */
  #writer = randomName().slice(0, 8)
  #layout
  /** The bundles that this object has last read or written. Another tab may have replaced them. */
  #bundles = NO_BUNDLES

  /** @param {IDBDatabase} handle */
  constructor(handle) {
    this.#connection = new Connection(handle)
    this.#layout = new Layout(parseName(handle.name))
  }

  /**
   * Enables reconnection after the browser drops the connection. The reopened database must have
   * the same identity as the header that `lastSeen` returns, and at least its revision.
   *
   * @type {Store['keepOpen']}
   */
  keepOpen(lastSeen, onEnd) {
    const isExpected = async (/** @type {IDBDatabase} */ handle) => {
      const stored = await headerOf(handle)
      // If this object erased the copy, reconnect so that it learns that its commit succeeded.
      if (stored?.isErased) return Boolean(stored.writers?.has(this.#writer))
      const { identity, revision } = lastSeen()
      return stored?.identity === identity && stored.revision >= revision
    }
    this.#connection.keepOpen(isExpected, onEnd)
  }

  header() {
    return this.#connection.use(headerOf)
  }

  /** @type {Store['get']} */
  async get(table, keys) {
    const getEach = (/** @type {IDBObjectStore} */ store) =>
      Promise.all(keys.map((key) => resultOf(store.get(keyIn(table, key)))))
    const [rows, bundles] = await this.#read(table, getEach)
    return rows.map((row, at) => bundles.get(keys[at]) ?? row)
  }

  /** @type {Store['list']} */
  list(table, range, limit = Infinity) {
    return this.#select(table, { range, isByLookup: false, limit })
  }

  /** @type {Store['find']} */
  find(range, limit = Infinity, onHeader) {
    return this.#select('items', { range, isByLookup: true, limit }, onHeader)
  }

  /** @type {Store['findKeys']} */
  async findKeys(range, limit = Infinity) {
    const [keys, bundles] = await this.#read('items', (items) => keysIn(items, range, limit))
    return bundles.selectKeys({ range, isByLookup: true, limit }, keys) ??
      (await this.find(range, limit)).map((row) => this.#layout.keyOfRow(row))
  }

  /** @type {Store['count']} */
  async count(range, onHeader) {
    if (range.isEmpty) return 0
    const countAll = (/** @type {IDBObjectStore} */ items) =>
      resultOf(lookupsOf(items).count(bounds(range)))
    const [count, { isEmpty }] = await this.#read('items', countAll, { onHeader })
    if (isEmpty) return count

    const getKeys = (/** @type {IDBObjectStore} */ items) => keysIn(items, range, Infinity)
    const [keys, bundles] = await this.#read('items', getKeys, { onHeader })
    return bundles.count(range, keys)
  }

  /**
   * @param {Header} header
   * @param {Changes} changes
   * @param {Durability} durability
   */
  async commit(header, changes, durability) {
    const before = await this.#bundlesOf(header)
    if (!before) return false
    const { bundles, ...plan } = before.after(changes, randomName)
    header.bundles = bundles.ids

    const isStored = await this.#commit(header, { ...changes, ...plan }, durability)
    if (isStored) this.#bundles = bundles
    return isStored
  }

  /** Does nothing, because only the browser locks its files. */
  async setSuspended() {}

  close() {
    this.#connection.close()
  }

  /** Does not wait if a frozen tab still has the database open. */
  delete() {
    this.close()
    const request = indexedDB.deleteDatabase(this.#connection.name)
    return new Promise((resolve) => {
      request.onsuccess = request.onerror = request.onblocked = resolve
    })
  }

  /**
   * If the connection is dropped, the commit may have succeeded. Retrying it is safe, because the
   * revision check then fails, and the stored `writers` show whether this commit or another tab's
   * came first.
   *
   * @param {Header} header
   * @param {Plan} plan
   * @param {Durability} durability
   */
  async #commit(header, plan, durability) {
    const { revision } = header
    const writers = withWriter(header.writers, this.#writer, revision)
    let attempts = 0
    /** @type {unknown} */
    let definiteFailure

    const attempt = async (/** @type {IDBDatabase} */ handle) => {
      attempts++
      const failure = await write(handle, { ...header, writers }, plan, durability)
      if (!failure) return true

      // Read the header to find the cause, because browsers report different errors for a request
      // that fails after `commit`.
      const stored = await headerOf(handle)
      if (!stored || stored.revision < revision) throw (definiteFailure = explained(failure))
      if (stored.writers?.get(this.#writer) === revision) return true
      const isUnknown = attempts > 1 && mayHaveForgotten(stored.writers, revision)
      if (isUnknown) throw this.#connection.giveUp(failure)
      return false
    }

    try {
      return await this.#connection.use(attempt)
    } catch (error) {
      // Close the local copy after an unknown outcome, because callers retry failed steps and could
      // apply one twice.
      const isUnknown = error !== definiteFailure && isConnectionFailure(error)
      throw isUnknown ? this.#connection.giveUp(error) : error
    }
  }

  /**
   * Returns the bundles that `header` lists, or undefined if a later commit has replaced any of them.
   *
   * @param {Header} header
   */
  async #bundlesOf({ bundles: ids = [] }) {
    if (!ids.length) return NO_BUNDLES
    if (this.#bundles.hasExactly(ids)) return this.#bundles
    const [, bundles] = await this.#read('items', async () => {})
    return bundles.hasExactly(ids) ? bundles : undefined
  }

  /**
   * @param {Table} table
   * @param {Query} query
   * @param {OnHeader} [onHeader]
   * @returns {Promise<any[]>}
   */
  async #select(table, query, onHeader) {
    const { range, isByLookup, limit } = query
    const keyRange = isByLookup ? bounds(range) : boundsIn(table, range)
    if (!keyRange || limit === 0) return []
    // The browsers that have `getAllRecords` also accept a direction in `getAll`. Other browsers can
    // read backwards only with a cursor, so this is the one transaction that waits for script.
    const needsCursor = range.reverse &&
      !('getAllRecords' in (globalThis.IDBIndex?.prototype ?? {}))

    // Read more rows if bundles hide too many of them.
    for (let count = limit;; count *= 2) {
      const getRows = (/** @type {IDBObjectStore} */ store) => {
        const source = isByLookup ? lookupsOf(store) : store
        if (needsCursor) return lastRowsIn(source, keyRange, count)
        return rowsIn(source, keyRange, range.reverse, count)
      }
      const [rows, bundles] = await this.#read(table, getRows, { staysOpen: needsCursor, onHeader })
      if (bundles.isEmpty) return rows.slice(0, limit)

      const entries = rows.map((row) => ({ key: this.#layout.keyOfRow(row), row }))
      const selected = bundles.select(query, entries, rows.length < count)
      if (selected) return selected.map(({ row }) => row)
    }
  }

  /**
   * Returns the result of `ask`, and the bundles that the table has at the same moment. Unless the
   * transaction `staysOpen`, `ask` must issue all its requests at once.
   *
   * @template T
   * @param {Table} table
   * @param {(store: IDBObjectStore) => Promise<T>} ask
   * @param {{ staysOpen?: boolean, onHeader?: OnHeader }} [options]
   * @returns {Promise<[T, Bundles]>}
   */
  async #read(table, ask, { staysOpen, onHeader } = {}) {
    /** @param {((bundles: IDBObjectStore) => IDBRequest)} [askBundles] */
    const attempt = (askBundles) =>
      this.#connection.use((/** @type {IDBDatabase} */ handle) => {
        const others = [...(askBundles ? ['bundles'] : []), ...(onHeader ? ['state'] : [])]
        const transaction = handle.transaction([table, ...others])
        const results = Promise.all([
          ask(transaction.objectStore(table)),
          askBundles && resultOf(askBundles(transaction.objectStore('bundles'))),
          onHeader && headerIn(transaction).then(onHeader),
        ])
        if (!staysOpen) transaction.commit()
        return results
      })
    if (table !== 'items') return [(await attempt())[0], NO_BUNDLES]

    const [result, ids] = await attempt((bundles) => bundles.getAllKeys())
    if (!ids.length) return [result, NO_BUNDLES]
    if (this.#bundles.hasExactly(ids)) return [result, this.#bundles]

    const [laterResult, stored] = await attempt((bundles) => bundles.getAll())
    this.#bundles = Bundles.parse(stored)
    return [laterResult, this.#bundles]
  }
}

/**
 * @param {IDBObjectStore | IDBIndex} source
 * @param {IDBKeyRange} query
 * @param {boolean} reverse
 * @param {number} limit
 * @returns {Promise<any[]>}
 */
function rowsIn(source, query, reverse, limit) {
  const count = countOf(limit)
  /** @type {[any, number?]} */
  const parameters = reverse ? [{ query, count, direction: 'prev' }] : [query, count]
  return resultOf(source.getAll(...parameters))
}

/**
 * Reads backwards with a cursor.
 *
 * @param {IDBObjectStore | IDBIndex} source
 * @param {IDBKeyRange} query
 * @param {number} limit
 */
async function lastRowsIn(source, query, limit) {
  const request = source.openCursor(query, 'prev')
  const rows = []
  for (let cursor; (cursor = await resultOf(request)); cursor.continue()) {
    if (rows.push(cursor.value) === limit) break
  }
  return rows
}

/**
 * Returns the key of the row for each of the first lookups in `range`.
 *
 * @param {IDBObjectStore} items
 * @param {KeyRange} range
 * @param {number} limit
 */
async function keysIn(items, range, limit) {
  const keys = await resultOf(lookupsOf(items).getAllKeys(bounds(range), countOf(limit)))
  return keys.map((key) => fromBytes(new Uint8Array(/** @type {ArrayBuffer} */ (key))))
}

/** @param {IDBDatabase} handle */
async function headerOf(handle) {
  const transaction = handle.transaction('state')
  const header = headerIn(transaction)
  transaction.commit()
  return await header
}

/**
 * @param {IDBTransaction} transaction
 * @returns {Promise<Header | undefined>}
 */
async function headerIn(transaction) {
  const [header] = await resultOf(transaction.objectStore('state').getAll())
  return header
}

/**
 * Runs the IndexedDB transaction of a commit. Resolves to the transaction's error if it is aborted,
 * and otherwise to undefined.
 *
 * @param {IDBDatabase} handle
 * @param {Header} header
 * @param {Plan} plan
 * @param {Durability} durability
 * @returns {Promise<DOMException | undefined>}
 */
function write(handle, header, { clears, rows, deleted, added }, durability) {
  const names = [...handle.objectStoreNames]
  const transaction = handle.transaction(names, 'readwrite', { durability })
  const stores = Object.fromEntries(names.map((name) => [name, transaction.objectStore(name)]))
  const { state: headers, ...tables } = stores

  try {
    // Compare and swap: the unique index rejects the new header if a header of another revision
    // remains.
    headers.delete(header.revision - 1)
    headers.add({ ...header, single: 0 })

    for (const store of header.isErased ? Object.values(tables) : []) store.clear()
    for (const [table, range] of clears) {
      const query = boundsIn(table, range)
      if (query) tables[table].delete(query)
    }
    for (const [table, key, value] of rows) {
      if (value === undefined) tables[table].delete(keyIn(table, key))
      else tables[table].put(value, keyIn(table, key))
    }
    for (const id of deleted) tables.bundles.delete(id)
    for (const bundle of added) tables.bundles.add(bundle)
    transaction.commit()
  } catch (error) {
    transaction.abort()
    throw explained(error)
  }

  return new Promise((resolve) => {
    transaction.oncomplete = () => resolve(undefined)
    transaction.onabort = () => resolve(transaction.error ?? new DOMException('', 'AbortError'))
  })
}

/**
 * Returns the IndexedDB key of a row. The keys of `items` are binary, which halves their size.
 *
 * @param {Table} table
 * @param {string} key
 */
function keyIn(table, key) {
  return table === 'items' ? toBytes(key) : key
}

/**
 * Returns the IndexedDB range of a table's keys, or undefined for an empty range.
 *
 * @param {Table} table
 * @param {KeyRange} range
 */
function boundsIn(table, { low, high, isEmpty }) {
  return isEmpty ? undefined : IDBKeyRange.bound(keyIn(table, low), keyIn(table, high), false, true)
}

/**
 * Returns the IndexedDB range of lookups, or undefined for an empty range.
 *
 * @param {KeyRange} range
 */
function bounds({ low, high, isEmpty }) {
  return isEmpty ? undefined : IDBKeyRange.bound(low, high, false, true)
}

/** @param {IDBObjectStore} items */
function lookupsOf(items) {
  return items.index('lookups')
}

/** @param {number} limit */
function countOf(limit) {
  return Math.min(limit, TRANSACTION_READ_MAX)
}

/**
 * Returns a copy of the map `writers` with `writer` and `revision` as its newest entry. The oldest
 * entry is dropped if there would be more than `WRITERS_MAX`.
 *
 * @param {Writers | undefined} writers
 * @param {string} writer
 * @param {number} revision
 * @returns {Writers}
 */
function withWriter(writers, writer, revision) {
  const others = Array.from(writers ?? []).filter(([other]) => other !== writer)
  return new Map(others.slice(1 - WRITERS_MAX)).set(writer, revision)
}

/**
 * Returns whether the entry for the commit of `revision` may have been evicted from `writers` by
 * later commits.
 *
 * @param {Writers | undefined} writers
 * @param {number} revision
 */
function mayHaveForgotten(writers, revision) {
  return writers?.size === WRITERS_MAX && Math.min(...writers.values()) > revision
}

/**
 * @template T
 * @param {IDBRequest<T>} request
 * @returns {Promise<T>}
 */
function resultOf(request) {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => reject(explained(request.error))
  })
}

/** @param {any} cause */
function explained(cause) {
  if (cause?.name === 'QuotaExceededError') return deviceFullError(cause)
  if (cause?.name !== 'VersionError') return cause
  return newerVersionError('reload the page to get that version, or erase the local copy', cause)
}
