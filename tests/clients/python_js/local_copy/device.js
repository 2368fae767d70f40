// A test application that uses JavaScript's `LocalCopy`. device.py is the Python equivalent.

import { backUp, restore } from './backup.js'
import { LocalCopy } from './local-copy.js'
import * as k2v from './troupe-k2v.js'

const { Bucket, DELETE, K2VError } = k2v

const merges = []
const changed = new Set()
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
export let copy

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
  return new Bucket({ ...options, credentials: async () => (await fetch(`/${name}`)).json() })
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
  async open(name, options, partitionKey, merging, user) {
    bucket = connect(name, options)
    bucketName = options.bucket
    openOptions = { user, merge: merging && merge }
    copies.delete(partitionKey)
    await application.use(partitionKey)
  },

  async use(partitionKey) {
    partition = bucket.partition(partitionKey)
    if (!copies.has(partitionKey)) {
      const opened = await LocalCopy.open(partition, openOptions)
      opened.addEventListener('change', ({ keys }) => note(opened, keys))
      copies.set(partitionKey, opened)
    }
    copy = copies.get(partitionKey)
  },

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
    await copy.update(key, (item) => {
      const words = wordsOf(item)
      removed = words.splice(0, Math.round(words.length * share))
      return [...words, ...added].sort().join(' ') || DELETE
    })
    return removed
  },

  async replace(key, value) {
    let seen
    await copy.update(key, (item) => {
      seen = item.texts().sort()
      return value ?? DELETE
    })
    return seen
  },

  count: (by = 1) => copy.update('count', (item) => item.json(0) + by),

  /** Returns the name of the error, also of one that comes from the browser. */
  countOrFail: () => application.count().catch((error) => error.name),

  /** Makes a separate edit of each item. */
  async set(values) {
    await Promise.all(Object.entries(values).map(([key, value]) => application.save(key, value)))
  },

  setMany(values, names = []) {
    const entries = Object.entries(values).map(([key, value]) => [key, value ?? DELETE])
    return copy.setMany(entries, { basedOn: names.map((name) => forms.get(name)) })
  },

  async read(key, form) {
    forms.set(form, await copy.get(key))
    return forms.get(form).texts().sort()
  },

  async readMany(prefix, length) {
    await copy.getMany(Array.from({ length }, (_, number) => `${prefix}${number}`))
  },

  save(key, value, form) {
    const options = form ? { basedOn: forms.get(form) } : {}
    return value === null ? copy.delete(key, options) : copy.set(key, value, options)
  },

  setWithExpiry(method) {
    const parameters = { set: ['key', 'x'], setMany: [{ key: 'x' }], update: ['key', () => 'x'] }
    return copy[method](...parameters[method], { expiresIn: 60 })
  },

  delete: (key) => copy.delete(key),

  acceptStore: () => copy.acceptStore(),

  openWithoutUser: () => LocalCopy.open(partition, {}),

  /** Adds 1 when merges are released, fails, and then doubles, in three calls that overlap. */
  startAsyncCounts() {
    const add = async (item) => {
      await Promise.all([mergeGate, copy.get('count')])
      return item.json() + 1
    }
    const changes = [add, () => Promise.reject(new Error('fails')), (item) => item.json() * 2]
    asyncCounts = Promise.allSettled(changes.map((change) => copy.update('count', change)))
  },

  /** Adds 1 with `get` and `set`, and leaves the edit to `awaitAsyncCounts`. */
  async startSave(isRead) {
    if (isRead) forms.set('count', await copy.get('count'))
    const saving = copy.set('count', forms.get('count').json() + 1)
    asyncCounts = Promise.allSettled([asyncCounts, saving])
  },

  awaitAsyncCounts: async () => (await asyncCounts).map(({ status }) => status),

  /** Sets ever longer parts of `text` without awaiting that, while reads of all lengths go on. */
  async type(key, text) {
    const calls = []
    for (let length = 1; length <= text.length; length++) {
      const others = Array.from({ length: length % 4 * 150 }, (_, number) => `other${number}`)
      calls.push(copy.getMany([key, ...others]), copy.entries())
      await calls.at(length % 2 ? -2 : 0)
      calls.push(copy.set(key, text.slice(0, length)))
    }
    await Promise.all(calls)
  },

  /** What reads show of an edit that nobody has awaited. */
  async setAndRead(key, value) {
    copy.set(key, value)
    const [item, [[, listed]]] = await Promise.all([copy.get(key), copy.entries({ prefix: key })])
    return [item.text(), listed.text()]
  },

  setAndClose(key, value) {
    const editing = copy.set(key, value)
    copy.close()
    return editing
  },

  /** What long reads show of their first item, if that is edited while they go on. */
  async readBesideEdit(keys, value) {
    const reads = Promise.all([copy.getMany(keys), copy.entries()])
    await copy.get(keys[0])
    await application.set({ [keys[0]]: value })
    const [[item], [[firstKey, listed]]] = await reads
    return [item.text() ?? null, firstKey === keys[0] ? listed.text() : null]
  },

  lastError: () => lastError,

  keys: async (range) => (await copy.entries(range)).map(([key]) => key),

  async details(keys) {
    const pairsOf = (item) => item.texts().map((text, at) => [text, item.expires[at]])
    const byText = ([one], [other]) => (one < other ? -1 : 1)
    return (await copy.getMany(keys)).map((item) => [item.isUnsent, pairsOf(item).sort(byText)])
  },

  lists() {
    const stateOf = ({ offline, live, error }) => {
      if (offline) return 'offline'
      return live ? 'live' : error?.code ?? null
    }
    return Object.fromEntries(Array.from(copies, ([key, { status }]) => [key, stateOf(status)]))
  },

  expires: async (key) => (await copy.get(key)).expires,

  removeReceipts: (unusedFor) => LocalCopy.removeReceipts(partition, { unusedFor }),

  backUp,

  restore,

  close: () => copy.close(),

  revert: (key) => copy.revert(key),

  entries: async () =>
    Object.fromEntries((await copy.entries()).map(([key, item]) => [key, item.texts().sort()])),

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
    return copy.sync({ signal }).then(
      () => true,
      (error) => (error === signal.reason ? false : Promise.reject(error)),
    )
  },

  erase: (discardUnsent) => copy.erase({ discardUnsent }),

  async listAll(user) {
    const stored = await LocalCopy.listAll({ user })
    if (stored.some((each) => each.bucket !== (bucketName ?? each.bucket))) {
      throw new Error('bucket')
    }
    return Object.fromEntries(stored.map(({ partitionKey, unsent }) => [partitionKey, unsent]))
  },

  eraseAll: (user, discardUnsent) => LocalCopy.eraseAll({ user, discardUnsent }),

  /** The first database cannot be opened. Returns the name of the error. */
  eraseAllBesideDamage(user) {
    const { open } = indexedDB
    indexedDB.open = () => {
      indexedDB.open = open
      throw new DOMException('', 'UnknownError')
    }
    return LocalCopy.eraseAll({ user, discardUnsent: true }).catch((error) => error.name)
  },

  stored: async () => (await indexedDB.databases()).length > 0,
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
