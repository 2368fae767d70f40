// Sends the local copy's edits, one batch at a time, and completes the pending calls of `sync`.

import { OVERHEAD_BYTES } from '../encryption/cipher.js'
import { PreconditionFailed } from '../errors.js'
import { pause } from '../time.js'
import * as batches from './batches.js'
import { keysOf } from './batches.js'
import { BATCH_DELAY_MS, BATCH_MAX, BROKEN_UPLOADS_MAX, RING_WAIT_MAX_MS } from './limits.js'
import { hasRing, looksEncrypted, NEEDS_KEY } from './plaintext.js'
import { Planner } from './planner.js'
import { rewind } from './position.js'
import { encodeReceipt, shortId } from './receipt.js'
import { same, without } from './record.js'
import * as remote from './remote.js'
import { summaryOf } from './session.js'
import { hasSendable } from './state.js'

export const PASSING_REFUSALS = [
  'AccessDenied',
  'QuotaExceeded',
  'InsufficientStorage',
  'TooManyConcurrentValues',
  'HeldBack',
  'NeedsKey',
]
export const LASTING_REFUSALS = ['EntityTooLarge', 'KeyTooLong', 'Undeliverable']
/**
 * The error codes after which the sender renews its credentials, because new credentials may have
 * more permissions or a higher quota.
 */
const REFUSALS_OF_CREDENTIALS = ['AccessDenied', 'QuotaExceeded']
/**
 * The error codes that apply to every item of a batch, so that splitting the batch would not help.
 */
const REFUSALS_OF_ANY_ITEM = ['AccessDenied', 'InsufficientStorage']

const UNDELIVERABLE = {
  name: 'Unavailable',
  code: 'Undeliverable',
  message: 'uploads of this item are interrupted while small requests succeed: ' +
    "check the proxy's limit on the size of a body",
}

export class Sender {
  #session
  #receiver
  #turns
  #planner
  #hasNewCredentials = false
  #hasJustBrokenOff = false
  /**
   * Maps the sort key of each large item to the number of times that its upload was interrupted.
   */
  #brokenUploads = new Map()

  constructor(session, receiver) {
    this.#session = session
    this.#receiver = receiver
    this.#turns = session.turns
    this.#planner = new Planner(session.disk.options.encryption ? OVERHEAD_BYTES : 0)
  }

