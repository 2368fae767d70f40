// A queue of leased jobs. The clients in all languages use the same operations, so they can share a
// queue.

import { checkCount, checked, QUEUE } from './arguments.js'
import { randomName, utf8 } from './encoding.js'
import { InvalidRequest, LeaseLost, refusedFor } from './errors.js'
import { JOB_RETRY_SECONDS, LEASE_SECONDS } from './limits.js'
import { applyOnLease, closeTake, take } from './operations.js'
import { mayPass, outlast, warn } from './outage.js'
import { Partition } from './partition.js'
import { after, pause, roundSeconds, serialiser } from './time.js'
import { Content } from './values.js'

export class Queue {
  #report
  #caller
  #partition
  #lease
  #maxAttempts
  #deadLetter

  constructor(partition, options) {
    checkCount('Queue', arguments, 2)
    this.#caller = Partition.callerOf(partition, 'Queue')
    const { lease = LEASE_SECONDS, maxAttempts, deadLetter, onInterruption = warn } = checked(
      'Queue',
      options,
      QUEUE,
    )
    if (deadLetter !== undefined) Partition.callerOf(deadLetter, '`deadLetter`')
    if (!maxAttempts !== !deadLetter) {
      throw new InvalidRequest('a Queue takes both `maxAttempts` and `deadLetter`, or neither')
    }
    if (deadLetter?.key === partition.key) {
      throw new InvalidRequest("`deadLetter` must have another key than the queue's partition")
    }
    this.#partition = partition
    this.#lease = roundSeconds(lease)
    this.#maxAttempts = maxAttempts ?? Infinity
    this.#deadLetter = deadLetter
    this.#report = onInterruption
  }

  get [Symbol.toStringTag]() {
    return 'Queue'
  }

  async put(value, options) {
    checkCount('put', arguments, 2)
    const { delay, signal } = checked('put', options, ['delay', 'signal'])
    const name = randomName()
    await this.#partition.transact([{ sortKey: name, enqueue: value, delay }], { signal })
    return name
  }

  async take(options) {
    checkCount('take', arguments, 1)
    const { wait = 0, limit, signal } = checked('take', options, ['wait', 'limit', 'signal'])
    return this.#take(limit, { until: after(wait), signal })
  }

  async *jobs(options) {
    checkCount('jobs', arguments, 1)
    const { signal } = checked('jobs', options, ['signal'])
    const worker = new AbortController()
    signal?.addEventListener('abort', () => worker.abort(), { signal: worker.signal })
    try {
      while (!termination.isPending && !signal?.aborted) {
        termination.add(worker)
        const [job] = await this.#take(undefined, { until: Infinity, stop: worker.signal })
        if (!job) return

        const done = new AbortController()
        Job.keep(job, done.signal)
        try {
          yield job
        } finally {
          done.abort()
        }
      }
    } catch (error) {
      if (!worker.signal.aborted) throw error
      if (error !== worker.signal.reason) this.#report(error)
    } finally {
      worker.abort()
      termination.remove(worker)
    }
  }

