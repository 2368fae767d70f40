// Runs the behaviours in Node.js or Deno. tests/clients/python_js/cluster.py provides the cluster.

import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { env } from 'node:process'
import { test } from 'node:test'
import { Bucket, Queue } from 'troupe-k2v'
import { suite } from './behaviours.js'

const credentials = {
  accessKeyId: env.AWS_ACCESS_KEY_ID,
  secretAccessKey: env.AWS_SECRET_ACCESS_KEY,
}
const tests = suite({
  options: { bucket: env.K2V_BUCKET, endpoints: env.K2V_ENDPOINT.split(','), credentials },
  control: env.TROUPE_TEST_CONTROL,
  naughtyKeys: JSON.parse(
    readFileSync(
      new URL('../../../tests/clients/python_js/naughty-keys.json', import.meta.url),
      'utf8',
    ),
  ),
  faults: JSON.parse(
    readFileSync(new URL('../../../tests/vectors/faults.json', import.meta.url), 'utf8'),
  ),
  isBrowser: false,
})
for (const [name, run] of tests) test(name, run)

const WORKER = `
  import { once } from 'node:events'
  import { Bucket, Queue } from 'troupe-k2v'
  for await (const job of new Queue(Bucket.fromEnv().partition(process.argv[1])).jobs()) {
    console.log('started')
    await once(process.stdin, 'data')
    await job.ack()
  }`

test('SIGTERM lets the running job finish', { skip: Boolean(globalThis.Deno) }, async () => {
  const items = Bucket.fromEnv().partition(crypto.randomUUID())
  const queue = new Queue(items, { lease: 600 })
  for (const job of ['first', 'second']) await queue.put(job)
  const worker = spawn('node', ['--input-type=module', '-e', WORKER, items.key], {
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
