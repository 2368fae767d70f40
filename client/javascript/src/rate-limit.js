// A rate limiter with one counter per key and window. The clients in all languages use the same
// operations, so they can share a limit.

import { checkCount, checked, checkKey } from './arguments.js'
import { InvalidRequest, refusedFor } from './errors.js'
import { Partition } from './partition.js'
import { roundSeconds } from './time.js'

export class RateLimit {
  #caller
  #partition
  #limit
  #window

  constructor(partition, options) {
    checkCount('RateLimit', arguments, 2)
    this.#caller = Partition.callerOf(partition, 'RateLimit')
    const { limit, window } = checked('RateLimit', options, ['limit', 'window'])
    if (!limit || !window) {
      throw new InvalidRequest('a RateLimit needs a positive `limit`, and a `window` in seconds')
    }
    this.#partition = partition
    this.#limit = limit
    this.#window = window
  }

  get [Symbol.toStringTag]() {
    return 'RateLimit'
  }

  async hit(key, options) {
    checkCount('hit', arguments, 2)
    const { cost = 1, signal } = checked('hit', options, ['cost', 'signal'])
    if (cost > this.#limit) {
      throw new InvalidRequest(`a cost of ${cost} never fits into a limit of ${this.#limit}`)
    }
    try {
      const used = await this.#partition.incr(this.#counter(key), {
        by: cost,
        max: this.#limit,
        expiresIn: this.#window,
        signal,
      })
      return { allowed: true, remaining: this.#limit - used, retryAfter: 0 }
    } catch (error) {
      const { expires = Infinity } = refusedFor('aboveMax', error)
      return {
        allowed: false,
        remaining: 0,
        retryAfter: roundSeconds(Math.min(expires - this.#caller.now() / 1000, this.#window)),
      }
    }
  }

  async reset(key, options) {
    checkCount('reset', arguments, 2)
    await this.#partition.delete(this.#counter(key), checked('reset', options, ['signal']))
  }

  /**
   * Returns the sort key of the counter for `key`. It includes the limit and the window, so that
   * different rate limits on one key do not share a counter. The window is rounded up to
   * milliseconds, as in the other clients.
   */
  #counter(key) {
    return `${checkKey(key)}/${this.#limit}/${Math.ceil(Math.round(this.#window * 100_000) / 100)}`
  }
}
