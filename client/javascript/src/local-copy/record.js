// The state of one item in a local copy, and how a local edit, a change on the server and a
// confirmed write update that state.
//
// An item's values are a sorted list of base64 strings. The list is empty for a deleted item, and
// has several entries in a conflict. An expiry is in Unix seconds, or null for never.

import { DELETE } from '../arguments.js'
import { toBase64, utf8 } from '../encoding.js'
import { encodeValue, Item } from '../values.js'
import { ITEM_EDITS_MAX, LARGE_ITEM_BYTES } from './limits.js'

/**
 * The placeholder for the ETag of an item that has no value. As a write's condition, it requires
 * the item to be absent.
 */
export const ABSENT = 'absent'

const READABLE = { unreadable: undefined, discardsUnreadable: false }

/** The fields of a record that is not the unsent target of a move. */
export const NOT_ARRIVING = { arriving: [], origin: undefined }

/** The state of one item in a local copy. Records are immutable: methods return a new record. */
export class Record {
  key
  /** The values that the application sees, including unsent edits. */
  local = []
  /**
   * The value in `local` that the user has set, until the server confirms it. Has at most one
   * entry.
   */
  own = []
  /** The expiry of the value that this device writes, in Unix seconds, or null for never. */
  expires = null

  /**
   * The item's last known values on the server. `baseExpires` has the expiry of each value, and
   * `etag` is the ETag of that version.
   */
  base = []
  baseExpires = []
  etag = ABSENT
  /**
   * Whether `etag` is older than `base`, because the device's own write has not come back through a
   * watch yet.
   */
  hasOldEtag = false
  /**
   * If `base` has several values: for each value, the causality token that covers only that value.
   */
  tokens = []
  /** The value of `state.versions` when the record got its base. */
  version = 0
  /** The earliest `version` since which each base has kept a value of the base before it. */
  firstVersion = 0
  /**
   * The values that the server would have if it had lost no writes. Empty unless they must still be
   * written back.
   */
  forgotten = []
  /** Whether `forgotten` is empty because the server has lost the item's deletion. */
  hasLostDeletion = false

  /** Whether the item is part of the batch in flight. A row may lack this: see `withSent`. */
  isSent = false
  /**
   * Whether the unsent edit was in a batch that got no response. A server that lost writes may have
   * applied it.
   */
  wasTried = false
  /**
   * The value that was sent in a batch whose outcome cannot be determined, because the device's
   * receipt was removed.
   */
  maybeSent = []
  /**
   * Whether `local` may contain the same edit twice. The item is not sent until the user sets or
   * reverts it.
   */
  isInDoubt = false
  /**
   * Whether another copy of the database may have the same unsent edit. Only meaningful while the
   * state has a `predecessor`.
   */
  isInherited = false
  /**
   * Whether the unsent edit was made in a tab that has a `merge` function. If so, a tab without one
   * must not resolve a conflict on this item.
   */
  expectsMerge = false
  /**
   * The server's version of the item, if it conflicts with a local edit and must wait for a tab
   * that has a `merge` function. The other fields do not reflect this version yet.
   */
  deferred = undefined
  /**
   * The server's encrypted version of the item, if any of its values cannot be decrypted. The other
   * fields do not reflect this version.
   *
   * @type {import('./encryption.js').RemoteItem | undefined}
   */
  unreadable = undefined
  /** Whether the application has asked to remove the values that cannot be decrypted. */
  discardsUnreadable = false
  /**
   * The base, local and remote values of a conflict that this device left as two concurrent values.
   * They are kept so that a later `merge` knows the base.
   */
  conflict = []

  /** The edit number at which the item became unsent, or 0 if it has no unsent edit. */
  since = 0
  /**
   * The last edit of this item by each instance (opened `LocalCopy` object), as
   * `{ instance, number, values }`. The newest edit has no `values`, because they equal `local`.
   */
  edits = []
  /** The id that an unsent item shares with the items that must be sent together with it, or 0. */
  group = 0
  /** The revision of the state in which `local` last changed. */
  changedAt = 0
  /** The instance whose application has written `local` as it is now, if any. */
  writtenBy = ''

