// Operations for frameworks, whose batches and times to live have no bounds.

import { InvalidRequest, NEVER } from '../troupe-k2v.js'

/** The most operations of one Transact. Larger batches are split. */
const OPERATIONS_MAX = 1_000
/**
 * Thirty years, in seconds. A longer time to live, such as `Infinity`, means that the value stays.
 */
const TTL_MAX = 30 * 365 * 86_400

/** A visitor waits for these calls. A bucket's usual minute would outlast the request. */
export const CACHE_TIMES = { deadlineSeconds: 2, timeoutSeconds: 1 }
/** Longer than a cluster takes to replace a frozen node. */
export const SESSION_TIMES = { deadlineSeconds: 10, timeoutSeconds: 2 }

/**
 * A `set` or `touch` that lasts for `seconds`. If they have passed already, it deletes: the old
 * value must not stay.
 */
export function expiring(operation, seconds) {
  if (typeof seconds !== 'number' || Number.isNaN(seconds)) {
    throw new InvalidRequest('a time to live must be a number')
  }
  if (seconds <= 0) return { sortKey: operation.sortKey, delete: true }
  return { ...operation, expiresIn: seconds > TTL_MAX ? NEVER : seconds }
}

/**
 * Returns a result for each operation, from as many requests as it takes. Of several for one key,
 * the last counts. If the answer to a part that is too large gets lost, the part is not split,
 * and the outcome is unknown.
 */
export async function applyAll(partition, operations) {
  const distinct = new Map(operations.map((operation) => [operation.sortKey, operation]))
  const results = new Map(
    (await split(partition, [...distinct.values()])).map((result) => [result.sortKey, result]),
  )
  return operations.map(({ sortKey }) => results.get(sortKey))
}

/**
 * Deletes in the order of the partition's other writes. A value that is touched during
 * `deleteRange` would survive it.
 */
export async function deleteAll(partition, range = {}) {
  const deletions = []
  for await (const sortKey of partition.keys(range)) {
    if (deletions.push({ sortKey, delete: true }) === OPERATIONS_MAX) {
      await split(partition, deletions.splice(0))
    }
  }
  await split(partition, deletions)
}

async function split(partition, operations) {
  try {
    if (operations.length <= OPERATIONS_MAX) return await partition.transact(operations)
  } catch (error) {
    // Only the cluster knows how large the stored items are.
    if (error.status !== 413 || operations.length === 1) throw error
  }
  const half = operations.length >> 1
  return [
    ...(await split(partition, operations.slice(0, half))),
    ...(await split(partition, operations.slice(half))),
  ]
}
