// Coordinates the tabs that share a local copy's store. It orders their commits (atomic changes, see
// commit.js), and notifies all tabs of each commit.
//
// A commit succeeds only if no other commit has succeeded since it read the header, which is enough
// to make it atomic. The lock around a commit only avoids such conflicts, so it is safe to steal.

import { InvalidRequest } from '../errors.js'
import { serialiser } from '../time.js'
import { Commit } from './commit.js'
import { Condition } from './condition.js'
import { Database } from './database.js'
import { KeyRange } from './key-range.js'
import { STEP_MAX, STEP_WAIT_MAX_MS } from './limits.js'
import { Layout } from './rows.js'
import { copyOf, decodeState, newHeader } from './state.js'
import { closedError } from './stores/store.js'

/**
 * @typedef {import('./state.js').Header} Header
 * @typedef {import('./state.js').State} State
 *
 * @typedef {object} Options What this tab has opened the local copy with.
 * @property {import('./names.js').Scope} scope
 * @property {import('./indexes.js').Definitions} indexes
 * @property {Function} [merge]
 * @property {(partitionKey: string) => unknown} [include]
 * @property {boolean} [newestFirst]
 * @property {boolean} [isFeed]
 * @property {import('./encryption.js').Encryption} [encryption]
 */

export class Disk {
  /**
   * The local copy's header, as of the last commit that this tab knows of.
   *
   * @type {Header}
   */
  state
  /**
   * The condition variable that all tasks of this local copy wait on. It is notified after each
   * commit of any tab, and after any other event that a task may be waiting for.
   */
  condition = new Condition()
  /**
   * A callback that receives the changed items (see `Commit.changed`) after each commit of any tab,
   * before `condition` is notified.
   */
  onChange
  #channel
  #closing = new AbortController()
  #inTurn = serialiser()
  #changeSets = new Set()
  /** How often `hold` has been called for each partition, without a release. */
  #holds = new Map()
  /** The stored texts of the held and the pending partitions' states, at the header's revision. */
  #texts = new Map()
  #states = new Map()
  #lastEditsAtOpen = new Map()

  /**
   * Opens the local copy with the name `name`, and creates it if needed. Writes nothing if it
   * already exists, because the device's storage may be full.
   *
   * @param {import('./stores/store.js').Storage} storage
   * @param {string} name
   * @param {Options} options
   */
  static async open(storage, name, options) {
    const store = await storage.open(name)
    let disk
    try {
      let header
      while (!(header = await store.header()) || header.isErased) {
        const fresh = newHeader((header?.revision ?? 0) + 1)
        if (options.encryption) fresh.keyRings = []
        await store.commit(fresh, { clears: [], rows: [] }, 'strict')
      }
      if (options.encryption && !header.keyRings) {
        const problem = 'this local copy was created without `encryption`'
        const message = `${problem}: copy its items to a new, encrypted partition, or erase it`
        throw new InvalidRequest(message, { code: 'NotEncrypted' })
      }

      disk = new Disk(storage, name, store, header, options)
      if (!options.scope.isPrefix) disk.hold(options.scope.key)
      disk.#show(header, await disk.#textsAt(header), [])
      await options.encryption?.attach(disk)
      return disk
    } catch (error) {
      disk?.close()
      store.close()
      throw error
    }
  }

  /**
   * Erases the local copy with the name `name`, unless `check` throws. This tab need not have the
   * copy open. Does nothing if the copy does not exist.
   */
  static async eraseNamed(storage, name, check) {
    const store = await storage.openExisting(name)
    if (!store) return
    const header = await store.header()
    if (!header || header.isErased) return store.delete()

    // Without options, only the header is read, which is the same in all versions.
    const disk = new Disk(storage, name, store, header, undefined)
    try {
      await disk.erase(check)
    } catch (error) {
      // `Closed` means that another tab erased the copy first, for example while signing out.
      if (error.code !== 'Closed') throw error
    } finally {
      disk.close()
    }
  }

