// Validates the arguments of public methods, so that a mistake causes an error instead of affecting
// more data than intended.

import { utf8Length, wellFormed } from './encoding.js'
import { InvalidRequest } from './errors.js'
import {
  DEADLINE_SECONDS,
  DELAY_DAYS_MAX,
  EXPIRES_AT_MIN,
  EXPIRES_IN_MAX,
  SUBJECT_BYTES_MAX,
  TIMEOUT_SECONDS_MAX,
} from './limits.js'
import { unixSeconds } from './time.js'

export const DELETE = Symbol('DELETE')
export const NEVER = Symbol('NEVER')

export const RANGE = ['prefix', 'start', 'end']
export const LISTING = [...RANGE, 'reverse', 'limit', 'pageSize', 'signal']
export const WRITE = ['expiresIn', 'expiresAt', 'signal']
export const ENTRY = [
  'partitionKey',
  'sortKey',
  'value',
  'token',
  'condition',
  'expiresIn',
  'expiresAt',
]
export const ACTIONS = ['set', 'delete', 'add', 'touch', 'enqueue', 'requeue']
export const OPERATION = [
  'sortKey',
  'condition',
  'get',
  ...ACTIONS,
  'min',
  'max',
  'delay',
  'lease',
  'expiresIn',
  'expiresAt',
]
export const WATCH = ['since', 'prune', 'receipts', 'onInterruption', 'signal']
export const QUEUE = ['lease', 'maxAttempts', 'deadLetter', 'onInterruption']
export const BUCKET = [
  'url',
  'bucket',
  'endpoints',
  'credentials',
  'region',
  'timeoutSeconds',
  'deadlineSeconds',
  'traceparent',
  'pipelining',
]
export const LIMITS = ['requestsPerSecond', 'bytesPerSecond', 'storedBytes']

const BOOLEAN = { what: 'true or false', test: (value) => typeof value === 'boolean' }
const STRING = { what: 'a string', test: (value) => typeof value === 'string' }
const NAME = { what: 'a string that is not empty', test: isName }
const COUNT = {
  what: 'a positive whole number',
  test: (value) => Number.isSafeInteger(value) && value > 0,
}
const FUNCTION = { what: 'a function', test: (value) => typeof value === 'function' }
const ACTION = { what: 'true', test: (value) => value === true, narrows: true }
// Accepts anything here, because `encodeValue` validates values.
const VALUE = { what: 'bytes, a string or JSON data', test: () => true, narrows: true }
const INTEGER = {
  what: 'a safe integer, or a bigint of 64 bits',
  test: (value) =>
    Number.isSafeInteger(value) ||
    (typeof value === 'bigint' && BigInt.asIntN(64, value) === value),
  narrows: true,
}

/**
 * The validation rule of each option. `undefined` and `null` count as omitted, except for an option
 * with `narrows`, which restricts a call. For such an option they are rejected, because an unset
 * variable would make the call delete, overwrite, keep or reveal more than intended.
 */
