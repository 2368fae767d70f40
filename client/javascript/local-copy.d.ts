import type { KeyRing } from './encryption.js'
import type { CallOptions, Content, DELETE, Partition, Prefix, Value } from './troupe-k2v.js'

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
   * the same `setMany` or `move`. With the code `NeedsKey`, the partition is encrypted, and the
   * local copy was created without `encryption`.
   *
   * With the code `Unreadable`, an encrypted local copy cannot decrypt the server's version of the
   * item, which need not have an edit. The item keeps its last readable value, and its edits wait
   * for the missing key, a readable version or `discardUnreadable`.
   */
  readonly refused: readonly {
    readonly partitionKey: string
    readonly sortKey: string
    readonly error: SyncError
  }[]
  /**
   * The error of the last attempt to sync if that attempt failed, or else the error of the last
   * rejected item. The code is one of the server's, or `Contended`, `CorsBlocked`, `DeviceFull`,
   * `StorageUnavailable`, `Undeliverable`, `UnknownStore`, `NoStreams` or `Closed`.
   */
  readonly error: SyncError | undefined
  /**
   * The progress of a full download in items, or undefined if none is in progress. A full download
   * happens at the first sync, after the server has lost writes, and whenever else the server
   * resets the watch. `total` is an estimate, which is fetched once more than 500 items have been
   * received. A copy of a prefix has no `total`.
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

/** Is returned by a `merge` function to keep both versions as siblings. */
export const KEEP_BOTH: unique symbol

/**
 * A `merge` function for JSON objects, which keeps concurrent edits of different fields. Nested
 * objects are merged in the same way, and arrays are whole values.
 *
 * Both versions stay as siblings if both sides have changed a field differently, if the base is
 * unknown, if a side is not a JSON object, or if a side has a number of magnitude 2^53 or more,
 * which might be rounded. An edit wins over a deletion of the item.
 */
export function mergeFields(
  base: MergeBase,
  local: Content,
  remote: Content,
): string | typeof KEEP_BOTH

/** A partition key and a sort key. */
export type ItemKey = readonly [partitionKey: string, sortKey: string]

/**
 * A key of an index. Keys are compared part by part, in the order null, false, true, numbers, and
 * strings by code point. A key sorts before its extensions. NaN is not allowed.
 */
export type IndexKey = readonly (null | boolean | number | string)[]

export interface IndexDefinition {
  /** Identifies the behaviour of `keys`. After a change, the index is rebuilt in the background. */
  version: number
  /**
   * Returns the keys under which a value is found. It is called for each sibling of an item, and
   * must not be async. If it throws, the item is stored but missing from the index, and the error
   * is logged.
   */
  keys(value: Content, place: { partitionKey: string; sortKey: string }): Iterable<IndexKey>
}

export interface IndexRange {
  /** The leading parts of the keys. Each part must match completely. */
  prefix?: IndexKey
  /** The key at which the listing starts (inclusive). With `reverse`, this is the highest key. */
  start?: IndexKey
  /** The key at which the listing stops (exclusive). */
  end?: IndexKey
}

export interface IndexPosition {
  readonly key: IndexKey
  readonly partitionKey: string
  readonly sortKey: string
}

export interface IndexEntry extends IndexPosition {
  readonly item: LocalItem
}

/**
 * An index over all partitions of a local copy, including unsent edits. It never leaves the device.
 * Queries wait while it is rebuilt.
 */
export interface LocalIndex {
  /**
   * Returns the entries in a range, ordered by key, partition key and sort key. To get the next
   * page, pass the last entry as `after`.
   */
  entries(
    range?: IndexRange & { reverse?: boolean; limit?: number; after?: IndexPosition },
  ): Promise<IndexEntry[]>
  /** Counts the entries in a range. An expired value counts until the server has reported it. */
  count(range?: IndexRange): Promise<number>
}

