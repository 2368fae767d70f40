// A call is a plain object that describes one request. Its `safety` decides whether it is repeated,
// and which error an answer becomes. Its `body` is text.

import { isName } from './arguments.js'
import { utf8Length } from './encoding.js'
import {
  Denied,
  InvalidRequest,
  K2VError,
  OutcomeUnknown,
  PreconditionFailed,
  SlowDown,
  Unavailable,
} from './errors.js'
import { RETRY_AFTER_SECONDS, UPLOAD_BYTES_PER_SECOND_MIN } from './limits.js'
import { clamp } from './time.js'

export const TOKEN = 'x-garage-causality-token'
/** A copy of `ETag`, which proxies rewrite when they compress. */
export const ETAG = 'x-troupe-etag'

// What repeating a call that may have been received can do.
/** Nothing. */
export const READ = 'read'
/** Nothing: the cluster knows it by its request id, and gives the same answer. */
export const IDENTIFIED_WRITE = 'identified write'
/** At worst, it stores the same value twice. */
export const RETRYABLE_WRITE = 'repeatable write'
/** It may add a sibling, or delete newer items. */
export const SINGLE_WRITE = 'single write'

/**
 * The refusals that the cluster records for a request id. They hold for every copy of the request.
 * `EntityTooLarge` may also come from a rate or a node's own limit, which the first has not met.
 */
export const RECORDED_REFUSALS = [
  'PreconditionFailed',
  'QuotaExceeded',
  'TooManyConcurrentValues',
]

/** The code of an answer that is not a node's, but that of a proxy or a captive portal. */
export const FOREIGN = 'InvalidResponse'

/** The code of a connection that Node.js has given up, as its `fetch` names it. */
export const CONNECT_TIMEOUT = 'UND_ERR_CONNECT_TIMEOUT'

/** The refusals that new temporary credentials cure. */
export const ENDED_CREDENTIALS = ['ExpiredToken', 'RevokedToken']

/** Gives a call a request id. `withId` returns the `query` or the `body` that carries it. */
export function identified(withId) {
  return { safety: IDENTIFIED_WRITE, withId }
}

export function search(queries, signal) {
  return {
    method: 'POST',
    safety: READ,
    query: { search: '' },
    body: JSON.stringify(queries),
    signal,
  }
}

/**
 * How long a call's body may take to reach a node. The buffers on the way hide its progress.
 */
export function uploadMs({ body }) {
  return body ? Math.floor(utf8Length(body) / UPLOAD_BYTES_PER_SECOND_MIN) * 1000 : 0
}

/**
 * Whether a call leaves a silent node. Others wait for their answer, so they go only to a node that
 * has just answered.
 */
export function isMovable({ safety }) {
  return safety === READ || safety === IDENTIFIED_WRITE
}

/** The error of a call that the server may have carried out. */
export function lost(call, message, details) {
  if (call.safety === READ) return new Unavailable(message, details)
  return new OutcomeUnknown(`the write may or may not be stored: ${message}`, details)
}

/** Gives an error the request id of the answer that caused it. */
export function inAnswer({ headers }, error) {
  const requestId = headers.get('x-amz-request-id')
  if (!requestId || !(error instanceof K2VError)) return error
  const message = `${error.message} [request ${requestId}]`
  return Object.assign(error, {
    requestId,
    stack: error.stack?.replace(error.message, () => message),
    message,
  })
}

/** Turns the exceptions of parsing a malformed answer into an error of the right class. */
export function parsing(call, parse) {
  try {
    return parse()
  } catch (cause) {
    if (cause instanceof K2VError) throw cause
    throw malformed(call, cause)
  }
}

export function malformed(call, cause) {
  const message = `the answer is not what a Troupe node sends: ${cause.message}`
  return lost(call, message, { code: FOREIGN, cause })
}

export function refusal(call, { status, headers, text }) {
  let code = FOREIGN
  let message = `${status} from something that is no node: check any proxy, and the network's login`
  if (status === 400) message += '. If the port expects TLS, use https:// or k2vs://'
  let failed = []
  let serverTime, region
  try {
    const body = JSON.parse(text)
    if (isName(body.code)) {
      code = body.code
      message = `${status} ${body.code}: ${body.message}`
    }
    if (code === 'RequestTimeTooSkewed' && new Date(body.serverTime * 1000) > 0) {
      serverTime = body.serverTime
    }
    if (code === 'AuthorizationHeaderMalformed' && isName(body.region)) region = body.region
    failed = (body.failed ?? []).map(({ pk, sk, ct, ...rest }) => ({
      partitionKey: pk,
      sortKey: sk,
      token: ct,
      ...rest,
    }))
  } catch {
    // A proxy's error page: the status is enough.
  }

  if (status === 429) {
    const seconds = clamp(
      Number(headers.get('retry-after')) || 0,
      RETRY_AFTER_SECONDS.shortest,
      RETRY_AFTER_SECONDS.longest,
    )
    return new SlowDown(`over the rate limit: try again in ${seconds} s (${message})`, seconds)
  }
  const details = { code, status }
  if (status >= 500) {
    const isUnapplied = [507, 511].includes(status) || headers.get('x-troupe-applied') === 'no'
    return isUnapplied ? new Unavailable(message, details) : lost(call, message, details)
  }
  // No repetition gets a request past a proxy for which it is too large.
  if (status === 408 || (code === FOREIGN && ![413, 414, 431].includes(status))) {
    return new Unavailable(message, details)
  }
  if (status === 412) return new PreconditionFailed(message, failed)
  if (status === 401 || status === 403) {
    return Object.assign(new Denied(message, details), serverTime && { serverTime })
  }
  return Object.assign(new InvalidRequest(message, details), region && { region })
}
