// The stock merge for JSON objects. tests/vectors/merge-fields.json defines its results.

import { isPlainObject } from '../arguments.js'
import { byCodePoint } from './key-range.js'
import { KEEP_BOTH } from './merges.js'

/** @typedef {import('../values.js').Content} Content */

/**
 * @param {Content & { isUnknown: boolean }} base
 * @param {Content} local
 * @param {Content} remote
 */
export function mergeFields(base, local, remote) {
  if (base.isUnknown) return KEEP_BOTH
  const sides = [base.exists ? objectIn(base) : {}, objectIn(local), objectIn(remote)]
  if (sides.includes(undefined)) return KEEP_BOTH

  const result = merged(sides[0], sides[1], sides[2])
  return result === KEEP_BOTH ? result : canonical(result)
}

/**
 * Returns the JSON object in `content`, or undefined if there is none that can be merged exactly.
 *
 * @param {Content} content
 */
function objectIn(content) {
  try {
    const parsed = JSON.parse(content.text() ?? '', (_, value) => {
      if (typeof value !== 'number' || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value
      throw new RangeError('the number may have been rounded')
    })
    // This throws for a name with a lone surrogate, which has no place in the order of names.
    canonical(parsed)
    return isPlainObject(parsed) ? parsed : undefined
  } catch {
    return undefined
  }
}

/**
 * Merges three JSON values, each of which is undefined if it is missing. Returns `KEEP_BOTH` for a
 * conflict.
 *
 * @param {any} base
 * @param {any} local
 * @param {any} remote
 * @returns {unknown}
 */
function merged(base, local, remote) {
  const [baseText, localText, remoteText] = [base, local, remote].map(canonical)
  if (localText === baseText) return remote
  if (remoteText === baseText || remoteText === localText) return local
  if (!isPlainObject(local) || !isPlainObject(remote)) return KEEP_BOTH

  const [old, ours, theirs] = [isPlainObject(base) ? base : {}, local, remote]
    .map((side) => new Map(Object.entries(side)))
  const fields = []
  for (const name of new Set([...ours.keys(), ...theirs.keys()])) {
    const value = merged(old.get(name), ours.get(name), theirs.get(name))
    if (value === KEEP_BOTH) return value
    if (value !== undefined) fields.push([name, value])
  }
  return Object.fromEntries(fields)
}

/**
 * Returns JSON text with sorted names, which is equal for equal values.
 *
 * @param {any} value
 * @returns {string}
 */
function canonical(value) {
  if (Array.isArray(value)) return `[${value.map(canonical).join(',')}]`
  if (!isPlainObject(value)) return JSON.stringify(value)
  const names = Object.keys(value).sort(byCodePoint)
  return `{${names.map((name) => `${JSON.stringify(name)}:${canonical(value[name])}`).join(',')}}`
}
