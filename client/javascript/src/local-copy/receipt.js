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
//   of         only in a cancellation: the first half of the cancelled batch's id, which makes the
//              receipt exactly as long as that batch's, so that it fits into a full account
//   wants      optional: the keys that other devices should not write, for at most `waitMs`

import { isPair } from '../arguments.js'
import { jsonBytes, randomName, toBase64 } from '../encoding.js'
import { RECEIPTS } from '../receipts.js'
import { RECEIPT_BLOCK_BYTES, RECEIPT_MAX } from './limits.js'
import { same } from './record.js'

const EMPTY = {
  batch: '',
  number: 0,
  time: 0,
  instances: [],
  left: [],
  wants: [],
  waitMs: 0,
  cancels: '',
}

export function newReceiptKey() {
  return RECEIPTS + randomName()
}

/**
 * Parses the receipt in `item`. Returns an empty receipt if the item is missing or malformed, which
 * is possible because anyone with write access to the partition can change it.
 */
export function receiptOf(item) {
  try {
    const { batch, number, time, instances, left, wants = [], waitMs = 0, of = '' } = JSON.parse(
      item.texts()[0],
    )
    const hasLists = [instances, left, wants].every(Array.isArray) && instances.every(isPair)
    const hasNumbers = [number, time, waitMs].every(Number.isFinite)
    if (!hasLists || !hasNumbers) return EMPTY
    return { batch, number, time, instances, left, wants, waitMs, cancels: of }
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

export function shortId(batchId) {
  return batchId.slice(0, 8)
}

/** Returns whether `receipt` was written by the batch `batchId`, or by its cancellation. */
export function names(receipt, batchId) {
  return receipt.batch === batchId || receipt.cancels === shortId(batchId)
}

/**
 * Returns the number of the last edit that a database with the Map `instances` shares with the
 * writer of `receipt`. `lastEdit` is the database's last edit when it was opened, which is assumed
 * if the instances are forgotten.
 */
export function lastSharedEdit(receipt, instances, lastEdit) {
  if (!receipt.number) return Infinity
  const shared = receipt.instances.filter(([name]) => instances.has(name))
    .map(([name, number]) => Math.min(number, instances.get(name)))
  if (shared.length) return Math.max(...shared)
  return Math.max(instances.size, receipt.instances.length) >= RECEIPT_MAX.instances ? lastEdit : 0
}

/**
 * Adjusts a record of a restored or copied database, so that an edit that both databases have is
 * not applied twice. Returns the record with the sent values as its base if the other database's
 * `receipt` shows them, or marked `isInDoubt` if the other database may have sent an edit or may
 * still send it, or else unchanged.
 *
 * `item` is the server's current item. Edits with a number above `lastEdit` were made after this
 * database was opened.
 */
export function accountFor(receipt, stored, item, lastEdit) {
  const { left } = receipt
  const { isInherited } = stored
  const record = stored.with({ isInherited: false })
  const doubted = record.with({ isInDoubt: true })
  if (record.isRecovering) return record
  if (!receipt.number) {
    const isChanged = !record.maybeSent.length && !same(item.values, record.base)
    return isInherited && isChanged ? doubted : record
  }

  const isUnchanged = item.values.length && item.etag === record.etag
  if (isUnchanged || left.includes(record.since)) return isInherited ? doubted : record
  // An instance that was open while the database was copied has overwritten the edit that the other
  // database knows.
  const instances = new Map(receipt.instances)
  const isOverwritten = record.edits.some(({ instance, number }) =>
    number > instances.get(instance)
  )
  if (isInherited && isOverwritten) return doubted

  const mayBeLeft = mayOmit(receipt, record)
  const edits = record.edits.filter((edit) => mayCover(instances, edit, lastEdit))
  for (const edit of edits.reverse()) {
    const values = edit.values ?? record.local
    const isCertain = instances.has(edit.instance) && !mayBeLeft && !record.mayLackEditsAfter(edit)
    // With a `merge`, another device may have made an equal edit, and two that add 1 both count.
    const hasArrived = same(values, item.values) && !record.expectsMerge
    if (isCertain || hasArrived) return record.rebased(values)
    if (instances.has(edit.instance)) break
  }
  return edits.length || isInherited ? doubted : record
}

/**
 * Returns whether `receipt` shows that another copy of the database has sent an inherited edit of
 * `record`, even if a later edit has overwritten the inherited edit's values.
 */
export function showsSent(receipt, record) {
  const mayBeLeft = receipt.left.includes(record.since) || mayOmit(receipt, record)
  return receipt.number > 0 && record.isInherited && !record.isRecovering && !mayBeLeft
}

/** Returns whether the receipt's list of unsent items is full, and ends before `record`. */
function mayOmit({ left }, record) {
  return left.length >= RECEIPT_MAX.left && record.since > left.at(-1)
}

function mayCover(instances, { instance, number }, lastEdit) {
  if (instances.has(instance)) return number <= instances.get(instance)
  const mayBeForgotten = instances.size >= RECEIPT_MAX.instances && number <= lastEdit
  return mayBeForgotten && number < Math.min(...instances.values())
}
