// The layout of a copy in IndexedDB, and the transactions that read and write it.
//
//   store     key                     value
//   items     the sort key in UTF-8   a record (record.js); indexes list the unsent and unmerged
//   batches   a batch's id            its writes, until its outcome is known
//   state     its revision            the one state (state.js)
//
// A browser may freeze a tab at any moment, and a transaction that waits for that tab's script
// blocks all other tabs. So a transaction here makes all its requests at once, and commits.

import { decodeText, randomName, utf8 } from '../encoding.js'
import { K2VError } from '../errors.js'
import { Connection, isConnectionFailure, openExisting, VERSION } from './connection.js'
import { RANGE_READ_KEYS_MIN, WRITERS_MAX } from './limits.js'
import { Record, same } from './record.js'

const STORES = ['items', 'batches', 'state']
const INDEXES = ['since', 'small', 'large', 'unmerged']

export class Database {
  #connection
  /** Identifies this object in the `writers` of the state. */
  #writer = randomName().slice(0, 8)

  static async open(name) {
    const request = indexedDB.open(name, VERSION)
    request.onupgradeneeded = () => {
      const items = request.result.createObjectStore('items')
      for (const index of INDEXES) items.createIndex(index, index)
      request.result.createObjectStore('batches')
      request.result.createObjectStore('state', { keyPath: 'revision' })
        .createIndex('single', 'single', { unique: true })
    }
    return new Database(await resultOf(request))
  }

  /** Undefined if there is none, or no longer. It closes when another tab deletes it. */
  static async openExisting(name) {
    const handle = await openExisting(name)
    return handle && new Database(handle)
  }

  constructor(handle) {
    this.#connection = new Connection(handle)
  }

  /**
   * Reconnects from now on if the browser drops the connection, provided that the stored state
   * continues the state that `lastSeen` returns. `onEnd` receives an error if the database is
   * deleted, cleared or replaced, or cannot be opened again.
   */
  keepOpen(lastSeen, onEnd) {
    const isExpected = async (handle) => {
      const stored = await stateOf(handle)
      // If this object has erased the copy, it has yet to learn that its commit succeeded.
      if (stored?.isErased) return Boolean(stored.writers?.has(this.#writer))
      const { identity, revision } = lastSeen()
      return stored?.identity === identity && stored.revision >= revision
    }
    this.#connection.keepOpen(isExpected, onEnd)
  }

  /** Undefined in a new database. */
  state() {
    return this.#connection.use(stateOf)
  }

  /** An item that the copy lacks has an empty record. */
  async records(keys) {
    if (!keys.length) return []
    const encoded = keys.map(utf8)
    const rows = (await this.#neighbours(encoded)) ??
      (await this.#read('items', (store) => encoded.map((key) => store.get(key))))

    const byKey = new Map(rows.map((row) => [row?.key, row]))
    return keys.map((key) => recordOf(byKey.get(key) ?? { key }))
  }

  /** The keys of the items that have been unsent longest: all, or the 'small' or 'large' ones. */
  async oldestUnsent(limit, size) {
    const list = (store) => [store.index(size ?? 'since').getAllKeys(null, limit)]
    const [keys] = await this.#read('items', list)
    return keys.map(decodeText)
  }

  async unmergedKeys() {
    const [keys] = await this.#read('items', (store) => [store.index('unmerged').getAllKeys()])
    return keys.map(decodeText)
  }

  /** None if another tab has ended the batch, in which case the step cannot be stored. */
  async writes(batchId) {
    const [writes = []] = await this.#read('batches', (store) => [store.get(batchId)])
    return writes
  }

  /** The first records of a `KeyRange`, in its direction. */
  async page({ low, high, reverse }, limit) {
    if (indexedDB.cmp(low, high) >= 0) return []
    const range = IDBKeyRange.bound(low, high, false, true)
    if (!reverse) {
      const [rows] = await this.#read('items', (store) => [store.getAll(range, limit)])
      return rows.map(recordOf)
    }

    // Only a cursor goes backwards in all browsers, so this one transaction does wait for script.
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
   * Stores `state` and what a step has `pending`, if the stored state is the
   * revision before. Otherwise it stores nothing and returns false.
   *
   * A commit whose connection is dropped may have succeeded. Repeating it is safe, because the
   * repetition is then refused, and the stored `writers` show whose commit has caused the refusal.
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

      // Browsers differ in the error that they give for a refused request after `commit`.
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
      // The copy must not go on after an unknown outcome, because its callers repeat failed steps.
      const isUnknown = error !== definiteFailure && isConnectionFailure(error)
      throw isUnknown ? this.#connection.giveUp(error) : error
    }
  }

  close() {
    this.#connection.close()
  }

  /** Does not wait for a frozen tab that still has the database open. */
  delete() {
    this.close()
    const request = indexedDB.deleteDatabase(this.#connection.name)
    return new Promise((
      resolve,
    ) => (request.onsuccess = request.onerror = request.onblocked = resolve))
  }

  /**
   * All rows from the first of these keys to the last, if the keys ascend and few others lie
   * between. That is so in a listing, where it saves a request for each item.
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

/** Runs the transaction of a commit. Resolves to its error if it is aborted, or else to undefined. */
function write(handle, state, pending, durability) {
  const transaction = handle.transaction(STORES, 'readwrite', { durability })
  const [items, batches, states] = STORES.map((name) => transaction.objectStore(name))

  try {
    // Compare and swap: the unique index refuses a second state beside one of another revision.
    states.delete(state.revision - 1)
    states.add({ ...state, single: 0 })

    for (const store of state.isErased ? [items, batches] : []) store.clear()
    for (const [key, record] of pending.items ?? []) {
      if (record) items.put(rowOf(record), utf8(key))
      else items.delete(utf8(key))
    }
    for (const [id, writes] of pending.batches ?? []) {
      if (writes) batches.put(writes, id)
      else batches.delete(id)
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

/** Returns `writers` with this commit as the newest entry, and without the oldest if it is full. */
function withWriter(writers, writer, revision) {
  const others = Array.from(writers ?? []).filter(([other]) => other !== writer)
  return new Map([...others, [writer, revision]].slice(-WRITERS_MAX))
}

/** Returns whether later writers may have displaced the entry of the commit with this revision. */
function mayHaveForgotten(writers, revision) {
  return writers?.size === WRITERS_MAX && Math.min(...writers.values()) > revision
}

/**
 * Leaves out empty fields, and `local` if it equals `base`. An index skips a row without its field.
 */
function rowOf(record) {
  const { local, ...fields } = record
  const isFilled = ([, value]) => value && value.length !== 0
  const row = Object.fromEntries(Object.entries(fields).filter(isFilled))
  if (!same(local, record.base)) row.local = local
  if (record.since) row[record.isLarge ? 'large' : 'small'] = record.since
  if (record.unmerged) row.unmerged = 1
  return row
}

function recordOf({ small: _small, large: _large, unmerged: _unmerged, ...fields }) {
  return new Record({ local: fields.base ?? [], ...fields })
}

function resultOf(request) {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => reject(explained(request.error))
  })
}

function explained(cause) {
  if (cause?.name !== 'QuotaExceededError') return cause
  const message = 'this device has no room for the local copy: free some of its storage'
  return new K2VError(message, { code: 'DeviceFull', cause })
}
