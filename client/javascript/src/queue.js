// A queue of leased jobs. The clients of all languages send the same operations.

import { checkCount, checked, QUEUE } from './arguments.js'
import { randomName, utf8 } from './encoding.js'
import { InvalidRequest, LeaseLost, refusedFor } from './errors.js'
import { LEASE_SECONDS } from './limits.js'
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
    // A take that a stop had merely abandoned could cost a job an attempt.
    const closeIfStopped = (error) => {
      if (error !== wait.stopped.reason || wait.ended.aborted) throw error
      const open = wait.inDoubtWrite
      return open ? closeTake(this.#caller, open, query, wait.ended, parse) : []
    }

    // The first dead letter that could not be moved. It stays leased, and must not hide the jobs
    // behind it.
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

/** Empty for a key that a node does not take for a job. */
function parseJobKey(key) {
  const [, due, attempts, isLeased, name] = JOB_KEY.exec(key) ?? []
  return due && attempts < 2 ** 32 && utf8(name).length <= JOB_NAME_BYTES_MAX
    ? { due, isLeased }
    : {}
}

class Job extends Content {
  #partition
  #lease
  /** Only in the last attempt. */
  #deadLetter
  #report
  #isKept = false
  /** Whether the worker has settled the job, or has been told that it is lost. */
  #isOver = false
  /** When two thirds of the lease have passed. */
  #lateAt
  #renewAt
  /** An extension changes the key that the next request needs. */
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

  /** Renews the job whenever a third of its lease has passed, until `done` is aborted. */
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
    const { delay, signal } = checked('retry', options, ['delay', 'signal'])
    if (this.#deadLetter) return this.#finish(() => this.#giveUp(signal))
    // The new key is dropped, so that an `ack` in a `finally` does not delete the job.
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
      const isHeld = await this.#extend(this.#lease)
      // A job that is gone early in its lease was acknowledged by the worker's own transaction.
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

  /** The new lease shows that no other worker has moved the job, and keeps them from it. */
  async #giveUp(signal) {
    const sortKey = await this.#requeue({ lease: this.#lease }, signal)
    if (sortKey) await moveJob({ ...this, sortKey }, this.#partition, this.#deadLetter, signal)
    return sortKey !== undefined
  }

  /** The job's new key, unless the job is gone. */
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

/** In this order, a crash doubles a job instead of losing it. */
async function moveJob({ name, values, sortKey }, source, target, signal) {
  await target.transact([{ sortKey: name, enqueue: values[0] }], { signal })
  await source.delete(sortKey, { signal })
}

/**
 * Defers the first SIGTERM until all workers have stopped, unless the program handles that signal
 * itself.
 */
const termination = {
  /** The `AbortController` of each loop over `jobs`. */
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
    // Process 1 of a container survives this, and goes on after its loops.
    if (this.isPending) process.kill(process.pid, 'SIGTERM')
  },

  listener() {
    if (process.listenerCount('SIGTERM')) return
    termination.isPending = true
    for (const worker of termination.workers) worker.abort()
  },
}
