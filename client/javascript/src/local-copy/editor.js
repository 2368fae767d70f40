// Stores the application's edits.
//
// An edit may have to wait for the application's `merge`, or for an async function of `update`. It
// then gives up its step, so that nothing else waits, and begins a new step afterwards. Later edits
// of the same items wait for it, so that the edits of an item keep their order.

import * as groups from './groups.js'
import { Merges } from './merges.js'
import { Record, same, valuesOf } from './record.js'

/** @typedef {import('./seen.js').Read} Read */
/** @typedef {import('./step.js').Step} Step */
/**
 * The base of an edit. The edit replaces `read` with what it has written, for the next edit.
 *
 * @typedef {{ read: Read | undefined }} Basis
 */

export class Editor {
  /**
   * Resolves when every edit so far is stored, has failed, or waits for the application. Reads wait
   * for it, so that they see earlier edits that the caller did not await.
   *
   * @type {Promise<unknown>}
   */
  lastStep = Promise.resolve()
  #disk
  #seen
  #partitionKey
  #merge
  #instance
  #expiryTime
  /**
   * For each item with edits in progress, the newest of these edits, and the basis that they share.
   * A read that ends after an edit was called must not count for that edit.
   *
   * @type {Map<string, { edit: PendingEdit, basis: Basis }>}
   */
  #pending = new Map()

  /**
   * @param {import('./disk.js').Disk} disk
   * @param {import('./seen.js').Seen} seen
   * @param {object} options
   * @param {string} options.partitionKey
   * @param {Function | undefined} options.merge
   * @param {string} options.instance The id by which receipts identify these edits.
   * @param {() => number} options.expiryTime Returns the time up to which values are hidden.
   */
  constructor(disk, seen, { partitionKey, merge, instance, expiryTime }) {
    this.#disk = disk
    this.#seen = seen
    this.#partitionKey = partitionKey
    this.#merge = merge
    this.#instance = instance
    this.#expiryTime = expiryTime
  }

