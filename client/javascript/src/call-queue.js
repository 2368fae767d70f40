// Bounds the calls that are under way, because each may take a connection.

import { utf8Length } from './encoding.js'
import { CALLS_MAX, UPLOAD_TARGET_MS, UPLOAD_WINDOW_BYTES_MIN } from './limits.js'

/** A semaphore. Calls enter in order, but retries first, because they have waited before. */
export class CallQueue {
  #admitted = new Set()
  #retries = new Set()
  #newcomers = new Set()
  #window

  /** A line with an `UploadWindow` also limits the bytes of its calls. */
  constructor(window = undefined) {
    this.#window = window
  }

  /** Admits `ticket`, which is the call, unless it would have to wait. */
  tryEnter(ticket) {
    const hasRoom = this.#hasRoom()
    if (hasRoom) this.#admit(ticket)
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
        if (hasTime) this.#admit(ticket)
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

  /**
   * Frees the place of `ticket`, if it has one. `isDelivered` says that a node has received the
   * whole body.
   */
  leave(ticket, isDelivered = false) {
    if (!this.#admitted.delete(ticket)) return
    this.#window?.end(ticket, isDelivered)

    // A call whose time is up does not take the place.
    while (this.#hasRoom()) {
      const [admitNext] = this.#retries.size ? this.#retries : this.#newcomers
      if (!admitNext) return
      admitNext()
    }
  }

  /** Returns whether `ticket` has a place while other calls are waiting for one. */
  isBlockedBy(ticket) {
    return this.#admitted.has(ticket) && this.#retries.size + this.#newcomers.size > 0
  }

  #hasRoom() {
    return this.#admitted.size < CALLS_MAX && !this.#window?.isFull
  }

  #admit(ticket) {
    this.#admitted.add(ticket)
    this.#window?.begin(ticket)
  }
}

/**
 * Limits the bytes that concurrent uploads have in flight to what the link can carry.
 *
 * The timeout of an upload, and a node's minimum pace for a body, assume that the upload gets a fair
 * part of the link. Without a limit, many uploads on a slow link would all time out together.
 */
export class UploadWindow {
  #bytes = UPLOAD_WINDOW_BYTES_MIN
  #bytesInFlight = 0
  #uploads = new Map()

  get isFull() {
    return this.#bytesInFlight >= this.#bytes
  }

  begin(call) {
    const bytes = utf8Length(call.body)
    this.#uploads.set(call, { bytes, admittedAt: performance.now() })
    this.#bytesInFlight += bytes
  }

  /** Removes an upload, and resizes the window. */
  end(call, isDelivered) {
    const { bytes, admittedAt } = this.#uploads.get(call)
    if (!isDelivered || performance.now() - admittedAt > UPLOAD_TARGET_MS) {
      this.#bytes = Math.max(Math.floor(this.#bytes / 2), UPLOAD_WINDOW_BYTES_MIN)
    } else if (this.#bytesInFlight >= this.#bytes / 2) {
      // A window that is mostly empty does not show what the link can carry.
      this.#bytes += bytes
    }

    this.#uploads.delete(call)
    this.#bytesInFlight -= bytes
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
  recordService() {
    this.#servedAt = performance.now()
  }

  /** Buffers on the way hide the progress of an upload, so it is assumed for `ms`. */
  recordUpload(callBeganAt, ms) {
    // Not from now, or else each upload to a silent store would excuse the next one.
    const end = Math.max(callBeganAt, this.#servedAt) + ms
    this.#uploadsUntil = Math.max(this.#uploadsUntil, end)
  }

  latest() {
    return Math.max(this.#servedAt, Math.min(this.#uploadsUntil, performance.now()))
  }
}
