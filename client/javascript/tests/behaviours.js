// The behaviours of tests/vectors/behaviours.md, before and after a node is killed. The same file
// runs in Node.js, in Deno and in a browser, so it uses nothing but the web platform. TypeScript
// checks it against the package's declarations.

import { Bucket, DELETE, Lock, NEVER, Queue, RateLimit, SlowDown } from 'troupe-k2v'
import {
  Conflict,
  Denied,
  InvalidRequest,
  LeaseLost,
  LockLost,
  LockTimeout,
  OutcomeUnknown,
  PreconditionFailed,
  Unavailable,
} from 'troupe-k2v'

/** @typedef {import('troupe-k2v').Item} Item */
/** @typedef {AsyncGenerator<import('troupe-k2v').Change, void>} Watch */
/** @typedef {{ bucket: string, endpoints: string[], credentials: import('troupe-k2v').Credentials }} Options */
/** @typedef {{ endpoints: string[], get: string, incr: string, insert?: string }} Fault */
/** @typedef {{ options: Options, control: string, naughtyKeys: string[], faults: Fault[], isBrowser: boolean }} Cluster */

const RACERS = 4
const PATIENT = { timeoutSeconds: 600, deadlineSeconds: 600 }

/** What a test starts with: a new client, and a partition of its own. */
class Fixture {
  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster
    this.kv = this.open()
    this.key = crypto.randomUUID()
    this.items = this.kv.partition(this.key)
    // A browser sends a request again if a reused connection closes without an answer, and does not
    // tell the page.
    this.losses = cluster.isBrowser ? ['bad-gateway'] : ['lose', 'bad-gateway']
  }

  /** @param {Partial<import('troupe-k2v').BucketOptions>} options */
  open(options = {}) {
    return new Bucket({ ...this.cluster.options, ...options })
  }

  /** @param {string} path */
  async control(path) {
    return (await fetch(this.cluster.control + path, { method: 'POST' })).text()
  }

  /** @param {'writes' | 'pipelines'} what @param {string} endpoint */
  async count(what, endpoint) {
    return Number(await this.control(`/${what}/${new URL(endpoint).port}`))
  }

  /** @param {string[]} faults */
  faulty(faults) {
    return Promise.all(faults.map((fault) => this.control(`/endpoint/${fault}`)))
  }

  /**
   * The test's partition, through an endpoint with a fault. A sound one follows if that never answers.
   * @param {string} fault
   * @param {Partial<import('troupe-k2v').BucketOptions>} options
   */
  async behind(fault, options = {}) {
    const spare = fault === 'dead' ? [this.cluster.options.endpoints[2]] : []
    return this.open({ endpoints: [...(await this.faulty([fault])), ...spare], ...options })
      .partition(this.key)
  }
}

