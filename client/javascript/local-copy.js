// @ts-self-types="./local-copy.d.ts"
// A local copy of a partition in IndexedDB. local-copy.d.ts documents the exports, and
// docs/design/local-copies.md explains the rules, which the Python client also follows. The modules
// in src/local-copy/ are:
//
//   record, receipt, merges              the rules for one item, without I/O
//   disk, step, state, reads, database   the storage that all tabs share
//   connection                           reconnection if the browser drops IndexedDB
//   stored                               all local copies of a user
//   leadership, syncer, session          the leader, which is the one tab that syncs
//   sender, planner, turns, batches      sending local edits to the server
//   receiver, intake, position           storing the server's changes on disk
//   network, own-watch, shared-stream    the connections that receive these changes

import { checkCount, checked, checkKey, DELETE, listOf, pairsOf, RANGE } from './src/arguments.js'
import { randomName } from './src/encoding.js'
import { Denied, InvalidRequest, K2VError, Unavailable } from './src/errors.js'
import { Disk } from './src/local-copy/disk.js'
import { KeyRange } from './src/local-copy/key-range.js'
import { Leadership } from './src/local-copy/leadership.js'
import { FAREWELL_TIMEOUT_MS, RECEIPT_UNUSED_MIN_SECONDS } from './src/local-copy/limits.js'
import { readKeys, readRange } from './src/local-copy/reads.js'
import { RECEIPTS } from './src/local-copy/receipt.js'
import { valuesOf } from './src/local-copy/record.js'
import { removeReceipts } from './src/local-copy/remote.js'
import { PASSING_REFUSALS } from './src/local-copy/sender.js'
import { summaryOf } from './src/local-copy/session.js'
import { checkSent, databaseName, eraseStored, listStored } from './src/local-copy/stored.js'
import { Syncer } from './src/local-copy/syncer.js'
import { Partition } from './src/partition.js'
import { Content } from './src/values.js'

export class LocalCopy extends EventTarget {
  #partition
  #disk
  #hasMerge
  #leadership
  #status
  /** A serialized form of the current status, which is compared to detect status changes. */
  #statusDigest
  /** The random id of this `LocalCopy` object. Receipts use it to identify the object's edits. */
  #instance = randomName().slice(0, 8)
  /**
   * The promise of the most recent edit. Reads wait for it, so that they see all earlier edits,
   * even if the caller did not await them.
   */
  #lastEdit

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
    this.#hasMerge = Boolean(merge)
    disk.onChange = (keys) => this.#announce(keys)

    const syncer = new Syncer(partition, disk, merge)
    this.#leadership = new Leadership(disk.name, disk.closed, syncer, () => {
      this.#announce([])
      disk.condition.notify()
    })
    this.#renewStatus()
    this.#leadership.run().catch((error) => disk.close(error))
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
    await this.#lastEdit
    return (await readKeys(this.#disk, keys)).map((record) => this.#itemOf(record))
  }

  async entries(options) {
    checkCount('entries', arguments, 1)
    const { limit = Infinity, ...bounds } = checked('entries', options, [
      ...RANGE,
      'reverse',
      'limit',
    ])
    await this.#lastEdit
    const now = this.#expiryTime()
    const records = await readRange(this.#disk, KeyRange.of(bounds), limit, now)
    return records.map((record) => [record.key, this.#itemOf(record, now)])
  }

  async set(sortKey, value) {
    checkEditCount('set', arguments, 2)
    await this.setMany([[sortKey, value]])
  }

  async delete(sortKey) {
    checkCount('delete', arguments, 1)
    await this.set(sortKey, DELETE)
  }

  async setMany(entries) {
    checkEditCount('setMany', arguments, 1)
    const values = new Map(
      pairsOf('setMany', entries).map(([key, value]) => [key, valuesOf(value)]),
    )
    const options = { isUpdate: false, hasMerge: this.#hasMerge }
    await this.#edit([...values.keys()], (record, edit) => {
      return record.edited(values.get(record.key), edit, this.#expiryTime(), options)
    })
  }

  async update(sortKey, change) {
    checkEditCount('update', arguments, 2)
    await this.#edit([sortKey], (record, edit) => {
      const now = this.#expiryTime()
      const value = change(this.#itemOf(record, now))
      if (value instanceof Promise) {
        throw new InvalidRequest('the function of update must not be async')
      }
      return record.edited(valuesOf(value), edit, now, { isUpdate: true, hasMerge: this.#hasMerge })
    })
  }

  async revert(sortKey) {
    checkCount('revert', arguments, 1)
    await this.#edit([sortKey], (record, edit, { refused }) => {
      return record.reverted(edit, refused.get(sortKey)?.code)
    })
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
      return
    }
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

  /** Atomically replaces the record of each of `keys` with the result of `change`. */
  #edit(keys, change) {
    if (keys.some((key) => checkKey(key).startsWith(RECEIPTS))) {
      throw new InvalidRequest(`keys that begin with ${RECEIPTS} are reserved for LocalCopy`)
    }

    const editing = this.#disk.write(async (step) => {
      for (const record of await step.records(keys)) {
        step.store(record, change(record, step.nextEdit(this.#instance), step.state))
      }
    })
    this.#lastEdit = editing.catch(() => {})
    return editing
  }

  /**
   * Returns the time in Unix seconds up to which expired values are hidden. Returns 0 while the
   * local copy is live, because the server then reports expiries itself.
   */
  #expiryTime() {
    return this.#status.live ? 0 : (Date.now() + this.#disk.state.clockOffsetMs) / 1000
  }

  #itemOf(record, now = this.#expiryTime()) {
    const { key, isUnsent } = record
    const shown = record.shown(now)
    const entry = { sk: key, v: shown, expires: shown.map((value) => record.expiryOf(value)) }
    return Object.assign(new Content(this.#partition.key, entry), { isUnsent })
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
    const status = { live, offline, error, unsent: state.unsent, progress: progressOf(state) }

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
 * Throws if an edit method got more than `most` arguments. The `Partition` methods of the same
 * names take an expiry in an extra argument, which a local copy does not support.
 */
function checkEditCount(method, { length }, most) {
  if (length <= most) return
  const rule = `${method} of a local copy takes no options, and its edits have no expiry`
  throw new InvalidRequest(`${rule}: write an item that expires through its \`Partition\``)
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
