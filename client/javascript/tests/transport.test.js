// Tests that run against each transport, on real connections.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import process from 'node:process'
import { test } from 'node:test'
import { promisify } from 'node:util'
import { Worker } from 'node:worker_threads'
import { gzipSync } from 'node:zlib'
import { Bucket, OutcomeUnknown, Unavailable } from 'troupe-k2v'
import { bucketAt, ITEM_HEADERS, serving } from './server.js'

const USES_FETCH = Boolean(globalThis.Deno) || !process.getBuiltinModule

test('only Node.js with its own modules does without fetch', () => {
  // Each `fetch` names its runtime.
  const answer = ({ headers }, response) =>
    response.writeHead(200, ITEM_HEADERS).end(`["${btoa('user-agent' in headers)}"]`)
  return serving(answer, async (port) => {
    assert.equal((await bucketAt(port).partition('p').get('a')).json(), USES_FETCH)
  })
})

test('a write to the only endpoint was certainly not applied if its connection is refused', async () => {
  // The system gives this port to no other test. `fetch` would refuse to try port 1.
  const closedPort = 2
  const items = bucketAt(closedPort).partition('p')
  const writes = [items.create('a', '1'), items.incr('b'), items.incr('c')]
  await Promise.all(writes.map((write) => assert.rejects(write, Unavailable)))
})

test('connections share one lookup, and a write that waits for it is not sent', {
  skip: USES_FETCH,
}, async (context) => {
  const { mock } = context.mock.method(process.getBuiltinModule('dns'), 'lookup', () => {})
  const items = new Bucket({
    bucket: 'b',
    endpoints: 'http://silent.invalid',
    credentials: { accessKeyId: 'id', secretAccessKey: 'secret' },
    deadlineSeconds: 1,
  }).partition('p')
  const writes = [items.insert('a', '1'), items.create('b', '1'), items.incr('c'), items.incr('d')]
  await Promise.all(writes.map((write) => assert.rejects(write, Unavailable)))
  assert.equal(mock.callCount(), 1)
})

test('a long answer arrives whole, also compressed, and a damaged one is lost', async () => {
  const token = '€'.repeat(100_000)
  const json = JSON.stringify([{ ct: token }])
  const gzip = { 'content-encoding': 'gzip' }
  const insert = (headers, body) =>
    serving(
      (_, response) => response.writeHead(200, headers).end(body),
      (port) => bucketAt(port).partition('p').insert('a', '1'),
    )
  assert.equal((await insert({}, json)).token, token)
  assert.equal((await insert(gzip, gzipSync(json))).token, token)
  await assert.rejects(insert(gzip, gzipSync(json).subarray(0, 100)), OutcomeUnknown)
})

test('a raw value is accepted only if it is known to be whole', { skip: USES_FETCH }, async () => {
  const read = (rest) => {
    const head =
      'HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: application/octet-stream\r\n' +
      'x-garage-causality-token: t\r\nx-troupe-etag: e\r\n'
    const answer = ({ headers, socket }, response) =>
      headers.accept.includes('octet-stream')
        ? socket.end(head + rest)
        : response.writeHead(200, ITEM_HEADERS).end(`["${btoa('json')}"]`)
    return serving(answer, (port) => bucketAt(port).partition('p').get('a'))
  }
  const value = (await read('content-length: 1\r\n\r\nx')).value()
  assert.deepEqual([value, value.buffer.byteLength], [Uint8Array.of(120), 1])
  assert.equal((await read('\r\nx')).text(), 'json')
  await assert.rejects(read('content-length: 2\r\n\r\nx'), Unavailable)
})

const CLOSING_SERVER = `
  const { parentPort, workerData: closed } = require('node:worker_threads')
  const server = require('node:http').createServer(({ socket }, response) => {
    response.end(JSON.stringify([{ ct: socket.remotePort }]))
  })
  server.listen(0, '127.0.0.1', () => parentPort.postMessage(server.address().port))
  parentPort.on('message', () => {
    server.closeAllConnections()
    Atomics.add(closed, 0, 1)
    Atomics.notify(closed, 0)
  })`

test('a plain write avoids a connection that was closed while the program was busy', async () => {
  const closed = new Int32Array(new SharedArrayBuffer(4))
  const server = new Worker(CLOSING_SERVER, { eval: true, workerData: closed })
  try {
    const [port] = await once(server, 'message')
    const items = bucketAt(port).partition('p')
    const connection = async () => (await items.insert('a', '1')).token
    const first = await connection()
    if (!USES_FETCH) assert.equal(await connection(), first)

    for (let round = 0; round < 5; round++) {
      server.postMessage('close')
      Atomics.wait(closed, 0, round)
      await connection()
    }
  } finally {
    await server.terminate()
  }
})

// The timers are faked before the client is loaded, so it cannot have kept the real ones.
const WITH_FAKE_TIMERS = `
  import { mock } from 'node:test'
  mock.timers.enable()
  const { Bucket } = await import('troupe-k2v')
  const items = new Bucket({ url: process.env.URL }).partition('p')
  await items.update('a', () => '1')
  await items.insert('a', '2')
  await items.take({ wait: 600 })
  console.log('done')
  process.exit()`

test('no pause hangs under fake timers', { skip: Boolean(globalThis.Deno) }, () => {
  const answers = [
    [403, { code: 'RequestTimeTooSkewed', serverTime: Date.now() / 1000 }],
    [200, []],
    [412, { code: 'PreconditionFailed' }],
    [503, { code: 'ServiceUnavailable' }],
    [200, []],
    [200, { results: [{}] }],
    [429, { code: 'SlowDown' }],
    [200, [{}]],
    [200, { items: [] }],
    [200, { items: [{ sk: 'a', v: [''] }] }],
  ]
  const answer = (_, response) => {
    const [status, body] = answers.shift()
    response.writeHead(status, { ...ITEM_HEADERS, connection: 'close' }).end(JSON.stringify(body))
  }
  return serving(answer, async (port) => {
    const env = { ...process.env, URL: `k2v://id:secret@127.0.0.1:${port}/b` }
    const command = ['--input-type=module', '-e', WITH_FAKE_TIMERS]
    const { stdout } = await promisify(execFile)('node', command, { env, timeout: 180_000 })
    assert.deepEqual([stdout, answers], ['done\n', []])
  })
})
