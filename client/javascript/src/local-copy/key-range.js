// Ranges of sort keys in the store's order, which is that of their UTF-8.

import { utf8 } from '../encoding.js'

/** The keys from the bytes `low` up to, and without, the bytes `high`. */
export class KeyRange {
  /** Takes the bounds of a listing: `start` is its first key, also in reverse. */
  static of({ prefix = '', start, end, reverse = false } = {}) {
    // No UTF-8 has the byte 0xff.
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

  /** The part that follows `key` in the range's direction. */
  after(key) {
    return this.reverse ? this.#below(utf8(key)) : this.#from(successor(key))
  }

  /** The part that is not higher than `key`. */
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