/** @type {Record<string, (fixture: Fixture) => Promise<void>>} */
const behaviours = {
  async values_round_trip({ items }) {
    const bytes = Uint8Array.from({ length: 20_000 }, (_, index) => index)
    const document = { name: 'Änn', tags: [1, null, true] }
    await items.set('bytes', bytes.subarray(1))
    await items.set('empty', '')
    await items.set('text', 'grün')
    await items.set('json', document)
    equal((await items.get('bytes')).value(), bytes.slice(1))
    equal((await items.get('empty')).text(), '')
    equal((await items.get('text')).text(), 'grün')
    equal((await items.get('json')).json(), document)
    for (
      const lossy of [NaN, new Map(), () => {}, { a: new Set() }, { a: [NaN] }, [undefined], [
        new Date(NaN),
      ]]
    ) await fails(InvalidRequest, () => items.set('lossy', lossy))
  },

  async missing_item_has_no_value({ items }) {
    const missing = await items.get('a')
    equal([missing.exists, missing.value(), missing.json(7)], [false, undefined, 7])
    await items.replace('a', 'x', { etag: missing.etag })
    await items.delete('a')
    const deleted = await items.get('a')
    equal([deleted.exists, deleted.text(), deleted.hasTombstone], [false, undefined, true])
  },

  async naughty_keys_round_trip({ kv, key, items, cluster: { naughtyKeys } }) {
    for (const naughty of naughtyKeys) {
      const [partition, sortKey] = [kv.partition(naughty), naughty + key]
      if (naughty === '.' || naughty === '..') {
        await fails(InvalidRequest, () => partition.get(sortKey))
        await kv.write([{ partitionKey: naughty, sortKey, value: naughty }])
      } else {
        await partition.insert(sortKey, naughty)
        equal((await partition.get(sortKey)).text(), naughty)
      }
    }
    // A batch has its keys in the body, so it shows that no URL was rewritten on its way.
    const stored = await kv.read(naughtyKeys.map((naughty) => [naughty, naughty + key]))
    equal(stored.map((item) => item?.text()), naughtyKeys)
    for (const invalid of ['', '\ud800']) {
      await fails(InvalidRequest, () => kv.partition(invalid))
      await fails(InvalidRequest, () => items.get(invalid))
    }
  },

  async insert_replaces_what_was_read({ items }) {
    const { token } = await items.insert('a', '1')
    await items.insert('a', '2', { token })
    equal((await items.get('a')).texts(), ['2'])
    await items.insert('a', '3', { token })
    equal((await items.get('a')).texts().sort(), ['2', '3'])
  },

  async set_leaves_no_siblings({ items }) {
    await race((racer) => items.insert('a', racer))
    const counts = await race((racer) =>
      items.set('a', racer).then(async () => (await items.get('a')).values.length)
    )
    equal(counts, Array(RACERS).fill(1))
  },

  async many_items_are_set_and_read_in_one_step({ items }) {
    await race(async (racer) => {
      await items.setMany({ a: racer, b: racer })
      const [a, ...rest] = await texts(items, 'abza')
      equal([typeof a, rest], ['string', [a, undefined, a]])
    })
    await items.replace('a', 'x', { etag: (await items.getMany(['a']))[0].etag })
    await fails(
      InvalidRequest,
      () => items.setMany(new Map(range(1001).map((index) => [`${index}`, index]))),
    )
    equal([await collect(items.keys()), await items.setMany({}), await items.getMany([])], [
      ['a', 'b'],
      [],
      [],
    ])
  },

  async pop_has_one_winner({ items }) {
    await items.setMany({ a: '1', b: '2' })
    equal((await race(() => items.pop('a'))).flatMap((item) => item.texts()), ['1'])
    equal([await items.delete('a'), await items.delete('b'), await items.delete('b')], [
      false,
      true,
      false,
    ])
  },

  async incr_counts_within_its_bounds({ items }) {
    equal(await items.incr('n', { by: -1, expiresAt: 4e9 }), -1)
    equal(ascending(await race(() => items.incr('n', { expiresIn: 60 }))), range(RACERS))
    equal((await items.get('n')).expires, [4e9])
    await items.set('word', 'one')
    equal(await refusals(() => items.incr('n', { max: 0 })), ['n aboveMax'])
    equal(await refusals(() => items.incr('n', { by: -RACERS, min: 0 })), ['n belowMin'])
    equal(await refusals(() => items.incr('word')), ['word notInteger'])
  },

  async sums_are_never_rounded({ items }) {
    const [key, largest] = ['","add":"1","sum":2', 2n ** 63n - 1n]
    equal((await items.incr(key, { by: largest })) === largest, true)
    equal(await refusals(() => items.incr(key, { by: 1n })), [`${key} overflow`])
    equal(await refusals(() => items.incr(key, { by: -1 })), [`${key} aboveMax`])
    equal((await items.getMany([key]))[0].text(), `${largest}`)
  },

  async touch_changes_only_the_expiry({ items }) {
    await items.set('a', '1', { expiresIn: 3600 })
    equal([await items.touch('a', { expiresAt: 4e9 }), (await items.getMany(['a']))[0].expires], [
      true,
      [4e9],
    ])
    equal([await items.touch('a', { expiresIn: NEVER }), (await items.get('a')).expires], [true, [
      null,
    ]])
    equal([await items.touch('b', { expiresIn: 60 }), await texts(items, 'ab')], [false, [
      '1',
      undefined,
    ]])
  },

  async transact_is_all_or_nothing({ items }) {
    await items.setMany({ a: 'old', d: 'old' })
    /** @type {import('troupe-k2v').Operation[]} */
    const operations = [
      { sortKey: 'a', get: true },
      { sortKey: 'b', set: 'new', condition: 'absent', expiresAt: 4e9 },
      { sortKey: 'c', add: 2 },
      { sortKey: 'd', delete: true },
    ]
    const [a, b, c, d] = await items.transact(operations)
    equal([a.before?.text(), b.existed, b.expires, b.etag, c.sum, d.existed], [
      'old',
      false,
      4e9,
      (await items.get('b')).etag,
      2,
      true,
    ])
    equal(await refusals(() => items.transact(operations)), ['b condition'])
    equal(await texts(items, 'abcd'), ['old', 'new', '2', undefined])
  },

  async keys_are_listed_without_values({ items }) {
    await items.setMany([...'abcde'].map((sortKey) => [sortKey, 'x']))
    await items.delete('c')
    equal(await collect(items.keys({ start: 'b', pageSize: 2 })), ['b', 'd', 'e'])
  },

  async value_skips_tombstones({ items }) {
    const { token } = await items.insert('a', '1')
    await items.insert('a', '2')
    await fails(Conflict, async () => (await items.get('a')).value())
    await items.delete('a', { token })
    const item = await items.get('a')
    equal([item.text(), item.hasTombstone], ['2', true])
  },

  async resolve_merges_siblings({ items }) {
    await items.insert('a', 'y', { expiresIn: 3600 })
    await items.insert('a', 'x', { expiresIn: 7200 })
    const last = Math.max(...(await items.get('a')).expires.map(Number))
    equal(await sortKeys(items.items({ conflictsOnly: true })), 'a')
    const merged = await items.resolve('a', (item) => item.texts().sort().join(''))
    equal([merged.text(), merged.expires], ['xy', [last]])
    equal((await items.resolve('a', () => 'there was no conflict')).text(), 'xy')
  },

  async create_has_one_winner({ items }) {
    const outcomes = await race((racer) =>
      items.create('name', racer).then(() => 'won', (error) => error.name)
    )
    equal([...outcomes].sort(), [...Array(RACERS - 1).fill('PreconditionFailed'), 'won'])
    equal((await items.get('name')).json(), outcomes.indexOf('won'))
  },

  async replace_needs_the_current_etag({ items }) {
    const stale = await items.create('a', '1')
    const current = await items.replace('a', '2', { etag: stale.etag })
    const { failed } = await fails(
      PreconditionFailed,
      () => items.replace('a', '3', { etag: stale.etag }),
    )
    equal(failed.map(({ sortKey, etag }) => [sortKey, etag]), [['a', current.etag]])
    await fails(PreconditionFailed, () => items.delete('a', { etag: stale.etag }))
    equal((await items.get('a')).text(), '2')
    await items.delete('a', { etag: current.etag })
    equal((await items.get('a')).exists, false)
  },

  async update_counts_every_increment({ items }) {
    const count = () => items.update('n', increment)
    const counts = await race(async () => [await count(), await count(), await count()])
    equal(ascending(counts.flat()), range(3 * RACERS).map((count) => count + 1))
    equal((await items.get('n')).json(), 3 * RACERS)
    await items.update('n', async () => DELETE)
    equal((await items.get('n')).exists, false)
  },

  async take_hands_out_each_item_once({ kv, key, items }) {
    await kv.write(
      range(12).map((job) => ({
        partitionKey: key,
        sortKey: `${job}`.padStart(2, '0'),
        value: job,
      })),
    )
    equal((await items.take({ reverse: true })).map((job) => job.json()), [11])
    const taken = await race(async () => {
      const jobs = []
      for (let page; (page = await items.take({ limit: 2 })).length;) {
        jobs.push(...page.map((job) => job.json()))
      }
      return jobs
    })
    equal(ascending(taken.flat()), range(11))
    const [[awaited]] = await Promise.all([
      items.take({ wait: 60 }),
      sleep(100).then(() => items.set('late', 12)),
    ])
    equal(awaited.json(), 12)
  },

  async lock_has_one_holder({ items }) {
    const lock = new Lock(items, 'leader')
    /** @type {number[]} */
    const steps = []
    await race(() =>
      lock.hold(async (
        { fence },
      ) => [steps.push(fence), await items.get('leader'), steps.push(fence)])
    )
    equal(steps, ascending([...new Set(steps)]).flatMap((fence) => [fence, fence]))
    await fails(RangeError, () => lock.hold(() => Promise.reject(new RangeError())))
    const held = await lock.acquire({ wait: 0 }).catch((error) => {
      // The claim may have been applied, and then ends with its lease.
      if (error instanceof OutcomeUnknown) return lock.acquire()
      throw error
    })
    for (const wait of [0, 1]) {
      await fails(LockTimeout, () => answered(() => lock.acquire({ wait })))
    }
    equal(await Promise.all([held.renew(), held.renew()]), [true, true])
    equal([await held.release(), await held.release(), held.isHeld], [true, false, false])
  },

  async lock_is_renewed_or_known_lost({ items }) {
    /** @param {number} lease */
    const outlast = (lease) =>
      new Lock(items, `renewed ${lease}`, { lease }).hold(async (held) => {
        await sleep(lease * 1100)
        return [held.isHeld, (await items.get(`renewed ${lease}`)).exists]
      })
    // A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept.
    /** @type {(lease: number) => (error: unknown) => Promise<boolean[]>} */
    const again =
      (lease) => (error) => (error instanceof LockLost ? outlast(lease) : Promise.reject(error))
    const renewed = outlast(2).catch(again(8)).catch(again(32))
    const old = await new Lock(items, 'left', { lease: 2 }).acquire()
    await new Lock(items, 'left').hold(async ({ fence }) => {
      equal([fence > old.fence, old.isHeld, old.signal.reason.name], [true, false, 'LockLost'])
      // A release has only its lease to be answered in.
      equal([await old.renew(), await answered(() => old.release())], [false, false])
    })
    await fails(LockLost, () => new Lock(items, 'broken').hold(() => items.delete('broken')))
    equal(await renewed, [true, true])

    // Work that blocks the event loop ends before any timer can tell that its lease is over.
    const block = () => {
      const end = performance.now() + 550
      while (performance.now() < end);
    }
    await fails(LockLost, () => new Lock(items, 'blocked', { lease: 0.5 }).hold(block))
  },

  async queue_redelivers_until_acknowledged({ items }) {
    const [queue, hasty] = [new Queue(items), new Queue(items, { lease: 0.2 })]
    await items.set('state', 'kept')
    const name = await queue.put({ to: 'ann' })
    const [first] = await hasty.take({ wait: 60 })
    const [second] = await queue.take({ wait: 60 })
    equal([await first.ack(), await first.extend(), await first.retry()], [false, false, false])
    equal([await second.retry(), await second.ack()], [true, false])
    const [third] = await hasty.take({ wait: 60 })
    equal(await third.extend({ lease: 600 }), true)
    equal(await answered(() => queue.take({ wait: 0.4 })), [])
    equal(await Promise.all([third.extend(), third.ack()]), [true, true])
    equal(
      [first, second, third].map((job) => [job.name, job.attempts, job.json().to]),
      [1, 2, 3].map((count) => [name, count, 'ann']),
    )
    equal(await collect(items.keys()), ['state'])
  },

  async queue_delays_and_waits({ items }) {
    const queue = new Queue(items, { lease: 3600 })
    await queue.put('in an hour', { delay: 3600 })
    for (const job of 'abc') await queue.put(job)
    await queue.put('d', { delay: 0.5 })
    const [controller, seen] = [
      new AbortController(),
      (await queue.take({ wait: 60, limit: 2 })).map((job) => job.text()),
    ]
    for await (const job of queue.jobs({ signal: controller.signal })) {
      if (seen.push(job.text()) === 4) controller.abort()
    }
    equal([seen.join(''), await answered(() => queue.take())], ['abcd', []])
  },

  async queue_moves_failing_jobs_to_dead_letters({ kv, key, items }) {
    const deadLetter = kv.partition(`${key}/dead`)
    const queue = new Queue(items, { maxAttempts: 2, deadLetter })
    const name = await queue.put('poison')
    const next = async () => (await queue.take({ wait: 60 }))[0]
    await (await next()).retry()
    const last = await next()
    equal([await last.retry({ delay: 3600 }), await last.retry(), await collect(items.keys())], [
      true,
      false,
      [],
    ])
    const other = await queue.put('left')
    for (const _ of range(2)) {
      await items.transact([{ sortKey: (await next()).sortKey, requeue: true }])
    }
    await queue.put('sound')
    equal((await queue.take({ wait: 60 })).map((job) => job.text()), ['sound'])
    const dead = await new Queue(deadLetter).take({ wait: 60, limit: 9 })
    equal(dead.map((job) => [job.name, job.text()]), [[name, 'poison'], [other, 'left']])
    equal((await collect(items.keys())).length, 1)
    await fails(InvalidRequest, () => new Queue(items, { maxAttempts: 2, deadLetter: items }))
    // @ts-expect-error
    await fails(InvalidRequest, () => new Queue(items, { maxAttempts: 2 }))
  },

  async rate_limit_admits_exactly_its_limit({ items }) {
    const limit = new RateLimit(items, { limit: 5, window: 3600 })
    const hits = await Promise.all(range(8).map(() => limit.hit('ann')))
    equal(ascending(hits.filter((hit) => hit.allowed).map((hit) => hit.remaining)), range(5))
    await items.touch('ann/5/3600000', { expiresIn: 1000 })
    const { retryAfter } = await limit.hit('ann')
    equal(1 < retryAfter && retryAfter <= 1001, true)
    equal(await limit.hit('bob', { cost: 3 }), { allowed: true, remaining: 2, retryAfter: 0 })
    await fails(InvalidRequest, () => limit.hit('bob', { cost: 6 }))
    equal((await new RateLimit(items, { limit: 1, window: 3600 }).hit('ann')).allowed, true)
    await limit.reset('ann')
    equal(await collect(items.keys()), ['ann/1/3600000', 'bob/5/3600000'])
  },

  async values_expire({ items }) {
    const before = Math.floor(Date.now() / 1000)
    await items.set('long', 'x', { expiresIn: 3600 })
    await items.create('short', 'x', { expiresIn: 0.25 })
    const [expires] = (await items.get('long')).expires
    equal(before + 3600 <= Number(expires) && Number(expires) <= Date.now() / 1000 + 3601, true)
    while ((await items.get('short')).exists) await sleep(200)
    equal((await collect(items.items())).map((item) => [item.sortKey, item.expires]), [['long', [
      expires,
    ]]])
    await items.set('exact', 'x', { expiresAt: new Date(4_102_444_800_123) })
    await items.update('exact', () => 'y')
    equal((await items.get('exact')).expires, [4_102_444_800.123])
  },

  async batches_write_and_read_many_items({ kv, key }) {
    const other = `${key}/other`
    const [a, b, c] = await kv.write([
      { partitionKey: key, sortKey: 'a', value: '1' },
      { partitionKey: other, sortKey: 'b', value: '2'.repeat(20_000) },
      { partitionKey: other, sortKey: 'c', value: '3' },
    ])
    await kv.write([{ partitionKey: other, sortKey: 'c', value: DELETE, token: c.token }])
    const read = await kv.read([[other, 'b'], [other, 'c'], [other, 'd'], [key, 'a']])
    equal(read.map((item) => item && [item.text(), item.etag]), [
      ['2'.repeat(20_000), b.etag],
      undefined,
      undefined,
      ['1', a.etag],
    ])
    equal(await kv.partition(other).deleteRange({ all: true }), 1)
  },

  async conditional_batch_is_all_or_nothing({ kv, key, items }) {
    const taken = await items.create('b', 'old')
    const [a, b] = ['a', 'b'].map((sortKey) => ({
      partitionKey: key,
      sortKey,
      value: 'new',
      condition: 'absent',
    }))
    const { failed } = await fails(PreconditionFailed, () => kv.write([a, b]))
    equal(failed.map(({ sortKey, etag }) => [sortKey, etag]), [['b', taken.etag]])
    equal((await items.get('a')).exists, false)
    await kv.write([a, { ...b, value: DELETE, condition: 'exists' }])
    equal(await sortKeys(items.items()), 'a')
  },

  async listings_stream_across_pages({ kv, key, items }) {
    const writes = [...'abcde'].map((sortKey) => ({ partitionKey: key, sortKey, value: 'x' }))
    await kv.write([
      ...writes,
      ...writes.map((write) => ({ ...write, partitionKey: `${key}/${write.sortKey}` })),
    ])
    equal((await collect(items.pages({ pageSize: 2 }))).map((page) => page.length), [2, 2, 1])
    const ranges = [{}, { start: 'b', end: 'e' }, { prefix: 'c' }, { limit: 0 }, {
      reverse: true,
      limit: 3,
    }]
    equal(
      await Promise.all(ranges.map((range) => sortKeys(items.items({ ...range, pageSize: 2 })))),
      ['abcde', 'bcd', 'c', '', 'edc'],
    )
    const partitions = await collect(
      kv.partitions({ prefix: `${key}/`, reverse: true, pageSize: 2 }),
    )
    equal(partitions.map(({ partitionKey, entries }) => partitionKey.slice(-1) + entries), [
      'e1',
      'd1',
      'c1',
      'b1',
      'a1',
    ])
  },

  async watch_yields_content_then_changes({ key, items }) {
    await items.set('a', '1')
    const controller = new AbortController()
    const watch = items.watch({ signal: controller.signal })
    equal((await next(watch)).kind, 'reset')
    equal(await untilReady(watch), [`${key} a 1`])
    await items.set('b', '2')
    await items.replace('b', '3', { etag: (await untilItem(watch, 'b', '2')).etag })
    await items.delete('a')
    await untilItem(watch, 'a', undefined)
    const rest = collect(watch)
    controller.abort()
    await rest
  },

  async watch_says_why_it_resets({ kv, key, items }) {
    for (const [since, reason] of [[undefined, 'new'], ['of-another-cluster', 'lost']]) {
      for (const watch of [items.watch({ since }), kv.watch({ prefix: key, since })]) {
        const change = await next(watch)
        equal(change.kind === 'reset' && change.reason, reason)
        await watch.return()
      }
    }
  },

  async watch_resumes_a_listing({ kv, key, items }) {
    const sortKeys = [...'abcdefghijkl']
    await kv.write(
      sortKeys.map((sortKey) => ({ partitionKey: key, sortKey, value: 'x'.repeat(20_000) })),
    )
    for (const isPrefix of [false, true]) {
      /** @param {string | undefined} since */
      const open = (since) => (isPrefix ? kv.watch({ prefix: key, since }) : items.watch({ since }))
      const first = await changesUntil(
        open(undefined),
        (change) => change.kind === 'item' && change.item.sortKey === 'h',
      )
      const rest = await changesUntil(
        open(first.at(-1)?.cursor),
        (change) => change.kind === 'ready',
      )
      equal(rest.some((change) => change.kind === 'reset'), false)
      const keys = rest.flatMap((change) => (change.kind === 'item' ? [change.item.sortKey] : []))
      // A prefix's watch repeats an item, at any place, when the slowest replica logs it.
      equal(isPrefix ? [...new Set(keys)].sort().slice(-4) : keys.slice(0, 4), [...'ijkl'])
    }
  },

  async watch_prunes_deleted_items({ kv, key, items }) {
    const [kept, deleted] = [['b', '\uff5e', '\uff5e\uff5e', '\u{1f600}'], [
      'a',
      'bb',
      '\uff5f',
      '\u{1f601}',
    ]]
    await kv.write(
      kept.map((sortKey) => ({ partitionKey: key, sortKey, value: 'x'.repeat(150_000) })),
    )
    const listing = await changesUntil(items.watch(), (change) => change.kind === 'ready')
    // The suffix makes it the cursor of a watch that has found its marker expired.
    const watch = items.watch({ since: `${listing.at(-1)?.cursor}~p~`, prune: true })
    const changes = await changesUntil(watch, (change) => change.kind === 'ready')
    const found = changes.flatMap((
      change,
    ) => (change.kind === 'prune' ? [[...kept, ...deleted].filter(change.isDeleted)] : []))
    equal([found.length > 1, found.flat()], [true, deleted])
  },

  async watch_follows_several_partitions({ kv, key }) {
    const [a, b, c] = [...'abc'].map((name) => `${key}/${name}`)
    await kv.write([a, c].map((partitionKey) => ({ partitionKey, sortKey: 'x', value: '1' })))
    const [some, every] = [kv.watch([a, b]), kv.watch({ prefix: key })]
    equal(await untilReady(some), [`${a} x 1`])
    equal(await untilReady(every), [`${a} x 1`, `${c} x 1`])
    await kv.partition(b).set('x', '2')
    for (const watch of [some, every]) {
      equal((await untilItem(watch, 'x', '2')).partitionKey, b)
      await watch.return()
    }
  },

  async presigned_urls_need_no_credentials(fixture) {
    const items = fixture.open({ endpoints: fixture.cluster.options.endpoints[1] }).partition(
      `${fixture.key}/é +`,
    )
    equal(
      (await fetch(await items.presign('a&b', { method: 'PUT' }), {
        method: 'PUT',
        body: 'upload',
      })).status,
      204,
    )
    equal(await (await fetch(await items.presign('a&b', { expiresIn: 600 }))).text(), 'upload')
    await fails(InvalidRequest, () => items.presign('a', { expiresIn: 604_801 }))
  },

  async delegated_credentials_are_confined(fixture) {
    const { kv, key } = fixture
    const [ann, bob] = [`${key}/ann/notes`, `${key}/bob/notes`]
    const writer = fixture.open({
      credentials: await kv.delegate({ expiresIn: 600, prefix: `${key}/ann/`, write: true }),
    })
    const reader = fixture.open({ credentials: () => kv.delegate({ expiresIn: 600, prefix: key }) })
    await writer.partition(ann).create('a', '1')
    await fails(Denied, () => writer.partition(bob).get('a'))
    equal(await (await fetch(await writer.partition(ann).presign('a'))).text(), '1')
    equal((await reader.partition(ann).get('a')).text(), '1')
    await fails(Denied, () => reader.partition(ann).set('a', '2'))
    await fails(InvalidRequest, () => writer.delegate({ expiresIn: 600, prefix: key }))
  },

  async key_that_cannot_read_sets_deletes_and_enqueues(fixture) {
    const { kv, key, items } = fixture
    const credentials = await kv.delegate({ expiresIn: 600, prefix: key, read: false, write: true })
    const blind = fixture.open({ credentials }).partition(key)
    await blind.setMany({ a: 'v', b: 'v' })
    await blind.delete('a')
    await fails(Denied, () => blind.pop('b'))
    equal(await collect(items.keys()), ['b'])
    await new Queue(blind).put('job')
  },

  async stuck_dead_letter_holds_up_no_job(fixture) {
    const { kv, key, items } = fixture
    const prefix = `${key}/dead`
    const credentials = await kv.delegate({ expiresIn: 600, prefix, write: true, storedBytes: 1 })
    const queue = new Queue(items, {
      lease: 3600,
      maxAttempts: 1,
      deadLetter: fixture.open({ credentials }).partition(prefix),
    })
    for (const limit of [1, 9, undefined]) {
      await queue.put('abandoned')
      await items.transact([{
        sortKey: (await queue.take({ wait: 60 }))[0].sortKey,
        requeue: true,
      }])
      if (!limit) break
      await queue.put('sound')
      equal((await queue.take({ wait: 60, limit })).map((job) => job.text()), ['sound'])
    }
    equal((await fails(Denied, () => queue.take({ wait: 60 }))).code, 'QuotaExceeded')
    equal((await collect(items.keys())).length, 5)
  },

  async delegated_limits_apply(fixture) {
    const limited = async (/** @type {import('troupe-k2v').Limits} */ limit) => {
      const prefix = `${fixture.key}/${Object.keys(limit)}`
      const credentials = await fixture.kv.delegate({
        expiresIn: 600,
        prefix,
        write: true,
        ...limit,
      })
      // The default deadline would outlast the longest debt.
      return fixture.open({ credentials, deadlineSeconds: 30 }).partition(prefix)
    }
    const fill = async (/** @type {import('troupe-k2v').Limits} */ limit) => {
      const user = await limited(limit)
      for (let number = 0; number < 200; number++) {
        await user.set(`${number}`, 'v'.repeat(10_000))
        await new Promise((resolve) => setTimeout(resolve, 250))
      }
    }
    const slow = await limited({ requestsPerSecond: 2 })
    equal(
      Math.max(...(await Promise.all(Array.from({ length: RACERS }, () => slow.incr('n'))))),
      RACERS,
    )
    equal((await fails(SlowDown, () => fill({ bytesPerSecond: 10 }))).retryAfter > 1, true)
    equal((await fails(Denied, () => fill({ storedBytes: 1000 }))).code, 'QuotaExceeded')
    for (const storedBytes of [undefined, 0, 1.5]) {
      await fails(InvalidRequest, () => limited({ storedBytes }))
    }
  },

  async revoked_credentials_are_denied(fixture) {
    const { key } = fixture
    // In a browser, a dead endpoint would make the outcome of a refused revocation unknown.
    const endpoints = fixture.cluster.options.endpoints[1]
    const kv = fixture.open({ endpoints })
    const issue = () => kv.delegate({ expiresIn: 600, prefix: key })
    const [user, renewing] = [await issue(), issue].map((credentials) =>
      fixture.open({ endpoints, credentials })
    )
    await fails(Denied, () => renewing.revoke(key))
    await fails(InvalidRequest, () => kv.revoke(''))
    const watch = user.watch([key])
    await next(watch)
    await kv.revoke(key)
    const drain = async () => {
      for (;;) await next(watch)
    }
    equal((await fails(Denied, drain)).code, 'RevokedToken')
    await renewing.partition(key).get('a')
  },

  async subject_is_revoked_alone(fixture) {
    const { key } = fixture
    const endpoints = fixture.cluster.options.endpoints[1]
    const kv = fixture.open({ endpoints })
    /** @param {any} subject @param {string} prefix */
    const member = async (subject, prefix) => {
      const credentials = await kv.delegate({ expiresIn: 600, prefix, subject })
      return fixture.open({ endpoints, credentials })
    }
    const bob = `${key} "bö"`
    const ann = await member(`${key} ann`, key)
    const elsewhere = await member(bob, `${key}/other`)
    const watch = (await member(bob, key)).watch([key])
    await next(watch)
    await kv.revoke({ subject: bob })
    for (const ended of [watch, elsewhere.watch([`${key}/other`])]) {
      const drain = async () => {
        for (;;) await next(ended)
      }
      equal((await fails(Denied, drain)).code, 'RevokedToken')
    }
    await ann.partition(key).get('a')
    await (await member('é'.repeat(128), key)).partition(key).get('a')
    for (const subject of ['', 'bob\n', 'é'.repeat(129), undefined]) {
      await fails(InvalidRequest, () => member(subject, key))
      // @ts-expect-error: it may be undefined
      await fails(InvalidRequest, () => kv.revoke({ subject }))
    }
    // @ts-expect-error: it names nobody
    await fails(InvalidRequest, () => kv.revoke({}))
    // @ts-expect-error: it names both
    await fails(InvalidRequest, () => kv.revoke(key, { subject: bob }))
  },

  async ended_credentials_are_renewed_by_their_function(fixture) {
    const { kv, key } = fixture
    let calls = 0
    const credentials = () => {
      if (++calls === 2) throw new Error('busy')
      return kv.delegate({ expiresIn: 600, prefix: key })
    }
    const watch = fixture.open({ credentials }).watch([key])
    while ((await next(watch)).kind !== 'ready');
    await kv.revoke(key)
    while ((await next(watch)).kind !== 'ready');
    await watch.return()
    equal(calls >= 3, true)
  },

  async slow_down_is_awaited_at_the_same_node(fixture) {
    await (await fixture.behind('slow')).insert('a', '1')
    const slowed = fixture.open({ endpoints: await fixture.faulty(['slow', 'silent']) })
    equal(await slowed.partition(fixture.key).incr('a'), 2)
  },

  async slow_down_beyond_the_deadline_is_an_error(fixture) {
    const slowed = await fixture.behind('bad-gateway,stop+')
    await fails(OutcomeUnknown, () => slowed.incr('n'))
    await fails(SlowDown, () => slowed.incr('n'))
    equal((await fails(SlowDown, () => slowed.insert('a', '1'))).retryAfter, 3600)
  },

  async garbled_answer_is_applied_once(fixture) {
    equal(await (await fixture.behind('garble')).incr('n'), 1)
  },

  async request_can_be_followed(fixture) {
    const traced = await fixture.behind('trace+', {
      traceparent: () => `00-${'a'.repeat(32)}-b7ad6b7169203331-01`,
    })
    await traced.create('a', '1')
    const { message, requestId } = await fails(PreconditionFailed, () => traced.create('a', '2'))
    equal(message.endsWith(`[request ${requestId}]`), true)
  },

  async errors_have_classes(fixture) {
    const { key, items, cluster } = fixture
    const { status, code } = await fails(InvalidRequest, () => items.get('k'.repeat(1025)))
    equal([status, code], [400, 'KeyTooLong'])
    const stranger = fixture.open({
      credentials: { ...cluster.options.credentials, secretAccessKey: 'wrong' },
    })
    await fails(Denied, () => stranger.partition(key).get('a'))
    await fails(Denied, () => next(stranger.watch([key])))
    const nowhere = fixture.open({ endpoints: await fixture.faulty(Array(5).fill('dead')) })
    await fails(Unavailable, () => nowhere.partition(key).insert('a', '1'))
    if (!cluster.isBrowser) await fails(Unavailable, () => nowhere.partition(key).set('a', '1'))
    await fails(Unavailable, () => next(nowhere.watch([key])))
    const controller = new AbortController()
    controller.abort()
    await fails(DOMException, () => items.get('a', { signal: controller.signal }))
  },

  async dead_endpoint_is_skipped(fixture) {
    await (await fixture.behind('dead')).create('a', '1')
    equal((await (await fixture.behind('dead')).get('a')).text(), '1')
  },

  async unapplied_write_is_repeated(fixture) {
    await (await fixture.behind('refuse')).create('a', '1')
    equal((await fixture.items.get('a')).text(), '1')
  },

  async lost_answer_is_repeated_only_if_safe(fixture) {
    const { items, losses } = fixture
    const { token } = await items.get('a')
    for (const loss of losses) {
      await (await fixture.behind(loss)).insert('a', '1', { token })
      equal((await items.get('a')).text(), '1')
      await fails(OutcomeUnknown, async () => (await fixture.behind(loss)).insert('b', '2'))
    }
    // The attempts after the first are certainly not applied, but the first is.
    const lossy = await fixture.behind('bad-gateway,refuse+')
    await fails(OutcomeUnknown, () => lossy.insert('a', '3', { token }))
  },

  async lost_answer_is_applied_once(fixture) {
    for (const loss of ['lose', 'bad-gateway']) {
      equal(await (await fixture.behind(loss)).incr('n'), 1)
      await (await fixture.behind(loss)).create('a', 'first')
      equal((await (await fixture.behind(loss)).take()).map((item) => item.text()), ['first'])
      equal((await (await fixture.behind(loss)).pop('n')).json(), 1)
    }
  },

  async refusal_after_a_lost_answer_is_unknown(fixture) {
    // A browser would hide a closed connection by sending the request again. There a 502 is the
    // loss, and this endpoint only denies.
    const [endpoint] = await fixture.faulty(['lose,deny+'])
    if (fixture.cluster.isBrowser) {
      await fixture.open({ endpoints: endpoint }).partition(fixture.key).incr('other').catch(
        () => {},
      )
    }
    const endpoints = [
      ...(await fixture.faulty(fixture.cluster.isBrowser ? ['bad-gateway'] : [])),
      endpoint,
    ]
    await fails(OutcomeUnknown, () => fixture.open({ endpoints }).partition(fixture.key).incr('n'))
    equal((await fixture.items.get('n')).json(), 1)
  },

  async update_stops_at_an_unknown_outcome(fixture) {
    let calls = 0
    const { token } = await fixture.items.get('n')
    const lossy = await fixture.behind('lose+', { deadlineSeconds: 1.5 })
    await fails(OutcomeUnknown, () => lossy.update('n', (item) => (calls++, increment(item))))
    equal([calls, (await fixture.items.poll('n', token))?.json()], [1, 1])
  },

  async widest_action_must_be_spelt_out({ kv, key, items, cluster }) {
    const { etag } = await items.create('a', '1')
    const [anyKv, anyItems] = /** @type {any[]} */ ([kv, items])
    for (
      const slip of ['b/', { prefix: undefined }, { prefix: '' }, { start: '' }, {
        startsWith: 'b',
      }]
    ) {
      await fails(InvalidRequest, () => anyItems.take(slip))
      await fails(InvalidRequest, () => anyItems.deleteRange(slip))
    }
    for (const slip of [{}, { prefix: undefined }, { prefix: '' }]) {
      await fails(InvalidRequest, () => anyItems.deleteRange(slip))
      await fails(InvalidRequest, () => anyKv.watch(slip))
      await fails(InvalidRequest, () => anyKv.delegate({ expiresIn: 600, ...slip }))
    }
    for (
      const slip of [60, { etag }, { ttl: 60 }, { token: undefined }, { expiresIn: undefined }, {
        expiresAt: 60,
      }]
    ) {
      await fails(InvalidRequest, () => anyItems.set('a', '2', slip))
      await fails(InvalidRequest, () => anyItems.insert('a', '2', slip))
    }
    for (
      const slip of [5, { max: undefined }, { by: 0.5 }, { by: 2 ** 53 }, { by: 2n ** 63n }, {
        max: 1n,
      }]
    ) {
      await fails(InvalidRequest, () => anyItems.incr('a', slip))
    }
    for (
      const slip of [
        { set: undefined },
        { delete: false },
        { delete: true, condition: undefined },
        { touch: true },
      ]
    ) {
      await fails(InvalidRequest, () => anyItems.transact([{ sortKey: 'a', get: true, ...slip }]))
    }
    for (const slip of [etag, { etag: undefined }]) {
      await fails(InvalidRequest, () => anyItems.delete('a', slip))
    }
    for (const slip of [undefined, null]) {
      await fails(InvalidRequest, () => anyItems.update('a', () => slip))
    }
    const credentials = await kv.delegate({ expiresIn: 600, allPartitions: true })
    const everywhere = new Bucket({ ...cluster.options, credentials })
    equal((await everywhere.partition(key).get('a')).etag, etag)
  },

  async update_keeps_the_expiry({ items }) {
    const at = Math.floor(Date.now() / 1000) + 3600
    await items.create('n', 0, { expiresAt: at })
    await items.update('n', increment)
    equal((await items.get('n')).expires, [at])
    await items.update('n', increment, { expiresAt: new Date((at + 5) * 1000) })
    equal((await items.get('n')).expires, [at + 5])
    await items.update('n', increment, { expiresIn: NEVER })
    equal((await items.get('n')).expires, [null])
  },

  async poll_waits_for_a_change({ items }) {
    const { token } = await items.set('a', '1')
    equal(await items.poll('a', token, { timeoutSeconds: 1 }), undefined)
    const [changed] = await Promise.all([items.poll('a', token), items.set('a', '2')])
    equal(changed?.text(), '2')
  },

  async poll_outlasts_a_stopping_node(fixture) {
    const { token } = await fixture.items.set('a', 'old')
    await fixture.items.set('a', 'new')

    const restarted = await fixture.behind('all:early,early')
    equal((await restarted.poll('a', token))?.text(), 'new')
    const stopped = await fixture.behind('all:early,refuse+')
    await fails(Unavailable, () => stopped.poll('a', token))
  },

  async write_repeated_by_a_proxy_is_applied_once(fixture) {
    const items = await fixture.behind('repeat+')
    await items.create('n', 0)
    equal(await items.incr('n'), 1)
    equal((await fixture.items.get('n')).json(), 1)
  },

  async etag_survives_a_compressing_proxy(fixture) {
    const items = await fixture.behind('all:compress+')
    const { etag } = await items.create('n', 0)
    equal((await items.get('n')).etag, etag)
    equal(await items.update('n', increment), 1)
  },

  async watch_of_many_partitions_resumes(fixture) {
    const [endpoint] = await fixture.faulty(['all:limit+'])
    const keys = range(64).map((index) => `${fixture.key}/${index}`)
    const watch = fixture.open({ endpoints: endpoint }).watch(keys)
    await untilReady(watch)
    await fixture.control(`/cut/${new URL(endpoint).port}`)
    await fixture.kv.partition(keys[63]).set('a', '1')
    let change
    while ((change = await next(watch)).kind !== 'item') equal(change.kind === 'reset', false)
    equal(change.item.partitionKey, keys[63])
    await watch.return()
  },

  async wrong_clock_is_corrected(fixture) {
    const [now, { key }] = [Date.now, fixture]
    const kv = fixture.open({ endpoints: fixture.cluster.options.endpoints[1] })
    Date.now = () => now() - 1_200_000
    try {
      await kv.partition(key).create('a', '1')
      equal(
        await (await fetch(await kv.partition(key).presign('a', { expiresIn: 600 }))).text(),
        '1',
      )
      const credentials = await kv.delegate({ expiresIn: 600, prefix: key })
      equal((await fixture.open({ credentials }).partition(key).get('a')).text(), '1')
      // A signature may be ten minutes ahead, but an id may not.
      Date.now = () => now() + 600_000
      equal(
        await fixture.open({ endpoints: fixture.cluster.options.endpoints[1] }).partition(key).incr(
          'n',
        ),
        1,
      )
    } finally {
      Date.now = now
    }
  },

  async watches_do_not_block_other_calls(fixture) {
    const { options, isBrowser } = fixture.cluster
    const items = fixture.open({ endpoints: options.endpoints[1] }).partition(fixture.key)
    const watches = range(isBrowser ? 4 : 101).map(() => items.watch())
    for (const watch of watches) await untilReady(watch)
    if (isBrowser) equal((await fails(Unavailable, () => next(items.watch()))).code, 'TooManyWaits')
    await items.set('a', '1')
    for (const watch of watches) await watch.return()
  },

  async pipelined_calls_have_their_own_outcomes(fixture) {
    const { kv, key } = fixture
    const large = 'x'.repeat(1 << 20)
    await fixture.items.setMany({ small: 'x', large })
    const credentials = await kv.delegate({ expiresIn: 600, prefix: key, write: true })
    const [endpoint] = await fixture.faulty(['all:compress+'])
    const user = fixture.open({ endpoints: endpoint, credentials })
    const items = user.partition(key)

    const calls = [
      items.get('large').then((item) => item.text() === large),
      items.get('small').then((item) => item.text()),
      items.get('missing').then((item) => item.exists),
      items.get('k'.repeat(1025)),
      items.incr('small'),
      items.incr('n', { by: 2n ** 63n - 1n }).then(String),
      user.partition('foreign').get('a'),
    ]
    equal(await Promise.all(calls.map((call) => call.catch((error) => error.name))), [
      true,
      'x',
      false,
      'InvalidRequest',
      'PreconditionFailed',
      '9223372036854775807',
      'Denied',
    ])
    // After a refusal of the first, there would be no second.
    await race(() => items.get('small'))
    equal(await fixture.count('pipelines', endpoint), 2)
  },

  async cancelled_calls_leave_the_client_usable({ items }) {
    const { token } = await items.set('a', '1')
    for (const round of range(20)) {
      const controller = new AbortController()
      setTimeout(() => controller.abort(), round)
      await fails(DOMException, () => items.poll('a', token, { signal: controller.signal }))
    }
    await items.set('a', '2')
    equal((await items.poll('a', token))?.text(), '2')
  },
}