  async stats(options) {
    checkCount('stats', arguments, 1)
    const listing = { prefix: '~job/', ...checked('stats', options, ['signal']) }
    const stats = { due: 0, delayed: 0, leased: 0, dead: 0, oldestAge: 0 }
    for await (const key of this.#partition.keys(listing)) {
      const { due, isLeased } = parseJobKey(key)
      if (!due) continue
      const age = (this.#caller.now() - due) / 1000
      stats[age >= 0 ? 'due' : isLeased ? 'leased' : 'delayed']++
      stats.oldestAge = Math.max(stats.oldestAge, age)
    }
    for await (const key of this.#deadLetter?.keys(listing) ?? []) {
      if (parseJobKey(key).due) stats.dead++
    }
    return stats
  }

  #take(limit, ends) {
    const query = { lease: this.#lease, limit: this.#maxAttempts === 1 ? 1 : limit }
    return outlast(
      { ...ends, report: this.#report },
      (wait) => this.#takeLive(query, ends.until, wait),
    )
  }

  async #takeLive(query, until, wait) {
    const partition = this.#partition
    const parse = (entry) =>
      new Job(
        partition,
        entry,
        this.#lease,
        entry.attempts >= this.#maxAttempts ? this.#deadLetter : undefined,
        this.#report,
      )
    // On a stop, finish the take in flight. Abandoning it could use up one of a job's attempts.
    const closeIfStopped = (error) => {
      if (error !== wait.stopped.reason || wait.ended.aborted) throw error
      const open = wait.inDoubtWrite
      return open ? closeTake(this.#caller, open, query, wait.ended, parse) : []
    }

    // The first job that could not be moved to the dead-letter queue. It stays leased, and must not
    // block the jobs behind it.
    let stuck
    for (;;) {
      const jobs = await take(this.#caller, partition.key, query, {
        until: stuck ? after(0) : until,
        signal: wait.stopped,
      }, parse).catch(closeIfStopped)
      const [job] = jobs
      if (stuck && (!job || job.name === stuck.name)) throw stuck.error
      if (!job || job.attempts <= this.#maxAttempts) return jobs
      await moveJob(job, partition, this.#deadLetter, wait.ended).catch((
        error,
      ) => (stuck ??= { name: job.name, error }))
    }
  }
}

const JOB_KEY =
  /^~job\/([+\d]\d{12})\/\+?0*[\da-fA-F]{1,16}(?:-\+?0*[\da-fA-F]{1,16})?\/\+?(\d+)(L?)\/(.+)/s
const JOB_NAME_BYTES_MAX = 960

/**
 * Parses a job's sort key into its due time and whether it is leased. Returns an empty object for a
 * key that a node would not treat as a job.
 */
function parseJobKey(key) {
  const [, due, attempts, isLeased, name] = JOB_KEY.exec(key) ?? []
  return due && attempts < 2 ** 32 && utf8(name).length <= JOB_NAME_BYTES_MAX
    ? { due, isLeased }
    : {}
}

class Job extends Content {
  #partition
  #lease
  /** The dead-letter partition if this is the job's last attempt, and otherwise undefined. */
  #deadLetter
  #report
  #isKept = false
  /** Whether the worker has called `ack` or `retry`, or has been told that the lease is lost. */
  #isOver = false
  /** The `performance.now` time at which two thirds of the current lease have passed. */
  #lateAt
  #renewAt
  /**
   * Runs the job's requests one at a time, because each lease extension changes the sort key that
   * the next request needs.
   */
  #inTurn = serialiser()

  constructor(partition, entry, lease, deadLetter, report) {
    super(partition.key, entry)
    this.#partition = partition
    this.#lease = lease
    this.#deadLetter = deadLetter
    this.#report = report
    this.#renewAt = after(lease / 3)
    this.#lateAt = after(lease * 2 / 3)
    this.name = entry.name
    this.attempts = entry.attempts
  }

  /**
   * Renews the job's lease whenever a third of it has passed, until `done` is aborted or the job is
   * gone.
   */
  static async keep(job, done) {
    job.#isKept = true
    while (!done.aborted) {
      try {
        await pause(Math.min(job.#renewAt, after(job.#lease / 3)) - after(0), done)
        if (job.#renewAt <= after(0) && !(await job.#renew())) return
      } catch (error) {
        if (!done.aborted) job.#report(error)
        job.#renewAt = after(job.#lease / 10)
      }
    }
  }

  get [Symbol.toStringTag]() {
    return 'Job'
  }

  async ack(options) {
    checkCount('ack', arguments, 1)
    const { signal } = checked('ack', options, ['signal'])
    return this.#finish(async () => (await this.#apply({ delete: true }, signal)).existed)
  }

  async retry(options) {
    checkCount('retry', arguments, 1)
    const { first, longest } = JOB_RETRY_SECONDS
    const usualDelay = Math.min(first * 2 ** (this.attempts - 1), longest)
    const { delay = usualDelay, signal } = checked('retry', options, ['delay', 'signal'])
    if (this.#deadLetter) return this.#finish(() => this.#giveUp(signal))
    // Do not keep the job's new key, so that an `ack` in a `finally` block does not delete the job.
    return this.#finish(async () => (await this.#requeue({ delay }, signal)) !== undefined)
  }

  async extend(options) {
    checkCount('extend', arguments, 1)
    const { lease = this.#lease, signal } = checked('extend', options, ['lease', 'signal'])
    return this.#inTurn(async () => {
      const isHeld = await this.#extend(lease, signal)
      if (!isHeld) this.#reportLoss()
      return isHeld
    })
  }

  #renew() {
    return this.#inTurn(async () => {
      // The worker may have called `extend` while this renewal was queued. Renewing now could
      // shorten the worker's new lease.
      if (this.#renewAt > after(0)) return true

      const isHeld = await this.#extend(this.#lease)
      // If the job is gone early in its lease, the worker acknowledged it in its own transaction.
      if (!isHeld && after(0) > this.#lateAt) this.#reportLoss()
      return isHeld
    })
  }

  async #extend(lease, signal) {
    const lateAt = after(lease * 2 / 3)
    this.#renewAt = after(lease / 3)
    const sortKey = await this.#requeue({ lease }, signal)
    if (sortKey === undefined) return false

    this.sortKey = sortKey
    this.#lateAt = lateAt
    return true
  }

  #finish(task) {
    return this.#inTurn(async () => {
      try {
        const wasHeld = await task()
        if (!wasHeld) this.#reportLoss()
        return wasHeld
      } catch (error) {
        if (!this.#isKept || !mayPass(error)) throw error
        this.#report(error)
        return false
      } finally {
        this.#isOver = true
      }
    })
  }

