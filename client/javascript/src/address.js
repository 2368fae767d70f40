// Parses connection URLs and endpoints.

import { InvalidRequest } from './errors.js'

const CONNECTION_URL =
  /^k2v(s?):\/\/([^\s@/?#:]+):([^\s@/?#]+)@([\w.:[\],-]+)(?:\/([^\s@/?#]*))?(?:\?([^\s@/?#]*))?$/

/**
 * Parses a connection URL into bucket options. The error for an invalid URL has no `cause`, because
 * that could reveal the secret key. `source` names the URL in that error.
 */
export function parseUrl(url, source = 'a connection URL') {
  try {
    const [, tls, id, secret, hosts, bucket, query = ''] = CONNECTION_URL.exec(url.trim())
    const options = {}
    for (const pair of query.split('&').filter(Boolean)) {
      const [, name, value] = /^(region|session_token)=(.+)/.exec(pair)
      options[name] = decodeURIComponent(value)
    }
    const endpoints = hosts.split(',').map((host) => parseEndpoint(`http${tls}://${host}`).origin)
    const [accessKeyId, secretAccessKey] = [id, secret].map(decodeURIComponent)
    const credentials = { accessKeyId, secretAccessKey, sessionToken: options.session_token }
    return {
      endpoints,
      credentials,
      region: options.region ?? 'garage',
      bucket: bucket ? decodeURIComponent(bucket) : undefined,
    }
  } catch {
    const form = 'k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET?region=REGION'
    const advice = 'percent-encode @ / ? # and % within a part'
    throw new InvalidRequest(`${source} must look like ${form}, with k2vs for TLS: ${advice}`)
  }
}

/**
 * Throws if the values of `K2V_ENDPOINT` (`endpoints`) or `K2V_BUCKET` (`bucket`) are set and
 * contradict `named`, the options parsed from `K2V_URL`.
 */
export function checkAgreement(named, endpoints, bucket) {
  if (
    endpoints &&
    !endpoints.split(',').some((text) => named.endpoints.includes(parseEndpoint(text).origin))
  ) {
    throw new InvalidRequest('K2V_URL and K2V_ENDPOINT name different servers: unset one of them')
  }
  if (bucket && named.bucket && bucket !== named.bucket) {
    throw new InvalidRequest('K2V_URL and K2V_BUCKET name different buckets: unset one of them')
  }
}

export function parseEndpoint(text) {
  try {
    const { protocol, origin, host, hostname, port, href } = new URL(text)
    if (/^https?:$/.test(protocol) && href === `${origin}/`) {
      return { protocol, origin, host, hostname, port, answeredAt: -Infinity, hasAnswered: false }
    }
  } catch {
    // The error is thrown below.
  }
  throw new InvalidRequest(
    'an endpoint must look like http://localhost:3904, without a path or a user',
  )
}
