// One watch for all idle copies of a bucket. It only wakes them: a copy then fetches its changes
// from its own cursor, so that it never takes in a state from before its own last write.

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
   * Ends when the partition may have changed since `cursor`, or when `signal` is aborted. Throws if
   * no node can be reached.
   */
  changed(partitionKey, cursor, signal) {
    let group = this.#groups.find((group) => group.hasRoomFor(partitionKey))
    if (!group) this.#groups.push(group = new Group(this.#network))
    return group.changed(partitionKey, cursor, signal)
  }
}

/** The partitions of one watch. */
class Group {
  #network
  /** By partition key: the cursor, and the function that ends the wait. */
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
        // A refusal may concern one partition only. Each copy learns that from its own watch.
        for (const { end } of this.#waits.values()) end(isTransient(error) ? error : undefined)
        await backoff(++failures, BACKOFF_MS)
      }
    }
    this.#isRunning = false
  }

  /** One connection, which lasts until the group changes. */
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

    // If each change ended the watch at once, one on a slow link might never get its answer.
    const isReplaced = () => this.#isOutdated && (watch.hasServed || !this.#waits.size)
    const isOver = () => isReplaced() || watch.failure || !watch.hasSlot
    const timeoutMs = () => watch.heardAt + IDLE_SILENCE_MAX_MS - performance.now()
    while (!isOver() && timeoutMs() > 0) {
      await this.#condition.until(isOver, undefined, timeoutMs())
    }
    over.abort()
    if (!isOver()) throw new Unavailable('the watch has fallen silent')

    // A watch that has worked ends with its credentials or its node. The next one tells more.
    if (watch.failure && !watch.hasServed) throw watch.failure
    if (!watch.hasSlot) await pause(POLL_DELAY_MS)
  }

  async #listen(waits, watch, signal) {
    const cursor = Array.from(waits.values(), (wait) => wait.cursor).join('.')
    const onBytes = () => (watch.heardAt = performance.now())
    let events = 0

    for await (const change of this.#network.watch([...waits.keys()], cursor, signal, onBytes)) {
      if (change.kind === 'ready') {
        if (!watch.hasServed) watch.hasSlot = await this.#network.reserveSlot('shared', signal)
        watch.hasServed = true
      } else if (change.kind !== 'cursor') {
        const { partitionKey } = change.item ?? change
        for (const { end } of partitionKey ? [waits.get(partitionKey)] : waits.values()) end()
        // A long backlog is not downloaded twice.
        watch.hasServed ||= ++events > WATCH_PARTITIONS_MAX
      }
      this.#condition.notify()
    }
  }
}
