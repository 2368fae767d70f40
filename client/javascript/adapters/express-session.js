// @ts-self-types="./express-session.d.ts"

import { Bucket, InvalidRequest, PreconditionFailed } from '../troupe-k2v.js'
import { deleteAll, expiring, SESSION_TIMES } from './operations.js'

export default function troupeStore(
  host,
  { partition: partitionKey, ttl = 86_400, ...bucketOptions } = {},
) {
  if (typeof host?.Store !== 'function') {
    throw new InvalidRequest('the first argument must be the module express-session')
  }
  if (!partitionKey) {
    throw new InvalidRequest(
      'the store needs the option `partition`: the key of a partition of its own',
    )
  }
  if (!(Number.isFinite(ttl) && ttl > 0)) {
    throw new InvalidRequest('`ttl` must be a positive number of seconds')
  }
  const sessions = new Sessions(
    Bucket.fromEnv({ ...SESSION_TIMES, ...bucketOptions }).partition(partitionKey),
    ttl,
  )
  const store = new host.Store()
  const createSession = store.createSession.bind(store)
  return Object.assign(store, {
    createSession: (request, data) => sessions.trackCopy(data, createSession(request, data)),
    get: (id, callback) => settle(sessions.get(id), callback),
    set: (id, session, callback) => settle(sessions.set(id, session), callback),
    touch: (id, session, callback) => settle(sessions.touch(id, session), callback),
    destroy: (id, callback) => settle(sessions.destroy(id), callback),
    all: (callback) => settle(sessions.all(), callback),
    length: (callback) => settle(sessions.length(), callback),
    clear: (callback) => settle(sessions.clear(), callback),
  })
}

class Sessions {
  #partition
  #ttl
  /**
   * Maps each session object to the id under which it was read or written. Such a session is saved
   * only if its item still exists, so that saving cannot undo a logout.
   */
  #storedAs = new WeakMap()

  constructor(partition, ttl) {
    this.#partition = partition
    this.#ttl = ttl
  }

  /**
   * Records that `copy` has the same session id as `original`, and returns `copy`. This is needed
   * because express-session saves a copy of the object that `get` returned.
   */
  trackCopy(original, copy) {
    this.#storedAs.set(copy, this.#storedAs.get(original))
    return copy
  }

  async get(id) {
    const item = await this.#partition.get(id)
    return item.exists ? this.#parse(item) : null
  }

  async set(id, session) {
    const guard = this.#storedAs.get(session) === id && { condition: 'exists' }
    try {
      await this.#write({ sortKey: id, set: JSON.stringify(session), ...guard }, session)
      this.#storedAs.set(session, id)
    } catch (error) {
      if (!(error instanceof PreconditionFailed)) throw error
    }
  }

  async touch(id, session) {
    await this.#write({ sortKey: id, touch: true }, session)
  }

  async destroy(id) {
    await this.#partition.delete(id)
  }

  async all() {
    const entries = []
    for await (const item of this.#partition.items()) {
      entries.push([item.sortKey, this.#parse(item)])
    }
    return Object.fromEntries(entries)
  }

  async length() {
    let length = 0
    for await (const _ of this.#partition.keys()) length++
    return length
  }

  async clear() {
    await deleteAll(this.#partition)
  }

  #write(operation, { cookie }) {
    const seconds = cookie?.expires ? (new Date(cookie.expires) - Date.now()) / 1000 : this.#ttl
    return this.#partition.transact([expiring(operation, seconds)])
  }

  #parse(item) {
    const [session, [expires]] = [item.json(), item.expires]
    // `touch` extends the item's expiry, but not the expiry in the stored cookie. Saving the
    // session with that stale time would end it early.
    if (session.cookie?.expires && expires) {
      session.cookie.expires = new Date(expires * 1000).toISOString()
    }
    this.#storedAs.set(session, item.sortKey)
    return session
  }
}

/**
 * Passes the result or the error of `promise` to a Node-style callback. The default callback logs
 * the error, because applications call `destroy` without a callback, and an unhandled rejection
 * would end their process.
 */
function settle(promise, callback = (error) => error && console.error(error)) {
  promise.then((result) => callback(null, result), callback)
}
