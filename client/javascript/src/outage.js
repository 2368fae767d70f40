// Lets the wait for a lock or a job outlast an outage.

import { OutcomeUnknown, Unavailable } from './errors.js'
import { BACKOFF_MS, WAIT_GRACE_MS } from './limits.js'
import { after, backoff, pause } from './time.js'

/**
 * For the signal of each `outlast`, a function that lets it go on for a time and the grace.
 * Transfers call it.
 */
export const prolongers = new WeakMap()
/** The last error of a call with this signal. */
export const lastErrors = new WeakMap()

/** Repeats `attempt` after each error that may pass before `until`, a time of `performance.now`. */
export async function outlast({ until, signal, report }, attempt) {
  signal?.throwIfAborted()
  const over = new AbortController()
  signal?.addEventListener('abort', () => over.abort(signal.reason), { signal: over.signal })
  const why = () => lastErrors.get(over.signal)?.message ?? 'no answer'
  const end = () =>
    over.abort(new OutcomeUnknown(`no node served the call within its wait: ${why()}`))
  let timer
  const prolong = (ms) => {
    clearTimeout(timer)
    const left = Math.max(until - performance.now(), ms) + WAIT_GRACE_MS
    // A longer timer would fire at once.
    timer = left < 2 ** 31 && setTimeout(end, left)
  }
  prolongers.set(over.signal, prolong)
  prolong(0)

  try {
    for (let failures = 1;; failures++) {
      try {
        return await attempt(over.signal)
      } catch (error) {
        if (!mayPass(error) || after(error.retryAfter ?? 0) >= until) throw error
        report(error)
        await pause((error.retryAfter ?? 0) * 1000, over.signal)
        await backoff(failures, BACKOFF_MS, over.signal)
      }
    }
  } finally {
    clearTimeout(timer)
    over.abort()
  }
}

export function mayPass(error) {
  return (error instanceof Unavailable || error instanceof OutcomeUnknown) &&
    error.code !== 'TooManyWaits'
}

export function warn(error) {
  console.warn(`troupe-k2v: going on after an error: ${error.message}`)
}