  constructor(storage, name, store, header, options) {
    /** @type {import('./stores/store.js').Storage} */
    this.storage = storage
    /** @type {import('./stores/store.js').Store} */
    this.store = store
    /** @type {Options} */
    this.options = options
    this.name = name
    this.state = header
    this.layout = new Layout(options?.scope)
    this.closed = this.#closing.signal
    store.keepOpen(() => this.state, (reason) => this.close(reason))
    this.#channel = storage.channel(name)
    this.#channel.onmessage = ({ data: changed }) => this.refresh(changed).catch(() => {})
  }

  databaseOf(partitionKey) {
    return new Database(this.store, this.layout, partitionKey)
  }

  /**
   * Keeps a partition's state in memory from the next commit or refresh on. Returns a function that
   * ends this.
   */
  hold(partitionKey) {
    const holds = this.#holds
    holds.set(partitionKey, (holds.get(partitionKey) ?? 0) + 1)
    return () => {
      if (holds.get(partitionKey) === 1) holds.delete(partitionKey)
      else holds.set(partitionKey, holds.get(partitionKey) - 1)
    }
  }

  /**
   * Returns the state of a held or pending partition, which must not be modified.
   *
   * @returns {State}
   */
  stateOf(partitionKey) {
    if (!this.#states.has(partitionKey)) {
      this.#states.set(partitionKey, decodeState(partitionKey, this.#texts.get(partitionKey)))
    }
    return this.#states.get(partitionKey)
  }

  /** Returns the number of a partition's last edit when this tab first read its state. */
  lastEditAtOpen(partitionKey) {
    return this.#lastEditsAtOpen.get(partitionKey) ?? 0
  }

