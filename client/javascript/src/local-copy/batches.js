// The life of a batch on the disk: prepared, then confirmed, abandoned, or doubtful for a while.

import { randomName } from '../encoding.js'
import { BATCH_LIFE_MS, RECEIPT_MAX } from './limits.js'
import { rewind } from './position.js'
import { newReceiptKey, receiptOf } from './receipt.js'
import { ABSENT, etagOf, without } from './record.js'

/** Makes the batch in flight, and returns its writes. It is on the disk before it is sent. */
export function prepare(step, records) {
  const writes = records.map((record) => record.nextWrite())
  for (const record of records) step.store(record, record.with({ isSent: true, maybeSent: [] }))

  const { state } = step
  const { receiptEtag, position } = state
  state.batches++
  state.batch = { id: randomName().slice(0, 16), receiptEtag }
  position.beforeBatch = position.cursor
  step.saveWrites(state.batch, writes)
  return writes
}

/** The receipt of a batch that writes these items. */
export async function receiptFor(step, batchId, keys, now) {
  const oldest = await step.database.oldestUnsent(keys.length + RECEIPT_MAX.left)
  const left = await step.records(without(oldest, keys).slice(0, RECEIPT_MAX.left))
  return {
    batch: batchId,
    number: step.state.batches,
    time: Math.floor(now / 1000),
    instances: [...step.state.instances],
    left: left.map((record) => record.since),
  }
}

/** The batch was applied, as an answer with this stamp has shown. The next watch must carry it. */
export async function confirm(step, batch, stamp) {
  const { state } = step
  const isInFlight = batch.id === state.batch?.id
  const writes = await remove(step, batch)

  for (const [at, record] of (await step.records(keysOf(writes))).entries()) {
    const confirmed = record.confirmed(writes[at])
    step.store(record, isInFlight ? confirmed.with({ isSent: false }) : confirmed)
    step.forgetRefusal(record.key)
  }
  state.position.stamps.push(stamp)
}

/** Makes the items of the batch in flight ordinary unsent ones again, and returns its writes. */
export async function abandon(step, batch, { mayBeApplied = false } = {}) {
  const writes = await remove(step, batch)
  for (const [at, record] of (await step.records(keysOf(writes))).entries()) {
    const maybeSent = mayBeApplied ? writes[at].values : []
    step.store(record, record.with({ isSent: false, maybeSent }))
  }
  return writes
}

/**
 * Ends the batch in flight by the receipt, read after cancelling. Returns the unapplied writes.
 * `now` is the nodes' time, by which requests expire. The device's clock may be set at any moment.
 */
export async function endByReceipt(step, batch, receipt, stamp, now) {
  if (receiptOf(receipt).batch === batch.id) {
    await confirm(step, batch, stamp)
    return []
  }

  const wasRemoved = !receipt.exists && batch.receiptEtag !== ABSENT
  const writes = await abandon(step, batch, { mayBeApplied: wasRemoved })
  if (etagOf(receipt) === batch.receiptEtag) {
    step.state.doubtful.push({ ...batch, doubtfulUntil: now.getTime() + BATCH_LIFE_MS })
    step.saveWrites(batch, writes)
  }
  return writes
}

/** Ends the doubts that the receipt decides. Returns whether one of these batches was applied. */
export async function reviewDoubtful(step, receipt, stamp, now) {
  const applied = receiptOf(receipt).batch
  const { doubtful } = step.state
  for (const batch of doubtful) {
    const isInvalidated = etagOf(receipt) !== batch.receiptEtag || now.getTime() > batch.doubtfulUntil
    if (batch.id === applied) await confirm(step, batch, stamp)
    else if (isInvalidated) await remove(step, batch)
  }
  return doubtful.some((batch) => batch.id === applied)
}

/** A receipt that counts more batches than the copy does shows that the copy is from a backup. */
export async function noticeRestore(step, receipt, stamp) {
  const { state } = step
  if (receiptOf(receipt).number <= state.batches) return false

  if (state.batch) {
    rewind(state.position)
    await abandon(step, state.batch)
  }
  for (const batch of state.doubtful) await remove(step, batch)

  // The device that made the backup may still be in use, so it keeps its receipt.
  state.predecessor = receiptOf(receipt)
  state.receipt = newReceiptKey()
  state.receiptEtag = ABSENT
  if (stamp) state.position.stamps.push(stamp)
  return true
}

export function keysOf(writesOrRecords) {
  return writesOrRecords.map(({ key }) => key)
}

function remove(step, batch) {
  const { state } = step
  if (batch.id === state.batch?.id) state.batch = undefined
  state.doubtful = state.doubtful.filter(({ id }) => id !== batch.id)
  return step.takeWrites(batch)
}
