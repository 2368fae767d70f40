// The `Bucket` class, with the calls that span several partitions.

import { checkAgreement, parseEndpoint, parseUrl } from './address.js'
import {
  BUCKET,
  checkCount,
  checked,
  checkKey,
  checkScope,
  checkSeparator,
  describe,
  isName,
  isPair,
  isPlainObject,
  lifetime,
  LIMITS,
  LISTING,
  listOf,
  WATCH,
} from './arguments.js'
import { READ, RETRYABLE_WRITE, search } from './call.js'
import { Caller } from './caller.js'
import { hex, jsonBytes, toBase64, utf8, wellFormed } from './encoding.js'
import { Conflict, InvalidRequest } from './errors.js'
import { hmac, hmacKey } from './hashes.js'
import { DELETION_DELAY_MS, DELETION_PARTITIONS_MAX, DELETION_PASSES_MAX } from './limits.js'
import { batchEntry, paginate, write } from './operations.js'
import { Partition } from './partition.js'
import { Prefix } from './prefix.js'
import { checkAbortSignal } from './runtime.js'
import { pause } from './time.js'
import { Item } from './values.js'
import { follow } from './watch.js'

export class Bucket {
  #caller

  constructor(options) {
    checkCount('Bucket', arguments, 1)
    checkAbortSignal()
    const { url, ...given } = checked('Bucket', options, BUCKET)
    const { bucket, endpoints, credentials, ...settings } = { ...(url && parseUrl(url)), ...given }
    if (!bucket || !endpoints || !credentials) {
      throw new InvalidRequest(
        'a Bucket needs a complete `url`, or the options `bucket`, `endpoints` and `credentials`',
      )
    }
    if (bucket.includes('://')) {
      throw new InvalidRequest("the bucket's name is a URL: give that as the option `url`")
    }
    this.name = bucket
    const list = typeof endpoints === 'string' ? endpoints.split(',') : endpoints
    this.#caller = new Caller(bucket, list.map(parseEndpoint), credentials, settings)
  }

