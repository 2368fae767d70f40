// Combines the calls that start in one turn of the event loop into one request, called a pipeline.
// Pipelining works on single attempts, below the retry loop, so each call keeps its own deadline,
// error and idempotency key.

import { ENDED_CREDENTIALS, IDENTIFIED_WRITE, inAnswer, malformed, READ, refusal } from './call.js'
import { K2VError } from './errors.js'
import {
  PIPELINE_BACKOFF_MS,
  PIPELINE_CHARACTERS_MAX,
  PIPELINE_ENTRIES,
  RESPONSE_BYTES_MAX,
} from './limits.js'
import { endOfTurn, isCrossOrigin } from './runtime.js'

/** Collects the calls of one bucket to one endpoint, and sends them in pipelined requests. */
export class Pipeliner {
  #endpoint
  #prepare
  #recordNode
  #queued = []
  #refusedAt = -Infinity
  /** When a pipeline last failed without a response. */
  #unansweredAt = -Infinity

  /**
   * Creates a pipeliner. `prepare` takes a call and a timeout, and resolves to an unsent
   * `Exchange`, or to undefined if no credentials are available. `recordNode` is called with the
   * headers of a node's response.
   */
  constructor(endpoint, prepare, recordNode) {
    this.#endpoint = endpoint
    this.#prepare = prepare
    this.#recordNode = recordNode
  }

  /**
   * Queues one attempt of a ReadItem or Transact call for the next pipeline. Resolves to the
   * response that the call would have received on its own, or to undefined if the attempt was not
   * executed and must be sent as a separate request.
   */
  send(call, timeoutMs) {
    call.signal?.throwIfAborted()
    const json = encodeEntry(call)
    if (json.length > PIPELINE_CHARACTERS_MAX.entry) return undefined

    const entry = new Entry(call, json, timeoutMs)
    if (this.#queued.push(entry) === 1) endOfTurn().then(() => this.#flush())
    return entry.answer
  }

  #flush() {
    // Calls on a lease have their own pipelines, so that the lease does not run out while other
    // calls are transferred.
    const queued = this.#queued.splice(0)
    this.#divide(queued.filter(({ call }) => call.isOnLease))
    this.#divide(queued.filter(({ call }) => !call.isOnLease))
  }

  /** Sends the `queued` entries in pipelines of a size that a node accepts. */
  #divide(queued) {
    let entries = []
    let characters = 0
    for (const entry of queued) {
      characters += entry.json.length
      if (entries.length === PIPELINE_ENTRIES.most || characters > PIPELINE_CHARACTERS_MAX.all) {
        this.#carry(entries)
        entries = []
        characters = entry.json.length
      }
      entries.push(entry)
    }
    this.#carry(entries)
  }

  /**
   * Sends `entries` as one pipeline if possible, and resolves or rejects every entry. Never throws.
   */
  async #carry(entries) {
    const isPaused = performance.now() < this.#refusedAt + PIPELINE_BACKOFF_MS
    if (entries.length < this.#fewestEntries() || isPaused) return resolveAll(entries, undefined)

    const timeoutMs = Math.max(...entries.map((entry) => entry.timeoutMs))
    const pipeline = pipelineCall(entries)
    const exchange = await this.#prepare(pipeline, timeoutMs).catch(() => undefined)
    // Signing failed. Send the calls separately, so that each reports the reason itself.
    if (!exchange) return resolveAll(entries, undefined)
    const uncancelled = entries.filter((entry) => entry.isOpen)
    if (uncancelled.length < entries.length) return this.#carry(uncancelled)

    for (const { call } of entries) call.accessKeyId = pipeline.accessKeyId
    const refused = await new Pipeline(exchange, entries).run(this.#recordNode)
    const wasCancelled = entries.every(({ call }) => call.signal?.aborted)
    if (!exchange.response && !wasCancelled) this.#unansweredAt = performance.now()
    if (!refused) return
    if (!mayPassAlone(refused)) return resolveAll(entries, refused)
    this.#refusedAt = performance.now()
    resolveAll(entries, undefined)
  }

  /**
   * Returns how many calls are worth a pipeline.
   *
   * A browser caches its preflights by URL, and all pipelines of a bucket have the same URL. Across
   * origins, even a single call therefore saves a round trip, unless the bucket's CORS rule forbids
   * POST. To a page, that looks like a request without a response.
   */
  #fewestEntries() {
    const mayBeForbidden = performance.now() < this.#unansweredAt + PIPELINE_BACKOFF_MS
    return isCrossOrigin(this.#endpoint.origin) && !mayBeForbidden ? 1 : PIPELINE_ENTRIES.fewest
  }
}

