// A transport that sends a request with `fetch`. See `Exchange` for the interface of a transport.

import { isMovable, READ } from '../call.js'
import { bytesOf } from '../encoding.js'
import { InvalidRequest } from '../errors.js'
import { IS_REACT_NATIVE, isCrossOrigin } from '../runtime.js'
import { pause } from '../time.js'

/** Whether `fetch` streams its responses. Undefined until a response has shown it. */
let hasStreams = IS_REACT_NATIVE ? undefined : true

export class FetchTransport {
  /**
   * Whether the request may have been sent. Always true, because `fetch` does not report when it
   * has connected.
   */
  mayBeSent = true
  #controller = new AbortController()
  #decoder = new TextDecoder()
  #reader
  /** The response whose body remains to be read, if `fetch` has no streams. */
  #unread

  async send({ origin }, { method, safety, waitMs }, { target, headers: signedHeaders, body }) {
    if (waitMs === Infinity && !hasStreams) await this.#checkStreams(origin)

    // A plain write is not retried, so it must not use a connection that was closed while the
    // process was busy. Between two timers, the runtime polls all connections and notices that. A
    // browser needs no delay, because another process manages its connections.
    if (!isMovable({ safety }) && (globalThis.Deno || globalThis.process?.versions?.node)) {
      await pause(1).then(() => pause(1))
    }

    // `fetch` sets the host itself.
    const { host: _, ...headers } = signedHeaders
    const request = {
      method,
      headers,
      // Send bytes, because a string would get the content type `text/plain`.
      body: bytesOf(body),
      cache: cacheMode(method, origin),
      redirect: 'manual',
      signal: this.#controller.signal,
    }
    // Deno resends a request if its connection breaks, unless the body is a stream.
    if (globalThis.Deno && safety !== READ) request.body = ReadableStream.from([request.body])

    const response = await fetch(origin + target, request)
    this.#reader = response.body?.getReader()
    if (response.body === undefined) this.#unread = response
    return response
  }

  async read() {
    const whole = this.#unread?.text()
    this.#unread = undefined
    if (whole) return whole

    const piece = await this.#reader?.read()
    return piece?.value && this.#decoder.decode(piece.value, { stream: true })
  }

  abort(reason) {
    this.#controller.abort(reason)
  }

  /** Throws if `fetch` returns only complete responses, with which a watch would wait forever. */
  async #checkStreams(origin) {
    const { signal } = this.#controller
    hasStreams ??= (await fetch(origin, { method: 'HEAD', signal })).body !== undefined
    if (hasStreams) return
    const message = "a watch needs `response.body`, which React Native's `fetch` lacks: " +
      'use `expo/fetch` as the global `fetch`'
    throw new InvalidRequest(message, { code: 'NoStreams' })
  }
}

/** Returns the option `cache` of `fetch`, which must never answer a request from a cache. */
function cacheMode(method, origin) {
  // React Native would add a parameter to the signed URL instead. Nodes forbid caching anyway.
  if (IS_REACT_NATIVE) return undefined

  // With `no-store`, Chromium would also bypass its cache of preflights. A browser never answers a
  // POST from its cache, but some server frameworks do, in their own `fetch`.
  return method === 'POST' && isCrossOrigin(origin) ? undefined : 'no-store'
}
