// Elects the leader, the one tab that syncs a local copy. Among the tabs with the highest rank, the
// tab that was opened or shown last leads. The other tabs queue for a lock. A frozen tab keeps
// its locks, so they also ping the leader, and take over if it does not respond.

import { Condition } from './condition.js'
import { ACCESS_CHECK_INTERVAL_MS, LEADER_PING_MS } from './limits.js'

/**
 * The ranks of tabs in the leader election. A tab's rank says how much of the syncing it can do
 * with its credentials and its `merge` function. A higher rank takes over from a lower rank.
 */
export const RANK = { cannotRead: 0, cannotWrite: 1, cannotMerge: 2, full: 3 }

/**
 * Returns the rank that a tab with these options has while its credentials work. It is higher if the
 * tab has a `merge` function.
 *
 * @param {import('./disk.js').Options} options
 */
export function bestRankOf({ merge }) {
  return merge ? RANK.full : RANK.cannotMerge
}

/** The sync status that a new leader reports while it connects. */
const CONNECTING = { live: false, offline: false, error: undefined, failedSyncs: undefined }

export class Leadership {
  /**
   * The leader tab's sync status and `rank`. It is broadcast to the other tabs instead of being
   * stored, because the disk may be full. Calls of `sync` with a number up to `failedSyncs.asked`
   * fail with `failedSyncs.error`.
   */
  report = CONNECTING
  /**
   * This tab's `RANK`. It decreases only while the tab is the leader, because only then are its
   * credentials used to sync.
   */
  rank
  #syncer
  #storage
  #name
  #closed
  #onReport
  #channel
  /**
   * Aborting this controller ends this tab's term as the leader, or its wait to become the leader.
   */
  #term = new AbortController()
  #isLeading = false
  #steals = true
  #hasHeardLeader = true
  #isSuspended = false
  #resumption = new Condition()
  /** The promise of the current term, or of the wait for it. */
  #turn

  constructor({ storage, name, closed }, syncer, onReport) {
    this.#storage = storage
    this.rank = syncer.bestRank
    this.#syncer = syncer
    this.#name = `leader of ${name}`
    this.#closed = closed
    this.#onReport = onReport
    this.#channel = storage.channel(this.#name)
    this.#channel.onmessage = ({ data }) => this.#hear(data)

    // After any of these events a connection may be dead, and a hidden tab's timers are slow to
    // notice.
    const on = (target, type, listener) =>
      target?.addEventListener?.(type, listener, { signal: closed })
    on(globalThis, 'online', () => this.networkChanged())
    on(globalThis, 'offline', () => this.networkChanged())
    on(globalThis.document, 'visibilitychange', () => document.hidden || this.#onShown())
    // Step down, because a frozen tab would keep using some of the site's few connections.
    on(globalThis.document, 'freeze', () => this.#term.abort())

    // Without tabs, no leader can freeze, and an idle local copy has no timer that runs often.
    const pings = storage.hasTabs ? setInterval(() => this.#ping(), LEADER_PING_MS) : undefined
    const checks = setInterval(() => this.#checkAccess(), ACCESS_CHECK_INTERVAL_MS)
    closed.addEventListener('abort', () => {
      clearInterval(checks)
      clearInterval(pings)
      this.#term.abort()
      this.#channel.close()
      this.#resumption.notify()
    })
  }

  /** Runs the syncer whenever this tab becomes the leader, until the copy is closed. */
  async run() {
    while (!this.#closed.aborted) {
      if (this.#isSuspended) {
        await this.#resumption.until(() => !this.#isSuspended || this.#closed.aborted)
        continue
      }
      this.#term = new AbortController()
      const { signal } = this.#term
      const options = this.#steals ? { steal: true } : { signal }
      this.#steals = false

      const publish = (fields) => signal.aborted || this.#publish(fields)
      try {
        this.#turn = this.#storage.lock(this.#name, options, () => {
          this.#isLeading = !signal.aborted
          publish({ ...CONNECTING, rank: this.#syncer.bestRank })
          return this.#syncer.run(signal, publish)
        })
        await this.#turn
      } catch (error) {
        if (error.name !== 'AbortError') throw error
      }
      this.#isLeading = false
      this.#hasHeardLeader = true
      this.#term.abort()
    }
  }

  /**
   * Resets a non-leader tab's rank to its best rank, so that its credentials are tried again. Takes
   * over if the tab then outranks the leader.
   */
  restoreRank() {
    if (this.#isLeading) return
    this.rank = this.#syncer.bestRank
    if (this.rank > this.report.rank) this.#takeOver()
  }

  /** Ends this tab's term, and keeps it from leading until `resume`. */
  async suspend() {
    this.#isSuspended = true
    this.#term.abort()
    this.report = CONNECTING
    this.#onReport()
    await this.#turn?.catch(() => {})
  }

  resume() {
    this.#isSuspended = false
    this.restart()
    this.#resumption.notify()
  }

  /** Begins a new term in this tab, which has new connections and no backoff. */
  restart() {
    this.rank = this.#syncer.bestRank
    this.#takeOver()
  }

  networkChanged() {
    if (this.#isLeading) this.#takeOver()
    else this.#checkAccess()
  }

  #onShown() {
    if (this.#syncer.bestRank >= this.report.rank) this.#takeOver()
  }

  /**
   * Tests this tab's credentials with a read, if the tab could outrank the leader, and restores its
   * rank if the read succeeds. The test runs without taking over, so a tab whose user is signed out
   * does not interrupt the leader.
   */
  async #checkAccess() {
    if (this.#isSuspended) return
    // A successful read does not prove write access, so do not interrupt a leader whose writes
    // succeed.
    if (this.rank === RANK.cannotWrite && !this.#syncer.hasBlockedItems) return

    const mayDoBetter = !this.#isLeading && this.#syncer.bestRank > this.report.rank
    if (mayDoBetter && (await this.#syncer.canRead())) this.restoreRank()
  }

  #takeOver() {
    this.#steals = true
    this.#term.abort()
  }

  #ping() {
    if (this.#isLeading || this.#isSuspended) return
    if (!this.#hasHeardLeader) return this.#takeOver()
    this.#hasHeardLeader = false
    this.#channel.postMessage('ping')
  }

  #hear(message) {
    if (this.#isLeading) {
      if (message === 'ping') this.#channel.postMessage(this.report)
    } else if (message !== 'ping') {
      this.#hasHeardLeader = true
      if (this.rank > message.rank && !this.#isSuspended) return this.#takeOver()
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
