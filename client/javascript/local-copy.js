// @ts-self-types="./local-copy.d.ts"
// A local copy of a partition in IndexedDB. local-copy.d.ts documents the exports, and
// client/local-copies.md explains the rules, which the Python client also follows. The modules
// in src/local-copy/ are:
//
//   record, receipt, merges              the rules for one item, without I/O
//   disk, step, state, reads, database   the storage that all tabs share
//   editor, seen, groups                 the application's edits, and what they are based on
//   connection                           reconnection if the browser drops IndexedDB
//   stored                               all local copies of a user
//   leadership, syncer, session          the leader, which is the one tab that syncs
//   sender, planner, turns, batches      sending local edits to the server
//   receiver, intake, position           storing the server's changes on disk
//   network, own-watch, shared-stream    the connections that receive these changes

import { checkCount, checked, checkKey, DELETE, listOf, pairsOf, RANGE } from './src/arguments.js'
import { randomName, toBase64 } from './src/encoding.js'
import { Conflict, Denied, InvalidRequest, K2VError, Unavailable } from './src/errors.js'
import { Disk } from './src/local-copy/disk.js'
import { Editor } from './src/local-copy/editor.js'
import { forgetStore } from './src/local-copy/history.js'
import { KeyRange } from './src/local-copy/key-range.js'
import { Leadership } from './src/local-copy/leadership.js'
import { FAREWELL_TIMEOUT_MS, RECEIPT_UNUSED_MIN_SECONDS } from './src/local-copy/limits.js'
import { readKeys, readRange } from './src/local-copy/reads.js'
import { RECEIPTS } from './src/receipts.js'
import { valuesOf } from './src/local-copy/record.js'
import { removeReceipts } from './src/local-copy/remote.js'
import { Seen } from './src/local-copy/seen.js'
import { PASSING_REFUSALS } from './src/local-copy/sender.js'
import { summaryOf } from './src/local-copy/session.js'
import { HELD_BACK } from './src/local-copy/step.js'
import { checkSent, databaseName, eraseStored, listStored } from './src/local-copy/stored.js'
import { Syncer } from './src/local-copy/syncer.js'
import { Partition } from './src/partition.js'
import { Content } from './src/values.js'

export class LocalCopy extends EventTarget {
  #partition
  #disk
  #editor
  #seen = new Seen()
  /** Maps each item that was passed as `basedOn` to the base of its next edit. */
  #bases = new WeakMap()
  #leadership
  #status
  /** A serialized form of the current status, which is compared to detect status changes. */
  #statusDigest
  /** Whether the browser has made the site's storage persistent, or undefined if unknown. */
  #isPersistent
  #hasAskedToPersist = false

  static async open(partition, options) {
    checkCount('LocalCopy.open', arguments, 2)
    const { bucket } = Partition.callerOf(partition, 'LocalCopy.open')
    const { user, merge } = checked('LocalCopy.open', options, ['user', 'merge'])
    checkBrowserAndUser('LocalCopy.open', user)

    const disk = await Disk.open(databaseName(user, bucket, partition.key))
    return new LocalCopy(partition, disk, merge)
  }

  static async listAll(options) {
    checkCount('listAll', arguments, 1)
    const { user } = checked('listAll', options, ['user'])
    checkBrowserAndUser('listAll', user)
    return await listStored(user)
  }

  static async eraseAll(options) {
    checkCount('eraseAll', arguments, 1)
    const { user, discardUnsent } = checked('eraseAll', options, ['user', 'discardUnsent'])
    checkBrowserAndUser('eraseAll', user)
    await eraseStored(user, discardUnsent)
  }

  static async removeReceipts(partition, options) {
    checkCount('removeReceipts', arguments, 2)
    const { unusedFor = 0, signal } = checked('removeReceipts', options, ['unusedFor', 'signal'])
    if (unusedFor < RECEIPT_UNUSED_MIN_SECONDS) {
      const rule = `\`unusedFor\` must be at least ${RECEIPT_UNUSED_MIN_SECONDS} seconds`
      throw new InvalidRequest(`${rule}: a device that is in use needs its receipt`)
    }
    return removeReceipts(partition, unusedFor, signal)
  }

