// A receipt is an item in the partition that belongs to one device, and shows which of its batches
// was applied last. Each batch overwrites the receipt, on the condition that it still has its
// previous ETag. The value is JSON, padded with spaces:
//
//   batch      the id of the batch that wrote the receipt, or '' for a cancellation
//   number     how many batches the device had prepared
//   time       when the receipt was written, in Unix seconds
//   instances  the device's latest instances (one per `open`), each with its last edit number
//   left       the lowest `since` numbers of the items that stayed unsent; if the list is full,
//              items with higher numbers may have stayed unsent too
//   wants      optional: the keys that other devices should not write, for at most `waitMs`

import { isPair } from '../arguments.js'
import { jsonBytes, randomName, toBase64 } from '../encoding.js'
import { RECEIPT_BLOCK_BYTES, RECEIPT_MAX } from './limits.js'
import { same } from './record.js'

/** The prefix of the sort keys of receipts, the items in which devices record their last batch. */
export const RECEIPTS = '~copy/'

const EMPTY = { batch: '', number: 0, time: 0, instances: [], left: [], wants: [], waitMs: 0 }

export function newReceiptKey() {
  return RECEIPTS + randomName()
}

/**
 * Parses the receipt in `item`. Returns an empty receipt if the item is missing or malformed, which
 * is possible because anyone with write access to the partition can change it.
 */
export function receiptOf(item) {
  try {
    const { batch, number, time, instances, left, wants = [], waitMs = 0 } = JSON.parse(
      item.texts()[0],
    )
    const hasLists = [instances, left, wants].every(Array.isArray) && instances.every(isPair)
    const hasNumbers = [number, time, waitMs].every(Number.isFinite)
    return hasLists && hasNumbers ? { batch, number, time, instances, left, wants, waitMs } : EMPTY
  } catch {
    return EMPTY
  }
}

/**
 * Encodes a receipt as JSON, pads it to a multiple of `RECEIPT_BLOCK_BYTES`, and returns it in
 * base64.
 */
export function encodeReceipt(receipt) {
  const json = jsonBytes(receipt)
  const padded = new Uint8Array(Math.ceil(json.length / RECEIPT_BLOCK_BYTES) * RECEIPT_BLOCK_BYTES)
  padded.fill(' '.charCodeAt(0)).set(json)
  return toBase64(padded)
}

/**
 * Adjusts a record that was restored from a backup, so that edits which the original device has
 * already sent are not applied again. Returns the record with the sent values as its base, or
 * marked `isInDoubt` if the original device's `receipt` is inconclusive, or unchanged if nothing
 * was sent.
 *
 * `item` is the server's current item. Edits with a number above `lastEdit` were made after the
 * restore.
 */
export function accountFor(receipt, record, item, lastEdit) {
  const { left } = receipt
  const isUnchanged = item.values.length && item.etag === record.etag
  if (isUnchanged || left.includes(record.since) || record.forgotten.length) return record

  const instances = new Map(receipt.instances)
  const mayBeLeft = left.length >= RECEIPT_MAX.left && record.since > left.at(-1)
  const edits = record.edits.filter((edit) => edit.number <= lastEdit && mayCover(instances, edit))
  for (const edit of edits.reverse()) {
    const values = edit.values ?? record.local
    const isCertain = instances.has(edit.instance) && !mayBeLeft && !record.mayLackEditsAfter(edit)
    if (isCertain || same(values, item.values)) return record.rebased(values)
    if (instances.has(edit.instance)) break
  }
  return edits.length ? record.with({ isInDoubt: true }) : record
}

function mayCover(instances, { instance, number }) {
  if (instances.has(instance)) return number <= instances.get(instance)
  return instances.size >= RECEIPT_MAX.instances && number < Math.min(...instances.values())
}
