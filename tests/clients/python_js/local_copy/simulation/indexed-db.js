// Emulates the part of IndexedDB that the local copy uses. A transaction takes effect in one task of
// its tab.
//
// A profile's `databases` maps each database name to its `stores` and `connections`. A committed
// object store is never modified, so a backup only needs to keep a reference to it.

import { Buffer } from 'node:buffer'
import { cancel, loop, schedule } from './tasks.js'

const SLOW_OPEN_MS = 12_000

export const IDBKeyRange = {
  bound(low, high, isLowOpen = false, isHighOpen = false) {
    const [from, to] = [low, high].map(comparable)
    const isEmpty = from > to || (from === to && (isLowOpen || isHighOpen))
    if (isEmpty) throw new DOMException('the range is empty', 'DataError')
    return (key) => (isLowOpen ? key > from : key >= from) && (isHighOpen ? key < to : key <= to)
  },
}

export const indexedDB = {
  databases() {
    const { tab } = loop
    const list = () => Array.from(tab.profile.databases.keys(), (name) => ({ name })).reverse()
    return new Promise((resolve) => schedule(tab, () => resolve(list())))
  },

  open(name, version) {
    const { tab } = loop
    const request = {}
    const attempt = () => {
      const fault = tab.openFaults.shift()
      if (fault === 'hang') return
      if (fault === 'slow') return schedule(tab, attempt, SLOW_OPEN_MS)
      if (fault === 'fail') {
        request.error = lostError()
        return request.onerror()
      }

      const existing = tab.profile.databases.get(name)
      if (existing?.isDoomed) return existing.afterDeletion.push(() => schedule(tab, attempt))

      if (version < existing?.version) {
        request.error = new DOMException('', 'VersionError')
        return request.onerror()
      }
      if (version > existing?.version) throw new Error('upgrades are not emulated')

      const database = existing ?? newDatabase({}, version)
      request.result = new Connection(name, database, tab)
      request.transaction = { abort: () => (request.error = new DOMException('', 'AbortError')) }
      if (!existing) request.onupgradeneeded({ oldVersion: 0 })
      if (request.error) return request.onerror()

      tab.profile.databases.set(name, database)
      if (fault === 'dead') request.result.drop('errors')
      request.onsuccess()
    }
    schedule(tab, attempt)
    return request
  },

  deleteDatabase(name) {
    const { tab } = loop
    const request = {}
    schedule(tab, () => {
      const database = tab.profile.databases.get(name)
      if (!database) return request.onsuccess()

      database.isDoomed = true
      for (const each of database.connections) schedule(each.tab, () => each.onversionchange?.())
      deleteIfUnused(tab.profile, name)
      schedule(tab, () => (database.connections.size ? request.onblocked() : request.onsuccess()))
    })
    return request
  },
}

export function newDatabase(stores, version) {
  return {
    stores,
    version,
    durable: stores,
    connections: new Set(),
    isDoomed: false,
    afterDeletion: [],
  }
}

/** Drops all connections of a tab. `Connection.drop` describes the manners. */
export function dropConnections(tab, manner) {
  for (const { connections } of [...tab.profile.databases.values()]) {
    for (const each of [...connections]) if (each.tab === tab) each.drop(manner)
  }
}

function lostError() {
  const message = 'Connection to Indexed Database server lost. Refresh the page to try again'
  return new DOMException(message, 'UnknownError')
}

function deleteIfUnused(profile, name) {
  const database = profile.databases.get(name)
  if (!database?.isDoomed || database.connections.size) return
  profile.databases.delete(name)
  database.afterDeletion.forEach((resume) => resume())
}

class Connection {
  /** The transactions that have not reported their end. */
  transactions = new Set()
  #failsTransactions = false

  constructor(name, database, tab) {
    Object.assign(this, { name, version: database.version, database, tab })
    database.connections.add(this)
    tab.onKill.push(() => this.close())
  }

  get objectStoreNames() {
    return Object.keys(this.database.stores)
  }

  createObjectStore(name, { keyPath } = {}) {
    const store = { keyPath, unique: [], rows: new Map() }
    this.database.stores[name] = store
    return { createIndex: (_, field, { unique } = {}) => unique && store.unique.push(field) }
  }

  transaction(_, mode, { durability } = {}) {
    const isOpen = this.database.connections.has(this) || this.#failsTransactions
    if (!isOpen) throw new DOMException('closed', 'InvalidStateError')
    const transaction = new Transaction(this, mode === 'readwrite', durability)
    if (this.#failsTransactions) transaction.interrupt({ isReported: true })
    return transaction
  }

  /**
   * Drops the connection as Safari does. A transaction that has taken effect but has not reported
   * that yet fails like the others.
   *
   *   event     transactions abort, and a `close` event follows (jakearchibald/idb-keyval#175)
   *   stuck     there is a `close` event, but transactions never end
   *   closing   there is no event, and `transaction` throws (dexie/Dexie.js#1139)
   *   errors    there is no event, and all later transactions fail (Expensify/App#87864)
   *   late      as `closing`, but the aborted transactions still take effect
   */
  drop(manner) {
    this.close()
    this.#failsTransactions = manner === 'errors'
    for (const transaction of this.transactions) {
      transaction.interrupt({ isReported: manner !== 'stuck', takesEffect: manner === 'late' })
    }
    if (['event', 'stuck'].includes(manner)) schedule(this.tab, () => this.onclose?.())
  }

  close() {
    this.database.connections.delete(this)
    deleteIfUnused(this.tab.profile, this.name)
  }
}

class Transaction {
  #tab
  #requests = []
  #unfinished
  #execution
  #isInterrupted = false

