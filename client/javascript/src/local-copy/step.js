// A step is one atomic change of a local copy. It collects its writes in memory until the commit,
// and keeps the counters in the state consistent with them.

import { RECEIPT_MAX } from './limits.js'
import { same, sizeOf } from './record.js'

const MAYBE_SENT = {
  name: 'Conflict',
  code: 'MaybeSent',
  message: 'the store may already have an edit of this item: check it, and then set or revert it',
}

const NEEDS_MERGE = {
  name: 'Conflict',
  code: 'NeedsMerge',
  message: 'this edit conflicts with a change in the store: open the copy with its `merge`',
}

export class Step {
  /** The sort keys of the items whose values, expiry or `isUnsent` this step has changed. */
  changed = new Set()
  /**
   * The writes to commit: records by sort key, and the writes of batches by batch id. An undefined
   * value deletes the entry.
   */
  pending = { items: new Map(), batches: new Map() }
  /** A cache of the records that this step has read or stored, by sort key. */
  #records = new Map()

  constructor(database, state) {
    /**
     * The underlying `Database`. Reading it directly does not show this step's uncommitted changes.
     */
    this.database = database
    this.state = state
  }

  async records(keys) {
    const unread = keys.filter((key) => !this.#records.has(key))
    for (const record of await this.database.records(unread)) this.#records.set(record.key, record)
    return keys.map((key) => this.#records.get(key))
  }

  store(old, record) {
    const { key, isUnsent } = record
    record = isUnsent
      ? record.with({ since: old.since || ++this.state.lastEdit })
      : record.with({ since: 0, own: [], isInDoubt: false, expectsMerge: false, edits: [] })
    this.state.unsent += isUnsent - old.isUnsent

    const hasNewValues = !same(record.local, old.local)
    const hasNewDetails = record.expires !== old.expires || isUnsent !== old.isUnsent
    if (hasNewValues || hasNewDetails) this.changed.add(key)
    const wasHeldBack = old.isInDoubt || old.deferred
    if (hasNewValues || wasHeldBack || !isUnsent) this.forgetRefusal(key)
    if (record.deferred) this.refuse(key, NEEDS_MERGE)
    else if (record.isInDoubt) this.refuse(key, MAYBE_SENT)
    if (sizeOf(record.base) < sizeOf(old.base)) this.retry(['QuotaExceeded'])

    const isNeeded = isUnsent || record.local.length || record.forgotten.length
    this.pending.items.set(key, isNeeded ? record : undefined)
    this.#records.set(key, record)
  }

  /**
   * Assigns the next edit number to an edit by `instance`, and records that instance as the most
   * recent. Returns the instance and the number.
   */
  nextEdit(instance) {
    const { instances } = this.state
    const number = ++this.state.lastEdit
    instances.delete(instance)
    instances.set(instance, number)
    if (instances.size > RECEIPT_MAX.instances) instances.delete(instances.keys().next().value)
    return { instance, number }
  }

  refuse(key, error) {
    this.state.refused.set(key, error)
    this.state.blocked.add(key)
    this.state.refusalChanges++
  }

  /**
   * Makes the items that were rejected with one of `codes` due for another attempt. They remain
   * listed as rejected until they are written.
   */
  retry(codes) {
    const { blocked, refused } = this.state
    for (const key of blocked) {
      if (codes.includes(refused.get(key).code)) blocked.delete(key)
    }
  }

  forgetRefusal(key) {
    this.state.blocked.delete(key)
    if (this.state.refused.delete(key)) this.state.refusalChanges++
  }

  saveWrites(batch, writes) {
    this.pending.batches.set(batch.id, writes)
  }

  takeWrites(batch) {
    this.pending.batches.set(batch.id, undefined)
    return this.database.writes(batch.id)
  }
}
