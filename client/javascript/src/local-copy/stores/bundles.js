// Stores many short-lived rows of the table `items` as one IndexedDB record, called a "bundle".
//
// An edited item's row is written when it is edited, when its batch is confirmed, and when the watch
// reports its ETag. IndexedDB's cost depends on the number of records far more than on their size, so
// the first two versions of the rows that one commit writes go into bundles, and only the last
// version goes into the table.
//
// A row is in at most one bundle, and hides the table's row with the same key. A bundle is never
// modified: a commit that changes one of its rows replaces it with a bundle that has a new id. So a
// tab can keep bundles in memory, and needs only their ids to check that they are current.

import { BUNDLE, BUNDLES_MAX } from '../limits.js'

/**
 * @typedef {import('../key-range.js').KeyRange} KeyRange
 * @typedef {import('./store.js').Changes} Changes
 * @typedef {{ key: string, row: any }} Entry A row of `items` with its key. It must not be modified.
 * @typedef {Entry & { text: string }} Member `text` is the JSON of the pair of `key` and `row`.
 * @typedef {Entry & { lookup: string }} Match The `lookup` is empty in a query by keys.
 * @typedef {{ id: string, text: string }} StoredBundle
 *
 * @typedef {object} Query
 * @property {KeyRange} range
 * @property {boolean} isByLookup Whether `range` applies to the rows' lookups, or else to their keys.
 * @property {number} limit
 */

/** The bundles of a local copy at one revision. This object is immutable. */
export class Bundles {
  #byId
  /** @type {Map<string, Member>} */
  #byKey = new Map()

  /** @param {StoredBundle[]} stored */
  static parse(stored) {
    const membersOf = (/** @type {string} */ text) =>
      JSON.parse(text).map((/** @type {[string, any]} */ [key, row]) => memberOf(key, row))
    return new Bundles(new Map(stored.map(({ id, text }) => [id, membersOf(text)])))
  }

  /** @param {Map<string, Member[]>} byId */
  constructor(byId = new Map()) {
    this.#byId = byId
    for (const members of byId.values()) {
      for (const member of members) this.#byKey.set(member.key, member)
    }
  }

