// Builds and sends the requests that the methods of buckets, partitions and queues share.

import { ACTIONS, checked, checkKey, DELETE, ENTRY, OPERATION } from './arguments.js'
import { Throttle } from './attempts.js'
import { identified, IDENTIFIED_WRITE, READ, RETRYABLE_WRITE, SINGLE_WRITE } from './call.js'
import { asciiBytes, joinBytes, toBase64, utf8 } from './encoding.js'
import { InvalidRequest } from './errors.js'
import { BACKOFF_MS, PAGE_SIZE, REQUEST_WAIT_MAX_MS, STOP_GRACE_MS } from './limits.js'
import { Wait } from './outage.js'
import { backoff, clamp, roundSeconds, within } from './time.js'
import { Content, encodeExpiry, encodeUnlessLarge, encodeValue } from './values.js'

/** Spaces at the start of a body with attached values, which leave room for `{"id":"…",`. */
const ROOM_FOR_ID = ' '.repeat(64)

/**
 * Writes `entries` with an InsertBatch request, and returns their versions. InsertBatch is used
 * even for one entry, because proxies resend a PUT or DELETE whose response is lost, but not a
 * POST.
 */
export function write(caller, entries, signal) {
  const onlyDeletes = entries.every((entry) => entry.ct && entry.v === null)
  const safety = onlyDeletes ? RETRYABLE_WRITE : SINGLE_WRITE
  const call = {
    method: 'POST',
    safety,
    query: { tokens: '' },
    body: `[${entries.map(encodeEntry).join(',')}]`,
    signal,
  }
  if (entries.some((entry) => entry.if)) {
    Object.assign(call, identified((id) => ({ query: { tokens: '', id } })))
  }
  return caller.call(call, ({ text }) => {
    const versions = JSON.parse(text)
    if (versions.length !== entries.length) {
      throw new TypeError('expected one version for each write')
    }
    return versions.map(({ ct, etag }) => ({ token: ct, etag }))
  })
}

/**
 * Sends `operations` as one Transact request, and returns their results. The 64-bit integers of
 * sums pass through `JSON.parse` as strings, because JavaScript numbers have only 53 bits.
 */
export function transact(caller, partitionKey, operations, options) {
  if (!operations.length) return []
  const attached = []
  const ops = operations.map((operation) => encodeOperation(operation, attached))
  const gets = operations.map(({ get }) => get)
  const sumTypes = operations.map(({ add }) => (typeof add === 'bigint' ? BigInt : Number))
  const writes = operations.some((operation) => ACTIONS.some((action) => action in operation))

  const call = transactCall(partitionKey, ops, attached, writes, options)
  return caller.call(call, ({ text }) => {
    // The pattern cannot match inside a key, where quotes are escaped.
    const { results } = JSON.parse(text.replace(/"sum":\s*(-?\d+)/g, '"sum":"$1"'))
    if (results.length !== gets.length) {
      throw new TypeError('expected one result for each operation')
    }
    return results.map(({ sk, existed, ct, etag, expires, revision, sum, v, vExpires }, index) => {
      const before = gets[index]
        ? new Content(partitionKey, { sk, v, expires: vExpires })
        : undefined
      return {
        sortKey: sk,
        existed,
        token: ct,
        etag,
        expires,
        revision,
        sum: sum && sumTypes[index](sum),
        before,
      }
    })
  })
}

/**
 * Writes an InsertBatch entry that has a condition, and returns its version. The entry is sent as a
 * transaction, which can be pipelined, and whose URL does not change with the idempotency key.
 */
export function writeIf(caller, { pk, v, ...fields }, signal) {
  const attached = []
  const action = v === null ? { delete: true } : { set: valueField(v, attached) }
  const op = stringifyWith({ ...fields, ...action }, ['set'])
  return caller.call(transactCall(pk, [op], attached, true, { signal }), ({ text }) => {
    const [{ ct, etag }] = JSON.parse(text).results
    return { token: ct, etag }
  })
}

/**
 * Builds the call for a Transact request. Each element of `ops` is the JSON of an operation, and
 * `attached` contains the bytes of their large values.
 */
