// @ts-self-types="./unstorage.d.ts"

import { Bucket, InvalidRequest } from '../troupe-k2v.js'
import { applyAll, CACHE_TIMES, deleteAll, expiring } from './operations.js'

// The option `driver` is ignored. Nitro includes it, because it passes a mount's whole
// configuration.
export default function troupeDriver(
  { partition: partitionKey, ttl = 0, driver: _, ...bucketOptions } = {},
) {
  if (!partitionKey) {
    throw new InvalidRequest(
      'the driver needs the option `partition`: the key of a partition of its own',
    )
  }
  const partition = Bucket.fromEnv({ ...CACHE_TIMES, ...bucketOptions }).partition(partitionKey)

  async function setItems(items, common) {
    const writes = items.map(({ key, value, options }) => {
      const isRaw = typeof value === 'string' || value instanceof ArrayBuffer ||
        ArrayBuffer.isView(value)
      if (!isRaw) {
        throw new InvalidRequest(
          'a raw value must be bytes or a string: use `setItem` for JSON data',
        )
      }
      const seconds = options?.ttl ?? common?.ttl ?? ttl
      return expiring({ sortKey: key, set: value }, seconds === 0 ? Infinity : seconds)
    })
    await applyAll(partition, writes)
  }
  const setItem = (key, value, options) => setItems([{ key, value, options }])

  // unstorage calls these methods without binding `this`.
  return {
    name: 'troupe',
    flags: { ttl: true },
    getInstance: () => partition,
    hasItem: async (key) => (await partition.get(key)).exists,
    getItem: async (key) => (await partition.get(key)).text() ?? null,
    getItemRaw: async (key) => (await partition.get(key)).value() ?? null,
    async getItems(items) {
      const results = await applyAll(
        partition,
        items.map(({ key }) => ({ sortKey: key, get: true })),
      )
      return results.map(({ sortKey, before }) => ({ key: sortKey, value: before.text() ?? null }))
    },
    setItem,
    setItemRaw: setItem,
    setItems,
    removeItem: async (key) => void (await partition.delete(key)),
    async getKeys(base) {
      const keys = []
      for await (const key of partition.keys(rangeOf(base))) keys.push(key)
      return keys
    },
    clear: (base) => deleteAll(partition, rangeOf(base)),
  }
}

/**
 * Returns the range of keys under an unstorage base. The base `user` contains `user:1`, but not
 * `users:1`.
 */
function rangeOf(base) {
  return base ? { prefix: base.endsWith(':') ? base : `${base}:` } : {}
}
