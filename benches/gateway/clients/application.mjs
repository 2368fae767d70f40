// The Node.js application for the client benchmark. `mod.rs` describes its arguments and commands.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'
import { Bucket } from 'troupe-k2v'

const VALUE = 'v'.repeat(256)
const PAGES_PER_WRITE = 10

const CLIENTS = {
  troupe() {
    const bucket = Bucket.fromEnv()
    return {
      get: async ({ pk, sk }) => assert.equal((await bucket.partition(pk).get(sk)).text(), VALUE),
      set: ({ pk, sk }) => bucket.partition(pk).set(sk, VALUE),
    }
  },

  async redis() {
    // Only `require` finds Debian's modules.
    const { createClient } = createRequire(import.meta.url)('redis')
    const redis = createClient({ url: process.env.REDIS_URL })
    await redis.connect()
    return {
      get: async ({ pk, sk }) => assert.equal(await redis.get(`${pk}/${sk}`), VALUE),
      set: ({ pk, sk }) => redis.set(`${pk}/${sk}`, VALUE),
    }
  },

  // The cost of the runtime's own HTTP: it reads one item, and signs nothing.
  async fetch() {
    const url = await Bucket.fromEnv().partition('p0').presign('k0', { expiresIn: 3600 })
    return { get: async () => assert.equal(await (await fetch(url)).text(), VALUE) }
  },
}

const client = await CLIENTS[process.argv[2]]()
const [partitions, items] = process.argv.slice(3).map(Number)

function key(number) {
  const item = number % items
  return { pk: `p${item % partitions}`, sk: `k${item}` }
}

/** Resolves to the number of calls. */
async function repeat(call, atOnce, seconds) {
  const end = performance.now() + 1000 * seconds
  let count = 0
  const caller = async () => {
    while (performance.now() < end) await call(key(count++))
  }
  await Promise.all(Array.from({ length: atOnce }, caller))
  return count
}

/** Resolves to the address of the pages. */
async function servePages() {
  let count = 0
  const server = createServer(async (_request, response) => {
    const page = count++
    await client.get(key(page))
    if (page % PAGES_PER_WRITE === 0) await client.set(key(page))
    response.end('ok')
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `127.0.0.1:${server.address().port}`
}

const address = await servePages()
for await (const line of createInterface({ input: process.stdin })) {
  const [command, atOnce, seconds] = line.split(' ')
  const answer = command === 'address'
    ? address
    : await repeat(client[command], Number(atOnce), Number(seconds))
  process.stdout.write(`${answer}\n`)
}
process.exit()
