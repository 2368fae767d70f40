// The state that the receiver and the sender share while their tab is the leader, the one tab that
// syncs. The directory of a prefix has a session of its own, whose `disk` is the whole `Disk`.

import { ENDED_CREDENTIALS } from '../call.js'
import { randomName } from '../encoding.js'
import { Conflict, Denied, isTransient, SlowDown, Unavailable } from '../errors.js'
import { callerOf } from '../prefix.js'
import { backoff, pause } from '../time.js'
import { RANK } from './leadership.js'
import { BACKOFF_MS, LAG_MAX_MS, LOSSES, SILENCE_UNTIL_OFFLINE_MS } from './limits.js'
import { Turns } from './turns.js'

export class Session {
  turns = new Turns()
  receiving = new Failures()
  sending = new Failures()
  /** Whether the local copy has caught up, and no watch has failed or been reset since. */
  isFollowing = false
  /** Whether the receiver is catching up, or has changes to apply. */
  isReceiving = false
  /** Whether `merge` has been called for the conflicts that earlier sessions left unmerged. */
  hasMergedBacklog = false
  /** The number of keys with which the unreadable items were last tried. */
  triedKeyVersion
  /** Whether a batch was rejected with `AccessDenied`, and no batch has been applied since. */
  isWriteDenied = false
  /** In a directory's session without encryption, the prefixes of the rings that it has listed. */
  listedRings = new Set()
  #bestRank
  #lagTimer
  #isLagging = false
  #id = randomName()
  #over = new AbortController()
  #publish
  #parent

  /**
   * Creates a sync session, which ends when the signal `term` is aborted. `publish` broadcasts the
   * sync status to all tabs. In a copy of a prefix, the session of a partition has the directory's
   * session as its `parent`, and may write for as long as that session may.
   */
  constructor(partition, disk, bestRank, term, publish, parent) {
    this.#parent = parent
    this.partition = partition
    this.caller = callerOf(partition)
    this.disk = disk
    this.signal = this.#over.signal
    this.#bestRank = bestRank
    this.#publish = publish
    term.addEventListener('abort', () => this.end(), { signal: this.signal })
  }

