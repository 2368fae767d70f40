// A distributed lock with a lease. The clients in all languages use the same operations, so they
// can share a lock.

import { checkCount, checked, checkKey, describe } from './arguments.js'
import { randomName } from './encoding.js'
import { InvalidRequest, isTransient, LockLost, LockTimeout, refusedFor } from './errors.js'
import {
  ATTEMPT_TIME,
  ATTEMPTS_MAX,
  BACKOFF_MS,
  DEADLINE_SECONDS,
  LEASE_SECONDS,
  REQUEST_WAIT_MAX_MS,
} from './limits.js'
import { Waiter } from './lock-waiters.js'
import { applyOnLease } from './operations.js'
import { outlast, warn } from './outage.js'
import { Partition } from './partition.js'
import { after, backoff, clamp, pause, roundSeconds, serialiser } from './time.js'

export class Lock {
  #report
  #partition
  #name
  #lease

  constructor(partition, name, options) {
    checkCount('Lock', arguments, 3)
    Partition.callerOf(partition, 'Lock')
    this.#partition = partition
    this.#name = checkKey(name)
    const { lease = LEASE_SECONDS, onInterruption = warn } = checked('Lock', options, [
      'lease',
      'onInterruption',
    ])
    this.#lease = roundSeconds(lease)
    this.#report = onInterruption
  }

  get [Symbol.toStringTag]() {
    return 'Lock'
  }

