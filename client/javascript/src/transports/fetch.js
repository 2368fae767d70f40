// A request through `fetch`. See `Exchange` for what a transport does.

import { isMovable, READ } from '../call.js'
import { utf8 } from '../encoding.js'
import { pause } from '../time.js'

export class FetchTransport {
  /** `fetch` does not tell when it has connected. */
  mayBeSent = true
  #controller = new AbortController()
  #decoder = new TextDecoder()
  #reader

  async send({ origin }, { method, body, safety }, target, signedHeaders) {
    // A plain write is not repeated, so it must not meet a connection that was closed while the
    // program was busy. Between two timers, a runtime looks at all connections. A browser has them
    // in another process.
    if (!isMovable({ safety }) && (globalThis.Deno || globalThis.process?.versions?.node)) {
      await pause(1).then(() => pause(1))
    }

    // `fetch` sets the host itself.
    const { host: _, ...headers } = signedHeaders
    const request = {
      method,
      headers,
      // Text would be labelled `text/plain`.
      body: body && utf8(body),
      cache: 'no-store',
      redirect: 'manual',
      signal: this.#controller.signal,
    }
    // Deno sends a request again if its connection breaks, unless the body is a stream.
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
