// Tests of the adapters in Node.js. tests/clients/python_js/cluster.py provides the cluster. The
// Keyv adapter is tested with the real Keyv 4, found through NODE_PATH. The other adapters are
// called in the way that their host libraries call them.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { Bucket, Denied, InvalidRequest, OutcomeUnknown } from 'troupe-k2v'
import troupeStore from 'troupe-k2v/express-session'
import KeyvTroupe, { Keyv5Troupe } from 'troupe-k2v/keyv'
import troupeDriver from 'troupe-k2v/unstorage'

const Keyv = createRequire(import.meta.url)('keyv')
const NAUGHTY_KEYS = JSON.parse(
  readFileSync(
    new URL('../../../tests/clients/python_js/naughty-keys.json', import.meta.url),
    'utf8',
  ),
)
const HOUR = 3_600_000
/** A busy machine does not keep the adapters' own deadlines. */
const PATIENT = { deadlineSeconds: 600, timeoutSeconds: 150 }

const unique = () => crypto.randomUUID()
const hoursUntil = (time) => Math.round((new Date(time) - Date.now()) / HOUR)

/** Null if the item stays, and undefined if it is missing. */
async function hoursLeft(partitionKey, sortKey) {
  const [expires] = (await Bucket.fromEnv().partition(partitionKey).get(sortKey)).expires
  return expires && hoursUntil(expires * 1000)
}

// --- Keyv

const openKeyv = (namespace) => new Keyv({ store: new Keyv5Troupe(PATIENT), namespace })

test('Keyv reads what it wrote, also after concurrent writes', async () => {
  const keyv = openKeyv(unique())
  for (const value of [false, null, 0, '', '"\ud800', { nested: [Buffer.of(0, 255)] }]) {
    await keyv.set('a', value)
    assert.deepEqual(await keyv.get('a'), value)
  }
  await Promise.all([1, 2, 3, 4].map((value) => keyv.set('a', value)))
  assert.equal(typeof (await keyv.get('a')), 'number')
  assert.deepEqual([await keyv.delete('a'), await keyv.delete('a'), await keyv.get('a')], [
    true,
    false,
    undefined,
  ])
})

test("Keyv's times to live are milliseconds", async () => {
  const namespace = unique()
  for (const [ttl, hours] of [[2 * HOUR, 2], [0, null], [Infinity, null], [-1, undefined]]) {
    await openKeyv(namespace).set('a', 'x', ttl)
    assert.equal(await hoursLeft(`keyv/${namespace}`, `${namespace}:a`), hours)
  }
})

test('Keyv clears only its own namespace', async () => {
  const name = unique()
  const all = [name, `${name}:more`, `${name}2`].map(openKeyv)
  for (const keyv of all) await keyv.set('a', 'x')
  await all[0].clear()
  await new KeyvTroupe(PATIENT).clear()
  assert.deepEqual(await Promise.all(all.map((keyv) => keyv.get('a'))), [undefined, 'x', 'x'])
  assert.throws(() => new Keyv({ store: all[0].opts.store, namespace: 'other' }), InvalidRequest)
})

test('any string is a key of the Keyv store', async () => {
  const store = new KeyvTroupe({ prefix: unique(), ...PATIENT })
  const keys = [
    ...new Set([
      ...NAUGHTY_KEYS,
      '',
      '#',
      '\ud800',
      '\ud801',
      ...['', 'a', 'b'].map((end) => 'é'.repeat(512) + end),
    ]),
  ]
  await store.setMany(keys.map((key, index) => ({ key, value: `${index}` })))
  assert.deepEqual(await store.getMany(keys), Object.keys(keys))
  const listed = []
  for await (const [key, index] of store.iterator()) listed[index] = key
  assert.deepEqual(listed, keys)
  assert.deepEqual([
    await store.has(''),
    await store.deleteMany(['', '']),
    await store.hasMany(['', '#']),
  ], [true, [true, true], [false, true]])
  await assert.rejects(store.set('a', Buffer.of(255)), InvalidRequest)
})

test('Keyv 6 gets a result for each key, and Keyv 5 one for all', async () => {
  for (
    const [Store, some, none] of [[KeyvTroupe, [true, false], [false, false]], [
      Keyv5Troupe,
      true,
      false,
    ]]
  ) {
    const store = new Store({ prefix: unique(), ...PATIENT })
    assert.deepEqual(await store.setMany([...'ab'].map((key) => ({ key, value: key }))), [
      true,
      true,
    ])
    assert.deepEqual(
      [await store.getMany(['a', 'missing']), await store.hasMany(['a', 'missing'])],
      [['a', undefined], [true, false]],
    )
    assert.deepEqual([
      await store.deleteMany(['a', 'missing']),
      await store.deleteMany(['a', 'missing']),
    ], [some, none])
    assert.deepEqual([await store.delete('b'), await store.delete('b')], [true, false])
  }
  const store = new KeyvTroupe(PATIENT)
  for (const method of ['getMany', 'hasMany', 'setMany', 'deleteMany']) {
    assert.deepEqual(await store[method]([]), [])
  }
})

