// UTF-8, percent-encoding, hex and base64.

import { InvalidRequest } from './errors.js'
import { builtin, cryptoFor } from './runtime.js'

const NodeBuffer = builtin('buffer')?.Buffer
const encoder = new TextEncoder()
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

export function wellFormed(text) {
  if (/\p{Surrogate}/u.test(text)) {
    throw new InvalidRequest('a string has a lone surrogate, which UTF-8 cannot encode')
  }
  return text
}

export function utf8(text) {
  return encoder.encode(wellFormed(text))
}

/** Returns the UTF-8 of a string, and anything else unchanged. */
export function bytesOf(data) {
  return typeof data === 'string' ? utf8(data) : data
}

/** Like `utf8`, but several times faster. `text` must contain only ASCII. */
export function asciiBytes(text) {
  return NodeBuffer ? NodeBuffer.from(text, 'latin1') : encoder.encode(text)
}

export function utf8Length(text) {
  return NodeBuffer ? NodeBuffer.byteLength(text) : utf8(text).length
}

export function decodeText(bytes) {
  return decoder.decode(bytes)
}

export function jsonBytes(data) {
  return utf8(JSON.stringify(data))
}

export function percentEncode(text) {
  return encodeURIComponent(wellFormed(text)).replace(
    /[!'()*]/g,
    (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`,
  )
}

/** Returns a random string of 32 hex digits, with at least 122 random bits. */
export function randomName() {
  // `randomUUID` is several times faster, but is not available in a page served without TLS.
  if (globalThis.crypto?.randomUUID) return crypto.randomUUID().replaceAll('-', '')
  return hex(randomBytes(16))
}

export function randomBytes(count) {
  const bytes = new Uint8Array(count)
  cryptoFor('getRandomValues').getRandomValues(bytes)
  return bytes
}

/** Joins byte arrays into a new `Uint8Array`, which shares its memory with nothing else. */
export function joinBytes(chunks) {
  const bytes = new Uint8Array(chunks.reduce((sum, { length }) => sum + length, 0))
  let at = 0
  for (const chunk of chunks) {
    bytes.set(chunk, at)
    at += chunk.length
  }
  return bytes
}

export function hex(buffer) {
  if (NodeBuffer) return NodeBuffer.from(buffer).toString('hex')
  return Array.from(new Uint8Array(buffer), (byte) => byte.toString(16).padStart(2, '0')).join('')
}

export function textToBase64(text) {
  return NodeBuffer ? NodeBuffer.from(wellFormed(text)).toString('base64') : toBase64(utf8(text))
}

export function toBase64(bytes) {
  if (NodeBuffer) {
    return NodeBuffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('base64')
  }

  // Convert in chunks, because a function call takes only a limited number of arguments.
  const piece = 8192
  let binary = ''
  for (let at = 0; at < bytes.length; at += piece) {
    binary += String.fromCharCode.apply(null, bytes.subarray(at, at + piece))
  }
  return btoa(binary)
}

export function fromBase64(text) {
  if (NodeBuffer) {
    const decoded = NodeBuffer.from(text, 'base64')
    // `Buffer.from` skips invalid characters, so a short result means invalid base64.
    if (decoded.length !== NodeBuffer.byteLength(text, 'base64')) {
      throw new TypeError('a value is not in base64')
    }
    // Copy the bytes, because a small Buffer shares its memory with other Buffers.
    return new Uint8Array(decoded)
  }

  const binary = atob(text)
  const bytes = new Uint8Array(binary.length)
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at)
  return bytes
}
