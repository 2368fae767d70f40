// @ts-self-types="./troupe-k2v.d.ts"
// A client for the K2V API of Troupe, on fetch and Web Crypto. troupe-k2v.d.ts documents everything that is exported.

// --- Limits. Times are in milliseconds.

/** How long a node may be silent during a call. Then the attempt has failed. */
const TIMEOUT = 30_000
/** Timeout and deadline grow by the time that a request's body takes at this pace, the slowest that a node accepts. */
const UPLOAD_BYTES_PER_SECOND_MIN = 8 << 10
/** How long a probe may take: long enough for one lost SYN. */
const PROBE_TIMEOUT = 3_000
/** How long a call with a request id is repeated unless it is told, and how long the cluster keeps its outcome. */
const DEADLINE = { usual: 60_000, longest: 600_000 }
/**
 * The first attempt gets this `share` of the deadline, but at least `shortest`, so that a silent node leaves time for others.
 * Later ones get twice as much, in case all nodes are slow.
 */
const ATTEMPT_TIME = { share: 1 / 4, shortest: 1_000 }
/** A longer wait for items or a lock is made of several requests: a repeated one waits anew, within the same deadline. */
const REQUEST_WAIT_MAX = 20_000
/** If a node's `Date` differs by more from this machine's time, the node's time is used. */
const CLOCK_SKEW_MAX = 30_000
/** How much silence may follow a lock's or a queue's `wait`. Then `OutcomeUnknown` is thrown. */
const WAIT_GRACE = 10_000
/** The lease of a lock or a job unless it is told. */
const LEASE_SECONDS = 30
/** Attempts of a call without a request id, or of a client that has never reached a node. The last error is thrown. */
const ATTEMPTS_MAX = 5
/** The bound of the random pause between attempts doubles from `base` up to `longest`. */
const BACKOFF = { base: 100, longest: 5_000 }
/** The bounds of a 429's `Retry-After`. A waiting watch or worker must notice a raised limit. */
const RETRY_AFTER_SECONDS = { shortest: 1, longest: 3600 }
/** The bound of the random time that is added to it, so that refused calls return apart. */
const THROTTLE_SPREAD = { base: 500, longest: 5_000 }
/** If one of several endpoints has not answered for this long, a probe shows whether its calls move to another. */
const SILENCE_MAX = 1_000
/** The same during a poll, a watch or a waiting take, which are silent by design. */
const POLL_SILENCE_MAX = 10_000
/** How much sooner than the next an endpoint is probed: if it is `silent`, and to find the `nearest`. */
const HEAD_START = { silent: 250, nearest: 10 }
/** The pause between two searches for the nearest endpoint doubles from `SILENCE_MAX` up to this. */
const SURVEY_PAUSE_MAX = 30_000
/** A watch reconnects if it receives nothing for this long, not even the comments that keep it alive. */
const WATCH_SILENCE_MAX = 45_000
/** How often `update` and `resolve` write before they give up against other writers. */
const UPDATE_ROUNDS_MAX = 64
/** The pauses between their rounds. The first is about as long as a write. */
const UPDATE_BACKOFF = { base: 10, longest: 1_000 }
/** How many entries a listing asks for at a time. */
const PAGE_SIZE = 1_000
/** The largest response or event. Listings then ask for smaller pages, and other calls fail with `ResponseTooLarge`. */
const RESPONSE_BYTES_MAX = 64 << 20
/** The longest life of a presigned URL that a server accepts. */
const PRESIGNED_SECONDS_MAX = 604_800
/** How long a poll waits unless it is told, and the longest wait that a server accepts. */
const POLL_TIMEOUT = { usual: 300_000, longest: 600_000 }
/** The longest `timeout` and `lease`: a day. A timer of more than 24 days would fire at once. */
const TIMEOUT_MAX = 86_400_000
/** The longest delay of a job that a server accepts. */
const DELAY_DAYS_MAX = 3650
/** An earlier `expiresAt`, in Unix seconds, is a duration given by mistake. Its value would be gone at once. */
const EXPIRES_AT_MIN = 1_000_000_000
/** The longest `expiresIn` of a value and of a delegation. A longer one is a Unix time given by mistake. */
const EXPIRES_IN_MAX = {
  value: { seconds: 30 * 366 * 86_400, text: '30 years (see also `expiresAt` and NEVER)' },
  delegation: { seconds: 366 * 86_400, text: 'a year' },
}
/**
 * The watches and polls that the pages of a site may have open at one endpoint. Further ones fail with `TooManyWaits`.
 * A browser queues all requests beyond six with HTTP/1.1, and beyond 100 with HTTP/2, which it speaks only over TLS.
 */
const BROWSER_WAITS_MAX = { 'http:': 4, 'https:': 90 }

// --- Errors

export class K2VError extends Error {
  constructor(message, { code = '', status, ...options } = {}) {
    super(message, options)
    this.code = code
    this.status = status
  }
}

export class InvalidRequest extends K2VError {
  name = 'InvalidRequest'
}

export class Denied extends K2VError {
  name = 'Denied'
}

export class PreconditionFailed extends K2VError {
  name = 'PreconditionFailed'

  constructor(message, failed) {
    super(message, { code: 'PreconditionFailed', status: 412 })
    this.failed = failed
  }
}

export class Unavailable extends K2VError {
  name = 'Unavailable'
}

export class SlowDown extends Unavailable {
  name = 'SlowDown'

  constructor(message, retryAfter) {
    super(message, { code: 'SlowDown', status: 429 })
    this.retryAfter = retryAfter
  }
}

export class OutcomeUnknown extends K2VError {
  name = 'OutcomeUnknown'
}

export class Conflict extends K2VError {
  name = 'Conflict'
}

export class LockTimeout extends K2VError {
  name = 'LockTimeout'
}

export class LockLost extends K2VError {
  name = 'LockLost'
}

// --- Buckets and partitions

export const DELETE = Symbol('DELETE')
export const NEVER = Symbol('NEVER')

export class Bucket {
  #caller

  constructor(options) {
    checkCount('Bucket', arguments, 1)
    const { url, ...given } = checked('Bucket', options, BUCKET)
    const { bucket, endpoints, credentials, ...settings } = { ...(url && parseUrl(url)), ...given }
    if (!bucket || !endpoints || !credentials) {
      throw new InvalidRequest('a Bucket needs a whole `url`, or the options `bucket`, `endpoints` and `credentials`')
    }
    if (bucket.includes('://')) throw new InvalidRequest("the bucket's name is a URL: give that as the option `url`")
    this.name = bucket
    const list = typeof endpoints === 'string' ? endpoints.split(',') : endpoints
    this.#caller = new Caller(bucket, list.map(parseEndpoint), credentials, settings)
  }

  static fromEnv(options) {
    checkCount('fromEnv', arguments, 1)
    const optional = (name) => (globalThis.Deno ? Deno.env.get(name) : globalThis.process?.env[name])?.trim() || undefined
    const { url, ...given } = checked('fromEnv', options, BUCKET)
    const named = (url ?? optional('K2V_URL')) && parseUrl(url ?? optional('K2V_URL'))
    if (named && !url) checkAgreement(named, !given.endpoints && optional('K2V_ENDPOINT'), !given.bucket && optional('K2V_BUCKET'))
    options = { ...named, ...given }
    const required = (name) => {
      if (optional(name)) return optional(name)
      throw new InvalidRequest(`${name} is not set: \`troupe dev\` prints the variables that a client needs`)
    }
    return new Bucket({
      ...options,
      endpoints: options.endpoints ?? required('K2V_ENDPOINT'),
      bucket: options.bucket ?? required('K2V_BUCKET'),
      region: options.region ?? optional('AWS_REGION'),
      credentials: options.credentials ?? {
        accessKeyId: required('AWS_ACCESS_KEY_ID'),
        secretAccessKey: required('AWS_SECRET_ACCESS_KEY'),
        sessionToken: optional('AWS_SESSION_TOKEN'),
      },
    })
  }

