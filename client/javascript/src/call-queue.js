// Limits the number of calls in flight, because each call may need its own connection.

import { bodyBytes } from './call.js'
import { CALLS_MAX, UPLOAD_TARGET_MS, UPLOAD_WINDOW_BYTES_MIN } from './limits.js'

/**
 * A semaphore that admits up to `CALLS_MAX` calls. Waiting calls are admitted in arrival order,
 * except that retries go first, because they have already waited once.
 */
export class CallQueue {
  #admitted = new Set()
  #retries = new Set()
  #newCalls = new Set()
  #window

  /** Creates an empty queue. With an `UploadWindow`, the queue also limits the bytes in flight. */
  constructor(window = undefined) {
    this.#window = window
  }

  /** Admits the call `ticket` if there is room right now, and returns whether it was admitted. */
  tryEnter(ticket) {
    const hasRoom = this.#hasRoom()
    if (hasRoom) this.#admit(ticket)
    return hasRoom
  }

  /**
   * Waits until the call `ticket` is admitted, and resolves to true. Resolves to false if its time
   * runs out first. `timeLeftMs` returns how much longer the call may wait. That time can grow, so
   * the function is called again when the time has passed.
   */
  enter(ticket, { signal, isRetry, timeLeftMs }) {
    const waiters = isRetry ? this.#retries : this.#newCalls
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
   * Releases the slot of the call `ticket`, if it has one, and admits waiting calls. `isDelivered`
   * means that a node has received the whole request body.
   */
  leave(ticket, isDelivered = false) {
    if (!this.#admitted.delete(ticket)) return
    this.#window?.end(ticket, isDelivered)

    // Loop, because a waiting call whose time has run out does not take the slot.
    while (this.#hasRoom()) {
      const [admitNext] = this.#retries.size ? this.#retries : this.#newCalls
      if (!admitNext) return
      admitNext()
    }
  }

  /** Returns whether the call `ticket` occupies a slot while other calls are waiting for one. */
  isBlockedBy(ticket) {
    return this.#admitted.has(ticket) && this.#retries.size + this.#newCalls.size > 0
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
 * Limits the bytes that concurrent uploads have in flight to what the network link can carry.
 *
 * An upload's timeout, and the minimum transfer rate that a node requires, assume that the upload
 * gets a fair share of the link. Without a limit, many uploads on a slow link would all time out
 * together.
 */
export class UploadWindow {
  #bytes = UPLOAD_WINDOW_BYTES_MIN
  #bytesInFlight = 0
  #uploads = new Map()

  get isFull() {
    return this.#bytesInFlight >= this.#bytes
  }

  begin(call) {
    const bytes = bodyBytes(call)
    this.#uploads.set(call, { bytes, admittedAt: performance.now() })
    this.#bytesInFlight += bytes
  }

  /**
   * Removes a finished upload, and resizes the window. The window is halved if the upload failed or
   * was slow, and otherwise grows if it was at least half full.
   */
  end(call, isDelivered) {
    const { bytes, admittedAt } = this.#uploads.get(call)
    if (!isDelivered || performance.now() - admittedAt > UPLOAD_TARGET_MS) {
      this.#bytes = Math.max(Math.floor(this.#bytes / 2), UPLOAD_WINDOW_BYTES_MIN)
    } else if (this.#bytesInFlight >= this.#bytes / 2) {
      // Grow only a well-used window. A mostly empty one does not show what the link can carry.
      this.#bytes += bytes
    }

    this.#uploads.delete(call)
    this.#bytesInFlight -= bytes
  }
}

/**
 * Tracks when any call of a bucket last made progress. The time that a call spent queued before
 * that moment does not count against its deadline.
 */
export class QueueProgress {
  #servedAt = -Infinity
  #uploadsUntil = -Infinity

  /**
   * Records that a node has just sent a call's result, or part of it. A 5xx response or the
   * response to a probe does not count as progress.
   */
  recordService() {
    this.#servedAt = performance.now()
  }

  /**
   * Records the start of an upload, which is assumed to make progress for `ms`. Its real progress
   * cannot be observed because of network buffers.
   */
  recordUpload(callBeganAt, ms) {
    // Do not count from now. Otherwise each upload to an unresponsive server would extend the
    // deadline of the next upload.
    const end = Math.max(callBeganAt, this.#servedAt) + ms
    this.#uploadsUntil = Math.max(this.#uploadsUntil, end)
  }

  latest() {
    return Math.max(this.#servedAt, Math.min(this.#uploadsUntil, performance.now()))
  }
}
