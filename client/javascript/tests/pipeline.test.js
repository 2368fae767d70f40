// Tests that a call behaves the same in a pipeline as on its own, whatever the server does.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { EventEmitter, once } from 'node:events'
import process from 'node:process'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { Lock, Queue } from 'troupe-k2v'
import { bucketAt, ITEM_HEADERS, serving } from './server.js'

const LINES = { 'content-type': 'application/x-ndjson', 'x-amz-request-id': 'R' }

const keyOf = (entry) => entry.sk ?? entry.transact.ops?.[0].sk
const keysOf = (entries) => entries.map(keyOf).sort().join('')
const read = async (items, key, options) => (await items.get(key, options)).text()
const write = async (items, key, value = '1') => (await items.set(key, value)).token
const outcomes = (calls) => Promise.all(calls.map((call) => call.catch((error) => error.name)))

/** Each answer has its call's sort key: `read` and `write` return it. */
function bodyFor(entry) {
  if (entry.sk) return [btoa(entry.sk)]
  const result = { sk: 'job', v: [''], attempts: 1, ct: keyOf(entry), etag: '"e"', existed: true }
  return entry.transact.ops ? { results: [result] } : { items: [result] }
}

function line(fields) {
  return `${JSON.stringify(fields)}\n`
}

function lineFor(entry, index) {
  return line({ index, status: 200, headers: ITEM_HEADERS, body: bodyFor(entry) })
}

function inReverse(entries, response) {
  response.writeHead(200, LINES).end(entries.map(lineFor).reverse().join(''))
}

function refusing(status, body, headers = {}) {
  return (_, response) => response.writeHead(status, headers).end(JSON.stringify(body))
}

/** Runs `body` with a server that serves lone calls, and leaves Pipelines to `answer`. */
function withServer(answer, body, options) {
  const pipelines = []
  const alone = []
  const route = (request, response) => {
    const query = new URL(request.url, 'http://host').searchParams
    const content = request.body && JSON.parse(request.body)
    if (query.has('pipeline')) {
      pipelines.push(content.entries)
      return answer(content.entries, response, request)
    }
    const entry = content ? { transact: content } : { sk: query.get('sort_key') }
    alone.push(entry)
    response.writeHead(200, ITEM_HEADERS).end(JSON.stringify(bodyFor(entry)))
  }
  return serving(route, (port) => {
    const kv = bucketAt(port, options)
    return body({ kv, items: kv.partition('p'), port, pipelines, alone })
  })
}

test('calls of one turn share a request, and a lone call has its own', () =>
  withServer(inReverse, async ({ kv, items, pipelines, alone }) => {
    const later = async () => {
      for (let steps = 0; steps < 100; steps++) await undefined
      return read(items, 'c')
    }
    const calls = [read(items, 'a'), write(kv.partition('q'), 'b'), later()]
    assert.deepEqual(await Promise.all(calls), ['a', 'b', 'c'])
    assert.equal(await read(items, 'd'), 'd')
    assert.deepEqual([pipelines.map(keysOf), keysOf(alone)], [['abc'], 'd'])
  }))

test('buckets share nothing, and one option turns pipelining off', () =>
  withServer(inReverse, async ({ items, port, pipelines }) => {
    const other = bucketAt(port).partition('p')
    const off = bucketAt(port, { pipelining: false }).partition('p')
    await Promise.all([items, other, off, off].map((items) => items.get('a')))
    assert.deepEqual(pipelines, [])
  }))

test('waits, takes, locks, leases, large bodies and plain writes never join a read', () =>
  withServer(inReverse, async ({ items, pipelines, alone }) => {
    const [job] = await new Queue(items).take()
    const calls = [
      () => items.poll('a', 't'),
      () => items.take(),
      () => new Lock(items, 'a').hold(() => {}),
      () => job.ack(),
      () => items.set('a', 'x'.repeat(8 << 10)),
      () => items.insert('a', '1').catch(() => {}),
    ]
    for (const call of calls) await Promise.all([call(), items.get('b')])
    assert.deepEqual([pipelines, alone.length], [[], 14])
  }))

