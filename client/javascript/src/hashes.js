// SHA-256 and HMAC-SHA-256 of UTF-8 text. Web Crypto passes each hash to another thread, so it is
// used only if `node:crypto` is not available.

import { hex, utf8 } from './encoding.js'
import { InvalidRequest } from './errors.js'
import { builtin } from './runtime.js'

const native = builtin('crypto')

export const EMPTY_SHA256 = 'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855'

/** Returns the SHA-256 of `text` in hex. */
export async function sha256(text) {
  if (native?.hash) return native.hash('sha256', text)
  return hex(await subtle().digest('SHA-256', utf8(text)))
}

/** Converts the bytes of `secret` into a key for `hmac`. */
export async function hmacKey(secret) {
  if (native) return secret
  return subtle().importKey('raw', secret, { name: 'HMAC', hash: 'SHA-256' }, false, ['sign'])
}

export async function hmac(key, data) {
  if (native) return native.createHmac('sha256', key).update(data).digest()
  return subtle().sign('HMAC', key, typeof data === 'string' ? utf8(data) : data)
}

function subtle() {
  if (globalThis.crypto?.subtle) return crypto.subtle
  throw new InvalidRequest(
    'Web Crypto is missing: a page must come from https or localhost, and Node.js must be 20 or newer',
  )
}