  /** Adds the stored texts of these partitions' states to the Map `texts`, unless it has them. */
  async readStates(partitionKeys, texts) {
    const unread = partitionKeys.filter((key) => !texts.has(key))
    if (!unread.length) return

    const read = await this.store.get('partitions', unread.map((key) => this.layout.spaceOf(key)))
    for (const [at, key] of unread.entries()) {
      texts.set(key, read[at])
      if (this.#lastEditsAtOpen.has(key)) continue
      this.#lastEditsAtOpen.set(key, decodeState(key, read[at]).lastEdit)
    }
  }

  /** Calls `visit` with the stored state of each partition, in the order of their keys. */
  async forEachState(visit) {
    for (let range = KeyRange.of();;) {
      const texts = await this.store.list('partitions', range, STEP_MAX.items)
      const states = texts.map((text) => decodeState(undefined, text))
      states.forEach(visit)
      if (states.length < STEP_MAX.items) return
      range = range.beyond(this.layout.spaceOf(states.at(-1).partitionKey))
    }
  }

  /**
   * Calls `work` with a new `Commit`, stores its changes atomically, and returns the result of
   * `work`. The writes of this tab run one at a time. `work` is called again if another tab commits
   * first.
   *
   * A power failure may undo a `'relaxed'` commit, but not a `'strict'` commit or any before it.
   *
   * @template T
   * @param {(commit: Commit) => T | Promise<T>} work
   * @param {import('./stores/store.js').Durability} [durability]
   * @returns {Promise<T>}
   */
  write(work, durability = 'strict') {
    return this.#exclusively(async (isStolen) => {
      // Usually no other tab has committed, so the first attempt does not read the header.
      for (let header = copyOf(this.state);; header = await this.#readHeader()) {
        const { revision } = header
        const commit = new Commit(this, header, await this.#textsAt(header))
        let result
        try {
          result = await work(commit)
        } catch (error) {
          if ((await this.#readHeader()).revision === revision) throw error
          continue
        }
        const changes = await commit.finish()

        // Notify other tabs before the commit, because this tab may be closed during it. They wait
        // for the lock before they read.
        const { changed, state, texts } = commit
        this.#channel.postMessage(changed)
        if (!(await this.store.commit(state, changes, durability))) continue
        // Notify again, because a tab that stole the lock may have read before the commit.
        if (isStolen()) this.#channel.postMessage(changed)
        if (!state.isErased) this.#show(state, texts, changed)
        return result
      }
    })
  }

  /** See `PartitionDisk.notingChanges`. */
  notingChanges(partitionKey, read) {
    const changeSet = { partitionKey, keys: new Set() }
    this.#changeSets.add(changeSet)
    return read(changeSet.keys).finally(() => this.#changeSets.delete(changeSet))
  }

  /**
   * Waits for the commits in progress, reloads the header, notifies listeners of the items
   * `changed`, and returns the header.
   *
   * @returns {Promise<Header>}
   */
  refresh(changed = []) {
    return this.#exclusively(async () => {
      const header = await this.#readHeader()
      this.#show(header, await this.#textsAt(header), changed)
      return header
    })
  }

  /** Waits for the commits in progress, and then calls the store's `setSuspended`. */
  setSuspended(isSuspended) {
    return this.#inTurn(() => this.store.setSuspended(isSuspended))
  }

  /** Deletes the local copy and closes it, unless the async `check` throws for its header. */
  async erase(check) {
    try {
      await this.write(async (commit) => {
        await check(commit.state)
        commit.state = { revision: commit.state.revision, isErased: true }
      })
    } catch (error) {
      // Continue on a full device: deleting the database needs no space, and no other tab can have
      // stored an edit since the check.
      if (error.code !== 'DeviceFull') throw error
    }

    this.close()
    await this.#inTurn(() => this.store.delete())
  }

  /**
   * Closes the local copy in this tab, so that later calls throw `reason`. Steps that were
   * requested earlier still run.
   */
  close(reason) {
    if (this.closed.aborted) return
    this.#closing.abort(reason ?? closedError())
    this.#inTurn(() => {
      this.store.close()
      this.#channel.close()
    })
    this.#show(this.state, this.#texts, [])
  }

  #show(header, texts, changed) {
    for (const key of this.#states.keys()) {
      if (!texts.has(key) || texts.get(key) !== this.#texts.get(key)) this.#states.delete(key)
    }
    this.state = header
    this.#texts = texts

    for (const { partitionKey, keys } of this.#changeSets) {
      const [, sortKeys = []] = changed.find(([key]) => key === partitionKey) ?? []
      for (const key of sortKeys) keys.add(key)
    }
    // Report no keys after closing, because a listener could not read these items.
    this.onChange?.(this.closed.aborted ? [] : changed)
    this.condition.notify()
  }

  async #readHeader() {
    const header = await this.store.header()
    if (header?.identity === this.state.identity) return header
    this.close()
    throw this.closed.reason
  }

  /** Returns the texts of the held and the pending partitions. Reads only what may have changed. */
  async #textsAt(header) {
    if (!this.options) return new Map()
    const keys = [...new Set([...this.#holds.keys(), ...header.pending])]
    const known = keys.filter((key) =>
      header.revision === this.state.revision && this.#texts.has(key)
    )
    const texts = new Map(known.map((key) => [key, this.#texts.get(key)]))
    await this.readStates(keys, texts)
    return texts
  }

  async #exclusively(task) {
    this.closed.throwIfAborted()
    return await this.#inTurn(async () => {
      const lock = await this.#lock({ signal: AbortSignal.timeout(STEP_WAIT_MAX_MS) })
        .catch(() => this.#lock({ steal: true }))
      return task(() => lock.isStolen).finally(lock.release)
    })
  }

  #lock(options) {
    const lock = { release: undefined, isStolen: false }
    return new Promise((resolve, reject) => {
      const hold = () => new Promise((release) => resolve(Object.assign(lock, { release })))
      this.storage.lock(this.name, options, hold).catch((error) => {
        lock.isStolen = true
        reject(error)
      })
    })
  }
}
