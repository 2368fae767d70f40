// SHA-256 and HMAC-SHA-256 of text or bytes. Web Crypto passes each hash to another thread, so it is
// used only if `node:crypto` is not available. React Native has neither, and supplies only a digest.

import { bytesOf, hex } from './encoding.js'
import { builtin, cryptoFor } from './runtime.js'

const native = builtin('crypto')
const BLOCK_BYTES = 64

export const EMPTY_SHA256 = 'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855'

/** Returns the SHA-256 of text or bytes in hex. */
export async function sha256(data) {
  if (native?.hash) return native.hash('sha256', data)
  return hex(await digest(bytesOf(data)))
}

/** Converts the bytes of `secret` into a key for `hmac`. */
export async function hmacKey(secret) {
  if (native) return secret
  const subtle = globalThis.crypto?.subtle
  if (subtle?.importKey) {
    return subtle.importKey('raw', secret, { name: 'HMAC', hash: 'SHA-256' }, false, ['sign'])
  }

  const block = new Uint8Array(BLOCK_BYTES)
  block.set(new Uint8Array(secret.byteLength > BLOCK_BYTES ? await digest(secret) : secret))
  return block
}

export async function hmac(key, data) {
  if (native) return native.createHmac('sha256', key).update(data).digest()
  const message = bytesOf(data)
  if (!(key instanceof Uint8Array)) return crypto.subtle.sign('HMAC', key, message)

  // This is the construction of RFC 2104.
  const hash = (pad, bytes) => digest(Uint8Array.from([...key.map((byte) => byte ^ pad), ...bytes]))
  return hash(0x5c, new Uint8Array(await hash(0x36, message)))
}

function digest(bytes) {
  return cryptoFor('digest').digest('SHA-256', bytes)
}
