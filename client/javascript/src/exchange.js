// Sends one HTTP request. This is the only module that uses the transports.

import { CONNECT_TIMEOUT, lost } from './call.js'
import { joinBytes } from './encoding.js'
import { Unavailable } from './errors.js'
import { BROWSER_WAITS_MAX, RESPONSE_BYTES_MAX, SILENCE_MAX_MS } from './limits.js'
import { waits } from './outage.js'
import { IS_NODE } from './runtime.js'
import { FetchTransport } from './transports/fetch.js'
import { NodeTransport } from './transports/node.js'

/**
 * One signed HTTP request and its response. The request is aborted if the caller's signal is
 * aborted, if the node is silent for `timeoutMs`, or if the periodic check `isFrozen` returns true.
 *
 * The I/O is done by a transport. Its `send` resolves to an object with `ok`, `status` and
 * `headers.get`. Its `read` resolves to the next text chunk of the body, or to undefined at the
 * end. If the object has `isRaw`, the chunks are bytes instead. Its `abort` makes both fail.
 */
export class Exchange {
  #call
  /** The `target`, `headers` and `body` that the transport sends. */
  #request
  #timeoutMs
  #isFrozen
  #transport
  #abort = () => this.close()
  #releaseSlot
  /** When the response headers arrived, in Unix milliseconds by this machine's clock. */
  #headAt
  #isClosed = false

  constructor(endpoint, call, { target, headers, body, timeoutMs, isFrozen }) {
    this.endpoint = endpoint
    this.#call = call
    this.#request = { target, headers, body }
    this.#timeoutMs = timeoutMs
    this.#isFrozen = isFrozen
  }

