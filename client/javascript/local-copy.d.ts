import type { CallOptions, Content, DELETE, Partition, Value } from './troupe-k2v.js'

/**
 * An item as this device sees it. After a conflict that no `merge` decided it has several `values`,
 * until it is set.
 */
export interface LocalItem extends Content {
  /** Whether it has an edit that the store has not confirmed. */
  readonly isUnsent: boolean
}

/** What the sides of a conflict were derived from. It does not exist if both created the item. */
export interface MergeBase extends Content {
  /**
   * Whether it is missing only because this device cannot know it: for siblings that were made
   * elsewhere, and after the store has lost writes. The sides may then share earlier edits.
   */
  readonly isUnknown: boolean
}

/** What all tabs know of an error: the class's name, the server's code or '', and the message. */
export interface SyncError {
  readonly name: string
  readonly code: string
  readonly message: string
}

export interface SyncStatus {
  /**
   * Whether the copy has caught up with the store, follows its changes, and is not failing to send.
   */
  readonly live: boolean
  /** Whether the last attempt reached no node that could serve it. */
  readonly offline: boolean
  /** The number of items with edits that the store has not confirmed. */
  readonly unsent: number
  /**
   * Those that the store refuses. They are sent again after an edit, and within a minute: with new
   * credentials, if these come from a function. One that is too large waits ten minutes. `sync`
   * sends all but `EntityTooLarge` and `KeyTooLong` at once. `revert` gives one up. With
   * `MaybeSent`, the copy holds back an item that may have an edit twice, until `set`, `delete` or
   * `revert`. With `NeedsMerge`, a conflict waits for a tab that has a `merge`.
   */
  readonly refused: readonly { readonly sortKey: string; readonly error: SyncError }[]
  /**
   * Why the last attempt failed, or else the last refusal. Beside the server's codes there are
   * `Contended`, `CorsBlocked`, `DeviceFull`, `StorageUnavailable`, `Undeliverable` and `Closed`.
   */
  readonly error: SyncError | undefined
  /**
   * The number of items of the first sync, or of the one after the store has lost writes. Undefined
   * once that is complete. `total` is an estimate, which is fetched after 500 items.
   */
  readonly progress: { readonly received: number; readonly total: number | undefined } | undefined
}

/** As in `Partition.items`. */
export interface LocalRange {
  prefix?: string
  /** The first key, which with `reverse` is the highest. */
  start?: string
  /** The first key that is left out. */
  end?: string
  reverse?: boolean
  limit?: number
}

export type Edit = Value | typeof DELETE

export interface LocalCopyOptions {
  /**
   * Who is signed in, such as an account's id. The browser keeps one copy for each user, bucket
   * name and partition, so that its next user is not shown this one's edits, and does not send
   * them. The partition's credentials must be this user's.
   */
  user: string
  /**
   * Decides an item that both this device and the store have changed since `base`, even to the same
   * value. A side that is deleted does not exist. Nor does `base` for a new item, or if
   * `base.isUnknown`.
   *
   * It may be async. Local calls go on meanwhile, but this copy receives nothing. If the user edits
   * the item meanwhile, it is called again.
   *
   * If it throws, the error is logged and both values stay, as they do without a `merge`. Then a
   * value wins over a deletion.
   *
   * It is also called for the siblings that the copy already holds, such as those two, once the
   * copy has caught up with the store. Give every page that edits the same `merge`. A page that
   * only reads needs none.
   */
  merge?: (base: MergeBase, local: Content, remote: Content) => Edit | Promise<Edit>
}

/** A copy that this browser holds, whether or not a tab has it open. */
export interface StoredCopy {
  readonly bucket: string
  readonly partitionKey: string
  /** The number of items with edits that the store has not confirmed. */
  readonly unsent: number
}

export interface ChangeEvent extends Event {
  /** The items whose values, expiry or `isUnsent` have changed. */
  readonly keys: readonly string[]
}

/**
 * A partition's copy in IndexedDB, which all tabs of a site share. It works without a network, and
 * syncs in the background. Each edit takes effect once, and all devices end equal. If the store
 * loses writes, the copy gives back what it holds.
 *
 * The partition gets one more item for each device that writes, with a key that begins with
 * `~copy/`.
 */
