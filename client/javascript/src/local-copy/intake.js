// Applies the changes from one watch to the local copy, in short steps.
//
// An event does not show whether it happened before or after the batch in flight, so events for
// that batch's items are skipped. Once the batch's outcome is known, the sender rewinds the cursor
// and restarts the watch.

import { CLOCK_SKEW_MAX_MS } from '../limits.js'
import * as batches from './batches.js'
import { keysOf } from './batches.js'
import * as history from './history.js'
import { KeyRange } from './key-range.js'
import { STEP_MAX } from './limits.js'
import { Merges } from './merges.js'
import { keyIdIn } from './plaintext.js'
import { advance, newPosition, see } from './position.js'
import { accountFor, receiptOf, showsSent } from './receipt.js'
import { RECEIPTS } from '../receipts.js'
import { ABSENT, etagOf, remoteItemOf, same, withSent } from './record.js'
import { isPending } from './state.js'
import { unreadableKeys } from './step.js'

export class Intake {
  /** Whether the local copy has received everything that the server had when the watch began. */
  isReady = false
  #session
  #disk
  #merge
  #signal
  #readReceipt
  #findIntactVersion
  /** The result of `loadReplaced`, during the listing after a reset. */
  #replacedAmong

  /**
   * Creates the intake for one watch. It stores nothing after `signal` is aborted. `readReceipt`
   * fetches the device's receipt. `findIntactVersion` receives each reset, and asks the server which
   * checkpoint it still has.
   */
  constructor(session, signal, { readReceipt, findIntactVersion }) {
    this.#readReceipt = readReceipt
    this.#findIntactVersion = findIntactVersion
    this.#session = session
    this.#disk = session.disk
    this.#merge = session.disk.options.merge
    this.#signal = signal
  }

  async apply(changes) {
    const isPlain = (change) => ['item', 'cursor'].includes(change?.kind)
    let items = new Map()

    for (const [at, change] of changes.entries()) {
      if (change.kind === 'reset') await this.#reset(change)
      if (change.kind === 'prune') await this.#prune(change)
      if (change.kind === 'ready') await this.#becomeReady(change)
      if (change.kind === 'item') items.set(change.item.sortKey, change.item)

      if (isPlain(change) && !isPlain(changes[at + 1])) {
        await this.#receive(items, change.cursor, { isAll: true })
        items = new Map()
      }
    }
  }

