// UTF-8, percent-encoding, hex and base64.

import { InvalidRequest } from './errors.js'

export function wellFormed(text) {
  if (/\p{Surrogate}/u.test(text)) {
    throw new InvalidRequest('a string has a lone surrogate, which UTF-8 cannot encode')
  }
  return text
}

export function utf8(text) {
  return new TextEncoder().encode(wellFormed(text))
}

export function decodeText(bytes) {
  return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes)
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

/** 128 random bits in hex. */
export function randomName() {
  return hex(crypto.getRandomValues(new Uint8Array(16)))
}

export function hex(buffer) {
  return Array.from(new Uint8Array(buffer), (byte) => byte.toString(16).padStart(2, '0')).join('')
}

export function toBase64(bytes) {
  // In pieces, because the number of arguments of a call is limited.
  const piece = 8192
  let binary = ''
  for (let at = 0; at < bytes.length; at += piece) {
    binary += String.fromCharCode.apply(null, bytes.subarray(at, at + piece))
  }
  return btoa(binary)
}

export function fromBase64(text) {
  const binary = atob(text)
  const bytes = new Uint8Array(binary.length)
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at)
  return bytes
}
