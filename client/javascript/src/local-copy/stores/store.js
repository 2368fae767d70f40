// The interface between a local copy and the place where it is stored. indexed-db.js and sqlite.js
// implement it. A store knows nothing about syncing: it has a header with a revision, and four
// ordered tables, whose keys are byte strings (see key-range.js). rows.js says what they contain.

import { InvalidRequest, K2VError } from '../../errors.js'

/**
 * @typedef {import('../key-range.js').KeyRange} KeyRange
 * @typedef {import('../state.js').Header} Header
 * @typedef {'items' | 'batches' | 'history' | 'partitions'} Table
 * @typedef {'strict' | 'relaxed'} Durability
 * @typedef {(header: Header | undefined) => void} OnHeader Its last call has the header as of the
 *   moment of the read. A store need not call it if the query is empty.
 *
 * @typedef {object} Changes The writes of one commit. Values are JSON data.
 * @property {[Table, KeyRange][]} clears The ranges to delete, before any of the `rows` is written.
 * @property {[table: Table, key: string, value: any, isShortLived?: boolean][]} rows The rows to
 *   write. An undefined value deletes its row. A row of `items` occurs at most once, and may have the
 *   hint `isShortLived` if it will probably be replaced soon.
 *
 * @typedef {object} Store One stored local copy. Each call sees or changes it atomically.
 * @property {() => Promise<Header | undefined>} header Undefined before the first commit.
 * @property {(table: Table, keys: string[]) => Promise<any[]>} get
 * @property {(table: Table, range: KeyRange, limit?: number) => Promise<any[]>} list
 * @property {(range: KeyRange, limit?: number, onHeader?: OnHeader) => Promise<any[]>} find Returns
 *   a row of `items` for each byte string in the row's field `lookups` that is in the range, ordered
 *   by these strings and then by the rows' keys.
 * @property {(range: KeyRange, limit?: number) => Promise<string[]>} findKeys Returns the keys of
 *   the rows that `find` would return.
 * @property {(range: KeyRange, onHeader?: OnHeader) => Promise<number>} count Counts the rows that
 *   `find` would return.
 * @property {(header: Header, changes: Changes, durability: Durability) => Promise<boolean>} commit
 *   Stores everything atomically if the stored header has the preceding revision, and otherwise
 *   returns false. A header with `isErased` empties all tables. The store may keep fields of its own
 *   in the header, and updates them in `header`.
 * @property {(lastSeen: () => Header, onEnd: (reason: Error) => void) => void} keepOpen Keeps the
 *   store ready for use. `onEnd` is called if that is no longer possible, or if the store turns out
 *   not to continue the header that `lastSeen` returns.
 * @property {(isSuspended: boolean) => Promise<void>} setSuspended While a store is suspended, it
 *   locks files only during its calls.
 * @property {() => void} close
 * @property {() => Promise<unknown>} delete Closes the store, and removes it from the device.
 *
 * @typedef {object} Channel The part of a `BroadcastChannel` that local copies use.
 * @property {(message: any) => void} postMessage
 * @property {((event: any) => void) | null} onmessage
 * @property {() => void} close
 *
 * @typedef {object} Storage All local copies in one place, and what their users coordinate with.
 * @property {(name: string) => Promise<Store>} open Creates or upgrades the store if needed.
 * @property {(name: string) => Promise<Store | undefined>} openExisting Changes nothing.
 * @property {() => Promise<string[]>} names
 * @property {(name: string, options: LockOptions, hold: () => unknown) => Promise<unknown>} lock
 *   Works like `navigator.locks.request`.
 * @property {(name: string) => Channel} channel
 * @property {boolean} hasTabs Whether a holder of a lock can be frozen while the others run.
 * @property {(method: 'persist' | 'persisted') => Promise<boolean>} persistence Calls this method
 *   of the browser's `StorageManager`.
 */

export function closedError() {
  const message = 'the local copy was closed or erased: open it again'
  return new InvalidRequest(message, { code: 'Closed' })
}

/** @param {unknown} cause */
export function deviceFullError(cause) {
  const message = 'this device has no room for the local copy: free some of its storage'
  return new K2VError(message, { code: 'DeviceFull', cause })
}

/**
 * @param {string} remedy
 * @param {unknown} [cause]
 */
export function newerVersionError(remedy, cause) {
  const message = `a newer version of troupe-k2v has written the local copy: ${remedy}`
  return new InvalidRequest(message, { code: 'NewerVersion', cause })
}
