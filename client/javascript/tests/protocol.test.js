// Tests that need no cluster: the signatures of AWS's test suite, and responses that a healthy node
// never sends.

import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { EventEmitter } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import http from 'node:http'
import https from 'node:https'
import { env } from 'node:process'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { inspect } from 'node:util'
import {
  Bucket,
  Denied,
  InvalidRequest,
  Lock,
  LockLost,
  OutcomeUnknown,
  Queue,
  Signer,
  Unavailable,
} from 'troupe-k2v'
import * as client from 'troupe-k2v'
import * as keyv from 'troupe-k2v/keyv'
import * as localCopy from 'troupe-k2v/local-copy'

const VECTORS = new URL('../../../tests/vectors/sigv4/', import.meta.url)
const KEY = { accessKeyId: 'id', secretAccessKey: 'secret' }
const ITEM = { headers: { 'x-garage-causality-token': 't', 'x-troupe-etag': '"e"' } }

// The requests of both transports reach the `fetch` that a test provides.
http.request = https.request = ({ agent, host, port, path, method, headers }) => {
  const request = new EventEmitter()
  const closed = new AbortController()
  const url = `${agent.protocol}//${host}:${port}${path}`
  const end = async (body) => {
    try {
      const answer = await fetch(url, { method, headers, body, signal: closed.signal })
      const head = { statusCode: answer.status, headers: Object.fromEntries(answer.headers) }
      request.emit('response', Object.assign(Readable.fromWeb(answer.body), head))
    } catch (error) {
      request.emit('error', error.cause ?? error)
    }
  }
  const destroy = () => closed.abort()
  return Object.assign(request, { reusedSocket: true, setHeader() {}, end, destroy })
}

/** Runs `body` with a bucket whose requests `answer` gets. */
async function answeredBy(answer, body, options = {}) {
  const real = globalThis.fetch
  globalThis.fetch = async (url, request) =>
    answer(new URL(url), { ...request, body: await new Response(request.body).text() })
  try {
    await body(
      new Bucket({ bucket: 'b', endpoints: 'http://one,http://two', credentials: KEY, ...options }),
    )
  } finally {
    globalThis.fetch = real
  }
}

/** Whether a request only asks if its endpoint answers, in a test that lists no items. */
const isProbe = (url) => url.searchParams.has('search')

test('signatures are those of the vectors', async () => {
  // K2V does not normalise paths, and always signs the session token.
  const names = readdirSync(VECTORS).filter((name) =>
    /^(get|post)-/.test(name) && !/-normalized$|sts-header-after/.test(name)
  )
  assert.equal(names.length, 30)
  for (const name of names) {
    const file = (file) => readFileSync(new URL(`${name}/${file}`, VECTORS), 'utf8')
    const context = JSON.parse(file('context.json'))
    const [head, body = ''] = file('request.txt').split('\n\n')
    const [first, ...lines] = head.replaceAll('\n ', ' ').trimEnd().split('\n')
    const [, method, path, search] = /^(\S+) ([^?]*)\??(.*) HTTP/.exec(first)
    const [query, bodyHash] = [
      [...new URLSearchParams(search)],
      createHash('sha256').update(body).digest('hex'),
    ]
    const headers = {}
    for (const line of lines) {
      const [, header, value] = /^([^:]*):(.*)/.exec(line)
      headers[header.toLowerCase()] = [headers[header.toLowerCase()] ?? [], value].flat().join(',')
    }
    const [accessKeyId, secretAccessKey, sessionToken] = Object.values(context.credentials)
    const credentials = { accessKeyId, secretAccessKey, sessionToken }
    const signer = new Signer(
      credentials,
      context.region,
      new Date(context.timestamp),
      context.service,
    )
    const presigned = await signer.query(
      method,
      path,
      query,
      headers,
      bodyHash,
      context.expiration_in_seconds,
    )
    assert.equal(presigned.slice(-64), file('query-signature.txt'), name)
    if (context.sign_body) headers['x-amz-content-sha256'] = bodyHash
    const { authorization } = await signer.headers(method, path, query, headers, bodyHash)
    assert.equal(authorization.slice(-64), file('header-signature.txt'), name)
  }
})

