// Follows the server's tag watch on a prefix, which names the partitions that have changed and sends
// no items. After a reset, it lists every partition with a tag of its content.

import { Unavailable } from '../errors.js'
import { backoff, pause } from '../time.js'
import { BACKOFF_MS, IDLE_SILENCE_MAX_MS, POLL_DELAY_MS } from './limits.js'
import { Network } from './network.js'

/**
 * @typedef {Map<string, string | null>} Listing The tag of each partition that has items, or null
 *   if its tag is not known.
 *
 * @typedef {object} Listener
 * @property {() => void} onOpen Is called before each request.
 * @property {() => void} onReset
 * @property {(partitionKey: string) => void} onChange
 * @property {(listing: Listing | undefined, signal: AbortSignal) => Promise<void>} onReady Is called
 *   when a request has caught up, with the listing if it began with a reset.
 */

export class TagWatch {
  /** Whether the current request has reported all changes that were made before it began. */
  isReady = false
  /** Whether the last request has caught up, and none has failed or been reset since. */
  isConnected = false
  /** The number of `sync` calls that had been made when the current request began. */
  asked = 0
  #session
  #listener
  #network
  #round = new AbortController()
  /** @type {string | undefined} The event id to resume from. A listing is never resumed. */
  #eventId

  /**
   * @param {import('./session.js').Session} session
   * @param {Listener} listener
   */
  constructor(session, listener) {
    this.#session = session
    this.#listener = listener
    this.#network = Network.of(session.caller)
    session.signal.addEventListener('abort', () => this.restart())
  }

  async run() {
    const session = this.#session
    while (!session.signal.aborted) {
      const round = (this.#round = new AbortController())
      try {
        await this.#follow(round)
        this.restart()
      } catch (thrown) {
        const { aborted, reason } = round.signal
        const isSilent = reason instanceof Unavailable
        if (aborted && !isSilent) continue

        // Ignore the failure of a watch that has worked, because its credentials may have expired
        // or its node stopped. The next watch shows whether the problem persists.
        const hasWorked = this.isReady && !isSilent
        this.isConnected = false
        this.restart()
        if (hasWorked) await backoff(1, BACKOFF_MS, session.signal)
        else await session.backOffWatch(isSilent ? reason : thrown, this.asked)
      }
    }
  }

  /** Ends the current request. The next one resumes after the last event. */
  restart() {
    this.isReady = false
    this.#round.abort()
  }

  /** @param {AbortController} round */
  async #follow(round) {
    const { signal } = round
    const session = this.#session
    this.asked = session.disk.state.asked
    this.#listener.onOpen()
    session.reportSilence(signal, () => this.isReady)

    /** @type {Listing | undefined} */
    let listing
    const scope = { prefix: session.partition.key, tags: true }
    const onBytes = watchdog(round)
    for await (const change of this.#network.watch(scope, this.#eventId, signal, { onBytes })) {
      if (change.kind === 'reset') {
        listing = new Map()
        this.#eventId = undefined
        this.isReady = this.isConnected = false
        this.#listener.onReset()
      } else if (change.kind === 'partition') {
        const { partitionKey, tag } = change
        if (listing) listing.set(partitionKey, listing.has(partitionKey) ? null : tag ?? null)
        else this.#listener.onChange(partitionKey)
      } else if (change.kind === 'ready') {
        await this.#listener.onReady(listing, signal)
        signal.throwIfAborted()
        listing = undefined
        this.#eventId = change.cursor
        if (!this.isReady && !(await this.#becomeReady(signal))) break
      }
      if (!listing) this.#eventId = change.cursor
    }
    await pause(POLL_DELAY_MS, signal)
  }

  /**
   * Returns whether the watch has got a slot to stay open.
   *
   * @param {AbortSignal} signal
   */
  #becomeReady(signal) {
    this.isReady = this.isConnected = true
    this.#session.receiving.clear()
    this.#session.report()
    return this.#network.reserveSlot('shared', signal)
  }
}

/**
 * Returns a function to call whenever bytes arrive. After the first call, `round` is aborted with an
 * error if the next call takes longer than `IDLE_SILENCE_MAX_MS`.
 *
 * @param {AbortController} round
 */
function watchdog(round) {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer
  round.signal.addEventListener('abort', () => clearTimeout(timer))
  return () => {
    clearTimeout(timer)
    if (round.signal.aborted) return
    const fail = () => round.abort(new Unavailable('the watch has fallen silent'))
    timer = setTimeout(fail, IDLE_SILENCE_MAX_MS)
  }
}
