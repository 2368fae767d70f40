// Shares a browser's connections among the local copies of a bucket. With HTTP/1.1, all tabs of a
// site have only six connections together. A watch needs a "turn" while it catches up, and a "slot"
// to stay open afterwards. Both are limited by `CONNECTIONS_MAX`.

import { inAnswer } from '../call.js'
import { isTransient, Unavailable } from '../errors.js'
import { tryReserveSlot } from '../exchange.js'
import { PROBE_TIMEOUT_MS } from '../limits.js'
import { isCrossOrigin } from '../runtime.js'
import { changesOf, watchCall } from '../watch.js'
import { Condition } from './condition.js'
import { CONNECTIONS_MAX } from './limits.js'
import { SharedStream } from './shared-stream.js'

const networks = new WeakMap()

export class Network {
  sharedStream = new SharedStream(this)
  #caller
  /**
   * The queue of watches that need to catch up. The first entries have a turn and may connect, and
   * the rest are waiting.
   */
  #queue = []
  #queueMoved = new Condition()
  /**
   * The origins that answered a probe right after a request to them had failed, which suggests a
   * missing CORS rule.
   */
  #suspected = new Set()

  static of(caller) {
    if (!networks.has(caller)) networks.set(caller, new Network(caller))
    return networks.get(caller)
  }

  constructor(caller) {
    this.#caller = caller
  }

  /**
   * Opens one watch connection with the fields `scope` in its request, and yields its changes. Does
   * not reconnect, and always ends by throwing. `listeners` has the call's `onBytes` and `onDrained`.
   */
  async *watch(scope, cursor, signal, listeners) {
    const call = {
      ...watchCall(scope, cursor, !scope.tags, signal),
      needsNoSlot: true,
      ...listeners,
    }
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

  /**
   * Returns the reset with which a watch from `eventId` would begin, or undefined if the server
   * still has everything that the id covers.
   */
  async resetFor(partitionKey, eventId, signal) {
    for await (const first of this.watch({ partitions: [partitionKey] }, eventId, signal)) {
      return first.kind === 'reset' ? first : undefined
    }
  }

  /**
   * Waits until a watch may use a connection to catch up, and returns a function that ends this
   * turn. Aborting `signal` also ends the turn.
   */
  async takeTurn(signal) {
    const turn = { failure: undefined }
    const end = () => {
      this.#queue = this.#queue.filter((other) => other !== turn)
      this.#queueMoved.notify()
    }
    const { turns } = this.#limits()
    this.#queue.push(turn)
    signal.addEventListener('abort', end)

    try {
      await this.#queueMoved.until(() => turn.failure || this.#queue.indexOf(turn) < turns, signal)
      if (turn.failure) throw turn.failure
      return end
    } catch (error) {
      end()
      throw error
    }
  }

  get isTurnAwaited() {
    return this.#queue.length > this.#limits().turns
  }

  /**
   * Tries to reserve a connection slot for a watch of this `kind` (`'own'` or `'shared'`) until
   * `signal` is aborted. Returns whether it got a slot, and may therefore stay open.
   */
  async reserveSlot(kind, signal) {
    const release = await tryReserveSlot(this.#caller.endpoint, this.#limits().slots[kind])
    if (!release) return false
    if (signal.aborted) release()
    else signal.addEventListener('abort', release)
    return true
  }

  /**
   * Returns the result of the promise `request`. If no node responded, checks whether a missing
   * CORS rule is the cause, fails the watches that are queued for a turn, and throws the most
   * specific error.
   */
  async diagnosed(request) {
    try {
      const result = await request
      this.#suspected.clear()
      return result
    } catch (cause) {
      const isUnanswered = isTransient(cause) && !cause.status && !cause.code
      if (!isUnanswered) throw cause

      // Fail the queued copies too, so that they need not discover the outage one by one.
      const error = (await this.#corsError(cause)) ?? cause
      for (const turn of this.#queue) turn.failure = error
      this.#queueMoved.notify()
      throw error
    }
  }

  /**
   * Returns a `CorsBlocked` error if a missing CORS rule probably caused the failure `cause`, and
   * otherwise undefined.
   *
   * A script sees the same error for a network failure, a proxy's error page and a missing CORS
   * rule. So this probes `HEAD /`, which a node allows for any site. The probe must succeed after
   * two failures in a row, because the first time the node may just have come back.
   */
  async #corsError(cause) {
    const { origin } = this.#caller.endpoint
    if (!isCrossOrigin(origin) || !(cause.cause instanceof TypeError)) return undefined

    const wasSuspected = this.#suspected.has(origin)
    try {
      const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS)
      await fetch(origin, { method: 'HEAD', cache: 'no-store', signal })
      this.#suspected.add(origin)
    } catch {
      this.#suspected.delete(origin)
      return undefined
    }
    if (!wasSuspected) return undefined

    const page = globalThis.location.origin
    const message = `${origin} answers, but without the CORS headers that ${page} needs: ` +
      `set a rule with \`troupe bucket cors ${this.#caller.bucket}\``
    return new Unavailable(message, { code: 'CorsBlocked', cause })
  }

  /**
   * Returns the connection limits for the endpoint's HTTP version. Assumes HTTP/1.1 if the version
   * is unknown: a browser reveals it only for the page's own origin, and for origins that allow
   * resource timing.
   */
  #limits() {
    const url = `${this.#caller.endpoint.origin}/`
    const isMultiplexed = (performance.getEntries?.() ?? [])
      .some(({ name, nextHopProtocol }) => name.startsWith(url) && /^h[23]/.test(nextHopProtocol))
    return isMultiplexed ? CONNECTIONS_MAX.http2 : CONNECTIONS_MAX.http1
  }
}