  get isUnderListedRing() {
    const prefixes = [...this.#parent?.listedRings ?? []]
    return prefixes.some((prefix) => this.partition.key.startsWith(prefix))
  }

  get rank() {
    if ([this.receiving.last, this.sending.last].some(isLackOfAccess)) return RANK.cannotRead
    return this.isWriteDenied ? RANK.cannotWrite : this.#bestRank
  }

  /**
   * Records this session as the leader in the stored state, and retries until that succeeds. This
   * fences off the previous session, whose frozen tab may resume at any point.
   */
  async begin() {
    if (this.#parent && !this.disk.state.blocked.size) return
    const claim = (step) => {
      this.signal.throwIfAborted()
      step.state.leader = this.#id
      // This tab's credentials may allow writes that the previous leader's did not.
      return step.retry(['AccessDenied'])
    }
    for (;;) {
      try {
        return await this.disk.write(claim, 'relaxed')
      } catch (error) {
        await this.backOff(this.receiving, error, this.disk.state.asked)
      }
    }
  }

  end() {
    clearTimeout(this.#lagTimer)
    this.#over.abort()
  }

  /**
   * Runs `work` in an atomic step, like `Disk.write`. If another session has become the leader,
   * ends this session and throws instead.
   */
  async write(work, durability = 'relaxed') {
    // An ended session must not touch the store, which may be suspended.
    this.signal.throwIfAborted()
    return await this.disk.write((step) => {
      const { leader } = this.#parent ? step.commit.state : step.state
      const owner = this.#parent ?? this
      if (leader !== owner.#id) owner.end()
      this.signal.throwIfAborted()
      return work(step)
    }, durability)
  }

  /** Waits until `test` returns true for the local copy's state, or for at most `timeoutMs`. */
  until(test, timeoutMs) {
    return this.disk.condition.until(() => test(this.disk.state), this.signal, timeoutMs)
  }

  /** Recomputes the sync status, publishes it to all tabs, and wakes waiting tasks. */
  report() {
    const error = this.receiving.last ?? this.sending.last ?? this.#contention()
    const offline = isOutage(error)
    this.#timeLag()
    const live = this.isFollowing && !this.#isLagging && !error
    const isLagging = this.#isLagging
    this.#publish({ live, offline, isLagging, error: error && summaryOf(error), rank: this.rank })
    this.disk.condition.notify()
  }

  /**
   * Records a failed attempt in `failures`, and waits with exponential backoff before the next
   * attempt.
   *
   * `asked` is the number of `sync` calls made before the attempt started. These calls fail with
   * `error`, unless it is an outage or `SlowDown`. The backoff ends early if `sync` is called again
   * or the receiver catches up.
   */
  async backOff(failures, error, asked) {
    this.signal.throwIfAborted()
    failures.last = error
    this.report()
    const mayPass = isOutage(error) || error instanceof SlowDown
    if (!mayPass) {
      this.#publish({ failedSyncs: { asked, rank: this.rank, error: summaryOf(error) } })
    }

    const wasFollowing = this.isFollowing
    const hasNewChance = (state) => state.asked > asked || (this.isFollowing && !wasFollowing)
    const boundMs = Math.min(BACKOFF_MS.longest, BACKOFF_MS.base * 2 ** failures.count++)
    if (error instanceof SlowDown) await pause(error.retryAfter * 1000, this.signal)
    await this.until(hasNewChance, Math.random() * boundMs)
  }

  /** Waits after a watch has failed, as `backOff` does, and renews the credentials if needed. */
  async backOffWatch(error, asked) {
    // A node ends a watch when its credentials become invalid. That is not an outage: the next
    // watch renews the credentials, or is denied.
    const hasOutlivedCredentials = error instanceof Unavailable &&
      [...ENDED_CREDENTIALS, 'AccessDenied'].includes(error.code)
    if (hasOutlivedCredentials) return backoff(1, BACKOFF_MS, this.signal)

    this.isFollowing = false
    if (error instanceof Denied) this.caller.suspectCredentials()
    await this.backOff(this.receiving, error, asked)
    if (error instanceof Denied) await this.caller.renewSuspectCredentials(this.signal)
  }

  /**
   * Reports the local copy as offline if the endpoint does not respond within
   * `SILENCE_UNTIL_OFFLINE_MS`, unless `isReady` returns true or `signal` is aborted by then.
   * Without this, requests on a network that drops packets would take minutes to fail.
   */
  reportSilence(signal, isReady) {
    const began = performance.now()
    schedule(SILENCE_UNTIL_OFFLINE_MS, signal, () => {
      const { origin, answeredAt } = this.caller.endpoint
      if (answeredAt > began || isReady()) return
      this.receiving.last ??= new Unavailable(`${origin} does not answer`)
      this.report()
    })
  }

  #timeLag() {
    if (this.isReceiving || this.turns.lost().length) {
      this.#lagTimer ??= setTimeout(() => {
        this.#isLagging = true
        if (!this.signal.aborted) this.report()
      }, LAG_MAX_MS)
    } else {
      clearTimeout(this.#lagTimer)
      this.#lagTimer = undefined
      this.#isLagging = false
    }
  }

  #contention() {
    const [key] = this.turns.lost(LOSSES.toReport)
    if (!key) return undefined
    const why = 'another writer keeps changing that item first'
    return new Conflict(`the edit of ${JSON.stringify(key)} waits: ${why}`, { code: 'Contended' })
  }
}

/**
 * Returns the name, code and message of an error as a plain object, which can be sent to other
 * tabs.
 */
export function summaryOf({ name, code, message }) {
  return { name, code: typeof code === 'string' ? code : '', message }
}

/** Calls `task` after `ms`, unless `signal` is aborted first. */
export function schedule(ms, signal, task) {
  pause(ms, signal).then(task, () => {})
}

function isLackOfAccess(error) {
  return error instanceof Denied || ['NoCredentials', 'UnknownStore'].includes(error?.code)
}

function isOutage(error) {
  return isTransient(error) && error.code !== 'CorsBlocked'
}

/**
 * The number of consecutive failed attempts and the last error, for either sending or receiving.
 */
class Failures {
  count = 0
  last

  clear() {
    this.count = 0
    this.last = undefined
  }
}