  #reportLoss() {
    if (this.#isOver) return
    this.#isOver = true

    const advice = this.#isKept
      ? 'a blocked event loop stops renewals, as does an outage. Move long work to a worker thread'
      : 'call `extend` in time'
    const loss = `job ${JSON.stringify(this.name)} has lost its lease, and may run again`
    this.#report(new LeaseLost(`${loss}: ${advice}, or choose a longer lease`))
  }

  #apply(action, signal) {
    const caller = Partition.callerOf(this.#partition)
    return applyOnLease(caller, this.#partition.key, { sortKey: this.sortKey, ...action }, {
      signal,
    })
  }

  /**
   * Moves the job to the dead-letter queue. Returns false if the job is gone. The lease is renewed
   * first, which proves that no other worker has taken the job, and keeps other workers from taking
   * it during the move.
   */
  async #giveUp(signal) {
    const sortKey = await this.#requeue({ lease: this.#lease }, signal)
    if (sortKey) await moveJob({ ...this, sortKey }, this.#partition, this.#deadLetter, signal)
    return sortKey !== undefined
  }

  /**
   * Reschedules the job with the `delay` or `lease` in `time`. Returns its new sort key, or
   * undefined if the job is gone.
   */
  async #requeue(time, signal) {
    try {
      const { sortKey } = await this.#apply({ requeue: true, ...time }, signal)
      return sortKey
    } catch (error) {
      refusedFor('condition', error)
      return undefined
    }
  }
}

/**
 * Moves a job from the queue in `source` to the queue in `target`. It enqueues before it deletes,
 * so a crash duplicates the job instead of losing it.
 */
async function moveJob({ name, values, sortKey }, source, target, signal) {
  await target.transact([{ sortKey: name, enqueue: values[0] }], { signal })
  await source.delete(sortKey, { signal })
}

/**
 * Defers the first SIGTERM until all `Queue.jobs` loops have stopped, unless the application
 * handles that signal itself.
 */
const termination = {
  /** The `AbortController` of each running `Queue.jobs` loop. */
  workers: new Set(),
  isPending: false,

  add(worker) {
    this.workers.add(worker)
    const isUnhandled = globalThis.process?.listenerCount?.('SIGTERM') === 0
    if (isUnhandled) process.once('SIGTERM', this.listener)
  },

  remove(worker) {
    this.workers.delete(worker)
    if (this.workers.size) return
    globalThis.process?.off?.('SIGTERM', this.listener)
    // Raise the deferred signal again. Process 1 of a container ignores it, and continues after its
    // loops.
    if (this.isPending) process.kill(process.pid, 'SIGTERM')
  },

  listener() {
    if (process.listenerCount('SIGTERM')) return
    termination.isPending = true
    for (const worker of termination.workers) worker.abort()
  },
}
