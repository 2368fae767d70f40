// A copy's database as all tabs share it: the order of their steps, and the news of each.
//
// A step is stored only if no other was since it read the state. That alone makes it atomic. The
// Web Lock around it only keeps tabs from spoiling each other's steps, so it can be stolen.

import { serialiser } from '../time.js'
import { Condition } from './condition.js'
import { closedError } from './connection.js'
import { Database } from './database.js'
import { STEP_WAIT_MAX_MS } from './limits.js'
import { newState } from './state.js'
import { Step } from './step.js'

export class Disk {
  /** As of the last step that this tab knows of. */
  state
  /** Notified after each step of any tab, and by whatever else a task of this copy may wait for. */
  condition = new Condition()
  /** Called before that, with the keys of the changed items. */
  onChange
  #database
  #channel
  #closing = new AbortController()
  #inTurn = serialiser()
  #changeSets = new Set()

  /** Writes nothing if the copy exists, because the device may be full. */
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

  /** As `erase`, for a copy that this tab need not have open. It creates none. */
  static async eraseNamed(name, check) {
    const database = await Database.openExisting(name)
    if (!database) return
    const state = await database.state()
    if (!state || state.isErased) return database.delete()

    const disk = new Disk(name, database, state)
    try {
      await disk.erase(check)
    } catch (error) {
      // Another tab that signs out has erased it first.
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

  /** For reads, which need no step. */
  get database() {
    this.closed.throwIfAborted()
    return this.#database
  }

  /**
   * Calls `work` with a `Step` and stores it, after this tab's earlier ones. It may be called
   * again. A power cut may undo a 'relaxed' step, but none before a 'strict' one.
   */
  write(work, durability = 'strict') {
    return this.#exclusively(async (isStolen) => {
      for (;;) {
        const step = new Step(this.#database, await this.#readState())
        const result = await work(step)
        step.state.revision++

        // Before the commit, which this tab may not outlive. The others wait for the lock.
        const keys = [...step.changed]
        this.#channel.postMessage(keys)
        if (!(await this.#database.commit(step.state, step.pending, durability))) continue
        // A tab that has stolen the lock meanwhile may have read too early.
        if (isStolen()) this.#channel.postMessage(keys)
        if (!step.state.isErased) this.#show(step.state, keys)
        return result
      }
    })
  }

  /** Calls `read` with a Set, to which the key of each item is added that changes until it ends. */
  notingChanges(read) {
    const changed = new Set()
    this.#changeSets.add(changed)
    return read(changed).finally(() => this.#changeSets.delete(changed))
  }

  /** Returns the state after all steps that have begun. */
  refresh(changedKeys = []) {
    return this.#exclusively(async () => {
      this.#show(await this.#readState(), changedKeys)
      return this.state
    })
  }

  /** Erases everything unless `check` throws, and returns the last state. */
  async erase(check) {
    let last
    try {
      await this.write((step) => {
        last = step.state
        check(last)
        step.state = { revision: last.revision, isErased: true }
      })
    } catch (error) {
      // Deleting the database needs no room, and no other tab can have stored an edit meanwhile.
      if (error.code !== 'DeviceFull') throw error
    }

    this.close()
    await this.#inTurn(() => this.#database.delete())
    return last
  }

  /** The steps that were asked for before are still made. */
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
    // A listener could not read the items of a closed copy.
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
