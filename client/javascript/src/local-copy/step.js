// One atomic change of a copy. It gathers its writes in memory, and keeps the state's counters
// true.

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
  /** The items that now look different to the user. */
  changed = new Set()
  /** What to store: records by sort key, and the writes of batches by id. Undefined deletes. */
  pending = { items: new Map(), batches: new Map() }
  /** The records that it has read or stored. */
  #records = new Map()

  constructor(database, state) {
    /** It shows nothing of this step yet. */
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

  /** Numbers an edit of this instance, which becomes the latest. */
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

  /** Makes the items with these refusals due. They count as refused until they get through. */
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