/**
 * These take seconds, so they run only before the kill.
 * @type {typeof behaviours}
 */
const waitingBehaviours = {
  async faults_have_the_listed_outcomes(fixture) {
    const { faults, isBrowser } = fixture.cluster
    /** @type {(fault: Fault, call: 'get' | 'incr' | 'insert') => Promise<void>} */
    const check = async (fault, call) => {
      // A browser sends a request again if its connection closes.
      if (
        !fault[call] ||
        (isBrowser && call === 'insert' && ['reset', 'lose'].includes(fault.endpoints[0]))
      ) return
      const endpoints = await fixture.faulty(fault.endpoints)
      const items = fixture.open({ endpoints, timeoutSeconds: 3600, deadlineSeconds: 600 })
        .partition(fixture.key)
      const name = `${call} ${fault.endpoints}`
      const calls = {
        get: () => items.get('a'),
        incr: () => items.incr(name),
        insert: () => items.insert(name, 1),
      }
      const outcome = await calls[call]().then(
        () => 'ok',
        (error) => (error instanceof OutcomeUnknown ? 'unknown' : `${error}`),
      )
      equal([name, outcome], [name, fault[call]])
      if (outcome === 'ok' && call !== 'get') {
        equal([name, (await fixture.items.get(name)).json()], [name, 1])
      }
    }
    await Promise.all(
      faults.flatMap((
        fault,
      ) => [check(fault, 'get'), check(fault, 'incr'), check(fault, 'insert')]),
    )
  },

  async foreign_answer_is_an_outage(fixture) {
    await fails(Unavailable, async () => (await fixture.behind('all:missing+')).set('a', '1'))
    const [endpoint] = await fixture.faulty(['pass'])
    const watch = fixture.open({ endpoints: endpoint }).watch([fixture.key])
    await untilReady(watch)
    await fixture.control(`/script/${new URL(endpoint).port}/all:portal,redirect,missing,blocked`)
    await fixture.control(`/cut/${new URL(endpoint).port}`)
    await fixture.items.set('after', '1')
    while ((await next(watch)).kind !== 'item');
    await watch.return()
  },

  async slow_transfer_does_not_time_out(fixture) {
    const value = 'x'.repeat(200_000)
    await fixture.items.set('down', value)
    // It takes longer than the 10 s that may follow a `wait`.
    const large = 'x'.repeat(270_000)
    await new Queue(fixture.items).put(large)
    const thin = await fixture.behind('all:thin+', { timeoutSeconds: 5, deadlineSeconds: 5 })
    const [read, [job]] = await Promise.all([
      thin.get('down'),
      new Queue(thin).take(),
      thin.set('up', value),
    ])
    equal(job.text(), large)
    equal([read.text(), (await fixture.items.get('up')).text()], [value, value])
  },

  async nearest_endpoint_is_preferred(fixture) {
    const [far, near] = await fixture.faulty(['all:far+', 'pass'])
    const items = fixture.open({ endpoints: [far, near] }).partition(fixture.key)
    for (const [script, preferred] of [['pass', near], ['all:refuse+', far], ['pass', near]]) {
      await fixture.control(`/script/${new URL(near).port}/${script}`)
      while (!(await items.presign('a')).startsWith(`${preferred}/`)) await items.get('a')
    }
  },

  async endless_waits_outlast_an_outage(fixture) {
    /** @type {string[]} */
    const reports = []
    const options = {
      lease: 600,
      onInterruption: (/** @type {Error} */ error) => reports.push(error.name),
    }
    await new Queue(fixture.items).put('v')
    const queue = new Queue(await fixture.behind('unavailable,full,full,pass,full,deny'), options)
    await fails(Denied, async () => {
      for await (const job of queue.jobs()) equal(await job.ack(), false)
    })
    equal(reports.splice(0), ['OutcomeUnknown', 'Unavailable', 'Unavailable'])
    equal(
      await new Lock(await fixture.behind('unavailable,full,full'), 'lock', options).hold(() =>
        reports.length
      ),
      2,
    )
  },

  async iterated_job_is_renewed({ items }) {
    // A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept.
    for (const lease of [1, 4, 16]) {
      const queue = new Queue(items, { lease })
      await queue.put('slow')
      const jobs = queue.jobs()
      await jobs.next()
      const [stolen] = await answered(() => queue.take({ wait: lease + 0.25 }))
      await jobs.return()
      if (!stolen) return equal((await queue.take({ wait: 60 }))[0].attempts, 2)
      await stolen.ack()
    }
    throw new Error('the lease is not renewed')
  },

  async stopped_worker_costs_no_attempt(fixture) {
    const deadLetter = fixture.kv.partition(`${fixture.key}/dead`)
    const options = { lease: 600, maxAttempts: 1, deadLetter }
    /** @type {(key: string, endpoints: string, isDue: () => Promise<boolean>) => Promise<number[]>} */
    const attemptsUntilStop = async (key, endpoints, isDue) => {
      let interruption
      const onInterruption = (/** @type {Error} */ error) => (interruption = error)
      const items = fixture.open({ endpoints, ...PATIENT }).partition(key)
      const stop = new AbortController()
      const queue = new Queue(items, { ...options, onInterruption })
      const jobs = collect(queue.jobs({ signal: stop.signal }))
      while (!(await isDue())) await sleep(20)
      stop.abort()

      const attempts = (await jobs).map((job) => job.attempts)
      if (interruption) throw interruption
      return attempts
    }

    await answered(async () => {
      const key = crypto.randomUUID()
      const queue = new Queue(fixture.kv.partition(key), options)
      const [holding, passing] = await fixture.faulty(['hold', 'pass'])
      await queue.put('on its way')
      const isLeased = async () => (await queue.stats()).leased === 1
      equal(await attemptsUntilStop(key, holding, isLeased), [1])

      const isWaiting = async () => (await fixture.count('writes', passing)) > 0
      equal(await attemptsUntilStop(key, passing, isWaiting), [])
      await queue.put('later')
      equal((await queue.take({ wait: 60 })).map((job) => job.attempts), [1])
    })
  },

  async unsent_claim_is_unavailable(fixture) {
    const [endpoint] = await fixture.faulty(['gate+'])
    const items = fixture.open({ endpoints: endpoint, ...PATIENT }).partition(fixture.key)
    const burst = range(100).map((n) => items.set(`gated${n}`, ''))
    const { message } = await fails(Unavailable, () => new Lock(items, 'lock').acquire({ wait: 0 }))
    equal(message.includes('stood in line'), true)

    await fixture.control(`/script/${new URL(endpoint).port}/pass`)
    await Promise.all(burst)
    equal((await items.get('lock')).exists, false)
  },

  async lost_lease_is_reported(fixture) {
    /** @type {string[]} */
    const losses = []
    const onInterruption = (/** @type {Error} */ error) => {
      if (error instanceof LeaseLost) losses.push(error.message)
    }
    const [endpoint] = await fixture.faulty(['pass,full+'])
    const stalled = fixture.open({ endpoints: endpoint }).partition(fixture.key)
    const other = new Queue(fixture.items, { lease: 600, onInterruption })
    await other.put('v')

    for await (const job of new Queue(stalled, { lease: 0.25, onInterruption }).jobs()) {
      // The client counts the lease from the answer, which may have been late.
      await sleep(250)
      const [second] = await other.take({ wait: 60 })
      await fixture.control(`/script/${new URL(endpoint).port}/pass`)
      while (!losses.length) await sleep(20)
      equal([await job.ack(), losses.length, losses[0].includes('blocked event loop')], [
        false,
        1,
        true,
      ])

      await fixture.items.transact([{ sortKey: second.sortKey, requeue: true }])
      const [third] = await other.take({ wait: 60 })
      equal([await second.ack(), losses.length], [false, 2])
      equal([await third.ack(), await third.ack(), losses.length], [true, false, 2])
      break
    }
  },

  async burst_of_calls_waits_in_line(fixture) {
    // A browser's own line is shorter.
    if (fixture.cluster.isBrowser) return
    const [endpoint] = await fixture.faulty(['gate+'])
    const { port } = new URL(endpoint)
    const writes = () => fixture.count('writes', endpoint)
    const items = fixture.open({ endpoints: endpoint, timeoutSeconds: 600 }).partition(fixture.key)
    await new Queue(fixture.items).put('v')
    const [job] = await new Queue(items).take({ wait: 60 })
    const { token } = await items.get('gated0')
    const before = await writes()

    const polls = range(100).map(() => items.poll('gated0', token))
    const burst = range(120).map((n) => items.insert(`gated${n}`, ''))
    while ((await writes()) < before + 100) await sleep(20)
    const impatient = new AbortController()
    setTimeout(() => impatient.abort(), 100)
    await fails(DOMException, () => items.get('a', { signal: impatient.signal }))
    equal(await writes(), before + 100)
    equal(await job.extend(), true)

    await fixture.control(`/script/${port}/pass`)
    await Promise.all([...polls, ...burst])
  },

  async pipelines_need_no_timer(fixture) {
    // The `fetch` of Node.js needs timers itself, so pipeline.test.js starts a process for this.
    if (!fixture.cluster.isBrowser && !('Deno' in globalThis)) return
    const [endpoint] = await fixture.faulty(['pass'])
    const items = fixture.open({ endpoints: endpoint }).partition(fixture.key)
    // A hidden tab delays these by up to a minute, and an application's tests may stop them.
    const timers = ['setTimeout', 'setInterval', 'setImmediate', 'requestAnimationFrame']
    const real = Object.fromEntries(timers.map((name) => [name, Reflect.get(globalThis, name)]))
    for (const name of timers) Reflect.set(globalThis, name, () => ({ unref() {}, refresh() {} }))
    // A node refuses these at once, however busy its peers are, so no repetition needs a timer.
    const refused = race(() => fails(InvalidRequest, () => items.get('k'.repeat(1025))))
    await refused.finally(() => Object.assign(globalThis, real))
    equal(await fixture.count('pipelines', endpoint), 1)
  },

  async wrong_address_is_named(fixture) {
    // A browser does not reveal why a connection failed.
    if (fixture.cluster.isBrowser) return
    const [tls, alert, refusing] = await fixture.faulty(['tls', 'alert', 'bad-request'])
    const mistakes = [
      [tls, 'not trusted'],
      [`${tls},${tls}`, 'not trusted'],
      [fixture.cluster.options.endpoints[1].replace('http', 'https'), 'use http://'],
      [alert, 'use https://'],
      [refusing, 'use https://'],
    ]
    await Promise.all(mistakes.flatMap(([endpoints, advice]) => {
      const items = fixture.open({ endpoints }).partition(fixture.key)
      return [items.set('a', '1'), items.insert('a', '1')].map(async (write) => {
        const error = await fails(Unavailable, () => write)
        if (!error.message.includes(advice)) throw error
      })
    }))
  },

  async crashing_job_spares_its_batch({ kv, key, items }) {
    for (const maxAttempts of [1, 2]) {
      const deadLetter = kv.partition(`${key}/${maxAttempts}`)
      const queue = new Queue(items, { lease: 600, maxAttempts, deadLetter })
      await items.transact(['a', 'crash', 'b'].map((name) => ({ sortKey: name, enqueue: name })))
      for (let jobs; (jobs = await queue.take({ limit: 9 })).length;) {
        const crashes = jobs.some(({ name }) => name === 'crash')
        await items.transact(
          jobs.map((
            { sortKey },
          ) => (crashes ? { sortKey, requeue: true } : { sortKey, delete: true })),
        )
      }
      equal((await collect(deadLetter.items())).map((item) => item.text()), ['crash'])
    }
  },

  async queue_is_counted({ kv, key, items }) {
    const deadLetter = kv.partition(`${key}/dead`)
    const queue = new Queue(items, { lease: 600, maxAttempts: 9, deadLetter })
    equal(await queue.stats(), { due: 0, delayed: 0, leased: 0, dead: 0, oldestAge: 0 })
    const noJobs = [
      'none',
      '17/1/0/a',
      ...[
        'é/0/a',
        '10000000000000000/0/a',
        '1/4294967296/a',
        '1/0LL/a',
        '1/0/',
        `1/0/${'é'.repeat(481)}`,
      ].map((rest) => `1700000000000/${rest}`),
    ]
    for (const partition of [items, deadLetter]) {
      await partition.setMany({
        state: '',
        ...Object.fromEntries(noJobs.map((rest) => [`~job/${rest}`, ''])),
      })
    }
    await items.transact(range(7).map(() => ({ sortKey: 'j', enqueue: '' })))
    const [extended, retried] = await queue.take({ wait: 60, limit: 4 })
    equal([await extended.extend(), await retried.retry({ delay: 600 })], [true, true])
    await queue.put('', { delay: 600 })
    await new Queue(deadLetter).put('')
    const { oldestAge, ...counts } = await queue.stats()
    equal([counts, 0 < oldestAge && oldestAge < 600], [
      { due: 3, delayed: 2, leased: 3, dead: 1 },
      true,
    ])
  },

  async url_opens_the_bucket_in_any_region({ key, cluster: { options } }) {
    const { accessKeyId, secretAccessKey } = options.credentials
    const hosts = options.endpoints.map((endpoint) => new URL(endpoint).host)
    const kv = new Bucket({
      url: `k2v://${accessKeyId}:${secretAccessKey}@${hosts}/${options.bucket}?region=eu-west-1`,
    })
    equal(await kv.partition(key).incr('n'), 1)
  },
}

