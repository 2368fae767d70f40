// Compares a local copy's IndexedDB store with a plain Map, while two tabs commit and read at random.
// It runs on the simulation's IndexedDB.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  IDBKeyRange,
  indexedDB,
} from '../../../tests/clients/python_js/local_copy/simulation/indexed-db.js'
import { loop, runDueTasks } from '../../../tests/clients/python_js/local_copy/simulation/tasks.js'

const internal = (path) =>
  import(new URL(`src/local-copy/${path}`, import.meta.resolve('troupe-k2v')))
const { KeyRange } = await internal('key-range.js')
const { BUNDLE, BUNDLES_MAX } = await internal('limits.js')
const { nameOf } = await internal('names.js')
const { newHeader } = await internal('state.js')
const { browserStorage } = await internal('stores/indexed-db.js')

const SEEDS = 6
const COMMITS = 25

for (const [name, value] of Object.entries({ indexedDB, IDBKeyRange, navigator: { locks: {} } })) {
  Object.defineProperty(globalThis, name, { value })
}

test('rows in bundles are read like rows in their table, in every tab', async () => {
  let mostBundles = 0
  for (let seed = 1; seed <= SEEDS; seed++) mostBundles = Math.max(mostBundles, await play(seed))
  assert.equal(mostBundles, BUNDLES_MAX)
})

/** Returns the highest number of bundles that the store has had. */
async function play(seed) {
  const profile = { databases: new Map(), settings: { diskMs: 0 } }
  loop.tab = { profile, openFaults: [], onKill: [], tasksLeft: Infinity }
  const name = nameOf('ann', 'bucket', { key: 'notes', isPrefix: false })
  const open = () => finished(browserStorage().open(name))
  const stores = [await open(), await open()]

  const dice = new Dice(seed)
  const model = new Map()
  let header = newHeader(0)
  let mostBundles = 0
  for (let count = 0; count < COMMITS; count++) {
    const commit = (draft, changes) => finished(dice.pick(stores).commit(draft, changes, 'relaxed'))
    const outdated = { ...header, revision: header.revision + 1 }
    // The first commit can have more rows than all bundles together.
    const changes = count ? dice.changes() : dice.changes(400, 100)
    header = { ...outdated }
    assert.ok(await commit(header, changes))
    apply(changes, model)
    mostBundles = Math.max(mostBundles, header.bundles.length)

    const late = await open()
    assert.equal(await finished(late.commit(outdated, dice.changes(), 'relaxed')), false)
    for (const store of stores) await finished(compare(store, model, header, dice))
  }

  const settled = Array.from(model, ([key, row]) => ['items', key, row])
  header = { ...header, revision: header.revision + 1 }
  assert.ok(await finished(stores[0].commit(header, { clears: [], rows: settled }, 'relaxed')))
  assert.equal(profile.databases.get(name).stores.bundles.rows.size, 0)
  return mostBundles
}

function apply({ clears, rows }, model) {
  for (const [, range] of clears) {
    for (const key of model.keys()) if (range.has(key)) model.delete(key)
  }
  for (const [, key, row] of rows) {
    if (row) model.set(key, row)
    else model.delete(key)
  }
}

async function compare(store, model, { revision }, dice) {
  const range = dice.range(dice.pick([false, true]))
  const forwards = new KeyRange(range.low, range.high)
  const limit = dice.pick([1, 3, 20, undefined])
  const ordered = (rows) => (range.reverse ? rows.toReversed() : rows).slice(0, limit)

  const listed = [...model.keys()].filter((key) => range.has(key)).sort()
  const found = [...model.values()]
    .flatMap(({ key, lookups }) => [...new Set(lookups)].map((lookup) => [lookup, key]))
    .filter(([lookup]) => range.has(lookup)).sort().map(([, key]) => key)
  const rowsOf = (keys) => keys.map((key) => model.get(key))
  const keys = [dice.key(), dice.key(), dice.key()]

  const revisions = new Set()
  const onHeader = (header) => revisions.add(header.revision)
  const checks = [
    async () => assert.deepEqual(await store.get('items', keys), rowsOf(keys)),
    async () => assert.deepEqual(await store.list('items', range, limit), rowsOf(ordered(listed))),
    async () => assert.deepEqual(await store.find(range, limit, onHeader), rowsOf(ordered(found))),
    async () => assert.deepEqual(await store.findKeys(forwards, limit), found.slice(0, limit)),
    async () => assert.equal(await store.count(forwards, onHeader), found.length),
  ]
  // Only the first read after another tab's commit has to load bundles.
  await dice.pick(checks)()
  for (const check of checks) await check()
  assert.deepEqual([...revisions], [revision])
}

/** Runs the simulation's tasks until `promise` is settled. */
async function finished(promise) {
  let isSettled = false
  promise.finally(() => (isSettled = true)).catch(() => {})
  while (!isSettled) {
    await runDueTasks()
    await new Promise(setImmediate)
  }
  return promise
}

/** Draws the changes and queries of one run. Keys and lookups are numbers of three digits. */
class Dice {
  #state
  #keyCount
  #textLengthMax

  constructor(seed) {
    this.#state = seed
    this.#keyCount = [12, 100, 600][seed % 3]
    this.#textLengthMax = seed % 2 ? BUNDLE.lengthMax / 3 : 10
  }

  pick(choices) {
    return choices[this.#below(choices.length)]
  }

  key() {
    return `${100 + this.#below(this.#keyCount)}`
  }

  range(reverse) {
    const [low, high] = [this.key(), this.key()].sort()
    return new KeyRange(low, `${high}\0`, reverse)
  }

  changes(size = this.pick([1, 6, 40]), shortLivedPercent = this.pick([0, 50, 100, 100])) {
    const keys = new Set(Array.from({ length: size }, () => this.key()))
    const rows = Array.from(keys, (key) => {
      if (!this.#below(10)) return ['items', key, undefined]
      const lookups = Array.from({ length: this.#below(4) }, () => this.key())
      const row = { key, lookups, text: 'x'.repeat(this.#below(this.#textLengthMax)) }
      return ['items', key, row, this.#below(100) < shortLivedPercent]
    })
    return { clears: this.#below(20) ? [] : [['items', this.range(false)]], rows }
  }

  #below(bound) {
    this.#state = (this.#state * 48271) % (2 ** 31 - 1)
    return this.#state % bound
  }
}
