// The format of an encrypted value. tests/vectors/encryption.json has examples.
//
//   value           = version (1 byte), key id (8), random nonce (12), AES-256-GCM ciphertext, tag (16)
//   associated data = version, key id, sort key
//   partition's key = derive(data key, "troupe value", context, partition key)

import { hex, randomBytes, utf8 } from '../encoding.js'
import { aesGcm, concat, derive, fromHex, TAG_BYTES } from './primitives.js'

/** @typedef {import('./primitives.js').Bytes} Bytes */

export const KEY_ID_BYTES = 8

/** The first byte of a value. It never occurs in UTF-8, so no text looks encrypted. */
const VERSION = 0xf5
const HEADER_BYTES = 1 + KEY_ID_BYTES
const NONCE_BYTES = 12

/** The number of bytes by which encryption lengthens a value. */
export const OVERHEAD_BYTES = HEADER_BYTES + NONCE_BYTES + TAG_BYTES

/** Each byte in hex. A table is faster than `hex`, and every received value needs its key id. */
const HEX_BYTES = Array.from({ length: 256 }, (_, byte) => hex(Uint8Array.of(byte)))

/** The key for the values of one partition. */
export class Cipher {
  #header
  #aes

  /**
   * @param {string} id The id of the data key, in hex.
   * @param {string} dataKey In hex.
   * @param {string} context
   * @param {string} partitionKey
   */
  static async derive(id, dataKey, context, partitionKey) {
    const key = await derive(fromHex(dataKey), 'troupe value', context, partitionKey)
    return new Cipher(concat([VERSION], fromHex(id)), await aesGcm(key))
  }

  /**
   * @param {Bytes} header
   * @param {import('./primitives.js').AesGcm} aes
   */
  constructor(header, aes) {
    this.#header = header
    this.#aes = aes
  }

  /**
   * @param {string} sortKey
   * @param {Bytes} plaintext
   */
  async seal(sortKey, plaintext) {
    const nonce = randomBytes(NONCE_BYTES)
    const ciphertext = await this.#aes.encrypt(nonce, this.#associatedData(sortKey), plaintext)
    return concat(this.#header, nonce, ciphertext)
  }

  /**
   * Returns the plaintext, or undefined unless this key has sealed `value` for this sort key.
   *
   * @param {string} sortKey
   * @param {Bytes} value
   */
  unseal(sortKey, value) {
    const hasHeader = this.#header.every((byte, at) => byte === value[at])
    if (!hasHeader || value.length < OVERHEAD_BYTES) return undefined

    const nonce = value.subarray(HEADER_BYTES, HEADER_BYTES + NONCE_BYTES)
    const ciphertext = value.subarray(HEADER_BYTES + NONCE_BYTES)
    return this.#aes.decrypt(nonce, this.#associatedData(sortKey), ciphertext)
      .catch(() => undefined)
  }

  /** @param {string} sortKey */
  #associatedData(sortKey) {
    return concat(this.#header, utf8(sortKey))
  }
}

/**
 * Returns the id of the key that `value` names in hex, or undefined if `value` is not in this format.
 *
 * @param {Bytes} value
 */
export function keyIdOf(value) {
  if (value[0] !== VERSION || value.length < OVERHEAD_BYTES) return undefined
  let id = ''
  for (let at = 1; at < HEADER_BYTES; at++) id += HEX_BYTES[value[at]]
  return id
}
