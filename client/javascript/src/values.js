// Items as they are read, and values and expiries as they are sent.

import { checkCount, describe, isPlainObject, lifetime, NEVER } from './arguments.js'
import { decodeText, fromBase64, textToBase64, toBase64 } from './encoding.js'
import { Conflict, InvalidRequest } from './errors.js'
import { roundSeconds, unixSeconds } from './time.js'

export class Content {
  constructor(partitionKey, { sk, v, expires }) {
    this.partitionKey = partitionKey
    this.sortKey = sk
    this.values = []
    this.expires = []
    v.forEach((value, index) => {
      if (value === null) return
      this.values.push(fromBase64(value))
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
    throw new Conflict(`${what}: use \`values\`, or write one`)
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

  /** For each of several `values` in a watch, the token that replaces only that one. */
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

/** A value in base64. */
export function encodeValue(value) {
  if (typeof value === 'string') return textToBase64(value)
  if (value instanceof ArrayBuffer) return toBase64(new Uint8Array(value))
  if (ArrayBuffer.isView(value)) {
    return toBase64(new Uint8Array(value.buffer, value.byteOffset, value.byteLength))
  }
  if (value == null) {
    throw new InvalidRequest(`${value} is not a value: pass bytes, a string or JSON data`)
  }
  try {
    return textToBase64(JSON.stringify(value, refuseLoss))
  } catch (cause) {
    throw new InvalidRequest(`the value is not bytes, a string or JSON data: ${cause.message}`, {
      cause,
    })
  }
}

/**
 * A replacer for `JSON.stringify`, which would silently drop what it cannot represent, or write
 * `null` or `{}`.
 */
function refuseLoss(key, json) {
  // `json` is the result of the original's `toJSON`, if it has one. An undefined property reads
  // back as undefined.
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

/** The fields of an entry that say when its value expires. Undefined if the options do not say. */
export function encodeExpiry({ expiresIn, expiresAt }) {
  if (expiresIn && expiresAt) {
    throw new InvalidRequest('a write takes `expiresIn` or `expiresAt`, not both')
  }
  if (expiresIn === NEVER || expiresAt === NEVER) return {}
  if (expiresAt) return { expires: roundSeconds(unixSeconds(expiresAt)) }
  return expiresIn && { ttl: roundSeconds(lifetime(expiresIn, 'value')) }
}
