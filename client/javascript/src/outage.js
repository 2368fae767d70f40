// Keeps a wait for a lock or a job going during an outage.

import { IDENTIFIED_WRITE, ONE_ATTEMPT, RECORDED_REFUSALS } from './call.js'
import { OutcomeUnknown, Unavailable } from './errors.js'
import { BACKOFF_MS, STOP_GRACE_MS, WAIT_GRACE_MS } from './limits.js'
import { after, backoff, pause } from './time.js'

/**
 * Maps an abort signal to the `Wait` that owns it. Calls that use the signal report their progress
 * to that `Wait`.
 */
export const waits = new WeakMap()

/**
 * Calls `attempt`, and retries it after each temporary error until `until`, a `performance.now`
 * time. Each such error is passed to `report`. Aborting `signal` cancels the attempt at once, while
 * aborting `stop` gives it a grace period to finish its request in flight.
 */
export async function outlast({ until, signal, stop, report }, attempt) {
  signal?.throwIfAborted()
  const wait = new Wait(until, signal, stop)
  try {
    for (let failures = 1;; failures++) {
      try {
        return await attempt(wait)
      } catch (error) {
        if (!mayPass(error) || after(error.retryAfter ?? 0) >= until) throw error
        report(error)
        await pause((error.retryAfter ?? 0) * 1000, wait.stopped)
        await backoff(failures, BACKOFF_MS, wait.stopped)
      }
    }
  } finally {
    wait.end()
  }
}

/**
 * The state of one `outlast` call or one take. Decides when the wait times out, and tracks whether
 * any of its requests, which run one at a time, may have been applied.
 */
export class Wait {
  #ending = new AbortController()
  #stopping = new AbortController()
  ended = this.#ending.signal
  /**
   * A signal that is aborted when a graceful stop is requested, and at the latest together with
   * `ended`.
   */
  stopped = this.#stopping.signal
  #until
  #graceMs = WAIT_GRACE_MS
  #timer
  #lastError
  #call
  #isInQueue = false
  /** The `Exchange` of the current call's attempt in flight, if any. */
  #exchange
  /** Whether an attempt of the current call has ended with an unknown outcome. */
  #isInDoubt = false
  #wasEarlierCallInDoubt = false

  constructor(until, signal, stop) {
    this.#until = until
    signal?.addEventListener('abort', () => this.end(signal.reason), { signal: this.ended })
    stop?.addEventListener('abort', () => this.#stop(stop.reason), { signal: this.ended })
    waits.set(this.ended, this).set(this.stopped, this)
    this.prolong(0)
  }

  /**
   * The current call if it is a write with an idempotency key that may have reached a node, and
   * whose result is not known. Otherwise undefined.
   */
  get inDoubtWrite() {
    const mayBeApplied = this.#isInDoubt || this.#exchange?.mayBeSent
    return mayBeApplied && this.#call.safety === IDENTIFIED_WRITE ? this.#call : undefined
  }

  /**
   * Restarts the timeout, so that the wait lasts for at least `ms` more, plus the grace period.
   * Called when an upload begins or response data arrives.
   */
  prolong(ms) {
    if (this.ended.aborted) return
    clearTimeout(this.#timer)
    const left = Math.max(this.#until - performance.now(), ms) + this.#graceMs
    // Set no timer beyond 2^31 ms, because it would fire at once.
    this.#timer = left < 2 ** 31 && setTimeout(() => this.end(this.#timeoutError()), left)
  }

  recordCall(call) {
    if (this.inDoubtWrite) this.#wasEarlierCallInDoubt = true
    this.recordResult()
    this.#call = call
    this.#isInQueue = true
  }

  recordAdmission() {
    this.#isInQueue = false
  }

  recordAttempt(exchange) {
    this.#exchange = exchange
  }

  recordFailure(error) {
    if (RECORDED_REFUSALS.includes(error.code)) return this.recordResult()
    this.#lastError = error
    this.#exchange = undefined
    if (error instanceof OutcomeUnknown) this.#isInDoubt = true
  }

  recordResult() {
    this.#exchange = undefined
    this.#isInDoubt = false
  }

  end(reason) {
    clearTimeout(this.#timer)
    this.#ending.abort(reason)
    this.#stopping.abort(reason)
  }

  #stop(reason) {
    this.#until = -Infinity
    this.#graceMs = STOP_GRACE_MS
    this.prolong(0)
    this.#stopping.abort(reason)
  }

  #timeoutError() {
    const why = this.#isInQueue
      ? 'it was queued behind other calls of this bucket'
      : this.#lastError?.message ?? 'no answer'
    const message = 'no node served the call within its wait'
    const mayBeApplied = this.inDoubtWrite || this.#wasEarlierCallInDoubt
    return mayBeApplied
      ? new OutcomeUnknown(`${message} (${ONE_ATTEMPT}): ${why}`)
      : new Unavailable(`${message}: ${why}`)
  }
}

export function mayPass(error) {
  return (error instanceof Unavailable || error instanceof OutcomeUnknown) &&
    error.code !== 'TooManyWaits'
}

export function warn(error) {
  console.warn(`troupe-k2v: continuing after an error: ${error.message}`)
}