  async run() {
    const session = this.#session
    await session.until(() => this.#receiver.hasCheckedReceipt)

    for (;;) {
      await session.until((state) => this.#hasWork(state))
      const { state } = session.disk
      try {
        if (state.batch) await this.#learnOutcome(state.batch)
        else if (hasSendable(state)) await this.#send()
        else await this.#finish()
        session.report()
      } catch (error) {
        await session.backOff(session.sending, error, state.asked)
      }
    }
  }

  #hasWork(state) {
    const hasStaleError = this.#session.sending.last || this.#turns.lost().length
    const isNeeded = hasSendable(state) || isSyncWaiting(state) || hasStaleError
    return state.batch || (this.#hasCaughtUp(state) && isNeeded)
  }

  #hasCaughtUp({ predecessor }) {
    return this.#receiver.isReady && !predecessor
  }

  /**
   * Runs when every edit has been confirmed or rejected. Clears the sending error, and completes
   * the `sync` calls that were made before the current watch started. Restarts the watch if later
   * calls are waiting.
   */
  async #finish() {
    this.#hasNewCredentials = false
    this.#turns.forget(this.#turns.lost())
    this.#session.sending.clear()
    this.#session.report()

    await this.#session.write(({ state }) => {
      if (!this.#hasCaughtUp(state) || hasSendable(state)) return
      if (this.#receiver.asked > state.answered) {
        state.answered = this.#receiver.asked
        state.answeredRank = this.#session.rank
      }
      if (isSyncWaiting(state)) this.#receiver.restart()
    })
  }

  async #send() {
    const session = this.#session
    const { encryption } = session.disk.options
    const mayBeEncrypted = session.disk.state.mayBeEncrypted || session.isUnderListedRing
    let isUnderRing
    if (encryption) {
      // A member may have been removed, or the server may have lost the newest key.
      await encryption.readRing(session.signal)
      await session.until((state) => this.#hasCaughtUp(state), RING_WAIT_MAX_MS)
    } else if (mayBeEncrypted && await looksEncrypted(session.disk, session.isUnderListedRing)) {
      isUnderRing = await hasRing(session.caller, session.partition.key, session.signal)
      await session.until((state) => this.#hasCaughtUp(state), RING_WAIT_MAX_MS)
    }

    const prepared = await session.write((step) => this.#prepare(step, isUnderRing), 'strict')
    // Nothing can be sent now, for example because another device has asked for a turn on the
    // items.
    if (!prepared) return pause(BATCH_DELAY_MS, session.signal)

    const { batch, writes } = prepared
    const sent = await encryption?.sealed(session.partition.key, writes) ?? writes
    await remote.writeBatch(session.partition, sent, session.signal).then(
      (stamp) => this.#confirmed(batch, keysOf(writes), stamp),
      (error) => this.#failed(batch, error),
    )
    session.sending.clear()
  }

  /** `isUnderRing` is the result of `hasRing`, or undefined if the server was not asked. */
  async #prepare(step, isUnderRing) {
    if (!this.#hasCaughtUp(step.state)) return undefined
    const turns = this.#turns
    turns.forget(keysOf((await step.records(turns.lost())).filter((record) => !record.differs)))
    const records = await this.#planner.choose(step, turns.held())
    if (!records.length && !turns.mustAsk) return undefined

    // The encrypted values may have arrived only just now. The next attempt then asks for the ring.
    if (isUnderRing !== false && await looksEncrypted(step, this.#session.isUnderListedRing)) {
      for (const { key } of isUnderRing ? records : []) step.refuse(key, NEEDS_KEY)
      return undefined
    }
    if (await this.#cancelNeedlessDiscards(step, records)) return undefined

    const writes = batches.prepare(step, records)
    const { batch } = step.state
    const keys = keysOf(writes)
    const receipt = await this.#receiptWrite(step, batch.id, keys, turns.askBeside(keys))
    return { batch, writes: [...writes, receipt] }
  }

  /**
   * Cancels the discards among `records` that would remove a value for which the key has arrived
   * since. Returns whether there were any.
   */
  async #cancelNeedlessDiscards(step, records) {
    const { encryption } = this.#session.disk.options
    let hasCancelled = false
    for (const record of records.filter(({ unreadable }) => unreadable)) {
      if (!(await encryption.hasBecomeReadable(step.partitionKey, record))) continue
      step.store(record, record.with({ discardsUnreadable: false }))
      hasCancelled = true
    }
    if (!hasCancelled) return false

    // The items are reported as unreadable again, until the receiver has opened them.
    this.#session.triedKeyVersion = undefined
    this.#receiver.restart()
    return true
  }

  async #receiptWrite(step, batchId, keys, request) {
    const receipt = await batches.receiptFor(step, batchId, keys, this.#session.caller.now())
    const values = [encodeReceipt({ ...receipt, ...request })]
    return { key: step.state.receipt, values, etag: step.state.batch.receiptEtag }
  }

  async #confirmed(batch, keys, stamp) {
    this.#session.isWriteDenied = false
    await this.#session.write((step) => {
      this.#rewind(step)
      return batches.confirm(step, batch, stamp)
    })
    this.#turns.forget(keys)
    for (const key of keys) this.#brokenUploads.delete(key)

    // Wait a little, so that rapid edits such as keystrokes are combined in the next batch.
    const delayMs = BATCH_DELAY_MS * (0.5 + Math.random())
    if (keys.length < BATCH_MAX.items) await this.#session.until(isSyncWaiting, delayMs)
  }

  #failed(batch, error) {
    if (error instanceof PreconditionFailed) {
      return this.#recordContention(batch, error.failed.map(({ sortKey }) => sortKey))
    }
    const refusal = refusalIn(error)
    if (refusal) return this.#refused(batch, refusal)

    this.#hasJustBrokenOff = error.status === undefined
    throw error
  }

  async #recordContention(batch, changed) {
    await this.#session.write((step) => {
      this.#rewind(step)
      step.state.contended = new Set(changed)
      return batches.abandon(step, batch)
    })
    this.#turns.lose(without(changed, [this.#session.disk.state.receipt]))
  }

  async #refused(batch, refusal) {
    const isRetried = REFUSALS_OF_CREDENTIALS.includes(refusal.code) && this.#renewCredentials()
    await this.#session.write(async (step) => {
      if (step.state.batch.hasSkipped) this.#rewind(step)
      const writes = await batches.abandon(step, batch)
      if (isRetried) return
      if (refusal.code === 'AccessDenied') this.#session.isWriteDenied = true

      const records = await step.records(keysOf(writes))
      const canSplit = this.#planner.unitsOf(records).length > 1
      if (canSplit && !REFUSALS_OF_ANY_ITEM.includes(refusal.code)) this.#planner.split(records)
      else await this.#giveUp(step, writes, refusal)
    })
    await this.#session.caller.renewSuspectCredentials(this.#session.signal)
  }

  /**
   * Marks the `writes` of a batch that cannot be split as rejected, unless they can be sent in
   * parts.
   */
  async #giveUp(step, writes, refusal) {
    const isTooLarge = ['EntityTooLarge', UNDELIVERABLE.code].includes(refusal.code)
    if (isTooLarge && this.#planner.sendInParts(await step.records(keysOf(writes)))) return
    for (const write of writes) await this.#markRefused(step, write, refusal)
  }

  /**
   * Marks the credentials for renewal, and returns whether they will be renewed. This happens at
   * most once until all edits have been confirmed or rejected.
   */
  #renewCredentials() {
    if (this.#hasNewCredentials) return false
    this.#hasNewCredentials = true
    return this.#session.caller.suspectCredentials()
  }

  async #markRefused(step, write, refusal) {
    const [record] = await step.records([write.key])
    const isStillWanted = record.differs && same(record.nextValues(), write.values)
    if (!isStillWanted) return

    const keys = [record.key]
    if (refusal.code === 'QuotaExceeded') {
      keys.push(...(await this.#planner.takeLarger(step, record)))
    }
    for (const key of keys) step.refuse(key, refusal)
    this.#turns.forget(keys)
  }

  /**
   * Determines the outcome of a batch whose response never arrived. Tries to cancel the batch,
   * reads the device's receipt, and then confirms or abandons the batch.
   */
  async #learnOutcome(batch) {
    const { partition, disk, signal } = this.#session
    const hasBrokenOffAlone = this.#hasJustBrokenOff
    this.#hasJustBrokenOff = false
    await this.#cancel(batch)
    const { receipt, stamp } = await remote.readReceipt(partition, disk.state.receipt, signal)

    await this.#session.write(async (step) => {
      this.#rewind(step)
      if (await batches.noticeCopy(step, receipt, disk.lastEditAtOpen, stamp)) return
      const lost = await batches.endByReceipt(
        step,
        batch,
        receipt,
        stamp,
        this.#session.caller.now(),
      )
      const records = await step.records(keysOf(lost))
      if (this.#planner.unitsOf(records).length > 1) this.#planner.split(records)
      else if (hasBrokenOffAlone && this.#planner.isLarge(records)) {
        await this.#countBrokenUpload(step, lost)
      }
    })
  }

  /**
   * Cancels the batch in flight by overwriting the device's receipt, so that a delayed request for
   * the batch fails its condition. Does not throw if the server rejects the cancellation.
   */
  async #cancel(batch) {
    const { partition, signal } = this.#session
    const cancellation = await this.#session.write((step) =>
      this.#receiptWrite(step, '', [], { of: shortId(batch.id) })
    )
    try {
      await remote.writeBatch(partition, [cancellation], signal)
    } catch (error) {
      if (!(error instanceof PreconditionFailed) && !refusalIn(error)) throw error
    }
  }

  async #countBrokenUpload(step, writes) {
    // The network works, so reset the backoff, which would otherwise delay other items more and
    // more.
    this.#session.sending.clear()
    const [{ key }] = writes
    const count = (this.#brokenUploads.get(key) ?? 0) + 1
    this.#brokenUploads.set(key, count)
    if (count >= BROKEN_UPLOADS_MAX) await this.#giveUp(step, writes, UNDELIVERABLE)
  }

  /**
   * Rewinds the cursor and restarts the receiver, so that it fetches the changes that it skipped
   * while the batch was in flight. Called in the step that finishes the batch.
   */
  #rewind({ state }) {
    rewind(state.position)
    this.#receiver.restart()
  }
}

function isSyncWaiting({ asked, answered }) {
  return asked > answered
}

function refusalIn(error) {
  // A 413 from a proxy has no Troupe error code.
  const code = error.status === 413 ? 'EntityTooLarge' : error.code
  const isRefusal = PASSING_REFUSALS.includes(code) || LASTING_REFUSALS.includes(code)
  return isRefusal ? { ...summaryOf(error), code } : undefined
}
