// AWS Signature Version 4.

import { hex, percentEncode, utf8 } from './encoding.js'
import { InvalidRequest } from './errors.js'

const ALGORITHM = 'AWS4-HMAC-SHA256'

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
    const signed = { ...headers, 'x-amz-date': this.#date }
    if (sessionToken) signed['x-amz-security-token'] = sessionToken
    const fields = [
      `Credential=${accessKeyId}/${this.#scope}`,
      `SignedHeaders=${Object.keys(signed).sort().join(';')}`,
      `Signature=${await this.#signature(method, path, query, signed, bodyHash)}`,
    ]
    return { ...signed, authorization: `${ALGORITHM} ${fields.join(', ')}` }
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
    let key = utf8(`AWS4${this.#credentials.secretAccessKey}`)
    for (const part of this.#scope.split('/')) key = await hmac(key, part)
    return hex(
      await hmac(key, [ALGORITHM, this.#date, this.#scope, await sha256(utf8(request))].join('\n')),
    )
  }
}

export function canonicalQuery(query) {
  const compare = (a, b) => Number(a > b) - Number(a < b)
  const pairs = query.map((pair) => pair.map((part) => percentEncode(String(part))))
  pairs.sort((a, b) => compare(a[0], b[0]) || compare(a[1], b[1]))
  return pairs.map((pair) => pair.join('=')).join('&')
}

function subtle() {
  if (globalThis.crypto?.subtle) return crypto.subtle
  throw new InvalidRequest(
    'Web Crypto is missing: a page must come from https or localhost, and Node.js must be 20 or newer',
  )
}

export async function sha256(bytes) {
  return hex(await subtle().digest('SHA-256', bytes))
}

export async function hmac(secret, text) {
  const key = await subtle().importKey('raw', secret, { name: 'HMAC', hash: 'SHA-256' }, false, [
    'sign',
  ])
  return subtle().sign('HMAC', key, utf8(text))
}
