// Runs the behaviours in Node.js or Deno. tests/clients/python_js/cluster.py provides the cluster.

import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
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
