// One item of a copy: what an edit, a change in the store and a confirmed write make of it.
//
// An item's values are a sorted list in base64: none if it is deleted, and several in a conflict.
// An expiry is in Unix seconds, or null for never.

import { DELETE } from '../arguments.js'
import { toBase64, utf8 } from '../encoding.js'
import { encodeValue } from '../values.js'
import { ITEM_EDITS_MAX, LARGE_ITEM_BYTES } from './limits.js'

/** Stands for the ETag of an item without a value. */
export const ABSENT = 'absent'

/** It never changes: its methods return a new one. */
export class Record {
  key
  /** What the user sees. */
  mine = []
  /** The one of these that the user has set, until the store confirms it. */
  own = []
  /** When a value that this device writes expires. */
  expires = null

  /** What the store had at `etag`, and when each of these values expires. */
  base = []
  baseExpires = []
  etag = ABSENT
  /** The causality tokens that cover `base`. */
  tokens = []
  /** The base from a history that the store has lost. */
  forgotten = []

  /** The tokens that cover what the user has replaced. */
  seen = []
  /**
   * Values that `seen` covers too, and that must stay. They are written again before it is used.
   */
  rewrite = []
  /** Whether the item is in the unsettled batch. */
  isSent = false
  /** Its value in a batch whose outcome nobody knows, because the receipt was removed. */
  maybeSent = []
  /** Whether `mine` may hold an edit twice. It is not sent until it is set or reverted. */
  isInDoubt = false

  /** The edit number at which the item became unsent. */
  since = 0
  /**
   * The last edit of each run, as `{ run, number, values }`. The newest one's values are `mine`.
   */
  edits = []

  constructor(fields) {
    Object.assign(this, fields)
  }

  /** Whether there is something to write. */
  get differs() {
    const endsExpiry = this.#isSetToLast && this.#baseExpiry(this.own[0]) !== null
    return !same(this.mine, this.base) || endsExpiry
  }

  get isUnsent() {
    return this.isSent || this.differs
  }

  get isSendable() {
    return this.differs && !this.isInDoubt
  }

  get isLarge() {
    return sizeOf(this.mine) > LARGE_ITEM_BYTES
  }

  /** About how much more room the item will take in the store, in characters of base64. */
  get growth() {
    const keySize = Math.floor((utf8(this.key).length * 4) / 3)
    const room = (values) => (values.length ? keySize + sizeOf(values) : 0)
    return room(this.mine) - room(this.base)
  }

  with(fields) {
    return new Record({ ...this, ...fields })
  }

  expiryOf(value) {
    const isFromStore = this.base.includes(value) && !this.own.includes(value)
    return isFromStore ? this.#baseExpiry(value) : this.expires
  }

  /** `mine` without the values that have expired. */
  shown(now) {
    return this.mine.filter((value) => !hasPassed(this.expiryOf(value), now))
  }

  mayLackEditsAfter(edit) {
    return this.edits.length >= ITEM_EDITS_MAX && edit === this.edits.at(-2)
  }

