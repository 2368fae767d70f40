// Bounds the calls that are under way, because each may take a connection.

import { CALLS_MAX } from './limits.js'

/** A semaphore. Calls enter in order, but retries first, because they have waited before. */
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

  /**
   * Resolves to false if the call gives up instead. `timeLeftMs` says how long it still waits. That
   * may grow, so it is asked again when the time has passed.
   */
  enter(ticket, { signal, isRetry, timeLeftMs }) {
    const waiters = isRetry ? this.#retries : this.#newcomers
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted()
      if (this.tryEnter(ticket)) return resolve(true)

      let timer
      const stopWaiting = () => {
        waiters.delete(admit)
        clearTimeout(timer)
        signal?.removeEventListener('abort', abort)
      }
      const admit = () => {
        stopWaiting()
        const hasTime = timeLeftMs() > 0
        if (hasTime) this.#admitted.add(ticket)
        resolve(hasTime)
      }
      const abort = () => {
        stopWaiting()
        reject(signal.reason)
      }
      const check = () => {
        const ms = timeLeftMs()
        if (ms > 0) {
          timer = setTimeout(check, Math.ceil(ms))
          return
        }
        stopWaiting()
        resolve(false)
      }

      waiters.add(admit)
      signal?.addEventListener('abort', abort, { once: true })
      check()
    })
  }

  /** Does nothing unless `ticket` is admitted. */
  leave(ticket) {
    if (!this.#admitted.delete(ticket)) return
    // A call whose time is up does not take the place.
    while (this.#admitted.size < CALLS_MAX) {
      const [admitNext] = this.#retries.size ? this.#retries : this.#newcomers
      if (!admitNext) return
      admitNext()
    }
  }
}

/**
 * When the calls of a bucket last made progress. Until then, the wait in line does not count against
 * a deadline.
 */
export class LineProgress {
  #servedAt = -Infinity
  #uploadsUntil = -Infinity

  /** A node has sent the outcome of a call, or a part of it. A 5xx or a probe's answer is none. */
  noteService() {
    this.#servedAt = performance.now()
  }

  /** Buffers on the way hide the progress of an upload, so it is assumed for `ms`. */
  noteUpload(callBeganAt, ms) {
    // Not from now, or else each upload to a silent store would excuse the next one.
    const end = Math.max(callBeganAt, this.#servedAt) + ms
    this.#uploadsUntil = Math.max(this.#uploadsUntil, end)
  }

  latest() {
    return Math.max(this.#servedAt, Math.min(this.#uploadsUntil, performance.now()))
  }
}
