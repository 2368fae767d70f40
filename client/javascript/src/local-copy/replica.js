// An open local copy in one tab, behind the public classes `LocalCopy`, `PrefixCopy` and
// `ChangeFeed`. It starts the syncing, computes the status, and does what concerns all partitions.

import { Conflict, Denied, InvalidRequest, K2VError, Unavailable } from '../errors.js'
import { Partition } from '../partition.js'
import { callerOf } from '../prefix.js'
import { closeIdleConnections } from '../transports/node.js'
import { PrefixSyncer } from './directory.js'
import { checkNotRing, keylessSyncer } from './encryption.js'
import { forgetStore } from './history.js'
import { Indexes } from './indexes.js'
import { Items } from './items.js'
import { Leadership } from './leadership.js'
import { FAREWELL_TIMEOUT_MS } from './limits.js'
import { PartitionDisk } from './partition-disk.js'
import { PASSING_REFUSALS } from './sender.js'
import { summaryOf } from './session.js'
import { AWAITING_ECHO, HELD_BACK, MOVING } from './step.js'
import { checkSent } from './stored.js'
import { Syncer } from './syncer.js'

/**
 * @typedef {import('./state.js').State} State
 * @typedef {{ name: string, code: string, message: string }} SyncError
 * @typedef {{ partitionKey: string, sortKey: string, error: SyncError }} Refusal
 */

export class Replica {
  /** @type {any} The `SyncStatus` of local-copy.d.ts. */
  status
  /** @type {(changed: [string, string[]][]) => void} Is called when items or the status change. */
  onChange = () => {}
  #caller
  #leadership
  /** @type {any} The disk whose `state` counts the calls of `sync`: the prefix's or the partition's. */
  #top
  /** @type {Map<string, Items>} */
  #items = new Map()
  /** A serialized form of the current status, which is compared to detect status changes. */
  #statusDigest = ''
  /** @type {boolean | undefined} Whether the storage is safe from eviction, if that is known. */
  #isPersistent
  #hasAskedToPersist = false
  /** Counts the calls of `resume`, so that a slow `suspend` does not undo a later `resume`. */
  #resumptions = 0

