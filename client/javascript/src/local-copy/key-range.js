// Ranges of sort keys in the server's order, which compares their UTF-8 bytes.

import { utf8 } from '../encoding.js'

/** A range of sort keys from `low` (inclusive) to `high` (exclusive), both given as bytes. */
export class KeyRange {
  /**
   * Creates a range from the options of a listing. `start` is inclusive and `end` is exclusive.
   * With `reverse`, `start` is the upper bound.
   */
  static of({ prefix = '', start, end, reverse = false } = {}) {
    // UTF-8 never contains the byte 0xff, so this bound is above every key with the prefix.
    let range = new KeyRange(utf8(prefix), Uint8Array.of(...utf8(prefix), 0xff), reverse)
    if (start !== undefined) range = reverse ? range.upto(start) : range.#from(utf8(start))
    if (end !== undefined) range = reverse ? range.#from(successor(end)) : range.#below(utf8(end))
    return range
  }

  constructor(low, high, reverse) {
    this.low = low
    this.high = high
    this.reverse = reverse
  }

  /** Returns the part of the range that comes after `key` in the range's direction. */
  after(key) {
    return this.reverse ? this.#below(utf8(key)) : this.#from(successor(key))
  }

  /** Returns the part of the range that ends with `key` in the range's direction. */
  through(key) {
    return this.reverse ? this.#from(utf8(key)) : this.upto(key)
  }

  /** Returns the part of the range whose keys are less than or equal to `key`. */
  upto(key) {
    return this.#below(successor(key))
  }

  #from(low) {
    return indexedDB.cmp(low, this.low) > 0 ? new KeyRange(low, this.high, this.reverse) : this
  }

  #below(high) {
    return indexedDB.cmp(high, this.high) < 0 ? new KeyRange(this.low, high, this.reverse) : this
  }
}

function successor(key) {
  return utf8(`${key}\0`)
}
