// The IndexedDB schema of a local copy, and the transactions that read and write it.
//
//   store     key                     value
//   items     the sort key in UTF-8   a record (record.js); indexes list unsent, unmerged and grouped items
//   batches   a batch's id            the batch's writes, until its outcome is known
//   history   see history.js          checkpoints and replaced values
//   state     the state's revision    the single state object (state.js)
//
// So that any library can list and erase a newer database, all versions keep the store `state`, the
// way in which `write` replaces its object, and the fields `identity`, `unsent` and `isErased`.
//
// A browser may freeze a tab at any moment, and a transaction that waits for that tab's script
// blocks all other tabs. So a transaction here issues all its requests at once, and then commits.

import { decodeText, randomName, utf8 } from '../encoding.js'
import { InvalidRequest, K2VError } from '../errors.js'
import { Connection, isConnectionFailure, openExisting } from './connection.js'
import { RANGE_READ_KEYS_MIN, WRITERS_MAX } from './limits.js'
import { Record, same } from './record.js'
import { upgraded } from './state.js'

/**
 * The version of the database's format. Raise it with each release that adds, renames or redefines
 * anything that is stored. IndexedDB then keeps earlier libraries from opening the database.
 */
const VERSION = 2
const INDEXES = ['since', 'small', 'large', 'unmerged']
/** The indexes that version 2 has added. No earlier row has their fields. */
const GROUP_INDEXES = ['groupWrites', 'groupDeletions']

export class Database {
  #connection
  /** The random id of this `Database` object in the state's `writers` map. */
  #writer = randomName().slice(0, 8)

  /**
   * Opens a local copy's database, and creates or upgrades it if needed. An upgrade closes the
   * local copy in the tabs that run an earlier library.
   */
  static async open(name) {
    const request = indexedDB.open(name, VERSION)
    request.onupgradeneeded = ({ oldVersion }) => {
      const items = oldVersion
        ? request.transaction.objectStore('items')
        : createStores(request.result)
      for (const index of GROUP_INDEXES) items.createIndex(index, index)
      request.result.createObjectStore('history')
    }
    return new Database(await resultOf(request))
  }

  /**
   * Opens a local copy's database without creating or upgrading it, or returns undefined if it does not exist.
   * The database closes itself when another tab deletes it.
   */
  static async openExisting(name) {
    const handle = await openExisting(name)
    return handle && new Database(handle)
  }

  constructor(handle) {
    this.#connection = new Connection(handle)
  }

