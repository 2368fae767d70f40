// One partition of a local copy's `Disk`. The editor, the sender and the receiver see only this.

/** @typedef {import('./step.js').Step} Step */

export class PartitionDisk {
  #disk
  #database

  /**
   * @param {import('./disk.js').Disk} disk
   * @param {string} partitionKey
   */
  constructor(disk, partitionKey) {
    this.#disk = disk
    this.#database = disk.databaseOf(partitionKey)
    this.partitionKey = partitionKey
    this.closed = disk.closed
    this.condition = disk.condition
    this.options = disk.options
  }

  /** The partition's state. It is only available while the partition is held or pending. */
  get state() {
    return this.#disk.stateOf(this.partitionKey)
  }

  get header() {
    return this.#disk.state
  }

  get lastEditAtOpen() {
    return this.#disk.lastEditAtOpen(this.partitionKey)
  }

  /** The `Database`, for reads outside a step. Throws if the local copy is closed. */
  get database() {
    this.closed.throwIfAborted()
    return this.#database
  }

  /**
   * Calls `work` with a new `Step` of the partition, as `Disk.write` describes.
   *
   * @template T
   * @param {(step: Step) => T | Promise<T>} work
   * @param {import('./stores/store.js').Durability} [durability]
   * @returns {Promise<T>}
   */
  write(work, durability) {
    return this.#disk.write(
      async (commit) => work(await commit.step(this.partitionKey)),
      durability,
    )
  }

  /**
   * Calls `read` with a Set, and returns its result. Until `read` finishes, the sort key of every
   * item that changes is added to the Set.
   *
   * @template T
   * @param {(changed: Set<string>) => Promise<T>} read
   * @returns {Promise<T>}
   */
  notingChanges(read) {
    return this.#disk.notingChanges(this.partitionKey, read)
  }

  /** Waits for the steps in progress, and returns the state after them. */
  async refresh() {
    await this.#disk.refresh()
    return this.state
  }
}
