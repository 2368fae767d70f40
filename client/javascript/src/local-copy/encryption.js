// Connects a local copy to its key ring. It encrypts the writes of batches, decrypts received items,
// saves the ring in the header, and reads the server's ring. See client/encryption.md.

import { fromBase64, toBase64 } from '../encoding.js'
import { KeyRing } from '../encryption/key-ring.js'
import { RING_PARTITION } from '../encryption/keys.js'
import { update } from '../encryption/update.js'
import { Denied, InvalidRequest } from '../errors.js'
import { RECEIPTS } from '../receipts.js'
import { within } from '../time.js'
import { Item } from '../values.js'
import { RANK } from './leadership.js'
import { RING_BACKOFF_MS, RING_WAIT_MAX_MS } from './limits.js'
import { etagOf } from './record.js'
import { Session, summaryOf } from './session.js'
import { hasUnreadable } from './step.js'

/**
 * @typedef {import('./disk.js').Disk} Disk
 * @typedef {(fields: object) => void} Publish
 * @typedef {{ key: string, values: string[] }} Write
 *
 * @typedef {object} RemoteItem The result of `remoteItemOf` in record.js.
 * @property {string[]} values
 * @property {(number | null)[]} expires
 * @property {string[]} tokens
 * @property {string} etag
 * @property {string[]} [unreadable] The values that cannot be decrypted. If it is set, all `values`
 *   are still encrypted.
 *
 * @typedef {Omit<RemoteItem, 'values'> & { key: string, bytes: Uint8Array<ArrayBuffer>[] }} Sealed
 *   An item with its sort key and the bytes of its encrypted values.
 *
 * @typedef {object} Syncer What `Leadership` needs.
 * @property {number} bestRank
 * @property {boolean} hasBlockedItems
 * @property {() => Promise<boolean>} canRead
 * @property {(term: AbortSignal, publish: Publish) => Promise<unknown>} run
 */

/**
 * Returns the `Encryption` for the options of `open`, if they ask for it. Throws if the ring belongs
 * to another prefix, because the readers of this prefix could not decrypt the copy's values.
 *
 * @param {{ encryption?: unknown }} options
 * @param {string} key The partition key or the prefix of the local copy.
 */
export function encryptionFor(options, key) {
  if (!('encryption' in options)) return undefined
  const keys = KeyRing.keysOf(options.encryption)
  const prefix = keys.partition.key.slice(0, -RING_PARTITION.length)
  if (key.startsWith(prefix)) return new Encryption(keys)
  throw new InvalidRequest(
    `the key ring of ${JSON.stringify(prefix)} does not cover ${JSON.stringify(key)}: ` +
      'use the ring of that user or group',
  )
}

export class Encryption {
  #keys
  /** @type {Disk} */
  // @ts-expect-error: `attach` sets it.
  #disk
  /** @type {Error | undefined} Why the device cannot use the ring that the server had last. */
  #rejection

  /** @param {import('../encryption/keys.js').Keys} keys */
  constructor(keys) {
    this.#keys = keys
  }

  /** A number that grows with the known keys. Only then can an unreadable value become readable. */
  get keyVersion() {
    const { keys, trustedIds } = this.#keys.contents
    return Object.keys(keys).length + trustedIds.length
  }

  /**
   * Gives the ring the keys that `disk` has saved, and from now on saves the ring when it grows.
   *
   * @param {Disk} disk
   */
  async attach(disk) {
    this.#disk = disk
    // If saving fails, the next read of the ring tries again, and nothing is sent before that.
    const save = () => this.#save().catch(() => {}).then(() => disk.condition.notify())
    this.#keys.addEventListener('change', save, { signal: disk.closed })
    await save()
  }

