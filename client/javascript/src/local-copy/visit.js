// A visit syncs one partition of a prefix, with the same sender and receiver as a copy of that
// partition alone. The directory begins it when the partition has changed or has edits, and ends it
// when nothing is left to do.

import { QUIET_BEFORE_IDLE_MS } from './limits.js'
import { PartitionDisk } from './partition-disk.js'
import { schedule } from './session.js'
import { hasSendable, isPending } from './state.js'
import { Syncer } from './syncer.js'

/**
 * A listed tag that is not yet known to match the partition's items on this device.
 *
 * @typedef {object} Candidate
 * @property {string} tag
 * @property {number} [batches] The state's `batches` when the first watch after the listing began.
 * @property {number} [changes] The state's `changes` when such a watch first caught up.
 */

export class Visit {
  /** @type {{ offline?: boolean, isLagging?: boolean, error?: object, rank?: number }} */
  report = {}
  /** Whether the tag watch has named the partition since its own watch last began. */
  isChanged = false
  /** The calls of `sync` up to this number fail if the visit fails. */
  asked = 0
  /** The partition's `asked` that an attempt must have seen for its failure to count. */
  ticket = 0
  #disk
  #candidates
  #over = new AbortController()
  /** @type {Candidate | undefined} */
  #candidate
  /** @type {AbortSignal | undefined} Is aborted when the receiver's wait for a change ends. */
  #idling
  #wasPending = false
  /** The number of `QUIET_BEFORE_IDLE_MS` periods that are running. */
  #lingers = 0

  /**
   * @param {import('./session.js').Session} parent The directory's session.
   * @param {import('../partition.js').Partition} partition
   * @param {Map<string, Candidate>} candidates The directory's candidates, by partition key.
   * @param {(failure?: { error: object, rank: number }) => void} onReport Gets a failure if waiting
   *   calls of `sync` must fail.
   */
  constructor(parent, partition, candidates, onReport) {
    const { disk } = parent
    this.parent = parent
    this.#disk = new PartitionDisk(disk, partition.key)
    this.#candidates = candidates
    this.asked = disk.state.asked
    const { signal } = this.#over
    signal.addEventListener('abort', disk.hold(partition.key))

    const publish = (/** @type {any} */ { failedSyncs, ...fields }) => {
      if (signal.aborted) return
      Object.assign(this.report, fields)
      onReport(failedSyncs?.asked >= this.ticket ? failedSyncs : undefined)
    }
    new Syncer(partition, this.#disk, this).run(signal, publish).catch((error) => disk.close(error))
  }

  /** Whether the partition has caught up, and has nothing that could be sent now. */
  get isSettled() {
    const isIdle = this.#idling?.aborted === false && !this.isChanged
    return isIdle && !this.#disk.state.batch && !hasSendable(this.#disk.state)
  }

  /** Whether the partition fails for a reason of its own, so that others need not wait for it. */
  get isStuck() {
    return Boolean(this.report.error) && !this.report.offline
  }

  get hasCursor() {
    return Boolean(this.#disk.state.position.cursor)
  }

  /**
   * Returns whether the visit should go on for the sake of edits. It lingers after the last edit is
   * sent, because a user who has made one edit usually makes more.
   */
  checkEdits() {
    const wasPending = this.#wasPending
    this.#wasPending = isPending(this.#disk.state)
    if (wasPending && !this.#wasPending) {
      this.#lingers++
      schedule(QUIET_BEFORE_IDLE_MS, this.#over.signal, () => {
        this.#lingers--
        this.#disk.condition.notify()
      })
    }
    return this.#wasPending || this.#lingers > 0
  }

  /** Is called by the receiver just before it opens a watch. */
  beginWatch() {
    const { state, partitionKey } = this.#disk
    this.isChanged = false
    if (state.batch) this.#candidates.delete(partitionKey)
    this.#candidate = this.#candidates.get(partitionKey)
    if (this.#candidate) this.#candidate.batches ??= state.batches
  }

  /**
   * Is called by the receiver when its watch has caught up. Waits until the partition has changed.
   *
   * @param {AbortSignal} signal
   */
  async idle(signal) {
    if (this.#candidate) this.#candidate.changes ??= this.#disk.state.changes
    this.#idling = signal
    this.#disk.condition.notify()
    await this.#disk.condition.until(() => this.isChanged, signal)
  }

  end() {
    this.#over.abort()
  }
}
