// Runs the behaviours in Node.js or Deno. tests/python_js/cluster.py provides the cluster.

import { readFileSync } from 'node:fs'
import { env } from 'node:process'
import { test } from 'node:test'
import { suite } from './behaviours.js'

const credentials = { accessKeyId: env.AWS_ACCESS_KEY_ID, secretAccessKey: env.AWS_SECRET_ACCESS_KEY }
const tests = suite({
  options: { bucket: env.K2V_BUCKET, endpoints: env.K2V_ENDPOINT.split(','), credentials },
  control: env.TROUPE_TEST_CONTROL,
  naughtyKeys: JSON.parse(readFileSync(new URL('../../../tests/python_js/naughty-keys.json', import.meta.url), 'utf8')),
  isBrowser: false,
})
for (const [name, run] of tests) test(name, run)