/**
 * Opens a watch at the first node. A client leaves that node if it is slow, so this tries again.
 * @param {Fixture} fixture
 * @param {() => void} onInterruption
 */
async function watchFirstNode(fixture, onInterruption) {
  const [first] = fixture.cluster.options.endpoints
  for (let attempt = 0; attempt < 10; attempt++) {
    const items = fixture.open().partition(fixture.key)
    const watch = items.watch({ onInterruption })
    await untilReady(watch)

    // A presigned URL names the endpoint in use.
    if ((await items.presign('a')).startsWith(`${first}/`)) return watch
    await watch.return()
  }
  throw new Error(`no watch stays at ${first}`)
}

/**
 * Counts and watches through the first node while it is killed.
 * @param {Fixture} fixture
 */
async function killNode(fixture) {
  let [isKilled, interruptions] = [false, 0]
  const watch = await watchFirstNode(fixture, () => interruptions++)
  interruptions = 0
  const killing = fixture.control('/kill').then(() => (isKilled = true))
  const acknowledged = []
  const pipelined = countSideBySide(fixture.open().partition(`${fixture.key}/many`), killing)
  // Its test may begin after it has failed.
  pipelined.catch(() => {})
  for (let after = 0; after < 3;) {
    const wasKilled = await Promise.race([killing, sleep(100).then(() => isKilled)])
    acknowledged.push(await fixture.items.incr('n'), await fixture.items.update('n', increment))
    after += Number(wasKilled)
  }
  const final = (await fixture.items.get('n')).json(0)
  await untilItem(watch, 'n', `${final}`)
  await watch.return()
  return { acknowledged, final, interruptions, pipelined }
}

