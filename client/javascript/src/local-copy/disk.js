// Coordinates the tabs that share a local copy's database. It orders their steps (atomic changes,
// see step.js), and notifies all tabs of each step.
//
// A step commits only if no other step has committed since it read the state, which is enough to
// make it atomic. The Web Lock around a step only avoids such conflicts, so it is safe to steal.

import { serialiser } from '../time.js'
import { Condition } from './condition.js'
import { closedError } from './connection.js'
import { Database } from './database.js'
import { STEP_WAIT_MAX_MS } from './limits.js'
import { newState } from './state.js'
import { Step } from './step.js'

export class Disk {
  /** The local copy's state (see state.js), as of the last commit that this tab knows of. */
  state
  /**
   * The condition variable that all tasks of this local copy wait on. It is notified after each
   * commit of any tab, and after any other event that a task may be waiting for.
   */
  condition = new Condition()
  /**
   * A callback that receives the sort keys of the changed items after each commit of any tab,
   * before `condition` is notified.
   */
  onChange
  #database
  #channel
  #closing = new AbortController()
  #inTurn = serialiser()
  #changeSets = new Set()

  /**
   * Opens the local copy with the database name `name`, and creates it if needed. Writes nothing if
   * it already exists, because the device's storage may be full.
   */
  static async open(name) {
    const database = await Database.open(name)
    try {
      let state
      while (!(state = await database.state()) || state.isErased) {
        await database.commit(newState((state?.revision ?? 0) + 1), {}, 'strict')
      }
      return new Disk(name, database, state)
    } catch (error) {
      database.close()
      throw error
    }
  }

  /**
   * Erases the local copy with the database name `name`, unless `check` throws. This tab need not
   * have the copy open. Does nothing if the copy does not exist.
   */
  static async eraseNamed(name, check) {
    const database = await Database.openExisting(name)
    if (!database) return
    const state = await database.state()
    if (!state || state.isErased) return database.delete()

    const disk = new Disk(name, database, state)
    try {
      await disk.erase(check)
    } catch (error) {
      // `Closed` means that another tab erased the copy first, for example while signing out.
      if (error.code !== 'Closed') throw error
    } finally {
      disk.close()
    }
  }

  constructor(name, database, state) {
    this.name = name
    this.state = state
    this.lastEditAtOpen = state.lastEdit
    this.closed = this.#closing.signal
    this.#database = database
    database.keepOpen(() => this.state, (reason) => this.close(reason))
    this.#channel = new BroadcastChannel(name)
    this.#channel.onmessage = ({ data: keys }) => this.refresh(keys).catch(() => {})
  }

  /** The `Database`, for reads outside a step. Throws if the local copy is closed. */
  get database() {
    this.closed.throwIfAborted()
    return this.#database
  }

  /**
   * Calls `work` with a new `Step`, commits the step's changes atomically, and returns the result
   * of `work`. The writes of this tab run one at a time. `work` is called again if another tab
   * commits first.
   *
   * A power failure may undo a `'relaxed'` step, but not a `'strict'` step or any step before it.
   *
   * @template T
   * @param {(step: Step) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  write(work, durability = 'strict') {
    return this.#exclusively(async (isStolen) => {
      for (;;) {
        const step = new Step(this.#database, await this.#readState())
        const result = await work(step)
        step.state.revision++

        // Notify other tabs before the commit, because this tab may be closed during it. They wait
        // for the lock before they read.
        const keys = [...step.changed]
        this.#channel.postMessage(keys)
        if (!(await this.#database.commit(step.state, step.pending, durability))) continue
        // Notify again, because a tab that stole the lock may have read before the commit.
        if (isStolen()) this.#channel.postMessage(keys)
        if (!step.state.isErased) this.#show(step.state, keys)
        return result
      }
    })
  }

  /**
   * Calls `read` with a Set, and returns its result. Until `read` finishes, the sort key of every
   * item that changes is added to the Set.
   */
  notingChanges(read) {
    const changed = new Set()
    this.#changeSets.add(changed)
    return read(changed).finally(() => this.#changeSets.delete(changed))
  }

  /**
   * Waits for the steps in progress, reloads the state, notifies listeners of `changedKeys`, and
   * returns the state.
   */
  refresh(changedKeys = []) {
    return this.#exclusively(async () => {
      this.#show(await this.#readState(), changedKeys)
      return this.state
    })
  }

  /**
   * Deletes the local copy and closes it, unless `check` throws for the current state. Returns the
   * last state before the deletion.
   */
  async erase(check) {
    let last
    try {
      await this.write((step) => {
        last = step.state
        check(last)
        step.state = { revision: last.revision, isErased: true }
      })
    } catch (error) {
      // Continue on a full device: deleting the database needs no space, and no other tab can have
      // stored an edit since the check.
      if (error.code !== 'DeviceFull') throw error
    }

    this.close()
    await this.#inTurn(() => this.#database.delete())
    return last
  }

  /**
   * Closes the local copy in this tab, so that later calls throw `reason`. Steps that were
   * requested earlier still run.
   */
  close(reason) {
    if (this.closed.aborted) return
    this.#closing.abort(reason ?? closedError())
    this.#inTurn(() => {
      this.#database.close()
      this.#channel.close()
    })
    this.#show(this.state, [])
  }

  #show(state, changedKeys) {
    this.state = state
    for (const changed of this.#changeSets) changedKeys.forEach((key) => changed.add(key))
    // Report no keys after closing, because a listener could not read these items.
    this.onChange?.(this.closed.aborted ? [] : changedKeys)
    this.condition.notify()
  }

  async #readState() {
    const state = await this.#database.state()
    if (state?.identity === this.state.identity) return state
    this.close()
    throw this.closed.reason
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
      navigator.locks.request(this.name, options, hold).catch((error) => {
        lock.isStolen = true
        reject(error)
      })
    })
  }
}
