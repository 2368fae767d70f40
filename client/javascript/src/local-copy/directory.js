// The work of the leader tab for a copy of a prefix. It learns from the tag watch which partitions
// have changed, visits those and the partitions with edits, and drops the excluded partitions.
//
// After a reset of the tag watch, a partition is skipped if its stored tag equals the listed tag. A
// tag covers only live values, so a listed tag may be stored only if it describes exactly what the
// device has. That takes a barrier: the partition catches up after the listing, and the tag watch is
// then resumed. If the resumed watch catches up without having named the partition, the partition
// did not change in between. client/local-copies.md has the whole rule.

import { RING_PARTITION } from '../encryption/keys.js'
import { Partition } from '../partition.js'
import { callerOf } from '../prefix.js'
import { forgetStore } from './history.js'
import { encodePart } from './index-keys.js'
import { byCodePoint, KeyRange } from './key-range.js'
import { bestRankOf } from './leadership.js'
import { EXPIRED_ITEMS_MAX, STEP_MAX, UNCONFIRMED_TAGS_MAX, VISITS_MAX } from './limits.js'
import { Network } from './network.js'
import { PartitionDisk } from './partition-disk.js'
import { proofOf } from './position.js'
import { refuseOtherStore } from './receiver.js'
import { Record } from './record.js'
import { LOOKUP } from './rows.js'
import { Session } from './session.js'
import { hasSendable, isPending } from './state.js'
import { runSessions, Syncer } from './syncer.js'
import { TagWatch } from './tag-watch.js'
import { Visit } from './visit.js'

/**
 * @typedef {import('./commit.js').Commit} Commit
 * @typedef {import('./disk.js').Disk} Disk
 * @typedef {import('./state.js').State} State
 * @typedef {import('./visit.js').Candidate} Candidate
 * @typedef {import('../prefix.js').Prefix} Prefix
 * @typedef {(fields: object) => void} Publish
 */

/** The tag of a partition that the listing lacks. */
const ABSENT_TAG = 'absent'

/** Offers to `Leadership` for a prefix what a `Syncer` offers for a partition. */
export class PrefixSyncer {
  #prefix
  #disk

  /**
   * @param {Prefix} prefix
   * @param {Disk} disk
   */
  constructor(prefix, disk) {
    this.#prefix = prefix
    this.#disk = disk
  }

