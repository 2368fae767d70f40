// The browser side of prefix_benchmark.py, which measures the CPU time of each call.

import { LocalCopy } from './local-copy.js'
import { Bucket } from './troupe-k2v.js'

const PAGE_ENTRIES = 50
const EDITS_PER_CALL = 100

const keys = (value) => {
  const { tags, date } = value.json()
  return tags.map((tag) => [tag, date])
}
const indexes = { byTag: { version: 1, keys } }
let bucket
let copy

export function connect(options) {
  bucket = new Bucket(options)
}

export async function openAndSync(kind, key) {
  copy?.close()
  copy = await LocalCopy.open(bucket[kind](key), { user: 'ann', indexes })
  await copy.sync()
}

export async function readPages(count, tags) {
  for (let page = 0; page < count; page++) {
    const range = { prefix: [`tag${page % tags}`], reverse: true, limit: PAGE_ENTRIES }
    const entries = await copy.index('byTag').entries(range)
    if (entries.length !== PAGE_ENTRIES) throw new Error(`a page has ${entries.length} entries`)
  }
}

export async function editAndSync(key, count) {
  const edited = await LocalCopy.open(bucket.partition(key), { user: 'ann' })
  for (const entries of editsOf(count)) await edited.setMany(entries)
  await edited.sync()
  edited.close()
}

/** Stores and sends the edits of `editAndSync` with IndexedDB and `setMany` alone. */
export async function editPlainly(key, count) {
  const request = indexedDB.open(key)
  request.onupgradeneeded = () => request.result.createObjectStore('items')
  await new Promise((resolve) => (request.onsuccess = resolve))

  for (const entries of editsOf(count)) {
    const transaction = request.result.transaction('items', 'readwrite', { durability: 'strict' })
    for (const [sortKey, value] of entries) transaction.objectStore('items').put(value, sortKey)
    await new Promise((resolve) => (transaction.oncomplete = resolve))
    await bucket.partition(key).setMany(entries)
  }
  request.result.close()
}

function* editsOf(count) {
  for (let first = 0; first < count; first += EDITS_PER_CALL) {
    yield Array.from(
      { length: EDITS_PER_CALL },
      (_, at) => [`${1e6 + first + at}`, 'x'.repeat(250)],
    )
  }
}