/**
 * Each counter has a step of its own, so a sum shows a doubled call and another call's answer.
 * @param {import('troupe-k2v').Partition} items @param {Promise<unknown>} killing
 */
async function countSideBySide(items, killing) {
  for (let [round, after] = [1, 0]; after < 3; round++) {
    if (await Promise.race([killing, sleep(250)])) after++
    const sums = await race((racer) => items.incr(`${racer}`, { by: racer + 1 }))
    equal(sums, range(RACERS).map((racer) => round * (racer + 1)))
  }
}

/**
 * The tests, to be run in order.
 * @param {Cluster} cluster
 * @returns {[string, () => Promise<void>][]}
 */
export function suite(cluster) {
  /** @type {(phase: string, tests: typeof behaviours) => [string, () => Promise<void>][]} */
  const all = (phase, tests) =>
    Object.entries(tests).map((
      [name, test],
    ) => [`${name} (${phase})`, () => test(new Fixture(cluster))])
  /** @type {ReturnType<typeof killNode> | undefined} */
  let kill
  const killed = () => (kill ??= killNode(new Fixture(cluster)))
  const duringKill = {
    async calls_survive_a_killed_node() {
      const { acknowledged, final } = await killed()
      equal(acknowledged, range(final).map((count) => count + 1))
    },
    async pipelined_calls_survive_a_killed_node() {
      await (await killed()).pipelined
    },
    async watch_survives_a_killed_node() {
      equal((await killed()).interruptions > 0, true)
    },
  }
  return [
    ...all('three nodes', { ...behaviours, ...waitingBehaviours }),
    ...Object.entries(duringKill),
    ...all('first node killed', behaviours),
  ]
}

