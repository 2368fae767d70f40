// One item of a copy: what an edit, a change in the store and a confirmed write make of it.
//
// An item's values are a sorted list in base64: none if it is deleted, and several in a conflict.
// An expiry is in Unix seconds, or null for never.

import { DELETE } from '../arguments.js'
import { toBase64, utf8 } from '../encoding.js'
import { encodeValue, Item } from '../values.js'
import { ITEM_EDITS_MAX, LARGE_ITEM_BYTES } from './limits.js'

/** Stands for the ETag of an item without a value. */
export const ABSENT = 'absent'

/** It never changes: its methods return a new one. */
export class Record {
  key
  /** What the user sees. */
  local = []
  /** The one of these that the user has set, until the store confirms it. */
  own = []
  /** When a value that this device writes expires. */
  expires = null

  /** What the store had at `etag`, and when each of these values expires. */
  base = []
  baseExpires = []
  etag = ABSENT
  /** If `base` has several values: for each, the causality token that covers only that one. */
  tokens = []
  /** The base from a history that the store has lost. */
  forgotten = []

  /** Whether the item is in the batch in flight. */
  isSent = false
  /** Its value in a batch whose outcome nobody knows, because the receipt was removed. */
  maybeSent = []
  /** Whether `local` may hold an edit twice. It is not sent until it is set or reverted. */
  isInDoubt = false
  /** Whether a tab with a `merge` has made the unsent edit. No other tab decides its conflict. */
  expectsMerge = false
  /** The remote item of such a conflict. The rest of the record is as if it had not arrived. */
  deferred = undefined
  /** The base, local and remote version of a conflict that this device has left as two siblings. */
  conflict = []

  /** The edit number at which the item became unsent. */
  since = 0
  /**
   * The last edit of each instance, as `{ instance, number, values }`. The newest one's values
   * are `local`.
   */
  edits = []

  constructor(fields) {
    Object.assign(this, fields)
  }

  /** Whether there is something to write. */
  get differs() {
    const endsExpiry = this.#isSetToLast && this.#baseExpiry(this.own[0]) !== null
    return !same(this.local, this.base) || endsExpiry
  }

  get isUnsent() {
    return this.isSent || this.differs
  }

  get isSendable() {
    return this.differs && !this.isInDoubt && !this.deferred
  }