  /**
   * Clears the bases that the server may have lost, and prepares to recognise replaced values.
   * Works in several steps, and resumes if it was interrupted. Does nothing if no reset is pending.
   */
  async forgetBases() {
    while (this.#disk.state.forgettingAfter !== undefined) {
      await this.#write(async (step) => {
        const rest = KeyRange.of().after(step.state.forgettingAfter)
        const records = withSent(await step.database.page(rest, STEP_MAX.items), step.state)
        for (const record of records) {
          if (history.mayHaveLostBase(step.state, record)) step.store(record, record.withoutBase())
        }
        step.state.forgettingAfter = records.at(-1)?.key
      })
    }

    const { state, database } = this.#disk
    if (state.recovery) this.#replacedAmong = await history.loadReplaced(database, state)
  }

  async #reset(reset) {
    this.isReady = this.#session.isFollowing = false
    const intact = await this.#findIntactVersion(reset)

    await this.#write(async (step) => {
      const { state } = step
      // A new partition has no bases to forget, even if it was edited before its first watch.
      const mayHaveBases = state.versions || (isPending(state) && state.changes)
      step.forgetTag()
      await history.beginRecovery(step, intact, reset.reason === 'lost')
      state.position = newPosition(reset.cursor)
      state.progress = { received: 0, total: undefined }
      state.forgettingAfter = mayHaveBases ? '' : undefined
      state.receiptEtag = ABSENT
      if (state.batch) state.batch.hasSkipped = true
    })
    this.#session.report()
    await this.forgetBases()
  }

  async #prune({ after, upto, isDeleted, cursor }) {
    this.isReady = false
    let range = KeyRange.of().after(after ?? '')
    if (upto) range = range.upto(upto)

    await this.#receiveDeletions(range, ({ key }) => isDeleted(key), cursor)
    const { receipt } = this.#disk.state
    await this.#receive(deletions([receipt].filter(isDeleted)), cursor, { isAll: true })
  }

  async #receiveDeletions(range, isDeleted, cursor) {
    for (;;) {
      const records = await this.#disk.database.page(range, STEP_MAX.items)
      if (!records.length) return
      await this.#receive(deletions(keysOf(records.filter(isDeleted))), cursor)
      range = range.after(records.at(-1).key)
    }
  }

  async #becomeReady({ cursor }) {
    // The server has not lost these items. It has not listed them either, so they were deleted.
    if (this.#disk.state.recovery?.intact >= 0) {
      const isDeleted = (record) => history.awaitsListing(this.#disk.state, record)
      await this.#receiveDeletions(KeyRange.of(), isDeleted, cursor)
    }

    // An expired value fails a condition at once, but the watch may report the expiry late. So
    // treat contended items that are about to expire as deleted.
    const soon = (this.#session.caller.now().getTime() + CLOCK_SKEW_MAX_MS) / 1000
    const records = await this.#disk.database.records([...this.#disk.state.contended])
    const expired = records.filter(({ baseExpires }) => baseExpires.some((at) => at && at < soon))
    await this.#receive(deletions(keysOf(expired)), cursor)
    await this.#retryUnreadable()
    if (this.#merge && !this.#session.hasMergedBacklog) await this.#mergeBacklog()

    await this.#write(async (step) => {
      const { state } = step
      advance(state.position, cursor, { isReady: true })
      state.contended.clear()
      step.commit.state.clockOffsetMs = this.#session.caller.now() - Date.now()
      state.progress = state.recovery = state.droppedAt = undefined
      await batches.endInheritance(step)
      await history.takeCheckpoint(step)
    })
    this.#replacedAmong = undefined
    this.isReady = this.#session.isFollowing = true
  }

  /** Decrypts the unreadable items again, if the key ring has grown since the last attempt. */
  async #retryUnreadable() {
    const { options: { encryption }, partitionKey, state } = this.#disk
    const keyVersion = encryption?.keyVersion
    if (keyVersion === this.#session.triedKeyVersion) return

    const keys = unreadableKeys(state)
    while (keys.length) {
      const records = await this.#disk.database.records(keys.splice(0, STEP_MAX.items))
      const items = await encryption.retried(partitionKey, records)
      if (await this.#hasConflicts(items)) await this.#checkForCopies()
      await this.#mergeAndStore(items)
    }
    this.#session.triedKeyVersion = keyVersion
  }

  /**
   * Merges the conflicts that were stored while the local copy was synced without a working `merge`
   * function.
   */
  async #mergeBacklog() {
    const keys = await this.#disk.database.unmergedKeys()
    while (keys.length) {
      const records = await this.#disk.database.records(keys.splice(0, STEP_MAX.items))
      const items = records.map(({ key, unmerged }) => [key, unmerged])
      await this.#mergeAndStore(new Map(items.filter(([, item]) => item)))
    }
    this.#session.hasMergedBacklog = true
  }

  /**
   * Merges and stores `items`, a Map from sort keys to the items that the watch reported up to
   * `cursor`. An undefined item is a deletion. `isAll` means that no other changes up to `cursor`
   * remain to be stored, so the saved cursor advances.
   */
  async #receive(items, cursor, { isAll = false } = {}) {
    if (!items.size && !isAll) return
    const receipts = [...items].filter(([key]) => key.startsWith(RECEIPTS))
    const others = [...items].filter(([key]) => !key.startsWith(RECEIPTS))
    const { options: { encryption }, partitionKey } = this.#disk
    const remoteItems = await encryption?.received(partitionKey, others, this.#signal) ??
      new Map(others.map(([key, item]) => [key, remoteItemOf(item)]))

    if (await this.#hasConflicts(remoteItems)) await this.#checkForCopies()
    await this.#mergeAndStore(remoteItems, async (step, isLast) => {
      if (items.size) step.forgetTag()
      see(step.state.position, cursor)
      if (!isLast) return
      for (const [key, item] of receipts) await this.#hear(step, key, item)
      if (isAll) advance(step.state.position, cursor)
      if (isAll && this.isReady) await history.takeCheckpoint(step)
    })
  }

  async #hasConflicts(items) {
    if (!this.#disk.state.unsent) return false
    const records = await this.#disk.database.records([...items.keys()])
    return withSent(records, this.#disk.state).some((record) =>
      record.edits.length && !record.isSent && !same(record.base, items.get(record.key).values)
    )
  }

  /**
   * Reads the device's receipt before a merge, because another copy of the database may have sent
   * the same edit.
   */
  async #checkForCopies() {
    for (;;) {
      const { receipt, stamp } = await this.#readReceipt()
      const mustWait = await this.#write(async (step) => {
        const { state } = step
        if (state.batch) {
          const willFail = batches.isForeign(state, receipt) || batches.isRemoved(state, receipt)
          state.batch.hasSkipped ||= willFail
          return willFail
        }
        await batches.noticeRemoval(step, receipt)
        await batches.noticeCopy(step, receipt, this.#disk.lastEditAtOpen, stamp)
        return false
      })
      if (!mustWait) return

      // The batch in flight will fail its condition, and only the sender may end that batch.
      await this.#session.until(({ batch }) => !batch)
      this.#signal.throwIfAborted()
    }
  }

  /**
   * Stores a Map of remote items in one or more `Step`s (atomic changes). Conflicting items are
   * left for a later step, so that `merge` can run for them first. Calls `endStep(step, isLast)`
   * before each step commits.
   */
  async #mergeAndStore(items, endStep) {
    const merges = new Merges(this.#session.partition.key, this.#merge)
    let keys = [...items.keys()]

    do {
      await merges.run()
      await this.#write(async (step) => {
        for (const old of await step.records(keys)) {
          this.#store(step, old, items.get(old.key), merges)
        }
        await endStep?.(step, !merges.missing.size)
      })
      keys = [...merges.missing.keys()]
    } while (keys.length)
  }

  #store(step, old, item, merges) {
    const { batch, predecessor, contended, progress, recovery } = step.state
    if (old.isSent) {
      batch.hasSkipped = true
      return
    }

    let known = predecessor && !item.unreadable
      ? accountFor(predecessor, old, item, this.#disk.lastEditAtOpen)
      : old
    // `merge` might let the deletion of a move win over an edit that the target does not contain.
    const mayMerge = this.#merge && !old.move
    if (old.move && !item.unreadable) known = known.with({ expectsMerge: false })
    const merge = (...sides) => merges.resultFor(known, sides)
    const loss = recovery && {
      replaced: old.base.length ? [] : this.#replacedAmong(old.key, item),
      mayBeSent: old.wasTried || recovery.doubtsEdits,
    }
    const record = known.received(item, mayMerge ? merge : undefined, loss)
    if (merges.missing.has(old.key)) return

    // An edit that another copy of the database has sent is this device's own edit too.
    if (predecessor && (showsSent(predecessor, old) || !same(known.base, old.base))) {
      history.noteReplacement(step, old, [...old.local, ...record.base])
    }

    const isRelisted = history.awaitsListing(step.state, old)
    step.store(old, record, { isRelisted })
    contended.delete(old.key)
    if (!step.commit.state.keyRings && record.base.some(keyIdIn)) step.state.mayBeEncrypted = true
    const hasArrived = record.base.length && (isRelisted || !old.base.length)
    for (const each of hasArrived ? [progress, step.commit.state.progress] : []) {
      if (each) each.received++
    }
  }

  async #hear(step, key, receipt) {
    const { state } = step
    if (key !== state.receipt) {
      this.#session.turns.hear(key, receiptOf(receipt))
    } else if (state.batch) {
      state.batch.hasSkipped = true
    } else if (!(await batches.noticeCopy(step, receipt, this.#disk.lastEditAtOpen))) {
      await batches.noticeRemoval(step, receipt)
      state.receiptEtag = etagOf(receipt)
    }
  }

  #write(work) {
    return this.#session.write((step) => {
      this.#signal.throwIfAborted()
      return work(step)
    })
  }
}

function deletions(keys) {
  return new Map(keys.map((key) => [key, undefined]))
}
