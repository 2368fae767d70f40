// Encodes index keys as byte strings that sort like the keys. tests/vectors/index-keys.json defines
// the encoding, which the Rust local copy shares.

import { describe } from '../arguments.js'
import { InvalidRequest } from '../errors.js'
import { byteString, fromBytes, KeyRange, textOf, toBytes } from './key-range.js'

/** @typedef {null | boolean | number | string} Part */

/** The byte that ends a string, and the key within an entry. */
const END = '\0'
/** The parts that are encoded as one byte, which is their position plus one. */
const CONSTANTS = [null, false, true]
const NUMBER = '\x04'
const STRING = '\x05'
const NUMBER_BYTES = 8

/**
 * Encodes an index key. Throws `InvalidRequest` if `key` is not one.
 *
 * @param {unknown} key
 */
export function encodeKey(key) {
  if (Array.isArray(key)) return Array.from(key, encodePart).join('')
  throw new InvalidRequest(`an index key must be an array of parts, not ${describe(key)}`)
}

/** @param {unknown} part */
export function encodePart(part) {
  if (typeof part === 'string') return STRING + shifted(byteString(part), 1) + END
  if (typeof part === 'number' && !Number.isNaN(part)) return NUMBER + encodeNumber(part)

  const at = CONSTANTS.findIndex((constant) => constant === part)
  if (at >= 0) return String.fromCharCode(at + 1)
  const rule = 'a part of an index key must be null, a boolean, a number or a string'
  throw new InvalidRequest(`${rule}, not ${describe(part)}`)
}

/**
 * Encodes the entry of an item under one of its keys.
 *
 * @param {{ key: unknown, partitionKey: string, sortKey: string }} position
 */
export function encodeEntry({ key, partitionKey, sortKey }) {
  return encodeKey(key) + END + encodePart(partitionKey) + encodePart(sortKey)
}

/**
 * Returns the key of an encoded entry.
 *
 * @param {string} entry
 * @returns {Part[]}
 */
export function keyOfEntry(entry) {
  const key = []
  for (let at = 0; entry[at] !== END;) {
    const type = entry[at++]
    if (type === STRING) {
      const end = entry.indexOf(END, at)
      key.push(textOf(shifted(entry.slice(at, end), -1)))
      at = end + 1
    } else if (type === NUMBER) {
      key.push(decodeNumber(entry.slice(at, at + NUMBER_BYTES)))
      at += NUMBER_BYTES
    } else {
      key.push(CONSTANTS[type.charCodeAt(0) - 1])
    }
  }
  return key
}

/**
 * Returns the range of the encoded entries that a query selects.
 *
 * @param {object} bounds
 * @param {unknown} [bounds.prefix]
 * @param {unknown} [bounds.start]
 * @param {unknown} [bounds.end]
 * @param {boolean} [bounds.reverse]
 * @param {{ key: unknown, partitionKey: string, sortKey: string }} [bounds.after]
 * @returns {KeyRange}
 */
export function rangeOf({ prefix = [], start, end, reverse = false, after }) {
  // This bound is above all entries with exactly this key, and below those of its extensions.
  const above = (/** @type {unknown} */ key) => `${encodeKey(key)}${END}\xff`

  let range = KeyRange.under(encodeKey(prefix), reverse)
  if (start) range = reverse ? range.below(above(start)) : range.from(encodeKey(start))
  if (end) range = reverse ? range.from(above(end)) : range.below(encodeKey(end))
  return after ? range.beyond(encodeEntry(after)) : range
}

/** @param {number} number */
function encodeNumber(number) {
  const bytes = new Uint8Array(NUMBER_BYTES)
  // Adding 0 turns -0 into 0.
  new DataView(bytes.buffer).setFloat64(0, number + 0)
  return fromBytes(flipped(bytes, number < 0))
}

/** @param {string} encoded */
function decodeNumber(encoded) {
  const bytes = toBytes(encoded)
  return new DataView(flipped(bytes, bytes[0] < 0x80).buffer).getFloat64(0)
}

/**
 * Inverts all bits of a negative number, and only the sign bit of any other number.
 *
 * @param {Uint8Array} bytes
 * @param {boolean} isNegative
 */
function flipped(bytes, isNegative) {
  if (isNegative) return bytes.map((byte) => ~byte)
  bytes[0] ^= 0x80
  return bytes
}

/**
 * @param {string} bytes
 * @param {number} by
 */
function shifted(bytes, by) {
  let result = ''
  for (let at = 0; at < bytes.length; at++) result += String.fromCharCode(bytes.charCodeAt(at) + by)
  return result
}