function transactCall(partitionKey, ops, attached, writes, options) {
  const field = `"ops":[${ops.join(',')}]`
  const content = writes
    ? identified(transactBody(field, attached))
    : { safety: READ, body: `{${field}}` }
  const query = { transact: '' }
  return { method: 'POST', partitionKey, query, mayShare: !attached.length, ...content, ...options }
}

/** Returns the argument of `identified` for a transaction that writes. */
function transactBody(field, attached) {
  if (!attached.length) return (id) => ({ body: `{"id":"${id}",${field}}` })

  // Copy the values now, because the application may change them. Write each idempotency key into
  // the same body, so that the values are not copied again.
  const body = joinBytes([utf8(`${ROOM_FOR_ID}${field}}\0`), ...attached])
  return (id) => {
    body.set(asciiBytes(`{"id":"${id}",`.padEnd(ROOM_FOR_ID.length)))
    return { body }
  }
}

/**
 * Returns the JSON for a result of `encodeUnlessLarge` in an operation: its base64, or else its
 * length, in which case the bytes are added to `attached`.
 */
function valueField(encoded, attached) {
  if (typeof encoded === 'string') return `"${encoded}"`
  attached.push(encoded)
  return encoded.length
}

/** Applies one operation that renews or ends a lease, and returns its result. */
export async function applyOnLease(caller, partitionKey, operation, options) {
  const [result] = await transact(caller, partitionKey, [operation], {
    ...options,
    isOnLease: true,
  })
  return result
}

/**
 * Takes the items or jobs that `selection` describes, and returns them parsed by `parseEntry`. If
 * there are none, waits for some until `until`, a `performance.now` time.
 */
export async function take(caller, partitionKey, selection, { until, signal }, parseEntry) {
  for (;;) {
    const waitMs = Math.ceil(clamp(until - performance.now(), 0, REQUEST_WAIT_MAX_MS))
    const content = identified((id) => ({
      body: JSON.stringify({ id, ...selection, wait: waitMs / 1000 || undefined }),
    }))
    const wait = { waitMs, cutShort: () => [], signal }
    const call = { method: 'POST', partitionKey, query: { take: '' }, ...content, ...wait }
    try {
      const taken = await caller.call(call, ({ text }) => JSON.parse(text).items.map(parseEntry))
      if (taken.length || performance.now() >= until) return taken
    } catch (error) {
      if (!(await new Throttle(until).waitOut(error, signal))) throw error
    }
    // Back off, because a node that is shutting down responds without waiting.
    await backoff(1, BACKOFF_MS, signal)
  }
}

/**
 * Takes the items of `range` without a lease, like `take`. If `signal` is aborted while a node may
 * have received the request, puts the items back before it rejects.
 */
export async function takeItems(caller, partitionKey, range, { until, signal }) {
  signal?.throwIfAborted()
  const wait = new Wait(Infinity, signal)
  const parse = (entry) => new Content(partitionKey, entry)
  try {
    return await take(caller, partitionKey, range, { until, signal: wait.ended }, parse)
  } catch (error) {
    if (signal?.aborted && wait.inDoubtWrite) await putBack(caller, wait.inDoubtWrite, range)
    throw error
  } finally {
    wait.end()
  }
}

/**
 * Cancels an aborted take, which puts back any items that it has taken. Returns after
 * `STOP_GRACE_MS` at the latest, and leaves the request running in that case.
 */
function putBack(caller, call, selection) {
  const warn = (error) =>
    console.warn(`troupe-k2v: an aborted take may have lost its items: ${error.message}`)
  const cancel = () => closeTake(caller, call, { ...selection, cancel: true }, undefined, Object)
  return within(STOP_GRACE_MS, undefined, () => cancel().catch(warn)).catch(() => {})
}

/**
 * Finishes a take whose outcome is unknown, by retrying it with the same idempotency key but
 * without waiting. Returns whatever an earlier attempt has taken, and ensures that no attempt takes
 * anything afterwards.
 */
export function closeTake(caller, { partitionKey, query, id }, selection, signal, parseEntry) {
  const content = { safety: IDENTIFIED_WRITE, body: JSON.stringify({ id, ...selection }) }
  const call = { method: 'POST', partitionKey, query, ...content, isOnLease: true, signal }
  return caller.call(call, ({ text }) => JSON.parse(text).items.map(parseEntry))
}