test('a kept signing key follows the secret, the region and the day', async () => {
  const kept = { ...KEY }
  const changes = [['a', 'r', 0], ['b', 'r', 0], ['b', 's', 0], ['b', 's', 86_400_000]]
  for (const [secret, region, time] of changes) {
    kept.secretAccessKey = secret
    const sign = (key) => new Signer(key, region, new Date(time)).headers('GET', '/', [], {}, '')
    assert.deepEqual(await sign(kept), await sign({ ...kept }))
  }
})

test('a value has its memory to itself, and must be in base64', async () => {
  const read = (kv) => kv.partition('p').get('a')
  await answeredBy(() => Response.json(['eA=='], ITEM), async (kv) => {
    const value = (await read(kv)).value()
    assert.deepEqual([value, value.buffer.byteLength], [Uint8Array.of(120), 1])
  })
  await answeredBy(
    () => Response.json(['e<A>'], ITEM),
    (kv) => assert.rejects(read(kv), { code: 'InvalidResponse' }),
  )
})

test('an access key id that is a URL is refused, and not shown', () => {
  const credentials = { ...KEY, accessKeyId: 'k2v://id:hush@host/b' }
  const isDiscreet = (error) => error instanceof InvalidRequest && !inspect(error).includes('hush')
  assert.throws(() => new Bucket({ bucket: 'b', endpoints: 'http://one', credentials }), isDiscreet)
})

test('connection URLs are those of the vectors', async () => {
  const now = Date.now
  Date.now = () => 2e12
  // What a client sends until it has failed at every endpoint.
  const requests = async (kv) => {
    const sent = new Set()
    const answer = (
      { href },
      { headers },
    ) => (sent.add(`${href} ${headers.authorization}`), new Response('', { status: 503 }))
    await answeredBy(answer, () => assert.rejects(kv.partition('p').get('a'), Unavailable))
    return [...sent]
  }
  const random = Math.random
  Math.random = () => 0
  try {
    for (
      const { url, endpoint, keyId, secret, bucket, region, sessionToken } of JSON.parse(
        readFileSync(new URL('../urls.json', VECTORS), 'utf8'),
      )
    ) {
      if (!endpoint) {
        assert.throws(
          () => new Bucket({ url }),
          (error) => /^a connection URL must/.test(error.message) && !/hush/.test(inspect(error)),
          url,
        )
        env.K2V_URL = url
        assert.throws(() => Bucket.fromEnv(), /K2V_URL must look like/, url)
        continue
      }
      Object.assign(env, {
        K2V_URL: url,
        K2V_BUCKET: bucket ?? 'other',
        K2V_ENDPOINT: '',
        AWS_REGION: 'eu-west-1',
        AWS_SESSION_TOKEN: 'foreign',
      })
      const credentials = { accessKeyId: keyId, secretAccessKey: secret, sessionToken }
      const expected = new Bucket({
        endpoints: endpoint,
        bucket: bucket ?? 'other',
        region,
        credentials,
      })
      assert.deepEqual(await requests(Bucket.fromEnv()), await requests(expected), url)
      assert.ok(!inspect(Bucket.fromEnv()).includes('hush'))
      assert.throws(
        () => Bucket.fromEnv({ bucket: url }),
        (error) => /is a URL/.test(error.message) && !inspect(error).includes('hush'),
      )
      env.K2V_ENDPOINT = `${endpoint.split(',').at(-1)}/`
      Bucket.fromEnv()
      env.K2V_BUCKET = 'third'
      if (bucket) assert.throws(() => Bucket.fromEnv(), /different buckets/)
      env.K2V_ENDPOINT = 'http://elsewhere'
      assert.throws(() => Bucket.fromEnv(), /different servers/)
    }
  } finally {
    Object.assign(Date, { now })
    Object.assign(Math, { random })
    for (const name of ['K2V_URL', 'AWS_SESSION_TOKEN']) delete env[name]
  }
})

test('a malformed answer is an error of the right class', () =>
  answeredBy(() => new Response('<html>'), async (kv) => {
    await assert.rejects(kv.partition('p').get('a'), Unavailable)
    await assert.rejects(kv.partition('p').items().next(), Unavailable)
    await assert.rejects(kv.partition('p').take(), OutcomeUnknown)
  }, { deadlineSeconds: 0.5 }))

