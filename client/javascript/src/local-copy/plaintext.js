// Recognises an encrypted partition, so that a local copy without a key ring sends no plaintext there.
//
// A plain binary value may look encrypted by chance, and a plain partition may have a key ring above
// it. So a partition counts as encrypted only if both signs agree. See client/encryption.md.

import { fromBase64 } from '../encoding.js'
import { keyIdOf, OVERHEAD_BYTES } from '../encryption/cipher.js'
import { RING_PARTITION } from '../encryption/keys.js'
import { OWNER_SORT_KEY } from '../encryption/secret.js'
import { KeyRange } from './key-range.js'
import { ENCRYPTION_SAMPLE_VALUES } from './limits.js'
import { hasItem } from './remote.js'

export const NEEDS_KEY = {
  name: 'Denied',
  code: 'NeedsKey',
  message: 'the partition lies under a key ring and is encrypted or empty, but this local copy ' +
    'was created without `encryption`: make the edit in a copy with that option, or outside the ' +
    "ring's prefix",
}

/** The length of the shortest encrypted value in base64. */
const SHORTEST_LENGTH = Math.ceil(OVERHEAD_BYTES / 3) * 4
const SEPARATORS = /[^A-Za-z0-9\u0080-\uffff]/g

/**
 * Returns the id of the key that a value names, if the value has the encrypted format.
 *
 * @param {string} value In base64, where the first byte of that format always begins with a 9.
 */
export function keyIdIn(value) {
  return value[0] === '9' ? keyIdOf(fromBase64(value.slice(0, SHORTEST_LENGTH))) : undefined
}

/**
 * Returns whether most of a partition's first values on the server have the encrypted format. An
 * empty partition looks encrypted if it `isUnderListedRing`.
 *
 * @param {{ database: any, state: import('./state.js').State }} partition Its disk, or a step.
 * @param {boolean} isUnderListedRing
 */
export async function looksEncrypted({ database, state }, isUnderListedRing) {
  if (!state.mayBeEncrypted && !isUnderListedRing) return false

  const values = []
  let range = KeyRange.of()
  while (values.length < ENCRYPTION_SAMPLE_VALUES) {
    const page = await database.page(range, ENCRYPTION_SAMPLE_VALUES)
    if (!page.length) break
    range = range.after(page.at(-1).key)
    for (const { base } of page) values.push(...base)
  }
  if (!values.length) return isUnderListedRing
  const sample = values.slice(0, ENCRYPTION_SAMPLE_VALUES)

  const ids = sample.map(keyIdIn).filter(Boolean)
  // Otherwise an application that keeps replacing one random value would sooner or later lock
  // itself out.
  const isConclusive = !state.batches || new Set(ids).size < ids.length
  return ids.length * 2 > sample.length && isConclusive
}

/**
 * Returns whether the credentials can read a key ring for a prefix of `partitionKey`. The candidates
 * are the empty prefix, the whole key, and each prefix that ends with a separator.
 *
 * @param {import('../caller.js').Caller} caller
 * @param {string} partitionKey
 * @param {AbortSignal} signal
 */
export async function hasRing(caller, partitionKey, signal) {
  const ends = Array.from(partitionKey.matchAll(SEPARATORS), ({ index = 0 }) => index + 1)
  for (const end of new Set([0, ...ends, partitionKey.length])) {
    try {
      const ring = partitionKey.slice(0, end) + RING_PARTITION
      if (await hasItem(caller, ring, OWNER_SORT_KEY, signal)) return true
    } catch (/** @type {any} */ error) {
      if (!['AccessDenied', 'KeyTooLong'].includes(error?.code)) throw error
    }
  }
  return false
}
