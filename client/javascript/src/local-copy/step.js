// A step is one partition's part of a commit (see commit.js). It collects its writes in memory, and
// keeps the counters in the state consistent with them.

import { derive } from './indexes.js'
import { RECEIPT_MAX } from './limits.js'
import { NOT_ARRIVING, same, sizeOf, withSent } from './record.js'

export const HELD_BACK = {
  name: 'Conflict',
  code: 'HeldBack',
  message: 'this edit waits for an edit of the same `setMany` or `move` that was rejected or ' +
    'is held back',
}

/**
 * The code of a deletion that waits for the target of its move, which is in the field `to`. The
 * status shows it as `HELD_BACK`, and only while that target is rejected or held back.
 */
export const MOVING = 'Moving'

/**
 * The code of a move's target that waits for the ETag of its source, and of the other members of its
 * group. The status never shows it.
 */
export const AWAITING_ECHO = 'AwaitingEcho'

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
  movedFrom: [],
  ...NOT_ARRIVING,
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

const UNREADABLE = {
  name: 'Conflict',
  code: 'Unreadable',
  message: "the server's value is not encrypted, is damaged, or needs a key that this device " +
    'lacks: wait for the key, or call `discardUnreadable`',
}

/** Returns the sort keys of a partition's items that are reported as unreadable. */
export function unreadableKeys({ refused }) {
  return [...refused].filter(([, { code }]) => code === UNREADABLE.code).map(([key]) => key)
}

/** @param {import('./state.js').State} state */
export function hasUnreadable({ refused }) {
  for (const { code } of refused.values()) if (code === UNREADABLE.code) return true
  return false
}

export class Step {
  /** The sort keys of the items whose values, expiry or `isUnsent` this step has changed. */
  changed = new Set()
  /** The targets of moves that have nothing more to send since this step. See moves.js. */
  arrived = []
  /** Whether the source of a move has stopped waiting for its ETag in this step. See moves.js. */
  hasEcho = false
  /** A cache of the records that this step has read or stored, by sort key. */
  #records = new Map()

  constructor(commit, database, state) {
    /** @type {import('./commit.js').Commit} */
    this.commit = commit
    /** @type {string} */
    this.partitionKey = database.partitionKey
    /**
     * The underlying `Database`. Reading it directly does not show this step's uncommitted changes.
     */
    this.database = database
    this.state = state
    /** The revision that the header has once this step is committed. */
    this.revision = commit.revision
  }

  async records(keys) {
    const unread = keys.filter((key) => !this.#records.has(key))
    const stored = withSent(await this.database.records(unread), this.state)
    for (const record of stored) this.#records.set(record.key, record)
    return keys.map((key) => this.#records.get(key))
  }

  /**
   * Replaces the record `old`, and returns `record` with the bookkeeping fields that it gets. It gets
   * the next version if its base differs, or with `isRelisted`. `writtenBy` is the instance whose edit
   * has replaced all values. `move` and `movedFrom` replace these fields of `old`.
   *
   * @param {object} [options]
   * @param {boolean} [options.isRelisted]
   * @param {string} [options.writtenBy]
   * @param {import('./moves.js').Move | null} [options.move]
   * @param {import('./moves.js').Place[]} [options.movedFrom]
   */
  store(old, record, options = {}) {
    let { isRelisted = false, writtenBy = '', move = old.move, movedFrom = old.movedFrom } = options
    const { key, isUnsent } = record
    const hasNewValues = !same(record.local, old.local)
    const changedAt = hasNewValues ? this.revision : old.changedAt
    if (!hasNewValues) writtenBy ||= old.writtenBy
    const version = isRelisted || !same(record.base, old.base) ? ++this.state.versions : old.version
    const keepsAValue = record.base.some((value) => old.base.includes(value))
    const firstVersion = keepsAValue ? old.firstVersion : version

    // A move's deletion remains one until it is confirmed, or the application sets the item again.
    if (!move || record.own.length || !(isUnsent || record.forgotten.length)) move = undefined
    if (!isUnsent && movedFrom.length) this.arrived.push({ key, movedFrom })
    const group = move?.isWaiting ? 0 : record.group || old.group

    const sending = isUnsent
      ? { since: old.since || ++this.state.lastEdit, group, movedFrom }
      : SETTLED
    const hasNewExpiry = () =>
      record.expires !== old.expires ||
      record.local.some((value) => record.expiryOf(value) !== old.expiryOf(value))
    const looksDifferent = hasNewValues || hasNewExpiry()
    const { indexEntries, queued } = looksDifferent ? this.#derivedFrom(record) : old
    const bookkeeping = { changedAt, writtenBy, version, firstVersion, move, indexEntries, queued }
    record = record.with({ ...sending, ...bookkeeping })
    this.state.unsent += isUnsent - old.isUnsent
    this.commit.state.unsent += isUnsent - old.isUnsent
    this.state.size += Math.sign(record.local.length) - Math.sign(old.local.length)

    if (looksDifferent || isUnsent !== old.isUnsent) this.changed.add(key)
    // The rest of a group may have been rejected only because of the item that now leaves the group.
    const code = old.group && !isUnsent && this.state.refused.get(key)?.code
    if (code && code !== HELD_BACK.code) this.retry([code])
    const wasHeldBack = old.isInDoubt || old.deferred || old.isWaiting || old.isUnreadable
    if (hasNewValues || wasHeldBack || !isUnsent) this.forgetRefusal(key)
    if (record.isUnreadable) this.refuse(key, UNREADABLE, isUnsent)
    else if (record.deferred) this.refuse(key, NEEDS_MERGE)
    else if (record.isInDoubt) this.refuse(key, MAYBE_SENT)
    else if (isUnsent && record.isWaiting) this.refuse(key, { code: MOVING, to: move.to })
    if (sizeOf(record.base) < sizeOf(old.base)) this.retry(['QuotaExceeded'])
    if (old.group && wasHeldBack) this.retry([HELD_BACK.code])
    if (old.awaitsEcho && !record.awaitsEcho) this.hasEcho = true

    this.commit.put(this.partitionKey, record)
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

  refuse(key, error, isUnsent = true) {
    this.state.refused.set(key, error)
    if (isUnsent) this.state.blocked.add(key)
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

  /** Records that the partition has received a change or sends one, which outdates its tag. */
  forgetTag() {
    this.state.tag = undefined
    this.state.changes++
  }

  /** Stores an entry of history.js. An undefined value deletes the entry. */
  setHistory(key, value) {
    this.commit.write('history', this.database.space + key, value)
  }

  clearHistory() {
    this.commit.clear('history', this.partitionKey)
  }

  saveWrites(batch, writes) {
    this.commit.write('batches', this.database.space + batch.id, writes)
  }

  takeWrites(batch) {
    this.saveWrites(batch, undefined)
    return this.database.writes(batch.id)
  }

  /** Returns the fields that follow from the new values of `record`. */
  #derivedFrom(record) {
    const { options, state } = this.commit
    return {
      indexEntries: derive(options.indexes, state.indexes, this.partitionKey, record),
      queued: options.isFeed ? this.revision : 0,
    }
  }
}
