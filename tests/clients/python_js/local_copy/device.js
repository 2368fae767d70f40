// A test application that uses JavaScript's `LocalCopy`. device.py is the Python equivalent.

import { backUp, restore } from './backup.js'
import { KeyRing } from './encryption.js'
import { ChangeFeed, LocalCopy, mergeFields } from './local-copy.js'
import * as k2v from './troupe-k2v.js'

const { Bucket, DELETE, K2VError } = k2v

const merges = []
const changed = new Set()
const changedPlaces = new Set()
const errors = new Set()
const announcements = []
const copies = new Map()
const forms = new Map()
let mergeGate
let openMergeGate
let mergeSeconds = 0
let openOptions
let bucket
let bucketName
let partition
let lastError
let asyncCounts
let isPrefix
let keyRing
let keyCalls = 0
let indexErrors = 0
let lastEntry
let feed
let feedChanges
/** Undefined for IndexedDB. The simulation can supply SQLite instead. */
let storage
/** The local copy, and the items of its partition that is in use. */
export let copy
let items

export function useStorage(given) {
  storage = given
}

export function noteIndexError() {
  indexErrors++
}

if (globalThis.window) {
  const { error } = console
  console.error = (message, ...rest) => {
    if (message.includes('`keys`')) noteIndexError()
    else if (!message.includes('undecidable')) error(message, ...rest)
  }
}

const textsOf = (item) => item.texts().sort()

function includeOf(suffixes) {
  return suffixes && ((key) => {
    if (key.endsWith('undecidable')) throw new Error('this `include` fails')
    return suffixes.some((end) => key.endsWith(end))
  })
}

function indexOf(name, version) {
  const keys = (value, { partitionKey, sortKey }) => {
    keyCalls++
    if (name === 'words') return value.text().split(' ').map((word) => [word])
    return name === 'place' ? [[sortKey, partitionKey]] : value.json()[name + version]
  }
  return { version, keys }
}

async function openCopy(source) {
  const opened = await LocalCopy.open(source, openOptions)
  opened.addEventListener('change', ({ keys }) => {
    const places = keys.map((key) => (opened.partition ? key : [source.key, key]))
    places.forEach((place) => changedPlaces.add(JSON.stringify(place)))
    note(opened, places.map(([, sortKey]) => sortKey))
  })
  return opened
}

async function entriesOf(items) {
  return Object.fromEntries((await items.entries()).map(([key, item]) => [key, textsOf(item)]))
}

const wordsOf = (item) => [...new Set(item.texts().flatMap((text) => text.split(' ')))].sort()

async function merge(base, local, remote) {
  merges.push([base, local, remote].map((side) => (side.isUnknown ? null : side.text() ?? null)))
  // Long enough for an IndexedDB transaction to end, or as long as a scenario wants.
  await mergeGate
  await new Promise((resolve) => setTimeout(resolve, mergeSeconds * 1000))

  if (local.sortKey === 'unmergeable') throw new Error('this merge fails')
  const isExact = local.sortKey.startsWith('exact')
  if (isExact && base.isUnknown) return 'no base'
  if (local.sortKey === 'count' || isExact) return local.json(0) + remote.json(0) - base.json(0)
  const [old, ours, others] = [base, local, remote].map((
    side,
  ) => (side.isUnknown ? [] : wordsOf(side)))
  const stays = (word) => !old.includes(word) || (ours.includes(word) && others.includes(word))
  return [...new Set([...ours, ...others])].filter(stays).sort().join(' ') || DELETE
}

export function connect(name, options) {
  const credentials = async () => (await fetch(`/${name}`)).json()
  // The simulated server has no pipelines.
  return new Bucket({ ...options, credentials, pipelining: Boolean(globalThis.window) })
}

function note({ status }, keys) {
  if (status.error) {
    const { name, code, message } = status.error
    if (!(name in k2v)) throw new Error(`the copy has a bug: ${name}: ${message}`)
    errors.add(code)
  }
  keys.forEach((key) => changed.add(key))
  if (keys.length) announcements.push([keys.length, progressOf(status)])
}

function progressOf({ progress }) {
  return progress ? { received: progress.received, total: progress.total ?? null } : null
}