test("Keyv 6's expiries are Unix milliseconds, and a past one deletes", async () => {
  const prefix = unique()
  const store = new KeyvTroupe({ prefix, ...PATIENT })
  // Keyv 6 passes a time to live to a store that does not declare this.
  assert.deepEqual([store.capabilities.expires, new Keyv5Troupe().capabilities?.expires], [
    true,
    undefined,
  ])
  for (
    const [expires, hours] of [[Date.now() + 2 * HOUR, 2], [undefined, null], [
      Date.now() - 1,
      undefined,
    ]]
  ) {
    assert.equal(await store.set('a', 'x', expires), true)
    await store.setMany([{ key: 'b', value: 'x', expires }, { key: 'c', value: 'x' }])
    assert.deepEqual(await Promise.all([...'abc'].map((key) => hoursLeft(prefix, key))), [
      hours,
      hours,
      null,
    ])
  }
})

test('an older Keyv is told which store it needs', async () => {
  const store = new KeyvTroupe(PATIENT)
  await assert.rejects(new Keyv({ store }).set('a', 'x', HOUR), /Keyv5Troupe/)
  await assert.rejects(store.setMany([{ key: 'a', value: 'x', ttl: HOUR }]), /Keyv5Troupe/)
})

test('an older Keyv is listed through its store, as the guide shows', async () => {
  const store = new Keyv5Troupe({ prefix: unique(), ...PATIENT })
  const cache = new Keyv({ store, namespace: 'pages' })
  await cache.set('a', { title: 'A' })

  const listed = []
  for await (const [stored] of store.iterator()) {
    const key = stored.slice('pages:'.length)
    listed.push([key, await cache.get(key)])
  }
  assert.deepEqual([cache.iterator, listed], [undefined, [['a', { title: 'A' }]]])
})

test("Keyv 6 sets and unsets a store's namespace, and lists only that one", async () => {
  const store = new KeyvTroupe({ prefix: unique(), ...PATIENT })
  for (const [namespace, key] of [[undefined, 'a'], ['first', 'b'], [undefined, 'a']]) {
    store.namespace = namespace
    await store.set(key, 'x')
    const listed = []
    for await (const entry of store.iterator()) listed.push(entry)
    assert.deepEqual([store.namespace, listed], [namespace, [[key, 'x']]])
  }
})

// --- unstorage

test('the driver keeps text and bytes, and has null for a missing item', async () => {
  const { getItem, getItemRaw, hasItem, removeItem, setItem, setItemRaw } = troupeDriver({
    partition: unique(),
    driver: 'troupe',
    ...PATIENT,
  })
  await setItem('empty', '', {})
  await setItemRaw('raw', Buffer.from([1, 0, 255]).subarray(1), {})
  assert.deepEqual([
    await getItem('empty', {}),
    await hasItem('empty', {}),
    await getItemRaw('raw', {}),
  ], ['', true, Uint8Array.of(0, 255)])
  await removeItem('raw', { removeMeta: false })
  assert.deepEqual([
    await getItem('raw', {}),
    await hasItem('raw', {}),
    await getItemRaw('raw', {}),
  ], [null, false, null])
  await assert.rejects(setItemRaw('raw', { not: 'bytes' }, {}), InvalidRequest)
  await assert.rejects(setItem('k'.repeat(1025), 'x', {}), InvalidRequest)
  assert.throws(() => troupeDriver({}), InvalidRequest)
})

test("the driver's times to live are seconds, and the nearest one counts", async () => {
  const partition = unique()
  const { setItem, setItems } = troupeDriver({ partition, ttl: 3600, ...PATIENT })
  await setItem('a', 'x', {})
  await setItems([{ key: 'b', value: 'x' }, { key: 'c', value: 'x', options: { ttl: 0 } }], {
    ttl: 7200,
  })
  assert.deepEqual(await Promise.all([...'abc'].map((key) => hoursLeft(partition, key))), [
    1,
    2,
    null,
  ])
})

test('the driver lists and clears only below a base', async () => {
  const { clear, getKeys, setItems } = troupeDriver({ partition: unique(), ...PATIENT })
  await setItems(['user', 'user:1', 'users:1'].map((key) => ({ key, value: 'x' })))
  assert.deepEqual(await getKeys('user:', {}), ['user:1'])
  await clear('user', {})
  assert.deepEqual(await getKeys(undefined, {}), ['user', 'users:1'])
})