declare const isStorage: unique symbol
/** A place for local copies other than IndexedDB. See `troupe-k2v/sqlite`. */
export interface LocalStorage {
  readonly [isStorage]: true
}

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
  merge?: (
    base: MergeBase,
    local: Content,
    remote: Content,
  ) => Edit | typeof KEEP_BOTH | Promise<Edit | typeof KEEP_BOTH>
  /** The indexes by their names. A tab may omit the indexes that it does not query. */
  indexes?: Record<string, IndexDefinition>
  /** Whether the greatest partition keys and sort keys arrive first. */
  newestFirst?: boolean
  /**
   * Encrypts the values that are sent with this ring's keys, and accepts no other values. It must be
   * given when the local copy is created, or else `open` fails with `NotEncrypted`. An encrypted
   * local copy that is opened without it can be read and edited, but reports `NeedsKey`.
   */
  encryption?: KeyRing
  /** Where the local copy is stored. The default is the browser's IndexedDB. */
  storage?: LocalStorage
}

export interface PrefixCopyOptions extends LocalCopyOptions {
  /**
   * Chooses the partitions that this device holds. By default, it holds all of them. The function
   * of the tab that syncs applies, so use the same function in every tab. If it throws, the error
   * is logged, and the partition is neither fetched nor dropped.
   */
  include?: (partitionKey: string) => boolean
}

/** Describes a local copy that is stored in this browser, whether or not a tab has it open. */
export interface StoredCopy {
  readonly bucket: string
  /** The partition key, or the prefix if `isPrefix` is true. */
  readonly partitionKey: string
  readonly isPrefix: boolean
  /** The number of items with local edits that the server has not confirmed yet. */
  readonly unsent: number
}

export interface ChangeEvent<Key = string> extends Event {
  /**
   * The items whose values, expiry or `isUnsent` have changed: their sort keys, or an `ItemKey`
   * each in a copy of a prefix.
   */
  readonly keys: readonly Key[]
}

/** The items of one partition of a local copy. */
export interface LocalItems {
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
   *
   * Throws `Conflict` with the code `NotDownloaded` if `include` has dropped the item's partition
   * since the application saw the item.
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
   * Removes from the server the values for which the item is reported as `Unreadable`. If the item
   * has no readable value there, this device's value or deletion replaces them. Another device may
   * be able to read them, so ask the user first. `revert` cancels an unsent discard.
   */
  discardUnreadable(sortKey: string): Promise<void>
}

/** What all local copies offer. `Key` identifies an item. */
declare class Copy<Key> extends EventTarget {
  readonly status: SyncStatus
  /** Returns an index of the option `indexes`. */
  index(name: string): LocalIndex
  /** Returns the items with edits that the server has not confirmed yet. */
  unsent(): Promise<Key[]>
  /**
   * Moves an item with all its values and its expiry. It replaces the target as `set` does. Throws
   * `Conflict` with the code `NoSuchKey` if the source does not exist.
   *
   * The server deletes the source only together with or after the write of the target. If another
   * device has edited the source meanwhile, its version stays, without a call of `merge`. Reverting
   * the target restores the source, as a sibling of any value that the source has got since.
   */
  move(from: Key, to: Key): Promise<void>
  /**
   * Stops syncing. Afterwards the local copy has no request in progress, and locks no file. Call
   * this when an app goes to the background. Reads and edits still work, and `sync` waits for
   * `resume`, unless another tab syncs.
   */
  suspend(): Promise<void>
  /** Continues after `suspend`, without any backoff. */
  resume(): void
  /** Reconnects at once, and ends every backoff. A browser reports this by itself. */
  networkChanged(): void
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
    listener: (event: ChangeEvent<Key>) => void,
    options?: boolean | AddEventListenerOptions,
  ): void
  addEventListener(...parameters: Parameters<EventTarget['addEventListener']>): void
  removeEventListener(
    type: 'change',
    listener: (event: ChangeEvent<Key>) => void,
    options?: boolean | EventListenerOptions,
  ): void
  removeEventListener(...parameters: Parameters<EventTarget['removeEventListener']>): void
}
export type { Copy }