  /**
   * @param {any} source A `Partition` or a `Prefix`.
   * @param {import('./disk.js').Disk} disk
   */
  constructor(source, disk) {
    this.disk = disk
    this.scope = disk.options.scope
    this.#caller = callerOf(source)
    disk.onChange = (/** @type {[string, string[]][]} */ changed) => this.#announce(changed)

    // The indexes are registered first, so that no received item needs a second visit.
    this.indexes = new Indexes(disk)
    this.indexes.setSuspended(false)

    const { isPrefix, key } = this.scope
    this.#top = isPrefix ? disk : new PartitionDisk(disk, key)
    this.#leadership = new Leadership(disk, this.#syncerOf(source), () => {
      this.#announce([])
      disk.condition.notify()
    })
    this.#renewStatus()
    this.#leadership.run().catch((error) => disk.close(error))
    this.#askStorage('persisted')
  }

  /** @param {string} partitionKey */
  itemsOf(partitionKey) {
    if (this.disk.state.keyRings) checkNotRing(partitionKey)
    const items = this.#items.get(partitionKey) ??
      new Items(new PartitionDisk(this.disk, partitionKey), {
        expiryTime: () => this.expiryTime(),
        onEdit: () => this.#askToPersist(),
      })
    this.#items.set(partitionKey, items)
    return items
  }

  /** Waits for earlier edits that the caller did not await. Throws if the local copy is closed. */
  async awaitEdits() {
    await Promise.all(Array.from(this.#items.values(), Items.lastStepOf))
    this.disk.closed.throwIfAborted()
  }

  /**
   * Returns the time in Unix seconds up to which expired values are hidden. Returns 0 while the
   * copy of a partition is live, because the server then reports expiries itself.
   */
  expiryTime() {
    const isTold = this.status.live && !this.scope.isPrefix
    return isTold ? 0 : (Date.now() + this.disk.state.clockOffsetMs) / 1000
  }

  /** @param {AbortSignal} [signal] */
  async sync(signal) {
    this.#leadership.restoreRank()
    for (;;) {
      const { rank, error } = await this.#askLeader(signal)
      // The result came from a leader of lower rank, from which this tab is taking over. Ask again.
      if (rank < this.#leadership.rank) continue
      if (error) throw errorOf(error)
      return checkAccepted(this.status)
    }
  }

  async acceptStore() {
    if (this.status.error?.code !== 'UnknownStore') {
      const rule = 'acceptStore is only for a local copy whose status has the error UnknownStore'
      throw new InvalidRequest(rule)
    }
    await this.disk.write(async (commit) => {
      const keys = (await this.#states()).map(({ partitionKey }) => partitionKey)
      // Each new value of `asked` ends a receiver's backoff.
      for (const step of await commit.steps(keys)) {
        forgetStore(step)
        step.state.asked++
      }
      commit.state.asked++
    })
    // Partitions that had caught up with the old store must be listed again.
    if (this.scope.isPrefix) this.#leadership.restart()
  }

  /** @param {import('./disk.js').Options['include']} include */
  setInclude(include) {
    this.disk.closed.throwIfAborted()
    this.disk.options.include = include
    this.#leadership.restart()
  }

  async suspend() {
    const resumptions = this.#resumptions
    await Promise.all([this.#leadership.suspend(), this.indexes.setSuspended(true)])
    if (resumptions !== this.#resumptions) return
    await this.disk.setSuspended(true)
    closeIdleConnections()
  }

  resume() {
    this.#resumptions++
    this.disk.setSuspended(false)
    this.indexes.setSuspended(false)
    closeIdleConnections()
    this.#leadership.resume()
  }

  networkChanged() {
    closeIdleConnections()
    this.#leadership.networkChanged()
  }

  /** @param {boolean} [discardUnsent] */
  async erase(discardUnsent) {
    /** @type {State[]} */
    let states = []
    await this.disk.erase(async (/** @type {{ unsent: number }} */ { unsent }) => {
      if (!discardUnsent) checkSent([{ partitionKey: this.scope.key, unsent }])
      states = await this.#states()
    })

    const signal = AbortSignal.timeout(FAREWELL_TIMEOUT_MS)
    const written = states.filter(({ batches }) => batches)
    await Promise.allSettled(written.map(({ partitionKey, receipt }) => {
      return new Partition(this.#caller, partitionKey).delete(receipt, { signal })
    }))
  }

  /** @param {any} source */
  #syncerOf(source) {
    const { options: { encryption }, state } = this.disk
    if (state.keyRings && !encryption) return keylessSyncer(source, this.#top)

    const syncer = this.scope.isPrefix
      ? new PrefixSyncer(source, this.disk)
      : new Syncer(source, this.#top, undefined)
    return encryption?.around(syncer) ?? syncer
  }

  async #states() {
    /** @type {State[]} */
    const states = []
    await this.disk.forEachState((/** @type {State} */ state) => states.push(state))
    return states
  }

  /**
   * Asks the leader tab to sync once, and waits for the result. Returns the leader's `rank`, and
   * its `error` if the sync failed.
   *
   * @param {AbortSignal} [signal]
   * @returns {Promise<{ rank: number, error?: SyncError }>}
   */
  async #askLeader(signal) {
    const ticket = await this.#top.write(async (/** @type {any} */ step) => {
      await step.retry([...PASSING_REFUSALS, 'Undeliverable'])
      return ++step.state.asked
    }, 'relaxed')

    await this.disk.condition.until(() => this.#resultOf(ticket), signal)
    return this.#resultOf(ticket)
  }

  /** @param {number} ticket */
  #resultOf(ticket) {
    const { state, closed } = this.#top
    if (state.answered >= ticket) return { rank: state.answeredRank }
    closed.throwIfAborted()
    const { failedSyncs } = /** @type {any} */ (this.#leadership.report)
    return failedSyncs?.asked >= ticket ? failedSyncs : undefined
  }

  /** At the first edit, asks the browser not to evict the storage. */
  #askToPersist() {
    if (this.#hasAskedToPersist) return
    this.#hasAskedToPersist = true
    this.#askStorage('persist')
  }

  /**
   * Calls the storage's `persistence`, and shows the answer in the status. Nothing waits for the
   * answer, because a browser may ask the user first.
   *
   * @param {'persist' | 'persisted'} method
   */
  async #askStorage(method) {
    try {
      const answer = await this.disk.storage.persistence(method)
      // The answer to an earlier question may arrive later, and persistence is not taken back.
      this.#isPersistent ||= answer
    } catch {
      // Some browsers lack the method, and workers have only `persisted`.
      return
    }
    this.#announce([])
  }

  /** @param {[string, string[]][]} changed */
  #announce(changed) {
    const hasNewStatus = this.#renewStatus()
    if (hasNewStatus || changed.length) this.onChange(changed)
  }

  /** Recomputes `status`, and returns whether it has changed. */
  #renewStatus() {
    const { state: header, closed } = this.disk
    const { live, offline, error } = closed.aborted
      ? { live: false, offline: false, error: summaryOf(closed.reason) }
      : this.#leadership.report
    const persistent = this.#isPersistent
    const progress = progressOf(this.#top.state)
    const status = { live, offline, error, persistent, unsent: header.unsent, progress }

    const states = header.pending.map((key) => this.disk.stateOf(key))
      .filter(({ refused }) => refused.size)
    const refusalChanges = states.map((state) => [state.partitionKey, state.refusalChanges])
    const digest = JSON.stringify([status, refusalChanges])
    if (digest === this.#statusDigest) return false
    this.#statusDigest = digest

    const refused = refusalsIn(states)
    this.status = { ...status, refused, error: error ?? refused.at(-1)?.error }
    return true
  }
}

/** @param {SyncError} summary */
export function errorOf({ name, code, message }) {
  const Class = { Denied, InvalidRequest, Unavailable }[name] ?? K2VError
  return new Class(message, { code })
}

/**
 * Lists the rejected and held-back items of partitions.
 *
 * @param {State[]} states
 * @returns {Refusal[]}
 */
function refusalsIn(states) {
  const byPartition = new Map(states.map(({ partitionKey, refused }) => [partitionKey, refused]))
  /** @param {{ code: string } | undefined} error */
  const isShown = (error) => error && error.code !== AWAITING_ECHO
  const held = []
  const others = []
  for (const [partitionKey, refused] of byPartition) {
    for (const [sortKey, error] of refused) {
      if (!isShown(error)) continue
      if (error.code !== MOVING) others.push({ partitionKey, sortKey, error })
      else if (isShown(byPartition.get(error.to[0])?.get(error.to[1]))) {
        held.push({ partitionKey, sortKey, error: HELD_BACK })
      }
    }
  }
  // The status shows the last error, which should be a cause and not its consequence.
  return [...held, ...others]
}

/**
 * Throws if any item was rejected, is held back or is unreadable. If the secret does not open the
 * server's key ring, which is then the likely cause, the message says so first.
 *
 * @param {{ refused: Refusal[], error?: SyncError }} status
 */
function checkAccepted({ refused, error: last }) {
  if (!refused.length) return
  const cause = last?.code === 'WrongSecret' ? `${last.code}: ${last.message}; ` : ''
  const { sortKey, error } = refused.find(({ error }) => error.code !== HELD_BACK.code) ??
    refused[0]
  const problem = `${refused.length} ${refused.length === 1 ? 'item is' : 'items are'} not synced`
  const example = `such as ${JSON.stringify(sortKey)} with ${error.code}: ${error.message}`
  const message = `${cause}${problem} (see \`status.refused\`), ${example}`
  throw new Conflict(message, { code: 'Unsent' })
}

/** @param {{ progress?: { received: number, total?: number } }} state */
function progressOf({ progress }) {
  if (!progress) return undefined
  const { received, total } = progress
  return { received, total: total && Math.max(total, received) }
}
