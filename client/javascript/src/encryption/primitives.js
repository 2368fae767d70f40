// AES-256-GCM and HKDF-SHA-256. Web Crypto passes each call to another thread, so it is used only if
// `node:crypto` is not available.

import { joinBytes, utf8 } from '../encoding.js'
import { hmac, hmacKey } from '../hashes.js'
import { builtin, cryptoFor } from '../runtime.js'

/**
 * @typedef {Uint8Array<ArrayBuffer>} Bytes
 *
 * @typedef {object} AesGcm AES-GCM with one key. A ciphertext ends with its tag.
 * @property {(nonce: Bytes, data: Bytes, plaintext: Bytes) => Promise<Bytes>} encrypt
 * @property {(nonce: Bytes, data: Bytes, ciphertext: Bytes) => Promise<Bytes>} decrypt Rejects if the
 *   ciphertext or the associated `data` is not authentic.
 */

export const TAG_BYTES = 16

const native = builtin('crypto')

/**
 * @param {Bytes} key
 * @returns {Promise<AesGcm>}
 */
export async function aesGcm(key) {
  if (native) return nativeAesGcm(key)

  const subtle = cryptoFor('encrypt')
  // The functions that `setCrypto` has got take the key's bytes.
  const imported = subtle.importKey
    ? await subtle.importKey('raw', key, 'AES-GCM', false, ['encrypt', 'decrypt'])
    : key
  /** @type {(method: 'encrypt' | 'decrypt') => AesGcm['encrypt']} */
  const call = (method) => async (iv, additionalData, input) =>
    new Uint8Array(await subtle[method]({ name: 'AES-GCM', iv, additionalData }, imported, input))
  return { encrypt: call('encrypt'), decrypt: call('decrypt') }
}

/**
 * Derives 32 bytes with HKDF-SHA-256 and no salt. The info consists of `parts`, each preceded by
 * its length in bytes as a big-endian 32-bit number.
 *
 * The two steps of RFC 5869 are written out, because Node.js limits the info to 1,024 bytes, which
 * a partition key alone may have.
 *
 * @param {Bytes} key
 * @param {string[]} parts
 */
export async function derive(key, ...parts) {
  const info = parts.map(utf8).flatMap((part) => {
    const length = new Uint8Array(4)
    new DataView(length.buffer).setUint32(0, part.length)
    return [length, part]
  })
  const extracted = await authenticate(new Uint8Array(32), key)
  return await authenticate(extracted, concat(...info, [1]))
}

/**
 * Returns the HMAC-SHA-256 of `data`.
 *
 * @param {Bytes} key
 * @param {Bytes} data
 * @returns {Promise<Bytes>}
 */
export async function authenticate(key, data) {
  return new Uint8Array(await hmac(await hmacKey(key), data))
}

/** @param {ArrayLike<number>[]} parts */
export function concat(...parts) {
  return joinBytes(parts)
}

/** @param {string} text */
export function fromHex(text) {
  return Uint8Array.from(text.match(/../g) ?? [], (digits) => parseInt(digits, 16))
}

/**
 * @param {Bytes} key
 * @returns {AesGcm}
 */
function nativeAesGcm(key) {
  return {
    encrypt: (nonce, data, plaintext) =>
      new Promise((resolve) => {
        const cipher = native.createCipheriv('aes-256-gcm', key, nonce).setAAD(data)
        resolve(concat(cipher.update(plaintext), cipher.final(), cipher.getAuthTag()))
      }),
    decrypt: (nonce, data, ciphertext) =>
      new Promise((resolve) => {
        const cipher = native.createDecipheriv('aes-256-gcm', key, nonce).setAAD(data)
        cipher.setAuthTag(ciphertext.subarray(-TAG_BYTES))
        resolve(concat(cipher.update(ciphertext.subarray(0, -TAG_BYTES)), cipher.final()))
      }),
  }
}
