// An app for sqlite.js, which runs without some of the APIs that React Native lacks.
//
//     node phone.js FILE PREFIX GAP...
//
// It syncs an encrypted local copy, survives an outage, and prints the result or the error as JSON.

import { webcrypto } from 'node:crypto'
import process from 'node:process'
import * as SQLite from './expo-sqlite.js'

const [file, prefix, ...gaps] = process.argv.slice(2)
const { fetch: realFetch, navigator } = globalThis
const remove = (owner, ...names) =>
  names.forEach((name) => Object.defineProperty(owner, name, { value: undefined }))

let isOffline = false
/** Like React Native's `fetch`, this adds a parameter to the URL of a GET that must not be cached. */
globalThis.fetch = async (url, request = {}) => {
  if (isOffline) throw new TypeError('Network request failed')
  const isBusted = request.method === 'GET' && request.cache === 'no-store'
  const response = await realFetch(isBusted ? `${url}&_=${Date.now()}` : url, request)
  if (!gaps.includes('streams')) return response

  const { ok, status, headers } = response
  const text = await response.text()
  return { ok, status, headers, text: () => Promise.resolve(text) }
}

const GAPS = {
  streams() {},
  crypto: () => remove(globalThis, 'crypto'),
  subtle: () => remove(globalThis.crypto, 'subtle', 'randomUUID'),
  suppliedCrypto: () => remove(globalThis, 'crypto'),
  locks: () => remove(navigator, 'locks'),
  channels: () => remove(globalThis, 'BroadcastChannel', 'MessageChannel', 'SharedArrayBuffer'),
  page: () => remove(globalThis, 'location', 'document', 'addEventListener', 'indexedDB'),
  timing: () => remove(performance, 'getEntries'),
  abortSignal: () => remove(AbortSignal, 'timeout'),
}
// Node.js loads its `fetch` at the first call, and needs some of the APIs for that.
await realFetch('data:,')
for (const gap of gaps) GAPS[gap]()
Object.defineProperty(navigator, 'product', { value: 'ReactNative' })
delete process.getBuiltinModule

const { Bucket, setCrypto } = await import('troupe-k2v')
const { KeyRing } = await import('troupe-k2v/encryption')
const { LocalCopy } = await import('troupe-k2v/local-copy')
const { expoStorage } = await import('troupe-k2v/sqlite')

const aesGcm = (method) => async (parameters, bytes, data) => {
  const key = await webcrypto.subtle.importKey('raw', bytes, 'AES-GCM', false, [method])
  return await webcrypto.subtle[method]({ ...parameters, name: 'AES-GCM' }, key, data)
}

async function run() {
  if (gaps.includes('suppliedCrypto')) {
    setCrypto({
      digest: (algorithm, data) => webcrypto.subtle.digest(algorithm, data),
      getRandomValues: (bytes) => webcrypto.getRandomValues(bytes),
      encrypt: aesGcm('encrypt'),
      decrypt: aesGcm('decrypt'),
    })
  }
  const kv = Bucket.fromEnv()
  const partition = kv.partition(`${prefix}list`)
  const encryption = await KeyRing.create(kv, prefix)
  await partition.set('theirs', await encryption.seal(partition.key, 'theirs', 'tea'))
  await partition.get('theirs')

  const storage = expoStorage(SQLite, file)
  const copy = await LocalCopy.open(kv.prefix(prefix), { user: 'ann', storage, encryption })
  try {
    await copy.sync()
    isOffline = true
    copy.networkChanged()
    await copy.partition(partition.key).set('mine', 'milk')
    while (!copy.status.error) {
      await new Promise((resolve) => copy.addEventListener('change', resolve, { once: true }))
    }
    const { offline } = copy.status

    isOffline = false
    copy.networkChanged()
    await copy.sync()
    const received = (await copy.partition(partition.key).get('theirs')).text()
    const sent = await encryption.unseal(
      partition.key,
      'mine',
      (await partition.get('mine')).value(),
    )
    return { offline, received, sent: new TextDecoder().decode(sent) }
  } finally {
    copy.close()
  }
}

console.log(JSON.stringify(await run().catch(({ name, message }) => ({ name, message }))))