test('a burst is divided into requests that a node accepts', async () => {
  const sizes = []
  const answer = (entries, response, { body }) => {
    sizes.push(new Blob([body]).size)
    inReverse(entries, response)
  }
  for (const prefix of ['', '€'.repeat(2000)]) {
    await withServer(answer, async ({ items, pipelines }) => {
      const keys = Array.from({ length: 250 }, (_, number) => prefix + number)
      assert.deepEqual(await Promise.all(keys.map((key) => write(items, key))), keys)
      assert.ok(pipelines.length && pipelines.every(({ length }) => length <= 64))
    })
  }
  assert.ok(Math.max(...sizes) <= 128 << 10)
})

test('each entry has its own trace context', () => {
  const contexts = ['first', 'un\nprintable', 'third']
  return withServer(inReverse, async ({ items, pipelines }) => {
    await Promise.all([...'abc'].map((key) => items.get(key)))
    assert.deepEqual(pipelines[0].map((entry) => entry.traceparent), ['first', undefined, 'third'])
  }, { traceparent: () => contexts.shift() })
})

test('a bad argument and a call that is cancelled in time are left out, and shift no answer', () =>
  withServer(inReverse, async ({ kv, items, pipelines, alone }) => {
    const impatient = new AbortController()
    const calls = outcomes([
      read(items, 'a'),
      write(items, 'b', NaN),
      read(kv.partition('..'), 'c'),
      read(items, 'd', { signal: impatient.signal }),
      write(items, 'e'),
    ])
    impatient.abort()
    assert.deepEqual(await calls, ['a', 'InvalidRequest', 'InvalidRequest', 'AbortError', 'e'])
    assert.deepEqual([pipelines.map(keysOf), alone], [['ae'], []])
  }))

test('no entry waits for another, and a request is closed only when nobody awaits it', () => {
  const server = new EventEmitter()
  return withServer((...request) => server.emit('pipeline', ...request), async ({ items }) => {
    const controllers = [...'abcd'].map(() => new AbortController())
    const [a, b, c, d] = controllers.map(({ signal }, at) => read(items, 'abcd'[at], { signal }))
    const [entries, response] = await once(server, 'pipeline')
    const lines = entries.map(lineFor)
    response.writeHead(200, LINES).write(lines[1])
    assert.equal(await b, 'b')

    controllers[0].abort()
    await assert.rejects(a, { name: 'AbortError' })
    response.write(lines[0] + lines[2])
    assert.equal(await c, 'c')

    controllers[3].abort()
    await Promise.all([assert.rejects(d, { name: 'AbortError' }), once(response, 'close')])
  })
})

test("an entry's own deadline leaves its neighbour running", () => {
  const server = new EventEmitter()
  const answer = (...request) => server.emit('pipeline', ...request)
  return withServer(answer, async ({ items, alone }) => {
    const hasty = items.transact([{ sortKey: 'a', set: '1' }], { deadlineSeconds: 0.05 })
    const patient = write(items, 'b')
    // A timer may fire just before the deadline, and leave time for another attempt.
    const [[entries, response]] = await Promise.all([once(server, 'pipeline'), outcomes([hasty])])
    inReverse(entries, response)
    assert.deepEqual([await patient, keysOf(alone).includes('b')], ['b', false])
  })
})

test('each entry has its own refusal', () => {
  const refusals = [
    { status: 403, body: { code: 'AccessDenied' } },
    { status: 404, headers: ITEM_HEADERS, body: { code: 'NoSuchKey' } },
    { status: 412, body: { code: 'PreconditionFailed' } },
    { status: 429, headers: { 'retry-after': '3600' }, body: { code: 'SlowDown' } },
    { status: 503, body: { code: 'ServiceUnavailable' } },
    { alone: true },
  ]
  const lineOf = (entry, index) =>
    refusals[index] ? line({ index, ...refusals[index] }) : lineFor(entry, index)
  const answer = (entries, response) =>
    response.writeHead(200, LINES).end(entries.map(lineOf).join(''))

  return withServer(answer, async ({ items, alone }) => {
    const calls = [...'abcdefg'].map((key) => (key === 'b' ? read : write)(items, key))
    const expected = ['Denied', undefined, 'PreconditionFailed', 'SlowDown', 'e', 'f', 'g']
    assert.deepEqual([await outcomes(calls), keysOf(alone)], [expected, 'ef'])
    await assert.rejects(calls[3], { requestId: 'R', retryAfter: 3600 })
  })
})