  partition(key) {
    checkCount('partition', arguments, 1)
    return new Partition(this.#caller, checkKey(key))
  }

  async write(writes, options) {
    checkCount('write', arguments, 2)
    const { signal } = checked('write', options, ['signal'])
    return write(this.#caller, listOf('write', writes).map(batchEntry), signal)
  }

  async read(keys, options) {
    checkCount('read', arguments, 2)
    const { signal } = checked('read', options, ['signal'])
    const queries = listOf('read', keys).map((pair) => {
      if (!isPair(pair)) throw new InvalidRequest('read takes pairs of a partition key and a sort key')
      return { partitionKey: checkKey(pair[0]), start: checkKey(pair[1]), singleItem: true, etags: true }
    })
    const first = ({ partitionKey, items }) => (items.length ? new Item(partitionKey, items[0]) : undefined)
    return this.#caller.call(search(queries, signal), ({ text }) => JSON.parse(text).map(first))
  }

  async *partitions(options) {
    checkCount('partitions', arguments, 1)
    const { prefix, end, reverse, signal, ...paging } = checked('partitions', options, LISTING)
    const parse = ({ text }) => {
      const { partitionKeys, nextStart } = JSON.parse(text)
      return [partitionKeys.map(({ pk, ...counters }) => ({ partitionKey: pk, ...counters })), nextStart]
    }
    const fetchPage = (start, limit) =>
      this.#caller.call({ method: 'GET', safety: READ, query: { prefix, start, end, reverse, limit }, signal }, parse)
    for await (const page of paginate(fetchPage, paging)) yield* page
  }

  watch(scope, options) {
    checkCount('watch', arguments, 2)
    if (Array.isArray(scope)) {
      if (!scope.length) throw new InvalidRequest('watch needs at least one partition key')
      return follow(this.#caller, { partitions: Array.from(scope, checkKey) }, checked('watch', options, WATCH))
    }
    if (options !== undefined) throw new InvalidRequest('watch takes an array of partition keys and options, or only options')
    options = checked('watch', scope, ['prefix', 'allPartitions', ...WATCH])
    checkScope('watch', options, ['prefix'], 'allPartitions')
    return follow(this.#caller, { prefix: options.prefix }, options)
  }

  async delegate(options) {
    checkCount('delegate', arguments, 1)
    options = checked('delegate', options, ['expiresIn', 'prefix', 'allPartitions', 'read', 'write', ...LIMITS])
    checkScope('delegate', options, ['prefix'], 'allPartitions')
    const { expiresIn, prefix, allPartitions, read = true, write = false } = options
    const { accessKeyId, secretAccessKey, sessionToken: parentToken } = await this.#caller.credentials()
    if (parentToken) throw new InvalidRequest('temporary credentials cannot delegate: use the access key itself')
    const issued = this.#caller.now().getTime()
    const expires = Math.floor(issued / 1000) + Math.ceil(lifetime(expiresIn, 'delegation'))
    const scope = { bucket: this.name, prefix, allPartitions: allPartitions || undefined }
    const limits = Object.fromEntries(LIMITS.map((name) => [name, options[name]]))
    const policy = jsonBytes({ expires, ...scope, read, write, issued, ...limits })
    const sessionToken = toBase64(policy).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '')
    const secret = await hmac(utf8(secretAccessKey), `troupe-delegation-v1\n${sessionToken}`)
    return { accessKeyId, secretAccessKey: hex(secret), sessionToken }
  }

  async revoke(prefix, options) {
    checkCount('revoke', arguments, 2)
    const { signal } = checked('revoke', options, ['signal'])
    if (!isName(prefix)) throw new InvalidRequest(`revoke takes a prefix that is not empty, not ${describe(prefix)}`)
    const body = jsonBytes({ prefix, now: this.#caller.now().getTime() })
    await this.#caller.call({ method: 'POST', safety: REPEATABLE_WRITE, query: { revoke: '' }, body, signal }, ({ status }) => {
      if (status !== 204) throw new TypeError(`its status is ${status}`)
    })
  }
}

class Partition {
  #caller

  constructor(caller, key) {
    this.#caller = caller
    this.key = key
  }

  /** For the classes that are built on a partition. Throws if `owner` was given something else. */
  static callerOf(partition, owner) {
    if (partition instanceof Partition) return partition.#caller
    throw new InvalidRequest(`${owner} takes the result of \`bucket.partition(key)\`, not ${describe(partition)}`)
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
    const items = new Map(results.map(({ sortKey, before, token, etag }) => [sortKey, Object.assign(before, { token, etag })]))
    return keys.map((key) => items.get(key))
  }

  async poll(sortKey, token, options) {
    checkCount('poll', arguments, 3)
    const { timeout = POLL_TIMEOUT.usual, signal } = checked('poll', options, ['timeout', 'signal'])
    if (!isName(token)) throw new InvalidRequest(`poll needs the token of a read or a write, not ${describe(token)}`)
    if (timeout > POLL_TIMEOUT.longest) throw new InvalidRequest(`a poll waits at most ${POLL_TIMEOUT.longest} ms: poll in a loop`)
    const seconds = Math.ceil(timeout / 1000)
    return this.#read(sortKey, { signal, wait: seconds * 1000 }, { causality_token: token, timeout: seconds })
  }

  async set(sortKey, value, options) {
    checkCount('set', arguments, 3)
    return versionOf(await this.#apply({ sortKey, set: value, ...checked('set', options, WRITE) }))
  }

  async setMany(entries, options) {
    checkCount('setMany', arguments, 2)
    const { signal, ...expiry } = checked('setMany', options, WRITE)
    const pairs = isPlainObject(entries) && !entries[Symbol.iterator] ? Object.entries(entries) : listOf('setMany', entries)
    if (!pairs.every(isPair)) throw new InvalidRequest('setMany takes an object, a Map, or pairs of a sort key and a value')
    const writes = pairs.map(([sortKey, set]) => ({ sortKey, set, ...expiry }))
    return (await this.transact(writes, { signal })).map(versionOf)
  }

  async delete(sortKey, options) {
    checkCount('delete', arguments, 2)
    const { token, etag, signal } = checked('delete', options, ['token', 'etag', 'signal'])
    if (token && etag) throw new InvalidRequest('delete takes `token` or `etag`, not both')
    if (token) return this.#write(sortKey, { v: null, ct: token }, signal)
    return (await this.#apply({ sortKey, delete: true, ...(etag && { condition: etag }), signal })).existed
  }

  async pop(sortKey, options) {
    checkCount('pop', arguments, 2)
    return (await this.#apply({ sortKey, get: true, delete: true, ...checked('pop', options, ['signal']) })).before
  }

  async incr(sortKey, options) {
    checkCount('incr', arguments, 2)
    const { by = 1, ...rest } = checked('incr', options, ['by', 'min', 'max', ...WRITE])
    return (await this.#apply({ sortKey, add: by, ...rest })).sum
  }

  async touch(sortKey, options) {
    checkCount('touch', arguments, 2)
    return (await this.#apply({ sortKey, touch: true, ...checked('touch', options, WRITE) })).existed
  }

  async transact(operations, options) {
    checkCount('transact', arguments, 2)
    return transact(this.#caller, this.key, listOf('transact', operations), checked('transact', options, ['deadline', 'signal']))
  }

  async insert(sortKey, value, options) {
    checkCount('insert', arguments, 3)
    const { token, signal, ...expiry } = checked('insert', options, ['token', ...WRITE])
    return this.#write(sortKey, { v: encodeValue(value), ...encodeExpiry(expiry), ct: token }, signal)
  }

  async create(sortKey, value, options) {
    checkCount('create', arguments, 3)
    const { signal, ...expiry } = checked('create', options, WRITE)
    return this.#write(sortKey, { v: encodeValue(value), ...encodeExpiry(expiry), if: 'absent' }, signal)
  }

  async replace(sortKey, value, options) {
    checkCount('replace', arguments, 3)
    const { etag, signal, ...expiry } = checked('replace', options, ['etag', ...WRITE])
    if (!etag) throw new InvalidRequest('replace needs the option `etag`')
    return this.#write(sortKey, { v: encodeValue(value), ...encodeExpiry(expiry), if: etag }, signal)
  }

  async update(sortKey, change, options) {
    checkCount('update', arguments, 3)
    const { signal, ...expiry } = checked('update', options, WRITE)
    const successor = successorBy('update', change, encodeExpiry(expiry))
    for (let rounds = 1; ; rounds++) {
      const item = await this.get(sortKey, { signal })
      const { value, entry } = await successor(item)
      try {
        await this.#write(sortKey, { ...entry, if: item.etag }, signal)
        return value
      } catch (error) {
        if (!(error instanceof PreconditionFailed) || rounds === UPDATE_ROUNDS_MAX) throw error
      }
      await backoff(rounds, UPDATE_BACKOFF, signal)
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
      if (rounds) await backoff(rounds, UPDATE_BACKOFF, signal)
    }
    throw new Conflict(`other writers keep adding values to ${JSON.stringify(sortKey)}`)
  }

  async take(options) {
    checkCount('take', arguments, 1)
    const { wait = 0, signal, ...range } = checked('take', options, [...RANGE, 'reverse', 'limit', 'wait', 'signal'])
    checkNotEmpty('take', range, RANGE)
    return take(this.#caller, this.key, range, { until: after(wait), signal }, (entry) => new Content(this.key, entry))
  }

  async deleteRange(options) {
    checkCount('deleteRange', arguments, 1)
    options = checked('deleteRange', options, [...RANGE, 'all', 'signal'])
    checkScope('deleteRange', options, RANGE, 'all')
    const { prefix, start, end, signal } = options
    const body = jsonBytes([{ partitionKey: this.key, prefix, start, end }])
    const call = { method: 'POST', safety: SINGLE_WRITE, query: { delete: '' }, body, signal }
    return this.#caller.call(call, ({ text }) => JSON.parse(text)[0].deletedItems)
  }

  async *pages(options) {
    checkCount('pages', arguments, 1)
    const { conflictsOnly, ...listing } = checked('a listing', options, [...LISTING, 'conflictsOnly'])
    yield* this.#list(listing, { conflictsOnly, etags: true }, (entry) => new Item(this.key, entry))
  }

  async *keys(options) {
    checkCount('keys', arguments, 1)
    for await (const page of this.#list(checked('keys', options, LISTING), { keysOnly: true }, ({ sk }) => sk)) yield* page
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
    const { method = 'GET', expiresIn = 3600 } = checked('presign', options, ['method', 'expiresIn'])
    const seconds = Math.ceil(duration(expiresIn))
    if (seconds > PRESIGNED_SECONDS_MAX) {
      throw new InvalidRequest(`a presigned URL is valid for at most ${PRESIGNED_SECONDS_MAX} seconds`)
    }
    return this.#caller.presign(method, this.key, checkKey(sortKey), seconds)
  }

  /** Reads an item. With the parameters of a poll, the result is undefined if the item has not changed. */
  #read(sortKey, { signal, wait }, poll = {}) {
    const query = { sort_key: checkKey(sortKey), ...poll }
    const headers = { accept: 'application/json' }
    const call = { method: 'GET', safety: READ, partitionKey: this.key, query, headers, wait, signal }
    return this.#caller.call(call, (answer) => {
      if (answer.status === 304) return undefined
      const [ct, etag] = [answer.headers.get(TOKEN), answer.headers.get(ETAG)]
      if (!ct || !etag) throw new TypeError(`the header ${TOKEN} or ${ETAG} is missing`)
      const v = answer.status === 404 ? [] : JSON.parse(answer.text)
      const times = answer.headers.get('x-troupe-expires')?.split(',')
      const expires = times?.map((time) => (time.trim() === 'never' ? null : Number(time)))
      return new Item(this.key, { sk: sortKey, v, expires, ct, etag })
    })
  }

  #list({ prefix, end, reverse, signal, ...paging }, flags, parseEntry) {
    const parse = ({ text }) => {
      const [{ items, nextStart }] = JSON.parse(text)
      return [items.map(parseEntry), nextStart]
    }
    const query = { partitionKey: this.key, prefix, end, reverse, ...flags }
    return paginate((start, limit) => this.#caller.call(search([{ ...query, start, limit }], signal), parse), paging)
  }

  async #apply({ signal, ...operation }) {
    const [result] = await this.transact([operation], { signal })
    return result
  }

  async #write(sortKey, entry, signal) {
    const [version] = await write(this.#caller, [{ pk: this.key, sk: checkKey(sortKey), ...entry }], signal)
    return version
  }
}

/** An InsertBatch, also for one entry: proxies send a PUT or DELETE again if its answer is lost, but not a POST. */
function write(caller, entries, signal) {
  const safety = entries.every((entry) => entry.ct) ? REPEATABLE_WRITE : SINGLE_WRITE
  const call = { method: 'POST', safety, query: { tokens: '' }, body: jsonBytes(entries), signal }
  if (entries.some((entry) => entry.if)) Object.assign(call, identified((id) => ({ query: { tokens: '', id } })))
  return caller.call(call, ({ text }) => {
    const versions = JSON.parse(text)
    if (versions.length !== entries.length) throw new TypeError('it does not have one version for each write')
    return versions.map(({ ct, etag }) => ({ token: ct, etag }))
  })
}

/** JSON's numbers have 53 bits in JavaScript, so the integers of additions pass `stringify` and `parse` in quotes. */
function transact(caller, partitionKey, operations, { deadline, signal }) {
  if (!operations.length) return []
  const ops = operations.map(encodeOperation)
  const sumTypes = operations.map(({ add }) => (typeof add === 'bigint' ? BigInt : Number))
  // Neither pattern matches within a key, because there its quotes would be escaped.
  const encode = (id) => ({ body: utf8(JSON.stringify({ id, ops }).replace(/"(add|min|max)":"(-?\d+)"/g, '"$1":$2')) })
  const writes = operations.some((operation) => ACTIONS.some((action) => action in operation))
  const content = writes ? identified(encode) : { safety: READ, ...encode() }
  return caller.call({ method: 'POST', partitionKey, query: { transact: '' }, ...content, deadline, signal }, ({ text }) => {
    const { results } = JSON.parse(text.replace(/"sum":\s*(-?\d+)/g, '"sum":"$1"'))
    if (results.length !== ops.length) throw new TypeError('it does not have one result for each operation')
    return results.map(({ sk, existed, ct, etag, expires, revision, sum, v, vExpires }, index) => {
      const before = ops[index].get ? new Content(partitionKey, { sk, v, expires: vExpires }) : undefined
      return { sortKey: sk, existed, token: ct, etag, expires, revision, sum: sum && sumTypes[index](sum), before }
    })
  })
}

/** Takes what `selection` names. If there is nothing, it waits for it `until` a time of `performance.now`. */
async function take(caller, partitionKey, selection, { until, signal }, parseEntry) {
  for (;;) {
    const wait = Math.ceil(clamp(until - performance.now(), 0, REQUEST_WAIT_MAX))
    const content = identified((id) => ({ body: jsonBytes({ id, ...selection, wait: wait / 1000 || undefined }) }))
    const call = { method: 'POST', partitionKey, query: { take: '' }, ...content, wait, signal }
    try {
      const taken = await caller.call(call, ({ text }) => JSON.parse(text).items.map(parseEntry))
      if (taken.length || performance.now() >= until) return taken
    } catch (error) {
      if (!(await new Throttle(until).waitOut(error, signal))) throw error
    }
    // A node that is stopping answers without waiting.
    await backoff(1, BACKOFF, signal)
  }
}

function versionOf({ token, etag }) {
  return { token, etag }
}

/** Wraps the function of `update` or `resolve`. The result has its value for an item, and the entry that stores it. */
function successorBy(method, change, expiry) {
  if (typeof change !== 'function') throw new InvalidRequest(`${method} takes a function, not ${describe(change)}`)
  return async (item) => {
    const kept = item.exists && !item.expires.includes(null) ? { expires: Math.max(...item.expires) } : {}
    const value = await change(item)
    if (value == null) throw new InvalidRequest(`the function of ${method} returned ${value}: return the new value, or DELETE`)
    return { value, entry: value === DELETE ? { v: null } : { v: encodeValue(value), ...(expiry ?? kept) } }
  }
}

/** `fetchPage` takes the first key and the size of a page, and returns its entries and the key of the next page. */
async function* paginate(fetchPage, { start, limit = Infinity, pageSize = PAGE_SIZE }) {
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

// --- Items and values

class Content {
  constructor(partitionKey, { sk, v, expires }) {
    this.partitionKey = partitionKey
    this.sortKey = sk
    this.values = v.filter((value) => value !== null).map(fromBase64)
    this.expires = v.flatMap((value, index) => (value === null ? [] : [expires?.[index] ?? null]))
    this.hasTombstone = v.includes(null)
  }

  get exists() {
    return this.values.length > 0
  }

  value() {
    checkCount('value', arguments, 0)
    if (this.values.length <= 1) return this.values[0]
    const what = `${JSON.stringify(this.sortKey)} has ${this.values.length} concurrent values`
    throw new Conflict(`${what}: use \`values\`, or write one`)
  }

  text() {
    checkCount('text', arguments, 0)
    return this.value() && decodeText(this.value())
  }

  texts() {
    checkCount('texts', arguments, 0)
    return this.values.map(decodeText)
  }

  json(fallback) {
    checkCount('json', arguments, 1)
    return this.exists ? JSON.parse(this.text()) : fallback
  }
}

class Item extends Content {
  constructor(partitionKey, entry) {
    super(partitionKey, entry)
    this.token = entry.ct
    this.etag = entry.etag
  }
}

/** A value in base64. */
function encodeValue(value) {
  if (typeof value === 'string') return toBase64(utf8(value))
  if (value instanceof ArrayBuffer) return toBase64(new Uint8Array(value))
  if (ArrayBuffer.isView(value)) return toBase64(new Uint8Array(value.buffer, value.byteOffset, value.byteLength))
  if (value == null) throw new InvalidRequest(`${value} is not a value: pass bytes, a string or JSON data`)
  try {
    return toBase64(utf8(JSON.stringify(value, refuseLoss)))
  } catch (cause) {
    throw new InvalidRequest(`the value is not bytes, a string or JSON data: ${cause.message}`, { cause })
  }
}

/** A replacer for `JSON.stringify`, which would silently drop what it cannot represent, or write `null` or `{}`. */
function refuseLoss(key, json) {
  // `json` is the result of the original's `toJSON`, if it has one. An undefined property reads back as undefined.
  const original = this[key]
  if (original === null || (original === undefined && !Array.isArray(this))) return json
  const isScalar = typeof json === 'string' || typeof json === 'boolean' || Number.isFinite(json)
  if ((isScalar || Array.isArray(json) || isPlainObject(json)) && !ArrayBuffer.isView(original)) return json
  throw new TypeError(`JSON cannot hold ${describe(original)}${key && ` at ${JSON.stringify(key)}`}, so convert it first`)
}

/** The fields of an entry that say when its value expires. Undefined if the options do not say. */
function encodeExpiry({ expiresIn, expiresAt }) {
  if (expiresIn && expiresAt) throw new InvalidRequest('a write takes `expiresIn` or `expiresAt`, not both')
  if (expiresIn === NEVER || expiresAt === NEVER) return {}
  if (expiresAt) return { expires: roundSeconds(unixSeconds(expiresAt)) }
  return expiresIn && { ttl: roundSeconds(lifetime(expiresIn, 'value')) }
}

/** An operation of a Transact. The server refuses fields that do not go together. */
function encodeOperation(operation) {
  const { sortKey, condition, expiresIn, expiresAt, ...fields } = checked('an operation', operation, OPERATION)
  const expiry = encodeExpiry({ expiresIn, expiresAt })
  if (fields.touch && !expiry) throw new InvalidRequest('touch needs `expiresIn` or `expiresAt`, which may be NEVER')
  const op = { sk: checkKey(sortKey), if: condition, ...fields, ...expiry }
  if (op.touch && !op.ttl) op.expires ??= 'never'
  for (const name of ['delay', 'lease']) if (op[name]) op[name] = roundSeconds(op[name])
  if (typeof op.add === 'number') {
    // The cluster then refuses a sum that a number would round.
    if ([op.min, op.max].some((bound) => typeof bound === 'bigint')) throw new InvalidRequest('add a bigint if a bound is one')
    op.min ??= Number.MIN_SAFE_INTEGER
    op.max ??= Number.MAX_SAFE_INTEGER
  }
  for (const name of ['add', 'min', 'max']) if (name in op) op[name] = String(op[name])
  for (const name of ['set', 'enqueue']) if (name in op) op[name] = encodeValue(op[name])
  return op
}

function batchEntry(write) {
  const { partitionKey, sortKey, value, token, condition, ...expiry } = checked('an entry of write', write, ENTRY)
  const entry = { pk: checkKey(partitionKey), sk: checkKey(sortKey), ct: token, if: condition }
  const what = `the entry for ${JSON.stringify(sortKey)}`
  if (token && condition) throw new InvalidRequest(`${what} takes \`token\` or \`condition\`, not both`)
  if (value === undefined) throw new InvalidRequest(`${what} needs a \`value\`: bytes, a string, JSON data or DELETE`)
  if (value !== DELETE) return { ...entry, v: encodeValue(value), ...encodeExpiry(expiry) }
  if (!token && !condition) throw new InvalidRequest(`${what} deletes, and needs a \`token\` or a \`condition\``)
  if (encodeExpiry(expiry)) throw new InvalidRequest(`${what} deletes, and cannot expire`)
  return { ...entry, v: null }
}

// --- Locks, queues and rate limits. The clients of all languages send the same operations.

export class Lock {
  #report
  #partition
  #name
  #lease

  constructor(partition, name, options) {
    checkCount('Lock', arguments, 3)
    Partition.callerOf(partition, 'Lock')
    this.#partition = partition
    this.#name = checkKey(name)
    const { lease = LEASE_SECONDS, onInterruption = warn } = checked('Lock', options, ['lease', 'onInterruption'])
    this.#lease = roundSeconds(lease)
    this.#report = onInterruption
  }

  async acquire(options) {
    checkCount('acquire', arguments, 1)
    const { wait = Infinity, signal } = checked('acquire', options, ['wait', 'signal'])
    const until = after(wait)
    return outlast({ until, signal, report: this.#report }, (signal) => this.#claim(wait, until, signal))
  }

  async #claim(wait, until, signal) {
    for (let lateAnswers = 0; lateAnswers < ATTEMPTS_MAX; ) {
      const claim = { sortKey: this.#name, set: randomName(), condition: 'absent', expiresIn: this.#lease }
      const end = leaseEnd(this.#lease)
      try {
        const [{ etag, revision }] = await this.#partition.transact([claim], { signal })
        if (timeLeft(end) > 0) return new HeldLock(this.#partition, claim, { etag, fence: revision, end })
        lateAnswers++
      } catch (error) {
        const holder = refusedFor('condition', error)
        if (!(await this.#awaitRelease(holder.token, until, signal))) {
          throw new LockTimeout(`the lock ${JSON.stringify(this.#name)} still has another holder after ${wait} s`)
        }
      }
    }
    throw new LockLost(`acquiring ${JSON.stringify(this.#name)} takes longer than its lease: choose a longer one`)
  }

  async hold(work, options) {
    checkCount('hold', arguments, 2)
    if (typeof work !== 'function') throw new InvalidRequest(`hold takes a function, not ${describe(work)}`)
    return HeldLock.during(await this.acquire(options), work)
  }

  /** True when another claim is due, and false if the lock is still held at the time `until`. */
  async #awaitRelease(token, until, signal) {
    for (let left; (left = until - performance.now()) > 0; ) {
      try {
        const item = await this.#partition.poll(this.#name, token, { timeout: Math.min(left, REQUEST_WAIT_MAX), signal })
        if (item && !item.exists) return true
        token = item?.token ?? token
      } catch (error) {
        if (!isTransient(error) || error.code === 'TooManyWaits') throw error
        // The next claim waits for the cluster until its deadline.
        await backoff(1, BACKOFF, signal)
        return true
      }
    }
    return false
  }
}

/** The end of a lease by both clocks: only the wall clock counts a suspension. */
function leaseEnd(seconds) {
  return { monotonic: after(seconds), wall: Date.now() + seconds * 1000 }
}

function timeLeft({ monotonic, wall }) {
  return Math.min(monotonic - performance.now(), wall - Date.now())
}

class HeldLock {
  #partition
  #name
  #lease
  #etag
  /** When the lease ends at the earliest. */
  #end
  #timer
  /** The last error since the lease was renewed. */
  #cause
  #controller = new AbortController()
  /** A renewal changes the ETag that the next request needs. */
  #inTurn = serialiser()

  constructor(partition, claim, { etag, fence, end }) {
    this.#partition = partition
    this.#name = claim.sortKey
    this.#lease = claim.expiresIn
    this.#etag = etag
    this.fence = fence
    this.signal = this.#controller.signal
    this.#endAt(end)
  }

  /** Renews the lock while `work` runs, and then releases it. */
  static async during(held, work) {
    held.#keepRenewing()
    let result, wasHeld, wasReleased
    try {
      result = await work(held)
      wasHeld = held.isHeld
    } finally {
      // A lock that cannot be released expires. That must hide neither the result of the work nor its error.
      wasReleased = await held.release().catch(() => true)
    }
    if (wasHeld && wasReleased) return result
    throw held.signal.reason
  }

  get isHeld() {
    // The timer is late if the event loop was blocked.
    if (timeLeft(this.#end) <= 0) this.#lose()
    return !this.signal.aborted
  }

  async renew() {
    checkCount('renew', arguments, 0)
    return this.#inTurn(async () => {
      const end = leaseEnd(this.#lease)
      const isRenewed = this.isHeld && (await this.#ifHolder({ touch: true, expiresIn: this.#lease }))
      if (isRenewed && this.isHeld) this.#endAt(end)
      else this.#lose()
      return this.isHeld
    })
  }

  async release() {
    checkCount('release', arguments, 0)
    this.#lose()
    return this.#inTurn(() => this.#ifHolder({ delete: true }))
  }

  async #ifHolder(action) {
    const operation = { sortKey: this.#name, condition: this.#etag, ...action }
    const deadline = clamp(this.#lease * 1000, ATTEMPT_TIME.shortest, DEADLINE.usual)
    try {
      const [{ etag, existed }] = await this.#partition.transact([operation], { deadline })
      this.#etag = etag
      return existed
    } catch (error) {
      refusedFor('condition', error)
      return false
    }
  }

  /** Renews whenever a third of the lease has passed. Failures reach the holder only as the cause of `LockLost`. */
  async #keepRenewing() {
    while (this.isHeld) {
      try {
        await pause(timeLeft(this.#end) - (this.#lease * 2000) / 3, this.signal)
        await this.renew()
      } catch (error) {
        this.#cause = error
        await pause((this.#lease * 1000) / 10, this.signal).catch(() => {})
      }
    }
  }

  #endAt(end) {
    clearTimeout(this.#timer)
    this.#end = end
    this.#cause = undefined
    this.#timer = setTimeout(() => this.#lose(), Math.max(0, timeLeft(end)))
  }

  #lose() {
    clearTimeout(this.#timer)
    const message = `the lock ${JSON.stringify(this.#name)} is no longer held, and may have another holder`
    this.#controller.abort(new LockLost(message, { cause: this.#cause }))
  }
}

export class Queue {
  #report
  #caller
  #partition
  #lease
  #maxAttempts
  #deadLetter

  constructor(partition, options) {
    checkCount('Queue', arguments, 2)
    this.#caller = Partition.callerOf(partition, 'Queue')
    const { lease = LEASE_SECONDS, maxAttempts, deadLetter, onInterruption = warn } = checked('Queue', options, QUEUE)
    if (!maxAttempts !== !deadLetter) throw new InvalidRequest('a Queue takes both `maxAttempts` and `deadLetter`, or neither')
    if (deadLetter?.key === partition.key) throw new InvalidRequest("`deadLetter` must have another key than the queue's partition")
    this.#partition = partition
    this.#lease = roundSeconds(lease)
    this.#maxAttempts = maxAttempts ?? Infinity
    this.#deadLetter = deadLetter
    this.#report = onInterruption
  }

  async put(value, options) {
    checkCount('put', arguments, 2)
    const { delay, signal } = checked('put', options, ['delay', 'signal'])
    const name = randomName()
    await this.#partition.transact([{ sortKey: name, enqueue: value, delay }], { signal })
    return name
  }

  async take(options) {
    checkCount('take', arguments, 1)
    const { wait = 0, limit, signal } = checked('take', options, ['wait', 'limit', 'signal'])
    const until = after(wait)
    const query = { lease: this.#lease, limit: this.#maxAttempts === 1 ? 1 : limit }
    return outlast({ until, signal, report: this.#report }, (signal) => this.#takeLive(query, until, signal))
  }

  async *jobs(options) {
    checkCount('jobs', arguments, 1)
    const { signal } = checked('jobs', options, ['signal'])
    termination.count('workers', 1)
    try {
      while (!termination.isPending) {
        const [job] = await this.take({ wait: Infinity, signal })
        const done = new AbortController()
        Job.keep(job, this.#report, done.signal)
        termination.count('jobs', 1)
        try {
          yield job
        } finally {
          done.abort()
          termination.count('jobs', -1)
        }
      }
    } catch (error) {
      if (!signal?.aborted) throw error
    } finally {
      termination.count('workers', -1)
    }
  }

  async stats(options) {
    checkCount('stats', arguments, 1)
    const listing = { prefix: '~job/', ...checked('stats', options, ['signal']) }
    const stats = { due: 0, delayed: 0, leased: 0, dead: 0, oldestAge: 0 }
    for await (const key of this.#partition.keys(listing)) {
      const { due, isLeased } = parseJobKey(key)
      if (!due) continue
      const age = (this.#caller.now() - due) / 1000
      stats[age >= 0 ? 'due' : isLeased ? 'leased' : 'delayed']++
      stats.oldestAge = Math.max(stats.oldestAge, age)
    }
    for await (const key of this.#deadLetter?.keys(listing) ?? []) if (parseJobKey(key).due) stats.dead++
    return stats
  }

  async #takeLive(query, until, signal) {
    const partition = this.#partition
    const parse = (entry) => new Job(partition, entry, this.#lease, entry.attempts >= this.#maxAttempts ? this.#deadLetter : undefined)
    // The first dead letter that could not be moved. It stays leased, and must not hide the jobs behind it.
    let stuck
    for (;;) {
      const jobs = await take(this.#caller, partition.key, query, { until: stuck ? after(0) : until, signal }, parse)
      const [job] = jobs
      if (stuck && (!job || job.name === stuck.name)) throw stuck.error
      if (!job || job.attempts <= this.#maxAttempts) return jobs
      await moveJob(job, partition, this.#deadLetter, signal).catch((error) => (stuck ??= { name: job.name, error }))
    }
  }
}

const JOB_KEY = /^~job\/([+\d]\d{12})\/\+?0*[\da-fA-F]{1,16}\/\+?(\d+)(L?)\/(.+)/s
const JOB_NAME_BYTES_MAX = 960

/** Empty for a key that a node does not take for a job. */
function parseJobKey(key) {
  const [, due, attempts, isLeased, name] = JOB_KEY.exec(key) ?? []
  return due && attempts < 2 ** 32 && utf8(name).length <= JOB_NAME_BYTES_MAX ? { due, isLeased } : {}
}

class Job extends Content {
  #partition
  #lease
  /** Only in the last attempt. */
  #deadLetter
  /** Only for a job that is kept. */
  #report
  #renewAt
  /** An extension changes the key that the next request needs. */
  #inTurn = serialiser()

  constructor(partition, entry, lease, deadLetter) {
    super(partition.key, entry)
    this.#partition = partition
    this.#lease = lease
    this.#deadLetter = deadLetter
    this.#renewAt = after(lease / 3)
    this.name = entry.name
    this.attempts = entry.attempts
  }

  /** Renews the job whenever a third of its lease has passed, until `done` is aborted. */
  static async keep(job, report, done) {
    job.#report = report
    while (!done.aborted) {
      try {
        await pause(Math.min(job.#renewAt, after(job.#lease / 3)) - after(0), done)
        if (job.#renewAt <= after(0) && !(await job.extend())) return
      } catch (error) {
        if (!done.aborted) report(error)
        job.#renewAt = after(job.#lease / 10)
      }
    }
  }

  async ack(options) {
    checkCount('ack', arguments, 1)
    const { signal } = checked('ack', options, ['signal'])
    return this.#settle(() => this.#partition.delete(this.sortKey, { signal }))
  }

  async retry(options) {
    checkCount('retry', arguments, 1)
    const { delay, signal } = checked('retry', options, ['delay', 'signal'])
    if (this.#deadLetter) return this.#settle(() => this.#giveUp(signal))
    // The new key is dropped, so that an `ack` in a `finally` does not delete the job.
    return this.#settle(async () => (await this.#requeue({ delay }, signal)) !== undefined)
  }

  async extend(options) {
    checkCount('extend', arguments, 1)
    const { lease = this.#lease, signal } = checked('extend', options, ['lease', 'signal'])
    return this.#inTurn(async () => {
      this.#renewAt = after(lease / 3)
      const sortKey = await this.#requeue({ lease }, signal)
      this.sortKey = sortKey ?? this.sortKey
      return sortKey !== undefined
    })
  }

  #settle(task) {
    return this.#inTurn(task).catch((error) => {
      if (!this.#report || !mayPass(error)) throw error
      this.#report(error)
      return false
    })
  }

  /** The new lease shows that no other worker has moved the job, and keeps them from it. */
  async #giveUp(signal) {
    const sortKey = await this.#requeue({ lease: this.#lease }, signal)
    if (sortKey) await moveJob({ ...this, sortKey }, this.#partition, this.#deadLetter, signal)
    return sortKey !== undefined
  }

  /** The job's new key, unless the job is gone. */
  async #requeue(time, signal) {
    try {
      const [{ sortKey }] = await this.#partition.transact([{ sortKey: this.sortKey, requeue: true, ...time }], { signal })
      return sortKey
    } catch (error) {
      refusedFor('condition', error)
      return undefined
    }
  }
}

/** In this order, a crash doubles a job instead of losing it. */
async function moveJob({ name, values, sortKey }, source, target, signal) {
  await target.transact([{ sortKey: name, enqueue: values[0] }], { signal })
  await source.delete(sortKey, { signal })
}

/** Defers the first SIGTERM until the running jobs have ended, unless the program handles that signal itself. */
const termination = {
  workers: 0,
  jobs: 0,
  isPending: false,
  listener() {
    termination.isPending = process.listenerCount('SIGTERM') === 0
    termination.count('jobs', 0)
  },
  count(what, change) {
    this[what] += change
    if (!globalThis.process?.listenerCount) return
    if (!this.workers) process.off('SIGTERM', this.listener)
    if (this.isPending && !this.jobs) process.kill(process.pid, 'SIGTERM')
    else if (change > 0 && !this.isPending && !process.listenerCount('SIGTERM')) process.once('SIGTERM', this.listener)
  },
}

/** For the signal of each `outlast`, a function that lets it go on for a time and the grace. Transfers call it. */
const prolongers = new WeakMap()
/** The last error of a call with this signal. */
const lastErrors = new WeakMap()

/** Repeats `attempt` after each error that may pass before `until`, a time of `performance.now`. */
async function outlast({ until, signal, report }, attempt) {
  signal?.throwIfAborted()
  const over = new AbortController()
  signal?.addEventListener('abort', () => over.abort(signal.reason), { signal: over.signal })
  const why = () => lastErrors.get(over.signal)?.message ?? 'no answer'
  const end = () => over.abort(new OutcomeUnknown(`no node served the call within its wait: ${why()}`))
  let timer
  const prolong = (time) => {
    clearTimeout(timer)
    const left = Math.max(until - performance.now(), time) + WAIT_GRACE
    // A longer timer would fire at once.
    timer = left < 2 ** 31 && setTimeout(end, left)
  }
  prolongers.set(over.signal, prolong)
  prolong(0)
  try {
    for (let failures = 1; ; failures++) {
      try {
        return await attempt(over.signal)
      } catch (error) {
        if (!mayPass(error) || after(error.retryAfter ?? 0) >= until) throw error
        report(error)
        await pause((error.retryAfter ?? 0) * 1000, over.signal)
        await backoff(failures, BACKOFF, over.signal)
      }
    }
  } finally {
    clearTimeout(timer)
    over.abort()
  }
}

function mayPass(error) {
  return (error instanceof Unavailable || error instanceof OutcomeUnknown) && error.code !== 'TooManyWaits'
}

function warn(error) {
  console.warn(`troupe-k2v: going on after an error: ${error.message}`)
}

export class RateLimit {
  #caller
  #partition
  #limit
  #window

  constructor(partition, options) {
    checkCount('RateLimit', arguments, 2)
    this.#caller = Partition.callerOf(partition, 'RateLimit')
    const { limit, window } = checked('RateLimit', options, ['limit', 'window'])
    if (!limit || !window) throw new InvalidRequest('a RateLimit needs a positive `limit`, and a `window` in seconds')
    this.#partition = partition
    this.#limit = limit
    this.#window = window
  }

  async hit(key, options) {
    checkCount('hit', arguments, 2)
    const { cost = 1, signal } = checked('hit', options, ['cost', 'signal'])
    if (cost > this.#limit) throw new InvalidRequest(`a cost of ${cost} never fits into a limit of ${this.#limit}`)
    try {
      const used = await this.#partition.incr(this.#counter(key), { by: cost, max: this.#limit, expiresIn: this.#window, signal })
      return { allowed: true, remaining: this.#limit - used, retryAfter: 0 }
    } catch (error) {
      const { expires = Infinity } = refusedFor('aboveMax', error)
      return { allowed: false, remaining: 0, retryAfter: roundSeconds(Math.min(expires - this.#caller.now() / 1000, this.#window)) }
    }
  }

  async reset(key, options) {
    checkCount('reset', arguments, 2)
    await this.#partition.delete(this.#counter(key), checked('reset', options, ['signal']))
  }

  /** Different limits on one key must not share a counter. The window is rounded up, as in the other languages. */
  #counter(key) {
    return `${checkKey(key)}/${this.#limit}/${Math.ceil(Math.round(this.#window * 100_000) / 100)}`
  }
}

/** The one item that a request was refused for, if that was for this reason. Otherwise `error` is thrown. */
function refusedFor(reason, error) {
  if (error instanceof PreconditionFailed && error.failed.length === 1 && error.failed[0].reason === reason) return error.failed[0]
  throw error
}

/** A function that runs each task after those that it was given before have ended. */
function serialiser() {
  let last = Promise.resolve()
  return (task) => (last = last.then(task, task))
}

// --- Arguments

const RANGE = ['prefix', 'start', 'end']
const LISTING = [...RANGE, 'reverse', 'limit', 'pageSize', 'signal']
const WRITE = ['expiresIn', 'expiresAt', 'signal']
const ENTRY = ['partitionKey', 'sortKey', 'value', 'token', 'condition', 'expiresIn', 'expiresAt']
const ACTIONS = ['set', 'delete', 'add', 'touch', 'enqueue', 'requeue']
const OPERATION = ['sortKey', 'condition', 'get', ...ACTIONS, 'min', 'max', 'delay', 'lease', 'expiresIn', 'expiresAt']
const WATCH = ['since', 'prune', 'onInterruption', 'signal']
const QUEUE = ['lease', 'maxAttempts', 'deadLetter', 'onInterruption']
const BUCKET = ['url', 'bucket', 'endpoints', 'credentials', 'region', 'timeout', 'deadline', 'traceparent']
const LIMITS = ['requestsPerSecond', 'bytesPerSecond', 'storedBytes']

const BOOLEAN = { what: 'true or false', test: (value) => typeof value === 'boolean' }
const STRING = { what: 'a string', test: (value) => typeof value === 'string' }
const NAME = { what: 'a string that is not empty', test: isName }
const COUNT = { what: 'a positive whole number', test: (value) => Number.isSafeInteger(value) && value > 0 }
const FUNCTION = { what: 'a function', test: (value) => typeof value === 'function' }
const ACTION = { what: 'true', test: (value) => value === true, narrows: true }
// `encodeValue` checks it.
const VALUE = { what: 'bytes, a string or JSON data', test: () => true, narrows: true }
const INTEGER = {
  what: 'a safe integer, or a bigint of 64 bits',
  test: (value) => Number.isSafeInteger(value) || (typeof value === 'bigint' && BigInt.asIntN(64, value) === value),
  narrows: true,
}

/**
 * What each option must be. `undefined` and `null` count as absent, unless the option `narrows` a call: a missing
 * variable would then make the call delete, overwrite, keep or reveal more than was meant.
 */
const OPTIONS = {
  add: INTEGER,
  all: BOOLEAN,
  allPartitions: BOOLEAN,
  bucket: { ...NAME, narrows: true },
  by: INTEGER,
  bytesPerSecond: { ...COUNT, narrows: true },
  condition: { what: "'absent', 'exists' or an ETag", test: isName, narrows: true },
  conflictsOnly: BOOLEAN,
  cost: { ...COUNT, narrows: true },
  credentials: {
    what: 'a function, or an object with `accessKeyId` (not a URL) and `secretAccessKey`',
    test: (value) => typeof value === 'function' || isCredentials(value),
    narrows: true,
  },
  deadLetter: { what: 'a partition', test: (value) => value instanceof Partition },
  deadline: {
    what: 'a positive number of milliseconds, at most ten minutes',
    test: (value) => isPositive(value) && value <= DEADLINE.longest,
  },
  delay: {
    what: `a number of seconds, at most ${DELAY_DAYS_MAX} days`,
    test: (value) => value === 0 || (isPositive(value) && value <= DELAY_DAYS_MAX * 86_400),
  },
  delete: ACTION,
  discardUnsent: BOOLEAN,
  end: { ...STRING, narrows: true },
  endpoints: {
    what: 'a URL or an array of URLs',
    test: (value) => isName(value) || (Array.isArray(value) && value.length > 0),
    narrows: true,
  },
  enqueue: VALUE,
  etag: {
    what: "the `etag` of a read or a write ('absent', 'exists' and '*' are not ETags)",
    test: (value) => isName(value) && !['absent', 'exists', '*'].includes(value),
    narrows: true,
  },
  expiresAt: {
    what: 'a Date or Unix seconds after 2001 (`expiresIn` takes a duration), or NEVER',
    test: (value) => value === NEVER || (Number.isFinite(unixSeconds(value)) && unixSeconds(value) >= EXPIRES_AT_MIN),
    narrows: true,
  },
  expiresIn: { what: 'a positive number of seconds', test: (value) => value === NEVER || isPositive(value), narrows: true },
  get: BOOLEAN,
  lease: { what: 'a positive number of seconds, at most a day', test: (value) => isPositive(value) && value * 1000 <= TIMEOUT_MAX },
  limit: { what: 'a whole number', test: (value) => Number.isSafeInteger(value) && value >= 0 },
  max: INTEGER,
  maxAttempts: COUNT,
  merge: FUNCTION,
  method: { what: 'GET, HEAD, PUT or DELETE', test: (value) => ['GET', 'HEAD', 'PUT', 'DELETE'].includes(value) },
  min: INTEGER,
  name: { ...NAME, narrows: true },
  onInterruption: FUNCTION,
  pageSize: COUNT,
  partitionKey: NAME,
  prefix: { ...STRING, narrows: true },
  prune: BOOLEAN,
  read: { ...BOOLEAN, narrows: true },
  region: NAME,
  requestsPerSecond: { ...COUNT, narrows: true },
  requeue: ACTION,
  reverse: BOOLEAN,
  set: VALUE,
  signal: { what: 'an AbortSignal', test: (value) => typeof value.throwIfAborted === 'function' },
  since: STRING,
  sortKey: NAME,
  start: { ...STRING, narrows: true },
  storedBytes: { ...COUNT, narrows: true },
  timeout: { what: 'a positive number of milliseconds, at most a day', test: (value) => isPositive(value) && value <= TIMEOUT_MAX },
  token: { ...NAME, narrows: true },
  touch: ACTION,
  traceparent: FUNCTION,
  url: { ...NAME, narrows: true },
  value: VALUE,
  wait: { what: 'a number of seconds, or Infinity', test: (value) => typeof value === 'number' && value >= 0 },
  window: { what: 'a positive number of seconds', test: isPositive },
  write: BOOLEAN,
}

/** JavaScript drops surplus arguments, and with them a bound or a condition that the caller relies on. */
function checkCount(method, { length }, most) {
  if (length <= most) return
  const rule = `${method} got ${length} argument${length === 1 ? '' : 's'}, but takes ${most ? `at most ${most}` : 'none'}`
  throw new InvalidRequest(`${rule}: options go into one object, and \`map\` needs an arrow function around a method`)
}

/** The options that are present. Throws unless all are among `names`, and are what `OPTIONS` says. */
function checked(method, options = {}, names) {
  const known = () => `{ ${names.join(', ')} }`
  if (!isPlainObject(options)) throw new InvalidRequest(`${method} takes its options as ${known()}, not as ${describe(options)}`)
  const present = {}
  for (const [name, value] of Object.entries(options)) {
    if (!names.includes(name)) throw new InvalidRequest(`${method} has no option \`${name}\`, only ${known()}`)
    const { what, test, narrows } = OPTIONS[name]
    if (value == null && !narrows) continue
    if (value == null || !test(value)) throw new InvalidRequest(`\`${name}\` of ${method} must be ${what}, not ${describe(value)}`)
    present[name] = value
  }
  return present
}

/** Throws unless the options have either some of the `bounds`, or the flag that means everything. */
function checkScope(method, options, bounds, everything) {
  checkNotEmpty(method, options, bounds)
  if (bounds.some((name) => name in options) !== Boolean(options[everything])) return
  const names = bounds.map((name) => `\`${name}\``).join(' or ')
  throw new InvalidRequest(`${method} needs either ${names}, or \`${everything}: true\``)
}

function checkNotEmpty(method, options, bounds) {
  const empty = bounds.find((name) => options[name] === '')
  if (empty) throw new InvalidRequest(`\`${empty}\` of ${method} must not be empty`)
}

function listOf(method, iterable) {
  if (typeof iterable === 'object' && iterable?.[Symbol.iterator]) return Array.from(iterable)
  throw new InvalidRequest(`${method} takes an array or another iterable, not ${describe(iterable)}`)
}

function checkKey(key) {
  if (!isName(key)) throw new InvalidRequest(`a key must be a string that is not empty, not ${describe(key)}`)
  return wellFormed(key)
}

function duration(seconds) {
  if (isPositive(seconds)) return seconds
  throw new InvalidRequest(`\`expiresIn\` must be a positive number of seconds, not ${describe(seconds)}`)
}

function lifetime(expiresIn, kind) {
  const [seconds, longest] = [duration(expiresIn), EXPIRES_IN_MAX[kind]]
  if (seconds <= longest.seconds) return seconds
  const rule = `\`expiresIn\` of a ${kind} must be at most ${longest.text}, not ${seconds} seconds`
  throw new InvalidRequest(`${rule}: it counts from now, so do not add the present time`)
}

/** A positive time to the nearest millisecond. Rounding up would move times that a float cannot hold exactly. */
function roundSeconds(seconds) {
  return Math.max(1, Math.round(seconds * 1000)) / 1000
}

/** The time of `performance.now` in so many seconds. */
function after(seconds) {
  return performance.now() + seconds * 1000
}

function clamp(number, least, most) {
  return Math.min(Math.max(number, least), most)
}

function unixSeconds(time) {
  return time instanceof Date ? time.getTime() / 1000 : time
}

function isName(value) {
  return typeof value === 'string' && value !== ''
}

function isPrintable(text) {
  return /^[ -~]*$/.test(text)
}

function isPair(value) {
  return Array.isArray(value) && value.length === 2
}

function isPositive(value) {
  return Number.isFinite(value) && value > 0
}

function isCredentials(value) {
  return isName(value?.accessKeyId) && !value.accessKeyId.includes('://') && isName(value.secretAccessKey)
}

/** Whether this is an object of no class. It may come from another frame, which has its own `Object`. */
function isPlainObject(value) {
  if (typeof value !== 'object' || value === null) return false
  const prototype = Object.getPrototypeOf(value)
  return prototype === null || Object.getPrototypeOf(prototype) === null
}

/** Names a wrong argument in an error. It shows no text, which might be a secret. */
function describe(value) {
  if (typeof value === 'string') return value ? 'a string' : 'an empty string'
  if (typeof value === 'function' || typeof value === 'bigint') return `a ${typeof value}`
  return typeof value === 'object' && value !== null ? `this ${value.constructor?.name || 'object'}` : String(value)
}

// --- Watching

/** Follows the server's event stream, across lost connections and nodes. */
async function* follow(caller, scope, { since, prune, signal, onInterruption }) {
  let [cursor, isEstablished, failures] = [since, false, 0]
  while (!signal?.aborted) {
    // The cursor of many partitions is longer than proxies allow a URL or a header to be.
    const body = jsonBytes({ ...scope, lastEventId: cursor || undefined, prune: prune || undefined })
    const headers = { accept: 'text/event-stream' }
    const call = { method: 'POST', safety: READ, query: { watch: '' }, headers, body, wait: Infinity, signal }
    let exchange
    try {
      exchange = await caller.openStream(call)
      isEstablished = true
      for await (const event of serverSentEvents(exchange.text(), cursor)) {
        if (signal?.aborted) return
        const change = parsing(call, () => parseChange(event))
        const hasMoved = event.cursor !== cursor
        cursor = event.cursor
        if (change?.kind === 'ready' || (hasMoved && ['item', 'prune'].includes(change?.kind))) failures = 0
        if (change || hasMoved) yield change ?? { kind: 'cursor', cursor }
      }
      throw new Unavailable('the node ended the stream')
    } catch (error) {
      if (signal?.aborted) return
      if (error instanceof SlowDown) {
        onInterruption?.(error)
        await new Throttle(Infinity).waitOut(error, signal).catch(() => {})
        continue
      }
      if (exchange) inAnswer(exchange.response, error)
      // Before the first connection, a failure may mean a wrong address. Skipping an event would lose a change.
      if (!isEstablished || !isTransient(error) || (exchange && error.code === 'InvalidResponse')) throw error
      if (exchange) caller.avoid(exchange.endpoint)
      onInterruption?.(error)
    } finally {
      exchange?.close()
    }
    // The pause fails only if the signal is aborted, which ends the loop.
    await backoff(++failures, BACKOFF, signal).catch(() => {})
  }
}

async function* serverSentEvents(chunks, cursor) {
  let [line, name, data] = ['', '', '']
  for await (const chunk of chunks) {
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
      throw new Unavailable(`an event exceeds ${RESPONSE_BYTES_MAX} bytes`, { code: 'ResponseTooLarge' })
    }
  }
}

function parseChange({ name, data, cursor }) {
  if (!['item', 'reset', 'prune', 'ready', 'error'].includes(name)) return undefined
  const body = JSON.parse(data)
  if (name === 'item') return { kind: name, item: new Item(body.pk, body), cursor }
  if (name === 'reset') {
    return { kind: name, partitionKey: body.pk, reason: ['new', 'expired'].includes(body.reason) ? body.reason : 'lost', cursor }
  }
  if (name === 'prune') return { kind: name, partitionKey: body.pk, isDeleted: deletedBy(body), cursor }
  if (name === 'ready') return { kind: name, cursor }
  // If the cause lasts, the next connection is refused with a status, which gives the error its class.
  throw new Unavailable(`the node ended the stream: ${body.message}`, { code: body.code })
}

/** The test of a `prune` event. Keys are ordered by their UTF-8, which is not the order of JavaScript's strings. */
function deletedBy({ after, upto, keep }) {
  const [low, high] = [after, upto].map((key) => key && utf8(key))
  const hashes = new DataView(fromBase64(keep).buffer)
  const kept = new Set(Array.from({ length: hashes.byteLength / 8 }, (_, at) => hashes.getBigUint64(8 * at)))
  const isAbove = (key, bound) => {
    const at = key.findIndex((byte, index) => byte !== bound[index])
    return at >= 0 && key[at] > (bound[at] ?? -1)
  }
  return (sortKey) => {
    const key = utf8(sortKey)
    if ((low && !isAbove(key, low)) || (high && isAbove(key, high))) return false
    const fnv1a = key.reduce((hash, byte) => BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n), 0xcbf29ce484222325n)
    return !kept.has(fnv1a)
  }
}

// --- Calls: endpoints, retries, and the classes of failures

const TOKEN = 'x-garage-causality-token'
/** A copy of `ETag`, which proxies rewrite when they compress. */
const ETAG = 'x-troupe-etag'

// What repeating a call that may have been received can do.
/** Nothing. */
const READ = 'read'
/** Nothing: the cluster knows it by its request id, and gives the same answer. */
const IDENTIFIED_WRITE = 'identified write'
/** At worst, it stores the same value twice. */
const REPEATABLE_WRITE = 'repeatable write'
/** It may add a sibling, or delete newer items. */
const SINGLE_WRITE = 'single write'

/** The refusals that the cluster records for a request id. They hold for every copy of the request. */
const RECORDED_REFUSALS = ['PreconditionFailed', 'QuotaExceeded', 'TooManyConcurrentValues', 'EntityTooLarge']

/** The code of an answer that is not a node's, but that of a proxy or a captive portal. */
const FOREIGN = 'InvalidResponse'

/** The refusals that new temporary credentials cure. */
const ENDED_CREDENTIALS = ['ExpiredToken', 'RevokedToken']

const CONNECTION_URL = /^k2v(s?):\/\/([^\s@/?#:]+):([^\s@/?#]+)@([\w.:[\],-]+)(?:\/([^\s@/?#]*))?(?:\?([^\s@/?#]*))?$/

/** Gives a call a request id. `withId` returns the `query` or the `body` that carries it. */
function identified(withId) {
  return { safety: IDENTIFIED_WRITE, withId }
}

function search(queries, signal) {
  return { method: 'POST', safety: READ, query: { search: '' }, body: jsonBytes(queries), signal }
}

/** The options that a connection URL stands for. The error has no cause, which would show the secret. */
function parseUrl(url) {
  try {
    const [, tls, id, secret, hosts, bucket, query = ''] = CONNECTION_URL.exec(url.trim())
    const options = {}
    for (const pair of query.split('&').filter(Boolean)) {
      const [, name, value] = /^(region|session_token)=(.+)/.exec(pair)
      options[name] = decodeURIComponent(value)
    }
    const endpoints = hosts.split(',').map((host) => parseEndpoint(`http${tls}://${host}`).origin)
    const [accessKeyId, secretAccessKey] = [id, secret].map(decodeURIComponent)
    const credentials = { accessKeyId, secretAccessKey, sessionToken: options.session_token }
    return { endpoints, credentials, region: options.region ?? 'garage', bucket: bucket ? decodeURIComponent(bucket) : undefined }
  } catch {
    const form = 'k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET?region=REGION'
    throw new InvalidRequest(`K2V_URL must look like ${form}, with k2vs for TLS: percent-encode @ / ? # and % within a part`)
  }
}

/** Throws if the older variables, as far as they are given, contradict the options that `K2V_URL` stands for. */
function checkAgreement(named, endpoints, bucket) {
  if (endpoints && !endpoints.split(',').some((text) => named.endpoints.includes(parseEndpoint(text).origin))) {
    throw new InvalidRequest('K2V_URL and K2V_ENDPOINT name different servers: unset one of them')
  }
  if (bucket && named.bucket && bucket !== named.bucket) {
    throw new InvalidRequest('K2V_URL and K2V_BUCKET name different buckets: unset one of them')
  }
}

function parseEndpoint(text) {
  try {
    const { protocol, origin, host, href } = new URL(text)
    if (/^https?:$/.test(protocol) && href === `${origin}/`) return { protocol, origin, host, answeredAt: -Infinity }
  } catch {
    // Refused below.
  }
  throw new InvalidRequest('an endpoint must look like http://localhost:3904, without a path or a user')
}

/**
 * Makes the calls to one bucket. They go to the nearest endpoint, and move to another if it fails or is silent. A poll, a
 * watch or a take has a `wait`: how long the node may keep it open.
 */
class Caller {
  #bucket
  #endpoints
  #current
  #source
  #credentials
  #region
  #timeout
  #deadline
  #traceparent
  /** How far the nodes' clocks are ahead of this machine's. */
  #clockOffset = 0
  /** Once a node has answered, a refused connection is an outage, and not a wrong address. */
  #knowsCluster = false
  #surveyedAt
  #surveyPause = SILENCE_MAX

  constructor(bucket, endpoints, credentials, { region = 'garage', timeout = TIMEOUT, deadline = DEADLINE.usual, traceparent }) {
    this.#bucket = bucket
    this.#endpoints = endpoints
    this.#current = endpoints[0]
    this.#source = credentials
    this.#region = region
    this.#timeout = timeout
    this.#deadline = deadline
    this.#traceparent = traceparent
  }

  /** Makes a call, and parses its successful answer. */
  call(call, parse) {
    return this.#repeat(call, (endpoint, request, timeout) => this.#attempt(endpoint, request, timeout, parse))
  }

  /** Makes a call, and returns its `Exchange` with the body unread. */
  openStream(call) {
    return this.#repeat(call, async (endpoint, request) => {
      const exchange = await this.#send(endpoint, request, WATCH_SILENCE_MAX)
      const { ok, headers } = exchange.response
      if (!ok) throw inAnswer(exchange.response, this.#refusal(call, await exchange.answer()))
      if (!headers.get('content-type')?.startsWith('text/event-stream')) {
        exchange.close()
        throw new Unavailable(`${endpoint.origin} does not serve event streams`, { code: FOREIGN })
      }
      this.#noteNode(headers)
      return exchange
    })
  }

  /** Moves on from an endpoint that failed, unless another call has done so. */
  avoid(endpoint) {
    endpoint.answeredAt = -Infinity
    this.#surveyPause = SILENCE_MAX
    if (this.#current !== endpoint) return
    this.#current = this.#endpoints[(this.#endpoints.indexOf(endpoint) + 1) % this.#endpoints.length]
  }

  get bucket() {
    return this.#bucket
  }

  /** The present time, or the nodes' if this machine's clock was found wrong. */
  now() {
    return new Date(Date.now() + this.#clockOffset)
  }

  /** The credentials. Concurrent calls share one call of their function, and wait for it for at most `timeout`. */
  async credentials(timeout = this.#timeout, signal = undefined) {
    if (typeof this.#source !== 'function') return this.#source
    const provide = async (signal) => {
      const credentials = await this.#source({ signal })
      if (isCredentials(credentials)) return credentials
      throw new TypeError('their function must return `accessKeyId` (not a URL) and `secretAccessKey`')
    }
    this.#credentials ??= within(this.#timeout, undefined, provide).catch((cause) => {
      this.#credentials = undefined
      throw cause
    })
    const shared = this.#credentials
    return within(timeout, signal, () => shared).catch((cause) => {
      signal?.throwIfAborted()
      throw cause instanceof Denied ? cause : new Unavailable(`there are no credentials: ${cause}`, { code: 'NoCredentials', cause })
    })
  }

  async presign(method, partitionKey, sortKey, seconds) {
    const { origin, host } = this.#current
    const path = this.#path(partitionKey)
    const signer = new Signer(await this.credentials(), this.#region, this.now())
    return `${origin}${path}?${await signer.query(method, path, [['sort_key', sortKey]], { host }, 'UNSIGNED-PAYLOAD', seconds)}`
  }

  async #repeat(call, attempt) {
    // Before the first `await`, after which a browser has lost the caller's context.
    const traceparent = this.#traceparent?.()
    const newRequest = () => ({ ...call, traceparent, ...call.withId?.(`${this.now().getTime()}-${randomName()}`) })
    let request = newRequest()
    const attempts = new Attempts(request, this.#timeout, call.deadline ?? this.#deadline)
    prolongers.get(call.signal)?.(uploadTime(request))
    await this.#survey(call.signal)
    for (;;) {
      let endpoint = this.#current
      // An upload on a slow link can look like a frozen node, so after a failure it gets its time.
      if (attempts.count) request.staysUntil = performance.now() + uploadTime(request)
      try {
        await this.credentials(attempts.allow(this.#timeout), call.signal)
        if (!isMovable(call) && this.#isSilent(endpoint, SILENCE_MAX)) endpoint = await this.#findAnswering(endpoint, call.signal)
        return await attempt(endpoint, request, attempts.timeout())
      } catch (error) {
        if (!(error instanceof K2VError) || error === call.signal?.reason) throw error
        if (call.signal) lastErrors.set(call.signal, error)
        if (await attempts.throttle.waitOut(error, call.signal)) continue
        if (isTransient(error)) this.avoid(endpoint)
        const isRenewable = ENDED_CREDENTIALS.includes(error.code) && typeof this.#source === 'function'
        if (isRenewable) this.#credentials = undefined
        const isSkewed = error.serverTime !== undefined
        if (isSkewed) this.#clockOffset = error.serverTime * 1000 - Date.now()
        const isAbroad = error.region !== undefined
        if (isAbroad) this.#region = error.region
        // Under a new id, a request that may have been applied would be applied again.
        const needsNewId = !attempts.unknown && (isSkewed || ['RequestIdTooNew', 'RequestIdExpired'].includes(error.code))
        if (needsNewId) request = newRequest()
        attempts.fail(error, isRenewable || isSkewed || isAbroad || needsNewId, this.#knowsCluster)
        const pauses = { ...BACKOFF, longest: attempts.allow(BACKOFF.longest) }
        if (attempts.count % this.#endpoints.length === 0) await backoff(attempts.count, pauses, call.signal)
        attempts.checkDeadline(error)
      }
    }
  }

  async #attempt(endpoint, call, timeout, parse) {
    const exchange = await this.#send(endpoint, call, timeout)
    try {
      const answer = await exchange.answer()
      const isMissingItem = call.safety === READ && answer.status === 404 && answer.headers.has(TOKEN)
      if (!answer.ok && !isMissingItem && !(call.wait && answer.status === 304)) throw this.#refusal(call, answer)
      const result = parsing(call, () => parse(answer))
      this.#noteNode(answer.headers)
      return result
    } catch (error) {
      throw error === call.signal?.reason ? error : inAnswer(exchange.response, error)
    }
  }

  #refusal(call, answer) {
    const error = refusal(call, answer)
    if (error.code !== FOREIGN) this.#noteNode(answer.headers)
    return error
  }

  /** Learns from an answer that is known to be a node's. */
  #noteNode(headers) {
    this.#knowsCluster = true
    const skew = Date.parse(headers.get('date')) - this.now()
    if (Math.abs(skew) > CLOCK_SKEW_MAX) this.#clockOffset += skew
  }

  #isSilent(endpoint, time) {
    return this.#endpoints.length > 1 && performance.now() - endpoint.answeredAt > time
  }

  /** Whether the endpoint misses a probe that another one answers. A busy cluster or a slow link is no reason. */
  async #isFrozen(endpoint, { wait, signal, staysUntil = 0 }) {
    if (performance.now() < staysUntil) return false
    if (!this.#isSilent(endpoint, Math.min((wait ?? 0) + SILENCE_MAX / 2, POLL_SILENCE_MAX))) return false
    return endpoint !== (await this.#findAnswering(endpoint, signal).catch(() => endpoint))
  }

  async #findAnswering(first, signal) {
    const winner = await this.#race([...new Set([first, this.#current, ...this.#endpoints])], HEAD_START.silent, signal)
    if (winner === first) return first
    this.avoid(first)
    return (this.#current = winner)
  }

  /** Now and then, moves to the nearest endpoint. */
  async #survey(signal) {
    this.#surveyedAt ??= performance.now()
    if (this.#endpoints.length === 1 || performance.now() < this.#surveyedAt + this.#surveyPause) return
    this.#surveyedAt = performance.now()
    this.#surveyPause = Math.min(this.#surveyPause * 2, SURVEY_PAUSE_MAX)
    this.#current = await this.#race(this.#endpoints, HEAD_START.nearest, signal).catch(() => this.#current)
  }

  /** Probes endpoints with staggered starts, and returns the first that answers. Otherwise it throws the first one's error. */
  async #race(endpoints, headStart, callerSignal) {
    const over = new AbortController()
    const probe = { ...search([], over.signal), isProbe: true }
    const ask = async (endpoint) => {
      await this.#attempt(endpoint, probe, Math.min(this.#timeout, PROBE_TIMEOUT), ({ text }) => [...JSON.parse(text)]).catch((error) => {
        // A refusal also proves that the endpoint is up.
        if (error?.status && !isTransient(error)) return
        // Bytes have arrived, but a plain write must not take them for a sign of health.
        if (error?.status || error?.code === FOREIGN) endpoint.answeredAt = -Infinity
        throw error
      })
      return endpoint
    }
    callerSignal?.throwIfAborted()
    callerSignal?.addEventListener('abort', () => over.abort(callerSignal.reason), { signal: over.signal })
    const asked = []
    try {
      for (const endpoint of endpoints) {
        asked.push(ask(endpoint))
        const winner = await Promise.race([Promise.any(asked), pause(headStart, over.signal)]).catch(() => {})
        if (winner) return winner
      }
      return await Promise.any(asked).catch(({ errors }) => Promise.reject(errors[0]))
    } finally {
      over.abort()
    }
  }

  async #send(endpoint, call, timeout) {
    const path = this.#path(call.partitionKey)
    const query = Object.entries(call.query).filter(([, value]) => value != null)
    const bodyHash = await sha256(call.body ?? new Uint8Array())
    const signer = new Signer(await this.credentials(Math.min(timeout, this.#timeout), call.signal), this.#region, this.now())
    const unsigned = { ...call.headers, host: endpoint.host, 'x-amz-content-sha256': bodyHash }
    // `fetch` sets the host itself.
    const { host: _, ...headers } = await signer.headers(call.method, path, query, unsigned, bodyHash)
    if (!Object.values(headers).every(isPrintable)) {
      throw new InvalidRequest('the region, the access key id and the session token must be printable ASCII')
    }
    // Not signed, because proxies that take part in a trace rewrite it.
    if (isName(call.traceparent) && isPrintable(call.traceparent)) headers.traceparent = call.traceparent
    const exchange = new Exchange(endpoint, call, timeout, isMovable(call) && !call.isProbe && (() => this.#isFrozen(endpoint, call)))
    await exchange.send(`${endpoint.origin}${path}${query.length ? '?' : ''}${canonicalQuery(query)}`, headers)
    return exchange
  }

  #path(partitionKey) {
    if (partitionKey === '.' || partitionKey === '..') {
      const why = `fetch removes "${partitionKey}" from a URL, so it cannot be the partition key of this call`
      throw new InvalidRequest(`${why}: use the bucket's \`read\` and \`write\``)
    }
    return `/${percentEncode(this.#bucket)}${partitionKey === undefined ? '' : `/${percentEncode(partitionKey)}`}`
  }
}

/** The pauses after 429s. None ends after `until`, a time of `performance.now`. */
class Throttle {
  #until
  #refusals = 0

  constructor(until) {
    this.#until = until
  }

  /** False at once if `error` is no 429, or asks for more time than is left. */
  async waitOut(error, signal) {
    if (!(error instanceof SlowDown) || after(error.retryAfter) > this.#until) return false
    await pause(error.retryAfter * 1000, signal)
    const longest = Math.min(THROTTLE_SPREAD.longest, this.#until - performance.now())
    await backoff(++this.#refusals, { ...THROTTLE_SPREAD, longest }, signal)
    return true
  }
}

/** The attempts of one call: how long the next may take, whether there is one, and what the caller is told if not. */
class Attempts {
  count = 0
  /** The error of an attempt that may have been applied. */
  unknown
  #call
  #timeout
  /** How long the call may take without any fault. */
  #wait
  #share = Infinity
  #end = Infinity
  #corrections = 0
  /** Whether a request with an id has left this machine. From then on only the deadline ends its attempts. */
  #isPending = false

  constructor(call, timeout, deadline) {
    this.#wait = (call.wait ?? 0) + uploadTime(call)
    if (call.safety === IDENTIFIED_WRITE) {
      this.#share = Math.max(deadline * ATTEMPT_TIME.share, ATTEMPT_TIME.shortest)
      this.#end = performance.now() + Math.min(deadline + this.#wait, DEADLINE.longest)
    }
    // The last attempt needs its share too: a write that is cut short has an unknown outcome.
    this.throttle = new Throttle(performance.now() + deadline * (1 - ATTEMPT_TIME.share))
    this.#call = call
    this.#timeout = timeout
  }

  /** How long the node of the next attempt may be silent. */
  timeout() {
    return this.allow(Math.min(this.#timeout, this.#share * (this.count ? 2 : 1)) + this.#wait)
  }

  /** `time`, or less if the deadline is nearer. */
  allow(time) {
    return Math.ceil(clamp(this.#end - performance.now(), 0, time))
  }

  /** Counts a failure, whose cause the client may have corrected. Throws the error of the call unless it goes on. */
  fail(error, isCorrected, knowsCluster) {
    const { safety } = this.#call
    this.count++
    if (error instanceof OutcomeUnknown) this.unknown = error
    if (safety === IDENTIFIED_WRITE) {
      if (RECORDED_REFUSALS.includes(error.code)) throw error
      const wasTurnedAway = error.code === FOREIGN && error.status < 500
      if (isTransient(error) && (this.unknown || (error.status && !wasTurnedAway))) this.#isPending = true
    }
    const isCurable = isTransient(error) || (isCorrected && ++this.#corrections < ATTEMPTS_MAX)
    const awaitsCluster = safety === IDENTIFIED_WRITE && knowsCluster && error.code !== 'TooManyWaits'
    const isSpent = this.count >= ATTEMPTS_MAX && !this.#isPending && !awaitsCluster
    // A later refusal does not undo an attempt that may have been applied.
    if (!isCurable || isSpent || (this.unknown && safety === SINGLE_WRITE)) throw this.unknown ?? error
  }

  /** Throws the error of the call if its deadline has passed. `error` is the last failure. */
  checkDeadline(error) {
    if (performance.now() < this.#end) return
    // "Not applied" speaks of one copy, and a proxy or a browser may have sent another.
    if (this.unknown || !this.#isPending) throw this.unknown ?? error
    throw Object.assign(lost(this.#call, error.message, { cause: error }), { requestId: error.requestId })
  }
}

/** One request and its response. It is aborted by the caller's signal, or if the node is silent for `timeout`, or `isFrozen`. */
class Exchange {
  #call
  #timeout
  #controller = new AbortController()
  #abort = () => this.close()
  #releaseSlot
  #isFrozen

  constructor(endpoint, call, timeout, isFrozen) {
    this.#isFrozen = isFrozen
    this.endpoint = endpoint
    this.#call = call
    this.#timeout = timeout
  }

  async send(url, headers) {
    const { method, body, safety, wait, signal } = this.#call
    if (wait) this.#releaseSlot = await reserveSlot(this.endpoint)
    if (signal?.aborted) this.close()
    signal?.throwIfAborted()
    signal?.addEventListener('abort', this.#abort)
    const request = { method, headers, body, cache: 'no-store', redirect: 'manual', signal: this.#controller.signal }
    // Deno sends a request again if its connection breaks, unless the body is a stream.
    if (globalThis.Deno && safety !== READ) request.body = ReadableStream.from([body])
    this.response = await this.#await(fetch(url, request))
  }

  /** The body, piece by piece. */
  async *text() {
    const [reader, decoder] = [this.response.body?.getReader(), new TextDecoder()]
    while (reader) {
      const { done, value } = await this.#await(reader.read())
      if (done) return
      yield decoder.decode(value, { stream: true })
    }
  }

  /** The status, the headers and the whole body. */
  async answer() {
    const { ok, status, headers } = this.response
    // Refusals and a portal's pages may go on for as long as an outage does.
    const isOutcome = ok && headers.get('content-type')?.startsWith('application/json')
    let text = ''
    for await (const chunk of this.text()) {
      if (isOutcome) prolongers.get(this.#call.signal)?.(0)
      text += chunk
      if (text.length <= RESPONSE_BYTES_MAX) continue
      this.close()
      throw lost(this.#call, `the answer exceeds ${RESPONSE_BYTES_MAX} bytes`, { code: 'ResponseTooLarge' })
    }
    this.#finish()
    return { ok, status, headers, text }
  }

  close() {
    this.#controller.abort()
    this.#finish()
  }

  #finish() {
    this.#call.signal?.removeEventListener('abort', this.#abort)
    this.#releaseSlot?.()
  }

  async #await(promise) {
    const timer = setTimeout(() => this.#controller.abort(new Error(`silent for ${this.#timeout} ms`)), this.#timeout)
    const check = async () => {
      if ((await this.#isFrozen()) && watchdog) this.#controller.abort(new Error('silent while another endpoint answers'))
    }
    let watchdog = this.#isFrozen && setInterval(check, SILENCE_MAX)
    try {
      const result = await promise
      this.endpoint.answeredAt = performance.now()
      return result
    } catch (cause) {
      this.close()
      this.#call.signal?.throwIfAborted()
      const message = `${this.endpoint.origin} did not answer: ${cause.cause?.message || cause.message}`
      throw !this.response && wasNotSent(cause) ? new Unavailable(message, { cause }) : lost(this.#call, message, { cause })
    } finally {
      clearTimeout(timer)
      watchdog = clearInterval(watchdog)
    }
  }
}

/**
 * In a browser, takes one of the endpoint's slots for watches and polls, and returns the function that releases it. The
 * slots are Web Locks, because all tabs of a site share its connections.
 */
async function reserveSlot({ protocol, origin }) {
  const { locks, userAgent } = globalThis.navigator ?? {}
  if (!locks || !userAgent?.startsWith('Mozilla/')) return undefined
  for (let slot = 0; slot < BROWSER_WAITS_MAX[protocol]; slot++) {
    const release = await new Promise((resolve) => {
      const hold = (lock) => (lock ? new Promise(resolve) : resolve(null))
      // A sandboxed frame may not use locks, and goes without a slot.
      locks.request(`troupe-k2v ${origin} ${slot}`, { ifAvailable: true }, hold).catch(() => resolve(undefined))
    })
    if (release !== null) return release
  }
  const why = `this site has ${BROWSER_WAITS_MAX[protocol]} watches, polls and waiting takes open at ${origin}`
  const message = `${why}, and the browser's other connections are kept for calls: follow several partitions with one watch`
  throw new Unavailable(message, { code: 'TooManyWaits' })
}

/** Whether `fetch` failed while it connected. Node.js and Deno reveal that, and browsers do not. */
function wasNotSent(error) {
  const causes = error.cause?.errors ?? [error.cause]
  const isConnecting = (cause) => ['connect', 'getaddrinfo'].includes(cause?.syscall) || cause?.code === 'UND_ERR_CONNECT_TIMEOUT'
  return causes.every(isConnecting) || `${error.message} ${error.cause?.message}`.includes('client error (Connect)')
}

/** How long a call's body may take to reach a node. `fetch` and the buffers on the way hide its progress. */
function uploadTime({ body }) {
  return Math.floor((body?.length ?? 0) / UPLOAD_BYTES_PER_SECOND_MIN) * 1000
}

/** Whether a call leaves a silent node. Others wait for their answer, so they go only to a node that has just answered. */
function isMovable({ safety }) {
  return safety === READ || safety === IDENTIFIED_WRITE
}

/** Whether another node may succeed. A rate limit, a full store and a response that is too large are no outage. */
function isTransient(error) {
  const isFailure = error instanceof Unavailable || error instanceof OutcomeUnknown
  return isFailure && ![429, 507].includes(error.status) && error.code !== 'ResponseTooLarge'
}

/** The error of a call that the server may have carried out. */
function lost(call, message, details) {
  if (call.safety === READ) return new Unavailable(message, details)
  return new OutcomeUnknown(`the write may or may not be stored: ${message}`, details)
}

/** Gives an error the request id of the answer that caused it. */
function inAnswer({ headers }, error) {
  const requestId = headers.get('x-amz-request-id')
  if (!requestId || !(error instanceof K2VError)) return error
  const message = `${error.message} [request ${requestId}]`
  return Object.assign(error, { requestId, stack: error.stack?.replace(error.message, () => message), message })
}

/** Turns the exceptions of parsing a malformed answer into an error of the right class. */
function parsing(call, parse) {
  try {
    return parse()
  } catch (cause) {
    if (cause instanceof K2VError) throw cause
    throw lost(call, `the answer is not what a Troupe node sends: ${cause.message}`, { code: FOREIGN, cause })
  }
}

function refusal(call, { status, headers, text }) {
  let [code, message, failed, serverTime, region] = [FOREIGN, `${status} from something that is no node: check any proxy, and the network's login`, []]
  try {
    const body = JSON.parse(text)
    if (isName(body.code)) [code, message] = [body.code, `${status} ${body.code}: ${body.message}`]
    if (code === 'RequestTimeTooSkewed' && new Date(body.serverTime * 1000) > 0) serverTime = body.serverTime
    if (code === 'AuthorizationHeaderMalformed' && isName(body.region)) region = body.region
    failed = (body.failed ?? []).map(({ pk, sk, ct, ...rest }) => ({ partitionKey: pk, sortKey: sk, token: ct, ...rest }))
  } catch {
    // A proxy's error page: the status is enough.
  }
  if (status === 429) {
    const seconds = clamp(Number(headers.get('retry-after')) || 0, RETRY_AFTER_SECONDS.shortest, RETRY_AFTER_SECONDS.longest)
    return new SlowDown(`over the rate limit: try again in ${seconds} s (${message})`, seconds)
  }
  const details = { code, status }
  if (status >= 500) {
    const isUnapplied = [507, 511].includes(status) || headers.get('x-troupe-applied') === 'no'
    return isUnapplied ? new Unavailable(message, details) : lost(call, message, details)
  }
  // No repetition gets a request past a proxy for which it is too large.
  if (status === 408 || (code === FOREIGN && ![413, 414, 431].includes(status))) return new Unavailable(message, details)
  if (status === 412) return new PreconditionFailed(message, failed)
  if (status === 401 || status === 403) return Object.assign(new Denied(message, details), serverTime && { serverTime })
  return Object.assign(new InvalidRequest(message, details), region && { region })
}

/** A random pause whose bound doubles with each failure, so that clients that failed together return apart. */
function backoff(failures, { base, longest }, signal) {
  return pause(Math.random() * Math.min(longest, base * 2 ** (failures - 1)), signal)
}

/** The result of `task`, unless `time` passes or `signal` is aborted first. The task gets a signal that tells it so. */
async function within(time, signal, task) {
  signal?.throwIfAborted()
  const over = new AbortController()
  const abort = () => over.abort(signal.reason)
  const timer = setTimeout(() => over.abort(new Error(`no answer within ${time} ms`)), time)
  signal?.addEventListener('abort', abort)
  try {
    return await new Promise((resolve, reject) => {
      over.signal.addEventListener('abort', () => reject(over.signal.reason))
      task(over.signal).then(resolve, reject)
    })
  } finally {
    clearTimeout(timer)
    signal?.removeEventListener('abort', abort)
  }
}

function pause(time, signal) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted()
    const end = () => {
      clearTimeout(timer)
      signal?.removeEventListener('abort', end)
      signal?.aborted ? reject(signal.reason) : resolve()
    }
    const timer = setTimeout(end, Math.max(0, time))
    signal?.addEventListener('abort', end)
  })
}

// --- AWS Signature Version 4

const ALGORITHM = 'AWS4-HMAC-SHA256'

export class Signer {
  #credentials
  #date
  #scope

  constructor(credentials, region, date, service = 'k2v') {
    this.#credentials = credentials
    this.#date = date.toISOString().replace(/[-:]|\.\d+/g, '')
    this.#scope = `${this.#date.slice(0, 8)}/${region}/${service}/aws4_request`
  }

  async headers(method, path, query, headers, bodyHash) {
    const { accessKeyId, sessionToken } = this.#credentials
    const signed = { ...headers, 'x-amz-date': this.#date }
    if (sessionToken) signed['x-amz-security-token'] = sessionToken
    const fields = [
      `Credential=${accessKeyId}/${this.#scope}`,
      `SignedHeaders=${Object.keys(signed).sort().join(';')}`,
      `Signature=${await this.#signature(method, path, query, signed, bodyHash)}`,
    ]
    return { ...signed, authorization: `${ALGORITHM} ${fields.join(', ')}` }
  }

  async query(method, path, query, headers, bodyHash, seconds) {
    const { accessKeyId, sessionToken } = this.#credentials
    const signed = [
      ...query,
      ['X-Amz-Algorithm', ALGORITHM],
      ['X-Amz-Credential', `${accessKeyId}/${this.#scope}`],
      ['X-Amz-Date', this.#date],
      ['X-Amz-Expires', seconds],
      ['X-Amz-SignedHeaders', Object.keys(headers).sort().join(';')],
    ]
    if (sessionToken) signed.push(['X-Amz-Security-Token', sessionToken])
    return `${canonicalQuery(signed)}&X-Amz-Signature=${await this.#signature(method, path, signed, headers, bodyHash)}`
  }

  async #signature(method, path, query, headers, bodyHash) {
    const names = Object.keys(headers).sort()
    const lines = names.map((name) => `${name}:${String(headers[name]).trim().replace(/\s+/g, ' ')}\n`).join('')
    // The path is encoded once more, and never normalised.
    const uri = path.split('/').map(percentEncode).join('/')
    const request = [method, uri, canonicalQuery(query), lines, names.join(';'), bodyHash].join('\n')
    let key = utf8(`AWS4${this.#credentials.secretAccessKey}`)
    for (const part of this.#scope.split('/')) key = await hmac(key, part)
    return hex(await hmac(key, [ALGORITHM, this.#date, this.#scope, await sha256(utf8(request))].join('\n')))
  }
}

function canonicalQuery(query) {
  const compare = (a, b) => Number(a > b) - Number(a < b)
  const pairs = query.map((pair) => pair.map((part) => percentEncode(String(part))))
  pairs.sort((a, b) => compare(a[0], b[0]) || compare(a[1], b[1]))
  return pairs.map((pair) => pair.join('=')).join('&')
}

function subtle() {
  if (globalThis.crypto?.subtle) return crypto.subtle
  throw new InvalidRequest('Web Crypto is missing: a page must come from https or localhost, and Node.js must be 20 or newer')
}

async function sha256(bytes) {
  return hex(await subtle().digest('SHA-256', bytes))
}

async function hmac(secret, text) {
  const key = await subtle().importKey('raw', secret, { name: 'HMAC', hash: 'SHA-256' }, false, ['sign'])
  return subtle().sign('HMAC', key, utf8(text))
}

// --- Encodings

function wellFormed(text) {
  if (/\p{Surrogate}/u.test(text)) throw new InvalidRequest('a string has a lone surrogate, which UTF-8 cannot encode')
  return text
}

function utf8(text) {
  return new TextEncoder().encode(wellFormed(text))
}

function decodeText(bytes) {
  return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes)
}

function jsonBytes(data) {
  return utf8(JSON.stringify(data))
}

function percentEncode(text) {
  return encodeURIComponent(wellFormed(text)).replace(/[!'()*]/g, (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`)
}

/** 128 random bits in hex. */
function randomName() {
  return hex(crypto.getRandomValues(new Uint8Array(16)))
}

function hex(buffer) {
  return Array.from(new Uint8Array(buffer), (byte) => byte.toString(16).padStart(2, '0')).join('')
}

function toBase64(bytes) {
  // In pieces, because the number of arguments of a call is limited.
  const piece = 8192
  let binary = ''
  for (let at = 0; at < bytes.length; at += piece) binary += String.fromCharCode.apply(null, bytes.subarray(at, at + piece))
  return btoa(binary)
}

function fromBase64(text) {
  const binary = atob(text)
  const bytes = new Uint8Array(binary.length)
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at)
  return bytes
}

/** For local-copy.js. It is no part of the interface. */
export const internal = { Content, Partition, checkKey, checked, encodeValue, isTransient, randomName, write }