const slowDown = (seconds) => new Response('', { status: 429, headers: { 'retry-after': seconds } })

test('a useless Retry-After causes no busy loop, and overflows no timer', async () => {
  for (
    const [header, retryAfter] of [['', 1], ['0', 1], ['-5', 1], ['soon', 1], ['7', 7], [
      '9'.repeat(400),
      3600,
    ]]
  ) {
    const read = (kv) =>
      assert.rejects(kv.partition('p').get('a'), { name: 'SlowDown', retryAfter })
    await answeredBy(() => slowDown(header), read, { deadlineSeconds: 0.5 })
  }
})

test('a holder that is cut off or stalls learns by its own clock that the lock is lost', async () => {
  const answer = (_, { body }) => {
    const isClaim = body.includes('absent')
    return Response.json({ results: [{ etag: '"e"', revision: 1 }] }, {
      status: isClaim ? 200 : 507,
    })
  }
  const cutOff = ({ signal }) =>
    signal.aborted || new Promise((resolve) => signal.addEventListener('abort', resolve))
  const stall = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600)
  await answeredBy(answer, async (kv) => {
    for (const work of [cutOff, stall]) {
      await assert.rejects(new Lock(kv.partition('p'), 'a', { lease: 0.5 }).hold(work), LockLost)
    }
  })
})

test('a listing asks for less after an answer that is too large', () => {
  const endless = () =>
    new ReadableStream({ pull: (controller) => controller.enqueue(new Uint8Array(1 << 20)) })
  const page = JSON.stringify([{ items: [{ sk: 'a', v: [''] }], nextStart: null }])
  const answer = (_, { body }) => new Response(JSON.parse(body)[0].limit > 250 ? endless() : page)
  return answeredBy(
    answer,
    async (kv) => assert.equal((await kv.partition('p').items().next()).value.sortKey, 'a'),
  )
})

test('a watch resumes from the last complete event', () => {
  const resumed = []
  const events =
    ': alive\r\n\r\nevent: ready\r\ndata: {}\r\nid: 1\r\n\r\nid: 2\n\nid: 3\nevent: item\ndata: {"pk'
  const answer = (url, { body }) => {
    if (isProbe(url)) return new Response('', { status: 503 })
    if (resumed.push([url.host, JSON.parse(body).lastEventId]) === 2) {
      return Response.json({ code: 'AccessDenied' }, { status: 403 })
    }
    const singleBytes = ReadableStream.from(
      [...events].map((character) => Uint8Array.of(character.charCodeAt(0))),
    )
    return new Response(singleBytes, { headers: { 'content-type': 'text/event-stream' } })
  }
  return answeredBy(answer, async (kv) => {
    const watch = kv.watch({ allPartitions: true, since: '0' })
    assert.deepEqual((await watch.next()).value, { kind: 'ready', cursor: '1' })
    assert.deepEqual((await watch.next()).value, { kind: 'cursor', cursor: '2' })
    await assert.rejects(watch.next(), Denied)
    assert.deepEqual(resumed, [['one', '0'], ['two', '2']])
  })
})

test('a function for credentials that hangs or fails is an outage', async () => {
  const signals = []
  const hang = ({ signal }) => new Promise(() => signals.push(signal))
  const answer = () => new Response('["eA=="]', ITEM)
  const read = (kv, options) => kv.partition('p').get('a', options)
  const aborted = (kv) =>
    assert.rejects(read(kv, { signal: AbortSignal.timeout(1) }), { name: 'TimeoutError' })
  await answeredBy(answer, aborted, { credentials: hang, timeoutSeconds: 2 })
  const failures = [hang, () => ({ error: 503 }), () => Promise.reject(new OutcomeUnknown('busy'))]
  const credentials = (options) => failures.shift()?.(options) ?? KEY
  await answeredBy(answer, async (kv) => assert.equal((await read(kv)).text(), 'x'), {
    credentials,
    timeoutSeconds: 0.05,
  })
  assert.ok(signals.at(-1).aborted)
  await answeredBy(answer, (kv) => assert.rejects(read(kv), Denied), {
    credentials: () => Promise.reject(new Denied('signed out')),
  })
})

