// A call is a plain object that describes one request. Its `safety` determines whether it is
// retried, and which error a failure is reported as. Its `body` is a string or bytes.

import { isName } from './arguments.js'
import { asciiBytes, utf8, utf8Length } from './encoding.js'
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
/**
 * The header that duplicates `ETag`. It is used because proxies rewrite `ETag` when they compress a
 * response.
 */
export const ETAG = 'x-troupe-etag'
/** The content type of a response whose body is one value, as raw bytes. */
export const OCTETS = 'application/octet-stream'

// The values of a call's `safety`: what a retry can do if the server received an earlier attempt.
/** The `safety` of a read. Retrying has no side effects. */
export const READ = 'read'
/**
 * The `safety` of a write with an idempotency key. Retrying is safe, because the cluster recognizes
 * the key and returns the original response.
 */
export const IDENTIFIED_WRITE = 'identified write'
/**
 * The `safety` of a write without an idempotency key that may still be retried, such as a deletion
 * with a causality token.
 */
export const RETRYABLE_WRITE = 'repeatable write'
/**
 * The `safety` of a write that must not be retried once it may have been applied. A retry could
 * delete newer items, or store a value again that another client has deleted since.
 */
export const SINGLE_WRITE = 'single write'

/**
 * The error codes that the cluster stores in an idempotency record. They are final, because they
 * apply to every attempt with the same idempotency key. `EntityTooLarge` is not listed, because it
 * can also come from a rate limit or from one node's own limit, which an earlier attempt may have
 * passed.
 */
export const RECORDED_REFUSALS = [
  'PreconditionFailed',
  'QuotaExceeded',
  'TooManyConcurrentValues',
]

/**
 * The error code for a response that did not come from a Troupe node, but for example from a proxy
 * or a captive portal.
 */
export const FOREIGN = 'InvalidResponse'

/**
 * A remark for an `OutcomeUnknown` error that quotes another error, which may say that nothing was
 * sent or stored.
 */
export const ONE_ATTEMPT = 'the following error describes only one attempt'

/** The error code that `fetch` in Node.js uses when connecting times out. */
export const CONNECT_TIMEOUT = 'UND_ERR_CONNECT_TIMEOUT'

/**
 * The error codes for temporary credentials that are no longer valid. Fetching new credentials
 * fixes them.
 */
export const ENDED_CREDENTIALS = ['ExpiredToken', 'RevokedToken']

/**
 * Returns the fields that make a call a write with an idempotency key. `withId` receives the key,
 * and returns the `query` or the `body` that contains it.
 */
export function identified(withId) {
  return { safety: IDENTIFIED_WRITE, withId }
}

/** Returns false for the partition keys `.` and `..`, which `fetch` removes from a URL's path. */
export function fitsInPath(partitionKey) {
  return partitionKey !== '.' && partitionKey !== '..'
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
 * Returns the size of a call's body in bytes. It is measured once, because a later body differs
 * only in its idempotency key.
 */
export function bodyBytes(call) {
  if (call.body instanceof Uint8Array) return call.body.length
  return call.body ? (call.bodyBytes ??= utf8Length(call.body)) : 0
}

/**
 * Returns a call's body for hashing and sending. A large body is returned as bytes, so that it is
 * encoded only once.
 */
export function payloadOf(call) {
  if (!uploadMs(call) || call.body instanceof Uint8Array) return call.body
  return bodyBytes(call) === call.body.length ? asciiBytes(call.body) : utf8(call.body)
}

/**
 * Returns how long a call's body may take to reach a node at the slowest allowed rate, or 0 for a
 * small body. The real progress cannot be observed because of network buffers.
 */
export function uploadMs(call) {
  return Math.floor(bodyBytes(call) / UPLOAD_BYTES_PER_SECOND_MIN) * 1000
}

/**
 * Returns whether a call in flight may be abandoned and retried on another node if its node is
 * silent. Other calls must wait for their response, so they are sent only to a node that has
 * responded recently.
 */
export function isMovable({ safety }) {
  return safety === READ || safety === IDENTIFIED_WRITE
}

/**
 * Returns the error for a call that the server may have executed: `Unavailable` for a read, and
 * `OutcomeUnknown` for a write.
 */
export function lost(call, message, details) {
  if (call.safety === READ) return new Unavailable(message, details)
  return new OutcomeUnknown(`the write may or may not be stored: ${message}`, details)
}

/**
 * Adds the response's `x-amz-request-id`, if any, to a `K2VError` and its message. Returns the
 * error.
 */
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

/**
 * Returns the result of `parse`. If `parse` throws anything but a `K2VError`, the response is
 * treated as malformed: a read throws `Unavailable`, and a write `OutcomeUnknown`.
 */
export function parsing(call, parse) {
  try {
    return parse()
  } catch (cause) {
    if (cause instanceof K2VError) throw cause
    throw malformed(call, cause)
  }
}

export function malformed(call, cause) {
  const message = `the response is not a valid Troupe response: ${cause.message}`
  return lost(call, message, { code: FOREIGN, cause })
}

export function refusal(call, { status, headers, text }) {
  let code = FOREIGN
  let message = `${status} did not come from a Troupe node: check for a proxy or a captive portal`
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
    // Probably a proxy's error page. The status alone determines the error.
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
  // 413, 414 and 431 from a proxy are permanent, because the request is too large for the proxy.
  if (status === 408 || (code === FOREIGN && ![413, 414, 431].includes(status))) {
    return new Unavailable(message, details)
  }
  if (status === 412) return new PreconditionFailed(message, failed)
  if (status === 401 || status === 403) {
    return Object.assign(new Denied(message, details), serverTime && { serverTime })
  }
  return Object.assign(new InvalidRequest(message, details), region && { region })
}
