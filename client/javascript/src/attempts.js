// When a failed call is tried again, and for how long.

import {
  CONNECT_TIMEOUT,
  FOREIGN,
  IDENTIFIED_WRITE,
  lost,
  RECORDED_REFUSALS,
  SINGLE_WRITE,
  uploadMs,
} from './call.js'
import { isTransient, OutcomeUnknown, SlowDown } from './errors.js'
import { ATTEMPT_TIME, ATTEMPTS_MAX, DEADLINE_SECONDS, THROTTLE_SPREAD_MS } from './limits.js'
import { after, backoff, clamp, pause } from './time.js'

/**
 * The attempts of one call: how long the next may take, whether there is one, and what the caller
 * is told if not.
 */
export class Attempts {
  count = 0
  /** When the call began, or when it last received credentials that it had waited for as an upload. */
  readyAt = performance.now()
  /** Whether `begin` has been called. */
  hasBegun = false
  /** The error of an attempt that may have been applied. */
  unknown
  #call
  #timeoutMs
  /** How long the call may take without any fault. */
  #waitMs
  #shareMs = Infinity
  #end
  #corrections = 0
  /**
   * Whether a request with an id has left this machine. From then on only the deadline ends its
   * attempts.
   */
  #isPending = false

  constructor(call, timeoutMs, deadlineMs) {
    this.#waitMs = call.waitMs ?? 0
    if (call.safety === IDENTIFIED_WRITE) {
      this.#shareMs = Math.max(deadlineMs * ATTEMPT_TIME.share, ATTEMPT_TIME.shortestMs)
    }
    // A poll or a watch is silent by design, so its timeout and its attempts bound it instead.
    const isBounded = call.safety === IDENTIFIED_WRITE || !call.waitMs
    this.#end = isBounded ? this.readyAt + deadlineMs + this.#waitMs : Infinity
    // The last attempt needs its share too: a write that is cut short has an unknown outcome.
    this.throttle = new Throttle(performance.now() + deadlineMs * (1 - ATTEMPT_TIME.share))
    this.#call = call
    this.#timeoutMs = timeoutMs
  }

  /**
   * Extends the deadline by the time for sending the body. Call it once, when the call has its id
   * and so its body. An upload must also have credentials, so that it does not spend that time
   * waiting for them.
   */
  begin() {
    this.hasBegun = true
    this.#waitMs += uploadMs(this.#call)
    this.#end += uploadMs(this.#call)
    if (this.#call.safety === IDENTIFIED_WRITE) {
      this.#end = Math.min(this.#end, after(DEADLINE_SECONDS.longest))
    }
  }

  /** Waits for a place in the line. False if the deadline passes there. */
  async enter(line, progress, isRetry, queuedAt = performance.now()) {
    const excusedMs = () => Math.max(0, progress.latest() - queuedAt)
    const timeLeftMs = () => this.#end + excusedMs() - performance.now()
    if (!await line.enter(this.#call, { signal: this.#call.signal, isRetry, timeLeftMs })) {
      this.#end = -Infinity
      return false
    }

    const ms = excusedMs()
    this.#end += ms
    this.throttle.until += ms
    return true
  }

  /** How long the node of the next attempt may be silent. */
  timeoutMs() {
    return this.allow(
      Math.min(this.#timeoutMs, this.#shareMs * (this.count ? 2 : 1)) + this.#waitMs,
    )
  }

  /** `ms`, or less if the deadline is nearer. */
  allow(ms) {
    return Math.ceil(clamp(this.#end - performance.now(), 0, ms))
  }

  /**
   * Counts a failure, whose cause the client may have corrected. Throws the error of the call
   * unless it goes on.
   */
  fail(error, isCorrected, knowsCluster) {
    const { safety, isSentOnce } = this.#call
    this.count++
    // An attempt that the deadline cuts short says less than the failure before it.
    const isCutShort = this.#end - performance.now() < ATTEMPT_TIME.shortestMs
    if (error instanceof OutcomeUnknown && !(this.unknown && isCutShort)) this.unknown = error
    if (safety === IDENTIFIED_WRITE) {
      // A request id belongs to one access key. Under another, the write would be applied again.
      this.#call.isBoundToKey = Boolean(this.unknown)
      if (RECORDED_REFUSALS.includes(error.code)) throw error
      const wasTurnedAway = error.code === FOREIGN && error.status < 500
      if (isTransient(error) && (this.unknown || (error.status && !wasTurnedAway))) {
        this.#isPending = true
      }
    }

    const isCurable = (isTransient(error) && !isSentOnce) ||
      (isCorrected && ++this.#corrections < ATTEMPTS_MAX)
    const awaitsCluster = safety === IDENTIFIED_WRITE && knowsCluster &&
      error.code !== 'TooManyWaits'
    // Node.js takes 10 s to give up a connection. Five times that is too long for a wrong address.
    const isUnreachable = !knowsCluster && error.cause?.cause?.code === CONNECT_TIMEOUT
    const hasAttempts = this.count < ATTEMPTS_MAX && !isUnreachable
    const isSpent = !hasAttempts && !this.#isPending && !awaitsCluster
    // A later refusal does not undo an attempt that may have been applied.
    if (!isCurable || isSpent || (this.unknown && safety === SINGLE_WRITE)) {
      throw this.unknown ?? error
    }
  }

  /** Throws the error of the call if its deadline has passed. `error` is the last failure. */
  checkDeadline(error) {
    if (performance.now() < this.#end) return
    // "Not applied" speaks of one copy, and a proxy or a browser may have sent another.
    if (this.unknown || !this.#isPending) throw this.unknown ?? error
    throw Object.assign(lost(this.#call, error.message, { cause: error }), {
      requestId: error.requestId,
    })
  }
}

/** The pauses after 429s. None ends after `until`, a time of `performance.now`. */
export class Throttle {
  until
  #refusals = 0

  constructor(until) {
    this.until = until
  }

  /** False at once if `error` is no 429, or asks for more time than is left. */
  async waitOut(error, signal) {
    if (!(error instanceof SlowDown) || after(error.retryAfter) > this.until) return false
    await pause(error.retryAfter * 1000, signal)
    const longest = Math.min(THROTTLE_SPREAD_MS.longest, this.until - performance.now())
    await backoff(++this.#refusals, { ...THROTTLE_SPREAD_MS, longest }, signal)
    return true
  }
}