const application = {
  async open(name, options, partitionKey, merging, user, { prefix, secret, ring, ...more } = {}) {
    bucket = connect(name, options)
    keyRing = secret && new KeyRing(bucket, ring, secret)
    bucketName = options.bucket
    const indexes = Object.entries(more.indexes ?? {}).map((each) => [each[0], indexOf(...each)])
    openOptions = {
      ...more,
      ...(more.include && { include: includeOf(more.include) }),
      ...(keyRing && { encryption: keyRing }),
      user,
      storage,
      merge: merging === 'fields' ? mergeFields : merging && merge,
      indexes: Object.fromEntries(indexes),
    }
    copies.delete(partitionKey)
    isPrefix = prefix !== undefined
    if (isPrefix) copy = await openCopy(bucket.prefix(prefix))
    await application.use(partitionKey)
  },

  async use(partitionKey) {
    partition = bucket.partition(partitionKey)
    if (isPrefix) return void (items = copy.partition(partitionKey))
    if (!copies.has(partitionKey)) copies.set(partitionKey, await openCopy(partition))
    items = copy = copies.get(partitionKey)
  },

  partitions: () => copy.partitions(),

  async everything() {
    const pairOf = async (key) => [key, await entriesOf(copy.partition(key))]
    const pairs = await Promise.all((await copy.partitions()).map(pairOf))
    return Object.fromEntries(pairs.filter(([, entries]) => Object.keys(entries).length))
  },

  setInclude: (suffixes) => copy.setInclude(includeOf(suffixes)),

  move: (from, to) => copy.move(from, to),

  async query(index, bounds) {
    const entries = await copy.index(index).entries(bounds)
    lastEntry = entries.at(-1) ?? lastEntry
    return entries.map(({ key, partitionKey, sortKey, item }) => {
      return [key, partitionKey, sortKey, textsOf(item), item.isUnsent]
    })
  },

  queryNext: (index, bounds) => application.query(index, { ...bounds, after: lastEntry }),

  countIndex: (index, bounds) => copy.index(index).count(bounds),

  keyCalls: () => keyCalls,

  indexErrors: () => indexErrors,

  refused: () =>
    copy.status.refused.map((each) => [each.partitionKey, each.sortKey, each.error.code]).sort(),

  takeChanged() {
    const places = [...changedPlaces].sort().map((place) => JSON.parse(place))
    changedPlaces.clear()
    return places
  },

  async openFeed(name, options, prefix, suffixes) {
    const settings = { name: 'search', storage, include: includeOf(suffixes) }
    if (keyRing) settings.encryption = keyRing
    feed = await ChangeFeed.open(connect(name, options).prefix(prefix), settings)
  },

  async feedRead(limit) {
    // `next` must report unreadable items by itself.
    await feed.sync().catch((error) => error.code === 'Unsent' || Promise.reject(error))
    const signal = AbortSignal.timeout(1000)
    feedChanges = await feed.next({ limit, signal })
      .catch((error) => (error === signal.reason ? [] : Promise.reject(error)))
    return feedChanges.map((change) => [change.partitionKey, change.sortKey, textsOf(change)])
  },

  feedAck: () => feed.acknowledge(feedChanges),

  createRing: async (prefix) => (await KeyRing.create(bucket, prefix)).secret,

  openRing: async (prefix, secret) => (await KeyRing.open(bucket, prefix, secret)).secret,

  newSecret: () => KeyRing.newSecret(),

  ring: (method, ...parameters) => keyRing[method](...parameters),

  discardUnreadable: (key) => items.discardUnreadable(key),

  suspend: () => copy.suspend(),

  resume: () => copy.resume(),

  networkChanged: () => copy.networkChanged(),

  holdMerges() {
    mergeGate = new Promise((open) => (openMergeGate = open))
  },

  releaseMerges(secondsEach = 0) {
    mergeSeconds = secondsEach
    openMergeGate()
  },

  setClockAhead(seconds) {
    const rightTime = Date.now
    Date.now = () => rightTime() + seconds * 1000
  },

  async edit(key, added, share) {
    let removed
    await items.update(key, (item) => {
      const words = wordsOf(item)
      removed = words.splice(0, Math.round(words.length * share))
      return [...words, ...added].sort().join(' ') || DELETE
    })
    return removed
  },

  async replace(key, value) {
    let seen
    await items.update(key, (item) => {
      seen = item.texts().sort()
      return value ?? DELETE
    })
    return seen
  },

  count: (by = 1) => items.update('count', (item) => item.json(0) + by),

  /** Returns the name of the error, also of one that comes from the browser. */
  countOrFail: () => application.count().catch((error) => error.name),

  /** Makes a separate edit of each item. */
  async set(values) {
    await Promise.all(Object.entries(values).map(([key, value]) => application.save(key, value)))
  },

  setMany(values, names = []) {
    const entries = Object.entries(values).map(([key, value]) => [key, value ?? DELETE])
    return items.setMany(entries, { basedOn: names.map((name) => forms.get(name)) })
  },

  async read(key, form) {
    forms.set(form, await items.get(key))
    return forms.get(form).texts().sort()
  },

  async readMany(prefix, length) {
    await items.getMany(Array.from({ length }, (_, number) => `${prefix}${number}`))
  },

  save(key, value, form) {
    const options = form ? { basedOn: forms.get(form) } : {}
    return value === null ? items.delete(key, options) : items.set(key, value, options)
  },

  setWithExpiry(method) {
    const parameters = { set: ['key', 'x'], setMany: [{ key: 'x' }], update: ['key', () => 'x'] }
    return items[method](...parameters[method], { expiresIn: 60 })
  },

  delete: (key) => items.delete(key),

  acceptStore: () => copy.acceptStore(),

  openWithoutUser: () => LocalCopy.open(partition, {}),

  /** Adds 1 when merges are released, fails, and then doubles, in three calls that overlap. */
  startAsyncCounts() {
    const add = async (item) => {
      await Promise.all([mergeGate, items.get('count')])
      return item.json() + 1
    }
    const changes = [add, () => Promise.reject(new Error('fails')), (item) => item.json() * 2]
    asyncCounts = Promise.allSettled(changes.map((change) => items.update('count', change)))
  },

  /** Adds 1 with `get` and `set`, and leaves the edit to `awaitAsyncCounts`. */
  async startSave(isRead) {
    if (isRead) forms.set('count', await items.get('count'))
    const saving = items.set('count', forms.get('count').json() + 1)
    asyncCounts = Promise.allSettled([asyncCounts, saving])
  },

  awaitAsyncCounts: async () => (await asyncCounts).map(({ status }) => status),

  /** Sets ever longer parts of `text` without awaiting that, while reads of all lengths go on. */
  async type(key, text) {
    const calls = []
    for (let length = 1; length <= text.length; length++) {
      const others = Array.from({ length: length % 4 * 150 }, (_, number) => `other${number}`)
      calls.push(items.getMany([key, ...others]), items.entries())
      await calls.at(length % 2 ? -2 : 0)
      calls.push(items.set(key, text.slice(0, length)))
    }
    await Promise.all(calls)
  },

  /** What reads show of an edit that nobody has awaited. */
  async setAndRead(key, value) {
    items.set(key, value)
    const [item, [[, listed]]] = await Promise.all([items.get(key), items.entries({ prefix: key })])
    return [item.text(), listed.text()]
  },

  setAndClose(key, value) {
    const editing = items.set(key, value)
    copy.close()
    return editing
  },

  /** What long reads show of their first item, if that is edited while they go on. */
  async readBesideEdit(keys, value) {
    const reads = Promise.all([items.getMany(keys), items.entries()])
    await items.get(keys[0])
    await application.set({ [keys[0]]: value })
    const [[item], [[firstKey, listed]]] = await reads
    return [item.text() ?? null, firstKey === keys[0] ? listed.text() : null]
  },

  lastError: () => lastError,

  keys: async (range) => (await items.entries(range)).map(([key]) => key),

  async details(keys) {
    const pairsOf = (item) => item.texts().map((text, at) => [text, item.expires[at]])
    const byText = ([one], [other]) => (one < other ? -1 : 1)
    return (await items.getMany(keys)).map((item) => [item.isUnsent, pairsOf(item).sort(byText)])
  },

  lists() {
    const stateOf = ({ offline, live, error }) => {
      if (offline) return 'offline'
      return live ? 'live' : error?.code ?? null
    }
    return Object.fromEntries(Array.from(copies, ([key, { status }]) => [key, stateOf(status)]))
  },

  expires: async (key) => (await items.get(key)).expires,

  removeReceipts: (unusedFor) => LocalCopy.removeReceipts(partition, { unusedFor }),

  backUp,

  restore,

  close: () => copy.close(),

  revert: (key) => items.revert(key),

  entries: () => entriesOf(items),

  status() {
    const refused = Object.fromEntries(
      copy.status.refused.map(({ sortKey, error }) => [sortKey, error.code]),
    )
    const { code = null, message = null } = copy.status.error ?? {}
    return { ...copy.status, refused, error: code, message, progress: progressOf(copy.status) }
  },

  takeAnnouncements() {
    changed.clear()
    return announcements.splice(0)
  },

  observed: () => ({ merges, changed: [...changed].sort(), errors: [...errors] }),

  async sync(seconds) {
    const signal = AbortSignal.timeout(seconds * 1000)
    return await copy.sync({ signal }).then(
      () => true,
      (error) => (error === signal.reason ? false : Promise.reject(error)),
    )
  },

  erase: (discardUnsent) => copy.erase({ discardUnsent }),

  async listAll(user) {
    const stored = await LocalCopy.listAll({ user, storage })
    if (stored.some((each) => each.bucket !== (bucketName ?? each.bucket))) {
      throw new Error('bucket')
    }
    return Object.fromEntries(stored.map(({ partitionKey, unsent }) => [partitionKey, unsent]))
  },

  eraseAll: (user, discardUnsent) => LocalCopy.eraseAll({ user, discardUnsent, storage }),

  /** The first database cannot be opened. Returns the name of the error. */
  eraseAllBesideDamage(user) {
    const { open } = indexedDB
    indexedDB.open = () => {
      indexedDB.open = open
      throw new DOMException('', 'UnknownError')
    }
    return LocalCopy.eraseAll({ user, discardUnsent: true }).catch((error) => error.name)
  },

  stored: async () => (await (storage?.names() ?? indexedDB.databases())).length > 0,
}

export async function run(name, parameters) {
  try {
    return await application[name](...parameters)
  } catch (error) {
    if (!(error instanceof K2VError)) throw error
    lastError = `${error.name}: ${error.message}`
    return error.code || error.name
  }
}