const OPTIONS = {
  add: INTEGER,
  all: BOOLEAN,
  allPartitions: BOOLEAN,
  // Validated by `LocalCopy`.
  basedOn: { what: 'an item that the local copy has returned', test: () => true, narrows: true },
  bucket: { ...NAME, narrows: true },
  by: INTEGER,
  bytesPerSecond: { ...COUNT, narrows: true },
  condition: { what: "'absent', 'exists' or an ETag", test: isName, narrows: true },
  conflictsOnly: BOOLEAN,
  context: { ...NAME, narrows: true },
  cost: { ...COUNT, narrows: true },
  credentials: {
    what: 'a function, or an object with `accessKeyId` (not a URL) and `secretAccessKey`',
    test: (value) => typeof value === 'function' || isCredentials(value),
    narrows: true,
  },
  // Validated by the `Queue` constructor.
  deadLetter: { what: 'a partition', test: () => true },
  deadlineSeconds: {
    what: 'a positive number of seconds, at most ten minutes',
    test: (value) => isPositive(value) && value <= DEADLINE_SECONDS.longest,
  },
  delay: {
    what: `a number of seconds, at most ${DELAY_DAYS_MAX} days`,
    test: (value) => value === 0 || (isPositive(value) && value <= DELAY_DAYS_MAX * 86_400),
  },
  delete: ACTION,
  discardUnsent: BOOLEAN,
  // Validated by `KeyRing.keysOf`.
  encryption: { what: 'a KeyRing', test: () => true, narrows: true },
  end: { ...STRING, narrows: true },
  endpoints: {
    what: 'a URL or an array of URLs',
    test: (value) => isName(value) || (Array.isArray(value) && value.length > 0),
    narrows: true,
  },
  enqueue: VALUE,
  etag: {
    what: "the `etag` of a read or a write ('absent', 'exists' and '*' are not ETags)",
    test: (value) => isName(value) && !['absent', 'exists', '*'].includes(value),
    narrows: true,
  },
  expiresAt: {
    what: 'a Date or Unix seconds after 2001 (`expiresIn` takes a duration), or NEVER',
    test: (value) =>
      value === NEVER ||
      (Number.isFinite(unixSeconds(value)) && unixSeconds(value) >= EXPIRES_AT_MIN),
    narrows: true,
  },
  expiresIn: {
    what: 'a positive number of seconds',
    test: (value) => value === NEVER || isPositive(value),
    narrows: true,
  },
  get: BOOLEAN,
  include: FUNCTION,
  indexes: { what: 'an object with an index for each name', test: isPlainObject },
  lease: {
    what: 'a positive number of seconds, at most a day',
    test: (value) => isPositive(value) && value <= TIMEOUT_SECONDS_MAX,
  },
  limit: { what: 'a whole number', test: (value) => Number.isSafeInteger(value) && value >= 0 },
  max: INTEGER,
  maxAttempts: COUNT,
  merge: FUNCTION,
  method: {
    what: 'GET, HEAD, PUT or DELETE',
    test: (value) => ['GET', 'HEAD', 'PUT', 'DELETE'].includes(value),
  },
  min: INTEGER,
  name: NAME,
  newestFirst: BOOLEAN,
  onInterruption: FUNCTION,
  pageSize: COUNT,
  partitionKey: NAME,
  pipelining: BOOLEAN,
  partition: { ...NAME, narrows: true },
  prefix: { ...STRING, narrows: true },
  prune: BOOLEAN,
  receipts: BOOLEAN,
  read: { ...BOOLEAN, narrows: true },
  region: NAME,
  requestsPerSecond: { ...COUNT, narrows: true },
  requeue: ACTION,
  reverse: BOOLEAN,
  secret: { ...NAME, narrows: true },
  set: VALUE,
  signal: { what: 'an AbortSignal', test: (value) => typeof value.throwIfAborted === 'function' },
  since: STRING,
  sortKey: NAME,
  start: { ...STRING, narrows: true },
  storage: {
    what: 'a storage from troupe-k2v/sqlite',
    test: (value) => typeof value.openExisting === 'function',
  },
  storedBytes: { ...COUNT, narrows: true },
  subject: {
    what: `a string of 1 to ${SUBJECT_BYTES_MAX} bytes without control characters`,
    test: (value) =>
      isName(value) && !/[\p{Cc}\p{Cs}]/u.test(value) && utf8Length(value) <= SUBJECT_BYTES_MAX,
    narrows: true,
  },
  timeoutSeconds: {
    what: 'a positive number of seconds, at most a day',
    test: (value) => isPositive(value) && value <= TIMEOUT_SECONDS_MAX,
  },
  token: { ...NAME, narrows: true },
  touch: ACTION,
  traceparent: FUNCTION,
  unusedFor: { what: 'a positive number of seconds', test: isPositive },
  url: { ...NAME, narrows: true },
  user: { ...NAME, narrows: true },
  value: VALUE,
  wait: {
    what: 'a number of seconds, or Infinity',
    test: (value) => typeof value === 'number' && value >= 0,
  },
  window: { what: 'a positive number of seconds', test: isPositive },
  write: BOOLEAN,
}

/**
 * Throws if `method` was called with more than `most` arguments. JavaScript would silently ignore
 * them, even if they contain a bound or a condition that the caller relies on.
 */
export function checkCount(method, { length }, most) {
  if (length <= most) return
  const allowed = most ? `at most ${most}` : 'none'
  const rule = `${method} got ${length} argument${length === 1 ? '' : 's'}, but takes ${allowed}`
  throw new InvalidRequest(
    `${rule}: options go into one object, and \`map\` needs an arrow function around a method`,
  )
}

/**
 * Validates `options`, and returns a copy without the omitted options. Throws if an option is not
 * in `names`, or breaks its rule in `rules` or `OPTIONS`.
 *
 * @param {object} [rules]
 * @returns {any}
 */