  constructor(partition, disk, merge) {
    super()
    this.#partition = partition
    this.#disk = disk
    this.#editor = new Editor(disk, this.#seen, {
      partitionKey: partition.key,
      merge,
      instance: randomName().slice(0, 8),
      expiryTime: () => this.#expiryTime(),
    })
    disk.onChange = (keys) => this.#announce(keys)

    const syncer = new Syncer(partition, disk, merge)
    this.#leadership = new Leadership(disk.name, disk.closed, syncer, () => {
      this.#announce([])
      disk.condition.notify()
    })
    this.#renewStatus()
    this.#leadership.run().catch((error) => disk.close(error))
    this.#askBrowser('persisted')
  }

  get status() {
    return this.#status
  }

  async get(sortKey) {
    checkCount('get', arguments, 1)
    const [item] = await this.getMany([sortKey])
    return item
  }

  async getMany(sortKeys) {
    checkCount('getMany', arguments, 1)
    const keys = listOf('getMany', sortKeys).map(checkKey)
    await this.#editor.lastStep
    const { revision } = this.#disk.state
    const records = await readKeys(this.#disk, keys)
    const now = this.#expiryTime()
    return records.map((record) => this.#handOut(record, now, revision))
  }

  async entries(options) {
    checkCount('entries', arguments, 1)
    const { limit = Infinity, ...bounds } = checked('entries', options, [
      ...RANGE,
      'reverse',
      'limit',
    ])
    await this.#editor.lastStep
    const { revision } = this.#disk.state
    const now = this.#expiryTime()
    const range = KeyRange.of(bounds)
    const records = await readRange(this.#disk, range, limit, now)

    if (records.length < limit) this.#seen.noteListing(range, revision)
    else if (limit) this.#seen.noteListing(range.through(records.at(-1).key), revision)
    return records.map((record) => [record.key, this.#handOut(record, now, revision)])
  }

  async set(sortKey, value, options) {
    checkCount('set', arguments, 3)
    await this.#setOne('set', sortKey, value, options)
  }

  async delete(sortKey, options) {
    checkCount('delete', arguments, 2)
    await this.#setOne('delete', sortKey, DELETE, options)
  }

  async setMany(entries, options) {
    checkCount('setMany', arguments, 2)
    const { basedOn = [] } = checkedEdit('setMany', options, ['basedOn'])
    await this.#set(pairsOf('setMany', entries), listOf('`basedOn` of setMany', basedOn))
  }

  async update(sortKey, change, options) {
    checkCount('update', arguments, 3)
    checkedEdit('update', options, [])
    this.#beginEdit([sortKey])
    await this.#editor.update(sortKey, (record, read) => change(this.#itemOf(record, read)))
  }

  async revert(sortKey) {
    checkCount('revert', arguments, 1)
    checkEditable(sortKey)
    await this.#editor.revert(sortKey)
  }

  async sync(options) {
    checkCount('sync', arguments, 1)
    const { signal } = checked('sync', options, ['signal'])
    this.#leadership.restoreRank()

    for (;;) {
      const { rank, error } = await this.#askLeader(signal)
      // The result came from a leader of lower rank, from which this tab is taking over. Ask again.
      if (rank < this.#leadership.rank) continue
      if (error) throw errorOf(error)
      return checkAccepted(this.#disk.state.refused)
    }
  }

  async acceptStore() {
    checkCount('acceptStore', arguments, 0)
    if (this.#status.error?.code !== 'UnknownStore') {
      const rule = 'acceptStore is only for a local copy whose status has the error UnknownStore'
      throw new InvalidRequest(rule)
    }
    await this.#disk.write((step) => {
      forgetStore(step)
      // This ends the receiver's backoff.
      step.state.asked++
    })
  }

  close() {
    this.#disk.close()
  }

  async erase(options) {
    checkCount('erase', arguments, 1)
    const { discardUnsent } = checked('erase', options, ['discardUnsent'])
    const { receipt, batches } = await this.#disk.erase(({ unsent }) => {
      if (!discardUnsent) checkSent([{ partitionKey: this.#partition.key, unsent }])
    })

    const signal = AbortSignal.timeout(FAREWELL_TIMEOUT_MS)
    if (batches) await this.#partition.delete(receipt, { signal }).catch(() => {})
  }

  /**
   * Asks the leader tab to sync once, and waits for the result. Returns the leader's `rank`, and
   * its `error` if the sync failed.
   */
  async #askLeader(signal) {
    const disk = this.#disk
    const ticket = await disk.write((step) => {
      step.retry([...PASSING_REFUSALS, 'Undeliverable'])
      return ++step.state.asked
    }, 'relaxed')

    let result
    await disk.condition.until(() => (result = this.#resultOf(ticket)), signal)
    return result
  }

  #resultOf(ticket) {
    const { state, closed } = this.#disk
    if (state.answered >= ticket) return { rank: state.answeredRank }
    closed.throwIfAborted()
    const { failedSyncs } = this.#leadership.report
    return failedSyncs?.asked >= ticket ? failedSyncs : undefined
  }

  #setOne(method, sortKey, value, options) {
    const { basedOn } = checkedEdit(method, options, ['basedOn'])
    if (basedOn !== undefined && basedOn.sortKey !== sortKey) throw wrongBasisError()
    return this.#set([[sortKey, value]], basedOn ? [basedOn] : [])
  }

  #set(entries, items) {
    const values = new Map(entries.map(([key, value]) => [key, valuesOf(value)]))
    const given = new Map(items.map((item) => [item?.sortKey, this.#basisOf(item)]))
    this.#beginEdit([...values.keys()])
    return this.#editor.set(values, given)
  }

  /**
   * Returns the `Basis` (see editor.js) for an edit that is based on `item`. It is derived from the
   * item's public fields, because a framework may have wrapped the item in a proxy.
   */
  #basisOf(item) {
    const isOwn = item instanceof Content && item.partitionKey === this.#partition.key
    if (!isOwn) throw wrongBasisError()
    if (!this.#bases.has(item)) {
      const read = { values: item.values.map(toBase64), expires: [...item.expires], revision: 0 }
      this.#bases.set(item, { read })
    }
    return this.#bases.get(item)
  }

  /** Validates the keys of an edit. At the first edit, asks the browser not to evict the storage. */
  #beginEdit(keys) {
    keys.forEach(checkEditable)
    if (this.#hasAskedToPersist) return
    this.#hasAskedToPersist = true
    this.#askBrowser('persist')
  }

  /**
   * Calls `persist` or `persisted` of the browser's `StorageManager`, and shows the answer in the
   * status. Nothing waits for the answer, because the browser may ask the user first.
   */
  async #askBrowser(method) {
    try {
      const answer = await navigator.storage[method]()
      // The answer to an earlier question may arrive later, and persistence is not taken back.
      this.#isPersistent ||= answer
    } catch {
      // Some browsers lack the method, and workers have only `persisted`.
      return
    }
    this.#announce([])
  }

  /**
   * Returns the time in Unix seconds up to which expired values are hidden. Returns 0 while the
   * local copy is live, because the server then reports expiries itself.
   */
  #expiryTime() {
    return this.#status.live ? 0 : (Date.now() + this.#disk.state.clockOffsetMs) / 1000
  }

  /** Returns the item of `record`, which was read at the state's `revision` or later. */
  #handOut(record, now, revision) {
    const read = record.read(now, Math.max(revision, record.changedAt))
    this.#editor.noteRead(record.key, read)
    return this.#itemOf(record, read)
  }

  #itemOf({ key, isUnsent }, { values, expires }) {
    const content = new Content(this.#partition.key, { sk: key, v: values, expires })
    return Object.assign(content, { isUnsent })
  }

  #announce(keys) {
    const hasNewStatus = this.#renewStatus()
    if (hasNewStatus || keys.length) {
      this.dispatchEvent(Object.assign(new Event('change'), { keys }))
    }
  }

  /** Recomputes `#status`, and returns whether it has changed. */
  #renewStatus() {
    const { state, closed } = this.#disk
    const { live, offline, error } = closed.aborted
      ? { live: false, offline: false, error: summaryOf(closed.reason) }
      : this.#leadership.report
    const persistent = this.#isPersistent
    const status = {
      live,
      offline,
      error,
      persistent,
      unsent: state.unsent,
      progress: progressOf(state),
    }

    const digest = JSON.stringify([status, state.refusalChanges])
    if (digest === this.#statusDigest) return false
    this.#statusDigest = digest

    const refused = Array.from(state.refused, ([sortKey, error]) => ({ sortKey, error }))
    this.#status = { ...status, refused, error: error ?? refused.at(-1)?.error }
    return true
  }
}

function checkBrowserAndUser(method, user) {
  if (!user) {
    const why = "otherwise this browser's next user would send the edits of the last"
    throw new InvalidRequest(`${method} needs \`user\`, the id of who is signed in: ${why}`)
  }
  if (!globalThis.indexedDB || !globalThis.navigator?.locks) {
    throw new InvalidRequest(
      'LocalCopy needs IndexedDB and Web Locks: use it in a page from https or localhost',
    )
  }
}

/**
 * Returns the validated options of an edit method. The `Partition` methods of the same names take
 * an expiry, which a local copy does not support.
 */
function checkedEdit(method, options, names) {
  if (options?.expiresIn === undefined && options?.expiresAt === undefined) {
    return checked(method, options, names)
  }
  const rule = `${method} of a local copy takes no such options, and its edits have no expiry`
  throw new InvalidRequest(`${rule}: write an item that expires through its \`Partition\``)
}

function checkEditable(key) {
  if (!checkKey(key).startsWith(RECEIPTS)) return
  throw new InvalidRequest(`keys that begin with ${RECEIPTS} are reserved for LocalCopy`)
}

function wrongBasisError() {
  return new InvalidRequest('`basedOn` must be the edited item, as this local copy has returned it')
}

/** Throws if there is any item in `refused`, the Map of the rejected and held-back items. */
function checkAccepted(refused) {
  if (!refused.size) return
  const all = [...refused]
  const [key, { code, message }] = all.find(([, { code }]) => code !== HELD_BACK.code) ?? all[0]
  const problem = `the edits of ${all.length} items were rejected or are held back`
  const example = `such as ${JSON.stringify(key)} with ${code}: ${message}`
  throw new Conflict(`${problem} (see \`status.refused\`), ${example}`, { code: 'Unsent' })
}

function progressOf({ progress }) {
  if (!progress) return undefined
  const { received, total } = progress
  return { received, total: total && Math.max(total, received) }
}

function errorOf({ name, code, message }) {
  const Class = { Denied, InvalidRequest, Unavailable }[name] ?? K2VError
  return new Class(message, { code })
}