  /**
   * Enables reconnection after the browser drops the connection. The reopened database must have
   * the same identity as the state that `lastSeen` returns, and at least its revision. `onEnd`
   * receives an error if the database is deleted, cleared or replaced, or cannot be opened again.
   */
  keepOpen(lastSeen, onEnd) {
    const isExpected = async (handle) => {
      const stored = await stateOf(handle)
      // If this object erased the copy, reconnect so that it learns that its commit succeeded.
      if (stored?.isErased) return Boolean(stored.writers?.has(this.#writer))
      const { identity, revision } = lastSeen()
      return stored?.identity === identity && stored.revision >= revision
    }
    this.#connection.keepOpen(isExpected, onEnd)
  }

  /** Reads the local copy's stored state. Resolves to undefined for a new database. */
  async state() {
    const state = await this.#connection.use(stateOf)
    return state && upgraded(state)
  }

  /**
   * Reads the records for the sort keys `keys`, in that order. An item that is not stored gets an
   * empty record.
   */
  async records(keys) {
    if (!keys.length) return []
    const encoded = keys.map(utf8)
    const rows = (await this.#neighbours(encoded)) ??
      (await this.#read('items', (store) => encoded.map((key) => store.get(key))))

    const byKey = new Map(rows.map((row) => [row?.key, row]))
    return keys.map((key) => recordOf(byKey.get(key) ?? { key }))
  }

  /**
   * Returns the sort keys of up to `limit` unsent items, starting with the item that has been
   * unsent longest. If `size` is `'small'` or `'large'`, returns only items of that size class.
   */
  async oldestUnsent(limit, size) {
    const list = (store) => [store.index(size ?? 'since').getAllKeys(null, limit)]
    const [keys] = await this.#read('items', list)
    return keys.map(decodeText)
  }

  /** Returns up to `limit` sort keys of a group's members from one of `GROUP_INDEXES`. */
  async groupKeys(index, group, limit) {
    const list = (store) => [store.index(index).getAllKeys(group, limit)]
    const [keys] = await this.#read('items', list)
    return keys.map(decodeText)
  }

  async unmergedKeys() {
    const [keys] = await this.#read('items', (store) => [store.index('unmerged').getAllKeys()])
    return keys.map(decodeText)
  }

  /**
   * Returns the saved writes of a batch. Returns an empty array if another tab has already finished
   * the batch, in which case the caller's commit will fail.
   */
  async writes(batchId) {
    const [writes = []] = await this.#read('batches', (store) => [store.get(batchId)])
    return writes
  }

  /** Returns the value that `Step.setHistory` has stored at `key`, if any. */
  async history(key) {
    const [value] = await this.#read('history', (store) => [store.get(key)])
    return value
  }

  async historyUnder(prefix) {
    const range = IDBKeyRange.bound(prefix, `${prefix}\uffff`, false, true)
    const [values] = await this.#read('history', (store) => [store.getAll(range)])
    return values
  }

  /** Returns the first `limit` records of a `KeyRange`, in the range's direction. */
  async page({ low, high, reverse }, limit) {
    if (indexedDB.cmp(low, high) >= 0) return []
    const range = IDBKeyRange.bound(low, high, false, true)
    if (!reverse) {
      const [rows] = await this.#read('items', (store) => [store.getAll(range, limit)])
      return rows.map(recordOf)
    }

    // Only a cursor can read backwards in all browsers, so this is the one transaction that waits
    // for script.
    return this.#connection.use(async (handle) => {
      const request = handle.transaction('items').objectStore('items').openCursor(range, 'prev')
      const records = []
      for (let cursor; (cursor = await resultOf(request)); cursor.continue()) {
        if (records.push(recordOf(cursor.value)) === limit) break
      }
      return records
    })
  }

  /**
   * Atomically stores `state` and the `pending` records and batches, provided that the stored state
   * has the preceding revision. Otherwise stores nothing and returns false.
   *
   * If the connection is dropped, the commit may have succeeded. Retrying it is safe, because the
   * revision check then fails, and the stored `writers` show whether this commit or another tab's
   * came first.
   */
  async commit(state, pending, durability) {
    const { revision } = state
    const writers = withWriter(state.writers, this.#writer, revision)
    let attempts = 0
    let definiteFailure

    const attempt = async (handle) => {
      attempts++
      const failure = await write(handle, { ...state, writers }, pending, durability)
      if (!failure) return true

      // Read the state to find the cause, because browsers report different errors for a request
      // that fails after `commit`.
      const stored = await stateOf(handle)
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

  close() {
    this.#connection.close()
  }

  /** Closes and deletes the database. Does not wait if a frozen tab still has the database open. */
  delete() {
    this.close()
    const request = indexedDB.deleteDatabase(this.#connection.name)
    return new Promise((
      resolve,
    ) => (request.onsuccess = request.onerror = request.onblocked = resolve))
  }

  /**
   * Tries to read all `keys` with one range request, and returns the rows in that range. Returns
   * undefined if there are too few keys, if they are not ascending, or if the range contains more
   * rows than there are keys. This saves one request per item when a listing is stored.
   */
  async #neighbours(keys) {
    const ascends = (key, at) => at === 0 || indexedDB.cmp(keys[at - 1], key) < 0
    if (keys.length < RANGE_READ_KEYS_MIN || !keys.every(ascends)) return undefined

    const range = IDBKeyRange.bound(keys[0], keys.at(-1))
    const [rows] = await this.#read('items', (store) => [store.getAll(range, keys.length + 1)])
    return rows.length <= keys.length ? rows : undefined
  }

  #read(storeName, makeRequests) {
    return this.#connection.use((handle) => read(handle, storeName, makeRequests))
  }
}

/** Creates the object stores of version 1, and returns the store `items`. */
function createStores(handle) {
  const items = handle.createObjectStore('items')
  for (const index of INDEXES) items.createIndex(index, index)
  handle.createObjectStore('batches')
  handle.createObjectStore('state', { keyPath: 'revision' })
    .createIndex('single', 'single', { unique: true })
  return items
}

async function read(handle, storeName, makeRequests) {
  const transaction = handle.transaction(storeName)
  const requests = makeRequests(transaction.objectStore(storeName))
  transaction.commit()
  return await Promise.all(requests.map(resultOf))
}

async function stateOf(handle) {
  const [states] = await read(handle, 'state', (store) => [store.getAll()])
  return states[0]
}

/**
 * Runs the IndexedDB transaction of a commit. Resolves to the transaction's error if it is aborted,
 * and otherwise to undefined.
 */
function write(handle, state, pending, durability) {
  const names = [...handle.objectStoreNames]
  const transaction = handle.transaction(names, 'readwrite', { durability })
  const stores = Object.fromEntries(names.map((name) => [name, transaction.objectStore(name)]))
  const { state: states, ...contents } = stores
  const { items, batches, history } = contents

  try {
    // Compare and swap: the unique index rejects the new state if a state of another revision
    // remains.
    states.delete(state.revision - 1)
    states.add({ ...state, single: 0 })

    for (const store of state.isErased ? Object.values(contents) : []) store.clear()
    for (const [key, record] of pending.items ?? []) {
      if (record) items.put(rowOf(record), utf8(key))
      else items.delete(utf8(key))
    }
    for (const [id, writes] of pending.batches ?? []) {
      if (writes) batches.put(writes, id)
      else batches.delete(id)
    }
    if (pending.clearsHistory) history.clear()
    for (const [key, value] of pending.history ?? []) {
      if (value) history.put(value, key)
      else history.delete(key)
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
 * Returns a copy of the map `writers` with `writer` and `revision` as its newest entry. The oldest
 * entry is dropped if there would be more than `WRITERS_MAX`.
 */
function withWriter(writers, writer, revision) {
  const others = Array.from(writers ?? []).filter(([other]) => other !== writer)
  return new Map([...others, [writer, revision]].slice(-WRITERS_MAX))
}

/**
 * Returns whether the entry for the commit of `revision` may have been evicted from `writers` by
 * later commits.
 */
function mayHaveForgotten(writers, revision) {
  return writers?.size === WRITERS_MAX && Math.min(...writers.values()) > revision
}

/**
 * Converts a record to an IndexedDB row. Omits empty fields, and omits `local` if it equals `base`.
 * The index fields are set only where they apply, because an index skips rows that lack its field.
 */
function rowOf(record) {
  const { local, ...fields } = record
  const isFilled = ([, value]) => value && value.length !== 0
  const row = Object.fromEntries(Object.entries(fields).filter(isFilled))
  if (!same(local, record.base)) row.local = local
  if (record.since) row[record.isLarge ? 'large' : 'small'] = record.since
  if (record.unmerged) row.unmerged = 1
  if (record.group) row[local.length ? 'groupWrites' : 'groupDeletions'] = record.group
  return row
}

function recordOf({ small: _small, large: _large, unmerged: _unmerged, ...row }) {
  const { groupWrites: _writes, groupDeletions: _deletions, ...fields } = row
  return new Record({ local: fields.base ?? [], ...fields })
}

function resultOf(request) {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => reject(explained(request.error))
  })
}

function explained(cause) {
  if (cause?.name === 'VersionError') {
    const message = 'a newer version of troupe-k2v has written the local copy: ' +
      'reload the page to get that version, or erase the local copy'
    return new InvalidRequest(message, { code: 'NewerVersion', cause })
  }
  if (cause?.name !== 'QuotaExceededError') return cause
  const message = 'this device has no room for the local copy: free some of its storage'
  return new K2VError(message, { code: 'DeviceFull', cause })
}
