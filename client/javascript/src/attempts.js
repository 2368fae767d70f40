// Decides whether a failed call is retried, and for how long.

import {
  CONNECT_TIMEOUT,
  FOREIGN,
  IDENTIFIED_WRITE,
  lost,
  ONE_ATTEMPT,
  RECORDED_REFUSALS,
  SINGLE_WRITE,
  uploadMs,
} from './call.js'
import { isTransient, OutcomeUnknown, SlowDown, Unavailable } from './errors.js'
import { ATTEMPT_TIME, ATTEMPTS_MAX, DEADLINE_SECONDS, THROTTLE_SPREAD_MS } from './limits.js'
import { after, backoff, clamp, pause } from './time.js'

/**
 * Tracks the attempts of one call. Decides the timeout of the next attempt, whether to retry, and
 * which error to throw when giving up.
 */
export class Attempts {
  count = 0
  /**
   * When the call began, as a `performance.now` time. For an upload that had to wait for
   * credentials, when it last received them.
   */
  readyAt = performance.now()
  /** Whether `begin` has been called. */
  hasBegun = false
  /**
   * The `OutcomeUnknown` error of an earlier attempt that may have been applied, if there was one.
   */
  unknown
  #call
  #timeoutMs
  /**
   * The time that the call may need even without a fault: its wait for a change, plus the time to
   * upload its body.
   */
  #waitMs
  #shareMs = Infinity
  #end
  #corrections = 0
  /**
   * Whether an attempt with an idempotency key may have left this machine. From then on, retries
   * are limited only by the deadline, not by `ATTEMPTS_MAX`.
   */
  #isPending = false
  /** The error of the most recent response with which a node reported an outage, if any. */
  #lastResponse

  constructor(call, timeoutMs, deadlineMs) {
    this.#waitMs = call.waitMs ?? 0
    if (call.safety === IDENTIFIED_WRITE) {
      this.#shareMs = Math.max(deadlineMs * ATTEMPT_TIME.share, ATTEMPT_TIME.shortestMs)
    }
    // A poll or a watch is expected to be silent, so it has no deadline. Its timeout and the number
    // of attempts limit it instead.
    const isBounded = call.safety === IDENTIFIED_WRITE || !call.waitMs
    this.#end = isBounded ? this.readyAt + deadlineMs + this.#waitMs : Infinity
    // Reserve a share of the deadline for the last attempt, because a write that is cut short has
    // an unknown outcome.
    this.throttle = new Throttle(performance.now() + deadlineMs * (1 - ATTEMPT_TIME.share))
    this.#call = call
    this.#timeoutMs = timeoutMs
  }

  /**
   * Extends the deadline by the time needed to send the body. Call this once, after the call has
   * its idempotency key and therefore its body. An upload must also have credentials by then, so
   * that it does not spend the extra time waiting for them.
   */
  begin() {
    this.hasBegun = true
    this.#waitMs += uploadMs(this.#call)
    this.#end += uploadMs(this.#call)
    if (this.#call.safety === IDENTIFIED_WRITE) {
      this.#end = Math.min(this.#end, after(DEADLINE_SECONDS.longest))
    }
  }

  /**
   * Waits until `queue`, a `CallQueue`, admits the call. Returns false if the deadline passes
   * first. Time during which other calls make progress does not count against the deadline.
   */
  async enter(queue, progress, isRetry, queuedAt = performance.now()) {
    const excusedMs = () => Math.max(0, progress.latest() - queuedAt)
    const timeLeftMs = () => this.#end + excusedMs() - performance.now()
    if (!await queue.enter(this.#call, { signal: this.#call.signal, isRetry, timeLeftMs })) {
      this.#end = -Infinity
      return false
    }

    const ms = excusedMs()
    this.#end += ms
    this.throttle.until += ms
    return true
  }

  /** Returns how long the node may be silent during the next attempt. */
  timeoutMs() {
    return this.allow(
      Math.min(this.#timeoutMs, this.#shareMs * (this.count ? 2 : 1)) + this.#waitMs,
    )
  }

  /** Returns `ms`, capped at the time left until the deadline. */
  allow(ms) {
    return Math.ceil(clamp(this.#end - performance.now(), 0, ms))
  }

  /**
   * Records a failed attempt. Returns if the call should be retried, and otherwise throws the
   * call's final error.
   *
   * `isCorrected` means that the client has fixed the cause, for example by renewing credentials.
   * `knowsCluster` means that a node has responded to this client before.
   */
  fail(error, isCorrected, knowsCluster) {
    const { safety, isSentOnce } = this.#call
    this.count++
    const isFromNode = error.status && error.code !== FOREIGN
    if (isFromNode && isTransient(error)) this.#lastResponse = error
    // If the deadline cut this attempt short, keep the earlier error, which is more informative.
    const isCutShort = this.#end - performance.now() < ATTEMPT_TIME.shortestMs
    if (error instanceof OutcomeUnknown && !(this.unknown && isCutShort)) this.unknown = error
    if (safety === IDENTIFIED_WRITE) {
      // An idempotency key is scoped to one access key. Under another access key, the write would
      // be applied again.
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
    // Node.js takes 10 s to give up connecting. Five attempts would take too long to report a wrong
    // address.
    const isUnreachable = !knowsCluster && error.cause?.cause?.code === CONNECT_TIMEOUT
    const hasAttempts = this.count < ATTEMPTS_MAX && !isUnreachable
    const isSpent = !hasAttempts && !this.#isPending && !awaitsCluster
    // Prefer `unknown`, because a later rejection does not undo an attempt that may have been
    // applied.
    if (!isCurable || isSpent || (this.unknown && safety === SINGLE_WRITE)) {
      throw this.unknown ?? this.preferResponse(error)
    }
  }

  /**
   * Returns a node's earlier response if the attempt that failed with `error` got no response and
   * had no effect, and otherwise `error` itself. If two of three nodes are down, only the third
   * node's 503 explains why the call fails, whichever attempt happens to be the last.
   */
  preferResponse(error) {
    const isUnanswered = error instanceof Unavailable && !error.code && !error.requestId
    return (isUnanswered && this.#lastResponse) || error
  }

  /**
   * Throws the call's final error if its deadline has passed. `error` is the error of the last
   * attempt.
   */
  checkDeadline(error) {
    if (performance.now() < this.#end) return
    const cause = this.preferResponse(error)
    if (this.unknown || !this.#isPending) throw this.unknown ?? cause

    // A "not applied" response covers only one attempt, and a proxy or a browser may have sent a
    // duplicate.
    const message = `the deadline has passed (${ONE_ATTEMPT}): ${cause.message}`
    throw Object.assign(lost(this.#call, message, { cause }), { requestId: cause.requestId })
  }
}

/**
 * Waits before retrying a call that was rate limited (HTTP 429). No wait extends past `until`, a
 * `performance.now` time.
 */
export class Throttle {
  until
  #refusals = 0

  constructor(until) {
    this.until = until
  }

  /**
   * Waits for the `retryAfter` of a `SlowDown` error plus a random jitter, and returns true.
   * Returns false at once for any other error, or if the wait would extend past `until`.
   */
  async waitOut(error, signal) {
    if (!(error instanceof SlowDown) || after(error.retryAfter) > this.until) return false
    await pause(error.retryAfter * 1000, signal)
    const longest = Math.min(THROTTLE_SPREAD_MS.longest, this.until - performance.now())
    await backoff(++this.#refusals, { ...THROTTLE_SPREAD_MS, longest }, signal)
    return true
  }
}