  get ids() {
    return [...this.#byId.keys()]
  }

  get isEmpty() {
    return !this.#byId.size
  }

  /** @param {unknown[]} ids */
  hasExactly(ids) {
    return ids.length === this.#byId.size && ids.every((id) => this.#byId.has(String(id)))
  }

  /** @param {string} key */
  get(key) {
    return this.#byKey.get(key)?.row
  }

  /**
   * Returns the result of `query`, given the first entries that the table has for it. Returns
   * undefined if more entries of the table are needed. `isAll` means that it has no more.
   *
   * @param {Query} query
   * @param {Entry[]} entries
   * @param {boolean} isAll
   * @returns {Entry[] | undefined}
   */
  select(query, entries, isAll) {
    const compare = comparatorOf(query)
    const inTable = located(query, entries)
    const last = inTable.at(-1)
    const isKnown = (/** @type {Match} */ match) => isAll || (last && compare(match, last) <= 0)

    const visible = inTable.filter(({ key }) => !this.#byKey.has(key))
    const matches = [...visible, ...this.#matches(query).filter(isKnown)].sort(compare)
    return isAll || matches.length >= query.limit ? matches.slice(0, query.limit) : undefined
  }

  /**
   * Returns the keys of the result of `query`, given the table's `keys` for it. Returns undefined if
   * the keys are not enough, because hidden rows leave a gap or because the order depends on the rows.
   *
   * @param {Query} query
   * @param {string[]} keys
   */
  selectKeys(query, keys) {
    const visible = keys.filter((key) => !this.#byKey.has(key))
    if (visible.length < keys.length && keys.length === query.limit) return undefined

    const matches = this.#matches(query)
    if (!matches.length) return visible
    if (visible.length) return undefined
    return matches.sort(comparatorOf(query)).slice(0, query.limit).map(({ key }) => key)
  }

  /**
   * Counts the lookups in `range`, given the key of the row of each lookup that the table has there.
   *
   * @param {KeyRange} range
   * @param {string[]} keys
   */
  count(range, keys) {
    const matches = this.#matches({ range, isByLookup: true, limit: Infinity })
    return matches.length + keys.filter((key) => !this.#byKey.has(key)).length
  }

  /**
   * Plans a commit. Returns the `bundles` afterwards, the bundles to delete and to add, and the
   * `rows` that remain to be written to their tables.
   *
   * @param {Changes} changes
   * @param {() => string} newId Returns an id that no bundle of the local copy has ever had.
   */
  after(changes, newId) {
    const { kept, leftOver } = this.#without(changes)
    const rows = changes.rows.filter(([, , , isShortLived]) => !isShortLived)
    const members = [
      ...leftOver,
      ...changes.rows.filter(([, , , isShortLived]) => isShortLived)
        .map(([, key, row]) => memberOf(key, row)),
    ]
    const deleted = this.ids.filter((id) => !kept.has(id))

    /** @type {StoredBundle[]} */
    const added = []
    for (const bundle of packed(members)) {
      if (bundle.length < BUNDLE.rowsMin || kept.size >= BUNDLES_MAX) {
        for (const { key, row } of bundle) rows.push(['items', key, row])
        continue
      }
      const id = newId()
      kept.set(id, bundle)
      added.push({ id, text: `[${bundle.map(({ text }) => text).join()}]` })
    }
    const bundles = deleted.length || added.length ? new Bundles(kept) : this
    return { bundles, deleted, added, rows }
  }

  /**
   * Returns the bundles that `changes` do not affect, and the unaffected members of all other bundles.
   *
   * @param {Changes} changes
   */
  #without({ clears, rows }) {
    const ranges = clears.filter(([table]) => table === 'items').map(([, range]) => range)
    const keys = new Set(rows.filter(([table]) => table === 'items').map(([, key]) => key))
    const stays = (/** @type {Member} */ { key }) =>
      !keys.has(key) && !ranges.some((range) => range.has(key))

    /** @type {Map<string, Member[]>} */
    const kept = new Map()
    const leftOver = []
    for (const [id, members] of this.#byId) {
      if (members.every(stays)) kept.set(id, members)
      else leftOver.push(...members.filter(stays))
    }
    return { kept, leftOver }
  }

  /** @param {Query} query */
  #matches(query) {
    /** @type {Match[]} */
    const matches = []
    for (const { key, row } of this.#byKey.values()) {
      if (query.isByLookup) {
        for (const lookup of lookupsIn(query, row)) matches.push({ key, row, lookup })
      } else if (query.range.has(key)) {
        matches.push({ key, row, lookup: '' })
      }
    }
    return matches
  }
}

/**
 * @param {string} key
 * @param {unknown} row
 * @returns {Member}
 */
function memberOf(key, row) {
  return { key, row, text: JSON.stringify([key, row]) }
}

/**
 * Divides `members` into runs whose texts fit into a bundle. A longer member is a run of its own.
 *
 * @param {Member[]} members
 */
function packed(members) {
  /** @type {Member[][]} */
  const runs = []
  let length = Infinity
  for (const member of members) {
    if (length + member.text.length > BUNDLE.lengthMax) {
      runs.push([])
      length = 0
    }
    runs[runs.length - 1].push(member)
    length += member.text.length
  }
  return runs
}

/**
 * Adds to each of the table's `entries` the lookup by which `query` has found it. A row occurs once
 * for each of its lookups, in the order of these lookups.
 *
 * @param {Query} query
 * @param {Entry[]} entries
 * @returns {Match[]}
 */
function located(query, entries) {
  /** @type {Map<string, number>} */
  const occurrences = new Map()
  return entries.map(({ key, row }) => {
    if (!query.isByLookup) return { key, row, lookup: '' }
    const at = occurrences.get(key) ?? 0
    occurrences.set(key, at + 1)
    return { key, row, lookup: lookupsIn(query, row)[at] }
  })
}

/**
 * Returns the distinct lookups of `row` that are in the query's range, in the query's order.
 *
 * @param {Query} query
 * @param {{ lookups?: string[] }} row
 */
function lookupsIn({ range }, { lookups = [] }) {
  const found = lookups.filter((lookup) => range.has(lookup))
  if (found.length < 2) return found
  const sorted = [...new Set(found)].sort()
  return range.reverse ? sorted.reverse() : sorted
}

/**
 * @param {Query} query
 * @returns {(one: Match, other: Match) => number}
 */
function comparatorOf({ range }) {
  const direction = range.reverse ? -1 : 1
  const compare = (/** @type {string} */ one, /** @type {string} */ other) =>
    Number(one > other) - Number(one < other)
  return (one, other) =>
    direction * (compare(one.lookup, other.lookup) || compare(one.key, other.key))
}
