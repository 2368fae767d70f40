// A watch connection that fetches the changes of a single local copy. It buffers up to one step's
// worth of changes, and releases the connection by itself, however slow the disk or `merge` is.

import { Condition } from './condition.js'
import { CATCH_UP_TURN_MS, QUIET_BEFORE_IDLE_MS, STEP_MAX } from './limits.js'
import { sizeOf } from './record.js'

export class OwnWatch {
  #network
  #signal
  #endTurn
  #mayStayOpen
  #over = new AbortController()
  #condition = new Condition()
  #inbox = []
  #inboxBytes = 0
  #failure
  #hasSlot = false
  #quietTimer

  /**
   * Creates an unopened watch. The caller must first wait for its turn to use a connection
   * (`Network.takeTurn`). The watch calls `endTurn` when it no longer needs the turn. Unless it
   * `mayStayOpen`, the watch ends when it has caught up.
   */
  constructor(network, endTurn, signal, { mayStayOpen }) {
    this.#mayStayOpen = mayStayOpen
    this.#network = network
    this.#endTurn = endTurn
    this.#signal = signal
    signal.addEventListener('abort', () => this.close())
  }

  /**
   * Opens the watch, and yields its changes in arrays. Ends when the partition has been quiet for a
   * while, or when the connection is needed for other local copies.
   */
  async *changes(scope, cursor) {
    this.#signal.throwIfAborted()
    this.#listen(scope, cursor).then(() => this.close(), (error) => this.close(error))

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

  async #listen(scope, cursor) {
    const { signal } = this.#over
    const hasRoom = () => this.#inbox.length < STEP_MAX.items && this.#inboxBytes < STEP_MAX.bytes
    // Hand over changes that have arrived together at once, so that one step stores them.
    const handOver = () => this.#condition.notify()
    let turnEnd

    for await (
      const change of this.#network.watch(scope, cursor, signal, { onDrained: handOver })
    ) {
      this.#inbox.push(change)
      this.#inboxBytes += sizeOf(change.item?.values ?? [])
      if (change.kind === 'ready' || !hasRoom()) handOver()

      if (change.kind === 'ready' && !this.#hasSlot) {
        this.#hasSlot = this.#mayStayOpen && await this.#network.reserveSlot('own', signal)
        if (!this.#hasSlot) return
        this.#endTurn()
      }
      if (this.#hasSlot && change.kind !== 'cursor') this.#closeWhenQuiet()

      // End a turn only after the cursor has advanced, so that every turn makes progress.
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
    this.#quietTimer = setTimeout(() => this.close(), QUIET_BEFORE_IDLE_MS)
  }

  /** Releases the connection. `changes` still yields what has already arrived. */
  close(failure) {
    if (this.#over.signal.aborted) return
    this.#failure = failure
    this.#over.abort()
    clearTimeout(this.#quietTimer)
    this.#endTurn()
    this.#condition.notify()
  }
}
