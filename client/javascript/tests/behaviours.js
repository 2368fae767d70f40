// Runs tests/clients/python_js/behaviours in Node.js or Deno. With TROUPE_TEST_PIPELINED, even a
// single call is sent in a pipeline, if it is eligible.

import { spawn } from 'node:child_process'
import process from 'node:process'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { Driver } from './driver.js'

const SCENARIOS = new URL('../../../tests/clients/python_js/behaviours', import.meta.url)

if (process.env.TROUPE_TEST_PIPELINED) {
  const limits = await import(new URL('src/limits.js', import.meta.resolve('troupe-k2v')))
  limits.PIPELINE_ENTRIES.fewest = 1
}

const scenarios = spawn('python3', ['-B', fileURLToPath(SCENARIOS), 'JavaScript'], {
  stdio: ['pipe', 'pipe', 'inherit'],
})
const driver = new Driver((line) => scenarios.stdin.write(line))
createInterface(scenarios.stdout).on('line', (line) => driver.receive(line))
scenarios.on('close', (status) => process.exit(status ?? 1))