/** @param {unknown} actual @param {unknown} expected */
function equal(actual, expected) {
  const [a, e] = [actual, expected].map((value) => JSON.stringify(value))
  if (a !== e) throw new Error(`expected ${e}, got ${a}`)
}

/** @template E @param {new (...args: any[]) => E} type @param {() => unknown} action @returns {Promise<E>} */
async function fails(type, action) {
  try {
    await action()
  } catch (error) {
    if (error instanceof type) return error
    throw error
  }
  throw new Error(`expected ${type.name}`)
}

/**
 * Repeats a call that gives up some seconds after its wait or its stop, because a busy machine may
 * stall the cluster for longer.
 * @template T @param {() => Promise<T>} call @returns {Promise<T>}
 */
async function answered(call) {
  for (const _ of range(5)) {
    try {
      return await call()
    } catch (error) {
      if (!/within its wait/.test(`${error}`) && !(error instanceof OutcomeUnknown)) throw error
    }
  }
  return call()
}

/** @type {(item: Item) => number} */
const increment = (item) => item.json(0) + 1
/** @type {(length: number) => number[]} */
const range = (length) => Array.from({ length }, (_, index) => index)
/** @type {(numbers: number[]) => number[]} */
const ascending = (numbers) => numbers.sort((a, b) => a - b)
/** @type {<T>(racer: (index: number) => Promise<T>) => Promise<T[]>} */
const race = (racer) => Promise.all(range(RACERS).map(racer))
/** @type {(milliseconds: number) => Promise<void>} */
const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds))
/** @type {(items: AsyncIterable<Item>) => Promise<string>} */
const sortKeys = async (items) => (await collect(items)).map((item) => item.sortKey).join('')

