// @ts-self-types="./keyv.d.ts"

import { Bucket, InvalidRequest } from '../troupe-k2v.js'
import { applyAll, CACHE_TIMES, deleteAll, expiring } from './operations.js'

/** The maximum length of a sort key. A longer Keyv key, such as a URL, is stored under its hash. */
const SORT_KEY_BYTES_MAX = 1_024
/**
 * The prefix of sort keys that are hashes of a Keyv key. Such an item's value is `[key, value]` in
 * JSON.
 */
const HASHED = '#'
/**
 * The lowest valid `expires`, in Unix milliseconds (in 2001). A lower number is a time to live
 * passed by Keyv 4 or 5, and is rejected.
 */
const EXPIRES_MIN = 1e12

export default class KeyvTroupe {
  capabilities = { expires: true }
  #bucket
  #prefix
  #namespace

  constructor({ prefix = 'keyv/', ...options } = {}) {
    this.#bucket = Bucket.fromEnv({ ...CACHE_TIMES, ...options })
    this.#prefix = this.#bucket.partition(prefix).key
  }

  get [Symbol.toStringTag]() {
    return 'KeyvTroupe'
  }

  get namespace() {
    return this.#namespace
  }

  /**
   * Sets the namespace, and throws if the adapter already has a different one. Keyv does not pass
   * its namespace to `clear`, so two Keyv instances that shared an adapter would delete each
   * other's entries.
   */
  set namespace(namespace) {
    if (this.#namespace && namespace && namespace !== this.#namespace) {
      const rule = `this store belongs to the namespace ${JSON.stringify(this.#namespace)}`
      throw new InvalidRequest(
        `${rule}: give each Keyv a store of its own, and name the namespace in its constructor`,
      )
    }
    this.#namespace = namespace
  }

  async get(key) {
    return entryOf(await this.#partition.get(await sortKeyOf(key)))[1]
  }

  async getMany(keys) {
    return (await this.#each(keys, { get: true })).map(({ before }) => entryOf(before)[1])
  }

  async has(key) {
    return (await this.get(key)) !== undefined
  }

  async hasMany(keys) {
    return (await this.getMany(keys)).map((value) => value !== undefined)
  }

  async set(key, value, expires) {
    return (await this.setMany([{ key, value, expires }]))[0]
  }

  async setMany(entries) {
    return (await applyAll(this.#partition, await Promise.all(entries.map(writeOf)))).map(() =>
      true
    )
  }

  async delete(key) {
    return (await this.#each([key], { delete: true }))[0].existed
  }

  async deleteMany(keys) {
    return (await this.#each(keys, { delete: true })).map(({ existed }) => existed)
  }

  async clear() {
    await deleteAll(this.#partition)
  }

  async *iterator() {
    for await (const item of this.#partition.items()) yield entryOf(item)
  }

  on() {
    return this
  }

  get #partition() {
    return this.#bucket.partition(this.#prefix + (this.#namespace ?? ''))
  }

  async #each(keys, action) {
    const sortKeys = await Promise.all(keys.map(sortKeyOf))
    return applyAll(this.#partition, sortKeys.map((sortKey) => ({ sortKey, ...action })))
  }
}

export class Keyv5Troupe extends KeyvTroupe {
  capabilities = undefined
  /**
   * A placeholder, because Keyv 4 and 5 inspect `opts.url` of every adapter that has an iterator.
   */
  opts = { url: '' }

  async set(key, value, ttl) {
    return (await this.setMany([{ key, value, ttl }]))[0]
  }

  async setMany(entries) {
    return super.setMany(
      entries.map(({ key, value, ttl }) => ({
        key,
        value,
        expires: ttl ? Date.now() + ttl : null,
      })),
    )
  }

  async deleteMany(keys) {
    return (await super.deleteMany(keys)).includes(true)
  }
}

async function sortKeyOf(key) {
  if (typeof key !== 'string') throw new InvalidRequest('a key must be a string')
  const encoder = new TextEncoder()
  if (
    key && key.isWellFormed() && !key.startsWith(HASHED) &&
    encoder.encode(key).length <= SORT_KEY_BYTES_MAX
  ) return key
  // Hash the key as JSON, which preserves lone surrogates. UTF-8 would make them all equal.
  const hash = await crypto.subtle.digest('SHA-256', encoder.encode(JSON.stringify(key)))
  return HASHED + btoa(String.fromCharCode(...new Uint8Array(hash)))
}

async function writeOf({ key, value, expires, ttl }) {
  if (typeof value !== 'string') {
    throw new InvalidRequest("this store keeps strings: leave Keyv's serialisation on")
  }
  if (ttl || (expires ?? Infinity) < EXPIRES_MIN) {
    throw new InvalidRequest('Keyv 4 and 5 need the store `Keyv5Troupe`')
  }
  const sortKey = await sortKeyOf(key)
  const write = { sortKey, set: sortKey.startsWith(HASHED) ? [key, value] : value }
  return expires == null ? write : expiring(write, (expires - Date.now()) / 1000)
}

function entryOf(item) {
  return item.sortKey.startsWith(HASHED) ? item.json([]) : [item.sortKey, item.text()]
}
