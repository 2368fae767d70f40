// AWS Signature Version 4.

import { hex, percentEncode, utf8 } from './encoding.js'
import { hmac, hmacKey, sha256 } from './hashes.js'

const ALGORITHM = 'AWS4-HMAC-SHA256'

/**
 * Caches the most recently derived signing key for each credentials object. A signing key is valid
 * for one day.
 */
const signingKeys = new WeakMap()

export class Signer {
  #credentials
  #date
  #scope

  constructor(credentials, region, date, service = 'k2v') {
    this.#credentials = credentials
    this.#date = date.toISOString().replace(/[-:]|\.\d+/g, '')
    this.#scope = `${this.#date.slice(0, 8)}/${region}/${service}/aws4_request`
  }

  get [Symbol.toStringTag]() {
    return 'Signer'
  }

  async headers(method, path, query, headers, bodyHash) {
    const { accessKeyId, sessionToken } = this.#credentials
    // Avoid a spread here: in Node.js 20, adding properties to an object created by a spread is
    // slow.
    const signed = Object.assign({}, headers)
    signed['x-amz-date'] = this.#date
    if (sessionToken) signed['x-amz-security-token'] = sessionToken
    const fields = [
      `Credential=${accessKeyId}/${this.#scope}`,
      `SignedHeaders=${Object.keys(signed).sort().join(';')}`,
      `Signature=${await this.#signature(method, path, query, signed, bodyHash)}`,
    ]
    signed.authorization = `${ALGORITHM} ${fields.join(', ')}`
    return signed
  }

  async query(method, path, query, headers, bodyHash, seconds) {
    const { accessKeyId, sessionToken } = this.#credentials
    const signed = [
      ...query,
      ['X-Amz-Algorithm', ALGORITHM],
      ['X-Amz-Credential', `${accessKeyId}/${this.#scope}`],
      ['X-Amz-Date', this.#date],
      ['X-Amz-Expires', seconds],
      ['X-Amz-SignedHeaders', Object.keys(headers).sort().join(';')],
    ]
    if (sessionToken) signed.push(['X-Amz-Security-Token', sessionToken])
    const signature = await this.#signature(method, path, signed, headers, bodyHash)
    return `${canonicalQuery(signed)}&X-Amz-Signature=${signature}`
  }

  async #signature(method, path, query, headers, bodyHash) {
    const names = Object.keys(headers).sort()
    const lines = names.map((name) =>
      `${name}:${String(headers[name]).trim().replace(/\s+/g, ' ')}\n`
    ).join('')
    // The path is encoded once more, and never normalised.
    const uri = path.split('/').map(percentEncode).join('/')
    const request = [method, uri, canonicalQuery(query), lines, names.join(';'), bodyHash].join(
      '\n',
    )
    const toSign = `${ALGORITHM}\n${this.#date}\n${this.#scope}\n${await sha256(request)}`
    return hex(await hmac(await this.#signingKey(), toSign))
  }

  #signingKey() {
    const secret = this.#credentials.secretAccessKey
    const last = signingKeys.get(this.#credentials)
    if (last?.secret === secret && last.scope === this.#scope) return last.key

    const key = deriveKey(secret, this.#scope)
    signingKeys.set(this.#credentials, { secret, scope: this.#scope, key })
    return key
  }
}

export function canonicalQuery(query) {
  const compare = (a, b) => Number(a > b) - Number(a < b)
  const pairs = query.map((pair) => pair.map((part) => percentEncode(String(part))))
  pairs.sort((a, b) => compare(a[0], b[0]) || compare(a[1], b[1]))
  return pairs.map((pair) => pair.join('=')).join('&')
}

async function deriveKey(secret, scope) {
  let key = await hmacKey(utf8(`AWS4${secret}`))
  for (const part of scope.split('/')) key = await hmacKey(await hmac(key, part))
  return key
}
