// The `Partition` class, with the calls on items that share a partition key.

import {
  checkCount,
  checked,
  checkKey,
  checkNotEmpty,
  checkScope,
  DELETE,
  describe,
  duration,
  isName,
  LISTING,
  listOf,
  pairsOf,
  RANGE,
  WATCH,
  WRITE,
} from './arguments.js'
import { ETAG, fitsInPath, OCTETS, READ, search, SINGLE_WRITE, TOKEN } from './call.js'
import { Conflict, InvalidRequest, PreconditionFailed } from './errors.js'
import {
  BACKOFF_MS,
  POLL_SECONDS,
  PRESIGNED_SECONDS_MAX,
  UPDATE_BACKOFF_MS,
  UPDATE_ROUNDS_MAX,
} from './limits.js'
import { paginate, takeItems, transact, write, writeIf } from './operations.js'
import { isReceipt, skipReceipts } from './receipts.js'
import { IS_NODE } from './runtime.js'
import { after, backoff, clamp } from './time.js'
import { encodeExpiry, encodeUnlessLarge, encodeValue, Item } from './values.js'
import { follow } from './watch.js'

const AS_JSON = { accept: 'application/json' }
/**
 * The headers of an item's read. They let a node send a single value as raw bytes, which need no
 * decoding. `fetch` gets JSON, because it does not always reveal whether a body was truncated.
 */
const READ_HEADERS = IS_NODE ? { accept: `${OCTETS}, application/json` } : AS_JSON

export class Partition {
  #caller

  constructor(caller, key) {
    this.#caller = caller
    this.key = key
  }

  /**
   * Returns the partition's `Caller`, for the classes that are built on a partition. Throws if
   * `partition` is not a `Partition`, naming `owner` in the message.
   */
  static callerOf(partition, owner) {
    if (partition instanceof Partition) return partition.#caller
    throw new InvalidRequest(
      `${owner} takes the result of \`bucket.partition(key)\`, not ${describe(partition)}`,
    )
  }

  get [Symbol.toStringTag]() {
    return 'Partition'
  }

  async get(sortKey, options) {
    checkCount('get', arguments, 2)
    return this.#read(sortKey, checked('get', options, ['signal']))
  }

  async getMany(sortKeys, options) {
    checkCount('getMany', arguments, 2)
    const keys = listOf('getMany', sortKeys)
    const reads = [...new Set(keys)].map((sortKey) => ({ sortKey, get: true }))
    const results = await this.transact(reads, checked('getMany', options, ['signal']))
    const items = new Map(
      results.map((
        { sortKey, before, token, etag },
      ) => [sortKey, Object.assign(before, { token, etag })]),
    )
    return keys.map((key) => items.get(key))
  }

  async poll(sortKey, token, options) {
    checkCount('poll', arguments, 3)
    options = checked('poll', options, ['timeoutSeconds', 'signal'])
    const { timeoutSeconds = POLL_SECONDS.usual, signal } = options
    if (!isName(token)) {
      throw new InvalidRequest(`poll needs the token of a read or a write, not ${describe(token)}`)
    }

    const until = after(timeoutSeconds)
    for (;;) {
      const secondsLeft = Math.ceil((until - performance.now()) / 1000)
      const timeout = clamp(secondsLeft, 1, POLL_SECONDS.longest)
      const query = { causality_token: token, timeout }
      const item = await this.#read(sortKey, { signal, waitMs: timeout * 1000 }, query)
      if (item || performance.now() >= until) return item

      // Back off, because a node that is shutting down responds early.
      await backoff(1, BACKOFF_MS, signal)
    }
  }

  async set(sortKey, value, options) {
    checkCount('set', arguments, 3)
    return versionOf(await this.#apply({ sortKey, set: value, ...checked('set', options, WRITE) }))
  }

  async setMany(entries, options) {
    checkCount('setMany', arguments, 2)
    const { signal, ...expiry } = checked('setMany', options, WRITE)
    const pairs = pairsOf('setMany', entries)
    const writes = pairs.map(([sortKey, set]) => ({ sortKey, set, ...expiry }))
    return (await this.transact(writes, { signal })).map(versionOf)
  }

  async delete(sortKey, options) {
    checkCount('delete', arguments, 2)
    const { token, etag, signal } = checked('delete', options, ['token', 'etag', 'signal'])
    if (token && etag) throw new InvalidRequest('delete takes `token` or `etag`, not both')
    if (token) return this.#write(sortKey, { v: null, ct: token }, signal)
    return (await this.#apply({ sortKey, delete: true, ...(etag && { condition: etag }), signal }))
      .existed
  }

  async pop(sortKey, options) {
    checkCount('pop', arguments, 2)
    return (await this.#apply({
      sortKey,
      get: true,
      delete: true,
      ...checked('pop', options, ['signal']),
    })).before
  }

