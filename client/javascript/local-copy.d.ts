import type { CallOptions, Content, DELETE, Partition, Value } from './troupe-k2v.js'

/**
 * An item of the local copy, including this device's unsent edits. After a conflict that no `merge`
 * function resolved, the item has several `values` until it is set again.
 */
export interface LocalItem extends Content {
  /** Whether the item has a local edit that the server has not confirmed yet. */
  readonly isUnsent: boolean
}

/**
 * The common ancestor of the local and the remote version in a three-way merge. Its `exists` is
 * false if both sides created the item.
 */
export interface MergeBase extends Content {
  /**
   * Whether this device cannot know the base. This happens for concurrent values that were created
   * elsewhere, and sometimes after the server has lost writes. The local and the remote version may
   * then contain the same earlier edits. Reading the values of an unknown base, or `exists`, throws
   * `Conflict` with the code `UnknownBase`.
   */
  readonly isUnknown: boolean
}

/**
 * A summary of a sync error that can be shared between tabs: the name of the error's class, its
 * code (or `''`), and its message.
 */
export interface SyncError {
  readonly name: string
  readonly code: string
  readonly message: string
}

export interface SyncStatus {
  /**
   * Whether the local copy has caught up with the server, is receiving new changes, and is not
   * failing to send edits.
   */
  readonly live: boolean
  /** Whether the last attempt to sync failed because no node was available to serve it. */
  readonly offline: boolean
  /**
   * Whether the browser has made the site's storage persistent, which the local copy asks for at
   * its first edit. Otherwise the browser may evict unsent edits when the device runs out of space.
   * Undefined until the browser has answered, and in browsers that cannot tell.
   */
  readonly persistent: boolean | undefined
  /** The number of items with local edits that the server has not confirmed yet. */
  readonly unsent: number
  /**
   * The items whose edits the server has rejected or the local copy is holding back, each with the
   * reason.
   *
   * A rejected item is sent again after its next edit, and otherwise within a minute, with new
   * credentials if the credentials come from a function. An item that is too large is retried after
   * ten minutes. `sync` retries rejected items at once, except after `EntityTooLarge` and
   * `KeyTooLong`. `revert` discards a rejected edit.
   *
   * With the code `MaybeSent`, the item may contain the same edit twice, and is held back until
   * `set`, `delete` or `revert` is called. With the code `NeedsMerge`, a conflict is waiting for a
   * tab that has a `merge` function. With the code `HeldBack`, the edit waits for another edit of
   * the same `setMany`.
   */
  readonly refused: readonly { readonly sortKey: string; readonly error: SyncError }[]
  /**
   * The error of the last attempt to sync if that attempt failed, or else the error of the last
   * rejected item. The code is one of the server's, or `Contended`, `CorsBlocked`, `DeviceFull`,
   * `StorageUnavailable`, `Undeliverable`, `UnknownStore` or `Closed`.
   */
  readonly error: SyncError | undefined
  /**
   * The progress of a full download in items, or undefined if none is in progress. A full download
   * happens at the first sync, after the server has lost writes, and whenever else the server
   * resets the watch. `total` is an estimate, which is fetched once more than 500 items have been
   * received.
   */
  readonly progress: { readonly received: number; readonly total: number | undefined } | undefined
}

/**
 * The range of sort keys that `LocalCopy.entries` lists. The fields have the same meaning as in
 * `Partition.items`.
 */
export interface LocalRange {
  prefix?: string
  /**
   * The sort key at which the listing starts (inclusive). With `reverse`, this is the highest key.
   */
  start?: string
  /** The sort key at which the listing stops (exclusive). */
  end?: string
  reverse?: boolean
  limit?: number
}

export type Edit = Value | typeof DELETE

