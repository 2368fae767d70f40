// What each transport must do on real connections.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import process from 'node:process'
import { test } from 'node:test'
import { Worker } from 'node:worker_threads'
import { gzipSync } from 'node:zlib'
import { OutcomeUnknown, Unavailable } from 'troupe-k2v'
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
  const closedPort = await serving(() => {}, (port) => port)
  const items = bucketAt(closedPort).partition('p')
  const writes = [items.create('a', '1'), items.incr('b'), items.incr('c')]
  await Promise.all(writes.map((write) => assert.rejects(write, Unavailable)))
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

const CLOSING_SERVER = `
  const { parentPort, workerData: closed } = require('node:worker_threads')
  const server = require('node:http').createServer(({ socket }, response) => {
    response.end(JSON.stringify([{ ct: socket.remotePort }]))
  })
  server.listen(0, '127.0.0.1', () => parentPort.postMessage(server.address().port))
  parentPort.on('message', () => {
    server.closeAllConnections()
    Atomics.store(closed, 0, 1)
    Atomics.notify(closed, 0)
  })`

test('a plain write avoids a connection that was closed while the program was busy', {
  skip: USES_FETCH,
}, async () => {
  const closed = new Int32Array(new SharedArrayBuffer(4))
  const server = new Worker(CLOSING_SERVER, { eval: true, workerData: closed })
  try {
    const [port] = await once(server, 'message')
    const items = bucketAt(port).partition('p')
    const connection = async () => (await items.insert('a', '1')).token
    const first = await connection()
    assert.equal(await connection(), first)

    server.postMessage('close')
    Atomics.wait(closed, 0, 0)
    await connection()
  } finally {
    await server.terminate()
  }
})
