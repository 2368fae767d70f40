// Helpers for times, delays, timeouts, and running tasks one at a time.

import { realTimer } from './runtime.js'

/** Returns the `performance.now` time that is `seconds` from now. */
export function after(seconds) {
  return performance.now() + seconds * 1000
}

export function clamp(number, least, most) {
  return Math.min(Math.max(number, least), most)
}

/**
 * Rounds `seconds` to the nearest millisecond, with a minimum of one millisecond. Rounding up would
 * change times that a float cannot represent exactly.
 */
export function roundSeconds(seconds) {
  return Math.max(1, Math.round(seconds * 1000)) / 1000
}

export function unixSeconds(time) {
  return time instanceof Date ? time.getTime() / 1000 : time
}

/**
 * Waits for `ms`, or rejects when `signal` is aborted. Where `realTimer` works, the wait ends even
 * if an application's tests have faked the timers, so that their calls do not hang.
 */
export function pause(ms, signal) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted()
    const end = () => {
      clearTimeout(timer)
      cancelRealTimer()
      signal?.removeEventListener('abort', end)
      signal?.aborted ? reject(signal.reason) : resolve()
    }
    const timer = setTimeout(end, Math.max(0, ms))
    const cancelRealTimer = realTimer(end, Math.max(1, ms))
    signal?.addEventListener('abort', end)
  })
}

/**
 * Waits for a random time whose upper bound starts at `base` and doubles with each failure, up to
 * `longest`. The randomness keeps clients that failed together from retrying together.
 */
export function backoff(failures, { base, longest }, signal) {
  return pause(Math.random() * Math.min(longest, base * 2 ** (failures - 1)), signal)
}

/** The error with which `within` rejects when its time has passed. */
export class Overdue extends Error {}

/**
 * Runs `task`, and returns its result. Rejects if `ms` passes or `signal` is aborted first. `task`
 * receives a signal that is aborted in both cases.
 */
export async function within(ms, signal, task) {
  signal?.throwIfAborted()
  const over = new AbortController()
  const abort = () => over.abort(signal.reason)
  const timer = setTimeout(() => over.abort(new Overdue(`no answer within ${ms} ms`)), ms)
  signal?.addEventListener('abort', abort)
  try {
    return await new Promise((resolve, reject) => {
      over.signal.addEventListener('abort', () => reject(over.signal.reason))
      task(over.signal).then(resolve, reject)
    })
  } finally {
    clearTimeout(timer)
    signal?.removeEventListener('abort', abort)
  }
}

/**
 * Returns a function that runs async tasks one at a time. Each task starts after all earlier tasks
 * have succeeded or failed.
 *
 * @returns {<T>(task: () => T | Promise<T>) => Promise<T>}
 */
export function serialiser() {
  let last = Promise.resolve()
  return (task) => (last = last.then(task, task))
}