  async incr(sortKey, options) {
    checkCount('incr', arguments, 2)
    const { by = 1, ...rest } = checked('incr', options, ['by', 'min', 'max', ...WRITE])
    return (await this.#apply({ sortKey, add: by, ...rest })).sum
  }

  async touch(sortKey, options) {
    checkCount('touch', arguments, 2)
    return (await this.#apply({ sortKey, touch: true, ...checked('touch', options, WRITE) }))
      .existed
  }

  async transact(operations, options) {
    checkCount('transact', arguments, 2)
    return transact(
      this.#caller,
      this.key,
      listOf('transact', operations),
      checked('transact', options, ['deadlineSeconds', 'signal']),
    )
  }

  async insert(sortKey, value, options) {
    checkCount('insert', arguments, 3)
    const { token, signal, ...expiry } = checked('insert', options, ['token', ...WRITE])
    return this.#write(
      sortKey,
      { v: encodeValue(value), ...encodeExpiry(expiry), ct: token },
      signal,
    )
  }

  async create(sortKey, value, options) {
    checkCount('create', arguments, 3)
    const { signal, ...expiry } = checked('create', options, WRITE)
    return this.#write(
      sortKey,
      { v: encodeUnlessLarge(value), ...encodeExpiry(expiry), if: 'absent' },
      signal,
    )
  }

