// Tests of JavaScript-specific behaviour against a cluster: types, numbers, abort signals and the
// event loop. The same file runs in Node.js, in Deno and in a browser.

import { Bucket, InvalidRequest, Lock, LockLost, PreconditionFailed, Queue } from 'troupe-k2v'

/** The tests by their names. `variables` are those of tests/clients/python_js/cluster.py. */
export function javascriptOnly(variables) {
  const credentials = {
    accessKeyId: variables.AWS_ACCESS_KEY_ID,
    secretAccessKey: variables.AWS_SECRET_ACCESS_KEY,
  }
  const open = (endpoints) => new Bucket({ bucket: variables.K2V_BUCKET, endpoints, credentials })
  const kv = open(variables.K2V_ENDPOINT)
  const newPartition = () => kv.partition(crypto.randomUUID())
  const control = async (path) =>
    (await fetch(variables.TROUPE_TEST_CONTROL + path, { method: 'POST' })).text()

  return {
    async 'a slip in the arguments is an error, and changes nothing'() {
      const items = newPartition()
      const { etag } = await items.create('a', '1')
      const refuses = async (call, ...slips) => {
        for (const slip of slips) await fails(InvalidRequest, () => call(slip))
      }

      const unbounded = [{}, { prefix: undefined }]
      const misspelt = ['b/', { prefix: undefined }, { startsWith: 'b' }]
      await refuses((slip) => items.take(slip), ...misspelt)
      await refuses((slip) => items.deleteRange(slip), {}, ...misspelt)
      await refuses((slip) => kv.watch(slip), ...unbounded, { prefix: '' })
      await refuses((slip) => kv.partition(slip), '', '\ud800')
      await refuses((slip) => items.get(slip), '\ud800')

      const lossy = [NaN, new Map(), () => {}, { a: new Set() }, { a: [NaN] }, [undefined]]
      await refuses((slip) => items.set('a', slip), ...lossy, [new Date(NaN)])
      const options = [60, { etag }, { ttl: 60 }, { token: undefined }, { expiresIn: undefined }]
      await refuses((slip) => items.set('a', '2', slip), ...options, { expiresAt: 60 })
      await refuses((slip) => items.insert('a', '2', slip), ...options, { expiresAt: 60 })
      await refuses((slip) => items.delete('a', slip), etag, { etag: undefined })
      await refuses((slip) => items.update('a', () => slip), undefined, null)
      const steps = [{ by: 0.5 }, { by: 2 ** 53 }, { by: 2n ** 63n }]
      await refuses((slip) => items.incr('a', slip), 5, { max: undefined }, { max: 1n }, ...steps)
      await refuses(
        (slip) => items.transact([{ sortKey: 'a', get: true, ...slip }]),
        { set: undefined },
        { delete: false },
        { delete: true, condition: undefined },
        { touch: true },
      )
      const queues = [{ maxAttempts: 2 }, { maxAttempts: 2, deadLetter: items }]
      await refuses((slip) => new Queue(items, slip), ...queues)

      const limits = [undefined, 0, 1.5].map((storedBytes) => ({ prefix: 'a/', storedBytes }))
      const policies = [...unbounded, ...limits, { prefix: 'a/', subject: undefined }]
      policies.push({ prefix: 'a/', partition: 'a' }, { partition: undefined })
      await refuses((slip) => kv.delegate({ expiresIn: 600, ...slip }), ...policies)
      await refuses((slip) => kv.revoke(slip), {}, { subject: undefined })
      const both = { partition: 'a', subject: 'bob' }
      await refuses((slip) => kv.revoke(slip), both, { partition: undefined })
      await refuses((slip) => kv.revoke('a/', slip), { subject: 'bob' }, { partition: 'a' })
      equal((await items.get('a')).etag, etag)
    },

    async 'entries may be a map or pairs, and a time a date'() {
      const items = newPartition()
      await items.setMany(new Map([['a', 'x']]))
      await items.setMany([['b', 'y']], { expiresAt: new Date(4_102_444_800_123) })
      const found = (await items.getMany(['a', 'b'])).map((item) => [item.texts(), item.expires])
      equal(found, [[['x'], [null]], [['y'], [4_102_444_800.123]]])
    },

    async 'sums are never rounded'() {
      const items = newPartition()
      const key = '","add":"1","sum":2'
      const largest = 2n ** 63n - 1n
      equal((await items.incr(key, { by: largest })) === largest, true)
      for (const [by, reason] of [[1n, 'overflow'], [-1, 'aboveMax']]) {
        const { failed } = await fails(PreconditionFailed, () => items.incr(key, { by }))
        equal(failed.map((item) => [item.sortKey, item.reason]), [[key, reason]])
      }
      equal((await items.getMany([key]))[0].text(), `${largest}`)
    },

    async 'a signal refuses a call, and ends a watch that waits'() {
      const items = newPartition()
      await fails(DOMException, () => items.get('a', { signal: AbortSignal.abort() }))

      const controller = new AbortController()
      for await (const { kind } of items.watch({ signal: controller.signal })) {
        if (kind === 'ready') setTimeout(() => controller.abort(), 10)
      }
    },

    async 'calls on one lock or job take turns'() {
      const items = newPartition()
      const held = await new Lock(items, 'lock', { lease: 600 }).acquire()
      equal(await Promise.all([held.renew(), held.renew()]), [true, true])
      equal(await held.release(), true)

      const queue = new Queue(items, { lease: 600 })
      await queue.put('v')
      const [job] = await queue.take({ wait: 60 })
      equal(await Promise.all([job.extend(), job.ack()]), [true, true])
    },

    async 'work that blocks the event loop beyond its lease has lost its lock'() {
      const block = ({ signal }) => {
        const end = performance.now() + 550
        while (performance.now() < end);
        signals.push(signal)
      }
      const signals = []
      await fails(LockLost, () => new Lock(newPartition(), 'lock', { lease: 0.5 }).hold(block))
      for (const { reason } of signals) equal(reason.name, 'LockLost')
    },

    async 'pipelines need no timer'() {
      // The `fetch` of Node.js needs timers itself, so pipeline.test.js starts a process for this.
      if (globalThis.process && !globalThis.Deno) return
      const endpoint = await control('/endpoint/pass')
      const items = open(endpoint).partition('p')

      // A hidden tab delays these by up to a minute, and an application's tests may stop them.
      const timers = ['setTimeout', 'setInterval', 'setImmediate', 'requestAnimationFrame']
      const real = Object.fromEntries(timers.map((name) => [name, globalThis[name]]))
      for (const name of timers) globalThis[name] = () => ({ unref() {}, refresh() {} })

      // A node rejects these calls at once, however busy its peers are, so no retry needs a timer.
      const refused = () => fails(InvalidRequest, () => items.get('k'.repeat(1025)))
      await Promise.all([refused(), refused()]).finally(() => Object.assign(globalThis, real))
      equal(await control(`/pipelines/${new URL(endpoint).port}`), '1')
    },
  }
}

function equal(actual, expected) {
  const [a, e] = [actual, expected].map((value) => JSON.stringify(value))
  if (a !== e) throw new Error(`expected ${e}, got ${a}`)
}

async function fails(type, action) {
  try {
    await action()
  } catch (error) {
    if (error instanceof type) return error
    throw error
  }
  throw new Error(`expected ${type.name} from ${action}`)
}