/**
 * Yields the pages of a listing, up to `limit` entries in total. `fetchPage` receives the start key
 * and the page size, and returns the page's entries and the start key of the next page. The page
 * size is reduced after `ResponseTooLarge`.
 */
export async function* paginate(fetchPage, { start, limit = Infinity, pageSize = PAGE_SIZE }) {
  while (limit > 0) {
    const size = Math.min(pageSize, limit)
    let page
    try {
      ;[page, start] = await fetchPage(start, size)
    } catch (error) {
      if (error?.code !== 'ResponseTooLarge' || size === 1) throw error
      pageSize = Math.ceil(size / 4)
      continue
    }
    limit = start == null ? 0 : limit - page.length
    if (page.length) yield page
  }
}

export function batchEntry(write) {
  const { partitionKey, sortKey, value, token, condition, ...expiry } = checked(
    'an entry of write',
    write,
    ENTRY,
  )
  const entry = { pk: checkKey(partitionKey), sk: checkKey(sortKey), ct: token, if: condition }
  const what = `the entry for ${JSON.stringify(sortKey)}`
  if (token && condition) {
    throw new InvalidRequest(`${what} takes \`token\` or \`condition\`, not both`)
  }
  if (value === undefined) {
    throw new InvalidRequest(`${what} needs a \`value\`: bytes, a string, JSON data or DELETE`)
  }
  if (value !== DELETE) return { ...entry, v: encodeValue(value), ...encodeExpiry(expiry) }
  if (!token && !condition) {
    throw new InvalidRequest(`${what} deletes, and needs a \`token\` or a \`condition\``)
  }
  if (encodeExpiry(expiry)) throw new InvalidRequest(`${what} deletes, and cannot expire`)
  return { ...entry, v: null }
}

/**
 * Validates an operation, and converts it to its JSON in a Transact request. Most invalid
 * combinations of fields are left for the server to reject. Adds a large value to `attached`.
 */
function encodeOperation(operation, attached) {
  const { sortKey, condition, expiresIn, expiresAt, ...fields } = checked(
    'an operation',
    operation,
    OPERATION,
  )
  const expiry = encodeExpiry({ expiresIn, expiresAt })
  if (fields.touch && !expiry) {
    throw new InvalidRequest('touch needs `expiresIn` or `expiresAt`, which may be NEVER')
  }
  const op = { sk: checkKey(sortKey), if: condition, ...fields, ...expiry }
  if (op.touch && !op.ttl) op.expires ??= 'never'
  for (const name of ['delay', 'lease']) if (op[name]) op[name] = roundSeconds(op[name])

  if (typeof op.add === 'number') {
    // Default to safe-integer bounds, so that the server rejects a sum that a number cannot hold
    // exactly.
    if ([op.min, op.max].some((bound) => typeof bound === 'bigint')) {
      throw new InvalidRequest('the amount to add must be a bigint if `min` or `max` is a bigint')
    }
    op.min ??= Number.MIN_SAFE_INTEGER
    op.max ??= Number.MAX_SAFE_INTEGER
  }
  for (const name of ['add', 'min', 'max']) if (name in op) op[name] = String(op[name])
  for (const name of ['set', 'enqueue']) {
    if (name in op) op[name] = valueField(encodeUnlessLarge(op[name]), attached)
  }
  return stringifyWith(op, ['add', 'min', 'max', 'set', 'enqueue'])
}

/** Converts an entry of an InsertBatch request to JSON. Its `v` is base64, bytes or null. */
function encodeEntry(entry) {
  const v = entry.v instanceof Uint8Array ? toBase64(entry.v) : entry.v
  return stringifyWith({ ...entry, v: v === null ? 'null' : `"${v}"` }, ['v'])
}

/**
 * Like `JSON.stringify`, but the fields `names` of `object` contain JSON, which is inserted
 * unchanged. Clears these fields. `object` must have another field.
 *
 * `JSON.stringify` cannot write a bigint, and its search for characters to escape would take longer
 * than the base64 of a value itself.
 */
function stringifyWith(object, names) {
  let inserted = ''
  for (const name of names) {
    if (object[name] === undefined) continue
    inserted += `,"${name}":${object[name]}`
    object[name] = undefined
  }
  return `${JSON.stringify(object).slice(0, -1)}${inserted}}`
}
