// Stores the application's edits.
//
// An edit may have to wait for the application's `merge`, or for an async function of `update`. It
// then gives up its step, so that nothing else waits, and begins a new step afterwards. Later edits
// of the same items wait for it, so that the edits of an item keep their order.

import { Conflict } from '../errors.js'
import * as groups from './groups.js'
import { Merges } from './merges.js'
import * as moves from './moves.js'
import { Record, same, valuesOf, without } from './record.js'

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
   * @param {import('./partition-disk.js').PartitionDisk} disk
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
        if (read) checkNotDropped(old, read, step.state.droppedAt)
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
      const value = isCurrent ? awaited?.value : change(old, old.read(now, step.revision - 1))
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
      const waiting = (await moves.sourcesOf(step, record)).filter(({ record }) => record.isWaiting)
      for (const source of waiting) this.#revert(source.step, source.record)

      const written = new Map()
      const deletions = await groups.prepareRevert(step, record)
      for (const old of await step.records([sortKey, ...deletions])) {
        const reverted = this.#revert(step, old)
        if (!this.#seen.lastRead(old.key)) continue
        written.set(old.key, reverted.read(this.#expiryTime(), step.revision))
      }

      const restored = [...waiting, ...deletions.map((key) => ({ step, key }))]
      await moves.returnToOrigin(step, record, restored, this.#instance)
      return written
    })
  }

  /** @param {string} sortKey */
  discardUnreadable(sortKey) {
    return this.#run([sortKey], async (step) => {
      const [record] = await step.records([sortKey])
      if (record.unreadable) step.store(record, record.with({ discardsUnreadable: true }))
      return new Map()
    })
  }

  /**
   * Moves the item `from` of this editor's partition to the item `to` of the partition of `target`.
   *
   * @param {string} from
   * @param {Editor} target
   * @param {string} to
   */
  move(from, target, to) {
    const parts = [{ editor: this, keys: [from] }, { editor: target, keys: [to] }]
    return this.#runAcross(parts, async (step, [, targetBases]) => {
      const now = this.#expiryTime()
      const [source] = await step.records([from])
      const moved = source.read(now, step.revision)
      if (!moved.values.length) {
        const message = `${JSON.stringify(from)} cannot be moved, because it does not exist`
        throw new Conflict(message, { code: 'NoSuchKey' })
      }
      if (target === this && to === from) return [new Map(), new Map()]

      const targetStep = await step.commit.step(target.#partitionKey)
      const read = targetBases.get(to)?.read
      const write = (/** @type {Record} */ old) => {
        const isConcurrent = read && old.hasChangedSince(read, now, target.#instance)
        const unseen = isConcurrent ? without(old.shown(now), read.values ?? []) : []
        const edit = targetStep.nextEdit(target.#instance)
        return old.movedHere(moved, unseen, edit, now, { hasMerge: Boolean(this.#merge) })
      }
      const remove = (/** @type {Record} */ old) =>
        old.edited([], step.nextEdit(this.#instance), now, { isUpdate: false, hasMerge: false })

      await moves.store(
        { step, key: from, edit: remove },
        { step: targetStep, key: to, edit: write },
        moved.values.length,
      )
      const gone = { values: [], expires: [], revision: step.revision }
      return [new Map([[from, gone]]), new Map([[to, moved]])]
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
   * @param {Step} step
   * @param {Record} old
   * @returns {Record}
   */
  #revert(step, old) {
    const refusal = step.state.refused.get(old.key)?.code
    return step.store(old, old.reverted(step.nextEdit(this.#instance), refusal), { move: null })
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
  #run(keys, work, given) {
    const parts = [{ editor: this, keys, given }]
    return this.#runAcross(parts, async (step, [bases]) => [await work(step, bases)])
  }

  /**
   * Does what `#run` does for an edit of several partitions. The bases that `work` gets and the
   * reads that it returns are lists with an element for each of the `parts`.
   *
   * @param {{ editor: Editor, keys: string[], given?: Map<string, Basis> }[]} parts
   * @param {(step: Step, bases: Map<string, Basis>[]) => Promise<Map<string, Read>[]>} work
   */
  async #runAcross(parts, work) {
    const edit = new PendingEdit()
    const bases = parts.map(({ editor, keys }) => editor.#enqueue(edit, keys))

    const attempt = () =>
      this.#disk.write((step) => {
        const unfinished = [...edit.earlier].filter(({ isOver }) => !isOver)
        if (!unfinished.length) return work(step, bases)
        throw new Suspension(() => Promise.all(unfinished.map(({ end }) => end)))
      })

    try {
      let writing = attempt()
      for (const { editor } of parts) editor.lastStep = writing.catch(() => {})
      while (await writing.then(() => false, (thrown) => edit.waitOut(thrown))) writing = attempt()

      for (const [at, written] of (await writing).entries()) {
        parts[at].editor.#noteWritten(written, bases[at], parts[at].given)
      }
    } finally {
      for (const { editor, keys } of parts) {
        const pending = editor.#pending
        for (const key of keys) if (pending.get(key)?.edit === edit) pending.delete(key)
      }
      edit.finish()
    }
  }

  /**
   * Makes `edit` the newest edit of `keys`, and returns their bases.
   *
   * @param {PendingEdit} edit
   * @param {string[]} keys
   */
  #enqueue(edit, keys) {
    /** @type {Map<string, Basis>} */
    const bases = new Map()
    for (const key of keys) {
      const pending = this.#pending.get(key)
      const basis = pending?.basis ?? { read: this.#seen.lastRead(key) }
      if (pending && pending.edit !== edit) edit.earlier.add(pending.edit)
      bases.set(key, basis)
      this.#pending.set(key, { edit, basis })
    }
    return bases
  }

  /**
   * @param {Map<string, Read>} written
   * @param {Map<string, Basis>} bases
   * @param {Map<string, Basis>} [given]
   */
  #noteWritten(written, bases, given) {
    for (const [key, read] of written) {
      const isReadSince = bases.has(key) && bases.get(key) !== this.#pending.get(key)?.basis
      if (!isReadSince) this.#seen.noteEdit(key, read)
      for (const basis of [bases.get(key), given?.get(key)]) if (basis) basis.read = read
    }
  }
}

/**
 * Throws if an item has left the device with its partition since `read`. An edit would take that for
 * a deletion.
 *
 * @param {Record} record
 * @param {Read} read
 * @param {number | undefined} droppedAt
 */
function checkNotDropped(record, read, droppedAt) {
  const isEarlier = droppedAt !== undefined && read.revision < droppedAt
  const hadValues = read.values?.length !== 0
  const isMissing = !record.local.length && !record.isUnsent
  if (!(isEarlier && hadValues && isMissing)) return

  const why =
    'its partition has left this device since it was read: include the partition, and sync'
  const message = `${JSON.stringify(record.key)} cannot be edited, because ${why}`
  throw new Conflict(message, { code: 'NotDownloaded' })
}

class PendingEdit {
  /** @type {Set<PendingEdit>} The edits of the same items that must be stored first. */
  earlier = new Set()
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
    this.earlier.clear()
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
