// Runs javascript-only.js in Node.js or Deno, and the tests that need a separate Node.js process.
// tests/clients/python_js/cluster.py provides the cluster.

import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { env } from 'node:process'
import { text } from 'node:stream/consumers'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { Bucket, Queue } from 'troupe-k2v'
import { javascriptOnly } from './javascript-only.js'

for (const [name, run] of Object.entries(javascriptOnly(env))) test(name, run)

const WORKER = `
  import { once } from 'node:events'
  import { Bucket, Queue } from 'troupe-k2v'
  for await (const job of new Queue(Bucket.fromEnv().partition(process.argv[1])).jobs()) {
    if (process.argv[2]) {
      const other = new Queue(Bucket.fromEnv().partition(process.argv[2]))
      for await (const _ of other.jobs({ signal: AbortSignal.timeout(50) }));
    }
    console.log('started')
    await once(process.stdin, 'data')
    await job.ack()
  }`

test('SIGTERM lets the running job finish', { skip: Boolean(globalThis.Deno) }, async () => {
  const items = Bucket.fromEnv().partition(crypto.randomUUID())
  const queue = new Queue(items, { lease: 600 })
  for (const job of ['first', 'second']) await queue.put(job)
  // A second loop, over an empty queue, ends before the signal.
  const worker = spawn('node', ['--input-type=module', '-e', WORKER, items.key, `${items.key}/2`], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  await once(worker.stdout, 'data')
  worker.kill('SIGTERM')
  worker.stdin.end('\n')
  assert.deepEqual(await once(worker, 'exit'), [null, 'SIGTERM'])
  const { due, leased } = await queue.stats()
  assert.deepEqual([due, leased], [1, 0])
})

// As in process 1 of a container, the signal that the client raises again has no effect.
const IDLE_WORKER = `
  import { Bucket, Queue } from 'troupe-k2v'
  const kill = process.kill
  process.kill = () => {}
  setTimeout(() => kill(process.pid, 'SIGTERM'), 100)
  for await (const job of new Queue(Bucket.fromEnv().partition(crypto.randomUUID())).jobs());
  console.log('ended')`

const READER = `
  import { Bucket } from 'troupe-k2v'
  console.log(String((await Bucket.fromEnv().partition(crypto.randomUUID()).get('a')).exists))`

function outputOf(program, variables) {
  const options = { env: { ...env, ...variables }, encoding: 'utf8', timeout: 180_000 }
  return execFileSync('node', ['--input-type=module', '-e', program], options).trim()
}

const ONLY_NODE = { skip: Boolean(globalThis.Deno) }

test('SIGTERM ends the loop of an idle worker that survives it', ONLY_NODE, () => {
  assert.equal(outputOf(IDLE_WORKER), 'ended')
})

const control = async (path) =>
  (await fetch(env.TROUPE_TEST_CONTROL + path, { method: 'POST' })).text()

test("the guide's certificate is accepted", ONLY_NODE, async () => {
  const variables = {
    K2V_ENDPOINT: await control('/endpoint/tls'),
    NODE_EXTRA_CA_CERTS: await control('/certificate'),
  }
  assert.equal(outputOf(READER, variables), 'false')
})

// The node has leased the job, and the proxy holds that answer.
test('SIGTERM lets a job run that is on its way', ONLY_NODE, async () => {
  // A worker warns and gives up if a busy machine stalls the cluster.
  for (let tries = 0; tries < 5; tries++) {
    const items = Bucket.fromEnv().partition(crypto.randomUUID())
    const queue = new Queue(items)
    await queue.put('first')
    const worker = spawn('node', ['--input-type=module', '-e', WORKER, items.key], {
      env: { ...env, K2V_ENDPOINT: await control('/endpoint/hold') },
    })
    while (!(await queue.stats()).leased) await sleep(20)
    worker.kill('SIGTERM')
    worker.stdin.end('\n')

    const ends = [text(worker.stderr), text(worker.stdout), once(worker, 'exit')]
    const [warning, ...outcome] = await Promise.all(ends)
    if (!warning.includes('within its wait')) {
      return assert.deepEqual(outcome, ['started\n', [null, 'SIGTERM']])
    }
  }
  assert.fail('no take was closed in time')
})
