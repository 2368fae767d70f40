// What the application has read or written, so that its edits replace nothing else.
//
// The memory is bounded. The values of recent reads are kept, and of older reads only the revision
// at which a range of keys was read. Forgetting errs on the safe side: it can make an edit keep a
// value that the application has seen, but never replace a value that the application has not seen.

import { byteString } from './key-range.js'
import { SEEN_MAX } from './limits.js'
import { sizeOf } from './record.js'

/**
 * An item as the application last saw it, by reading or writing it.
 *
 * @typedef {object} Read
 * @property {string[] | undefined} values Undefined if the values are no longer remembered. Only
 *   `revision` then shows whether the item has changed since.
 * @property {(number | null)[]} expires
 * @property {number} revision The application has seen the changes up to this `changedAt`.
 */

/** The revision of keys that were never read. No change is newer, so an edit replaces all values. */
const UNREAD = Infinity

/** The application's last read of each item. Writing a value counts as reading it. */
export class Seen {
  /** @type {Map<string, Read>} */
  #recent = new Map()
  #recentBytes = 0
  #spans = new Spans()
  /** The highest revision of a read that was dropped, or whose span was joined with another. */
  #forgottenUpto = -Infinity

  /**
   * Returns the last read of the item `key`, or undefined if the application has never read it.
   *
   * @param {string} key
   * @returns {Read | undefined}
   */
  lastRead(key) {
    const read = this.#recent.get(key)
    const revision = this.#spans.revisionAt(byteString(key))
    if (revision === UNREAD || (read && read.revision >= revision)) return read
    // If nothing has been forgotten since the listing, the item was missing from it.
    return { values: revision > this.#forgottenUpto ? [] : undefined, expires: [], revision }
  }

  /**
   * Records a read of the item `key`, unless it was overtaken by a later read or edit.
   *
   * @param {string} key
   * @param {Read} read
   */
  noteRead(key, read) {
    const known = this.#recent.get(key)
    if (!known || known.revision <= read.revision) this.noteEdit(key, read)
  }

  /**
   * Records the values that the application has written. Its next edit is based on them.
   *
   * @param {string} key
   * @param {Read} written
   */
  noteEdit(key, written) {
    this.#drop(key)
    this.#recent.set(key, written)
    this.#recentBytes += sizeOf(written.values ?? [])

    while (this.#recent.size > SEEN_MAX.items || this.#recentBytes > SEEN_MAX.bytes) {
      const [[oldestKey, { revision }]] = this.#recent
      this.#drop(oldestKey)
      this.#forgottenUpto = Math.max(this.#forgottenUpto, revision)
      this.#spans.add(byteString(oldestKey), revision)
    }
    this.#boundSpans()
  }

  /**
   * Records that a range was listed. Its existing items must also be passed to `noteRead`.
   *
   * @param {{ low: string, high: string }} range
   * @param {number} revision
   */
  noteListing({ low, high }, revision) {
    this.#spans.assign(low, high, revision)
    this.#boundSpans()
  }

  /** @param {string} key */
  #drop(key) {
    this.#recentBytes -= sizeOf(this.#recent.get(key)?.values ?? [])
    this.#recent.delete(key)
  }

  #boundSpans() {
    if (this.#spans.size <= SEEN_MAX.spans) return

    // A joined span must not look newer than a recent read of a key within it.
    for (const [key, { revision }] of this.#recent) this.#spans.add(byteString(key), revision)
    this.#forgottenUpto = Math.max(this.#forgottenUpto, this.#spans.newest())
    while (this.#spans.size > SEEN_MAX.spans / 2) this.#spans.joinPairs()
  }
}

/** Divides the keys into consecutive ranges, each with the revision at which it was last read. */
class Spans {
  #spans = [{ start: '', revision: UNREAD }]

  get size() {
    return this.#spans.length
  }

  /** @param {string} key */
  revisionAt(key) {
    return this.#spans[this.#indexOf(key)].revision
  }

  newest() {
    const read = this.#spans.filter(({ revision }) => revision !== UNREAD)
    return read.reduce((newest, { revision }) => Math.max(newest, revision), -Infinity)
  }

  /**
   * Sets the revision of the keys from `low` up to, but not including, `high`.
   *
   * @param {string} low
   * @param {string} high
   * @param {number} revision
   */
  assign(low, high, revision) {
    if (low >= high) return
    const around = this.#indexOf(low)
    const first = this.#spans[around].start === low ? around : around + 1
    const last = this.#indexOf(high)
    const rest = { start: high, revision: this.#spans[last].revision }
    this.#spans.splice(first, last + 1 - first, { start: low, revision }, rest)
  }

  /**
   * Sets the revision of one key, unless its range was read at least as recently.
   *
   * @param {string} key
   * @param {number} revision
   */
  add(key, revision) {
    const known = this.revisionAt(key)
    if (known === UNREAD || known < revision) this.assign(key, `${key}\0`, revision)
  }

  /** Halves the number of ranges. Each joined range gets the older revision. */
  joinPairs() {
    this.#spans = this.#spans.flatMap(({ start, revision }, at, spans) =>
      at % 2 ? [] : [{ start, revision: Math.min(revision, spans[at + 1]?.revision ?? UNREAD) }]
    )
  }

  /**
   * Returns the index of the range that contains `key`.
   *
   * @param {string} key
   */
  #indexOf(key) {
    let low = 0
    let high = this.#spans.length
    while (high - low > 1) {
      const middle = (low + high) >> 1
      if (this.#spans[middle].start <= key) low = middle
      else high = middle
    }
    return low
  }
}