test('a missing, repeated or foreign index gives nobody a wrong answer', async () => {
  const stray = (index) => lineFor({ sk: 'stray' }, index)
  const wrongLines = [
    ...[0, 2, -1, '1', 'length', undefined].map(stray),
    '<p>\n',
    line({ index: 1 }),
  ]
  for (const rest of ['', ...wrongLines.map((wrong) => wrong + stray(1))]) {
    const answer = ([first], response) =>
      response.writeHead(200, LINES).end(lineFor(first, 0) + rest)
    await withServer(answer, async ({ items, alone }) => {
      const answers = await Promise.all([read(items, 'a'), read(items, 'b')])
      assert.deepEqual([answers, keysOf(alone)], [['a', 'b'], 'b'], rest)
    })
  }
})

test('after an end at any byte, exactly the entries without a whole line are repeated', () => {
  const firstLine = lineFor({ sk: 'a' }, 0)
  const whole = firstLine + lineFor({ transact: { ops: [{ sk: 'b' }] } }, 1)
  let length = 0
  const answer = (_, response) => response.writeHead(200, LINES).end(whole.slice(0, length))
  const { random } = Math
  // No pauses between attempts.
  Math.random = () => 0

  return withServer(answer, async ({ items, pipelines, alone }) => {
    for (; length < whole.length; length++) {
      assert.deepEqual(await Promise.all([read(items, 'a'), write(items, 'b')]), ['a', 'b'])
      assert.deepEqual(alone.find((entry) => entry.transact).transact, pipelines.pop()[1].transact)
      assert.equal(keysOf(alone.splice(0)), length < firstLine.length ? 'ab' : 'b')
    }
  }).finally(() => (Math.random = random))
})

test('a lost answer leaves the outcome of a write unknown, and a refusal does not', async () => {
  const faults = [
    [refusing(502, ''), 'OutcomeUnknown'],
    [refusing(200, ''), 'OutcomeUnknown'],
    [(_, response) => response.destroy(), 'OutcomeUnknown'],
    [refusing(503, '', { 'x-troupe-applied': 'no' }), 'Denied'],
  ]
  const deny = refusing(403, { code: 'AccessDenied' })
  for (const [fault, expected] of faults) {
    const answer = ({ url }, response) => (url.includes('pipeline') ? fault : deny)(url, response)
    await serving(answer, async (port) => {
      const items = bucketAt(port).partition('p')
      assert.deepEqual(await outcomes([read(items, 'a'), write(items, 'b')]), ['Denied', expected])
    })
  }
})

test('a refusal of the whole request is that of each entry', async () => {
  const refusals = [
    [refusing(429, { code: 'SlowDown' }, { 'retry-after': '3600' }), 'SlowDown'],
    [refusing(403, { code: 'ExpiredToken' }), 'Denied'],
  ]
  for (const [answer, name] of refusals) {
    await withServer(answer, async ({ items }) => {
      assert.deepEqual(await outcomes([read(items, 'a'), write(items, 'b')]), [name, name])
    })
  }
})

// The timers are faked before the client is loaded, so it cannot have kept the real ones.
const SCRIPT = `
  import { mock } from 'node:test'
  if (process.env.FAKE_TIMERS) mock.timers.enable()
  const { Bucket } = await import('troupe-k2v')
  const items = new Bucket({ url: process.env.URL, timeoutSeconds: 3600 }).partition('p')
  for (const item of await Promise.all([items.get('a'), items.get('b')])) console.log(item.text())
  // The fetch of Node.js needs a timer to let go of its connection.
  if (process.env.FAKE_TIMERS && !process.getBuiltinModule) process.exit()`

test('a script finishes its calls and exits by itself, also with fake timers', {
  skip: Boolean(globalThis.Deno),
}, () =>
  withServer(inReverse, async ({ port, pipelines }) => {
    for (const FAKE_TIMERS of ['', 'yes']) {
      const env = { ...process.env, URL: `k2v://id:secret@127.0.0.1:${port}/b`, FAKE_TIMERS }
      const command = ['--input-type=module', '-e', SCRIPT]
      const { stdout } = await promisify(execFile)('node', command, { env, timeout: 180_000 })
      assert.deepEqual([stdout, pipelines.splice(0).length], ['a\nb\n', 1])
    }
  }))