export interface LocalCopyOptions {
  /**
   * Identifies the signed-in user, for example by an account id. The browser keeps a separate local
   * copy for each user, bucket name and partition, so that the next user of the browser neither
   * sees nor sends the previous user's edits. The partition's credentials must belong to this user.
   */
  user: string
  /**
   * Resolves a conflict, and returns the item's new value or `DELETE`. It is called if both this
   * device and the server have changed an item since `base`, even to the same value. `exists` is
   * false for a side that deleted the item. `base.exists` is false for a new item. Reading `base`
   * throws if `base.isUnknown`.
   *
   * The function may be async. Local reads and edits continue while it runs, but the local copy
   * receives no changes. If the user edits the item meanwhile, the function is called again.
   * A `set` of an item that has changed since it was read also calls the function, and waits for it.
   *
   * If the function throws, the error is logged and both values are kept, as they are without a
   * `merge` function. A value then wins over a deletion.
   *
   * Once the local copy has caught up with the server, the function is also called for the
   * concurrent values that the copy already contains, such as those kept after an error. Use the
   * same function in every page that edits the partition. A page that only reads does not need one.
   */
  merge?: (base: MergeBase, local: Content, remote: Content) => Edit | Promise<Edit>
}

/** Describes a local copy that is stored in this browser, whether or not a tab has it open. */
export interface StoredCopy {
  readonly bucket: string
  readonly partitionKey: string
  /** The number of items with local edits that the server has not confirmed yet. */
  readonly unsent: number
}

export interface ChangeEvent extends Event {
  /** The sort keys of the items whose values, expiry or `isUnsent` have changed. */
  readonly keys: readonly string[]
}

/**
 * A local copy of a partition, stored in IndexedDB and shared by all tabs of a site. It can be read
 * and edited without a network, and syncs in the background. Each edit is applied exactly once, and
 * all devices converge to the same content. If the server loses writes, the local copy uploads its
 * items again.
 *
 * Each device that writes adds one item to the partition, called its receipt, which records the
 * last batch of edits that the server applied. The sort keys of receipts begin with `~copy/`.
 */