export function checked(method, options = {}, names, rules = OPTIONS) {
  const known = () => `{ ${names.join(', ')} }`
  if (!isPlainObject(options)) {
    throw new InvalidRequest(
      `${method} takes its options as ${known()}, not as ${describe(options)}`,
    )
  }
  const present = {}
  for (const [name, value] of Object.entries(options)) {
    if (!names.includes(name)) {
      throw new InvalidRequest(`${method} has no option \`${name}\`, only ${known()}`)
    }
    const { what, test, narrows } = rules[name] ?? OPTIONS[name]
    if (value == null && !narrows) continue
    if (value == null || !test(value)) {
      throw new InvalidRequest(`\`${name}\` of ${method} must be ${what}, not ${describe(value)}`)
    }
    present[name] = value
  }
  return present
}

/**
 * Throws unless `options` has either at least one of the options named in `bounds`, or the flag
 * named by `everything`, but not both. A bound must not be an empty string.
 */
export function checkScope(method, options, bounds, everything) {
  checkNotEmpty(method, options, bounds)
  if (bounds.some((name) => name in options) !== Boolean(options[everything])) return
  const names = bounds.map((name) => `\`${name}\``).join(' or ')
  throw new InvalidRequest(`${method} needs either ${names}, or \`${everything}: true\``)
}

/**
 * Checks that a prefix of partition keys ends with a separator, which is an ASCII character other
 * than a letter or a digit. `forOne` tells the caller how to address exactly one partition instead.
 */
export function checkSeparator(prefix, forOne) {
  // With the flag `u`, Node.js can miss a final character that takes two code units.
  if (!/[A-Za-z0-9\u0080-\uffff]$/.test(prefix)) return
  throw new InvalidRequest(
    `the prefix "${prefix}" must end with a separator such as "/", because it would also cover ` +
      `"${prefix}0": for exactly one partition, use ${forOne}`,
  )
}

export function checkNotEmpty(method, options, bounds) {
  const empty = bounds.find((name) => options[name] === '')
  if (empty) throw new InvalidRequest(`\`${empty}\` of ${method} must not be empty`)
}

export function listOf(method, iterable) {
  if (typeof iterable === 'object' && iterable?.[Symbol.iterator]) return Array.from(iterable)
  throw new InvalidRequest(
    `${method} takes an array or another iterable, not ${describe(iterable)}`,
  )
}

export function pairsOf(method, entries) {
  const isObject = isPlainObject(entries) && !entries[Symbol.iterator]
  const pairs = isObject ? Object.entries(entries) : listOf(method, entries)
  if (pairs.every(isPair)) return pairs
  throw new InvalidRequest(`${method} takes an object, a Map, or pairs of a sort key and a value`)
}

export function checkKey(key) {
  if (!isName(key)) {
    throw new InvalidRequest(`a key must be a string that is not empty, not ${describe(key)}`)
  }
  return wellFormed(key)
}

export function duration(seconds) {
  if (isPositive(seconds)) return seconds
  throw new InvalidRequest(
    `\`expiresIn\` must be a positive number of seconds, not ${describe(seconds)}`,
  )
}

export function lifetime(expiresIn, kind) {
  const seconds = duration(expiresIn)
  const longest = EXPIRES_IN_MAX[kind]
  if (seconds <= longest.seconds) return seconds
  const rule = `\`expiresIn\` of a ${kind} must be at most ${longest.text}, not ${seconds} seconds`
  throw new InvalidRequest(`${rule}: it counts from now, so do not add the present time`)
}

export function isName(value) {
  return typeof value === 'string' && value !== ''
}

export function isPrintable(text) {
  return /^[ -~]*$/.test(text)
}

export function isPair(value) {
  return Array.isArray(value) && value.length === 2
}

function isPositive(value) {
  return Number.isFinite(value) && value > 0
}

export function isCredentials(value) {
  return isName(value?.accessKeyId) && !value.accessKeyId.includes('://') &&
    isName(value.secretAccessKey)
}

/**
 * Returns whether `value` is a plain object rather than a class instance. Also accepts objects from
 * another frame, which has its own `Object`.
 */
export function isPlainObject(value) {
  if (typeof value !== 'object' || value === null) return false
  const prototype = Object.getPrototypeOf(value)
  return prototype === null || Object.getPrototypeOf(prototype) === null
}

/**
 * Describes an invalid argument for an error message. Never includes the content of a string, which
 * might be a secret.
 */
export function describe(value) {
  if (typeof value === 'string') return value ? 'a string' : 'an empty string'
  if (typeof value === 'function' || typeof value === 'bigint') return `a ${typeof value}`
  return typeof value === 'object' && value !== null
    ? `this ${value.constructor?.name || 'object'}`
    : String(value)
}
