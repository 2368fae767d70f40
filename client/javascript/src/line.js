// Bounds the calls that are under way, because each may take a connection.

import { CALLS_MAX } from './limits.js'

/** A semaphore. Calls enter in order, but retries first, because their deadlines are running. */
export class Line {
  #admitted = new Set()
  #retries = new Set()
  #newcomers = new Set()

  /** Admits `ticket`, any object that stands for the call, unless it would have to wait. */
  tryEnter(ticket) {
    const hasRoom = this.#admitted.size < CALLS_MAX
    if (hasRoom) this.#admitted.add(ticket)
    return hasRoom
  }

  enter(ticket, { signal, isRetry }) {
    const waiters = isRetry ? this.#retries : this.#newcomers
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted()
      const admit = () => {
        waiters.delete(admit)
        signal?.removeEventListener('abort', abort)
        this.#admitted.add(ticket)
        resolve()
      }
      const abort = () => {
        waiters.delete(admit)
        reject(signal.reason)
      }
      if (this.tryEnter(ticket)) return resolve()

      waiters.add(admit)
      signal?.addEventListener('abort', abort, { once: true })
    })
  }

  /** Does nothing unless `ticket` is admitted. */
  leave(ticket) {
    if (!this.#admitted.delete(ticket)) return
    const [admitNext] = this.#retries.size ? this.#retries : this.#newcomers
    admitNext?.()
  }
}
