// The secret that opens a key ring, and its text: a recovery code or an invitation. Elsewhere a
// secret is its 16 bytes in hex.
//
// The text has 28 characters of Crockford's base32, which encode 128 random bits and their CRC-12.
// The CRC detects every wrong character, and every swap of neighbours.

import { hex, randomBytes } from '../encoding.js'
import { InvalidRequest } from '../errors.js'
import { KEY_ID_BYTES } from './cipher.js'
import { derive, fromHex } from './primitives.js'

/** The sort key of the ring that the recovery code opens. */
export const OWNER_SORT_KEY = 'ring'

/**
 * @typedef {'owner' | 'member'} Role The owner has the recovery code, and writes the ring. A member
 *   has an invitation, and only reads its own copy of the ring.
 */

const ALPHABET = '0123456789ABCDEFGHJKMNPQRSTVWXYZ'
const CHARACTERS = 28
const INVITATION_PREFIX = 'invite-'
/** The polynomial of CRC-12/DECT, with its leading term. */
const POLYNOMIAL = 0x180f
const CRC_BITS = 12

export function randomSecret() {
  return hex(randomBytes(16))
}

/**
 * Parses a recovery code or an invitation. Ignores case, spaces and hyphens, and reads `O` as 0,
 * and `I` and `L` as 1.
 *
 * @param {unknown} text
 * @returns {{ secret: string, role: Role }}
 */
export function parseSecret(text) {
  if (typeof text !== 'string') throw mistyped()
  const isInvitation = text.trim().startsWith(INVITATION_PREFIX)
  const code = text.trim().slice(isInvitation ? INVITATION_PREFIX.length : 0)

  const characters = code.replace(/[-\s]/g, '').replace(/o/gi, '0').replace(/[il]/gi, '1')
  if (!new RegExp(`^[${ALPHABET}]{${CHARACTERS}}$`, 'i').test(characters)) throw mistyped()
  const bits = Array.from(characters.toUpperCase(), (it) => bitsOf(ALPHABET.indexOf(it), 5)).join(
    '',
  )
  if (remainder(bits)) throw mistyped()

  const bytes = Uint8Array.from(piecesOf(bits.slice(0, -CRC_BITS), 8), (it) => parseInt(it, 2))
  return { secret: hex(bytes), role: isInvitation ? 'member' : 'owner' }
}

/**
 * @param {string} secret
 * @param {Role} role
 */
export function textOf(secret, role) {
  const bits = Array.from(fromHex(secret), (byte) => bitsOf(byte, 8)).join('')
  const crc = bitsOf(remainder(bits + '0'.repeat(CRC_BITS)), CRC_BITS)
  const code = piecesOf(bits + crc, 5).map((digit) => ALPHABET[parseInt(digit, 2)]).join('')
  return role === 'owner' ? piecesOf(code, 4).join('-') : INVITATION_PREFIX + code
}

/**
 * Returns the key id of the rings that `secret` has sealed.
 *
 * @param {string} secret
 */
export async function idOf(secret) {
  return hex((await derive(fromHex(secret), 'troupe secret id')).subarray(0, KEY_ID_BYTES))
}

/**
 * Returns the sort key of the item with the ring for the holder of `secret`.
 *
 * @param {string} secret
 * @param {Role} role
 */
export async function sortKeyOf(secret, role) {
  return role === 'owner' ? OWNER_SORT_KEY : `member/${await idOf(secret)}`
}

export function mistyped() {
  const message = 'the recovery code or invitation is mistyped: check each of its 28 characters'
  return new InvalidRequest(message, { code: 'MistypedSecret' })
}

/**
 * @param {number} number
 * @param {number} count
 */
function bitsOf(number, count) {
  return number.toString(2).padStart(count, '0')
}

/**
 * @param {string} text
 * @param {number} length
 * @returns {string[]}
 */
function piecesOf(text, length) {
  return text.match(new RegExp(`.{${length}}`, 'g')) ?? []
}

/**
 * Returns the remainder of dividing `bits` by `POLYNOMIAL`.
 *
 * @param {string} bits
 */
function remainder(bits) {
  let rest = 0
  for (const bit of bits) {
    rest = rest << 1 | Number(bit)
    if (rest >> CRC_BITS) rest ^= POLYNOMIAL
  }
  return rest
}