  /** The user has replaced all shown values. An update keeps their expiry, and any doubt. */
  edited(values, edit, now, { isUpdate }) {
    // The device's clock may be wrong, so only the store removes the values that it hides.
    const shown = this.shown(now)
    const expired = this.base.filter((value) => hasPassed(this.#baseExpiry(value), now))
    const hidden = same(shown, this.mine) ? [] : expired
    return this.with({
      mine: union(values, hidden),
      own: values,
      expires: isUpdate ? latest(shown.map((value) => this.expiryOf(value))) : null,
      isInDoubt: this.isInDoubt && isUpdate,
      seen: this.tokens,
      rewrite: [],
      edits: this.#editsWith(edit),
    })
  }

  reverted(edit) {
    const stored = this.forgotten.length
      ? { mine: this.forgotten }
      : { mine: this.base, expires: latest(this.baseExpires) }
    return this.with({
      ...stored,
      own: [],
      isInDoubt: false,
      seen: [],
      rewrite: [],
      edits: this.#editsWith(edit),
    })
  }

  /** The store has lost writes. The item meets it as if for the first time. */
  withoutBase() {
    const { key, mine, own, expires, isSent, isInDoubt } = this
    const forgotten = this.base.length ? this.base : this.forgotten
    return new Record({ key, mine, own, expires, isSent, isInDoubt, forgotten })
  }

  /** The store has had these values from this device, though the record did not know. */
  rebased(sent) {
    const baseExpires = sent.map(() => this.expires)
    return this.with({ base: sent, baseExpires, own: without(this.own, sent) })
  }

  /**
   * The store now has this item, or none. `merge` gets the base, mine and theirs. It returns the
   * values to show, or undefined to keep both sides.
   */
  received(item, merge) {
    const expiries = new Map(item?.values.map((value, at) => [toBase64(value), item.expires[at]]))
    const theirs = [...expiries.keys()].sort()
    const record = this.#afterMaybeSent(theirs).#withoutOutlived(theirs).#reconciled(theirs, merge)

    const baseExpires = theirs.map((value) => expiries.get(value))
    const tokens = theirs.length ? [item.token] : []
    const hasReplacedAll = !theirs.some((value) => record.mine.includes(value))
    return new Record({
      key: this.key,
      mine: record.mine,
      own: record.own,
      expires: record.#isSetToLast || !theirs.length ? record.expires : latest(baseExpires),
      base: theirs,
      baseExpires,
      etag: etagOf(item),
      isInDoubt: record.isInDoubt,
      tokens,
      seen: hasReplacedAll ? tokens : record.seen,
      rewrite: record.rewrite.filter((value) => record.mine.includes(value)),
      edits: this.edits.slice(-1),
    })
  }

  /**
   * The next step from `base` towards `mine`, as `{ record, write }`. No step removes a value that
   * the user has not seen. A write has one of the `values` or none. It replaces all values on an
   * `etag`, those that a `token` covers, or none.
   */
  nextWrite() {
    const dropped = without(this.base, this.mine)
    const added = [...this.own, ...without(this.mine, [...this.base, ...this.own])]
    const kept = without(this.mine, added)

    if (this.rewrite.length) return this.#write(this.rewrite)
    if (!kept.length && added.length <= 1) return this.#write(added, { etag: this.etag })
    if (!dropped.length) return this.#write(added)
    if (this.seen.length) return this.#write(added, { token: this.seen[0] })

    // The token of the dropped value was in an answer that got lost.
    if (kept.length <= 1) return this.#write([...kept, ...added], { etag: this.etag })
    return this.with({ rewrite: kept, seen: this.tokens }).#write(kept)
  }

  /** The store has applied the write. `token` is from its answer, if that was seen. */
  confirmed(write, token) {
    // What a token has removed shows only in the item's next event.
    const left = write.etag ? new Record() : this
    const base = union(left.base, write.values)
    const expiryOf = (
      value,
    ) => (value === write.values[0] ? write.expires : left.#baseExpiry(value))

    const tokens = token && write.values.length ? [token] : []
    const wasReplacedMeanwhile = without(write.values, this.mine).length > 0
    const isOwn = same(write.values, this.own) && write.expires === this.expires
    return this.with({
      own: isOwn ? [] : this.own,
      base,
      baseExpires: base.map(expiryOf),
      tokens: [...left.tokens, ...tokens],
      forgotten: [],
      seen: [...without(left.seen, [write.token]), ...(wasReplacedMeanwhile ? tokens : [])],
      rewrite: without(this.rewrite, write.values),
      edits: this.edits.slice(-1),
    })
  }

  get #isSetToLast() {
    return this.own.length > 0 && this.expires === null
  }

  #afterMaybeSent(theirs) {
    const { maybeSent } = this
    if (!maybeSent.length || same(theirs, this.base)) return this
    return theirs.includes(maybeSent[0]) ? this.rebased(maybeSent) : this.with({ isInDoubt: true })
  }

  /** A value that was set beside an expiring one is no edit of it, so `merge` gets no base. */
  #withoutOutlived(theirs) {
    if (!this.#isSetToLast) return this
    const beside = theirs.length ? without(this.mine, this.own) : this.mine
    const gone = without(beside, theirs).filter((value) => this.#baseExpiry(value))
    const base = without(this.base, gone)
    const mine = without(this.mine, without(gone, this.own))
    return this.with({ mine, base, baseExpires: base.map((value) => this.#baseExpiry(value)) })
  }

  /** Decides what the user sees after the store has gone from `base` to `theirs`. */
  #reconciled(theirs, merge) {
    const { base, mine, own, forgotten } = this
    const hasOutlastedLoss = forgotten.length && (same(theirs, forgotten) || same(theirs, mine))
    if (same(theirs, base) || hasOutlastedLoss) return this

    const merged = merge(base, mine, theirs)
    if (merged) {
      return this.with({ mine: merged, own: own.length ? merged : [], seen: [], rewrite: [] })
    }

    const dropped = without(base, mine)
    const added = without(mine, base)
    return this.with({ mine: union(without(theirs, dropped), added, own) })
  }

  #write(values, replaces) {
    const expires = values.length ? this.expiryOf(values[0]) : null
    return {
      record: this,
      write: { key: this.key, values: values.slice(0, 1), expires, ...replaces },
    }
  }

  #baseExpiry(value) {
    return this.baseExpires[this.base.indexOf(value)] ?? null
  }

  #editsWith(edit) {
    const earlier = this.edits.slice(0, -1)
    const last = this.edits.at(-1)
    if (last && last.run !== edit.run) earlier.push({ ...last, values: this.mine })
    return [...earlier.slice(0, ITEM_EDITS_MAX - 1), edit]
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
