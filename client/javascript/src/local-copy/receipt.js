// A device's own item in the partition. Each batch writes it, on the condition of the one before.
// It is JSON, padded with spaces:
//
//   batch      the id of the batch that wrote it, or '' for a cancellation
//   number     how many batches the device had prepared
//   time       when it was written, in Unix seconds
//   instances  the device's latest instances, each as a pair with the number of its last edit
//   left       the lowest `since` of the items that stayed unsent; if it is full, later ones
//              may have too
//   wants      optional: the keys that other devices should hold back, for at most `waitMs`

import { isPair } from '../arguments.js'
import { jsonBytes, randomName, toBase64 } from '../encoding.js'
import { RECEIPT_BLOCK_BYTES, RECEIPT_MAX } from './limits.js'
import { same } from './record.js'

/** Begins the sort keys of receipts. */
export const RECEIPTS = '~copy/'

const EMPTY = { batch: '', number: 0, time: 0, instances: [], left: [], wants: [], waitMs: 0 }

export function newReceiptKey() {
  return RECEIPTS + randomName()
}

/** Empty if the item is missing or malformed: anyone who may write the partition can change it. */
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

/** In base64. */
export function encodeReceipt(receipt) {
  const json = jsonBytes(receipt)
  const padded = new Uint8Array(Math.ceil(json.length / RECEIPT_BLOCK_BYTES) * RECEIPT_BLOCK_BYTES)
  padded.fill(' '.charCodeAt(0)).set(json)
  return toBase64(padded)
}

/**
 * Bases a record from a backup on what the receipt's writer has sent of it, or marks it in doubt.
 * `item` is the remote item. No edit after the number `lastEdit` can be from the backup.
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
