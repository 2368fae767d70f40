// The change feed: a copy of a prefix that is never edited. `Step.store` puts each item whose values
// change into a queue, in the same commit as the change, and keeps a deleted item while it is queued.

import { checkCount, checked, describe, listOf } from '../arguments.js'
import { InvalidRequest } from '../errors.js'
import { callerOf, Prefix } from '../prefix.js'
import { Content } from '../values.js'
import { Disk } from './disk.js'
import { encryptionFor } from './encryption.js'
import { KeyRange } from './key-range.js'
import { FEED_PAGE_ITEMS } from './limits.js'
import { feedNameOf } from './names.js'
import { errorOf, Replica } from './replica.js'
import { LOOKUP } from './rows.js'
import { browserStorage } from './stores/indexed-db.js'

export class ChangeFeed {
  #replica

  /**
   * @param {Prefix} prefix
   * @param {object} options
   */
  static async open(prefix, options) {
    checkCount('ChangeFeed.open', arguments, 2)
    if (!(prefix instanceof Prefix)) {
      const rule = 'ChangeFeed.open takes the result of `bucket.prefix(key)`'
      throw new InvalidRequest(`${rule}, not ${describe(prefix)}`)
    }
    const names = ['name', 'storage', 'include', 'encryption']
    const given = checked('ChangeFeed.open', options, names)
    const { name, include, storage = browserStorage() } = given
    if (!name) throw new InvalidRequest('ChangeFeed.open needs a `name`, under which it is stored')

    const disk = await Disk.open(storage, feedNameOf(name, callerOf(prefix).bucket, prefix.key), {
      scope: { key: prefix.key, isPrefix: true },
      indexes: new Map(),
      include,
      encryption: encryptionFor(given, prefix.key),
      isFeed: true,
    })
    return new ChangeFeed(new Replica(prefix, disk))
  }

  /** @param {Replica} replica */
  constructor(replica) {
    this.#replica = replica
  }

  get [Symbol.toStringTag]() {
    return 'ChangeFeed'
  }

  get status() {
    return this.#replica.status
  }

  /** @param {object} [options] */
  async next(options) {
    checkCount('next', arguments, 1)
    const { limit = FEED_PAGE_ITEMS, signal } = checked('next', options, ['limit', 'signal'])
    if (!limit) return []

    const { disk } = this.#replica
    const queued = (/** @type {number} */ count) =>
      disk.store.find(KeyRange.under(LOOKUP.queued), count)
    for (;;) {
      disk.closed.throwIfAborted()
      const { revision } = disk.state
      // The commit makes the changes durable. If a power failure undid a delivered creation, the
      // feed would not deliver the item's deletion.
      const rows = (await queued(1)).length ? await disk.write(() => queued(limit)) : []
      if (rows.length) return rows.map((row) => changeOf(disk.layout.parse(row)))

      await disk.condition.until(() => disk.state.revision > revision || this.#failure(), signal)
      if (disk.state.revision === revision) throw errorOf(this.#failure())
    }
  }

  /** @param {Iterable<Content & { revision: number }>} changes */
  async acknowledge(changes) {
    checkCount('acknowledge', arguments, 1)
    const delivered = listOf('acknowledge', changes)
    if (!delivered.every((change) => Number.isSafeInteger(change?.revision))) {
      throw new InvalidRequest('acknowledge takes changes that `next` has returned')
    }

    const { disk } = this.#replica
    const keys = delivered.map(({ partitionKey, sortKey }) =>
      disk.layout.keyOf(partitionKey, sortKey)
    )
    await disk.write(async (commit) => {
      for (const [at, row] of (await disk.store.get('items', keys)).entries()) {
        if (row?.queued !== delivered[at].revision) continue
        const { partitionKey, record } = disk.layout.parse(row)
        commit.put(partitionKey, record.with({ queued: 0 }))
      }
    }, 'relaxed')
  }

  /** @param {object} [options] */
  async sync(options) {
    checkCount('sync', arguments, 1)
    await this.#replica.sync(checked('sync', options, ['signal']).signal)
  }

  close() {
    this.#replica.disk.close()
  }

  /** Returns the error of the last attempt to sync, unless waiting will probably end it. */
  #failure() {
    const { error, offline } = this.status
    return offline || error?.code === 'SlowDown' ? undefined : error
  }
}

/** @param {{ partitionKey: string, record: import('./record.js').Record }} item */
function changeOf({ partitionKey, record }) {
  const { key: sk, base: v, baseExpires: expires, queued: revision } = record
  return Object.assign(new Content(partitionKey, { sk, v, expires }), { revision })
}
