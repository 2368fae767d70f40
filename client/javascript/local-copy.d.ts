import type { CallOptions, Content, DELETE, Partition, Value } from './troupe-k2v.js'

/** An item as this device sees it. After a conflict that no `merge` decided it has several `values`, until it is set. */
export interface LocalItem extends Content {
  /** Whether it has an edit that the store has not confirmed. */
  readonly isUnsent: boolean
}

/** What all tabs know of an error: the class's name, the server's code or '', and the message. */
export interface SyncError {
  readonly name: string
  readonly code: string
  readonly message: string
}

export interface SyncStatus {
  /** Whether the copy has caught up with the store, and follows its changes. */
  readonly live: boolean
  /** Whether the last attempt reached no node that could serve it. */
  readonly offline: boolean
  /** The number of items with edits that the store has not confirmed. */
  readonly unsent: number
  /**
   * Those that the store refuses. They are sent again after an edit, when room is freed, and every ten minutes. `sync` sends
   * them too, unless they are too large. `revert` gives one up.
   */
  readonly refused: readonly { readonly sortKey: string; readonly error: SyncError }[]
  /** Why the last attempt failed, or else the last refusal. */
  readonly error: SyncError | undefined
}

export interface LocalCopyOptions {
  /**
   * Decides an item that both this device and the store have changed since `base`, even to the same value. A side that is
   * deleted does not exist. Nor does `base` for a new item, for siblings, and after the store has lost writes.
   *
   * It must not be async. If it throws, the error is logged and both values stay, as they do without a `merge`. Then a value
   * wins over a deletion.
   */
  merge?: (base: Content, mine: Content, theirs: Content) => Value | typeof DELETE
  /** Names the copy in the browser's storage: `BUCKET/PARTITION` unless given. */
  name?: string
}

/**
 * A partition's copy in IndexedDB, which all tabs of a site share. It works without a network, and syncs in the background.
 * Each edit takes effect once, and all devices end equal. If the store loses writes, the copy gives back what it holds.
 *
 * The partition gets one more item for each device that writes, with a key that begins with `~copy/`.
 */
export class LocalCopy extends EventTarget {
  private constructor()
  /** Makes no request. */
  static open(partition: Partition, options?: LocalCopyOptions): Promise<LocalCopy>
  readonly status: SyncStatus
  get(sortKey: string): Promise<LocalItem>
  /** The items that exist, ordered by their keys. */
  entries(): Promise<[string, LocalItem][]>
  /** Replaces all values that the copy has now, without an expiry. The edit is on the disk when the call ends. */
  set(sortKey: string, value: Value): Promise<void>
  delete(sortKey: string): Promise<void>
  /** Reads and sets an item in one step, so that no change of another tab or device falls between. `change` must not be async. */
  update(sortKey: string, change: (item: LocalItem) => Value | typeof DELETE): Promise<void>
  /** Discards an item's unsent edits. While they are on their way, it throws `Conflict` with the code `Sent`. */
  revert(sortKey: string): Promise<void>
  /**
   * Waits until the copy has all that the store had at the call, and every edit is confirmed or refused. It outlasts outages
   * and rate limits, and throws other errors, such as `Denied`.
   */
  sync(options?: CallOptions): Promise<void>
  /** Ends this tab's use. Calls then throw `InvalidRequest` with the code `Closed`. Unsent edits stay on the disk. */
  close(): void
  /**
   * Removes the copy from this device, and closes it in all tabs. The store keeps its items. If edits are unsent, it throws
   * `Conflict` with the code `Unsent` and removes nothing, unless it is told to discard them.
   */
  erase(options?: { discardUnsent?: boolean }): Promise<void>
  /** `change` follows each change of items or of `status`, by any tab or device. `keys` names the items. */
  addEventListener(
    type: 'change',
    listener: (event: Event & { readonly keys: readonly string[] }) => void,
    options?: boolean | AddEventListenerOptions,
  ): void
  addEventListener(...parameters: Parameters<EventTarget['addEventListener']>): void
}