  /**
   * The move that has deleted the item's values, until the server confirms the deletion.
   *
   * @type {import('./moves.js').Move | undefined}
   */
  move = undefined
  /**
   * The items that were moved to this unsent item.
   *
   * @type {import('./moves.js').Place[]}
   */
  movedFrom = []
  /**
   * The values that were moved here, and that have not been written yet. They are written even if
   * `base` has them, because only a new ETag stops another device from deleting them here for a move
   * of its own.
   *
   * @type {string[]}
   */
  arriving = []
  /**
   * The place at which the server had the `arriving` values.
   *
   * @type {import('./moves.js').Place | undefined}
   */
  origin = undefined
  /**
   * The lookups that indexes.js has derived from `local`.
   *
   * @type {string[]}
   */
  indexEntries = []
  /** In a change feed, the revision of the item's unacknowledged change, or 0. */
  queued = 0

  constructor(fields) {
    Object.assign(this, fields)
  }

  /**
   * Whether the item needs to be written, because its values differ from the server's or were moved
   * here, or because the edit removes an expiry or unreadable values.
   */
  get differs() {
    const endsExpiry = this.#isSetToLast && this.#baseExpiry(this.own[0]) !== null
    return !same(this.local, this.base) || endsExpiry || this.discardsUnreadable ||
      this.#arrivals.length > 0
  }

  get isUnsent() {
    return this.isSent || this.differs
  }

  get isSendable() {
    return this.differs && !this.isInDoubt && !this.deferred && !this.isWaiting &&
      !this.isUnreadable
  }

  /** Whether the item waits for a key, for a readable version, or for the application's discard. */
  get isUnreadable() {
    return Boolean(this.unreadable) && !this.discardsUnreadable
  }

  /** Whether the item's deletion waits until the server has the target of its move. */
  get isWaiting() {
    return Boolean(this.move?.isWaiting)
  }

  /** Whether the item was moved away, and the watch has yet to report the device's write of it. */
  get awaitsEcho() {
    const lacksEtag = this.hasOldEtag && !this.unreadable && !this.deferred
    return this.isWaiting && (this.isSent || lacksEtag)
  }