  get bestRank() {
    return bestRankOf(this.#disk.options)
  }

  get hasBlockedItems() {
    return this.#disk.state.pending.some((key) => this.#disk.stateOf(key).blocked.size)
  }

  canRead() {
    const key = `${this.#prefix.key}0`
    const partition = new Partition(callerOf(this.#prefix), key)
    return new Syncer(partition, new PartitionDisk(this.#disk, key), undefined).canRead()
  }

  /**
   * @param {AbortSignal} term
   * @param {Publish} publish
   */
  run(term, publish) {
    const begin = () => new Directory(this.#prefix, this.#disk, term, publish)
    return runSessions(term, begin, (/** @type {Directory} */ directory) => directory.serve())
  }
}

/** The state of one session of the leader of a prefix. */
class Directory {
  #disk
  #session
  #watch
  #publish
  /** @type {{ live?: boolean, isLagging?: boolean, offline?: boolean, error?: object, rank?: number }} */
  #ownReport = {}
  /** @type {Map<string, Visit>} */
  #visits = new Map()
  /** @type {Set<string>} The partitions that wait for a visit to catch up, in order. */
  #due = new Set()
  /** @type {Set<string>} The partitions that must settle before the copy has caught up. */
  #awaited = new Set()
  /** @type {Set<string>} The excluded partitions to drop once they have no edits and no visit. */
  #unwanted = new Set()
  /** @type {Map<string, Candidate>} */
  #candidates = new Map()
  /** @type {[string, Candidate][]} The candidates that had caught up when the tag watch began. */
  #barrier = []
  /** The number of `sync` calls that the visits have been told of. */
  #relayed = 0

  /**
   * @param {Prefix} prefix
   * @param {Disk} disk
   * @param {AbortSignal} term
   * @param {Publish} publish
   */
  constructor(prefix, disk, term, publish) {
    this.#disk = disk
    this.#publish = publish
    const onReport = (/** @type {any} */ { failedSyncs, ...fields }) => {
      Object.assign(this.#ownReport, fields)
      this.#report(failedSyncs)
    }
    this.#session = new Session(prefix, disk, bestRankOf(disk.options), term, onReport)
    this.signal = this.#session.signal
    this.signal.addEventListener('abort', () => this.#visits.forEach((visit) => visit.end()))

    this.#watch = new TagWatch(this.#session, {
      onOpen: () => (this.#barrier = this.#caughtUpCandidates()),
      onReset: () => this.#onReset(),
      onChange: (key) => this.#onChange(key),
      onReady: (listing, signal) => this.#onReady(listing, signal),
    })
  }

  async serve() {
    await this.#session.begin()
    await Promise.all([this.#watch.run(), this.#manage()])
  }

  async #manage() {
    const session = this.#session
    /** @type {(() => Promise<unknown>) | undefined} */
    let chore = () => this.#findUnwanted()
    for (;;) {
      const { asked } = this.#disk.state
      try {
        await chore?.()
        if (session.sending.last) {
          session.sending.clear()
          session.report()
        }
        await session.until(() => (chore = this.#review()))
      } catch (error) {
        await session.backOff(session.sending, error, asked)
      }
    }
  }

  /** Ends and begins visits. Returns the next task that needs a commit, if there is one. */
  #review() {
    const { state } = this.#disk
    const watch = this.#watch
    this.#endVisits()
    if (watch.isConnected) this.#beginVisits()

    const hasSent = state.pending.every((key) => this.#visits.get(key)?.isSettled)
    const hasCaughtUp = watch.isConnected && hasSent && !this.#awaited.size
    const unconfirmed = this.#unconfirmedCount(hasCaughtUp)
    if (watch.isReady && (state.asked > watch.asked || unconfirmed)) watch.restart()
    this.#reportProgress(hasCaughtUp && watch.isReady && !state.progress)

    for (const key of this.#unwanted) {
      if (!state.pending.includes(key) && !this.#visits.has(key)) return () => this.#drop(key)
    }
    if (state.asked > this.#relayed) return () => this.#relaySync()
    const hasNews = state.progress || watch.asked > state.answered
    return hasCaughtUp && watch.isReady && hasNews ? () => this.#finish() : undefined
  }

  #endVisits() {
    const { pending } = this.#disk.state
    for (const key of pending) if (this.#visits.has(key)) this.#awaited.add(key)

    for (const [key, visit] of this.#visits) {
      const hasEdits = visit.checkEdits()
      if (!visit.isSettled) continue
      this.#awaited.delete(key)

      const isUnwanted = this.#includes(key) === false && !isPending(this.#disk.stateOf(key))
      if (isUnwanted) this.#unwanted.add(key)
      if (isUnwanted || !hasEdits) this.#endVisit(key)
    }
  }

  #beginVisits() {
    const { pending } = this.#disk.state
    const busy = [...this.#visits].filter(([, visit]) => !visit.isSettled && !visit.isStuck)
    const sending = busy.filter(([key]) => pending.includes(key)).length

    const unvisited = pending.filter((key) => !this.#visits.has(key))
    for (const key of unvisited.slice(0, Math.max(0, VISITS_MAX.sending - sending))) {
      this.#visit(key)
    }

    let room = VISITS_MAX.receiving - (busy.length - sending)
    for (const key of this.#due) {
      if (room-- <= 0) break
      this.#visit(key)
    }
  }

  /** @param {string} key */
  #visit(key) {
    const partition = new Partition(this.#session.caller, key)
    /** @type {Visit} */
    const visit = new Visit(this.#session, partition, this.#candidates, (failure) => {
      this.#report(failure && { ...failure, asked: visit.asked })
    })
    this.#visits.set(key, visit)
    this.#due.delete(key)
    if (this.#includes(key) === false) this.#unwanted.add(key)
    else this.#unwanted.delete(key)
  }

  /** @param {string} key */
  #endVisit(key) {
    this.#visits.get(key)?.end()
    this.#visits.delete(key)
    this.#report()
  }

  /**
   * Makes a partition catch up, unless it is excluded. Returns whether it will.
   *
   * @param {string} key
   */
  #wake(key) {
    const visit = this.#visits.get(key)
    if (visit) visit.isChanged = true
    else if (this.#includes(key) !== false) this.#due.add(key)
    else return false
    return true
  }

  /**
   * Returns whether the device holds a partition, or undefined if the application cannot tell.
   *
   * @param {string} key
   */
  #includes(key) {
    const { include, encryption } = this.#disk.options
    if (encryption && key.endsWith(RING_PARTITION)) return false
    try {
      const answer = include ? include(key) : true
      if (answer instanceof Promise) throw new TypeError('`include` must not be async')
      return Boolean(answer)
    } catch (error) {
      console.error(`troupe-k2v: \`include\` has failed for ${JSON.stringify(key)}:`, error)
      return undefined
    }
  }

  #onReset() {
    this.#candidates.clear()
    this.#session.isFollowing = false
    // Without a cursor, a partition would not notice that the watch now reaches another store.
    for (const [key, visit] of this.#visits) if (!visit.hasCursor) this.#endVisit(key)
    this.#session.report()
  }

  /** @param {string} key */
  #noteRing(key) {
    if (this.#disk.options.encryption || !key.endsWith(RING_PARTITION)) return
    this.#session.listedRings.add(key.slice(0, -RING_PARTITION.length))
  }

  /** @param {string} key */
  #onChange(key) {
    this.#noteRing(key)
    this.#candidates.delete(key)
    if (this.#wake(key)) this.#disk.condition.notify()
  }

  /**
   * @param {import('./tag-watch.js').Listing | undefined} listing
   * @param {AbortSignal} signal
   */
  async #onReady(listing, signal) {
    for (const key of listing?.keys() ?? []) this.#noteRing(key)
    if (listing) await this.#compare(listing, signal)
    else await this.#storeTags()
    this.#awaited = new Set([...this.#due, ...this.#visits.keys()])
  }

  /**
   * Wakes the partitions whose listed tags differ from the stored tags.
   *
   * @param {import('./tag-watch.js').Listing} listing
   * @param {AbortSignal} signal
   */
  async #compare(listing, signal) {
    let isKnownStore = false
    /** @type {[string, string] | undefined} */
    let proof
    await this.#disk.forEachState((/** @type {State} */ { partitionKey: key, tag, position }) => {
      const listed = listing.has(key) ? listing.get(key) : ABSENT_TAG
      if (listed === tag) listing.delete(key)
      else listing.set(key, listed ?? null)
      isKnownStore ||= listed === tag && tag !== ABSENT_TAG
      if (proofOf(position)) proof ??= [key, proofOf(position)]
    })

    // A partition without a cursor must neither send to another store, nor receive from one.
    if (proof && !isKnownStore) {
      refuseOtherStore(await Network.of(this.#session.caller).resetFor(...proof, signal))
    }
    // An expiry changes a tag only later.
    for (const key of await this.#partitionsWithExpiredItems()) listing.set(key, null)

    const keys = [...listing.keys()].sort(byCodePoint)
    this.#due.clear()
    for (const key of this.#disk.options.newestFirst ? keys.reverse() : keys) {
      const tag = listing.get(key)
      if (this.#wake(key) && tag) this.#candidates.set(key, { tag })
    }
  }

  async #partitionsWithExpiredItems() {
    const now = this.#session.caller.now().getTime() / 1000
    const range = new KeyRange('', encodePart(now)).within(LOOKUP.expiring)
    const rows = await this.#disk.store.find(range, EXPIRED_ITEMS_MAX)
    return rows.map(({ partitionKey }) => partitionKey)
  }

  #caughtUpCandidates() {
    return [...this.#candidates].filter(([, { changes }]) => changes !== undefined)
  }

  /**
   * Returns the number of candidates for which a barrier is due now.
   *
   * @param {boolean} hasCaughtUp
   */
  #unconfirmedCount(hasCaughtUp) {
    // Candidates catch up in the order of the Map, so the count can stop at the first that waits.
    let count = 0
    for (const [key, { changes }] of this.#candidates) {
      if (changes !== undefined) count++
      else if (this.#due.has(key) && !hasCaughtUp) break
    }
    return hasCaughtUp || count >= UNCONFIRMED_TAGS_MAX ? count : 0
  }

  /** Stores the tags of the candidates that have passed the barrier. */
  async #storeTags() {
    const passed = this.#barrier.splice(0).filter(([key, each]) =>
      this.#candidates.get(key) === each
    )
    if (!passed.length) return

    await this.#session.write(async (/** @type {Commit} */ commit) => {
      const steps = await commit.steps(passed.map(([key]) => key))
      for (const [at, [, { tag, batches, changes }]] of passed.entries()) {
        const { state } = steps[at]
        const isUnchanged = state.batches === batches && state.changes === changes
        if (isUnchanged && !isPending(state)) state.tag = tag
      }
    })
    for (const [key] of passed) this.#candidates.delete(key)
  }

  async #findUnwanted() {
    await this.#disk.forEachState((/** @type {State} */ { partitionKey, position, size }) => {
      const isHeld = size > 0 || proofOf(position)
      if (isHeld && this.#includes(partitionKey) === false) this.#unwanted.add(partitionKey)
    })
  }

  /**
   * Removes a partition's items from the device, unless it has edits to send first.
   *
   * @param {string} key
   */
  async #drop(key) {
    const isDropped = await this.#session.write(async (/** @type {Commit} */ commit) => {
      const step = await commit.step(key)
      if (isPending(step.state) || this.#visits.has(key)) return false

      for (
        let range = KeyRange.of(), page;
        (page = await step.database.page(range, STEP_MAX.items)).length;
      ) {
        for (const { key: sortKey } of page) {
          step.changed.add(sortKey)
          // A feed would miss a later deletion of the item, so its reader must forget the item now.
          const deleted = new Record({ key: sortKey, queued: commit.revision })
          if (commit.options.isFeed) commit.put(key, deleted)
        }
        step.state.droppedAt = commit.revision
        range = range.after(page.at(-1).key)
      }
      commit.clear('items', key)
      forgetStore(step)
      Object.assign(step.state, { size: 0, recovery: undefined, forgettingAfter: undefined })
      // A device that has written keeps its receipt, so that it need not leave another behind.
      // `droppedAt` must stay too, for the edits that are based on earlier reads.
      if (!step.state.batches && !step.state.droppedAt) commit.removeState(key)
      return true
    })
    if (!isDropped) return
    this.#unwanted.delete(key)
    this.#candidates.delete(key)
  }

  /** Gives the visits that are in a backoff a new attempt for the latest calls of `sync`. */
  async #relaySync() {
    const { asked } = this.#disk.state
    const failing = [...this.#visits].filter(([, { report }]) => report.error)
    if (failing.length) {
      await this.#session.write(async (/** @type {Commit} */ commit) => {
        const steps = await commit.steps(failing.map(([key]) => key))
        for (const [at, [, visit]] of failing.entries()) visit.ticket = ++steps[at].state.asked
      })
    }
    for (const visit of this.#visits.values()) visit.asked = asked
    this.#relayed = asked
  }

  /** Ends the first sync, and completes the calls of `sync` from before the tag watch began. */
  #finish() {
    const { asked } = this.#watch
    return this.#session.write(async (/** @type {Commit} */ commit) => {
      const { state } = commit
      state.progress = undefined
      const steps = await commit.steps(state.pending)
      if (steps.some((step) => step.state.batch || hasSendable(step.state))) return
      state.answered = Math.max(state.answered, asked)
      state.answeredRank = this.#combinedReport().rank
    })
  }

  /** @param {boolean} hasCaughtUp */
  #reportProgress(hasCaughtUp) {
    const session = this.#session
    const isFollowing = session.isFollowing || hasCaughtUp
    const isReceiving = this.#due.size > 0
    if (isFollowing === session.isFollowing && isReceiving === session.isReceiving) return
    Object.assign(session, { isFollowing, isReceiving })
    session.report()
  }

  /** @param {object} [failedSyncs] */
  #report(failedSyncs) {
    this.#publish({ ...this.#combinedReport(), ...(failedSyncs && { failedSyncs }) })
  }

  #combinedReport() {
    const reports = [this.#ownReport, ...Array.from(this.#visits.values(), ({ report }) => report)]
    const { error, offline = false } = reports.find(({ error }) => error) ?? {}
    const best = bestRankOf(this.#disk.options)
    const rank = reports.reduce((lowest, { rank = best }) => Math.min(lowest, rank), best)
    const isLagging = reports.some((report) => report.isLagging)
    return { live: Boolean(this.#ownReport.live) && !isLagging && !error, offline, error, rank }
  }
}
