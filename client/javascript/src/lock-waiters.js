// Queues the calls of one bucket that wait for the same lock, so that only the first of them polls
// the lock. If every waiter polled, each release would make all of them try to acquire the lock,
// and the number of requests would grow with the square of the number of waiters. The queue only
// saves requests: the cluster still decides who gets the lock.

import { Overdue, within } from './time.js'

/**
 * For each bucket's `Caller`, the waiters of each lock in their order of arrival.
 * @type {WeakMap<object, Map<string, Set<Waiter>>>}
 */
const queuesOf = new WeakMap()

/** A call's place in the queue of a lock, which it keeps until `leave`. */
export class Waiter {
  /** Whether all earlier waiters have left, with or without the lock. */
  isFirst = false
  #queues
  #queue
  #lock
  #wake = () => {}

  /**
   * @param {object} caller
   * @param {string} partitionKey
   * @param {string} name
   */
  constructor(caller, partitionKey, name) {
    this.#lock = JSON.stringify([partitionKey, name])
    this.#queues = queuesOf.get(caller) ?? new Map()
    this.#queue = this.#queues.get(this.#lock) ?? new Set()
    queuesOf.set(caller, this.#queues.set(this.#lock, this.#queue.add(this)))
    this.#advance()
  }

  /**
   * Waits until this waiter becomes the first, for at most `ms`. Rejects if `signal` is aborted.
   * @param {number} ms
   * @param {AbortSignal} signal
   */
  async awaitTurn(ms, signal) {
    try {
      await within(ms, signal, () => new Promise((resolve) => (this.#wake = () => resolve(null))))
    } catch (error) {
      if (!(error instanceof Overdue)) throw error
    }
  }

  leave() {
    this.#queue.delete(this)
    this.#advance()
  }

  /** Gives the first waiter its turn, or removes the queue if it is empty. */
  #advance() {
    const [first] = this.#queue
    if (first) {
      first.isFirst = true
      first.#wake()
    } else {
      this.#queues.delete(this.#lock)
    }
  }
}
