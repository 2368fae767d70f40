// The work of the tab that syncs: a receiver and a sender side by side, and the retries of
// refusals.

import { pause } from '../time.js'
import { BACKOFF_MS, REFUSAL_PAUSE_MS } from './limits.js'
import { Receiver } from './receiver.js'
import { LASTING_REFUSALS, PASSING_REFUSALS, Sender } from './sender.js'
import { Session } from './session.js'

/** Syncs until `term` is aborted. Then it breaks off, as a crash would. */
export async function syncDuring(term, publish, { partition, disk, merge }) {
  while (!term.aborted) {
    const session = new Session(partition, disk, term, publish)
    const receiver = new Receiver(session, merge)
    try {
      await session.begin()
      await Promise.all([
        receiver.run(),
        new Sender(session, receiver).run(),
        retryRefused(session, PASSING_REFUSALS, REFUSAL_PAUSE_MS.passing),
        retryRefused(session, LASTING_REFUSALS, REFUSAL_PAUSE_MS.lasting),
      ])
    } catch (error) {
      if (!session.signal.aborted) throw error
    }

    // Another tab has begun a session. One of the two is about to learn that it has lost the lead.
    await pause(BACKOFF_MS.base, term).catch(() => {})
  }
}

/** Makes the items with these refusals due again, after pauses that double while any is refused. */
async function retryRefused(session, codes, { first, longest }) {
  for (let pauseMs = first;; pauseMs = Math.min(pauseMs * 2, longest)) {
    await session.until(({ blocked, unsent }) => blocked.size || !unsent)
    if (!session.disk.state.unsent) pauseMs = first

    // The pause begins after a whole pass, or the oldest refused items would take every batch.
    await session.until(({ blocked, unsent }) => unsent && blocked.size === unsent)
    await pause(pauseMs, session.signal)
    // On a full device, the next round tries again.
    await session.write((step) => step.retry(codes)).catch(() => {})
  }
}