test('a batch may exceed one request, and name a key twice', async () => {
  // With several nodes, a busy machine could make the client leave one in the middle of an upload.
  const options = { endpoints: process.env.K2V_ENDPOINT.split(',').at(-1), ...PATIENT }
  for (const [length, value] of [[1001, 'x'], [17, 'x'.repeat(1 << 20)]]) {
    const { clear, getItems, getKeys, setItems } = troupeDriver({ partition: unique(), ...options })
    const items = Array.from({ length }, (_, index) => ({ key: `${index}`, value }))
    await setItems([{ key: '0', value: 'replaced' }, ...items])
    assert.equal(
      (await getItems([...items, items[0], { key: 'missing' }])).filter((item) =>
        item.value === value
      ).length,
      length + 1,
    )
    await clear(undefined, {})
    assert.deepEqual(await getKeys('', {}), [])
  }
})

// --- express-session

/** The host copies what `get` returned into an object of a class, and saves that. */
class Store {
  createSession(request, data) {
    return (request.session = Object.assign(new (class Session {})(), data))
  }
}

function openSessions(options) {
  const partition = unique()
  const store = troupeStore({ Store }, { partition, ...PATIENT, ...options })
  const call = (method, ...rest) => promisify(store[method]).apply(store, rest)
  const load = async (sessionID) => store.createSession({ sessionID }, await call('get', sessionID))
  return { partition, store, call, load }
}

const cookieFor = (hours) => ({ expires: new Date(Date.now() + hours * HOUR) })

test('sessions are saved, listed and counted', async () => {
  const { call, load } = openSessions()
  await call('set', 'a', { cookie: {}, views: 1 })
  const session = Object.assign(await load('a'), { views: 2 })
  for (const id of 'ab') await call('set', id, session)
  assert.deepEqual([await call('all'), await call('length')], [{
    a: { ...session },
    b: { ...session },
  }, 2])
})

test('a request that outlasts a logout does not bring the session back', async () => {
  const { call, load } = openSessions()
  for (const logout of [['destroy', 'a'], ['clear']]) {
    const created = { cookie: cookieFor(1), user: 'ann' }
    await call('set', 'a', created)
    const running = [created, await load('a')]
    await call(...logout)
    for (const session of running) {
      for (const method of ['touch', 'set']) await call(method, 'a', session)
    }
    assert.equal(await call('get', 'a'), null)
  }
})

test('a session lasts as long as its cookie, or the default', async () => {
  const { partition, call } = openSessions()
  for (
    const [cookie, hours] of [[cookieFor(2), 2], [{ expires: null }, 24], [cookieFor(1e6), null], [
      cookieFor(-1),
      undefined,
    ]]
  ) {
    await call('set', 'a', { cookie })
    assert.equal(await hoursLeft(partition, 'a'), hours)
  }
})

test('touch keeps the changes of other requests, and a later save keeps its expiry', async () => {
  const { partition, call, load } = openSessions()
  await call('set', 'a', { cookie: cookieFor(1), cart: 'new' })
  await call('touch', 'a', { cookie: cookieFor(5), cart: 'old' })
  await call('set', 'a', await load('a'))
  assert.deepEqual([(await load('a')).cart, await hoursLeft(partition, 'a')], ['new', 5])
})

test('a failure is not a missing session, and is logged if there is no callback', async ({ mock }) => {
  const { store, call } = openSessions({
    credentials: { accessKeyId: process.env.AWS_ACCESS_KEY_ID, secretAccessKey: 'wrong' },
  })
  await assert.rejects(call('get', 'a'), Denied)
  const logged = new Promise((resolve) => mock.method(console, 'error', resolve))
  store.destroy('a')
  assert.ok((await logged) instanceof Denied)
})

// --- all three

test("a write that no node answers fails long before a bucket's own would", async () => {
  const endpoints =
    await (await fetch(`${process.env.TROUPE_TEST_CONTROL}/endpoint/silent`, { method: 'POST' }))
      .text()
  const options = { partition: 'silent', endpoints }
  const controller = new AbortController()
  const usual = Bucket.fromEnv({ endpoints, deadlineSeconds: 45 }).partition('silent').set(
    'a',
    'x',
    { signal: controller.signal },
  )
  const writes = [
    new KeyvTroupe({ endpoints }).set('a', 'x'),
    troupeDriver(options).setItem('a', 'x'),
    promisify(troupeStore({ Store }, options).set)('a', { cookie: {} }),
  ]
  await Promise.race([
    usual,
    Promise.all(writes.map((write) => assert.rejects(write, OutcomeUnknown))),
  ])
  controller.abort()
})