  async replace(sortKey, value, options) {
    checkCount('replace', arguments, 3)
    const { etag, signal, ...expiry } = checked('replace', options, ['etag', ...WRITE])
    if (!etag) throw new InvalidRequest('replace needs the option `etag`')
    return this.#write(
      sortKey,
      { v: encodeUnlessLarge(value), ...encodeExpiry(expiry), if: etag },
      signal,
    )
  }

  async update(sortKey, change, options) {
    checkCount('update', arguments, 3)
    const { signal, ...expiry } = checked('update', options, WRITE)
    const successor = successorBy('update', change, encodeExpiry(expiry))
    for (let rounds = 1;; rounds++) {
      const item = await this.get(sortKey, { signal })
      const { value, entry } = await successor(item)
      try {
        await this.#write(sortKey, { ...entry, if: item.etag }, signal)
        return value
      } catch (error) {
        if (!(error instanceof PreconditionFailed) || rounds === UPDATE_ROUNDS_MAX) throw error
      }
      await backoff(rounds, UPDATE_BACKOFF_MS, signal)
    }
  }

  async resolve(sortKey, merge, options) {
    checkCount('resolve', arguments, 3)
    const { signal, ...expiry } = checked('resolve', options, WRITE)
    const successor = successorBy('resolve', merge, encodeExpiry(expiry))
    for (let rounds = 0; rounds < UPDATE_ROUNDS_MAX; rounds++) {
      const item = await this.get(sortKey, { signal })
      if (item.values.length + Number(item.hasTombstone) <= 1) return item
      const { entry } = await successor(item)
      await this.#write(sortKey, { ...entry, ct: item.token }, signal)
      if (rounds) await backoff(rounds, UPDATE_BACKOFF_MS, signal)
    }
    throw new Conflict(`other writers keep adding values to ${JSON.stringify(sortKey)}`)
  }

  async take(options) {
    checkCount('take', arguments, 1)
    const { wait = 0, signal, ...range } = checked('take', options, [
      ...RANGE,
      'reverse',
      'limit',
      'wait',
      'signal',
    ])
    checkNotEmpty('take', range, RANGE)
    return takeItems(this.#caller, this.key, range, { until: after(wait), signal })
  }

  async deleteRange(options) {
    checkCount('deleteRange', arguments, 1)
    options = checked('deleteRange', options, [...RANGE, 'all', 'signal'])
    checkScope('deleteRange', options, RANGE, 'all')
    const { prefix, start, end, signal } = options
    const body = JSON.stringify([{ partitionKey: this.key, prefix, start, end, ordered: true }])
    const call = { method: 'POST', safety: SINGLE_WRITE, query: { delete: '' }, body, signal }
    return this.#caller.call(call, ({ text }) => JSON.parse(text)[0].deletedItems)
  }

  async *pages(options) {
    checkCount('pages', arguments, 1)
    const { conflictsOnly, ...listing } = checked('a listing', options, [
      ...LISTING,
      'conflictsOnly',
      'receipts',
    ])
    yield* this.#list(listing, { conflictsOnly, etags: true }, (entry) => new Item(this.key, entry))
  }

  async *keys(options) {
    checkCount('keys', arguments, 1)
    for await (
      const page of this.#list(
        checked('keys', options, [...LISTING, 'receipts']),
        { keysOnly: true },
        ({ sk }) => sk,
      )
    ) yield* page
  }

  async *items(options) {
    checkCount('items', arguments, 1)
    for await (const page of this.pages(options)) yield* page
  }

  watch(options) {
    checkCount('watch', arguments, 1)
    return follow(this.#caller, { partitions: [this.key] }, checked('watch', options, WATCH))
  }

  async presign(sortKey, options) {
    checkCount('presign', arguments, 2)
    const { method = 'GET', expiresIn = 3600 } = checked('presign', options, [
      'method',
      'expiresIn',
    ])
    const seconds = Math.ceil(duration(expiresIn))
    if (seconds > PRESIGNED_SECONDS_MAX) {
      throw new InvalidRequest(
        `a presigned URL is valid for at most ${PRESIGNED_SECONDS_MAX} seconds`,
      )
    }
    return this.#caller.presign(method, this.key, checkKey(sortKey), seconds)
  }

  /**
   * Reads an item. If `poll` contains the query parameters of a poll, waits for a change, and
   * returns undefined if there was none.
   */
  #read(sortKey, { signal, waitMs }, poll = {}) {
    const query = { sort_key: checkKey(sortKey), ...poll }
    const call = {
      method: 'GET',
      safety: READ,
      partitionKey: this.key,
      query,
      headers: READ_HEADERS,
      mayShare: true,
      waitMs,
      cutShort: () => undefined,
      signal,
    }
    return this.#caller.call(call, (answer) => {
      if (answer.status === 304) return undefined
      const ct = answer.headers.get(TOKEN)
      const etag = answer.headers.get(ETAG)
      if (!ct || !etag) throw new TypeError(`the header ${TOKEN} or ${ETAG} is missing`)
      const v = valuesIn(answer, call)
      const times = answer.headers.get('x-troupe-expires')?.split(',')
      const expires = times?.map((time) => (time.trim() === 'never' ? null : Number(time)))
      return new Item(this.key, { sk: sortKey, v, expires, ct, etag })
    })
  }

  #list({ prefix, end, reverse, receipts, signal, ...paging }, flags, parseEntry) {
    const parse = ({ text }) => {
      const [{ items, nextStart }] = JSON.parse(text)
      if (receipts || isReceipt(prefix)) return [items.map(parseEntry), nextStart]
      const page = items.filter(({ sk }) => !isReceipt(sk))
      return [page.map(parseEntry), skipReceipts(nextStart, reverse)]
    }
    const query = { partitionKey: this.key, prefix, end, reverse, ...flags }
    return paginate(
      (start, limit) => this.#caller.call(search([{ ...query, start, limit }], signal), parse),
      paging,
    )
  }

  async #apply({ signal, ...operation }) {
    const [result] = await this.transact([operation], { signal })
    return result
  }

  async #write(sortKey, fields, signal) {
    const entry = { pk: this.key, sk: checkKey(sortKey), ...fields }
    if (entry.if && fitsInPath(this.key)) return writeIf(this.#caller, entry, signal)
    const [version] = await write(this.#caller, [entry], signal)
    return version
  }
}

/** Returns the values in the response to `call`, which reads an item, in the form for `Item`. */
function valuesIn({ status, headers, text, bytes }, call) {
  if (status === 404) return []
  if (status === 204) return [null]
  if (!bytes) return JSON.parse(text)
  if (headers.get('content-length') || headers.get('transfer-encoding')) return [bytes]

  // Unlike raw bytes, JSON shows whether it is complete, so the retry asks for JSON.
  call.headers = AS_JSON
  throw new TypeError('a proxy has removed the length of the value')
}

function versionOf({ token, etag }) {
  return { token, etag }
}

/**
 * Wraps `change`, the callback of `update` or `resolve`. The wrapper takes an item, and returns the
 * callback's `value` and the InsertBatch `entry` that stores it.
 */
function successorBy(method, change, expiry) {
  if (typeof change !== 'function') {
    throw new InvalidRequest(`${method} takes a function, not ${describe(change)}`)
  }
  return async (item) => {
    const kept = item.exists && !item.expires.includes(null)
      ? { expires: Math.max(...item.expires) }
      : {}
    const value = await change(item)
    if (value == null) {
      throw new InvalidRequest(
        `the function of ${method} returned ${value}: return the new value, or DELETE`,
      )
    }
    return {
      value,
      entry: value === DELETE ? { v: null } : { v: encodeUnlessLarge(value), ...(expiry ?? kept) },
    }
  }
}
