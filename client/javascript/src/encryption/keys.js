// The keys that a device knows, and the encryption of values with them. Nothing here uses the
// network.

import { hex, jsonBytes, utf8 } from '../encoding.js'
import { Denied } from '../errors.js'
import { Cipher, keyIdOf } from './cipher.js'
import { Contents } from './contents.js'
import { authenticate, derive, fromHex } from './primitives.js'
import { idOf, sortKeyOf } from './secret.js'

/**
 * @typedef {import('./primitives.js').Bytes} Bytes
 * @typedef {import('./secret.js').Role} Role
 */

/** The end of the key of the partition that contains a key ring. */
export const RING_PARTITION = '~keys'

/** The number of derived keys that are kept. If exceeded, all are derived again when needed. */
const CIPHERS_MAX = 1024
/** The length of a keyed name. 128 bits make collisions negligible. */
const NAME_BYTES = 16

/** Dispatches the event `change` when its contents have grown. */
export class Keys extends EventTarget {
  contents = new Contents()
  #context
  /** @type {Map<string, Promise<Cipher>>} The derived keys, by key id and partition key. */
  #ciphers = new Map()

  /**
   * @param {import('../partition.js').Partition} partition The partition that contains the ring.
   * @param {string} context
   * @param {{ secret: string, role: Role }} holder
   */
  constructor(partition, context, { secret, role }) {
    super()
    this.partition = partition
    this.secret = secret
    this.role = role
    this.#context = context
  }

  get isEmpty() {
    return !Object.keys(this.contents.keys).length
  }

  /** @param {Contents} contents */
  add(contents) {
    if (this.contents.includes(contents)) return
    this.contents = this.contents.merged(contents)
    // A trusted key may have replaced a distrusted key with the same id.
    this.#ciphers.clear()
    this.dispatchEvent(new Event('change'))
  }

  /** @param {string} text */
  async name(text) {
    const [first] = this.contents.trustedIds
    if (!first) throw noKeyRing()
    const key = await derive(fromHex(this.contents.keys[first].key), 'troupe name')
    return hex((await authenticate(key, utf8(text))).subarray(0, NAME_BYTES))
  }

  /**
   * Returns the cipher with the newest key, for new values.
   *
   * @param {string} partitionKey
   */
  newestCipher(partitionKey) {
    const newest = this.contents.trustedIds.at(-1)
    if (!newest) throw noKeyRing()
    return this.#cipher(newest, partitionKey)
  }

  /**
   * Returns whether `value` names a key that the device lacks.
   *
   * @param {Bytes} value
   */
  lacksKeyOf(value) {
    const id = keyIdOf(value)
    return id !== undefined && !(id in this.contents.keys)
  }

  /**
   * Returns the plaintext of a value, or undefined if the value is unreadable.
   *
   * @param {string} partitionKey
   * @param {string} sortKey
   * @param {Bytes} value
   */
  async unseal(partitionKey, sortKey, value) {
    const id = keyIdOf(value)
    if (id === undefined || !(id in this.contents.keys)) return undefined
    return (await this.#cipher(id, partitionKey)).unseal(sortKey, value)
  }

  /**
   * Adds the keys of the sealed `rings` that the secret opens. Returns the union of those that the
   * current secret has sealed, and whether all could be opened.
   *
   * @param {Bytes[]} rings
   */
  async absorb(rings) {
    let current = new Contents()
    const others = []
    for (const ring of rings) {
      const contents = await this.unsealRing(this.secret, ring)
      if (contents) current = current.merged(contents)
      else others.push(ring)
    }
    this.add(current)

    let areAllOpen = true
    for (const ring of others) {
      const attempts = this.contents.formerCodes.map((code) => this.unsealRing(code, ring))
      const contents = (await Promise.all(attempts)).find(Boolean)
      if (contents) this.add(contents.distrusted())
      else areAllOpen = false
    }
    return { current, areAllOpen }
  }

  /**
   * @param {string} secret
   * @param {Role} role
   * @param {Contents} contents
   */
  async sealRing(secret, role, contents) {
    const cipher = await this.#ringCipher(secret)
    return await cipher.seal(await sortKeyOf(secret, role), jsonBytes(contents))
  }

  /**
   * @param {string} secret
   * @param {Bytes} ring
   */
  async unsealRing(secret, ring) {
    const cipher = await this.#ringCipher(secret)
    const json = await cipher.unseal(await sortKeyOf(secret, this.role), ring)
    return json && Contents.parse(json)
  }

  /** @param {string} secret */
  async #ringCipher(secret) {
    return await Cipher.derive(await idOf(secret), secret, this.#context, this.partition.key)
  }

  /**
   * @param {string} id
   * @param {string} partitionKey
   */
  #cipher(id, partitionKey) {
    let cipher = this.#ciphers.get(id + partitionKey)
    if (cipher) return cipher

    if (this.#ciphers.size >= CIPHERS_MAX) this.#ciphers.clear()
    cipher = Cipher.derive(id, this.contents.keys[id].key, this.#context, partitionKey)
    this.#ciphers.set(id + partitionKey, cipher)
    return cipher
  }
}

export function noKeyRing() {
  const why = 'none was created or read, or the invitation has ended'
  return new Denied(`there is no key ring for this secret: ${why}`, { code: 'NoKeyRing' })
}