  static fromEnv(options) {
    checkCount('fromEnv', arguments, 1)
    const optional = (name) =>
      (globalThis.Deno ? Deno.env.get(name) : globalThis.process?.env[name])?.trim() || undefined
    const { url, ...given } = checked('fromEnv', options, BUCKET)
    const text = url ?? optional('K2V_URL')
    const named = text && (url ? parseUrl(text) : parseUrl(text, 'K2V_URL'))
    if (named && !url) {
      checkAgreement(
        named,
        !given.endpoints && optional('K2V_ENDPOINT'),
        !given.bucket && optional('K2V_BUCKET'),
      )
    }
    options = { ...named, ...given }

    const required = (name) => {
      if (optional(name)) return optional(name)
      throw new InvalidRequest(
        `${name} is not set: \`troupe dev\` prints the variables that a client needs`,
      )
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

  /**
   * Keeps Vue from wrapping this object in a proxy, through which private fields cannot be read.
   * Vue wraps only objects without such a tag, so every public class whose methods use private
   * fields defines one.
   */
  get [Symbol.toStringTag]() {
    return 'Bucket'
  }

  partition(key) {
    checkCount('partition', arguments, 1)
    return new Partition(this.#caller, checkKey(key))
  }

  prefix(prefix) {
    checkCount('prefix', arguments, 1)
    if (typeof prefix !== 'string') {
      throw new InvalidRequest(`a prefix must be a string, not ${describe(prefix)}`)
    }
    checkSeparator(prefix, '`partition`')
    return new Prefix(this.#caller, wellFormed(prefix))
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
      if (!isPair(pair)) {
        throw new InvalidRequest('read takes pairs of a partition key and a sort key')
      }
      return {
        partitionKey: checkKey(pair[0]),
        start: checkKey(pair[1]),
        singleItem: true,
        etags: true,
      }
    })
    const first = (
      { partitionKey, items },
    ) => (items.length ? new Item(partitionKey, items[0]) : undefined)
    return this.#caller.call(search(queries, signal), ({ text }) => JSON.parse(text).map(first))
  }

  async *partitions(options) {
    checkCount('partitions', arguments, 1)
    const { receipts, ...listing } = checked('partitions', options, [...LISTING, 'receipts'])
    for await (const page of this.#index(listing, receipts ? {} : { receipts: false })) yield* page
  }

  async deletePartitions(prefix, options) {
    checkCount('deletePartitions', arguments, 2)
    const { signal } = checked('deletePartitions', options, ['signal'])
    if (!isName(prefix)) {
      const rule = 'deletePartitions takes a prefix that is not empty'
      throw new InvalidRequest(`${rule}, not ${describe(prefix)}`)
    }
    checkSeparator(
      prefix,
      'its `deleteRange({ all: true })`, and then `deleteRange({ prefix: "~copy/" })` for the ' +
        'receipts of local copies',
    )

    // A listing silently omits what the credentials do not cover. Only credentials for the whole
    // prefix may read both of these partitions.
    const probes = [prefix, `${prefix}0`].map((partitionKey) => ({ partitionKey, limit: 0 }))
    await this.#caller.call(search(probes, signal), ({ text }) => JSON.parse(text))

    let deleted = 0
    for (let pass = 0; pass < DELETION_PASSES_MAX; pass++) {
      if (pass) await pause(DELETION_DELAY_MS, signal)

      let hasFound = false
      for await (const page of this.#index({ prefix, pageSize: DELETION_PARTITIONS_MAX, signal })) {
        hasFound = true
        deleted += await this.#deleteWhole(page, signal)
      }
      if (pass && !hasFound) return deleted
    }
    const advice = 'stop or revoke their writers, and delete again'
    throw new Conflict(`items are still being written under "${prefix}": ${advice}`, {
      code: 'StillWritten',
    })
  }

  #deleteWhole(partitions, signal) {
    const body = JSON.stringify(partitions.map(({ partitionKey }) => ({ partitionKey })))
    // Unlike in `deleteRange`, retrying is safe: newer items that a retry finds should be deleted
    // too.
    const call = { method: 'POST', safety: RETRYABLE_WRITE, query: { delete: '' }, body, signal }
    const add = (sum, { deletedItems }) => sum + deletedItems
    return this.#caller.call(call, ({ text }) => JSON.parse(text).reduce(add, 0))
  }

  /** Lists partitions, and yields them one page at a time. */
  #index({ prefix, end, reverse, signal, ...paging }, filter) {
    const parse = ({ text }) => {
      const { partitionKeys, nextStart } = JSON.parse(text)
      return [
        partitionKeys.map(({ pk, ...counters }) => ({ partitionKey: pk, ...counters })),
        nextStart,
      ]
    }
    const fetchPage = (start, limit) =>
      this.#caller.call({
        method: 'GET',
        safety: READ,
        query: { prefix, start, end, reverse, limit, ...filter },
        signal,
      }, parse)
    return paginate(fetchPage, paging)
  }

  watch(scope, options) {
    checkCount('watch', arguments, 2)
    if (Array.isArray(scope)) {
      if (!scope.length) throw new InvalidRequest('watch needs at least one partition key')
      return follow(
        this.#caller,
        { partitions: Array.from(scope, checkKey) },
        checked('watch', options, WATCH),
      )
    }
    if (options !== undefined) {
      throw new InvalidRequest(
        'watch takes an array of partition keys and options, or only options',
      )
    }
    options = checked('watch', scope, ['prefix', 'allPartitions', ...WATCH])
    checkScope('watch', options, ['prefix'], 'allPartitions')
    return follow(this.#caller, { prefix: options.prefix }, options)
  }

  async delegate(options) {
    checkCount('delegate', arguments, 1)
    options = checked('delegate', options, [
      'expiresIn',
      'prefix',
      'partition',
      'allPartitions',
      'subject',
      'read',
      'write',
      ...LIMITS,
    ])
    checkScope('delegate', options, ['prefix', 'partition'], 'allPartitions')
    const { expiresIn, prefix, partition, allPartitions, subject, read = true, write = false } =
      options
    if (prefix && partition) {
      throw new InvalidRequest('delegate takes either `prefix` or `partition`, but not both')
    }
    if (prefix) checkSeparator(prefix, '`partition`')
    const { accessKeyId, secretAccessKey, sessionToken: parentToken } = await this.#caller
      .credentials()
    if (parentToken) {
      throw new InvalidRequest('temporary credentials cannot delegate: use the access key itself')
    }

    const issued = this.#caller.now().getTime()
    const expires = Math.floor(issued / 1000) + Math.ceil(lifetime(expiresIn, 'delegation'))
    const scope = {
      bucket: this.name,
      prefix,
      partition,
      allPartitions: allPartitions || undefined,
    }
    const limits = Object.fromEntries(LIMITS.map((name) => [name, options[name]]))
    const policy = jsonBytes({ expires, ...scope, subject, read, write, issued, ...limits })

    const sessionToken = toBase64(policy).replaceAll('+', '-').replaceAll('/', '_').replaceAll(
      '=',
      '',
    )
    const key = await hmacKey(utf8(secretAccessKey))
    const secret = await hmac(key, `troupe-delegation-v1\n${sessionToken}`)
    return { accessKeyId, secretAccessKey: hex(secret), sessionToken }
  }

  async revoke(prefixOrOptions, options) {
    const hasPrefix = !isPlainObject(prefixOrOptions)
    checkCount('revoke', arguments, hasPrefix ? 2 : 1)
    const prefix = hasPrefix ? prefixOrOptions : undefined
    const { partition, subject, signal } = hasPrefix
      ? checked('revoke', options, ['signal'])
      : checked('revoke', prefixOrOptions, ['partition', 'subject', 'signal'])
    if (!isName(prefix ?? partition ?? subject)) {
      const rule = 'revoke takes a prefix that is not empty, { partition } or { subject }'
      throw new InvalidRequest(`${rule}, not ${describe(prefixOrOptions)}`)
    }
    if (partition && subject) {
      throw new InvalidRequest('revoke takes either `partition` or `subject`, but not both')
    }
    if (hasPrefix) checkSeparator(prefix, '`{ partition }`')

    // The request has one field for a prefix and a partition.
    const now = this.#caller.now().getTime()
    const body = JSON.stringify({ prefix: prefix ?? partition, subject, now })
    await this.#caller.call({
      method: 'POST',
      safety: RETRYABLE_WRITE,
      query: { revoke: '' },
      body,
      signal,
    }, ({ status }) => {
      if (status !== 204) throw new TypeError(`unexpected status ${status}`)
    })
  }
}