  /**
   * Replaces what the application has seen of each item with its new `values`.
   *
   * @param {Map<string, string[]>} values
   * @param {Map<string, Basis>} given The bases that replace the items' last reads.
   */
  set(values, given) {
    const merges = new Merges(this.#partitionKey, this.#merge)
    const hasMerge = Boolean(this.#merge)
    // Items are sent in the order of their edits, and deletions may have to wait for writes.
    const edits = [...values].sort(([, one], [, other]) => other.length - one.length)
    const keys = edits.map(([key]) => key)

    return this.#run(keys, async (step, bases) => {
      const now = this.#expiryTime()
      const group = keys.length > 1 ? await groups.join(step, await step.records(keys)) : 0
      const written = new Map()

      for (const [at, old] of (await step.records(keys)).entries()) {
        const [key, local] = edits[at]
        const read = (given.get(key) ?? bases.get(key))?.read
        const isConcurrent = read && old.hasChangedSince(read, now, this.#instance)
        const outcome = isConcurrent && old.mergedEdit(read, local, now, this.#merger(merges, old))
        if (isConcurrent && !outcome) continue

        const edit = step.nextEdit(this.#instance)
        const record = outcome
          ? old.editedConcurrently(outcome, edit, now, { hasMerge })
          : old.edited(local, edit, now, { isUpdate: false, hasMerge })
        const writtenBy = outcome ? '' : this.#instance
        const { changedAt } = step.store(old, record.with({ group }), { writtenBy })
        // After a concurrent edit, the application has seen more than the change before, but not
        // the result.
        const revision = outcome ? changedAt - 0.5 : step.revision
        written.set(key, { values: local, expires: local.map(() => null), revision })
      }

      if (merges.missing.size) throw new Suspension(() => merges.run())
      return written
    }, given)
  }

  /**
   * Replaces an item with the result of `change`, which is called again if the item changes while
   * its promise is pending.
   *
   * @param {string} key
   * @param {(record: Record, read: Read) => unknown} change
   */
  update(key, change) {
    /** @type {{ from: string[], value: unknown } | undefined} */
    let awaited

    return this.#run([key], async (step) => {
      const now = this.#expiryTime()
      const [old] = await step.records([key])
      const from = old.shown(now)
      const isCurrent = awaited && same(awaited.from, from)
      const value = isCurrent ? awaited?.value : change(old, old.read(now, step.state.revision))
      if (value instanceof Promise) {
        // The failure is thrown when the promise is awaited, which may be a moment later.
        value.catch(() => {})
        throw new Suspension(async () => (awaited = { from, value: await value }))
      }

      const options = { isUpdate: true, hasMerge: Boolean(this.#merge) }
      const record = old.edited(valuesOf(value), step.nextEdit(this.#instance), now, options)
      const stored = step.store(old, record, { writtenBy: this.#instance })
      return new Map([[key, stored.read(now, step.revision)]])
    })
  }

  /** @param {string} sortKey */
  revert(sortKey) {
    return this.#run([sortKey], async (step) => {
      const [record] = await step.records([sortKey])
      const written = new Map()
      for (
        const old of await step.records([sortKey, ...await groups.prepareRevert(step, record)])
      ) {
        const refusal = step.state.refused.get(old.key)?.code
        const reverted = step.store(old, old.reverted(step.nextEdit(this.#instance), refusal))
        if (!this.#seen.lastRead(old.key)) continue
        written.set(old.key, reverted.read(this.#expiryTime(), step.revision))
      }
      return written
    })
  }

  /**
   * Records a read. If an edit of the item is waiting for the application, the read lacks that edit,
   * so the next edit is based on the read and not on the waiting edit.
   *
   * @param {string} key
   * @param {Read} read
   */
  noteRead(key, read) {
    this.#seen.noteRead(key, read)
    const pending = this.#pending.get(key)
    if (pending?.edit.hasWaited) pending.basis = { read }
  }

  /**
   * Returns the function that `Record.mergedEdit` takes to merge an edit of `record`, if any.
   *
   * @param {Merges} merges
   * @param {Record} record
   */
  #merger(merges, { key, conflict }) {
    if (!this.#merge) return undefined
    const offline = new Record({ key, conflict })
    return (/** @type {string[][]} */ ...sides) => merges.resultFor(offline, sides)
  }

  /**
   * Runs `work` in a step, after the earlier edits of `keys`, and again whenever it has thrown a
   * `Suspension`. `work` gets the items' last reads, and returns what the application has seen of
   * the items afterwards.
   *
   * @param {string[]} keys
   * @param {(step: Step, bases: Map<string, Basis>) => Promise<Map<string, Read>>} work
   * @param {Map<string, Basis>} [given] Further bases to update with the result of `work`.
   */
  async #run(keys, work, given) {
    const edit = new PendingEdit()
    /** @type {Set<PendingEdit>} */
    const earlier = new Set()
    /** @type {Map<string, Basis>} */
    const bases = new Map()
    for (const key of keys) {
      const pending = this.#pending.get(key)
      const basis = pending?.basis ?? { read: this.#seen.lastRead(key) }
      if (pending) earlier.add(pending.edit)
      bases.set(key, basis)
      this.#pending.set(key, { edit, basis })
    }

    const attempt = () =>
      this.#disk.write((step) => {
        const unfinished = [...earlier].filter(({ isOver }) => !isOver)
        if (!unfinished.length) return work(step, bases)
        throw new Suspension(() => Promise.all(unfinished.map(({ end }) => end)))
      })

    try {
      let writing = attempt()
      this.lastStep = writing.catch(() => {})
      while (await writing.then(() => false, (thrown) => edit.waitOut(thrown))) writing = attempt()

      for (const [key, read] of await writing) {
        const isReadSince = bases.has(key) && bases.get(key) !== this.#pending.get(key)?.basis
        if (!isReadSince) this.#seen.noteEdit(key, read)
        for (const basis of [bases.get(key), given?.get(key)]) if (basis) basis.read = read
      }
    } finally {
      for (const key of keys) if (this.#pending.get(key)?.edit === edit) this.#pending.delete(key)
      edit.finish()
    }
  }
}

class PendingEdit {
  isOver = false
  hasWaited = false
  /** @type {(value?: unknown) => void} */
  #resolve = () => {}
  end = new Promise((resolve) => (this.#resolve = resolve))

  /**
   * Waits for a `Suspension` and returns true. Throws anything else.
   *
   * @param {unknown} thrown
   */
  async waitOut(thrown) {
    if (!(thrown instanceof Suspension)) throw thrown
    this.hasWaited = true
    await thrown.wait()
    return true
  }

  finish() {
    this.isOver = true
    this.#resolve()
  }
}

/** Is thrown to abandon a step. The step is repeated once `wait` has finished. */
class Suspension {
  /** @param {() => Promise<unknown>} wait */
  constructor(wait) {
    this.wait = wait
  }
}