  /**
   * The server's version of the item if it still needs merging, because it is `deferred` or has
   * concurrent values. A tab with a `merge` function processes that version again. Otherwise
   * undefined.
   */
  get unmerged() {
    if (!this.#hasOnlySiblings || this.unreadable) return this.deferred
    return { values: this.base, expires: this.baseExpires, etag: this.etag, tokens: this.tokens }
  }

  /** Whether the unsent edits, if any, were made to `forgotten` instead of `base`. */
  get isRecovering() {
    const isSettled = this.base.length > 0 && same(this.local, this.base)
    return (this.forgotten.length > 0 || this.hasLostDeletion) && !isSettled
  }

  get isLarge() {
    return sizeOf(this.local) > LARGE_ITEM_BYTES
  }

  /**
   * An estimate of how much more storage the item will use on the server once it is written, in
   * base64 characters. Negative if the item shrinks.
   */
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

  /** Returns the values in `local` that have not expired at `now`, in Unix seconds. */
  shown(now) {
    return this.local.filter((value) => !hasPassed(this.expiryOf(value), now))
  }

  /**
   * Returns whether `values` are exactly the two concurrent values of `conflict`, whose base this
   * record therefore knows.
   */
  knowsBaseOf(values) {
    return values.length > 1 && same(values, union(...this.conflict.slice(1)))
  }

  mayLackEditsAfter(edit) {
    return this.edits.length >= ITEM_EDITS_MAX && edit === this.edits.at(-2)
  }

  /** Returns what the application sees of the item, as a `Read` of seen.js. */
  read(now, revision) {
    const values = this.shown(now)
    return { values, expires: values.map((value) => this.expiryOf(value)), revision }
  }

  /** Returns whether the item differs from what the application of `instance` has last seen. */
  hasChangedSince({ values, revision }, now, instance) {
    if (values) return !same(this.shown(now), values)
    // The revision of a forgotten read may be too old, and must not make the instance's own write
    // look unseen.
    return this.changedAt > revision && this.writtenBy !== instance
  }

  /**
   * Returns the outcome of an edit from `read` to `values`, when the item has changed since that
   * read. The outcome is the record of a device that made the edit offline, and then received this
   * record's values. It is undefined if the edit changes nothing. If the read's values are
   * forgotten, all values stay as siblings.
   */
  mergedEdit(read, values, now, merge) {
    const { key, conflict, etag } = this
    const base = { base: read.values ?? [], baseExpires: read.expires }
    const offline = new Record({ key, local: values, own: values, ...base, conflict })
    if (!offline.differs) return undefined

    const current = { ...this.read(now), etag, tokens: [] }
    if (!read.values) return offline.received(current).with({ conflict: [] })
    return offline.received(current, merge)
  }

  /** Returns the record after an edit with this `outcome` of `mergedEdit`. */
  editedConcurrently(outcome, edit, now, { hasMerge }) {
    const { own, expires, conflict } = outcome
    const local = union(outcome.local, this.#hidden(now))
    const edits = this.#editsWith(edit)
    return this.with({ local, own, expires, conflict, expectsMerge: hasMerge, edits })
      .#withDeferredReviewed(edit)
  }

  /**
   * Returns the record after the user has replaced all visible values with `values`. With
   * `isUpdate`, the record keeps its expiry and `isInDoubt`. Otherwise both are cleared.
   */
  edited(values, edit, now, { isUpdate, hasMerge }) {
    const record = this.with({
      local: union(values, this.#hidden(now)),
      own: values,
      expires: isUpdate ? latest(this.read(now).expires) : null,
      isInDoubt: this.isInDoubt && isUpdate,
      expectsMerge: hasMerge || (this.expectsMerge && isUpdate),
      edits: this.#editsWith(edit),
    })
    return record.#withDeferredReviewed(edit)
  }

  /**
   * Returns the record after the item that the application sees as `moved` has been moved here. The
   * values in `unseen` stay as siblings.
   */
  movedHere(moved, unseen, edit, now, { hasMerge }) {
    const record = this.with({
      local: union(moved.values, unseen, this.#hidden(now)),
      own: moved.values.slice(0, 1),
      arriving: moved.values,
      expires: latest(moved.expires),
      isInDoubt: false,
      expectsMerge: hasMerge,
      edits: this.#editsWith(edit),
    })
    return record.#withDeferredReviewed(edit)
  }

  /** Returns the record with the values that were moved from here to `target` as more siblings. */
  returnedFrom(target, edit) {
    const expiries = this.local.map((value) => this.expiryOf(value))
    return this.with({
      local: union(this.local, target.arriving),
      expires: latest([...expiries, target.expires]),
      edits: this.#editsWith(edit),
    })
  }

  /**
   * Returns the record with its unsent edits discarded. `refusal` is the error code with which the
   * server has rejected the item, if any.
   */
  reverted(edit, refusal) {
    if (this.deferred) return new Record({ key: this.key }).received(this.deferred)

    // `forgotten` may be the last copy of data that the server has lost. Keep it, unless it cannot
    // be uploaded.
    const isUnedited = same(this.local, this.forgotten)
    const cannotGoBack = refusal === 'AccessDenied' || (refusal && isUnedited)
    const stored = this.isRecovering && !cannotGoBack ? { local: this.forgotten } : {
      local: this.base,
      expires: latest(this.baseExpires),
      forgotten: [],
      hasLostDeletion: false,
    }
    const flags = { isInDoubt: false, discardsUnreadable: false, ...NOT_ARRIVING }
    return this.with({ ...stored, ...flags, own: [], edits: this.#editsWith(edit) })
  }

  /**
   * Returns the record with its base moved to `forgotten`, because the server may have lost that
   * version.
   */
  withoutBase() {
    const { key, local, own, expires, isSent, wasTried, isInDoubt, expectsMerge } = this
    const forgotten = this.isRecovering ? this.forgotten : this.base
    const flags = { isSent, wasTried, isInDoubt, expectsMerge }
    const { arriving, origin } = this
    return new Record({ key, local, own, expires, forgotten, arriving, origin, ...flags })
  }

  /**
   * Returns the record with `sent` as its base. Used when it turns out that the server had already
   * received these values from this device.
   */
  rebased(sent) {
    const baseExpires = sent.map(() => this.expires)
    const unsent = { own: without(this.own, sent), arriving: without(this.arriving, sent) }
    return this.with({ base: sent, baseExpires, hasOldEtag: true, ...unsent })
  }

  /**
   * Returns the record after receiving `item`, the server's current version. `merge` is undefined
   * if the tab has no merge function. It receives the base, local and remote values, and returns
   * the merged values, or undefined to keep both sides.
   *
   * The options apply after the server has lost writes. `replaced` has the values of `item` that
   * this device had replaced. `mayBeSent` means that another device may have received the unsent
   * edit, and written it back.
   */
  received(item, merge, { replaced = [], mayBeSent = false } = {}) {
    if (item.unreadable) return this.#receivedUnreadable(item)
    if (this.unreadable) return this.with(READABLE).received(item, merge, { replaced, mayBeSent })

    // Another device may have moved the item back here, and deleted it at the target of this
    // device's move.
    if (this.move && this.#isSupersededBy(item)) return new Record({ key: this.key }).received(item)

    const { values, expires: baseExpires, etag, tokens } = item
    // `merge` would take a moved value that the server has here already for no edit, or for a
    // second edit.
    const mayMerge = !this.#arrivals.some((value) => [...this.base, ...values].includes(value))
    const expectsMerge = this.expectsMerge && mayMerge

    const isRecovering = this.isRecovering || replaced.length > 0
    let remote = isRecovering ? this.#withoutLoss(values, replaced) : values
    let known = isRecovering ? this.#basedOnForgotten() : this

    known = known.#afterMaybeSent(remote).#withoutOutlived(remote)
    if (mayBeSent && expectsMerge && known.#conflictsWith(remote)) {
      // The two sides become siblings with an unknown base. Equal sides cannot, so their merge is
      // held back instead.
      if (same(remote, known.local)) {
        known = known.with({ isInDoubt: true })
      } else {
        remote = union(without(remote, known.base), known.local)
        known = known.rebased(known.local)
      }
    }
    const lacksMerge = expectsMerge && !merge
    if (lacksMerge && known.#conflictsWith(remote)) return this.with({ deferred: item })

    const record = known.#reconciled(remote, mayMerge ? merge : undefined)
    const keepsExpiry = record.#isSetToLast || same(without(values, remote), values)
    const mustWriteBack = !same(values, remote) && !same(values, record.local)
    return new Record({
      key: this.key,
      local: record.local,
      own: record.own,
      expires: keepsExpiry ? record.expires : latest(baseExpires),
      base: values,
      baseExpires,
      etag,
      tokens,
      forgotten: mustWriteBack ? remote : [],
      hasLostDeletion: mustWriteBack && !remote.length,
      isInDoubt: record.isInDoubt,
      expectsMerge: record.expectsMerge,
      conflict: record.knowsBaseOf(record.local) || record.knowsBaseOf(remote)
        ? record.conflict
        : [],
      arriving: record.arriving,
      origin: record.origin,
      edits: this.edits.slice(-1),
    })
  }

  /** Returns the value that the next write will add, as a list with at most one entry. */
  nextValues() {
    if (this.unreadable) {
      return this.#hasReadableSibling ? [] : [...this.own, ...this.local].slice(0, 1)
    }
    return [...this.own, ...without(this.local, this.base), ...this.#arrivals].slice(0, 1)
  }

  /**
   * Returns the next write that moves the server's item from `base` towards `local`, without
   * touching server values that should remain. A write with an `etag` replaces all values, a write
   * with a `token` replaces the one value that the token covers, and a write with neither only adds
   * a value.
   */
  nextWrite() {
    const values = this.nextValues()
    const expires = values.length ? this.expiryOf(values[0]) : null
    const write = { key: this.key, values, expires }
    // The local values follow once the readable siblings have been merged.
    if (this.#hasReadableSibling) return { ...write, token: this.#firstUnreadableToken }
    if (this.unreadable) return { ...write, etag: this.unreadable.etag }

    const dropped = without(this.base, this.local)
    const kept = without(this.base, [...dropped, ...values])
    if (!kept.length) return { ...write, etag: this.etag }
    return dropped.length ? { ...write, token: this.tokens[this.base.indexOf(dropped[0])] } : write
  }

  /** Returns the record after the server has applied `write`. */
  confirmed(write) {
    if (this.#hasReadableSibling && write.token === this.#firstUnreadableToken) return this

    // After a write without an ETag, keep the old base. Only the item's next event shows what a
    // token has removed.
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
      hasOldEtag: true,
      arriving: without(this.arriving, write.values),
      tokens: [],
      forgotten: [],
      hasLostDeletion: false,
      wasTried: false,
      deferred: undefined,
      ...READABLE,
      edits: this.edits.slice(-1),
    })
  }

  /** The moved values that must still be written. A later edit may have replaced some of them. */
  get #arrivals() {
    return this.arriving.filter((value) => this.local.includes(value))
  }

  /** Returns whether the server's `item` shows that somebody else has written it since `base`. */
  #isSupersededBy(item) {
    const knowsVersion = this.base.length > 0 && !this.hasOldEtag && !this.isRecovering
    return knowsVersion && item.etag !== this.etag
  }

  get #hasReadableSibling() {
    return this.unreadable?.values.length > this.unreadable?.unreadable.length
  }

  get #firstUnreadableToken() {
    const { values, tokens, unreadable } = this.unreadable
    return tokens[values.indexOf(unreadable[0])]
  }

  /** A discard applies only to the values that were unreadable when the application asked for it. */
  #receivedUnreadable(item) {
    const discardsUnreadable = this.discardsUnreadable &&
      !without(item.unreadable, this.unreadable.unreadable).length
    return this.with({ unreadable: item, discardsUnreadable, deferred: undefined })
  }

  get #isSetToLast() {
    return this.own.length > 0 && this.expires === null
  }

  /** Whether the item has several concurrent values on the server, and no unsent edit. */
  get #hasOnlySiblings() {
    return this.base.length > 1 && !this.isUnsent
  }

  /**
   * Returns the values that are hidden as expired. An edit keeps them, because the device's clock
   * may be wrong.
   */
  #hidden(now) {
    const expired = this.base.filter((value) => hasPassed(this.#baseExpiry(value), now))
    return same(this.shown(now), this.local) ? [] : expired
  }

  /** Processes the deferred item again after `edit`, which may have removed the reason to defer. */
  #withDeferredReviewed(edit) {
    if (!this.deferred) return this
    return this.differs ? this.received(this.deferred) : this.reverted(edit)
  }

  #basedOnForgotten() {
    const base = this.forgotten
    return this.with({ base, baseExpires: base.map((value) => this.expiryOf(value)) })
  }

  /**
   * Returns the values that the server would have instead of `remote` if it had lost no writes. The
   * lost values become siblings of any value that is new to this device, because their order is
   * unknown.
   */
  #withoutLoss(remote, replaced) {
    const { local, base, forgotten } = this
    const current = without(remote, without([...replaced, ...base], forgotten))
    const hasAllLocalValues = local.length && !without(local, current).length
    return hasAllLocalValues ? current : union(current, without(forgotten, base))
  }