  constructor({ database, tab, transactions }, writes, durability) {
    this.#tab = tab
    this.#unfinished = transactions.add(this)
    const execute = () => this.#execute(database, writes, durability)
    this.#execution = schedule(tab, execute, tab.profile.settings.diskMs)
  }

  interrupt({ isReported, takesEffect }) {
    this.#isInterrupted = true
    this.#unfinished.delete(this)
    if (!takesEffect) cancel(this.#execution)
    if (!isReported) return

    schedule(this.#tab, () => {
      this.error = lostError()
      for (const request of this.#requests) {
        request.error = this.error
        request.onerror?.()
      }
      this.onabort?.({ type: 'abort' })
    })
  }

  #finish(report) {
    schedule(this.#tab, () => {
      this.#unfinished.delete(this)
      if (!this.#isInterrupted) report()
    })
  }

  objectStore(name) {
    const request = (work) => {
      const pending = { work: (stores) => work(stores[name], pending) }
      this.#requests.push(pending)
      return pending
    }
    const write = (value, key, mayReplace) => {
      const copy = structuredClone(value)
      return request((store) => put(store, copy, key ?? copy[store.keyPath], mayReplace))
    }
    const sourceOf = (rowsIn) => ({
      getAll: (range, limit) =>
        request((store) => rowsIn(store, range).slice(0, limit).map(valueOf)),
      getAllKeys: (range, limit) =>
        request((store) => rowsIn(store, range).slice(0, limit).map(keyOf)),
      count: (range) => request((store) => rowsIn(store, range).length),
      openCursor: (range) =>
        request((store, pending) => this.#cursor(pending, rowsIn(store, range))),
    })
    const remove = ({ rows }, key) => {
      const keys = typeof key === 'function' ? [...rows.keys()].filter(key) : [comparable(key)]
      for (const each of keys) rows.delete(each)
    }

    return {
      ...sourceOf(sorted),
      get: (key) => request(({ rows }) => structuredClone(rows.get(comparable(key))?.value)),
      index: (field) => sourceOf((store, range) => indexed(store, field, range)),
      add: (value) => write(value, undefined, false),
      put: (value, key) => write(value, key, true),
      delete: (key) => request((store) => remove(store, key)),
      clear: () => request(({ rows }) => rows.clear()),
    }
  }

  commit() {}

  abort() {
    this.#requests = []
  }

  #execute(database, writes, durability) {
    const copyOf = ([name, store]) => [name, { ...store, rows: new Map(store.rows) }]
    const stores = writes
      ? Object.fromEntries(Object.entries(database.stores).map(copyOf))
      : database.stores

    try {
      for (const request of this.#requests) request.result = request.work(stores)
      if (writes && this.#tab.profile.settings.isFull) {
        throw new DOMException('full', 'QuotaExceededError')
      }
      if (writes && this.#tab.profile.settings.failsWrites) throw lostError()
    } catch (error) {
      this.error = error
      return this.#finish(() => this.onabort({ type: 'abort' }))
    }

    database.stores = stores
    if (durability === 'strict') database.durable = stores
    this.#finish(() => {
      for (const request of this.#requests) request.onsuccess?.()
      this.oncomplete?.({ type: 'complete' })
    })
    this.#tab.onExecuted?.()
  }

  /** It goes backwards. */
  #cursor(request, rows) {
    if (!rows.length) return null
    const advance = () => {
      request.result = this.#cursor(request, rows)
      request.onsuccess()
    }
    return { value: valueOf(rows.pop()), continue: () => schedule(this.#tab, advance) }
  }
}

function put({ rows, unique }, value, key, mayReplace) {
  const isTaken = (field) => [...rows.values()].some((row) => row.value[field] === value[field])
  if (unique.some(isTaken) || (!mayReplace && rows.has(comparable(key)))) {
    throw new DOMException('taken', 'ConstraintError')
  }
  rows.set(comparable(key), { key, value })
}

function sorted({ rows }, range) {
  return [...rows.keys()].filter(range ?? (() => true)).sort(compare).map((key) => rows.get(key))
}

/** Returns the rows that an index with `multiEntry` has in a range. */
function indexed({ rows }, field, range) {
  const entries = []
  for (const [key, row] of rows) {
    for (const entry of new Set(row.value[field])) if (range(entry)) entries.push([entry, key, row])
  }
  return entries.sort((one, other) => compare(one[0], other[0]) || compare(one[1], other[1]))
    .map(([, , row]) => row)
}

function keyOf({ key }) {
  return key instanceof Uint8Array ? key.slice().buffer : key
}

function valueOf(row) {
  return structuredClone(row.value)
}

/** Bytes become a string with the same order. */
function comparable(key) {
  return key instanceof Uint8Array ? Buffer.from(key).toString('latin1') : key
}

function compare(one, other) {
  return Number(one > other) - Number(one < other)
}
