// Times, pauses, and tasks that wait for each other.

import { realTimer } from './runtime.js'

/** The time of `performance.now` in so many seconds. */
export function after(seconds) {
  return performance.now() + seconds * 1000
}

export function clamp(number, least, most) {
  return Math.min(Math.max(number, least), most)
}

/**
 * A positive time to the nearest millisecond. Rounding up would move times that a float cannot hold
 * exactly.
 */
export function roundSeconds(seconds) {
  return Math.max(1, Math.round(seconds * 1000)) / 1000
}

export function unixSeconds(time) {
  return time instanceof Date ? time.getTime() / 1000 : time
}

/** It also ends if an application's tests have faked the timers, so that their calls do not hang. */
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
 * A random pause whose bound doubles with each failure, so that clients that failed together return
 * apart.
 */
export function backoff(failures, { base, longest }, signal) {
  return pause(Math.random() * Math.min(longest, base * 2 ** (failures - 1)), signal)
}

/**
 * The result of `task`, unless `ms` passes or `signal` is aborted first. The task gets a signal
 * that tells it so.
 */
export async function within(ms, signal, task) {
  signal?.throwIfAborted()
  const over = new AbortController()
  const abort = () => over.abort(signal.reason)
  const timer = setTimeout(() => over.abort(new Error(`no answer within ${ms} ms`)), ms)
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

/** A function that runs each task after those that it was given before have ended. */
export function serialiser() {
  let last = Promise.resolve()
  return (task) => (last = last.then(task, task))
}
