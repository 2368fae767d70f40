// The work of the leader tab: runs a receiver and a sender concurrently, and retries rejected
// items.

import { Denied } from '../errors.js'
import { Partition } from '../partition.js'
import { pause } from '../time.js'
import { RANK } from './leadership.js'
import { BACKOFF_MS, REFUSAL_BACKOFF_MS } from './limits.js'
import { Receiver } from './receiver.js'
import { readReceipt } from './remote.js'
import { LASTING_REFUSALS, PASSING_REFUSALS, Sender } from './sender.js'
import { Session } from './session.js'

export class Syncer {
  #partition
  #disk
  #merge
  #isFirstSession = true

  constructor(partition, disk, merge) {
    this.#partition = partition
    this.#disk = disk
    this.#merge = merge
  }

  /**
   * The rank that this tab has in the leader election while its credentials work. It is higher if
   * the tab has a `merge` function.
   */
  get bestRank() {
    return this.#merge ? RANK.full : RANK.cannotMerge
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
  async run(term, publish) {
    while (!term.aborted) {
      const session = new Session(this.#partition, this.#disk, this.bestRank, term, publish)
      try {
        await this.#serve(session)
      } catch (error) {
        if (!session.signal.aborted) throw error
      }

      // Another tab has started a session. Wait, because one of the two tabs is about to learn that
      // it is no longer the leader.
      await pause(BACKOFF_MS.base, term).catch(() => {})
    }
  }

  async #serve(session) {
    await session.begin()

    // Retry rejected items at once, because a page may never stay open for as long as the retry
    // delay.
    const hasOldRefusals = this.#isFirstSession && this.hasBlockedItems
    if (hasOldRefusals) await retry(session, [...PASSING_REFUSALS, ...LASTING_REFUSALS])
    this.#isFirstSession = false

    const receiver = new Receiver(session, this.#merge)
    await Promise.all([
      receiver.run(),
      new Sender(session, receiver).run(),
      retryRefused(session, PASSING_REFUSALS, REFUSAL_BACKOFF_MS.passing),
      retryRefused(session, LASTING_REFUSALS, REFUSAL_BACKOFF_MS.lasting),
    ])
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
