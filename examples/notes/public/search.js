// Finds notes by their words and #tags, with two indexes of each local copy. The indexes include
// unsent edits and never leave the device, so searching works offline and in encrypted notebooks.

/** @import { Content, IndexEntry, PrefixCopy } from './libraries.js' */

const WORDS = /[\p{L}\p{M}\p{N}]+/gu
const TAGS = /#[\p{L}\p{M}\p{N}]+/gu
/** Sorts after every character of a word. */
const LAST = '\u{10ffff}'
/** The most tags that the page offers for each local copy. Others are found by typing them. */
const TAGS_MAX = 30

export const indexes = { words: indexOf(WORDS), tags: indexOf(TAGS) }

/**
 * Returns the notes that have every #tag of `query`, and a word that begins with each other word.
 *
 * @param {PrefixCopy} copy
 * @param {string} query
 */
export async function search(copy, query) {
  const ranges = [
    ...termsIn(query, TAGS).map((tag) => ({ index: 'tags', prefix: [tag] })),
    ...termsIn(query.replace(TAGS, ''), WORDS).map((word) => ({
      index: 'words',
      start: [word],
      end: [word + LAST],
    })),
  ]
  const [first = new Map(), ...others] = await Promise.all(
    ranges.map(async ({ index, ...range }) => {
      const entries = await copy.index(index).entries(range)
      return new Map(entries.map((entry) => [`${entry.partitionKey}/${entry.sortKey}`, entry]))
    }),
  )
  return [...first].filter(([id]) => others.every((found) => found.has(id))).map(([, entry]) =>
    matchOf(entry)
  )
}

/**
 * Returns the tags in a local copy. Each query skips all further notes of the previous tag.
 *
 * @param {PrefixCopy} copy
 */
export async function tagsIn(copy) {
  const tags = []
  let start = ['']
  while (tags.length < TAGS_MAX) {
    const [entry] = await copy.index('tags').entries({ start, limit: 1 })
    if (!entry) break
    tags.push(String(entry.key[0]))
    start = [`${entry.key[0]}\0`]
  }
  return tags
}

/** @param {RegExp} pattern */
function indexOf(pattern) {
  /** @param {Content} value */
  function keys(value) {
    const { title, body, trashed } = fieldsOf(value.values[0])
    return trashed ? [] : termsIn(`${title} ${body}`, pattern).map((term) => [term])
  }
  return { version: 1, keys }
}

/**
 * @param {string} text
 * @param {RegExp} pattern
 */
function termsIn(text, pattern) {
  return [...new Set(text.normalize().toLowerCase().match(pattern))]
}

/** @param {IndexEntry} entry */
function matchOf({ partitionKey, sortKey, item }) {
  return { partitionKey, id: sortKey, ...fieldsOf(item.values[0]) }
}

/**
 * Returns the plain text of a note's value. A value that is not a note has no text.
 *
 * @param {Uint8Array} bytes
 */
function fieldsOf(bytes) {
  try {
    const { title = '', body = '', trashed = false } = JSON.parse(new TextDecoder().decode(bytes))
    return { title: String(title), body: String(body), trashed: Boolean(trashed) }
  } catch {
    return { title: '', body: '', trashed: false }
  }
}
