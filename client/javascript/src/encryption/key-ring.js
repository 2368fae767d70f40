// The `KeyRing` class, which validates the application's calls. encryption.d.ts documents it.

import { checkCount, checked, checkKey, describe, isName } from '../arguments.js'
import { Bucket } from '../bucket.js'
import { fromBase64, wellFormed } from '../encoding.js'
import { Conflict, Denied, InvalidRequest } from '../errors.js'
import { encodeValue } from '../values.js'
import { Keys, RING_PARTITION } from './keys.js'
import { mistyped, parseSecret, randomSecret, textOf } from './secret.js'
import { changeOfSecret, invitation, removal, ROTATION, unknownMember, update } from './update.js'

/** @typedef {{ signal?: AbortSignal }} CallOptions */

export class KeyRing {
  #keys

  /**
   * @param {Bucket} bucket
   * @param {string} prefix
   * @param {CallOptions & { context?: string, secret?: string }} [options]
   */
  static async create(bucket, prefix, options) {
    checkCount('KeyRing.create', arguments, 3)
    const { secret = KeyRing.newSecret(), signal, ...rest } = checkedOptions(
      'KeyRing.create',
      options,
      ['secret', 'context', 'signal'],
    )
    const ring = new KeyRing(bucket, prefix, secret, rest)
    await ring.#manage('KeyRing.create', { signal }, { isCreation: true })
    return ring
  }

  /**
   * @param {Bucket} bucket
   * @param {string} prefix
   * @param {string} secret
   * @param {CallOptions & { context?: string }} [options]
   */
  static async open(bucket, prefix, secret, options) {
    checkCount('KeyRing.open', arguments, 4)
    const { signal, ...rest } = checkedOptions('KeyRing.open', options, ['context', 'signal'])
    const ring = new KeyRing(bucket, prefix, secret, rest)
    await update(ring.#keys, signal)
    return ring
  }

  static newSecret() {
    return textOf(randomSecret(), 'owner')
  }

  /**
   * Returns the ring's `Keys`, for a local copy.
   *
   * @param {unknown} ring
   */
  static keysOf(ring) {
    if (ring instanceof KeyRing) return ring.#keys
    throw new InvalidRequest(`\`encryption\` must be a KeyRing, not ${describe(ring)}`)
  }

  /**
   * @param {Bucket} bucket
   * @param {string} prefix
   * @param {string} secret
   * @param {{ context?: string }} [options]
   */
  constructor(bucket, prefix, secret, options) {
    checkCount('KeyRing', arguments, 4)
    if (!(bucket instanceof Bucket) || typeof prefix !== 'string') {
      const given = `${describe(bucket)} and ${describe(prefix)}`
      throw new InvalidRequest(
        `a KeyRing needs a Bucket and a prefix such as "u/ann/", not ${given}`,
      )
    }
    const { context = bucket.name } = checkedOptions('KeyRing', options, ['context'])
    const partition = bucket.partition(bucket.prefix(prefix).key + RING_PARTITION)
    this.#keys = new Keys(partition, wellFormed(context), parseSecret(secret))
  }

  get secret() {
    return textOf(this.#keys.secret, this.#keys.role)
  }

  /** @param {CallOptions} [options] */
  async rotate(options) {
    checkCount('rotate', arguments, 1)
    await this.#manage('rotate', options, ROTATION)
  }

  /**
   * @param {string} text
   * @param {CallOptions} [options]
   */
  async changeSecret(text, options) {
    checkCount('changeSecret', arguments, 2)
    const { secret, role } = parseSecret(text)
    if (role !== 'owner') throw mistyped()
    await this.#manage('changeSecret', options, changeOfSecret(this.#keys, secret))
  }

  /**
   * @param {string} member
   * @param {CallOptions} [options]
   */
  async invite(member, options) {
    checkCount('invite', arguments, 2)
    if (!isName(member)) {
      throw new InvalidRequest(`invite takes the member's name, not ${describe(member)}`)
    }
    await this.#manage('invite', options, invitation(wellFormed(member)))
    const secret = this.#keys.contents.invitationOf(member)
    if (!secret) throw unknownMember(member)
    return textOf(secret, 'member')
  }

  /**
   * @param {string} member
   * @param {CallOptions} [options]
   */
  async remove(member, options) {
    checkCount('remove', arguments, 2)
    await this.#manage('remove', options, removal(member))
  }

  /** @param {CallOptions} [options] */
  async members(options) {
    checkCount('members', arguments, 1)
    await this.#manage('members', options, {})
    const { invitations, members } = this.#keys.contents
    return [...new Set(invitations.map((secret) => members[secret]))].sort()
  }

  /**
   * @param {string} text
   * @param {CallOptions} [options]
   */
  async name(text, options) {
    checkCount('name', arguments, 2)
    const { signal } = checkedOptions('name', options, ['signal'])
    if (typeof text !== 'string') {
      throw new InvalidRequest(`name takes a string, not ${describe(text)}`)
    }
    if (this.#keys.isEmpty) await update(this.#keys, signal)
    return await this.#keys.name(text)
  }

  /**
   * @param {string} partitionKey
   * @param {string} sortKey
   * @param {unknown} value
   * @param {CallOptions} [options]
   */
  async seal(partitionKey, sortKey, value, options) {
    checkCount('seal', arguments, 4)
    const { signal } = checkedOptions('seal', options, ['signal'])
    const plaintext = fromBase64(encodeValue(value))
    await update(this.#keys, signal)
    const cipher = await this.#keys.newestCipher(checkKey(partitionKey))
    return await cipher.seal(checkKey(sortKey), plaintext)
  }

  /**
   * @param {string} partitionKey
   * @param {string} sortKey
   * @param {import('./primitives.js').Bytes} value
   * @param {CallOptions} [options]
   */
  async unseal(partitionKey, sortKey, value, options) {
    checkCount('unseal', arguments, 4)
    const { signal } = checkedOptions('unseal', options, ['signal'])
    if (!(value instanceof Uint8Array)) {
      throw new InvalidRequest(`unseal takes the bytes of a value, not ${describe(value)}`)
    }
    if (this.#keys.lacksKeyOf(value)) await update(this.#keys, signal)

    const plaintext = await this.#keys.unseal(checkKey(partitionKey), checkKey(sortKey), value)
    if (plaintext) return plaintext
    const why =
      'is not encrypted with a key of this ring, is damaged, or was written for another item'
    throw new Conflict(`the value of ${JSON.stringify(sortKey)} ${why}`, { code: 'Unreadable' })
  }

  /**
   * Applies a change that only the owner may make.
   *
   * @param {string} method
   * @param {CallOptions | undefined} options
   * @param {import('./update.js').Change} change
   */
  #manage(method, options, change) {
    const { signal } = checkedOptions(method, options, ['signal'])
    if (this.#keys.role === 'owner') return update(this.#keys, signal, change)
    const rule = 'only the holder of the recovery code manages a key ring'
    throw new Denied(`${rule}, and this secret is an invitation`, { code: 'NotOwner' })
  }
}

/**
 * `checked`, with the types of this file's options.
 *
 * @type {(method: string, options: object | undefined, names: string[]) =>
 *   CallOptions & { context?: string, secret?: string }}
 */
const checkedOptions = checked
