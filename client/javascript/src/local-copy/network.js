// How the copies of a bucket share a browser's connections, of which HTTP/1.1 gives all tabs of a
// site six. A watch that catches up takes a turn. One that stays open after that needs a slot.

import { inAnswer } from '../call.js'
import { isTransient, Unavailable } from '../errors.js'
import { tryReserveSlot } from '../exchange.js'
import { PROBE_TIMEOUT_MS } from '../limits.js'
import { changesOf, watchCall } from '../watch.js'
import { Condition } from './condition.js'
import { CONNECTIONS_MAX } from './limits.js'
import { SharedStream } from './shared-stream.js'

const networks = new WeakMap()

export class Network {
  sharedStream = new SharedStream(this)
  #caller
  /** The watches that have a turn, followed by those that wait for one. */
  #line = []
  #lineMoved = new Condition()
  /** The endpoints that answered a probe right after a watch had failed there. */
  #suspected = new Set()

  static of(caller) {
    if (!networks.has(caller)) networks.set(caller, new Network(caller))
    return networks.get(caller)
  }

  constructor(caller) {
    this.#caller = caller
  }

  /** The changes of one connection. It always ends with an error. */
  async *watch(partitions, cursor, signal, onBytes) {
    const call = { ...watchCall({ partitions }, cursor, true, signal), needsNoSlot: true, onBytes }
    const exchange = await this.diagnosed(this.#caller.openStream(call))
    try {
      yield* changesOf(call, exchange, cursor)
    } catch (error) {
      signal.throwIfAborted()
      if (isTransient(error)) this.#caller.avoid(exchange.endpoint)
      throw inAnswer(exchange.response, error)
    } finally {
      exchange.close()
    }
  }

  /** Waits for a turn to catch up, and returns the function that ends it. So does `signal`. */
  async takeTurn(signal) {
    const turn = { failure: undefined }
    const end = () => {
      this.#line = this.#line.filter((other) => other !== turn)
      this.#lineMoved.notify()
    }
    const { turns } = this.#limits()
    this.#line.push(turn)
    signal.addEventListener('abort', end)

    try {
      await this.#lineMoved.until(() => turn.failure || this.#line.indexOf(turn) < turns, signal)
      if (turn.failure) throw turn.failure
      return end
    } catch (error) {
      end()
      throw error
    }
  }

  get isTurnAwaited() {
    return this.#line.length > this.#limits().turns
  }

  /** Whether a watch of this kind, 'own' or 'shared', may stay open until `signal` is aborted. */
  async reserveSlot(kind, signal) {
    const release = await tryReserveSlot(this.#caller.endpoint, this.#limits().slots[kind])
    if (!release) return false
    if (signal.aborted) release()
    else signal.addEventListener('abort', release)
    return true
  }

  /**
   * The result of a request. If no node answers it, the error tells as much as can be found out.
   */
  async diagnosed(request) {
    try {
      const result = await request
      this.#suspected.clear()
      return result
    } catch (cause) {
      const isUnanswered = isTransient(cause) && !cause.status && !cause.code
      if (!isUnanswered) throw cause

      // The copies in line need not find that out one by one.
      const error = (await this.#corsError(cause)) ?? cause
      for (const turn of this.#line) turn.failure = error
      this.#lineMoved.notify()
      throw error
    }
  }

  /**
   * A script sees the same error without a network and without a CORS rule. A probe whose answer it
   * may not read needs no rule. One success proves nothing: the network may just have returned.
   */
  async #corsError(cause) {
    const { origin } = this.#caller.endpoint
    if (origin === location.origin || !(cause.cause instanceof TypeError)) return undefined

    const wasSuspected = this.#suspected.has(origin)
    try {
      const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS)
      await fetch(origin, { mode: 'no-cors', cache: 'no-store', signal })
      this.#suspected.add(origin)
    } catch {
      this.#suspected.delete(origin)
      return undefined
    }
    if (!wasSuspected) return undefined

    const message =
      `${origin} answers, but without the CORS headers that ${location.origin} needs: ` +
      `set a rule with \`troupe bucket cors ${this.#caller.bucket}\`, ` +
      'or check whether a proxy answers in place of the nodes'
    return new Unavailable(message, { code: 'CorsBlocked', cause })
  }

  /** A browser names the protocol only of its own origin, and of one that allows timing. */
  #limits() {
    const url = `${this.#caller.endpoint.origin}/`
    const isMultiplexed = performance.getEntries()
      .some(({ name, nextHopProtocol }) => name.startsWith(url) && /^h[23]/.test(nextHopProtocol))
    return isMultiplexed ? CONNECTIONS_MAX.http2 : CONNECTIONS_MAX.http1
  }
}
