// The requests of a copy, apart from its watches.

import { READ } from '../call.js'
import { refusedFor } from '../errors.js'
import { write } from '../operations.js'
import { Partition } from '../partition.js'
import { receiptOf, RECEIPTS } from './receipt.js'

/**
 * Returns a token for each write. It makes one attempt: the receipt tells the outcome, and
 * repeating an item that cannot pass would hold up the others.
 */
export async function writeBatch(partition, writes, signal) {
  const entries = writes.map(({ key, values, expires, etag, token }) => ({
    pk: partition.key,
    sk: key,
    v: values[0] ?? null,
    expires: expires ?? undefined,
    if: etag,
    ct: token,
  }))
  const versions = await write(Partition.callerOf(partition), entries, signal, { isSentOnce: true })
  return versions.map(({ token }) => token)
}

/** An isolated read, so it shows every batch of which a watch has shown a part. */
export async function readReceipt(partition, key, signal) {
  const [item] = await partition.getMany([key], { signal })
  return item
}

export function countItems(partition, signal) {
  const call = { method: 'GET', safety: READ, query: { prefix: partition.key, limit: 1 }, signal }
  return Partition.callerOf(partition).call(
    call,
    ({ text }) => JSON.parse(text).partitionKeys[0].entries,
  )
}

export async function removeReceipts(partition, unusedSeconds, signal) {
  const caller = Partition.callerOf(partition, 'removeReceipts')
  let removed = 0

  for await (const item of partition.items({ prefix: RECEIPTS, signal })) {
    const { time } = receiptOf(item)
    if (!time || time >= caller.now() / 1000 - unusedSeconds) continue
    try {
      await partition.delete(item.sortKey, { etag: item.etag, signal })
      removed++
    } catch (error) {
      // The device has returned at this very moment.
      refusedFor('condition', error)
    }
  }
  return removed
}
