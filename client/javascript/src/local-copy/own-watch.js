// One connection on which a copy fetches its changes. It reads one step ahead, and frees the
// connection by itself, however long the copy's disk or `merge` take.

import { Condition } from './condition.js'
import { CATCH_UP_TURN_MS, QUIET_BEFORE_IDLE_MS, STEP_MAX } from './limits.js'
import { sizeOf } from './record.js'

export class OwnWatch {
  #network
  #signal
  #endTurn
  #over = new AbortController()
  #condition = new Condition()
  #inbox = []
  #inboxBytes = 0
  #failure
  #hasSlot = false
  #quietTimer

  /** The caller has a turn of the network, which the watch ends. */
  constructor(network, endTurn, signal) {
    this.#network = network
    this.#endTurn = endTurn
    this.#signal = signal
    signal.addEventListener('abort', () => this.#close())
  }

  /** Arrays of changes. They end when the partition is quiet, or others need the connection. */
  async *changes(partitionKey, cursor) {
    this.#signal.throwIfAborted()
    this.#listen(partitionKey, cursor).then(() => this.#close(), (error) => this.#close(error))

    for (;;) {
      await this.#condition.until(
        () => this.#inbox.length || this.#over.signal.aborted,
        this.#signal,
      )
      if (!this.#inbox.length) break
      this.#inboxBytes = 0
      this.#condition.notify()
      yield this.#inbox.splice(0)
    }
    if (this.#failure) throw this.#failure
  }

  async #listen(partitionKey, cursor) {
    const { signal } = this.#over
    const hasRoom = () => this.#inbox.length < STEP_MAX.items && this.#inboxBytes < STEP_MAX.bytes
    let turnEnd

    for await (const change of this.#network.watch([partitionKey], cursor, signal)) {
      this.#inbox.push(change)
      this.#inboxBytes += sizeOf(change.item?.values ?? [])
      this.#condition.notify()

      if (change.kind === 'ready' && !this.#hasSlot) {
        this.#hasSlot = await this.#network.reserveSlot('own', signal)
        if (!this.#hasSlot) return
        this.#endTurn()
      }
      if (this.#hasSlot && change.kind !== 'cursor') this.#closeWhenQuiet()

      // A turn ends only at a new cursor, so that each makes progress.
      turnEnd ??= performance.now() + CATCH_UP_TURN_MS
      const isTurnOver = change.cursor !== cursor && performance.now() > turnEnd
      if (isTurnOver && this.#isInTheWay()) return
      cursor = change.cursor

      while (!hasRoom()) {
        const isStuck = !(await this.#condition.until(hasRoom, signal, CATCH_UP_TURN_MS))
        if (isStuck && this.#isInTheWay()) return
      }
    }
  }

  #isInTheWay() {
    return !this.#hasSlot && this.#network.isTurnAwaited
  }

  #closeWhenQuiet() {
    clearTimeout(this.#quietTimer)
    this.#quietTimer = setTimeout(() => this.#close(), QUIET_BEFORE_IDLE_MS)
  }

  #close(failure) {
    if (this.#over.signal.aborted) return
    this.#failure = failure
    this.#over.abort()
    clearTimeout(this.#quietTimer)
    this.#endTurn()
    this.#condition.notify()
  }
}