export class LocalCopy extends EventTarget {
  private constructor()
  /**
   * Opens the user's local copy of `partition`, and creates it if needed. Does not wait for the
   * network. An existing local copy can be opened and read even if the device's storage is full.
   *
   * The local copy of an earlier library is upgraded, which closes it in the tabs that run that
   * library. The local copy of a later library is left unchanged, and throws `InvalidRequest` with
   * the code `NewerVersion`. `listAll` and `eraseAll` accept local copies of all versions.
   */
  static open(partition: Partition, options: LocalCopyOptions): Promise<LocalCopy>
  /**
   * Lists the user's local copies in this browser, for all buckets. Needs neither a network nor
   * credentials.
   */
  static listAll(options: { user: string }): Promise<StoredCopy[]>
  /**
   * Removes all of the user's local copies from this browser, and closes them in all tabs. Needs
   * neither a network nor credentials, so the copies' receipts (their `~copy/` items) remain on the
   * server.
   *
   * Unless `discardUnsent` is set, throws `Conflict` with the code `Unsent` and removes nothing if
   * any local copy has unsent edits. An edit that another tab makes during the call causes the same
   * error, but copies without unsent edits may already have been removed.
   */
  static eraseAll(options: { user: string; discardUnsent?: boolean }): Promise<void>
  /**
   * Deletes the receipts (`~copy/` items) of devices that have written nothing for `unusedFor`
   * seconds, which must be at least a day. Returns the number of deleted receipts. Also works
   * outside a browser.
   *
   * A device that comes back later keeps its edits. It reports `MaybeSent` for unsent edits whose
   * items have changed, so choose a period of months. It can apply an edit twice only if it had never
   * seen its receipt, as after a lost response to its very first batch.
   */
  static removeReceipts(
    partition: Partition,
    options: { unusedFor: number } & CallOptions,
  ): Promise<number>
  readonly status: SyncStatus
  get(sortKey: string): Promise<LocalItem>
  /**
   * Returns one item for each sort key, in the order of `sortKeys`. For a missing item, `exists` is
   * false.
   */
  getMany(sortKeys: Iterable<string>): Promise<LocalItem[]>
  /**
   * Returns the existing items in `range` with their sort keys, ordered by the keys' UTF-8 bytes.
   * An item that is created during the call may be missing.
   */
  entries(range?: LocalRange): Promise<[string, LocalItem][]>
  /**
   * Replaces the values of an item that the application has seen with `value`, which does not
   * expire. These are the values of `basedOn`. By default, they are the values that this object has
   * last read or written, and an item that it has neither read nor written is overwritten. A change
   * that has arrived since goes to `merge`, or stays as a sibling, as if the device had been offline.
   *
   * Pass `basedOn` if anything else, such as a `change` listener, may read the item between the
   * read and the edit. Several edits may be based on one item, and each then replaces the edit
   * before it.
   *
   * The edit is on disk when the call returns. If the device's storage is full, this and every
   * other edit throws a `K2VError` with the code `DeviceFull`, and changes nothing.
   */
  set(sortKey: string, value: Value, options?: { basedOn?: LocalItem }): Promise<void>
  /**
   * Sets or deletes several items as `set` does, and fires one `change` event. `basedOn` may have
   * an item for each. Other calls wait for this call, so import only a few hundred items at a time.
   *
   * The server applies the edits together or not at all, and with them those of other calls that
   * have edited one of the same items and are still unsent. Edits that exceed one transaction (999
   * items, or 3 MiB of old and new values) are sent in parts, and their deletions only after all
   * their writes.
   */
  setMany(
    entries: Record<string, Edit> | Iterable<readonly [string, Edit]>,
    options?: { basedOn?: Iterable<LocalItem> },
  ): Promise<void>
  /** Deletes the values of an item that the application has seen, as `set` defines them. */
  delete(sortKey: string, options?: { basedOn?: LocalItem }): Promise<void>
  /**
   * Atomically replaces an item with the result of `change`, so that no change from another tab or
   * device falls between the read and the write. The item keeps its expiry. `change` is called
   * again if the item has changed meanwhile, so it must have no side effects.
   *
   * `change` may be async. Reads and edits of other items continue while it runs. Later edits of
   * the same item wait, so `change` must not await one.
   */
  update(sortKey: string, change: (item: LocalItem) => Edit | Promise<Edit>): Promise<void>
  /**
   * Discards an item's unsent edits. If the edits turn out to have reached the server, they are
   * undone there too.
   *
   * Reverting a write of a `setMany` also reverts the unsent deletions that would be sent with it,
   * so that a moved value is not lost. The other writes are still sent.
   *
   * If the server has lost the item, the local copy uploads the item to restore it. `revert`
   * cancels that upload only if the server has rejected it.
   */
  revert(sortKey: string): Promise<void>
  /**
   * Waits until the local copy has received everything that the server had when the call began, and
   * the server has confirmed every edit. Keeps waiting through outages and rate limiting, but
   * throws other errors, such as `Denied`.
   *
   * If edits are rejected or held back, syncs everything else, and then throws `Conflict` with the
   * code `Unsent`. `status.refused` lists these edits.
   */
  sync(options?: CallOptions): Promise<void>
  /**
   * Resolves the error `UnknownStore` by uploading the local copy's items to the bucket that it now
   * reaches.
   *
   * A local copy syncs only with the bucket that it first synced with, or one that was restored
   * from that bucket. After this call, it merges its items with the other bucket's items, and
   * belongs to that bucket. To start over instead, call `erase`. Throws `InvalidRequest` unless
   * `status.error` has the code `UnknownStore`.
   */
  acceptStore(): Promise<void>
  /**
   * Closes the local copy in this tab. Later calls throw `InvalidRequest` with the code `Closed`.
   * Unsent edits remain on disk.
   */
  close(): void
  /**
   * Removes the local copy from this device, and closes it in all tabs. The items remain on the
   * server. Unless `discardUnsent` is set, throws `Conflict` with the code `Unsent` and removes
   * nothing if there are unsent edits.
   */
  erase(options?: { discardUnsent?: boolean }): Promise<void>
  /**
   * Adds a listener for the `change` event, which fires whenever items or `status` change,
   * whichever tab or device caused the change.
   */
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