test('a signal ends each call that waits, and nothing is sent after it', async () => {
  const calls = [
    (items, signal) => items.update('a', () => '1', { signal }),
    (items, signal) => items.incr('a', { signal }),
    (items, signal) => items.insert('a', '1', { signal }),
    (items, signal) => items.take({ wait: 600, signal }),
    (items, signal) => items.poll('a', 't', { signal }),
    (items, signal) => items.keys({ signal }).next(),
    (items, signal) => new Lock(items, 'a').acquire({ signal }),
    (items, signal) => new Queue(items).take({ wait: 600, signal }),
  ]
  for (const call of calls) {
    const cancel = new AbortController()
    let requests = 0
    const answer = () => {
      requests++
      setTimeout(() => cancel.abort(), 1)
      return slowDown('40')
    }
    await answeredBy(answer, async (kv) => {
      for (const _ of ['during the call', 'before it']) {
        await assert.rejects(call(kv.partition('p'), cancel.signal), { name: 'AbortError' })
      }
    }, { endpoints: 'http://one' })
    assert.equal(requests, 1, `${call}`)
  }
})

test('a call that lacks what it is about is refused', () =>
  answeredBy(() => new Response('[{}]'), async (kv) => {
    const items = kv.partition('p')
    await refuses(() => items.replace('a', '1'), /needs the option `etag`/)
    await refuses(() => items.insert('a', null), /not a value/)
    await refuses(() => kv.write([{ partitionKey: 'p', sortKey: 'a' }]), /needs a `value`/)
    await refuses(() => kv.watch([]), /at least one partition/)
    await refuses(() => kv.watch({ allPartitions: true }, { since: '1' }), /or only options/)
  }))

/** Expects `call` to be refused by the client itself, with this message. A stream is started. */
function refuses(call, message) {
  const run = async () => (await call())?.next?.()
  return assert.rejects(
    run,
    (error) => error instanceof InvalidRequest && !error.status && message.test(error.message),
    `${call}`,
  )
}

test('every method refuses a surplus argument', () =>
  answeredBy(() => new Response('["MQ=="]', ITEM), async (kv) => {
    const items = kv.partition('p')
    const item = await items.get('a')
    await refuses(
      () => items.deleteRange({ start: 'a' }, { end: 'b' }),
      /deleteRange got 2 arguments, but takes at most 1/,
    )
    await refuses(() => items.delete('a', undefined, { etag: item.etag }), /delete got 3/)
    await refuses(() => new Bucket({}, {}), /Bucket got 2/)
    await refuses(() => Bucket.fromEnv({}, {}), /fromEnv got 2/)
    for (const [object, owner] of [[kv, kv], [items, items], [item, Object.getPrototypeOf(item)]]) {
      for (
        const [name, { value }] of Object.entries(
          Object.getOwnPropertyDescriptors(Object.getPrototypeOf(owner)),
        )
      ) {
        if (!value || name === 'constructor') continue
        await refuses(
          () => object[name](...Array(value.length + 1).fill('a')),
          new RegExp(`^${name} got`),
        )
      }
    }
  }))

test('a condition is not an ETag', () =>
  answeredBy(() => new Response('', { status: 400 }), async (kv) => {
    for (const etag of ['absent', 'exists', '*']) {
      await refuses(() => kv.partition('p').replace('a', '1', { etag }), /not ETags/)
      await refuses(() => kv.partition('p').delete('a', { etag }), /not ETags/)
    }
  }))

test('a timeout or a deadline without its unit is refused', async () => {
  const url = 'k2v://key:secret@127.0.0.1:1/bucket'
  const items = new Bucket({ url }).partition('p')
  assert.throws(() => new Bucket({ url, timeout: 500 }), /no option `timeout`.*timeoutSeconds/)
  assert.throws(() => new Bucket({ url, deadline: 500 }), /no option `deadline`.*deadlineSeconds/)
  await assert.rejects(items.poll('a', 'token', { timeout: 500 }), /timeoutSeconds/)
  await assert.rejects(items.transact([], { deadline: 500 }), /deadlineSeconds/)
})