  /**
   * Reads the server's ring, writes back what it lacks, and saves the result.
   *
   * @param {AbortSignal} signal
   */
  async readRing(signal) {
    await this.#absorb(this.#disk.state)
    try {
      await update(this.#keys, signal)
      // A new recovery code opens the saved ring only now, with the former codes from the server.
      const { contents } = this.#keys
      await this.#absorb(this.#disk.state)
      if (this.#keys.contents !== contents) await update(this.#keys, signal)
      this.#rejection = undefined
    } catch (/** @type {any} */ error) {
      if (['WrongSecret', 'NoKeyRing'].includes(error?.code)) this.#rejection = error
      throw error
    } finally {
      this.#disk.condition.notify()
    }
    await this.#save()
  }

  /**
   * Returns the writes of a batch with their values encrypted, except for the receipt.
   *
   * @param {string} partitionKey
   * @param {Write[]} writes
   */
  async sealed(partitionKey, writes) {
    const cipher = await this.#keys.newestCipher(partitionKey)
    return await Promise.all(writes.map(async (write) => {
      if (write.key.startsWith(RECEIPTS) || !write.values.length) return write
      const value = await cipher.seal(write.key, fromBase64(write.values[0]))
      return { ...write, values: [toBase64(value)] }
    }))
  }

  /**
   * Decrypts the items that a watch has reported, by their sort keys. An undefined item is a
   * deletion. Reads the ring if a value names an unknown key.
   *
   * @param {string} partitionKey
   * @param {[string, any][]} items
   * @param {AbortSignal} signal
   */
  async received(partitionKey, items, signal) {
    const sealed = items.map(([key, item]) => ({
      key,
      bytes: item?.values ?? [],
      expires: item?.expires ?? [],
      tokens: item ? Item.valueTokensOf(item) : [],
      etag: etagOf(item),
    }))
    const { keyVersion } = this
    const opened = await this.#opened(partitionKey, sealed)

    const lacksKey = (/** @type {Sealed} */ { key, bytes }) =>
      opened.get(key)?.unreadable && bytes.some((value) => this.#keys.lacksKeyOf(value))
    if (sealed.some(lacksKey)) {
      // A ring that cannot be read must not hold up the other items. `#watchRing` tries again.
      await within(RING_WAIT_MAX_MS, signal, this.readRing.bind(this)).catch(() => {})
    }
    return this.keyVersion === keyVersion ? opened : await this.#opened(partitionKey, sealed)
  }

  /**
   * Tries again to decrypt the unreadable versions that `records` have.
   *
   * @param {string} partitionKey
   * @param {{ key: string, unreadable?: RemoteItem }[]} records
   */
  retried(partitionKey, records) {
    const sealed = records.flatMap(({ key, unreadable: item }) =>
      item ? [{ ...item, key, bytes: item.values.map(fromBase64) }] : []
    )
    return this.#opened(partitionKey, sealed)
  }

  /**
   * Returns whether the ring opens any of the values that were unreadable when `record` was stored.
   *
   * @param {string} partitionKey
   * @param {{ key: string, unreadable?: RemoteItem }} record
   */
  async hasBecomeReadable(partitionKey, { key, unreadable: item }) {
    const open = (/** @type {string} */ it) => this.#keys.unseal(partitionKey, key, fromBase64(it))
    return (await Promise.all((item?.unreadable ?? []).map(open))).some(Boolean)
  }

  /**
   * Returns a syncer that also watches the ring, and reports if the device cannot use the ring.
   *
   * @param {Syncer} syncer
   * @returns {Syncer}
   */
  around(syncer) {
    return {
      bestRank: syncer.bestRank,
      get hasBlockedItems() {
        return syncer.hasBlockedItems
      },
      canRead: () => syncer.canRead(),
      run: (term, publish) => {
        /** @type {{ live?: boolean, error?: object, rank?: number }} */
        const report = { live: false, error: undefined, rank: syncer.bestRank }
        const republish = (/** @type {object} */ fields = {}) => {
          const error = this.#rejection && summaryOf(/** @type {any} */ (this.#rejection))
          Object.assign(report, fields)
          publish({ ...report, ...(error && { live: false, error, rank: RANK.cannotRead }) })
        }
        this.#rejection = undefined
        this.#watchRing(term, report, republish).catch(() => {})
        return syncer.run(term, republish)
      },
    }
  }

  /**
   * Reads the ring whenever the local copy has become live, because the server may have lost keys
   * meanwhile. Reads it again from time to time while that fails or items are unreadable.
   *
   * @param {AbortSignal} term
   * @param {{ live?: boolean }} report
   * @param {() => void} republish
   */
  async #watchRing(term, report, republish) {
    const disk = this.#disk
    const lacksKeys = () =>
      this.#rejection || disk.state.pending.some((key) => hasUnreadable(disk.stateOf(key)))

    for (let delayMs = RING_BACKOFF_MS.first;;) {
      await disk.condition.until(() => report.live, term)
      const isRead = await this.readRing(term).then(() => true, () => false)
      republish()
      if (isRead && !lacksKeys()) {
        delayMs = RING_BACKOFF_MS.first
        await disk.condition.until(() => !report.live || lacksKeys(), term)
      } else {
        const rejection = this.#rejection
        await disk.condition.until(
          () => !report.live || this.#rejection !== rejection,
          term,
          delayMs,
        )
        delayMs = Math.min(delayMs * 2, RING_BACKOFF_MS.longest)
      }
    }
  }

  /**
   * @param {string} partitionKey
   * @param {Sealed[]} items
   * @returns {Promise<Map<string, RemoteItem>>}
   */
  async #opened(partitionKey, items) {
    const plaintexts = await Promise.all(
      items.flatMap(({ key, bytes }) =>
        bytes.map((it) => this.#keys.unseal(partitionKey, key, it))
      ),
    )
    let end = 0
    return new Map(items.map((item) => {
      return [item.key, withPlaintexts(item, plaintexts.slice(end, end += item.bytes.length))]
    }))
  }

  /** @param {import('./state.js').Header} header */
  #absorb({ keyRings = [] }) {
    return this.#keys.absorb(keyRings.map(fromBase64))
  }

  /** Saves the ring, unless the header has all of it. Keeps the rings of other secrets. */
  async #save() {
    const keys = this.#keys
    const { current } = await this.#absorb(this.#disk.state)
    if (current.includes(keys.contents)) return

    await this.#disk.write(async ({ state }) => {
      await this.#absorb(state)
      const { secret, role, contents } = keys
      const rings = [toBase64(await keys.sealRing(secret, role, contents))]
      for (const ring of state.keyRings ?? []) {
        if (!(await keys.unsealRing(secret, fromBase64(ring)))) rings.push(ring)
      }
      state.keyRings = rings
    })
  }
}

