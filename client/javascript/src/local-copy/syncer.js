// The work of the tab that syncs: a receiver and a sender side by side, and the retries of
// refusals.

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

  /** The tab's rank while its credentials work. */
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
   * Syncs until `term` is aborted. Then it breaks off, as a crash would. `publish` changes fields
   * of the leader's report.
   */
  async run(term, publish) {
    while (!term.aborted) {
      const session = new Session(this.#partition, this.#disk, this.bestRank, term, publish)
      try {
        await this.#serve(session)
      } catch (error) {
        if (!session.signal.aborted) throw error
      }

      // Another tab has begun a session. One of the two is about to learn that it has lost the
      // lead.
      await pause(BACKOFF_MS.base, term).catch(() => {})
    }
  }

  async #serve(session) {
    await session.begin()

    // A page may never stay open for as long as the pauses between retries.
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

/** Makes the items with these refusals due again, after pauses that double while any is refused. */
async function retryRefused(session, codes, { first, longest }) {
  for (let delayMs = first;; delayMs = Math.min(delayMs * 2, longest)) {
    await session.until(({ blocked, unsent }) => blocked.size || !unsent)
    if (!session.disk.state.unsent) delayMs = first

    // The pause begins after a whole pass, or the oldest refused items would take every batch.
    await session.until(({ blocked, unsent }) => unsent && blocked.size === unsent)
    await pause(delayMs, session.signal)
    await retry(session, codes)
  }
}

/** It fails on a full device. The items then wait for the next time. */
function retry(session, codes) {
  return session.write((step) => step.retry(codes)).catch(() => {})
}