/** One attempt of a call in a pipeline. */
class Entry {
  isOpen = true
  hasLine = false
  /** A callback that runs when the caller aborts this entry's call. */
  onCancel
  #resolve
  #reject

  constructor(call, json, timeoutMs) {
    this.call = call
    this.json = json
    this.timeoutMs = timeoutMs
    this.answer = new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
    call.signal?.addEventListener('abort', this)
  }

  /** Handles the `abort` event of the call's signal by rejecting the entry. */
  handleEvent() {
    this.reject(this.call.signal.reason)
    this.onCancel?.()
  }

  resolve(answer) {
    this.#close()
    this.#resolve(answer)
  }

  reject(error) {
    this.#close()
    this.#reject(error)
  }

  #close() {
    this.isOpen = false
    this.call.signal?.removeEventListener('abort', this)
  }
}

/**
 * One pipelined HTTP request. The response contains one line for each entry, which the node sends
 * as soon as that entry is done.
 */
class Pipeline {
  #exchange
  #entries
  #timer

  constructor(exchange, entries) {
    this.#exchange = exchange
    this.#entries = entries
    const onCancel = () => this.#closeIfAbandoned()
    for (const entry of entries) entry.onCancel = onCancel
  }

  /**
   * Sends the request, and resolves or rejects every entry. If the server rejects the whole
   * request, returns that response instead, and leaves the entries pending.
   */
  async run(recordNode) {
    const exchange = this.#exchange
    try {
      this.#awaitSilence(0)
      await exchange.send()
      const { ok, headers } = exchange.response
      if (!ok) return await exchange.answer()
      if (!headers.get('content-type')?.startsWith('application/x-ndjson')) {
        throw new TypeError('expected the content type application/x-ndjson')
      }

      recordNode(headers)
      await this.#readLines()
    } catch (error) {
      exchange.close()
      // Each entry gets its own error: `Unavailable` for a read, but possibly `OutcomeUnknown` for
      // a write.
      for (const entry of this.#open()) {
        const own = error instanceof K2VError
          ? exchange.failure(entry.call, error.cause ?? error)
          : malformed(entry.call, error)
        entry.reject(exchange.response ? inAnswer(exchange.response, own) : own)
      }
    } finally {
      clearTimeout(this.#timer)
    }
  }

  async #readLines() {
    const requestId = this.#exchange.response.headers.get('x-amz-request-id')
    let unfinished = ''
    for (let text; (text = await this.#exchange.read()) !== undefined;) {
      const lines = text.split('\n')
      lines[0] = unfinished + lines[0]
      unfinished = lines.pop()
      for (const line of lines) this.#settle(parseLine(line, requestId))
      if (unfinished.length > RESPONSE_BYTES_MAX) throw new TypeError('a line is too long')

      this.#closeIfAbandoned()
      this.#awaitSilence(0)
    }
    if (this.#open().length) throw new TypeError('the line for this call is missing')
  }

  /**
   * Resolves the entry that a response line belongs to. Throws if the line's index is invalid or
   * repeated, so that no later line is trusted.
   */
  #settle({ index, answer }) {
    const entry = Number.isInteger(index) && this.#entries[index]
    if (!entry || entry.hasLine) throw new TypeError('a line has an invalid or repeated index')
    entry.hasLine = true
    entry.resolve(answer)
  }

  /**
   * Restarts the timer that fails each pending entry once the node has been silent for that entry's
   * timeout. `silentMs` is how long the node has been silent already.
   */
  #awaitSilence(silentMs) {
    clearTimeout(this.#timer)
    const open = this.#open()
    if (!open.length) return

    const timeoutMs = Math.min(...open.map((entry) => entry.timeoutMs))
    this.#timer = setTimeout(() => {
      const cause = new Error(`silent for ${timeoutMs} ms`)
      // If the request has not connected yet, close it and fail all entries. Otherwise the
      // timed-out entries could still be sent, and their outcome would be unknown.
      const isUnsent = !this.#exchange.mayBeSent
      if (isUnsent) this.#exchange.close()
      for (const entry of open) {
        const hasFailed = isUnsent || entry.timeoutMs === timeoutMs
        if (hasFailed) entry.reject(this.#exchange.failure(entry.call, cause))
      }
      this.#closeIfAbandoned()
      this.#awaitSilence(timeoutMs)
    }, timeoutMs - silentMs)
  }