export class LocalCopy extends EventTarget {
  private constructor()
  /** Waits for no request. A copy that exists opens, and can be read, on a full device too. */
  static open(partition: Partition, options: LocalCopyOptions): Promise<LocalCopy>
  /** The user's copies in this browser, of all buckets. It needs no network and no credentials. */
  static listAll(options: { user: string }): Promise<StoredCopy[]>
  /**
   * Removes all of the user's copies from this browser, and closes them in all tabs. It needs no
   * network and no credentials, so the store keeps their receipts.
   *
   * If any has unsent edits, it throws `Conflict` with the code `Unsent` and removes none, unless
   * it is told to discard them. An edit that another tab makes during the call has the same effect,
   * except that copies without unsent edits may be gone by then.
   */
  static eraseAll(options: { user: string; discardUnsent?: boolean }): Promise<void>
  /**
   * Deletes the receipts of devices that have written nothing for `unusedFor` seconds, at least a
   * day, and returns how many. It needs no browser.
   *
   * A device that returns after all keeps its edits. It can repeat one only if it returns from a
   * backup, or had missed the answer to its very last batch. So choose months.
   */
  static removeReceipts(
    partition: Partition,
    options: { unusedFor: number } & CallOptions,
  ): Promise<number>
  readonly status: SyncStatus
  get(sortKey: string): Promise<LocalItem>
  /** The items in this order, also those that do not exist. */
  getMany(sortKeys: Iterable<string>): Promise<LocalItem[]>
  /**
   * The items that exist, ordered by the UTF-8 of their keys. One that is created during the call
   * may be missing.
   */
  entries(range?: LocalRange): Promise<[string, LocalItem][]>
  /**
   * Replaces all values that the copy has now, without an expiry. The edit is on the disk when the
   * call ends. Without room for it, any edit throws a `K2VError` with the code `DeviceFull`, and
   * changes nothing.
   */
  set(sortKey: string, value: Value): Promise<void>
  /**
   * Sets or deletes all these items or none, with one `change` event. They may reach the store
   * apart. Other calls wait for it, so import a few hundred at a time.
   */
  setMany(entries: Record<string, Edit> | Iterable<readonly [string, Edit]>): Promise<void>
  delete(sortKey: string): Promise<void>
  /**
   * Reads and sets an item in one step, so that no change of another tab or device falls between.
   * The item keeps its expiry. `change` must not be async. It is called again if this tab was
   * frozen while another wrote.
   */
  update(sortKey: string, change: (item: LocalItem) => Edit): Promise<void>
  /**
   * Discards an item's unsent edits. If they turn out to have reached the store, they are undone
   * there. An item that the store has lost is still given back, unless the store has refused that.
   */
  revert(sortKey: string): Promise<void>
  /**
   * Waits until the copy has all that the store had at the call, and every edit is confirmed or
   * refused. It outlasts outages and rate limits, and throws other errors, such as `Denied`.
   */
  sync(options?: CallOptions): Promise<void>
  /**
   * Ends this tab's use. Calls then throw `InvalidRequest` with the code `Closed`. Unsent edits
   * stay on the disk.
   */
  close(): void
  /**
   * Removes the copy from this device, and closes it in all tabs. The store keeps its items. If
   * edits are unsent, it throws `Conflict` with the code `Unsent` and removes nothing, unless it is
   * told to discard them.
   */
  erase(options?: { discardUnsent?: boolean }): Promise<void>
  /** `change` follows each change of items or of `status`, by any tab or device. */
  addEventListener(
    type: 'change',
    listener: (event: ChangeEvent) => void,
    options?: boolean | AddEventListenerOptions,
  ): void
  addEventListener(...parameters: Parameters<EventTarget['addEventListener']>): void
  removeEventListener(
    type: 'change',
    listener: (event: ChangeEvent) => void,
    options?: boolean | EventListenerOptions,
  ): void
  removeEventListener(...parameters: Parameters<EventTarget['removeEventListener']>): void
}