  async acquire(options) {
    checkCount('acquire', arguments, 1)
    const { wait = Infinity, signal } = checked('acquire', options, ['wait', 'signal'])
    const until = after(wait)
    return outlast({ until, signal, report: this.#report }, ({ ended }) => {
      const partition = this.#partition
      const waiter = new Waiter(Partition.callerOf(partition), partition.key, this.#name)
      return this.#claim(waiter, wait, until, ended).finally(() => waiter.leave())
    })
  }

  async #claim(waiter, wait, until, signal) {
    for (let lateAnswers = 0; lateAnswers < ATTEMPTS_MAX;) {
      const claim = {
        sortKey: this.#name,
        set: randomName(),
        condition: 'absent',
        expiresIn: this.#lease,
      }
      const end = leaseEnd(this.#lease)
      try {
        const [{ etag, revision }] = await this.#partition.transact([claim], { signal })
        if (msLeft(end) > 0) {
          return new HeldLock(this.#partition, claim, { etag, fencingToken: revision, end })
        }
        lateAnswers++
      } catch (error) {
        const holder = refusedFor('condition', error)
        const left = until - performance.now()
        if (!waiter.isFirst && left > 0) {
          // Try again after a while even without a turn, so that this call notices an outage.
          await waiter.awaitTurn(Math.min(left, REQUEST_WAIT_MAX_MS), signal)
        } else if (!(await this.#awaitRelease(holder.token, until, signal))) {
          throw new LockTimeout(
            `the lock ${JSON.stringify(this.#name)} still has another holder after ${wait} s`,
          )
        }
      }
    }
    throw new LockLost(
      `acquiring ${JSON.stringify(this.#name)} takes longer than its lease: choose a longer one`,
    )
  }

  async hold(work, options) {
    checkCount('hold', arguments, 2)
    if (typeof work !== 'function') {
      throw new InvalidRequest(`hold takes a function, not ${describe(work)}`)
    }
    return HeldLock.during(await this.acquire(options), work)
  }

  /**
   * Waits for the lock's holder to release it. Returns true when the caller should try to acquire
   * the lock again, and false if the lock is still held at `until`, a `performance.now` time.
   */
  async #awaitRelease(token, until, signal) {
    for (let left; (left = until - performance.now()) > 0;) {
      try {
        const timeoutSeconds = Math.min(left, REQUEST_WAIT_MAX_MS) / 1000
        const item = await this.#partition.poll(this.#name, token, { timeoutSeconds, signal })
        if (item && !item.exists) return true
        token = item?.token ?? token
      } catch (error) {
        if (!isTransient(error) || error.code === 'TooManyWaits') throw error
        // Try to acquire again. That call keeps retrying until its deadline if the cluster is down.
        await backoff(1, BACKOFF_MS, signal)
        return true
      }
    }
    return false
  }
}

/**
 * Returns the end of a lease that starts now, by both the monotonic clock and the wall clock. Both
 * are needed because only the wall clock advances while the machine is suspended.
 */
function leaseEnd(seconds) {
  return { monotonic: after(seconds), wall: Date.now() + seconds * 1000 }
}

function msLeft({ monotonic, wall }) {
  return Math.min(monotonic - performance.now(), wall - Date.now())
}

class HeldLock {
  #partition
  #name
  #lease
  #etag
  /** The earliest time at which the current lease can expire, as returned by `leaseEnd`. */
  #end
  #timer
  /**
   * The last renewal error since the last successful renewal. It becomes the `cause` of `LockLost`.
   */
  #cause
  #controller = new AbortController()
  /**
   * Runs renewals and the release one at a time, because each renewal changes the ETag that the
   * next request needs.
   */
  #inTurn = serialiser()

  constructor(partition, claim, { etag, fencingToken, end }) {
    this.#partition = partition
    this.#name = claim.sortKey
    this.#lease = claim.expiresIn
    this.#etag = etag
    this.fencingToken = fencingToken
    this.signal = this.#controller.signal
    this.#endAt(end)
  }

  /**
   * Renews the lock while `work` runs, and then releases it. Returns the result of `work`, or
   * throws `LockLost` if the lock was lost meanwhile.
   */
  static async during(held, work) {
    held.#keepRenewing()
    let result, wasHeld, end, wasReleased
    try {
      result = await work(held)
      wasHeld = held.isHeld
      end = held.#end
    } finally {
      // Ignore a failure to release, because the lock will expire anyway. It must not hide the
      // result or the error of `work`.
      wasReleased = await held.release().catch(() => true)
    }
    // If the release was rejected after the lease had ended, the lock may still have been held
    // throughout `work`.
    if (wasHeld && (wasReleased || msLeft(end) <= 0)) return result
    throw held.signal.reason
  }

  get [Symbol.toStringTag]() {
    return 'HeldLock'
  }

  get isHeld() {
    // Check the time here too, because the timer fires late if the event loop was blocked.
    if (msLeft(this.#end) <= 0) this.#lose()
    return !this.signal.aborted
  }

  async renew() {
    checkCount('renew', arguments, 0)
    return this.#inTurn(async () => {
      const end = leaseEnd(this.#lease)
      const isRenewed = this.isHeld &&
        (await this.#ifHolder({ touch: true, expiresIn: this.#lease }))
      if (isRenewed && this.isHeld) this.#endAt(end)
      else this.#lose()
      return this.isHeld
    })
  }

  async release() {
    checkCount('release', arguments, 0)
    this.#lose()
    return this.#inTurn(() => this.#ifHolder({ delete: true }))
  }

  async #ifHolder(action) {
    const operation = { sortKey: this.#name, condition: this.#etag, ...action }
    const deadlineSeconds = clamp(
      this.#lease,
      ATTEMPT_TIME.shortestMs / 1000,
      DEADLINE_SECONDS.usual,
    )
    try {
      const caller = Partition.callerOf(this.#partition)
      const { etag, existed } = await applyOnLease(caller, this.#partition.key, operation, {
        deadlineSeconds,
      })
      this.#etag = etag
      return existed
    } catch (error) {
      refusedFor('condition', error)
      return false
    }
  }

  /**
   * Renews the lock whenever a third of its lease has passed. Failed renewals are retried, and the
   * holder sees their error only as the `cause` of `LockLost`.
   */
  async #keepRenewing() {
    while (this.isHeld) {
      try {
        await pause(msLeft(this.#end) - (this.#lease * 2000) / 3, this.signal)
        await this.renew()
      } catch (error) {
        this.#cause = error
        await pause((this.#lease * 1000) / 10, this.signal).catch(() => {})
      }
    }
  }

  #endAt(end) {
    clearTimeout(this.#timer)
    this.#end = end
    this.#cause = undefined
    this.#timer = setTimeout(() => this.#lose(), Math.max(0, msLeft(end)))
  }

  #lose() {
    clearTimeout(this.#timer)
    const name = JSON.stringify(this.#name)
    const message = `the lock ${name} is no longer held, and may have another holder`
    this.#controller.abort(new LockLost(message, { cause: this.#cause }))
  }
}