  #conflictsWith(remote) {
    const isDeletedByBoth = !this.local.length && !remote.length
    return this.differs && !same(remote, this.base) && !isDeletedByBoth
  }

  #afterMaybeSent(remote) {
    const { maybeSent } = this
    if (!maybeSent.length || same(remote, this.base)) return this
    // With a `merge`, another device may have made an equal edit, and two that add 1 both count.
    const hasArrived = remote.includes(maybeSent[0]) && !this.expectsMerge
    return hasArrived ? this.rebased(maybeSent) : this.with({ isInDoubt: true })
  }

  /**
   * Returns the record without the expiring base values that are gone from `remote`, if the user
   * has set a value that never expires. That value is not an edit of the expired values, so `merge`
   * must not get them as its base.
   */
  #withoutOutlived(remote) {
    if (!this.#isSetToLast) return this
    const beside = remote.length ? without(this.local, this.own) : this.local
    const gone = without(beside, remote).filter((value) => this.#baseExpiry(value))
    const base = without(this.base, gone)
    const local = without(this.local, without(gone, this.own))
    return this.with({ local, base, baseExpires: base.map((value) => this.#baseExpiry(value)) })
  }

  /**
   * Returns the record with `local` updated for the server's change from `base` to `remote`. Uses
   * `merge` if it gives a result, and otherwise keeps the changes of both sides as concurrent
   * values.
   */
  #reconciled(remote, merge) {
    if (same(remote, this.base) && !this.#hasOnlySiblings) return this

    const { base, local, own } = this
    const merged = merge?.(base, local, remote)
    if (merged) {
      return this.with({ local: merged, own: own.length ? merged : [], expectsMerge: true })
    }

    const dropped = without(base, local)
    const added = without(local, base)
    const kept = union(without(remote, dropped), added, own, this.#arrivals)

    // The server does not record the base of concurrent values, so keep it here for a later
    // `merge`.
    const hasBase = base.length <= 1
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

/**
 * Converts an `Item` from the server, or undefined for a deleted item, into the form that records
 * use: sorted base64 `values` with their `expires` and `tokens`, and the `etag`.
 */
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

/**
 * Sets `isSent` of the stored `records` that belong to the batch in flight. Preparing a batch does not
 * rewrite its items just for that.
 */
export function withSent(records, { batch }) {
  if (!batch?.keys || !records.length) return records
  const keys = new Set(batch.keys)
  return records.map((record) => (keys.has(record.key) ? record.with({ isSent: true }) : record))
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