  get mayBeSent() {
    return Boolean(this.#transport?.mayBeSent)
  }

  async send() {
    const { waitMs, needsNoSlot, signal } = this.#call
    if (waitMs && !needsNoSlot) this.#releaseSlot = await reserveSlot(this.endpoint)
    if (signal?.aborted) this.close()
    signal?.throwIfAborted()
    signal?.addEventListener('abort', this.#abort)

    this.#transport = IS_NODE ? new NodeTransport() : new FetchTransport()
    this.response = await this.#await(
      this.#transport.send(this.endpoint, this.#call, this.#request),
    )
    this.#headAt = Date.now()
  }

  /** Returns the next chunk of the response body, or undefined at the end of the body. */
  async read() {
    try {
      const chunk = await this.#await(this.#transport.read())
      if (chunk !== undefined) this.#call.onBytes?.()
      return chunk
    } catch (error) {
      // A TLS port rejects a plaintext request with 400 without reading all of it, which resets the
      // connection.
      if (this.response.status !== 400 || this.#call.signal?.aborted) throw error
      return undefined
    }
  }

  /**
   * Reads the whole response body, and returns it with the status and the headers. The body is in
   * `text`, or in `bytes` if it is a raw value. Each chunk of a call's result is recorded in
   * `progress`.
   */
  async answer(progress = undefined) {
    const { ok, status, headers, isRaw } = this.response
    // Error responses and captive portal pages are not progress, because they can continue
    // throughout an outage.
    const isOutcome = ok && (isRaw || headers.get('content-type')?.startsWith('application/json'))
    const chunks = []
    let length = 0
    for (let chunk; (chunk = await this.read()) !== undefined;) {
      if (isOutcome) {
        waits.get(this.#call.signal)?.prolong(0)
        progress?.recordService()
      }
      chunks.push(chunk)
      length += chunk.length
      if (length <= RESPONSE_BYTES_MAX) continue
      this.close()
      throw lost(this.#call, `the answer exceeds ${RESPONSE_BYTES_MAX} bytes`, {
        code: 'ResponseTooLarge',
      })
    }
    this.#finish()

    const text = isRaw ? '' : chunks.join('')
    const bytes = isRaw ? joinBytes(chunks) : undefined
    return { ok, status, headers, text, bytes, headAt: this.#headAt }
  }

  /**
   * Returns the error for `call`, which was sent in this request and got no response because of
   * `cause`. The error is `Unavailable` for a read or if certainly nothing was sent, and otherwise
   * `OutcomeUnknown`.
   */
  failure(call, cause) {
    const { origin } = this.endpoint
    const why = cause.cause?.reason || cause.cause?.message || cause.message
    // A request that is still open could connect and be sent later.
    const isUnsent = this.#isClosed && !this.mayBeSent
    const advice = !this.response &&
      (adviceIfUnsent(cause, this.endpoint) ?? (isUnsent && ADVICE.address))
    return advice
      ? new Unavailable(`nothing was sent to ${origin}: ${advice} (${why})`, { cause })
      : lost(call, `${origin} did not answer: ${why}`, { cause })
  }

  close() {
    this.#isClosed = true
    this.#transport?.abort()
    this.#finish()
  }

  #finish() {
    this.#call.signal?.removeEventListener('abort', this.#abort)
    this.#releaseSlot?.()
  }

  async #await(promise) {
    const timer = setTimeout(
      () => this.#transport.abort(new Error(`silent for ${this.#timeoutMs} ms`)),
      this.#timeoutMs,
    )
    const check = async () => {
      if ((await this.#isFrozen()) && watchdog) {
        this.#transport.abort(new Error('silent while another endpoint answers'))
      }
    }
    let watchdog = this.#isFrozen && setInterval(check, SILENCE_MAX_MS)
    try {
      const result = await promise
      this.endpoint.answeredAt = performance.now()
      this.endpoint.hasAnswered = true
      return result
    } catch (cause) {
      this.close()
      this.#call.signal?.throwIfAborted()
      throw cause?.code === 'NoStreams' ? cause : this.failure(this.#call, cause)
    } finally {
      clearTimeout(timer)
      watchdog = clearInterval(watchdog)
    }
  }
}

/**
 * Tries to reserve one of the endpoint's first `count` slots, which limit the watches and polls
 * that a site has open in a browser. Returns a function that releases the slot, or undefined if no
 * slot is free. Always succeeds outside a browser.
 *
 * The slots are Web Locks, because all tabs of a site share their connections.
 */
export async function tryReserveSlot({ origin }, count) {
  const { locks, userAgent } = globalThis.navigator ?? {}
  const releaseNothing = () => {}
  if (!locks || !userAgent?.startsWith('Mozilla/')) return releaseNothing

  // Start with the highest slot, to leave the low slots to callers with a smaller `count`.
  for (let slot = count - 1; slot >= 0; slot--) {
    const release = await new Promise((resolve) => {
      const hold = (lock) => (lock ? new Promise(resolve) : resolve(undefined))
      // A sandboxed frame is not allowed to use locks, so it proceeds without a slot.
      locks.request(`troupe-k2v ${origin} ${slot}`, { ifAvailable: true }, hold)
        .catch(() => resolve(releaseNothing))
    })
    if (release) return release
  }
}

async function reserveSlot(endpoint) {
  const count = BROWSER_WAITS_MAX[endpoint.protocol]
  const release = await tryReserveSlot(endpoint, count)
  if (release) return release

  const message = `this site has ${count} watches, polls and waiting takes open at ` +
    `${endpoint.origin}, and the browser's other connections are kept for calls: ` +
    'follow several partitions with one watch'
  throw new Unavailable(message, { code: 'TooManyWaits' })
}

/** Matches the Node.js error codes for a rejected server certificate. */
const REFUSED_CERTIFICATE = /CERT(_|$)|^UNABLE_TO_|^INVALID_(CA|PURPOSE)$/
/**
 * Match the Node.js error codes for a peer that does not speak TLS (`NO_TLS`), and for a peer that
 * rejects the handshake (`REFUSED_HANDSHAKE`).
 */
const NO_TLS = /^ERR_SSL_(WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG)$/
const REFUSED_HANDSHAKE =
  /^ERR_SSL_.*(HANDSHAKE_FAILURE|INTERNAL_ERROR|UNRECOGNIZED_NAME|PROTOCOL|CERTIFICATE_REQUIRED)/
/** The first bytes of a TLS alert. */
const TLS_ALERT = '\x15\x03'

const ADVICE = {
  address: 'check the host and the port, and that the node runs',
  certificate: 'its certificate is not trusted. Check the host name, and give an authority of ' +
    `your own in ${globalThis.Deno ? 'DENO_CERT' : 'NODE_EXTRA_CA_CERTS'}`,
  files: 'this process has too many open files: raise `ulimit -n`',
  noTls: 'the port does not speak TLS, so use http:// or k2v://',
  tls: 'the port seems to expect TLS: check that it is the K2V port (3904 by default), and if ' +
    'so, use https:// or k2vs://',
}

/**
 * Returns advice for the user if `error` shows that the request failed before a server could read
 * it, and otherwise undefined. Node.js reveals this in error codes, Deno in error messages, and
 * browsers not at all.
 */
function adviceIfUnsent(error, { protocol, hasAnswered }) {
  const { code, data, message, errors = [error.cause] } = error.cause ?? {}
  const text = `${error.message} ${message}`
  const isConnecting = (cause) =>
    ['connect', 'getaddrinfo'].includes(cause?.syscall) || cause?.code === CONNECT_TIMEOUT

  if (text.includes('client error (Connect)')) {
    if (text.includes('invalid peer certificate')) return ADVICE.certificate
    return text.includes('corrupt message') ? ADVICE.noTls : ADVICE.address
  }
  if (errors.every(isConnecting) && code === 'EMFILE') return ADVICE.files
  if (errors.every(isConnecting) || /^bad port$|before secure TLS/.test(message)) {
    return ADVICE.address
  }
  if (REFUSED_CERTIFICATE.test(code)) return ADVICE.certificate

  // If the endpoint has worked before, the errors below may come from a corrupted response.
  if (hasAnswered) return undefined
  if (NO_TLS.test(code)) return ADVICE.noTls
  if (REFUSED_HANDSHAKE.test(code)) return ADVICE.address
  const isAlert = `${data}`.startsWith(TLS_ALERT) || text.includes('invalid HTTP version')
  return isAlert && protocol === 'http:' ? ADVICE.tls : undefined
}
