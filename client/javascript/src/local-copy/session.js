// What the receiver and the sender share while their tab is the one that syncs.

import { randomName } from '../encoding.js'
import { Conflict, Denied, isTransient, SlowDown } from '../errors.js'
import { Partition } from '../partition.js'
import { pause } from '../time.js'
import { RANK } from './leadership.js'
import { BACKOFF_MS, LAG_MAX_MS, LOSSES } from './limits.js'
import { Turns } from './turns.js'

export class Session {
  turns = new Turns()
  receiving = new Failures()
  sending = new Failures()
  /** Whether the copy has caught up, and no watch has failed or begun a listing since. */
  isFollowing = false
  /** Whether the receiver is catching up, or has changes to apply. */
  isReceiving = false
  /** Whether `merge` has been given the conflicts that earlier sessions left. */
  hasMergedBacklog = false
  /** Whether a batch was refused for lack of access, and none has been applied since. */
  isWriteDenied = false
  #bestRank
  #lagTimer
  #isLagging = false
  #id = randomName()
  #over = new AbortController()
  #publish

  /** `term` ends it, and `publish` tells all tabs how it goes. */
  constructor(partition, disk, bestRank, term, publish) {
    this.partition = partition
    this.caller = Partition.callerOf(partition)
    this.disk = disk
    this.signal = this.#over.signal
    this.#bestRank = bestRank
    this.#publish = publish
    term.addEventListener('abort', () => this.end(), { signal: this.signal })
  }

  get rank() {
    if ([this.receiving.last, this.sending.last].some(isLackOfAccess)) return RANK.cannotRead
    return this.isWriteDenied ? RANK.cannotWrite : this.#bestRank
  }

  /** Shuts out the session before, whose tab may thaw in the middle of anything. */
  async begin() {
    const claim = (step) => {
      this.signal.throwIfAborted()
      step.state.leader = this.#id
      // This tab's credentials may allow what the last leader's did not.
      step.retry(['AccessDenied'])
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
    this.#over.abort()
  }

  /** A step that fails once another session has begun. */
  write(work, durability = 'relaxed') {
    return this.disk.write((step) => {
      if (step.state.leader !== this.#id) this.end()
      this.signal.throwIfAborted()
      return work(step)
    }, durability)
  }

  /** Waits until `test` holds for the state, or for at most `timeoutMs`. */
  until(test, timeoutMs) {
    return this.disk.condition.until(() => test(this.disk.state), this.signal, timeoutMs)
  }

  /** Brings `status` up to date. */
  report() {
    const error = this.receiving.last ?? this.sending.last ?? this.#contention()
    const offline = isOutage(error)
    this.#timeLag()
    const live = this.isFollowing && !this.#isLagging && !error
    this.#publish({ live, offline, error: error && summaryOf(error), rank: this.rank })
    this.disk.condition.notify()
  }

  /**
   * `asked` counts the calls of `sync` from before the attempt. Later ones get their own attempt.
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

/** What tabs can share of an error. */
export function summaryOf({ name, code, message }) {
  return { name, code: typeof code === 'string' ? code : '', message }
}

function isLackOfAccess(error) {
  return error instanceof Denied || error?.code === 'NoCredentials'
}

function isOutage(error) {
  return isTransient(error) && error.code !== 'CorsBlocked'
}

/** The attempts in a row that have failed in one direction. */
class Failures {
  count = 0
  last

  clear() {
    this.count = 0
    this.last = undefined
  }
}
