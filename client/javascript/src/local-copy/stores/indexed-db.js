// Stores each local copy in an IndexedDB database. Each table of store.js is an object store. The
// header is the single object in the store `state`, whose key is the revision.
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
import { Connection, isConnectionFailure, openExisting } from './connection.js'
import { upgrade, VERSION } from './indexed-db-schema.js'
import { deviceFullError, newerVersionError } from './store.js'

/**
 * @typedef {import('../key-range.js').KeyRange} KeyRange
 * @typedef {import('./store.js').Changes} Changes
 * @typedef {import('./store.js').Durability} Durability
 * @typedef {import('./store.js').Store} Store
 * @typedef {import('./store.js').Table} Table
 * @typedef {Map<string, number>} Writers Maps the id of each `IndexedDbStore` that has committed
 *   recently to the last revision that it committed.
 * @typedef {import('../state.js').Header & { writers?: Writers }} Header
 */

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

  /** @param {IDBDatabase} handle */
  constructor(handle) {
    this.#connection = new Connection(handle)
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
  get(table, keys) {
    return this.#read(table, (store) => keys.map((key) => store.get(keyIn(table, key))))
  }

  /** @type {Store['list']} */
  list(table, range, limit) {
    return this.#getAll(table, (store) => store, boundsIn(table, range), range.reverse, limit)
  }

  /** @type {Store['find']} */
  find(range, limit) {
    return this.#getAll('items', lookupsOf, bounds(range), range.reverse, limit)
  }

  /** @type {Store['findKeys']} */
  async findKeys(range, limit) {
    const list = (/** @type {IDBObjectStore} */ store) => [
      lookupsOf(store).getAllKeys(bounds(range), countOf(limit)),
    ]
    const [keys] = await this.#read('items', list)
    return keys.map((/** @type {ArrayBuffer} */ key) => fromBytes(new Uint8Array(key)))
  }

  /** @type {Store['count']} */
  async count(range) {
    if (range.isEmpty) return 0
    const [count] = await this.#read('items', (store) => [lookupsOf(store).count(bounds(range))])
    return count
  }

  /**
   * If the connection is dropped, the commit may have succeeded. Retrying it is safe, because the
   * revision check then fails, and the stored `writers` show whether this commit or another tab's
   * came first.
   *
   * @param {Header} header
   * @param {Changes} changes
   * @param {Durability} durability
   */
  async commit(header, changes, durability) {
    const { revision } = header
    const writers = withWriter(header.writers, this.#writer, revision)
    let attempts = 0
    /** @type {unknown} */
    let definiteFailure

    const attempt = async (/** @type {IDBDatabase} */ handle) => {
      attempts++
      const failure = await write(handle, { ...header, writers }, changes, durability)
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
   * @param {Table} table
   * @param {(store: IDBObjectStore) => IDBObjectStore | IDBIndex} sourceOf
   * @param {IDBKeyRange | undefined} query Undefined for an empty range.
   * @param {boolean} reverse
   * @param {number} [limit]
   * @returns {Promise<any[]>}
   */
  async #getAll(table, sourceOf, query, reverse, limit) {
    if (!query || limit === 0) return []
    const count = countOf(limit)
    // The browsers that have `getAllRecords` also accept a direction in `getAll`.
    if (!reverse || 'getAllRecords' in (globalThis.IDBIndex?.prototype ?? {})) {
      /** @type {[any, number?]} */
      const parameters = reverse ? [{ query, count, direction: 'prev' }] : [query, count]
      const [rows] = await this.#read(table, (store) => [sourceOf(store).getAll(...parameters)])
      return rows
    }

    // Other browsers can read backwards only with a cursor, so this is the one transaction that
    // waits for script.
    return this.#connection.use(async (/** @type {IDBDatabase} */ handle) => {
      const source = sourceOf(handle.transaction(table).objectStore(table))
      const request = source.openCursor(query, 'prev')
      const rows = []
      for (let cursor; (cursor = await resultOf(request)); cursor.continue()) {
        if (rows.push(cursor.value) === limit) break
      }
      return rows
    })
  }

  /**
   * @param {Table} table
   * @param {(store: IDBObjectStore) => IDBRequest[]} makeRequests
   * @returns {Promise<any[]>}
   */
  #read(table, makeRequests) {
    return this.#connection.use((/** @type {IDBDatabase} */ handle) =>
      read(handle, table, makeRequests)
    )
  }
}

/**
 * @param {IDBDatabase} handle
 * @param {string} storeName
 * @param {(store: IDBObjectStore) => IDBRequest[]} makeRequests
 */
async function read(handle, storeName, makeRequests) {
  const transaction = handle.transaction(storeName)
  const requests = makeRequests(transaction.objectStore(storeName))
  transaction.commit()
  return await Promise.all(requests.map(resultOf))
}

/**
 * @param {IDBDatabase} handle
 * @returns {Promise<Header | undefined>}
 */
async function headerOf(handle) {
  const [headers] = await read(handle, 'state', (store) => [store.getAll()])
  return headers[0]
}

/**
 * Runs the IndexedDB transaction of a commit. Resolves to the transaction's error if it is aborted,
 * and otherwise to undefined.
 *
 * @param {IDBDatabase} handle
 * @param {Header} header
 * @param {Changes} changes
 * @param {Durability} durability
 * @returns {Promise<DOMException | undefined>}
 */
function write(handle, header, { clears, rows }, durability) {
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

function countOf(limit = Infinity) {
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
