// A transport that sends a request with `node:http` or `node:https`, which use far less CPU time
// than the `fetch` of Node.js. See `Exchange` for the interface of a transport.

import { CONNECT_TIMEOUT, isMovable, OCTETS } from '../call.js'
import { CONNECT_TIMEOUT_MS, IDLE_CONNECTION_MS } from '../limits.js'
import { builtin, endOfTurn } from '../runtime.js'

/**
 * The HTTP module and the connection pool for each protocol. Idle connections do not keep the
 * process from exiting.
 */
const pools = {}

/** The callbacks that are waiting for each DNS lookup in progress. */
const lookups = new Map()

/** Closes the pooled connections that no request is using. */
export function closeIdleConnections() {
  for (const { agent } of Object.values(pools)) {
    for (const socket of Object.values(agent.freeSockets).flat()) socket.destroy()
  }
}

export class NodeTransport {
  mayBeSent = false
  #request
  #response
  /** The response's body, after any decompression. */
  #body
  /** Whether the body is a raw value, which is read as bytes instead of text. */
  #isRaw = false
  #unread = []
  #unreadLength = 0
  #hasEnded = false
  #error
  #wake

  async send(endpoint, call, request) {
    // A plain write is not retried, so it must not use a connection that was closed while the
    // process was busy. Between the ends of two turns, the event loop polls all connections and
    // notices that.
    if (!isMovable(call)) await endOfTurn().then(endOfTurn)
    if (!this.#error) this.#begin(endpoint, call, request)

    while (!this.#response) await this.#nextEvent()
    const { statusCode: status, headers: fields } = this.#response
    const headers = { get: (name) => fields[name] ?? null }
    return { ok: status < 300, status, headers, isRaw: this.#isRaw }
  }

  async read() {
    while (!this.#unread.length) {
      if (this.#hasEnded) return undefined
      this.#body.resume()
      await this.#nextEvent()
    }
    const chunk = this.#isRaw ? this.#unread.shift() : this.#unread.splice(0).join('')
    this.#unreadLength -= chunk.length
    return chunk
  }

  abort(reason = new Error('the request was closed')) {
    this.#fail(reason)
    this.#request?.destroy()
    this.#body?.destroy()
  }

  #begin({ protocol, hostname, port }, { method }, { target: path, headers, body }) {
    const { http, agent } = pools[protocol] ??= newPool(protocol)
    const host = hostname.startsWith('[') ? hostname.slice(1, -1) : hostname
    const request = http.request({ agent, host, port, method, path, headers })
    this.#request = request

    if (request.reusedSocket) this.mayBeSent = true
    else request.on('socket', (socket) => this.#awaitConnection(socket))
    request.on('response', (response) => this.#receive(response))
    request.on('error', (error) => this.#fail(asFromFetch(error)))
    request.setHeader('accept-encoding', 'gzip')
    request.end(body)
  }

  #awaitConnection(socket) {
    const giveUp = () => {
      const error = new Error(`no connection within ${CONNECT_TIMEOUT_MS} ms`)
      socket.destroy(Object.assign(error, { code: CONNECT_TIMEOUT }))
    }
    const timer = setTimeout(giveUp, CONNECT_TIMEOUT_MS)
    const connected = () => {
      clearTimeout(timer)
      this.mayBeSent = true
    }
    this.#request.on('close', () => clearTimeout(timer))
    if (socket.connecting) socket.once(socket.encrypted ? 'secureConnect' : 'connect', connected)
    else connected()

    // Destroy the socket when the peer closes it. Otherwise the agent could reuse it until the
    // local side is closed too.
    socket.once('end', destroySocket)
  }

  #receive(response) {
    const fail = (error) => this.#fail(asFromFetch(error))
    this.#response = response.on('error', fail)
    this.#body = response.headers['content-encoding'] === 'gzip'
      ? response.pipe(builtin('zlib').createGunzip()).on('error', fail)
      : response

    this.#isRaw = Boolean(response.headers['content-type']?.startsWith(OCTETS))
    if (!this.#isRaw) this.#body.setEncoding('utf8')
    this.#body.on('data', (chunk) => {
      this.#unread.push(chunk)
      this.#unreadLength += chunk.length
      // Apply backpressure, so that a watch that nobody reads does not fill the memory.
      if (this.#unreadLength > this.#body.readableHighWaterMark) this.#body.pause()
      this.#wake?.()
    })
    this.#body.on('end', () => {
      this.#hasEnded = true
      this.#wake?.()
    })
    this.#wake?.()
  }

  #fail(error) {
    this.#error ??= error
    this.#wake?.()
  }

  #nextEvent() {
    if (this.#error) throw this.#error
    return new Promise((resolve) => (this.#wake = resolve))
  }
}

/**
 * Returns the HTTP module for `protocol` and a new keep-alive agent. The global agent is not used,
 * because with an application's `maxSockets` limit, watches would block other calls.
 */
function newPool(protocol) {
  const http = builtin(protocol.slice(0, -1))
  // Inherit the proxy settings that NODE_USE_ENV_PROXY gives the global agent.
  const proxyEnv = http.globalAgent.options?.proxyEnv
  const agent = new http.Agent({
    keepAlive: true,
    timeout: IDLE_CONNECTION_MS,
    proxyEnv,
    lookup,
    // If a name has several addresses, Node.js by default abandons each but the last after 250 ms,
    // which is less than the round trip to a distant node.
    autoSelectFamilyAttemptTimeout: CONNECT_TIMEOUT_MS / 4,
  })

  // If a request is aborted at once, Node.js would pool its socket while it is still connecting. The
  // next request would then count as sent, and would have no connection timeout.
  const keepSocketAlive = agent.keepSocketAlive.bind(agent)
  agent.keepSocketAlive = (socket) => !socket.connecting && keepSocketAlive(socket)
  return { http, agent }
}

/**
 * Like `dns.lookup`, but concurrent connections share one lookup. A lookup cannot be cancelled, and
 * Node.js runs only two at a time. With a silent name server, a lookup for each connection would
 * delay the application's own lookups and its exit by minutes.
 */
function lookup(host, options, callback) {
  const key = JSON.stringify([host, options])
  if (lookups.has(key)) return void lookups.get(key).push(callback)

  const callbacks = [callback]
  lookups.set(key, callbacks)
  builtin('dns').lookup(host, options, (...outcome) => {
    lookups.delete(key)
    for (const waiting of callbacks) waiting(...outcome)
  })
}

function destroySocket() {
  this.destroy()
}

/**
 * Wraps a `node:http` error in the form that `fetch` would report, so that `Exchange` can diagnose
 * the errors of both transports in the same way.
 */
function asFromFetch(cause) {
  // If the TLS handshake fails during a socket write, OpenSSL's reason appears only in the message.
  const reason = cause.code === 'EPROTO' && /SSL routines:[^:]*:([^:]+)/.exec(cause.message)?.[1]
  if (reason) {
    cause.reason = reason
    cause.code = `ERR_SSL_${reason.toUpperCase().replaceAll(' ', '_')}`
  }
  cause.data = cause.rawPacket
  return new TypeError('the request failed', { cause })
}