  /** The remote item that a tab with a `merge` has to receive again, if any. */
  get unmerged() {
    if (!this.#hasOnlySiblings) return this.deferred
    return { values: this.base, expires: this.baseExpires, etag: this.etag, tokens: this.tokens }
  }

  get hasLostBase() {
    return this.forgotten.length > 0 && !this.base.length
  }

  get isLarge() {
    return sizeOf(this.local) > LARGE_ITEM_BYTES
  }

  /** About how much more room the item will take in the store, in characters of base64. */
  get growth() {
    const keySize = Math.floor((utf8(this.key).length * 4) / 3)
    const room = (values) => (values.length ? keySize + sizeOf(values) : 0)
    return room(this.local) - room(this.base)
  }

  with(fields) {
    return new Record({ ...this, ...fields })
  }

  expiryOf(value) {
    const isFromStore = this.base.includes(value) && !this.own.includes(value)
    return isFromStore ? this.#baseExpiry(value) : this.expires
  }

  /** `local` without the values that have expired. */
  shown(now) {
    return this.local.filter((value) => !hasPassed(this.expiryOf(value), now))
  }

  /** Whether these values are the two siblings of `conflict`. */
  knowsBaseOf(values) {
    return values.length > 1 && same(values, union(...this.conflict.slice(1)))
  }

  mayLackEditsAfter(edit) {
    return this.edits.length >= ITEM_EDITS_MAX && edit === this.edits.at(-2)
  }

  /** The user has replaced all shown values. An update keeps their expiry, and any doubt. */
  edited(values, edit, now, { isUpdate, hasMerge }) {
    // The device's clock may be wrong, so only the store removes the values that it hides.
    const shown = this.shown(now)
    const expired = this.base.filter((value) => hasPassed(this.#baseExpiry(value), now))
    const hidden = same(shown, this.local) ? [] : expired
    const record = this.with({
      local: union(values, hidden),
      own: values,
      expires: isUpdate ? latest(shown.map((value) => this.expiryOf(value))) : null,
      isInDoubt: this.isInDoubt && isUpdate,
      expectsMerge: hasMerge || (this.expectsMerge && isUpdate),
      edits: this.#editsWith(edit),
    })

    // The edit may have ended the reason to defer.
    if (!this.deferred) return record
    return record.differs ? record.received(this.deferred) : record.reverted(edit)
  }

  /** `refusal` is the code with which the store has refused the item, if it has. */
  reverted(edit, refusal) {
    if (this.deferred) return new Record({ key: this.key }).received(this.deferred)

    // This may be the last copy of what the store has lost. It stays, unless it cannot go back.
    const isUnedited = same(this.local, this.forgotten)
    const cannotGoBack = refusal === 'AccessDenied' || (refusal && isUnedited)
    const stored = this.forgotten.length && !cannotGoBack
      ? { local: this.forgotten }
      : { local: this.base, expires: latest(this.baseExpires), forgotten: [] }
    return this.with({ ...stored, own: [], isInDoubt: false, edits: this.#editsWith(edit) })
  }

  /** The store has lost writes. The item meets it as if for the first time. */
  withoutBase() {
    const { key, local, own, expires, isSent, isInDoubt, expectsMerge } = this
    const forgotten = this.base.length ? this.base : this.forgotten
    return new Record({ key, local, own, expires, isSent, isInDoubt, expectsMerge, forgotten })
  }

  /** The store has had these values from this device, though the record did not know. */
  rebased(sent) {
    const baseExpires = sent.map(() => this.expires)
    return this.with({ base: sent, baseExpires, own: without(this.own, sent) })
  }

  /**
   * The store now has this remote item. `merge`, if the tab has one, gets the three versions.
   * It returns the values to show, or undefined to keep both sides.
   */
  received(item, merge) {
    const { values: remote, expires: baseExpires, etag, tokens } = item
    const known = this.#afterMaybeSent(remote).#withoutOutlived(remote)
    const lacksMerge = this.expectsMerge && !merge
    if (lacksMerge && known.#conflictsWith(remote)) return this.with({ deferred: item })

    const record = known.#reconciled(remote, merge)
    return new Record({
      key: this.key,
      local: record.local,
      own: record.own,
      expires: record.#isSetToLast || !remote.length ? record.expires : latest(baseExpires),
      base: remote,
      baseExpires,
      etag,
      tokens,
      isInDoubt: record.isInDoubt,
      expectsMerge: record.expectsMerge,
      conflict: record.knowsBaseOf(record.local) || record.knowsBaseOf(remote)
        ? record.conflict
        : [],
      edits: this.edits.slice(-1),
    })
  }

  /** The value that the next write adds, if any. */
  nextValues() {
    return [...this.own, ...without(this.local, this.base)].slice(0, 1)
  }

  /**
   * The next write from `base` towards `local`. None touches a value of the store that is to stay.
   * A write replaces all values on an `etag`, the one that a `token` covers, or none.
   */
  nextWrite() {
    const values = this.nextValues()
    const expires = values.length ? this.expiryOf(values[0]) : null
    const write = { key: this.key, values, expires }

    const dropped = without(this.base, this.local)
    const kept = without(this.base, [...dropped, ...values])
    if (!kept.length) return { ...write, etag: this.etag }
    return dropped.length ? { ...write, token: this.tokens[this.base.indexOf(dropped[0])] } : write
  }

  /** The store has applied the write. */
  confirmed(write) {
    // What a token has removed shows only in the item's next event.
    const left = write.etag ? new Record() : this
    const base = union(left.base, write.values)
    const expiryOf = (
      value,
    ) => (value === write.values[0] ? write.expires : left.#baseExpiry(value))

    const isOwn = same(write.values, this.own) && write.expires === this.expires
    return this.with({
      own: isOwn ? [] : this.own,
      base,
      baseExpires: base.map(expiryOf),
      tokens: [],
      forgotten: [],
      deferred: undefined,
      edits: this.edits.slice(-1),
    })
  }

  get #isSetToLast() {
    return this.own.length > 0 && this.expires === null
  }

  /** Whether it shows several values of the store, and no edit. */
  get #hasOnlySiblings() {
    return this.base.length > 1 && !this.isUnsent
  }

  #isChangedTo(remote) {
    const { base, local, forgotten } = this
    const hasOutlastedLoss = forgotten.length && (same(remote, forgotten) || same(remote, local))
    return !same(remote, base) && !hasOutlastedLoss
  }

  #conflictsWith(remote) {
    const isDeletedByBoth = !this.local.length && !remote.length
    return this.differs && this.#isChangedTo(remote) && !isDeletedByBoth
  }

  #afterMaybeSent(remote) {
    const { maybeSent } = this
    if (!maybeSent.length || same(remote, this.base)) return this
    return remote.includes(maybeSent[0]) ? this.rebased(maybeSent) : this.with({ isInDoubt: true })
  }

  /** A value that was set beside an expiring one is no edit of it, so `merge` gets no base. */
  #withoutOutlived(remote) {
    if (!this.#isSetToLast) return this
    const beside = remote.length ? without(this.local, this.own) : this.local
    const gone = without(beside, remote).filter((value) => this.#baseExpiry(value))
    const base = without(this.base, gone)
    const local = without(this.local, without(gone, this.own))
    return this.with({ local, base, baseExpires: base.map((value) => this.#baseExpiry(value)) })
  }

  /** Decides what the user sees after the store has gone from `base` to `remote`. */
  #reconciled(remote, merge) {
    if (!this.#isChangedTo(remote) && !this.#hasOnlySiblings) return this

    const { base, local, own } = this
    const merged = merge?.(base, local, remote)
    if (merged) {
      return this.with({ local: merged, own: own.length ? merged : [], expectsMerge: true })
    }

    const dropped = without(base, local)
    const added = without(local, base)
    const kept = union(without(remote, dropped), added, own)

    // The store does not record what siblings were derived from, so only this device can tell a
    // later `merge`.
    const hasBase = base.length <= 1 && !this.hasLostBase
    const keepsBoth = local.length === 1 && remote.length === 1 && kept.length === 2
    const conflict = hasBase && keepsBoth ? [base, local, remote] : this.conflict
    return this.with({ local: kept, conflict })
  }

  #baseExpiry(value) {
    return this.baseExpires[this.base.indexOf(value)] ?? null
  }

  #editsWith(edit) {
    const earlier = this.edits.slice(0, -1)
    const last = this.edits.at(-1)
    if (last && last.instance !== edit.instance) earlier.push({ ...last, values: this.local })
    return [...earlier.slice(0, ITEM_EDITS_MAX - 1), edit]
  }
}

/** A remote item: the store's `Item`, or its absence, in the form of a record's base. */
export function remoteItemOf(item) {
  const expiries = new Map(item?.values.map((value, at) => [toBase64(value), item.expires[at]]))
  const values = [...expiries.keys()].sort()
  const tokenOf = (value) => Item.valueTokensOf(item)[[...expiries.keys()].indexOf(value)]
  return {
    values,
    expires: values.map((value) => expiries.get(value)),
    etag: etagOf(item),
    tokens: values.length > 1 ? values.map(tokenOf) : [],
  }
}

export function valuesOf(value) {
  return value === DELETE ? [] : [encodeValue(value)]
}

export function etagOf(item) {
  return item?.exists ? item.etag : ABSENT
}

export function same(values, others) {
  return values.length === others.length && values.every((value, at) => value === others[at])
}

export function sizeOf(values) {
  return values.reduce((size, value) => size + value.length, 0)
}

export function without(values, others) {
  return values.filter((value) => !others.includes(value))
}

function hasPassed(expiry, now) {
  return expiry !== null && expiry <= now
}

function union(...lists) {
  return [...new Set(lists.flat())].sort()
}

function latest(expiries) {
  return expiries.length && !expiries.includes(null) ? Math.max(...expiries) : null
}
