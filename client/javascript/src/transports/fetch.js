// A transport that sends a request with `fetch`. See `Exchange` for the interface of a transport.

import { isMovable, READ } from '../call.js'
import { utf8 } from '../encoding.js'
import { pause } from '../time.js'

export class FetchTransport {
  /**
   * Whether the request may have been sent. Always true, because `fetch` does not report when it
   * has connected.
   */
  mayBeSent = true
  #controller = new AbortController()
  #decoder = new TextDecoder()
  #reader

  async send({ origin }, { method, body, safety }, target, signedHeaders) {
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
      body: body && utf8(body),
      cache: 'no-store',
      redirect: 'manual',
      signal: this.#controller.signal,
    }
    // Deno resends a request if its connection breaks, unless the body is a stream.
    if (globalThis.Deno && safety !== READ) request.body = ReadableStream.from([request.body])

    const response = await fetch(origin + target, request)
    this.#reader = response.body?.getReader()
    return response
  }

  async read() {
    const piece = await this.#reader?.read()
    return piece?.value && this.#decoder.decode(piece.value, { stream: true })
  }

  abort(reason) {
    this.#controller.abort(reason)
  }
}