test('a Unix time is not a duration', () =>
  answeredBy(() => new Response('[{}]'), async (kv) => {
    const [items, year, slip] = [kv.partition('p'), 365 * 86_400, Date.now() / 1000 + 60]
    await kv.delegate({ expiresIn: year, prefix: 'p/' })
    await items.insert('a', '1', { expiresIn: 30 * year })
    for (const expiresIn of [2 * year, slip]) {
      await refuses(() => kv.delegate({ expiresIn, prefix: 'p/' }), /a year.*present time/)
    }
    await refuses(
      () => items.transact([{ sortKey: 'a', enqueue: '1', delay: 11 * year }]),
      /3650 days/,
    )
    for (const expiresIn of [31 * year, slip]) {
      await refuses(() => items.set('a', '1', { expiresIn }), /30 years.*present time/)
      await refuses(() => items.update('a', () => '1', { expiresIn }), /30 years/)
      await refuses(
        () => kv.write([{ partitionKey: 'p', sortKey: 'a', value: '1', expiresIn }]),
        /30 years/,
      )
    }
  }))

test('a call that has waited in line for its deadline during an outage is not sent', async () => {
  const lastOfBurst = async (bucket) => {
    const reads = Array.from({ length: 101 }, () => bucket.partition('p').get('k'))
    return (await Promise.allSettled(reads)).at(-1)
  }
  let sent = 0
  const silent = async () => {
    if (sent++ < 100) await new Promise((resolve) => setTimeout(resolve, 1100))
    return new Response('', { status: 400 })
  }
  await answeredBy(silent, async (bucket) => {
    const { reason } = await lastOfBurst(bucket)
    assert(reason instanceof Unavailable)
    assert.match(reason.message, /^nothing was sent: the call was still queued/)
  }, { endpoints: 'http://one', deadlineSeconds: 1, pipelining: false })
})

test('the limit of open files is named', async () => {
  const cause = Object.assign(new Error('connect EMFILE'), { code: 'EMFILE', syscall: 'connect' })
  const refuse = () => Promise.reject(new TypeError('fetch failed', { cause }))
  await answeredBy(refuse, async (bucket) => {
    const expected = { name: 'Unavailable', message: /nothing was sent.*ulimit -n/ }
    await assert.rejects(bucket.partition('p').set('k', 'v'), expected)
  })
})

test("every class works in Vue's reactive state", () => {
  // Vue chooses by this rule what it wraps.
  const isWrapped = (object) => Object.prototype.toString.call(object) === '[object Object]'
  const reactive = (object) => (isWrapped(object) ? new Proxy(object, {}) : object)
  for (const [name, { prototype }] of Object.entries({ ...client, ...keyv, ...localCopy })) {
    const isClass = /^class /.test(prototype?.constructor)
    if (isClass && !(prototype instanceof Error)) assert.ok(!isWrapped(prototype), name)
  }

  const entry = { sk: 'a', v: ['eA=='], etag: '"e"', existed: true, attempts: 1 }
  const answer = (_, { method }) =>
    Response.json(method === 'GET' ? entry.v : { results: [entry], items: [entry] }, ITEM)
  return answeredBy(answer, async (kv) => {
    const items = reactive(reactive(kv).partition('p'))
    assert.equal(reactive(await items.get('a')).text(), 'x')
    const [job] = await reactive(new Queue(items)).take()
    assert.ok(await reactive(job).ack())
    assert.ok(await reactive(await reactive(new Lock(items, 'a')).acquire()).release())
  })
})

test('an object that only behaves like a string or a number is refused', async () => {
  class Kind extends String {
    toString = () => 'Kind.A'
  }
  const kv = new Bucket({ url: 'k2v://key:secret@127.0.0.1:1/bucket' })
  const items = kv.partition('p')
  const kind = new Kind('a')
  await refuses(() => kv.partition(kind), /this Kind/)
  await refuses(() => items.get(kind), /this Kind/)
  await refuses(() => items.set(kind, '1'), /this Kind/)
  await refuses(() => items.set('a', kind), /this Kind/)
  await refuses(() => items.items({ prefix: kind }), /this Kind/)
  await refuses(() => items.incr('a', { by: Object(1) }), /this Number/)
})
