// Creates a local copy's IndexedDB database, and upgrades the databases of earlier libraries.
//
// Versions 1 and 2 hold one partition, whose rows already have the keys that rows.js gives them. So
// an upgrade rewrites only the state, and the items that were in the earlier IndexedDB indexes.

import { byteString, toBytes } from '../key-range.js'
import { parseName } from '../names.js'
import { Layout } from '../rows.js'
import { encodeState, isPending, newHeader, newState } from '../state.js'

/**
 * The version of the database's format. Raise it with each release that adds, renames or redefines
 * anything that is stored. IndexedDB then keeps earlier libraries from opening the database.
 */
export const VERSION = 3

/**
 * Runs in the `upgradeneeded` event of `request`. If anything fails, the database stays as it was.
 *
 * @param {IDBOpenDBRequest} request
 * @param {number} oldVersion
 */
export function upgrade({ result: handle, transaction }, oldVersion) {
  if (!transaction) return
  if (!oldVersion) {
    handle.createObjectStore('batches')
    handle.createObjectStore('state', { keyPath: 'revision' })
      .createIndex('single', 'single', { unique: true })
  }
  if (oldVersion < 2) handle.createObjectStore('history')
  handle.createObjectStore('bundles', { keyPath: 'id' })
  const partitions = handle.createObjectStore('partitions')
  const items = oldVersion ? transaction.objectStore('items') : handle.createObjectStore('items')
  items.createIndex('lookups', 'lookups', { multiEntry: true })
  if (!oldVersion) return

  const { key } = parseName(handle.name)
  upgradeState(transaction.objectStore('state'), partitions, key)
  upgradeItems(items, key)
}

/**
 * Splits the earlier state into the header and the partition's state.
 *
 * @param {IDBObjectStore} headers
 * @param {IDBObjectStore} partitions
 * @param {string} partitionKey
 */
function upgradeState(headers, partitions, partitionKey) {
  const request = headers.getAll()
  request.onsuccess = () => {
    const [old] = request.result
    if (!old || old.isErased) return

    const { revision, identity, writers, single, clockOffsetMs, overtaken, ...fields } = old
    // The first libraries that wrote version 1 had another name for `contended`.
    const defaults = { contended: overtaken, receiptNumber: fields.batches }
    const state = { ...newState(partitionKey), ...defaults, ...fields }
    // Version 1 did not count bases, and a count of 0 would say that no item has ever had one.
    state.versions ||= 1
    partitions.put(encodeState(state), '')

    const pending = isPending(state) ? [partitionKey] : []
    const kept = { identity, writers, single, clockOffsetMs, unsent: state.unsent }
    headers.put({ ...newHeader(revision), ...kept, pending })
  }
}

/**
 * Gives the unsent and unmerged items their lookups, and deletes the indexes that found them.
 *
 * @param {IDBObjectStore} items
 * @param {string} partitionKey
 */
function upgradeItems(items, partitionKey) {
  const layout = new Layout({ key: partitionKey, isPrefix: false })
  const requests = ['since', 'unmerged'].map((name) => items.index(name).getAll())
  requests[1].onsuccess = () => {
    for (const name of [...items.indexNames]) if (name !== 'lookups') items.deleteIndex(name)

    for (const row of requests.flatMap(({ result }) => result)) {
      for (const name of ['small', 'large', 'unmerged', 'groupWrites', 'groupDeletions']) {
        delete row[name]
      }
      const { record } = layout.parse(row)
      items.put(layout.rowOf(partitionKey, record), toBytes(byteString(record.key)))
    }
  }
}
