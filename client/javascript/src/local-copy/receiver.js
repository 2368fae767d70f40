// Keeps the copy up to date, whatever the sender is doing. Each round catches up on a watch of its
// own, follows while there are changes, and then waits in the shared stream until there are more.

import { ENDED_CREDENTIALS } from '../call.js'
import { Denied, Unavailable } from '../errors.js'
import { backoff, pause } from '../time.js'
import * as batches from './batches.js'
import { Intake } from './intake.js'
import { BACKOFF_MS, IDLE_MAX_MS, SHORT_LISTING_ITEMS, SILENCE_UNTIL_OFFLINE_MS } from './limits.js'
import { Network } from './network.js'
import { OwnWatch } from './own-watch.js'
import { eventIdOf } from './position.js'
import * as remote from './remote.js'

export class Receiver {
  /** Whether it is known if the copy is from a backup. Until then, nothing is merged or sent. */
  hasCheckedReceipt = false
  /** The calls of `sync` from before this round. */
  asked = 0
  #session
  #merge
  #network
  #round = new AbortController()
  #intake
  #hasAskedTotal = false

  constructor(session, merge) {
    this.#session = session
    this.#merge = merge
    this.#network = Network.of(session.caller)
    session.signal.addEventListener('abort', () => this.restart())
  }

  /** Whether the copy has all that the store had when this round began. */
  get isReady() {
    return !this.#round.signal.aborted && Boolean(this.#intake?.isReady)
  }

  async run() {
    const session = this.#session
    while (!session.signal.aborted) {
      this.#round = new AbortController()
      const { signal } = this.#round
      this.#intake = new Intake(session, this.#merge, signal)

      try {
        await this.#follow(signal)
        if (this.isReady) await this.#idle(signal)
        this.restart()
      } catch (error) {
        if (signal.aborted) continue
        this.restart()
        await this.#backOff(error)
      }
    }
  }

  /** Drops the round with all that it has yet to store. The next begins at the saved cursor. */
  restart() {
    this.#round.abort()
  }

  async #follow(signal) {
    const session = this.#session
    this.#report({ isReceiving: true })
    // The step that has ended the last round may still be under way.
    this.asked = (await session.disk.refresh()).asked
    await this.#intake.forgetBases()

    this.#reportSilence(signal)
    const watch = new OwnWatch(this.#network, await this.#network.takeTurn(signal), signal)
    await this.#checkReceipt(signal)

    const eventId = eventIdOf(session.disk.state.position)
    for await (const changes of watch.changes(session.partition.key, eventId)) {
      this.#report({ isReceiving: true })
      await this.#reviewDoubtful(signal)
      await this.#intake.apply(changes)
      session.receiving.clear()
      this.#report({ isReceiving: !this.isReady })
      this.#askTotal()
    }
  }

  async #backOff(error) {
    const session = this.#session
    // A node ends a watch when its credentials end. That is no outage: the next watch renews them,
    // or is denied.
    const hasOutlivedCredentials = error instanceof Unavailable &&
      [...ENDED_CREDENTIALS, 'AccessDenied'].includes(error.code)
    if (hasOutlivedCredentials) return backoff(1, BACKOFF_MS, session.signal)

    session.isFollowing = false
    if (error instanceof Denied) session.caller.suspectCredentials()
    await session.backOff(session.receiving, error, this.asked)
    if (error instanceof Denied) await session.caller.renewSuspectCredentials(session.signal)
  }

  async #idle(signal) {
    const { partition, disk } = this.#session
    schedule(IDLE_MAX_MS, signal, () => this.restart())
    await this.#network.sharedStream.changed(partition.key, eventIdOf(disk.state.position), signal)
  }

  #report({ isReceiving }) {
    this.#session.isReceiving = isReceiving
    this.#session.report()
  }

  /** Requests into a silent network take minutes to fail. */
  #reportSilence(signal) {
    const session = this.#session
    const began = performance.now()
    schedule(SILENCE_UNTIL_OFFLINE_MS, signal, () => {
      const { origin, answeredAt } = session.caller.endpoint
      if (answeredAt > began || this.isReady) return
      session.receiving.last ??= new Unavailable(`${origin} does not answer`)
      session.report()
    })
  }

  async #checkReceipt(signal) {
    const { state, condition } = this.#session.disk
    if (!this.hasCheckedReceipt && (state.unsent || state.batch)) {
      const { receipt, stamp } = await this.#readReceipt(signal)
      await this.#session.write((step) => batches.noticeRestore(step, receipt, stamp))
    }
    this.hasCheckedReceipt = true
    condition.notify()
  }

  /** Unless this ends the round, the changes that have arrived show nothing of a doubtful batch. */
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
      // The listing goes on without its total.
    }
  }
}

/** Calls `task` in `ms`, unless `signal` is aborted first. */
function schedule(ms, signal, task) {
  pause(ms, signal).then(task, () => {})
}
