// A step is one atomic change of a local copy. It collects its writes in memory until the commit,
// and keeps the counters in the state consistent with them.

import { RECEIPT_MAX } from './limits.js'
import { same, sizeOf } from './record.js'

export const HELD_BACK = {
  name: 'Conflict',
  code: 'HeldBack',
  message: 'this edit waits for an edit of the same `setMany` that was rejected or is held back',
}

/** The fields of a record that has nothing to send. */
const SETTLED = {
  since: 0,
  own: [],
  wasTried: false,
  isInDoubt: false,
  isInherited: false,
  expectsMerge: false,
  edits: [],
  group: 0,
}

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
   * The writes to commit: records by sort key, the writes of batches by batch id, and the entries of
   * history.js. An undefined value deletes the entry.
   */
  pending = { items: new Map(), batches: new Map(), history: new Map(), clearsHistory: false }
  /** A cache of the records that this step has read or stored, by sort key. */
  #records = new Map()

  constructor(database, state) {
    /**
     * The underlying `Database`. Reading it directly does not show this step's uncommitted changes.
     */
    this.database = database
    this.state = state
    /** The revision that the state has once this step is committed. */
    this.revision = state.revision + 1
  }

  async records(keys) {
    const unread = keys.filter((key) => !this.#records.has(key))
    for (const record of await this.database.records(unread)) this.#records.set(record.key, record)
    return keys.map((key) => this.#records.get(key))
  }

  /**
   * Replaces the record `old`, and returns `record` with the bookkeeping fields that it gets. It gets
   * the next version if its base differs, or with `isRelisted`. `writtenBy` is the instance whose edit
   * has replaced all values.
   */
  store(old, record, { isRelisted = false, writtenBy = '' } = {}) {
    const { key, isUnsent } = record
    const hasNewValues = !same(record.local, old.local)
    const changedAt = hasNewValues ? this.revision : old.changedAt
    if (!hasNewValues) writtenBy ||= old.writtenBy
    const version = isRelisted || !same(record.base, old.base) ? ++this.state.versions : old.version
    const keepsAValue = record.base.some((value) => old.base.includes(value))
    const firstVersion = keepsAValue ? old.firstVersion : version
    const group = record.group || old.group
    record = isUnsent
      ? record.with({
        since: old.since || ++this.state.lastEdit,
        group,
        changedAt,
        writtenBy,
        version,
        firstVersion,
      })
      : record.with({ ...SETTLED, changedAt, writtenBy, version, firstVersion })
    this.state.unsent += isUnsent - old.isUnsent

    const hasNewDetails = record.expires !== old.expires || isUnsent !== old.isUnsent
    if (hasNewValues || hasNewDetails) this.changed.add(key)
    // The rest of a group may have been rejected only because of the item that now leaves the group.
    const code = old.group && !isUnsent && this.state.refused.get(key)?.code
    if (code && code !== HELD_BACK.code) this.retry([code])
    const wasHeldBack = old.isInDoubt || old.deferred
    if (hasNewValues || wasHeldBack || !isUnsent) this.forgetRefusal(key)
    if (record.deferred) this.refuse(key, NEEDS_MERGE)
    else if (record.isInDoubt) this.refuse(key, MAYBE_SENT)
    if (sizeOf(record.base) < sizeOf(old.base)) this.retry(['QuotaExceeded'])
    if (old.group && wasHeldBack) this.retry([HELD_BACK.code])

    const isNeeded = isUnsent || record.local.length || record.forgotten.length
    this.pending.items.set(key, isNeeded ? record : undefined)
    this.#records.set(key, record)
    return record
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

  setHistory(key, value) {
    this.pending.history.set(key, value)
  }

  clearHistory() {
    this.pending.clearsHistory = true
  }

  saveWrites(batch, writes) {
    this.pending.batches.set(batch.id, writes)
  }

  takeWrites(batch) {
    this.pending.batches.set(batch.id, undefined)
    return this.database.writes(batch.id)
  }
}
