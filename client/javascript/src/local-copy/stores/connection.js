// A connection to an IndexedDB database that is opened again if the browser drops it.
//
// Safari drops connections when its storage process ends, for example while the page is in the
// background. There may be a `close` event, or only errors from later transactions, and a
// transaction that was in progress may never end. A browser also drops connections when it clears
// a site's storage, so reconnecting never creates a database, and checks the one that it finds.

import { K2VError } from '../../errors.js'
import { pause, within } from '../../time.js'
import { BACKOFF_MS, RECONNECTION, TRANSACTION_ATTEMPTS_MAX } from '../limits.js'
import { closedError } from './store.js'

export class Connection {
  /**
   * The open `IDBDatabase`. Undefined after the browser has dropped the connection, and after
   * `close`.
   *
   * @type {IDBDatabase | undefined}
   */
  #handle
  /** @type {Promise<void> | undefined} The reconnection that is in progress. */
  #reconnection
  /** The functions that reject the calls of `use` that are running on `#handle`. */
  #interrupts = new Set()
  /** @type {Error | undefined} The error that `use` throws once the connection has ended permanently. */
  #endReason
  /** @type {((handle: IDBDatabase) => Promise<boolean>) | undefined} */
  #isExpected
  /** @type {((reason: Error) => void) | undefined} */
  #onEnd
  #version

  /** @param {IDBDatabase} handle */
  constructor(handle) {
    this.name = handle.name
    this.#version = handle.version
    this.#adopt(handle)
  }

  /**
   * Enables automatic reconnection. `isExpected` receives each newly opened `IDBDatabase`, and
   * resolves to whether that database may be used. `onEnd` receives an error if the database is
   * being deleted or upgraded, has been replaced, or cannot be opened again.
   *
   * @param {(handle: IDBDatabase) => Promise<boolean>} isExpected
   * @param {(reason: Error) => void} onEnd
   */
  keepOpen(isExpected, onEnd) {
    this.#isExpected = isExpected
    this.#onEnd = onEnd
  }

  /**
   * Calls `work` with the `IDBDatabase`, and returns its result. If the connection fails, `work` is
   * called again with a new one, so `work` must be idempotent.
   *
   * @template T
   * @param {(handle: IDBDatabase) => Promise<T>} work
   * @returns {Promise<T>}
   */
  async use(work) {
    for (let attempt = 1;; attempt++) {
      while (!this.#handle) await this.#reconnect()
      const handle = this.#handle
      try {
        return await this.#interruptibly(work(handle))
      } catch (error) {
        const mayRetry = this.#isExpected && attempt < TRANSACTION_ATTEMPTS_MAX
        if (!mayRetry || !isConnectionFailure(error)) throw error
        this.#drop(handle)
      }
    }
  }

  /**
   * Closes the connection permanently because the browser's storage keeps failing. Returns the
   * `StorageUnavailable` error for the caller to throw.
   *
   * @param {unknown} cause
   */
  giveUp(cause) {
    const message = "the browser's storage has failed: reload the page. " +
      'An edit that was in progress may have been stored'
    return this.#end(new K2VError(message, { code: 'StorageUnavailable', cause }))
  }

  /**
   * Closes the connection permanently. Transactions that have begun still complete.
   *
   * @param {Error} reason
   */
  close(reason = closedError()) {
    this.#endReason ??= reason
    this.#handle?.close()
    this.#handle = undefined
  }

  /** @param {IDBDatabase} handle */
  #adopt(handle) {
    this.#handle = handle
    handle.onversionchange = () => (this.#onEnd ? this.#onEnd(closedError()) : this.close())
    handle.onclose = () => {
      this.#drop(handle)
      // Reconnect at once, so that an idle local copy also notices that its storage was cleared.
      if (!this.#handle) this.#reconnect().catch(() => {})
    }
  }

  /** @param {IDBDatabase} handle */
  #drop(handle) {
    if (handle !== this.#handle) return
    this.#handle = undefined
    handle.close()
    for (const interrupt of this.#interrupts) interrupt(droppedError())
  }

  /**
   * @template T
   * @param {Promise<T>} promise
   * @returns {Promise<T>}
   */
  #interruptibly(promise) {
    /** @type {(reason: Error) => void} */
    let interrupt
    return new Promise((resolve, reject) => {
      this.#interrupts.add(interrupt = reject)
      promise.then(resolve, reject)
    }).finally(() => this.#interrupts.delete(interrupt))
  }

  /** @param {Error} reason */
  #end(reason) {
    this.close(reason)
    this.#onEnd?.(reason)
    return reason
  }

  #reconnect() {
    return this.#reconnection ??= this.#openAgain().finally(() => (this.#reconnection = undefined))
  }

  async #openAgain() {
    if (!this.#isExpected) throw this.#endReason ?? droppedError()

    let failures = 0
    while (!this.#endReason) {
      try {
        const open = (/** @type {AbortSignal} */ timeout) => this.#openChecked(timeout)
        const handle = await within(RECONNECTION.timeoutMs, undefined, open)
        if (handle && !this.#endReason) return this.#adopt(handle)
        handle?.close()
        this.#end(closedError())
      } catch (error) {
        // Storage may fail for as long as a page is hidden, and no user is waiting then.
        const isHidden = globalThis.document?.hidden
        if (!isHidden && ++failures === RECONNECTION.attempts) this.giveUp(error)
        else await pause(isHidden ? RECONNECTION.hiddenDelayMs : BACKOFF_MS.base * 2 ** failures)
      }
    }
    throw this.#endReason
  }

  /**
   * Opens the database again, and returns the new handle. Returns undefined if the expected
   * database no longer exists.
   *
   * @param {AbortSignal} timeout
   */
  async #openChecked(timeout) {
    const handle = await openExisting(this.name)
    if (!handle) return undefined

    // A handle that stays open without an owner would block the deletion of the database.
    let isUsable = false
    let isBeingDeleted = false
    handle.onversionchange = () => (isBeingDeleted = true)
    timeout.addEventListener('abort', () => handle.close())
    try {
      const mayBeExpected = !timeout.aborted && handle.version === this.#version
      isUsable = mayBeExpected && Boolean(await this.#isExpected?.(handle)) && !isBeingDeleted
      return isUsable ? handle : undefined
    } finally {
      if (!isUsable) handle.close()
    }
  }
}

/**
 * Opens a database of any version, without creating or upgrading it. Returns undefined if it does
 * not exist.
 *
 * @param {string} name
 * @returns {Promise<IDBDatabase | undefined>}
 */
export function openExisting(name) {
  return new Promise((resolve, reject) => {
    const request = indexedDB.open(name)
    let isMissing = false
    request.onupgradeneeded = () => {
      isMissing = true
      request.transaction?.abort()
    }
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => (isMissing ? resolve(undefined) : reject(request.error))
  })
}

/**
 * Returns whether `error` is one that browsers report for a dropped connection.
 *
 * @param {any} error
 */
export function isConnectionFailure(error) {
  return ['AbortError', 'InvalidStateError', 'UnknownError'].includes(error?.name)
}

function droppedError() {
  return new DOMException('the browser has closed the connection to IndexedDB', 'AbortError')
}
