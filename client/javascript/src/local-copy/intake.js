// Stores the changes of one watch, in slices.
//
// An event does not tell whether it is from before or after the unsettled batch. So that batch's
// items are skipped. Once it is settled, the sender sets the cursor back and ends the watch.

import { CLOCK_SKEW_MAX_MS } from '../limits.js'
import { keysOf, noticeRestore } from './batches.js'
import { KeyRange } from './key-range.js'
import { SLICE_MAX } from './limits.js'
import { Merges } from './merges.js'
import { accountFor, receiptOf, RECEIPTS } from './receipt.js'
import { ABSENT, etagOf } from './record.js'

export class Intake {
  /** Whether the copy has all that the store had when the watch began. */
  isReady = false
  #session
  #disk
  #merge
  #signal

  /** It stores nothing once `signal` is aborted. */
  constructor(session, merge, signal) {
    this.#session = session
    this.#disk = session.disk
    this.#merge = merge
    this.#signal = signal
  }

  /** False if the watch is of no further use. */
  async apply(changes) {
    const isPlain = (change) => ['item', 'cursor'].includes(change?.kind)
    let items = new Map()

    for (const [at, change] of changes.entries()) {
      if (change.kind === 'reset') await this.#reset(change)
      if (change.kind === 'prune') await this.#prune(change)
      if (change.kind === 'ready' && !(await this.#becomeReady(change))) return false
      if (change.kind === 'item') items.set(change.item.sortKey, change.item)

      if (isPlain(change) && !isPlain(changes[at + 1])) {
        await this.#receive(items, change.cursor)
        items = new Map()
      }
    }
    return true
  }

  /** Finishes a reset, also one that was interrupted. */
  async forgetBases() {
    while (this.#disk.state.forgettingAfter !== undefined) {
      await this.#write(async (step) => {
        const rest = KeyRange.of().after(step.state.forgettingAfter)
        const records = await step.database.page(rest, SLICE_MAX.items)
        for (const record of records) {
          if (record.base.length || record.maybeSent.length) {
            step.store(record, record.withoutBase())
          }
        }
        step.state.forgettingAfter = records.at(-1)?.key
      })
    }
  }

  async #reset({ cursor }) {
    this.isReady = this.#session.isFollowing = false
    await this.#write(({ state }) => {
      state.cursor = cursor
      state.progress = { received: 0, total: undefined }
      state.forgettingAfter = ''
      state.receiptEtag = ABSENT
      state.awaited.clear()
      if (state.batch) state.batch.hasSkipped = true
    })
    this.#session.report()
    await this.forgetBases()
  }

  async #prune({ after, upto, isDeleted, cursor }) {
    this.isReady = false
    let range = KeyRange.of().after(after ?? '')
    if (upto) range = range.upto(upto)

    for (;;) {
      const keys = keysOf(await this.#disk.database.page(range, SLICE_MAX.items))
      if (!keys.length) break
      await this.#receive(deletions(keys.filter(isDeleted)))
      range = range.after(keys.at(-1))
    }

    const { awaited, receipt } = this.#disk.state
    await this.#receive(deletions([...awaited, receipt].filter(isDeleted)), cursor)
  }

  async #becomeReady({ cursor }) {
    // An expiry may be reported late.
    const soon = (this.#session.caller.now().getTime() + CLOCK_SKEW_MAX_MS) / 1000
    const awaited = await this.#disk.database.records([...this.#disk.state.awaited])
    const expired = awaited.filter(({ baseExpires }) => baseExpires.some((at) => at && at < soon))
    await this.#receive(deletions(keysOf(expired)))

    this.isReady = this.#session.isFollowing = await this.#write(({ state }) => {
      // If any other known change is missing, the store has gone back unnoticed.
      if (state.awaited.size && !state.batch) {
        state.cursor = undefined
        return false
      }
      state.cursor = cursor
      state.clockOffsetMs = this.#session.caller.now() - Date.now()
      state.progress = state.predecessor = undefined
      return true
    })
    return this.isReady
  }

  /** Takes in a Map of the store's items, and then the cursor, if there is one. */
  async #receive(items, cursor) {
    if (!items.size && !cursor) return
    const merges = new Merges(this.#session.partition.key, this.#merge)
    const receipts = [...items].filter(([key]) => key.startsWith(RECEIPTS))
    let keys = [...items.keys()].filter((key) => !key.startsWith(RECEIPTS))

    do {
      await merges.run()
      await this.#write(async (step) => {
        for (const old of await step.records(keys)) {
          this.#store(step, old, items.get(old.key), merges)
        }
        if (merges.missing.size) return
        for (const [key, item] of receipts) await this.#hear(step, key, item)
        step.state.cursor = cursor ?? step.state.cursor
      })
      keys = [...merges.missing.keys()]
    } while (keys.length)
  }

  #store(step, old, item, merges) {
    const { batch, predecessor, awaited, progress } = step.state
    if (old.isSent) {
      batch.hasSkipped = true
      return
    }

    const known = predecessor ? accountFor(predecessor, old, item, this.#disk.lastEditAtOpen) : old
    const merge = (...sides) => merges.resultFor(old.key, sides)
    const record = known.received(item, merge)
    if (merges.missing.has(old.key)) return

    step.store(old, record)
    awaited.delete(old.key)
    const hasArrived = record.base.length && !old.base.length
    if (progress && hasArrived) progress.received++
  }

  async #hear(step, key, receipt) {
    const { state } = step
    if (key !== state.receipt) {
      this.#session.turns.hear(key, receiptOf(receipt))
    } else if (state.batch) {
      state.batch.hasSkipped = true
    } else if (!(await noticeRestore(step, receipt))) {
      state.receiptEtag = etagOf(receipt)
      state.awaited.delete(key)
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