/**
 * A local copy of a partition, stored in IndexedDB and shared by all tabs of a site, or stored in
 * SQLite. It can be read and edited without a network, and syncs in the background. Each edit is
 * applied exactly once, and all devices converge to the same content. If the server loses writes,
 * the local copy uploads its items again.
 *
 * Each device that writes adds one item to the partition, called its receipt, which records the
 * last batch of edits that the server applied. The sort keys of receipts begin with `~copy/`.
 */
export class LocalCopy extends Copy<string> {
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
  static open(prefix: Prefix, options: PrefixCopyOptions): Promise<PrefixCopy>
  /**
   * Lists the user's local copies in this browser, for all buckets. Needs neither a network nor
   * credentials.
   */
  static listAll(options: { user: string; storage?: LocalStorage }): Promise<StoredCopy[]>
  /**
   * Removes all of the user's local copies from this browser, and closes them in all tabs. Needs
   * neither a network nor credentials, so the copies' receipts (their `~copy/` items) remain on the
   * server.
   *
   * Unless `discardUnsent` is set, throws `Conflict` with the code `Unsent` and removes nothing if
   * any local copy has unsent edits. An edit that another tab makes during the call causes the same
   * error, but copies without unsent edits may already have been removed.
   */
  static eraseAll(
    options: { user: string; discardUnsent?: boolean; storage?: LocalStorage },
  ): Promise<void>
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
}
export interface LocalCopy extends LocalItems {}

/**
 * A local copy of all partitions under a prefix, including those that are created later. It gives
 * each partition the guarantees of a `LocalCopy`. Reads always hide values that have expired by
 * this device's clock.
 */
export interface PrefixCopy extends Copy<ItemKey> {
  /** Returns the items of a partition under the prefix. The partition need not exist yet. */
  partition(partitionKey: string): LocalItems
  /** Returns the keys of the partitions that have items on this device, in ascending order. */
  partitions(): Promise<string[]>
  /**
   * Replaces the option `include`. A partition that is no longer included is dropped from the
   * device once its edits are sent. It can still be edited, and is then fetched for that time.
   */
  setInclude(include: ((partitionKey: string) => boolean) | undefined): void
}

/** An item as it is after a change. Its `exists` is false after a deletion. */
export interface FeedChange extends Content {
  /** Identifies this change of the item for `acknowledge`. */
  readonly revision: number
}

/**
 * A durable queue of the changes under a prefix, for a backend that keeps another system up to
 * date. It begins with all items, and then delivers only changes, also after a long absence. It
 * stores a copy of the items, and never writes them to the server. If the server loses writes, the
 * feed delivers the items that have gone back. The items of a partition that `include` no longer
 * accepts are delivered as deleted.
 *
 * A feed whose key ring has the recovery code writes that ring back if the server has lost keys. Give
 * the feed an invitation instead, and it never writes.
 */
export class ChangeFeed {
  private constructor()
  /** Opens the feed, and creates it if needed. Feeds with different `name`s are independent. */
  static open(
    prefix: Prefix,
    options: { name: string } & Pick<PrefixCopyOptions, 'storage' | 'include' | 'encryption'>,
  ): Promise<ChangeFeed>
  readonly status: SyncStatus
  /**
   * Waits for unacknowledged changes, and returns at most `limit` of them (100 by default), oldest
   * first. Several changes of an item are delivered as one. Keeps waiting through outages, but
   * throws other errors, such as `Denied`. An item that cannot be decrypted throws `Unreadable`
   * whenever no other change is queued, and is delivered once it is readable.
   */
  next(options?: { limit?: number } & CallOptions): Promise<FeedChange[]>
  /** Removes changes from the queue. An item that has changed again is delivered again. */
  acknowledge(changes: Iterable<FeedChange>): Promise<void>
  /** Waits until the queue has every change that the server had when the call began. */
  sync(options?: CallOptions): Promise<void>
  close(): void
}
