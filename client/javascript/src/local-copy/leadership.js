// Which tab syncs a copy: the one that was opened or shown last. The others wait in line for a Web
// Lock. A frozen tab keeps its locks, so they also ping the leader, and take over if it is silent.

import { LEADER_PING_MS } from './limits.js'

/** The `report` while a new leader connects. */
const CONNECTING = { live: false, offline: false, error: undefined, failedSyncs: undefined }

export class Leadership {
  /**
   * How the leader's syncing goes. It is kept off the disk, which may be full. The calls of `sync`
   * up to the number `failedSyncs.asked` end with `failedSyncs.error`.
   */
  report = CONNECTING
  #name
  #closed
  #onReport
  #channel
  /** Ends this tab's time as the leader, or its wait for that. */
  #term = new AbortController()
  #isLeading = false
  #steals = true
  #hasHeardLeader = true

  constructor(name, closed, onReport) {
    this.#name = `leader of ${name}`
    this.#closed = closed
    this.#onReport = onReport
    this.#channel = new BroadcastChannel(this.#name)
    this.#channel.onmessage = ({ data }) => this.#hear(data)

    // A connection may be dead after any of these, and a hidden tab's timers are slow.
    const on = (target, type, listener) =>
      target?.addEventListener(type, listener, { signal: closed })
    on(globalThis, 'online', () => this.#takeOver())
    on(globalThis, 'offline', () => this.#takeOver())
    on(globalThis.document, 'visibilitychange', () => document.hidden || this.#takeOver())
    // Otherwise a frozen tab would keep some of the site's few connections.
    on(globalThis.document, 'freeze', () => this.#term.abort())

    const pings = setInterval(() => this.#ping(), LEADER_PING_MS)
    closed.addEventListener('abort', () => {
      clearInterval(pings)
      this.#term.abort()
      this.#channel.close()
    })
  }

  /**
   * Calls `sync` whenever this tab becomes the leader, until the copy is closed. It gets the signal
   * that ends its term, and a function that changes fields of the report.
   */
  async run(sync) {
    while (!this.#closed.aborted) {
      this.#term = new AbortController()
      const { signal } = this.#term
      const options = this.#steals ? { steal: true } : { signal }
      this.#steals = false

      const publish = (fields) => signal.aborted || this.#publish(fields)
      try {
        await navigator.locks.request(this.#name, options, () => {
          this.#isLeading = !signal.aborted
          publish(CONNECTING)
          return sync(signal, publish)
        })
      } catch (error) {
        if (error.name !== 'AbortError') throw error
      }
      this.#isLeading = false
      this.#hasHeardLeader = true
      this.#term.abort()
    }
  }

  #takeOver() {
    this.#steals = true
    this.#term.abort()
  }

  #ping() {
    if (this.#isLeading) return
    if (!this.#hasHeardLeader) return this.#takeOver()
    this.#hasHeardLeader = false
    this.#channel.postMessage('ping')
  }

  #hear(message) {
    if (this.#isLeading) {
      if (message === 'ping') this.#channel.postMessage(this.report)
    } else if (message !== 'ping') {
      this.#hasHeardLeader = true
      this.report = message
      this.#onReport()
    }
  }

  #publish(fields) {
    const report = { ...this.report, ...fields }
    if (JSON.stringify(report) === JSON.stringify(this.report)) return
    this.report = report
    this.#channel.postMessage(report)
    this.#onReport()
  }
}
