// Which tab syncs a copy: among those of the highest rank, the one that was opened or shown last.
// The others wait in line for a Web Lock. A frozen tab keeps its locks, so they also ping the
// leader, and take over if it is silent.

import { ACCESS_CHECK_INTERVAL_MS, LEADER_PING_MS } from './limits.js'

/** How much of the leader's work a tab can do with its credentials and its `merge`. */
export const RANK = { cannotRead: 0, cannotWrite: 1, cannotMerge: 2, full: 3 }

/** The `report` while a new leader connects. */
const CONNECTING = { live: false, offline: false, error: undefined, failedSyncs: undefined }

export class Leadership {
  /**
   * How the leader's syncing goes, and its `rank`. It is kept off the disk, which may be full. The
   * calls of `sync` up to the number `failedSyncs.asked` end with `failedSyncs.error`.
   */
  report = CONNECTING
  /** This tab's. It falls only while the tab leads, because only then are its credentials used. */
  rank
  #syncer
  #name
  #closed
  #onReport
  #channel
  /** Ends this tab's time as the leader, or its wait for that. */
  #term = new AbortController()
  #isLeading = false
  #steals = true
  #hasHeardLeader = true

  constructor(name, closed, syncer, onReport) {
    this.rank = syncer.bestRank
    this.#syncer = syncer
    this.#name = `leader of ${name}`
    this.#closed = closed
    this.#onReport = onReport
    this.#channel = new BroadcastChannel(this.#name)
    this.#channel.onmessage = ({ data }) => this.#hear(data)

    // A connection may be dead after any of these, and a hidden tab's timers are slow.
    const on = (target, type, listener) =>
      target?.addEventListener(type, listener, { signal: closed })
    on(globalThis, 'online', () => this.#onNetworkChange())
    on(globalThis, 'offline', () => this.#onNetworkChange())
    on(globalThis.document, 'visibilitychange', () => document.hidden || this.#onShown())
    // Otherwise a frozen tab would keep some of the site's few connections.
    on(globalThis.document, 'freeze', () => this.#term.abort())

    const pings = setInterval(() => this.#ping(), LEADER_PING_MS)
    const checks = setInterval(() => this.#checkAccess(), ACCESS_CHECK_INTERVAL_MS)
    closed.addEventListener('abort', () => {
      clearInterval(checks)
      clearInterval(pings)
      this.#term.abort()
      this.#channel.close()
    })
  }

  /** Runs the syncer whenever this tab becomes the leader, until the copy is closed. */
  async run() {
    while (!this.#closed.aborted) {
      this.#term = new AbortController()
      const { signal } = this.#term
      const options = this.#steals ? { steal: true } : { signal }
      this.#steals = false

      const publish = (fields) => signal.aborted || this.#publish(fields)
      try {
        await navigator.locks.request(this.#name, options, () => {
          this.#isLeading = !signal.aborted
          publish({ ...CONNECTING, rank: this.#syncer.bestRank })
          return this.#syncer.run(signal, publish)
        })
      } catch (error) {
        if (error.name !== 'AbortError') throw error
      }
      this.#isLeading = false
      this.#hasHeardLeader = true
      this.#term.abort()
    }
  }

  /** Gives the credentials of a tab that does not lead a new chance. */
  restoreRank() {
    if (this.#isLeading) return
    this.rank = this.#syncer.bestRank
    if (this.rank > this.report.rank) this.#takeOver()
  }

  #onNetworkChange() {
    if (this.#isLeading) this.#takeOver()
    else this.#checkAccess()
  }

  #onShown() {
    if (this.#syncer.bestRank >= this.report.rank) this.#takeOver()
  }

  /** It asks without leading, so a tab whose sign-in has ended interrupts no other. */
  async #checkAccess() {
    // A read says nothing about writes, so it is no reason to interrupt a leader whose writes pass.
    if (this.rank === RANK.cannotWrite && !this.#syncer.hasBlockedItems) return

    const mayDoBetter = !this.#isLeading && this.#syncer.bestRank > this.report.rank
    if (mayDoBetter && (await this.#syncer.canRead())) this.restoreRank()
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
      if (this.rank > message.rank) return this.#takeOver()
      this.report = message
      this.#onReport()
    }
  }

  #publish(fields) {
    const report = { ...this.report, ...fields }
    this.rank = report.rank
    if (JSON.stringify(report) === JSON.stringify(this.report)) return
    this.report = report
    this.#channel.postMessage(report)
    this.#onReport()
  }
}
