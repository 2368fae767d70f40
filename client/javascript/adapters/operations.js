// Helpers for the framework adapters, whose batch sizes and times to live are unbounded.

import { InvalidRequest, NEVER } from '../troupe-k2v.js'

/** The maximum number of operations in one Transact request. Larger batches are split. */
const OPERATIONS_MAX = 1_000
/**
 * The longest time to live: 30 years, in seconds. A value with a longer time to live, such as
 * `Infinity`, never expires.
 */
const TTL_MAX = 30 * 365 * 86_400

/**
 * The default time limits of the cache adapters. They are short because a web request waits for
 * these calls, and would time out before a bucket's default deadline of a minute.
 */
export const CACHE_TIMES = { deadlineSeconds: 2, timeoutSeconds: 1 }
/**
 * The default time limits of the session store. The deadline is longer than a cluster needs to fail
 * over from a frozen node.
 */
export const SESSION_TIMES = { deadlineSeconds: 10, timeoutSeconds: 2 }

/**
 * Returns the `set` or `touch` operation with a time to live of `seconds`. If `seconds` is not
 * positive, returns a deletion instead, so that the old value does not remain.
 */
export function expiring(operation, seconds) {
  if (typeof seconds !== 'number' || Number.isNaN(seconds)) {
    throw new InvalidRequest('a time to live must be a number')
  }
  if (seconds <= 0) return { sortKey: operation.sortKey, delete: true }
  return { ...operation, expiresIn: seconds > TTL_MAX ? NEVER : seconds }
}

/**
 * Applies the operations in as many transactions as needed, and returns a result for each
 * operation. If several operations have the same sort key, only the last is applied.
 *
 * A transaction that the server rejects as too large is split. If that response is lost, the
 * transaction is not split, and its outcome is unknown.
 */
export async function applyAll(partition, operations) {
  const distinct = new Map(operations.map((operation) => [operation.sortKey, operation]))
  const results = new Map(
    (await split(partition, [...distinct.values()])).map((result) => [result.sortKey, result]),
  )
  return operations.map(({ sortKey }) => results.get(sortKey))
}

/**
 * Deletes all items in `range` using transactions. `deleteRange` is not used because it is not
 * retried after a lost response.
 */
export async function deleteAll(partition, range = {}) {
  const deletions = []
  for await (const sortKey of partition.keys({ ...range, receipts: true })) {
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
    // Split after a 413. The size cannot be checked earlier, because only the server knows how
    // large the stored items are.
    if (error.status !== 413 || operations.length === 1) throw error
  }
  const half = operations.length >> 1
  return [
    ...(await split(partition, operations.slice(0, half))),
    ...(await split(partition, operations.slice(half))),
  ]
}
