// An application on JavaScript's `LocalCopy`. device.py is its twin.

import { backUp, restore } from './backup.js'
import { LocalCopy } from './local-copy.js'
import { Bucket, DELETE, K2VError } from './troupe-k2v.js'

const merges = []
const changed = new Set()
const errors = new Set()
let mergeGate
let openMergeGate
let mergeSeconds = 0
let partition
export let copy

const wordsOf = (item) => [...new Set(item.texts().flatMap((text) => text.split(' ')))].sort()

async function merge(base, local, remote) {
  merges.push([base, local, remote].map((side) => side.text() ?? null))
  // Long enough for an IndexedDB transaction to end, or as long as a story wants.
  await mergeGate
  await new Promise((resolve) => setTimeout(resolve, mergeSeconds * 1000))

  if (local.sortKey === 'unmergeable') throw new Error('this merge fails')
  const isExact = local.sortKey.startsWith('exact')
  if (isExact && base.isUnknown) return 'no base'
  if (local.sortKey === 'count' || isExact) return local.json(0) + remote.json(0) - base.json(0)
  const [old, ours, others] = [base, local, remote].map(wordsOf)
  const stays = (word) => !old.includes(word) || (ours.includes(word) && others.includes(word))
  return [...new Set([...ours, ...others])].filter(stays).sort().join(' ') || DELETE
}

export function connect(name, options) {
  return new Bucket({ ...options, credentials: async () => (await fetch(`/${name}`)).json() })
}

const application = {
  async open(name, bucket, partitionKey, merging, user = 'ann') {
    partition = connect(name, bucket).partition(partitionKey)
    copy = await LocalCopy.open(partition, { user, merge: merging && merge })
    copy.addEventListener('change', ({ keys }) => keys.forEach((key) => changed.add(key)))
    copy.addEventListener('change', () => copy.status.error && errors.add(copy.status.error.code))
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

  set: (values) =>
    copy.setMany(Object.entries(values).map(([key, value]) => [key, value ?? DELETE])),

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
    const { code, message } = copy.status.error ?? {}
    return { ...copy.status, refused, error: code, message }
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

  stored: async () => (await indexedDB.databases()).length > 0,
}

export async function run(name, parameters) {
  try {
    return await application[name](...parameters)
  } catch (error) {
    if (error instanceof K2VError) return error.code || error.name
    throw error
  }
}