  /**
   * Closes the request if no entry is waiting for it any more. If all lines have arrived, the
   * response is read to its end instead, so that the connection can be reused.
   */
  #closeIfAbandoned() {
    if (this.#entries.some((entry) => entry.isOpen)) return
    if (this.#entries.some((entry) => !entry.hasLine)) this.#exchange.close()
  }

  #open() {
    return this.#entries.filter((entry) => entry.isOpen)
  }
}

function resolveAll(entries, answer) {
  for (const entry of entries) entry.resolve(answer)
}

/**
 * Returns whether an error response may concern only the pipeline, so that its calls could succeed
 * as separate requests. A server without pipelining responds with 400, or 403 for a read-only key,
 * and a proxy may reject the request as unknown or too large.
 */
function mayPassAlone(answer) {
  const { status, code, serverTime, region } = refusal({ safety: READ }, answer)
  const isCorrectable = ENDED_CREDENTIALS.includes(code) || serverTime || region
  return [400, 403, 404, 405, 413].includes(status) && !isCorrectable
}

function pipelineCall(entries) {
  return {
    method: 'POST',
    safety: entries.every(({ call }) => call.safety === READ) ? READ : IDENTIFIED_WRITE,
    query: { pipeline: '' },
    body: `{"entries":[${entries.map(({ json }) => json).join(',')}]}`,
  }
}

/**
 * Encodes a call as the JSON of a pipeline entry. A Transact body is embedded byte for byte,
 * because its idempotency key is bound to these bytes.
 */
function encodeEntry({ partitionKey, query, body, traceparent }) {
  const request = body ? `"transact":${body}` : `"sk":${JSON.stringify(query.sort_key)}`
  const trace = traceparent ? `,"traceparent":${JSON.stringify(traceparent)}` : ''
  return `{"pk":${JSON.stringify(partitionKey)},${request}${trace}}`
}

const BODY_FIELD = ',"body":'

/**
 * Parses one line of a pipeline's response into the entry's `index` and its `answer`. The body,
 * which is the last field, is kept as text, because `JSON.parse` would round 64-bit sums.
 */
function parseLine(line, requestId) {
  const bodyAt = line.indexOf(BODY_FIELD)
  const head = bodyAt < 0 ? line : `${line.slice(0, bodyAt)}}`
  const { index, alone, status, headers: fields } = JSON.parse(head)
  if (alone === true) return { index, answer: undefined }
  if (!Number.isInteger(status)) throw new TypeError('a line has no status')

  const get = (name) => (name === 'x-amz-request-id' ? requestId : fields?.[name] ?? null)
  const text = bodyAt < 0 ? '' : line.slice(bodyAt + BODY_FIELD.length, -1)
  return { index, answer: { ok: status < 300, status, headers: { get }, text } }
}
