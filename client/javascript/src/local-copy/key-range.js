// Keys and ranges in the server's order, which compares UTF-8 bytes.
//
// The stores take keys as "byte strings", which have one character for each byte. JavaScript,
// IndexedDB and SQLite all compare such strings as the server compares the bytes.

import { decodeText, utf8 } from '../encoding.js'

const NOT_ASCII = /[\u0080-\uffff]/

/** A range of byte strings from `low` (inclusive) to `high` (exclusive). */
export class KeyRange {
  /**
   * Creates a range of sort keys from the options of a listing. `start` is inclusive and `end` is
   * exclusive. With `reverse`, `start` is the upper bound.
   */
  static of({ prefix = '', start, end, reverse = false } = {}) {
    let range = KeyRange.under(byteString(prefix), reverse)
    if (start !== undefined) range = reverse ? range.upto(start) : range.from(byteString(start))
    if (end === undefined) return range
    return reverse ? range.from(successor(end)) : range.below(byteString(end))
  }

  /** Returns the range of the byte strings that continue `prefix` with any byte but 0xff. */
  static under(prefix, reverse = false) {
    return new KeyRange(prefix, `${prefix}\xff`, reverse)
  }

  constructor(low, high, reverse = false) {
    this.low = low
    this.high = high
    this.reverse = reverse
  }

  get isEmpty() {
    return this.low >= this.high
  }

  has(bytes) {
    return this.low <= bytes && bytes < this.high
  }

  /** Returns the part of the range that comes after the sort key `key` in the range's direction. */
  after(key) {
    return this.beyond(byteString(key))
  }

  /** Returns the part of the range that ends with the sort key `key` in the range's direction. */
  through(key) {
    return this.reverse ? this.from(byteString(key)) : this.upto(key)
  }

  /** Returns the part of the range whose keys are less than or equal to the sort key `key`. */
  upto(key) {
    return this.below(successor(key))
  }

  /** Returns the part of the range that comes after a byte string in the range's direction. */
  beyond(bytes) {
    return this.reverse ? this.below(bytes) : this.from(`${bytes}\0`)
  }

  from(low) {
    return low > this.low ? new KeyRange(low, this.high, this.reverse) : this
  }

  below(high) {
    return high < this.high ? new KeyRange(this.low, high, this.reverse) : this
  }

  /** Returns the range with `prefix` in front of both bounds. */
  within(prefix) {
    return new KeyRange(prefix + this.low, prefix + this.high, this.reverse)
  }
}

/** Returns the UTF-8 form of `text` as a byte string. */
export function byteString(text) {
  return NOT_ASCII.test(text) ? fromBytes(utf8(text)) : text
}

/** The inverse of `byteString`. */
export function textOf(bytes) {
  return NOT_ASCII.test(bytes) ? decodeText(toBytes(bytes)) : bytes
}

export function fromBytes(array) {
  let bytes = ''
  for (const byte of array) bytes += String.fromCharCode(byte)
  return bytes
}

export function toBytes(bytes) {
  const array = new Uint8Array(bytes.length)
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at)
  return array
}

/** Compares two texts by their code points, for `sort`. */
export function byCodePoint(one, other) {
  const [left, right] = [one, other].map(byteString)
  return Number(left > right) - Number(left < right)
}

function successor(key) {
  return `${byteString(key)}\0`
}
