// The Node.js application of `large_values.py`. Its arguments are the URL of Troupe or Redis, the
// size of the value, and the number of calls in a round. Each line of its input is `set` or `get`,
// and starts a round.

// The project does not install the types of Node.js, so its modules are loaded without `import`.
const { process } = /** @type {any} */ (globalThis)
const { Buffer } = process.getBuiltinModule('buffer')
const { randomBytes } = process.getBuiltinModule('crypto')
const { createRequire } = process.getBuiltinModule('module')
const { createInterface } = process.getBuiltinModule('readline')

const [url, size, calls] = process.argv.slice(2)
const value = randomBytes(Number(size))

/** @typedef {{ set(): Promise<unknown>, get(): Promise<Uint8Array | undefined> }} Client */

/** @returns {Promise<Client>} */
async function connectTroupe() {
  const { Bucket } = await import('../../client/javascript/troupe-k2v.js')
  const partition = new Bucket({ url }).partition('large')
  return {
    set: () => partition.set('node', value),
    get: async () => (await partition.get('node')).value(),
  }
}

/** @returns {Promise<Client>} */
async function connectRedis() {
  // Only `require` finds Debian's modules.
  const { commandOptions, createClient } = createRequire(import.meta.url)('redis')
  const redis = createClient({ url })
  await redis.connect()
  return {
    set: () => redis.set('node', value),
    get: () => redis.get(commandOptions({ returnBuffers: true }), 'node'),
  }
}

const client = await (url.startsWith('redis:') ? connectRedis() : connectTroupe())
for await (const call of createInterface({ input: process.stdin })) {
  for (let done = 0; done < Number(calls); done++) {
    if (call === 'set') await client.set()
    else if (Buffer.compare(await client.get(), value)) throw new Error('the value has changed')
  }
  console.log('done')
}
process.exit()
