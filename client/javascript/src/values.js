// The classes for items that were read, and the encoding of values and expiries for writes.

import { checkCount, describe, isPlainObject, lifetime, NEVER } from './arguments.js'
import { bytesOf, decodeText, fromBase64, textToBase64, toBase64 } from './encoding.js'
import { Conflict, InvalidRequest } from './errors.js'
import { BASE64_VALUE_BYTES_MAX } from './limits.js'
import { roundSeconds, unixSeconds } from './time.js'

export class Content {
  /** Each element of `v` is a value in base64 or as bytes, or null for a tombstone. */
  constructor(partitionKey, { sk, v, expires }) {
    this.partitionKey = partitionKey
    this.sortKey = sk
    this.values = []
    this.expires = []
    v.forEach((value, index) => {
      if (value === null) return
      this.values.push(value instanceof Uint8Array ? value : fromBase64(value))
      this.expires.push(expires?.[index] ?? null)
    })
    this.hasTombstone = v.includes(null)
  }

  get exists() {
    return this.values.length > 0
  }

  value() {
    checkCount('value', arguments, 0)
    if (this.values.length <= 1) return this.values[0]
    const what = `${JSON.stringify(this.sortKey)} has ${this.values.length} concurrent values`
    throw new Conflict(`${what}: read \`values\`, or replace them with one value`)
  }

  text() {
    checkCount('text', arguments, 0)
    return this.value() && decodeText(this.value())
  }

  texts() {
    checkCount('texts', arguments, 0)
    return this.values.map(decodeText)
  }

  json(fallback) {
    checkCount('json', arguments, 1)
    return this.exists ? JSON.parse(this.text()) : fallback
  }
}

export class Item extends Content {
  #valueTokens

  /**
   * Returns a causality token for each of the item's `values`, which covers only that value. Only
   * watch events for items with several values supply these tokens. Otherwise the array is empty.
   */
  static valueTokensOf(item) {
    return item.#valueTokens
  }

  constructor(partitionKey, entry) {
    super(partitionKey, entry)
    this.token = entry.ct
    this.etag = entry.etag
    this.#valueTokens = entry.cts?.filter((_, index) => entry.v[index] !== null) ?? []
  }
}

/** Encodes bytes, a string or JSON data as base64. Throws `InvalidRequest` for any other value. */
export function encodeValue(value) {
  const data = textOrBytes(value)
  return typeof data === 'string' ? textToBase64(data) : toBase64(data)
}

/**
 * Like `encodeValue`, but returns a large value as bytes, for a transaction to attach. The bytes may
 * share their memory with `value`.
 */
export function encodeUnlessLarge(value) {
  const data = textOrBytes(value)
  return data.length > BASE64_VALUE_BYTES_MAX ? bytesOf(data) : encodeValue(data)
}

/** Converts a value to a string or a `Uint8Array`, without copying its bytes. */
function textOrBytes(value) {
  if (typeof value === 'string') return value
  if (value instanceof ArrayBuffer) return new Uint8Array(value)
  if (ArrayBuffer.isView(value)) {
    return new Uint8Array(value.buffer, value.byteOffset, value.byteLength)
  }
  if (value == null) {
    throw new InvalidRequest(`${value} is not a value: pass bytes, a string or JSON data`)
  }
  try {
    return JSON.stringify(value, refuseLoss)
  } catch (cause) {
    throw new InvalidRequest(`the value is not bytes, a string or JSON data: ${cause.message}`, {
      cause,
    })
  }
}

/**
 * A replacer for `JSON.stringify` that throws for data that JSON cannot represent. Such data would
 * otherwise be silently dropped, or written as `null` or `{}`.
 */
function refuseLoss(key, json) {
  // `json` is the result of the original's `toJSON`, if it has one. An undefined property is
  // allowed, because it reads back as undefined.
  const original = this[key]
  if (original === null || (original === undefined && !Array.isArray(this))) return json
  const isScalar = typeof json === 'string' || typeof json === 'boolean' || Number.isFinite(json)
  if ((isScalar || Array.isArray(json) || isPlainObject(json)) && !ArrayBuffer.isView(original)) {
    return json
  }
  const where = key && ` at ${JSON.stringify(key)}`
  throw new TypeError(
    `JSON cannot hold ${describe(original)}${where}, so convert it first`,
  )
}

/**
 * Converts the expiry options into the `ttl` or `expires` field of a request entry. Returns an
 * empty object for `NEVER`, and undefined if neither option is given.
 */
export function encodeExpiry({ expiresIn, expiresAt }) {
  if (expiresIn && expiresAt) {
    throw new InvalidRequest('a write takes `expiresIn` or `expiresAt`, not both')
  }
  if (expiresIn === NEVER || expiresAt === NEVER) return {}
  if (expiresAt) return { expires: roundSeconds(unixSeconds(expiresAt)) }
  return expiresIn && { ttl: roundSeconds(lifetime(expiresIn, 'value')) }
}
