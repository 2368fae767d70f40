// Converts a node's server-sent events into the changes that a watch yields.

import { Throttle } from './attempts.js'
import { inAnswer, parsing, READ } from './call.js'
import { fromBase64, utf8 } from './encoding.js'
import { isTransient, SlowDown, Unavailable } from './errors.js'
import { BACKOFF_MS, RESPONSE_BYTES_MAX } from './limits.js'
import { isReceipt } from './receipts.js'
import { backoff } from './time.js'
import { Item } from './values.js'

/**
 * Yields the changes of a watch. After a lost connection or a node failure, reconnects and resumes
 * from the last cursor.
 */
export async function* follow(caller, scope, { since, prune, receipts, signal, onInterruption }) {
  let cursor = since
  let isEstablished = false
  let failures = 0

  while (!signal?.aborted) {
    const call = watchCall(scope, cursor, prune, signal)
    let exchange
    try {
      exchange = await caller.openStream(call)
      isEstablished = true
      for await (const change of changesOf(call, exchange, cursor)) {
        const hasAdvanced = change.cursor !== cursor && ['item', 'prune'].includes(change.kind)
        if (change.kind === 'ready' || hasAdvanced) failures = 0
        cursor = change.cursor
        if (receipts || !isReceipt(change.item?.sortKey)) yield change
        else if (hasAdvanced) yield { kind: 'cursor', cursor }
      }
    } catch (error) {
      if (signal?.aborted) return
      if (error instanceof SlowDown) {
        onInterruption?.(error)
        await new Throttle(Infinity).waitOut(error, signal).catch(() => {})
        continue
      }
      if (exchange) inAnswer(exchange.response, error)
      // Give up before the first connection, because the address may be wrong. Also give up on a
      // malformed event, because skipping it would lose a change.
      if (!isEstablished || !isTransient(error) || (exchange && error.code === 'InvalidResponse')) {
        throw error
      }
      if (exchange) caller.avoid(exchange.endpoint)
      onInterruption?.(error)
    } finally {
      exchange?.close()
    }
    // The backoff rejects only if the signal is aborted, which ends the loop.
    await backoff(++failures, BACKOFF_MS, signal).catch(() => {})
  }
}

/**
 * Builds the call that opens a watch. It is a POST, because a cursor for many partitions is longer
 * than proxies allow in a URL.
 */
export function watchCall(scope, cursor, prune, signal) {
  return {
    method: 'POST',
    safety: READ,
    query: { watch: '' },
    headers: { accept: 'text/event-stream' },
    body: JSON.stringify({ ...scope, lastEventId: cursor || undefined, prune: prune || undefined }),
    waitMs: Infinity,
    signal,
  }
}

/**
 * Yields the changes from one watch connection, which was opened at `cursor`. Never returns
 * normally: throws `Unavailable` when the node ends the stream. Calls `call.onDrained`, if there is
 * one, whenever it has yielded all changes that have arrived.
 */
export async function* changesOf(call, exchange, cursor) {
  for await (const event of serverSentEvents(exchange, cursor, call.onDrained)) {
    call.signal?.throwIfAborted()
    const change = parsing(call, () => parseChange(event))
    const hasMoved = event.cursor !== cursor
    cursor = event.cursor
    if (change || hasMoved) yield change ?? { kind: 'cursor', cursor }
  }
  throw new Unavailable('the node ended the stream')
}

async function* serverSentEvents(exchange, cursor, onDrained) {
  let line = ''
  let name = ''
  let data = ''

  for (let chunk; (chunk = await exchange.read()) !== undefined;) {
    const ends = chunk.split('\n')
    const rest = ends.pop()
    for (const end of ends) {
      const [, field, value] = /^([^:\r]*):? ?([^\r]*)/.exec(line + end)
      if (field === 'event') name = value
      else if (field === 'data') data += `${value}\n`
      else if (field === 'id') cursor = value || undefined
      else if (line + end === '' || line + end === '\r') {
        yield { name, data, cursor }
        name = data = ''
      }
      line = ''
    }
    line += rest
    if (line.length + data.length > RESPONSE_BYTES_MAX) {
      throw new Unavailable(`an event exceeds ${RESPONSE_BYTES_MAX} bytes`, {
        code: 'ResponseTooLarge',
      })
    }
    onDrained?.()
  }
}

function parseChange({ name, data, cursor }) {
  if (!['item', 'reset', 'prune', 'partition', 'ready', 'error'].includes(name)) return undefined
  const body = JSON.parse(data)
  if (name === 'item') return { kind: name, item: new Item(body.pk, body), cursor }
  if (name === 'reset') {
    return {
      kind: name,
      partitionKey: body.pk,
      reason: ['new', 'expired'].includes(body.reason) ? body.reason : 'lost',
      isForeign: body.foreign === true,
      cursor,
    }
  }
  if (name === 'prune') {
    const { pk, after, upto } = body
    return { kind: name, partitionKey: pk, after, upto, isDeleted: deletedBy(body), cursor }
  }
  if (name === 'partition') return { kind: name, partitionKey: body.pk, tag: body.tag, cursor }
  if (name === 'ready') return { kind: name, cursor }
  // If the cause persists, the next connection is rejected with an HTTP status, which determines
  // the real error class.
  throw new Unavailable(`the node ended the stream: ${body.message}`, { code: body.code })
}

/**
 * Returns the `isDeleted` function of a `prune` event. A key is deleted if it is in the event's
 * range and its hash is not in `keep`. Keys are compared by their UTF-8 bytes, which differs from
 * JavaScript's string order.
 */
function deletedBy({ after, upto, keep }) {
  const [low, high] = [after, upto].map((key) => key && utf8(key))
  const hashes = new DataView(fromBase64(keep).buffer)
  const kept = new Set(
    Array.from({ length: hashes.byteLength / 8 }, (_, at) => hashes.getBigUint64(8 * at)),
  )
  const isAbove = (key, bound) => {
    const at = key.findIndex((byte, index) => byte !== bound[index])
    return at >= 0 && key[at] > (bound[at] ?? -1)
  }
  return (sortKey) => {
    const key = utf8(sortKey)
    if ((low && !isAbove(key, low)) || (high && isAbove(key, high))) return false
    const fnv1a = key.reduce(
      (hash, byte) => BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n),
      0xcbf29ce484222325n,
    )
    return !kept.has(fnv1a)
  }
}
