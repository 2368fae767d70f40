// @ts-self-types="./troupe-k2v.d.ts"
// A client for the K2V API of Troupe, on fetch and Web Crypto. troupe-k2v.d.ts documents everything that is exported.

// --- Limits. Times are in milliseconds.

/** How long a node may be silent during a call. Then the attempt has failed. */
const TIMEOUT = 30_000
/** How long a probe may take: long enough for one lost SYN. */
const PROBE_TIMEOUT = 3_000
/** Attempts per call, including the first. The caller sees the error of the last one. */
const ATTEMPTS_MAX = 5
/** The bound of the random pause between attempts doubles from `base` up to `longest`. */
const BACKOFF = { base: 100, longest: 5_000 }
/** If one of several endpoints has not answered for this long, a write that cannot be repeated waits for a probe. */
const SILENCE_MAX = 1_000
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
/** The longest `timeout` of a bucket: a day. A timer of more than 24 days would fire at once. */
const TIMEOUT_MAX = 86_400_000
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

export class OutcomeUnknown extends K2VError {
  name = 'OutcomeUnknown'
}

export class Conflict extends K2VError {
  name = 'Conflict'
}

// --- Buckets and partitions

export const DELETE = Symbol('DELETE')
export const NEVER = Symbol('NEVER')

export class Bucket {
  #caller

  constructor(options) {
    checkCount('Bucket', arguments, 1)
    const { bucket, endpoints, credentials, region = 'garage', timeout = TIMEOUT } = checked('Bucket', options, BUCKET)
    if (!bucket || !endpoints || !credentials) {
      throw new InvalidRequest('a Bucket needs the options `bucket`, `endpoints` and `credentials`')
    }
    this.name = bucket
    const list = typeof endpoints === 'string' ? endpoints.split(',') : endpoints
    this.#caller = new Caller(bucket, list.map(parseEndpoint), credentials, region, timeout)
  }

  static fromEnv(options) {
    checkCount('fromEnv', arguments, 1)
    options = checked('fromEnv', options, BUCKET)
    const optional = (name) => (globalThis.Deno ? Deno.env.get(name) : globalThis.process?.env[name])?.trim() || undefined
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
      if (!Array.isArray(pair) || pair.length !== 2) throw new InvalidRequest('read takes pairs of a partition key and a sort key')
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
    options = checked('delegate', options, ['expiresIn', 'prefix', 'allPartitions', 'read', 'write'])
    checkScope('delegate', options, ['prefix'], 'allPartitions')
    const { expiresIn, prefix, allPartitions, read = true, write = false } = options
    const { accessKeyId, secretAccessKey, sessionToken: parentToken } = await this.#caller.credentials()
    if (parentToken) throw new InvalidRequest('temporary credentials cannot delegate: use the access key itself')
    const expires = Math.floor(this.#caller.now() / 1000) + lifetime(expiresIn, 'delegation')
    const policy = jsonBytes({ expires, bucket: this.name, prefix, allPartitions: allPartitions || undefined, read, write })
    const sessionToken = toBase64(policy).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '')
    const secret = await hmac(utf8(secretAccessKey), `troupe-delegation-v1\n${sessionToken}`)
    return { accessKeyId, secretAccessKey: hex(secret), sessionToken }
  }
}

class Partition {
  #caller

  constructor(caller, key) {
    this.#caller = caller
    this.key = key
  }

  async get(sortKey, options) {
    checkCount('get', arguments, 2)
    return this.#read(sortKey, checked('get', options, ['signal']))
  }

  async poll(sortKey, token, options) {
    checkCount('poll', arguments, 3)
    const { timeout = POLL_TIMEOUT.usual, signal } = checked('poll', options, ['timeout', 'signal'])
    if (!isName(token)) throw new InvalidRequest(`poll needs the token of a read or a write, not ${describe(token)}`)
    if (timeout > POLL_TIMEOUT.longest) throw new InvalidRequest(`a poll waits at most ${POLL_TIMEOUT.longest} ms: poll in a loop`)
    const seconds = Math.ceil(timeout / 1000)
    return this.#read(sortKey, { signal, wait: seconds * 1000 }, { causality_token: token, timeout: seconds })
  }

