// The requests that a local copy sends, except for its watches.

import { identified, READ } from '../call.js'
import { refusedFor } from '../errors.js'
import { Partition } from '../partition.js'
import { Item } from '../values.js'
import { receiptOf } from './receipt.js'
import { RECEIPTS } from '../receipts.js'

/**
 * Sends a batch of writes, and returns the history stamp of the response. Does not retry after an
 * outage, because the receipt reveals the outcome, and retrying an item that cannot be delivered
 * would block other items.
 */
export function writeBatch(partition, writes, signal) {
  const entries = writes.map(({ key, values, expires, etag, token }) => ({
    pk: partition.key,
    sk: key,
    v: values[0] ?? null,
    expires: expires ?? undefined,
    if: etag,
    ct: token,
  }))
  const withId = identified((id) => ({ query: { stamp: partition.key, id } }))
  const call = {
    method: 'POST',
    body: JSON.stringify(entries),
    ...withId,
    isSentOnce: true,
    signal,
  }
  return Partition.callerOf(partition).call(call, stampOf)
}

/**
 * Reads the receipt with the sort key `key`, and returns it with the history stamp of the response.
 * The read is a transaction, so it reflects every batch of which a watch has delivered any part.
 */
export function readReceipt(partition, key, signal) {
  const query = { transact: '', stamp: partition.key }
  const body = JSON.stringify({ ops: [{ sk: key, get: true }] })
  const call = { method: 'POST', safety: READ, partitionKey: partition.key, query, body, signal }

  return Partition.callerOf(partition).call(call, (answer) => {
    const [result] = JSON.parse(answer.text).results
    const receipt = new Item(partition.key, { ...result, expires: result.vExpires })
    return { receipt, stamp: stampOf(answer) }
  })
}

export function hasItem(caller, partitionKey, key, signal) {
  const body = JSON.stringify({ ops: [{ sk: key, get: true }] })
  const call = { method: 'POST', safety: READ, partitionKey, query: { transact: '' }, body, signal }
  return caller.call(call, ({ text }) => {
    const [result] = JSON.parse(text).results
    return new Item(partitionKey, { ...result, expires: result.vExpires }).values.length > 0
  })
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
      // A failed condition means that the device has just written again, so its receipt stays.
      refusedFor('condition', error)
    }
  }
  return removed
}

/**
 * Returns the history stamp of a response. Throws if there is none, so that the response is treated
 * as lost.
 */
function stampOf({ headers }) {
  const stamp = headers.get('x-troupe-stamp')
  if (!stamp) throw new TypeError('the header x-troupe-stamp is missing')
  return stamp
}
