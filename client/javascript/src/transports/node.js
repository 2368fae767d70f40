// A request through `node:http` or `node:https`, which take far less processor time than the
// `fetch` of Node.js. See `Exchange` for what a transport does.

import { CONNECT_TIMEOUT, isMovable } from '../call.js'
import { CONNECT_TIMEOUT_MS, IDLE_CONNECTION_MS } from '../limits.js'
import { builtin, endOfTurn } from '../runtime.js'

/** The module and the connections of each protocol. Idle ones keep no program from exiting. */
const pools = {}

/** The callbacks that wait for each running lookup of a host name. */
const lookups = new Map()

export class NodeTransport {
  mayBeSent = false
  #request
  #response
  /** The response's body, after any decompression. */
  #body
  #unread = ''
  #hasEnded = false
  #error
  #wake

  async send(endpoint, call, target, headers) {
    // A plain write is not repeated, so it must not meet a connection that was closed while the
    // program was busy. Between the ends of two turns, the event loop looks at all connections.
    if (!isMovable(call)) await endOfTurn().then(endOfTurn)
    if (!this.#error) this.#begin(endpoint, call, target, headers)

    while (!this.#response) await this.#nextEvent()
    const { statusCode: status, headers: fields } = this.#response
    return { ok: status < 300, status, headers: { get: (name) => fields[name] ?? null } }
  }

  async read() {
    while (!this.#unread) {
      if (this.#hasEnded) return undefined
      this.#body.resume()
      await this.#nextEvent()
    }
    const text = this.#unread
    this.#unread = ''
    return text
  }

  abort(reason = new Error('the request was closed')) {
    this.#fail(reason)
    this.#request?.destroy()
    this.#body?.destroy()
  }

  #begin({ protocol, hostname, port }, { method, body }, path, headers) {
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

    // Otherwise the agent would hand it out until its own side is closed too.
    socket.once('end', destroySocket)
  }

  #receive(response) {
    const fail = (error) => this.#fail(asFromFetch(error))
    this.#response = response.on('error', fail)
    this.#body = response.headers['content-encoding'] === 'gzip'
      ? response.pipe(builtin('zlib').createGunzip()).on('error', fail)
      : response

    this.#body.setEncoding('utf8')
    this.#body.on('data', (text) => {
      this.#unread += text
      // A watch that nobody reads must not fill the memory.
      if (this.#unread.length > this.#body.readableHighWaterMark) this.#body.pause()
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

/** An agent of its own, because under a program's `maxSockets` watches would block other calls. */
function newPool(protocol) {
  const http = builtin(protocol.slice(0, -1))
  // NODE_USE_ENV_PROXY sets this.
  const proxyEnv = http.globalAgent.options?.proxyEnv
  const agent = new http.Agent({ keepAlive: true, timeout: IDLE_CONNECTION_MS, proxyEnv, lookup })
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

/** Gives a failure the form that it has with `fetch`, so that one function explains both. */
function asFromFetch(cause) {
  // If a write meets a failed handshake, only the message has OpenSSL's reason.
  const reason = cause.code === 'EPROTO' && /SSL routines:[^:]*:([^:]+)/.exec(cause.message)?.[1]
  if (reason) {
    cause.reason = reason
    cause.code = `ERR_SSL_${reason.toUpperCase().replaceAll(' ', '_')}`
  }
  cause.data = cause.rawPacket
  return new TypeError('the request failed', { cause })
}