  async put(sortKey, value, options) {
    checkCount('put', arguments, 3)
    const { token, signal, ...expiry } = checked('put', options, ['token', ...WRITE])
    const entry = { v: encodeValue(value), ...encodeExpiry(expiry) }
    return this.#write(sortKey, { ...entry, ct: token ?? (await this.get(sortKey, { signal })).token }, signal)
  }

  async insert(sortKey, value, options) {
    checkCount('insert', arguments, 3)
    const { signal, ...expiry } = checked('insert', options, WRITE)
    return this.#write(sortKey, { v: encodeValue(value), ...encodeExpiry(expiry) }, signal)
  }

  async delete(sortKey, options) {
    checkCount('delete', arguments, 2)
    const { token, etag, signal } = checked('delete', options, ['token', 'etag', 'signal'])
    if (token && etag) throw new InvalidRequest('delete takes `token` or `etag`, not both')
    if (token || etag) return this.#write(sortKey, { v: null, ct: token, if: etag }, signal)
    const item = await this.get(sortKey, { signal })
    return item.exists ? this.#write(sortKey, { v: null, ct: item.token }, signal) : { token: item.token, etag: item.etag }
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
    const { signal, ...range } = checked('take', options, [...RANGE, 'reverse', 'limit', 'signal'])
    checkNotEmpty('take', range, RANGE)
    const body = jsonBytes(range)
    const call = { method: 'POST', safety: SINGLE_WRITE, partitionKey: this.key, query: { take: '' }, body, signal }
    return this.#caller.call(call, ({ text }) => JSON.parse(text).items.map((entry) => new Content(this.key, entry)))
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
    const { prefix, end, reverse, conflictsOnly, signal, ...paging } = checked('a listing', options, [...LISTING, 'conflictsOnly'])
    const parse = ({ text }) => {
      const [{ items, nextStart }] = JSON.parse(text)
      return [items.map((entry) => new Item(this.key, entry)), nextStart]
    }
    const query = { partitionKey: this.key, prefix, end, reverse, conflictsOnly, etags: true }
    yield* paginate((start, limit) => this.#caller.call(search([{ ...query, start, limit }], signal), parse), paging)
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
    const seconds = wholeSeconds(expiresIn)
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

  async #write(sortKey, entry, signal) {
    const [version] = await write(this.#caller, [{ pk: this.key, sk: checkKey(sortKey), ...entry }], signal)
    return version
  }
}

/** Every write is an InsertBatch. Proxies send a PUT or DELETE again if its answer is lost, but not a POST. */
function write(caller, entries, signal) {
  const safety = entries.every((entry) => entry.ct) ? REPEATABLE_WRITE : SINGLE_WRITE
  const call = { method: 'POST', safety, query: { tokens: '' }, body: jsonBytes(entries), signal }
  return caller.call(call, ({ text }) => {
    const versions = JSON.parse(text)
    if (versions.length !== entries.length) throw new TypeError('it does not have one version for each write')
    return versions.map(({ ct, etag }) => ({ token: ct, etag }))
  })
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
    throw new Conflict(`${what}: use \`values\` or \`resolve\``)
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
  if (expiresAt) return { expires: Math.ceil(unixSeconds(expiresAt)) }
  return expiresIn && { ttl: lifetime(expiresIn, 'value') }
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

// --- Arguments

const RANGE = ['prefix', 'start', 'end']
const LISTING = [...RANGE, 'reverse', 'limit', 'pageSize', 'signal']
const WRITE = ['expiresIn', 'expiresAt', 'signal']
const ENTRY = ['partitionKey', 'sortKey', 'value', 'token', 'condition', 'expiresIn', 'expiresAt']
const WATCH = ['since', 'onInterruption', 'signal']
const BUCKET = ['bucket', 'endpoints', 'credentials', 'region', 'timeout']

const BOOLEAN = { what: 'true or false', test: (value) => typeof value === 'boolean' }
const STRING = { what: 'a string', test: (value) => typeof value === 'string' }
const NAME = { what: 'a string that is not empty', test: isName }

/**
 * What each option must be. `undefined` and `null` count as absent, unless the option `narrows` a call: a missing
 * variable would then make the call delete, overwrite, keep or reveal more than was meant.
 */
const OPTIONS = {
  all: BOOLEAN,
  allPartitions: BOOLEAN,
  bucket: { ...NAME, narrows: true },
  condition: { what: "'absent', 'exists' or an ETag", test: isName, narrows: true },
  conflictsOnly: BOOLEAN,
  credentials: {
    what: 'a function, or an object with `accessKeyId` and `secretAccessKey`',
    test: (value) => typeof value === 'function' || isCredentials(value),
    narrows: true,
  },
  end: { ...STRING, narrows: true },
  endpoints: {
    what: 'a URL or an array of URLs',
    test: (value) => isName(value) || (Array.isArray(value) && value.length > 0),
    narrows: true,
  },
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
  limit: { what: 'a whole number', test: (value) => Number.isSafeInteger(value) && value >= 0 },
  method: { what: 'GET, HEAD, PUT or DELETE', test: (value) => ['GET', 'HEAD', 'PUT', 'DELETE'].includes(value) },
  onInterruption: { what: 'a function', test: (value) => typeof value === 'function' },
  pageSize: { what: 'a positive whole number', test: (value) => Number.isSafeInteger(value) && value > 0 },
  partitionKey: NAME,
  prefix: { ...STRING, narrows: true },
  read: { ...BOOLEAN, narrows: true },
  region: NAME,
  reverse: BOOLEAN,
  signal: { what: 'an AbortSignal', test: (value) => typeof value.throwIfAborted === 'function' },
  since: STRING,
  sortKey: NAME,
  start: { ...STRING, narrows: true },
  timeout: { what: 'a positive number of milliseconds, at most a day', test: (value) => isPositive(value) && value <= TIMEOUT_MAX },
  token: { ...NAME, narrows: true },
  // `encodeValue` checks it.
  value: { test: () => true },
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

function wholeSeconds(seconds) {
  if (isPositive(seconds)) return Math.ceil(seconds)
  throw new InvalidRequest(`\`expiresIn\` must be a positive number of seconds, not ${describe(seconds)}`)
}

function lifetime(expiresIn, kind) {
  const [seconds, longest] = [wholeSeconds(expiresIn), EXPIRES_IN_MAX[kind]]
  if (seconds <= longest.seconds) return seconds
  const rule = `\`expiresIn\` of a ${kind} must be at most ${longest.text}, not ${seconds} seconds`
  throw new InvalidRequest(`${rule}: it counts from now, so do not add the present time`)
}

function unixSeconds(time) {
  return time instanceof Date ? time.getTime() / 1000 : time
}

function isName(value) {
  return typeof value === 'string' && value !== ''
}

function isPositive(value) {
  return Number.isFinite(value) && value > 0
}

function isCredentials(value) {
  return isName(value?.accessKeyId) && isName(value.secretAccessKey)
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
async function* follow(caller, scope, { since, signal, onInterruption }) {
  let [cursor, isEstablished, failures] = [since, false, 0]
  while (!signal?.aborted) {
    // The cursor of many partitions is longer than proxies allow a URL or a header to be.
    const body = jsonBytes({ ...scope, lastEventId: cursor || undefined })
    const headers = { accept: 'text/event-stream' }
    const call = { method: 'POST', safety: READ, query: { watch: '' }, headers, body, wait: Infinity, signal }
    let exchange
    try {
      exchange = await caller.openStream(call)
      isEstablished = true
      for await (const event of serverSentEvents(exchange.text(), cursor)) {
        if (signal?.aborted) return
        const change = parsing(call, () => parseChange(event))
        cursor = event.cursor
        if (change?.kind === 'ready') failures = 0
        if (change) yield change
      }
      throw new Unavailable('the node ended the stream')
    } catch (error) {
      if (signal?.aborted) return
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
  if (!['item', 'reset', 'ready', 'error'].includes(name)) return undefined
  const body = JSON.parse(data)
  if (name === 'item') return { kind: name, item: new Item(body.pk, body), cursor }
  if (name === 'reset') return { kind: name, partitionKey: body.pk, cursor }
  if (name === 'ready') return { kind: name, cursor }
  // If the cause lasts, the next connection is refused with a status, which gives the error its class.
  throw new Unavailable(`the node ended the stream: ${body.message}`, { code: body.code })
}

// --- Calls: endpoints, retries, and the classes of failures

const TOKEN = 'x-garage-causality-token'
/** A copy of `ETag`, which proxies rewrite when they compress. */
const ETAG = 'x-troupe-etag'

// What repeating a call that may have been received can do.
/** Nothing. */
const READ = 'read'
/** At worst, it stores the same value twice. */
const REPEATABLE_WRITE = 'repeatable write'
/** It may add a sibling, fail because of its own first attempt, or take more items. */
const SINGLE_WRITE = 'single write'

function search(queries, signal) {
  return { method: 'POST', safety: READ, query: { search: '' }, body: jsonBytes(queries), signal }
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
 * Makes the calls to one bucket. They stay with one endpoint until it fails, and then move to the next. A poll or a watch
 * has a `wait`: how long the node may keep it open.
 */
class Caller {
  #bucket
  #endpoints
  #current
  #source
  #credentials
  #region
  #timeout
  /** How far the nodes' clocks are ahead of this machine's. */
  #clockOffset = 0

  constructor(bucket, endpoints, credentials, region, timeout) {
    this.#bucket = bucket
    this.#endpoints = endpoints
    this.#current = endpoints[0]
    this.#source = credentials
    this.#region = region
    this.#timeout = timeout
  }

  /** Makes a call, and parses its successful answer. */
  async call(call, parse) {
    const answer = await this.#repeat(call, async (endpoint) => {
      const answer = await (await this.#send(endpoint, call, this.#timeout + (call.wait ?? 0))).answer()
      const isMissingItem = call.safety === READ && answer.status === 404 && answer.headers.has(TOKEN)
      if (answer.ok || isMissingItem || (call.wait && answer.status === 304)) return answer
      throw refusal(call, answer)
    })
    return parsing(call, () => parse(answer))
  }

  /** Makes a call, and returns its `Exchange` with the body unread. */
  openStream(call) {
    return this.#repeat(call, async (endpoint) => {
      const exchange = await this.#send(endpoint, call, WATCH_SILENCE_MAX)
      if (!exchange.response.ok) throw refusal(call, await exchange.answer())
      if (exchange.response.headers.get('content-type')?.startsWith('text/event-stream')) return exchange
      exchange.close()
      throw new Unavailable(`${endpoint.origin} does not serve event streams`, { code: 'InvalidResponse' })
    })
  }

  /** Moves on from an endpoint that failed, unless another call has done so. */
  avoid(endpoint) {
    endpoint.answeredAt = -Infinity
    if (this.#current !== endpoint) return
    this.#current = this.#endpoints[(this.#endpoints.indexOf(endpoint) + 1) % this.#endpoints.length]
  }

  /** The present time, corrected by the last refusal that told a node's time. */
  now() {
    return new Date(Date.now() + this.#clockOffset)
  }

  /** The credentials. Concurrent calls share one request to a function that provides them. */
  async credentials() {
    if (typeof this.#source !== 'function') return this.#source
    const provide = async () => {
      const credentials = await this.#source()
      if (isCredentials(credentials)) return credentials
      throw new InvalidRequest('the function for `credentials` must return `accessKeyId` and `secretAccessKey`')
    }
    this.#credentials ??= provide().catch((cause) => {
      this.#credentials = undefined
      throw cause instanceof K2VError ? cause : new Unavailable(`there are no credentials: ${cause}`, { cause })
    })
    return this.#credentials
  }

  async presign(method, partitionKey, sortKey, seconds) {
    const { origin, host } = this.#current
    const path = this.#path(partitionKey)
    const signer = new Signer(await this.credentials(), this.#region, this.now())
    return `${origin}${path}?${await signer.query(method, path, [['sort_key', sortKey]], { host }, 'UNSIGNED-PAYLOAD', seconds)}`
  }

  async #repeat(call, attempt) {
    let unknown
    for (let attempts = 1; ; attempts++) {
      const endpoint = this.#current
      try {
        if (call.safety === SINGLE_WRITE) await this.#probe(endpoint, call.signal)
        return await attempt(endpoint)
      } catch (error) {
        if (!(error instanceof K2VError)) throw error
        if (error instanceof OutcomeUnknown) unknown = error
        if (isTransient(error)) this.avoid(endpoint)
        const isRenewable = error.code === 'ExpiredToken' && typeof this.#source === 'function'
        if (isRenewable) this.#credentials = undefined
        const isSkewed = error.serverTime !== undefined
        if (isSkewed) this.#clockOffset = error.serverTime * 1000 - Date.now()
        const mayRepeat = (isTransient(error) || isRenewable || isSkewed) && !(unknown && call.safety === SINGLE_WRITE)
        // A later refusal does not undo an attempt that may have been applied.
        if (!mayRepeat || attempts === ATTEMPTS_MAX) throw unknown ?? error
      }
      if (attempts % this.#endpoints.length === 0) await backoff(attempts, BACKOFF, call.signal)
    }
  }

  /** Throws `Unavailable` if the endpoint is silent. A write that was sent to it could not fail over any more. */
  async #probe(endpoint, signal) {
    if (this.#endpoints.length === 1 || performance.now() - endpoint.answeredAt <= SILENCE_MAX) return
    const probe = search([], signal)
    const answer = await (await this.#send(endpoint, probe, Math.min(this.#timeout, PROBE_TIMEOUT))).answer()
    if (answer.status >= 500) throw refusal(probe, answer)
  }

  async #send(endpoint, call, timeout) {
    const path = this.#path(call.partitionKey)
    const query = Object.entries(call.query).filter(([, value]) => value != null)
    const bodyHash = await sha256(call.body ?? new Uint8Array())
    const signer = new Signer(await this.credentials(), this.#region, this.now())
    const unsigned = { ...call.headers, host: endpoint.host, 'x-amz-content-sha256': bodyHash }
    // `fetch` sets the host itself.
    const { host: _, ...headers } = await signer.headers(call.method, path, query, unsigned, bodyHash)
    if (!Object.values(headers).every((value) => /^[ -~]*$/.test(value))) {
      throw new InvalidRequest('the region, the access key id and the session token must be printable ASCII')
    }
    const exchange = new Exchange(endpoint, call, timeout)
    await exchange.send(`${endpoint.origin}${path}${query.length ? '?' : ''}${canonicalQuery(query)}`, headers)
    endpoint.answeredAt = performance.now()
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

/** One request and its response. It is aborted by the caller's signal, or if the node is silent for `timeout`. */
class Exchange {
  #call
  #timeout
  #controller = new AbortController()
  #abort = () => this.close()
  #releaseSlot

  constructor(endpoint, call, timeout) {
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
    if (globalThis.Deno && safety === SINGLE_WRITE) request.body = ReadableStream.from([body])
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
    let text = ''
    for await (const chunk of this.text()) {
      text += chunk
      if (text.length <= RESPONSE_BYTES_MAX) continue
      this.close()
      throw lost(this.#call, `the answer exceeds ${RESPONSE_BYTES_MAX} bytes`, { code: 'ResponseTooLarge' })
    }
    this.#finish()
    const { ok, status, headers } = this.response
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
    try {
      return await promise
    } catch (cause) {
      this.close()
      this.#call.signal?.throwIfAborted()
      const message = `${this.endpoint.origin} did not answer: ${cause.cause?.message || cause.message}`
      throw !this.response && wasNotSent(cause) ? new Unavailable(message, { cause }) : lost(this.#call, message, { cause })
    } finally {
      clearTimeout(timer)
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
  const why = `this site has ${BROWSER_WAITS_MAX[protocol]} watches and polls open at ${origin}`
  const message = `${why}, and the browser's other connections are kept for calls: follow several partitions with one watch`
  throw new Unavailable(message, { code: 'TooManyWaits' })
}

/** Whether `fetch` failed while it connected. Node.js and Deno reveal that, and browsers do not. */
function wasNotSent(error) {
  const causes = error.cause?.errors ?? [error.cause]
  const isConnecting = (cause) => ['connect', 'getaddrinfo'].includes(cause?.syscall) || cause?.code === 'UND_ERR_CONNECT_TIMEOUT'
  return causes.every(isConnecting) || `${error.message} ${error.cause?.message}`.includes('client error (Connect)')
}

/** Whether another attempt may succeed. A full store and a response that is too large stay as they are. */
function isTransient(error) {
  const isFailure = error instanceof Unavailable || error instanceof OutcomeUnknown
  return isFailure && error.status !== 507 && error.code !== 'ResponseTooLarge'
}

/** The error of a call that the server may have carried out. */
function lost(call, message, details) {
  if (call.safety === READ) return new Unavailable(message, details)
  return new OutcomeUnknown(`the write may or may not be stored: ${message}`, details)
}

/** Turns the exceptions of parsing a malformed answer into an error of the right class. */
function parsing(call, parse) {
  try {
    return parse()
  } catch (cause) {
    if (cause instanceof K2VError) throw cause
    throw lost(call, `the answer is not what a Troupe node sends: ${cause.message}`, { code: 'InvalidResponse', cause })
  }
}

function refusal(call, { status, headers, text }) {
  let [code, message, failed, serverTime] = ['', `the answer has the status ${status}`, [], undefined]
  try {
    const body = JSON.parse(text)
    if (body.code) [code, message] = [body.code, `${status} ${body.code}: ${body.message}`]
    if (code === 'RequestTimeTooSkewed' && new Date(body.serverTime * 1000) > 0) serverTime = body.serverTime
    failed = (body.failed ?? []).map(({ pk, sk, ct, etag }) => ({ partitionKey: pk, sortKey: sk, token: ct, etag }))
  } catch {
    // A proxy's error page: the status is enough.
  }
  if (status === 412) return new PreconditionFailed(message, failed)
  const details = { code, status }
  if (status === 401 || status === 403) return Object.assign(new Denied(message, details), serverTime && { serverTime })
  if ([408, 429, 507].includes(status) || headers.get('x-troupe-applied') === 'no') return new Unavailable(message, details)
  if (status >= 500 && status !== 501) return lost(call, message, details)
  return new InvalidRequest(message, details)
}

/** A random pause whose bound doubles with each failure, so that clients that failed together return apart. */
function backoff(failures, { base, longest }, signal) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted()
    const end = () => {
      clearTimeout(timer)
      signal?.removeEventListener('abort', end)
      signal?.aborted ? reject(signal.reason) : resolve()
    }
    const timer = setTimeout(end, Math.random() * Math.min(longest, base * 2 ** (failures - 1)))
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
