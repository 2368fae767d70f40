// Lets the calls of one turn of the event loop share a request. A pipeline carries attempts: it
// lies below the loop that repeats a call, so deadlines, errors and request ids stay each call's own.

import { ENDED_CREDENTIALS, IDENTIFIED_WRITE, inAnswer, malformed, READ, refusal } from './call.js'
import { K2VError } from './errors.js'
import {
  PIPELINE_CHARACTERS_MAX,
  PIPELINE_ENTRIES,
  PIPELINE_BACKOFF_MS,
  RESPONSE_BYTES_MAX,
} from './limits.js'
import { endOfTurn } from './runtime.js'

/** The pipelines of one bucket to one endpoint. */
export class Pipeliner {
  #prepare
  #recordNode
  #queued = []
  #refusedAt = -Infinity

  /**
   * `prepare` takes a call and a timeout, and resolves to an unsent `Exchange` if it can sign now.
   * `recordNode` gets the headers of a node's answer.
   */
  constructor(prepare, recordNode) {
    this.#prepare = prepare
    this.#recordNode = recordNode
  }

  /**
   * Makes an attempt of a ReadItem or a Transact. It gives the answer that the call would have had
   * alone, or undefined if nothing was done and the attempt is to be sent alone.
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
    let entries = []
    let characters = 0
    for (const entry of this.#queued.splice(0)) {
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

  /** Settles all entries, and never fails. */
  async #carry(entries) {
    const isPaused = performance.now() < this.#refusedAt + PIPELINE_BACKOFF_MS
    if (entries.length < PIPELINE_ENTRIES.fewest || isPaused) return resolveAll(entries, undefined)

    const timeoutMs = Math.max(...entries.map((entry) => entry.timeoutMs))
    const pipeline = pipelineCall(entries)
    const exchange = await this.#prepare(pipeline, timeoutMs).catch(() => undefined)
    // Alone, each call finds out for itself why nothing can be signed.
    if (!exchange) return resolveAll(entries, undefined)
    const uncancelled = entries.filter((entry) => entry.isOpen)
    if (uncancelled.length < entries.length) return this.#carry(uncancelled)

    for (const { call } of entries) call.accessKeyId = pipeline.accessKeyId
    const refused = await new Pipeline(exchange, entries).run(this.#recordNode)
    if (!refused) return
    if (!mayPassAlone(refused)) return resolveAll(entries, refused)
    this.#refusedAt = performance.now()
    resolveAll(entries, undefined)
  }
}

/** One attempt in a pipeline. */
class Entry {
  isOpen = true
  hasLine = false
  /** Called when its caller has cancelled it. */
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

  /** The listener of the call's signal. */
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

/** One request, whose answer has a line for each entry as soon as that is done. */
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

  /** Settles all entries, unless the whole request is refused. Then it returns that answer. */
  async run(recordNode) {
    const exchange = this.#exchange
    try {
      this.#awaitSilence(0)
      await exchange.send()
      const { ok, headers } = exchange.response
      if (!ok) return await exchange.answer()
      if (!headers.get('content-type')?.startsWith('application/x-ndjson')) {
        throw new TypeError("it has not the content type of a Pipeline's answer")
      }

      recordNode(headers)
      await this.#readLines()
    } catch (error) {
      exchange.close()
      // The same fault makes a read unavailable, and a write's outcome unknown.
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
      if (unfinished.length > RESPONSE_BYTES_MAX) throw new TypeError('a line has no end')

      this.#closeIfAbandoned()
      this.#awaitSilence(0)
    }
    if (this.#open().length) throw new TypeError('it has no line for this call')
  }

  /** After a wrong index, no later line is believed. */
  #settle({ index, answer }) {
    const entry = Number.isInteger(index) && this.#entries[index]
    if (!entry || entry.hasLine) throw new TypeError('a line has a foreign or repeated index')
    entry.hasLine = true
    entry.resolve(answer)
  }

  /** Fails each entry once the node, so far silent for `silentMs`, is so for that entry's timeout. */
  #awaitSilence(silentMs) {
    clearTimeout(this.#timer)
    const open = this.#open()
    if (!open.length) return

    const timeoutMs = Math.min(...open.map((entry) => entry.timeoutMs))
    this.#timer = setTimeout(() => {
      const cause = new Error(`silent for ${timeoutMs} ms`)
      // A request without a connection ends for all its entries. Otherwise the overdue entries
      // could still be sent, and their outcome would be unknown.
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

  /** An answer that has all its lines is read to its end, so that the connection is kept. */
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
 * Whether a refusal may be meant for the pipeline, and not for its calls. A server without that call
 * answers 400, or 403 if the key only reads, and a proxy may find it unknown or too large.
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

/** A Transact keeps the very bytes of its body, because its request id is bound to them. */
function encodeEntry({ partitionKey, query, body, traceparent }) {
  const request = body ? `"transact":${body}` : `"sk":${JSON.stringify(query.sort_key)}`
  const trace = traceparent ? `,"traceparent":${JSON.stringify(traceparent)}` : ''
  return `{"pk":${JSON.stringify(partitionKey)},${request}${trace}}`
}

const BODY_FIELD = ',"body":'

/** The body is the last field. It stays text, because `JSON.parse` would round its sums. */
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