/** @param {import('troupe-k2v').Partition} items @param {string} letters */
async function texts(items, letters) {
  return (await items.getMany([...letters])).map((item) => item.text())
}

/** @param {() => unknown} action */
async function refusals(action) {
  return (await fails(PreconditionFailed, action)).failed.map(({ sortKey, reason }) =>
    `${sortKey} ${reason}`
  )
}

/** @template T @param {AsyncIterable<T>} stream */
async function collect(stream) {
  const all = []
  for await (const element of stream) all.push(element)
  return all
}

/** @param {Watch} watch */
async function next(watch) {
  const result = await watch.next()
  if (result.done) throw new Error('the watch has ended')
  return result.value
}

/**
 * The changes up to the first that `isLast` accepts. It ends the watch.
 * @param {Watch} watch @param {(change: Awaited<ReturnType<typeof next>>) => boolean} isLast
 */
async function changesUntil(watch, isLast) {
  const changes = []
  for await (const change of watch) {
    changes.push(change)
    if (isLast(change)) break
  }
  return changes
}

/** @param {Watch} watch */
async function untilReady(watch) {
  const seen = new Set()
  for (let change; (change = await next(watch)).kind !== 'ready';) {
    if (change.kind === 'item') {
      seen.add(`${change.item.partitionKey} ${change.item.sortKey} ${change.item.text()}`)
    }
  }
  return [...seen].sort()
}

/** @param {Watch} watch @param {string} sortKey @param {string | undefined} text */
async function untilItem(watch, sortKey, text) {
  for (;;) {
    const change = await next(watch)
    if (change.kind === 'item' && change.item.sortKey === sortKey && change.item.text() === text) {
      return change.item
    }
  }
}