/**
 * Throws if an encrypted local copy would take a key ring for an unreadable item.
 *
 * @param {string} partitionKey
 */
export function checkNotRing(partitionKey) {
  if (!partitionKey.endsWith(RING_PARTITION)) return
  throw new InvalidRequest(
    `partition keys that end with ${RING_PARTITION} are reserved for KeyRing`,
  )
}

/**
 * Returns the syncer of a tab that has opened an encrypted local copy without its key ring. It only
 * reports that, and any other tab takes over.
 *
 * @param {unknown} source A `Partition` or a `Prefix`.
 * @param {{ state: any }} disk The disk whose `state` counts the calls of `sync`.
 * @returns {Syncer}
 */
export function keylessSyncer(source, disk) {
  const message = 'this local copy is encrypted, so it syncs only if it is opened with `encryption`'
  const error = new Denied(message, { code: 'NeedsKey' })
  return {
    bestRank: RANK.cannotRead,
    hasBlockedItems: false,
    canRead: () => Promise.resolve(false),
    async run(term, publish) {
      const session = new Session(source, disk, RANK.cannotRead, term, publish)
      while (!term.aborted) {
        await session.backOff(session.receiving, error, disk.state.asked).catch(() => {})
      }
    },
  }
}

/**
 * Returns the encrypted `item` with its `plaintexts`, or marks the item if any is missing. Of equal
 * siblings, keeps the sibling that expires last, with its token.
 *
 * @param {Sealed} item
 * @param {(Uint8Array | undefined)[]} plaintexts
 * @returns {RemoteItem}
 */
function withPlaintexts(item, plaintexts) {
  const { expires, etag, tokens } = item
  if (plaintexts.includes(undefined)) {
    const values = item.bytes.map(toBase64)
    return { values, expires, etag, tokens, unreadable: values.filter((_, at) => !plaintexts[at]) }
  }
  if (plaintexts.length <= 1) return { values: plaintexts.map(toBase64), expires, etag, tokens: [] }

  const endOf = (/** @type {number} */ at) => expires[at] ?? Infinity
  const places = new Map()
  for (const [at, value] of plaintexts.map(toBase64).entries()) {
    if (!places.has(value) || endOf(at) > endOf(places.get(value))) places.set(value, at)
  }
  const values = [...places.keys()].sort()
  return {
    values,
    expires: values.map((value) => expires[places.get(value)]),
    etag,
    tokens: values.length > 1 ? values.map((value) => tokens[places.get(value)]) : [],
  }
}
