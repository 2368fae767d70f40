// Keeps the local copy up to date, independently of the sender. Each iteration ("round") catches up
// on the copy's own watch, keeps that watch open while changes arrive, and then waits on the shared
// watch of idle copies until the partition changes again. A partition of a prefix closes its watch
// as soon as it has caught up, and waits for the directory instead.

import { InvalidRequest } from '../errors.js'
import * as batches from './batches.js'
import { findIntactVersion } from './history.js'
import { Intake } from './intake.js'
import { IDLE_MAX_MS, SHORT_LISTING_ITEMS } from './limits.js'
import { Network } from './network.js'
import { OwnWatch } from './own-watch.js'
import { eventIdOf, proofOf } from './position.js'
import * as remote from './remote.js'
import { schedule } from './session.js'

export class Receiver {
  /**
   * Whether the check for a restore from a backup is done. Nothing is merged or sent before that.
   */
  hasCheckedReceipt = false
  /** The number of `sync` calls that had been made when the current watch was started. */
  asked = 0
  #session
  #visit
  #network
  #round = new AbortController()
  #intake
  #hasAskedTotal = false

  /** `visit` is the partition's `Visit` in a copy of a prefix, and otherwise undefined. */
  constructor(session, visit) {
    this.#session = session
    this.#visit = visit
    this.#network = Network.of(session.caller)
    session.signal.addEventListener('abort', () => this.restart())
  }

  /**
   * Whether the local copy has received everything that the server had when the current watch was
   * started.
   */
  get isReady() {
    return !this.#round.signal.aborted && Boolean(this.#intake?.isReady)
  }

  async run() {
    const session = this.#session
    while (!session.signal.aborted) {
      this.#round = new AbortController()
      const { signal } = this.#round
      this.#intake = new Intake(session, signal, {
        readReceipt: () => this.#readReceipt(signal),
        findIntactVersion: (reset) => this.#findIntactVersion(reset, signal),
      })

      try {
        await this.#follow(signal)
        if (this.isReady) await this.#idle(signal)
        this.restart()
      } catch (error) {
        if (signal.aborted) continue
        this.restart()
        await session.backOffWatch(error, this.asked)
      }
    }
  }

  /**
   * Aborts the current watch, and discards the changes that it has not stored yet. The next watch
   * starts at the saved cursor.
   */
  restart() {
    this.#round.abort()
  }

  async #follow(signal) {
    const session = this.#session
    this.#report({ isReceiving: true })
    // Wait for the step that ended the previous round, which may still be in progress.
    this.asked = (await session.disk.refresh()).asked
    await this.#intake.forgetBases()

    session.reportSilence(signal, () => this.isReady)
    // Without any key, the whole listing would be stored as unreadable.
    const { encryption } = session.disk.options
    if (encryption?.keyVersion === 0) await this.#network.diagnosed(encryption.readRing(signal))
    const endTurn = await this.#network.takeTurn(signal)
    const watch = new OwnWatch(this.#network, endTurn, signal, { mayStayOpen: !this.#visit })
    await this.#checkReceipt(signal)

    const eventId = eventIdOf(session.disk.state.position)
    const reverse = session.disk.options.newestFirst || undefined
    const scope = { partitions: [session.partition.key], reverse }
    this.#visit?.beginWatch()
    for await (const changes of watch.changes(scope, eventId)) {
      refuseOtherStore(changes[0])
      // Free the connection for the requests that find out what the server has lost.
      if (changes[0].reason === 'lost') watch.close()
      this.#report({ isReceiving: true })
      await this.#reviewDoubtful(signal)
      await this.#intake.apply(changes)
      if (this.isReady && session.disk.state.predecessor) return this.restart()
      session.receiving.clear()
      this.#report({ isReceiving: !this.isReady })
      if (!this.#visit) this.#askTotal()
    }
  }

  async #idle(signal) {
    if (this.#visit) return this.#visit.idle(signal)
    const { partition, disk } = this.#session
    schedule(IDLE_MAX_MS, signal, () => this.restart())
    await this.#network.sharedStream.changed(partition.key, eventIdOf(disk.state.position), signal)
  }

  #report({ isReceiving }) {
    this.#session.isReceiving = isReceiving
    this.#session.report()
  }

  async #checkReceipt(signal) {
    const { state, condition, lastEditAtOpen } = this.#session.disk
    if (!this.hasCheckedReceipt && (state.unsent || state.batch)) {
      const { receipt, stamp } = await this.#readReceipt(signal)
      // The sender is about to ask for the outcome of the batch in flight, which only its own store
      // knows.
      if (state.batch && !receipt.exists) await this.#checkStore(signal)
      await this.#session.write((step) => batches.noticeCopy(step, receipt, lastEditAtOpen, stamp))
    }
    this.hasCheckedReceipt = true
    condition.notify()
  }

  async #checkStore(signal) {
    const { partition, disk } = this.#session
    const proof = proofOf(disk.state.position)
    if (proof) refuseOtherStore(await this.#network.resetFor(partition.key, proof, signal))
  }

  async #findIntactVersion(reset, signal) {
    const { partition, disk } = this.#session
    if (reset.reason === 'new') await this.#checkStore(signal)
    // A change feed takes the server's side after a loss, as if its cursor had only expired.
    if (disk.options.isFeed) return disk.state.versions
    const resetFor = (eventId) => this.#network.resetFor(partition.key, eventId, signal)
    return findIntactVersion(disk, resetFor)
  }

  /**
   * Reads the device's receipt to check whether a doubtful batch (abandoned, but not cancelled) was
   * applied after all, and restarts the watch if so. Otherwise the changes received so far cannot
   * include such a batch, and are safe to merge.
   */
  async #reviewDoubtful(signal) {
    if (!this.#session.disk.state.doubtful.length) return
    const { receipt, stamp } = await this.#readReceipt(signal)
    await this.#session.write(async (step) => {
      signal.throwIfAborted()
      const now = this.#session.caller.now()
      if (await batches.reviewDoubtful(step, receipt, stamp, now)) this.restart()
    })
  }

  #readReceipt(signal) {
    const { partition, disk } = this.#session
    return this.#network.diagnosed(remote.readReceipt(partition, disk.state.receipt, signal))
  }

  async #askTotal() {
    const session = this.#session
    const isLongListing = session.disk.state.progress?.received > SHORT_LISTING_ITEMS
    const isDue = isLongListing && !this.#hasAskedTotal
    this.#hasAskedTotal = isLongListing
    if (!isDue) return

    try {
      const total = await remote.countItems(session.partition, session.signal)
      await session.write(({ state }) => (state.progress &&= { ...state.progress, total }))
    } catch {
      // The total is only for progress reports, so the listing continues without it.
    }
  }
}

export function refuseOtherStore(change) {
  if (!change?.isForeign) return
  const message = 'this local copy belongs to another bucket or cluster, so it syncs nothing: ' +
    'correct the address, call `erase` to start over, or call `acceptStore` to upload its items here'
  throw new InvalidRequest(message, { code: 'UnknownStore' })
}
