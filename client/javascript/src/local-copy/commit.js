// One atomic change of a local copy. It consists of a new header, and a `Step` for each partition
// that it changes.

import { KeyRange } from './key-range.js'
import { releaseArrived } from './moves.js'
import { decodeState, encodeState, isPending } from './state.js'
import { Step } from './step.js'

/**
 * @typedef {import('./record.js').Record} Record
 * @typedef {import('./stores/store.js').Changes} Changes
 * @typedef {import('./stores/store.js').Table} Table
 */

export class Commit {
  /**
   * The stored text of each partition's state that has been read, or undefined for a new partition.
   * `finish` updates the texts.
   *
   * @type {Map<string, string | undefined>}
   */
  texts
  #disk
  /** @type {Map<string, Step>} */
  #steps = new Map()
  /** @type {Map<string, [string, Record]>} The records to store, by the keys of their rows. */
  #records = new Map()
  /** @type {Changes} */
  #changes = { clears: [], rows: [] }
  /** @type {Set<string>} */
  #removed = new Set()

  /**
   * @param {import('./disk.js').Disk} disk
   * @param {import('./state.js').Header} header
   * @param {Map<string, string | undefined>} texts
   */
  constructor(disk, header, texts) {
    this.#disk = disk
    this.texts = texts
    /** The header, which is the state of the local copy as a whole. */
    this.state = header
    /** The revision that the header has once this commit is stored. */
    this.revision = header.revision + 1
    /** The underlying store. Reading it does not show this commit's changes. */
    this.store = disk.store
    this.options = disk.options
  }

  /**
   * For each partition with changed items, its key and their sort keys.
   *
   * @returns {[string, string[]][]}
   */
  get changed() {
    const steps = [...this.#steps].filter(([, { changed }]) => changed.size)
    return steps.map(([partitionKey, { changed }]) => [partitionKey, [...changed]])
  }

  /** @param {string} partitionKey */
  async step(partitionKey) {
    const [step] = await this.steps([partitionKey])
    return step
  }

  /** @param {string[]} partitionKeys */
  async steps(partitionKeys) {
    await this.#disk.readStates(partitionKeys, this.texts)
    return partitionKeys.map((key) => {
      const step = this.#steps.get(key) ??
        new Step(this, this.#disk.databaseOf(key), decodeState(key, this.texts.get(key)))
      this.#steps.set(key, step)
      return step
    })
  }

  /**
   * Calls `Step.retry` for all partitions.
   *
   * @param {string[]} codes
   */
  async retry(codes) {
    for (const step of await this.steps(this.state.pending)) step.retry(codes)
  }

  /**
   * Stores a record as it is. Only `Step.store` may change what a record has to sync.
   *
   * @param {string} partitionKey
   * @param {Record} record
   */
  put(partitionKey, record) {
    this.#records.set(this.#disk.layout.keyOf(partitionKey, record.key), [partitionKey, record])
  }

  /**
   * @param {Table} table
   * @param {string} key
   * @param {unknown} value Undefined deletes the row.
   */
  write(table, key, value) {
    this.#changes.rows.push([table, key, value])
  }

  /**
   * Deletes all rows of a partition from a table, before the other changes.
   *
   * @param {Table} table
   * @param {string} partitionKey
   */
  clear(table, partitionKey) {
    this.#changes.clears.push([table, KeyRange.under(this.#disk.layout.spaceOf(partitionKey))])
  }

  /**
   * Deletes the state of a partition that has a step in this commit.
   *
   * @param {string} partitionKey
   */
  removeState(partitionKey) {
    this.#removed.add(partitionKey)
  }

  /** Completes the header, and returns the other writes. */
  async finish() {
    const { layout } = this.#disk
    for (const step of [...this.#steps.values()]) await releaseArrived(step)
    for (const [key, [partitionKey, record]] of this.#records) {
      const row = layout.rowOf(partitionKey, record)
      const isShortLived = row && (record.since > 0 || record.hasOldEtag) && !record.isLarge
      this.#changes.rows.push(['items', key, row, isShortLived])
    }

    for (const [key, { state }] of this.#steps) {
      const text = this.#removed.has(key) ? undefined : encodeState(state)
      if (text !== this.texts.get(key)) this.write('partitions', layout.spaceOf(key), text)
      this.texts.set(key, text)

      const { pending } = this.state
      if (!isPending(state)) this.state.pending = pending.filter((other) => other !== key)
      else if (!pending.includes(key)) pending.push(key)
    }
    this.state.revision = this.revision
    return this.#changes
  }
}
