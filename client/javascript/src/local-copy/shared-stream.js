// One watch for all idle local copies of a bucket. The watch only wakes a copy. The copy then
// fetches the changes from its own cursor, so that it never applies a state from before its own
// last write.

import { isTransient, Unavailable } from '../errors.js'
import { backoff, pause } from '../time.js'
import { Condition } from './condition.js'
import {
  BACKOFF_MS,
  IDLE_SILENCE_MAX_MS,
  POLL_DELAY_MS,
  REGROUP_DELAY_MS,
  WATCH_PARTITIONS_MAX,
} from './limits.js'

export class SharedStream {
  #network
  #groups = []

  constructor(network) {
    this.#network = network
  }

  /**
   * Waits until the partition may have changed since `cursor`, or until `signal` is aborted. Throws
   * if no node can be reached.
   */
  changed(partitionKey, cursor, signal) {
    let group = this.#groups.find((group) => group.hasRoomFor(partitionKey))
    if (!group) this.#groups.push(group = new Group(this.#network))
    return group.changed(partitionKey, cursor, signal)
  }
}

/** A group of up to `WATCH_PARTITIONS_MAX` idle partitions that share one watch. */
class Group {
  #network
  /**
   * Maps each watched partition key to its cursor, and to the function that ends the wait for a
   * change.
   */
  #waits = new Map()
  #condition = new Condition()
  #isRunning = false
  /** Whether `#waits` has changed since the watch was opened. */
  #isOutdated = false

  constructor(network) {
    this.#network = network
  }

  hasRoomFor(partitionKey) {
    return this.#waits.size < WATCH_PARTITIONS_MAX && !this.#waits.has(partitionKey)
  }

  changed(partitionKey, cursor, signal) {
    return new Promise((resolve, reject) => {
      const end = (error) => {
        if (this.#waits.get(partitionKey)?.end !== end) return
        this.#waits.delete(partitionKey)
        this.#recordChange()
        error ? reject(error) : resolve()
      }
      signal.addEventListener('abort', () => end())
      this.#waits.set(partitionKey, { cursor, end })
      this.#recordChange()
      if (!this.#isRunning) this.#run()
    })
  }

  #recordChange() {
    this.#isOutdated = true
    this.#condition.notify()
  }

  async #run() {
    this.#isRunning = true
    for (let failures = 0; this.#waits.size;) {
      try {
        await pause(REGROUP_DELAY_MS)
        if (this.#waits.size) await this.#watch()
        failures = 0
      } catch (error) {
        // A permanent error may concern only one partition. Wake all copies, so that each finds out
        // from its own watch.
        for (const { end } of this.#waits.values()) end(isTransient(error) ? error : undefined)
        await backoff(++failures, BACKOFF_MS)
      }
    }
    this.#isRunning = false
  }

  /**
   * Runs one watch connection until the group's members change, or the connection fails. If the
   * watch gets no slot to stay open, returns after catching up and waiting for `POLL_DELAY_MS`.
   */
  async #watch() {
    const over = new AbortController()
    const watch = {
      hasServed: false,
      hasSlot: true,
      failure: undefined,
      heardAt: performance.now(),
    }
    this.#isOutdated = false
    this.#listen(new Map(this.#waits), watch, over.signal).catch((error) => {
      watch.failure = error
      this.#condition.notify()
    })

    // Let the watch catch up first. If every membership change restarted it at once, it might never
    // get a response on a slow link.
    const isReplaced = () => this.#isOutdated && (watch.hasServed || !this.#waits.size)
    const isOver = () => isReplaced() || watch.failure || !watch.hasSlot
    const timeoutMs = () => watch.heardAt + IDLE_SILENCE_MAX_MS - performance.now()
    while (!isOver() && timeoutMs() > 0) {
      await this.#condition.until(isOver, undefined, timeoutMs())
    }
    over.abort()
    if (!isOver()) throw new Unavailable('the watch has fallen silent')

    // Ignore the failure of a watch that has worked, because its credentials may have expired or
    // its node stopped. The next watch shows whether the problem persists.
    if (watch.failure && !watch.hasServed) throw watch.failure
    if (!watch.hasSlot) await pause(POLL_DELAY_MS)
  }

  async #listen(waits, watch, signal) {
    const cursor = Array.from(waits.values(), (wait) => wait.cursor).join('.')
    const onBytes = () => (watch.heardAt = performance.now())
    let events = 0

    const scope = { partitions: [...waits.keys()] }
    for await (const change of this.#network.watch(scope, cursor, signal, { onBytes })) {
      if (change.kind === 'ready') {
        if (!watch.hasServed) watch.hasSlot = await this.#network.reserveSlot('shared', signal)
        watch.hasServed = true
      } else if (change.kind !== 'cursor') {
        const { partitionKey } = change.item ?? change
        for (const { end } of partitionKey ? [waits.get(partitionKey)] : waits.values()) end()
        // Allow a restart after many events, so that a long backlog is not downloaded twice.
        watch.hasServed ||= ++events > WATCH_PARTITIONS_MAX
      }
      this.#condition.notify()
    }
  }
}
