// The work of the leader tab for one partition: runs a receiver and a sender concurrently, and
// retries rejected items.

import { Denied } from '../errors.js'
import { Partition } from '../partition.js'
import { pause } from '../time.js'
import { bestRankOf } from './leadership.js'
import { BACKOFF_MS, REFUSAL_BACKOFF_MS } from './limits.js'
import { Receiver } from './receiver.js'
import { readReceipt } from './remote.js'
import { LASTING_REFUSALS, PASSING_REFUSALS, Sender } from './sender.js'
import { Session } from './session.js'
import { hasUnreadable } from './step.js'

export class Syncer {
  #partition
  #disk
  #visit
  #isFirstSession = true

  /** `visit` is the partition's `Visit` in a copy of a prefix, and otherwise undefined. */
  constructor(partition, disk, visit) {
    this.#partition = partition
    this.#disk = disk
    this.#visit = visit
  }

  get bestRank() {
    return bestRankOf(this.#disk.options)
  }

  get hasBlockedItems() {
    return this.#disk.state.blocked.size > 0
  }

  async canRead() {
    try {
      await readReceipt(this.#partition, this.#disk.state.receipt, this.#disk.closed)
      return true
    } catch (error) {
      if (error instanceof Denied) Partition.callerOf(this.#partition).suspectCredentials()
      return false
    }
  }

  /**
   * Syncs until the signal `term` is aborted, and then stops without cleanup, as in a crash.
   * `publish` updates fields of the sync status that the leader broadcasts.
   */
  run(term, publish) {
    const parent = this.#visit?.parent
    const begin = () =>
      new Session(this.#partition, this.#disk, this.bestRank, term, publish, parent)
    return runSessions(term, begin, (session) => this.#serve(session))
  }

  async #serve(session) {
    await session.begin()

    // Retry rejected items at once, because a page may never stay open for as long as the retry
    // delay.
    const hasOldRefusals = this.#isFirstSession && this.hasBlockedItems
    if (hasOldRefusals) await retry(session, [...PASSING_REFUSALS, ...LASTING_REFUSALS])
    this.#isFirstSession = false

    const receiver = new Receiver(session, this.#visit)
    await Promise.all([
      receiver.run(),
      new Sender(session, receiver).run(),
      retryRefused(session, PASSING_REFUSALS, REFUSAL_BACKOFF_MS.passing),
      retryRefused(session, LASTING_REFUSALS, REFUSAL_BACKOFF_MS.lasting),
      this.#disk.options.encryption && retryUnreadable(session, receiver),
    ])
  }
}

/**
 * Calls `serve` with a session from `begin`, and again with a new session whenever another tab has
 * ended the last one, until the signal `term` is aborted.
 */
export async function runSessions(term, begin, serve) {
  while (!term.aborted) {
    const session = begin()
    try {
      await serve(session)
    } catch (error) {
      if (!session.signal.aborted) throw error
    }

    // Another tab has started a session. Wait, because one of the two tabs is about to learn that
    // it is no longer the leader.
    await pause(BACKOFF_MS.base, term).catch(() => {})
  }
}

/** Restarts the watch when new keys may open unreadable items, which it then tries again. */
async function retryUnreadable(session, receiver) {
  const { encryption } = session.disk.options
  const hasNewKeys = () => encryption.keyVersion !== session.triedKeyVersion
  for (;;) {
    await session.until((state) => receiver.isReady && hasNewKeys() && hasUnreadable(state))
    receiver.restart()
  }
}

/**
 * Periodically makes the items that were rejected with one of `codes` due for another attempt. The
 * delay doubles from `first` up to `longest`, and is reset once no items are unsent.
 */
async function retryRefused(session, codes, { first, longest }) {
  for (let delayMs = first;; delayMs = Math.min(delayMs * 2, longest)) {
    await session.until(({ blocked, unsent }) => blocked.size || !unsent)
    if (!session.disk.state.unsent) delayMs = first

    // Start the delay only after every unsent item has been tried. Otherwise the oldest rejected
    // items would fill every batch.
    await session.until(({ blocked, unsent }) => unsent && blocked.size === unsent)
    await pause(delayMs, session.signal)
    await retry(session, codes)
  }
}

/**
 * Makes the items that were rejected with one of `codes` due for another attempt. A failure, for
 * example on a full device, is ignored, and the items then wait for the next retry.
 */
function retry(session, codes) {
  return session.write((step) => step.retry(codes)).catch(() => {})
}
