// The on-disk lifecycle of a batch of edits. A batch is prepared, and then either confirmed or
// abandoned. An abandoned batch that could not be cancelled stays "doubtful" for a while, because
// the server may still apply it.

import { randomName } from '../encoding.js'
import { BATCH_LIFE_MS, RECEIPT_MAX } from './limits.js'
import { rewind } from './position.js'
import { newReceiptKey, receiptOf } from './receipt.js'
import { ABSENT, etagOf, without } from './record.js'

/**
 * Creates a batch from `records`, records it as the batch in flight, and returns its writes. The
 * batch is saved in `step`, so that it is on disk before it is sent.
 */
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

/**
 * Builds the content of the device's receipt for a batch that writes the items `keys`. See
 * receipt.js for the fields.
 */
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

/**
 * Records that the server has applied `batch`, and updates its items. `stamp` is the history stamp
 * of the response that proved this. It is saved for the next watch, so that the server can detect
 * if it loses the batch.
 */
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

/**
 * Removes the batch in flight, marks its items as unsent again, and returns its writes. With
 * `mayBeApplied`, each item remembers the sent values in `maybeSent`.
 */
export async function abandon(step, batch, { mayBeApplied = false } = {}) {
  const writes = await remove(step, batch)
  for (const [at, record] of (await step.records(keysOf(writes))).entries()) {
    const maybeSent = mayBeApplied ? writes[at].values : []
    step.store(record, record.with({ isSent: false, maybeSent }))
  }
  return writes
}

/**
 * Confirms or abandons the batch in flight according to the device's `receipt`, which was read
 * after trying to cancel the batch. Returns the writes that were not applied. If the cancellation
 * did not take effect, the batch is kept as doubtful.
 *
 * `now` is the nodes' time, which determines when requests expire. The device's clock is not used,
 * because it may be changed at any moment.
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

/**
 * Checks the doubtful batches (abandoned, but not cancelled) against the device's `receipt`.
 * Confirms a batch that was applied, and removes batches that can no longer be applied. Returns
 * whether a batch was applied.
 */
export async function reviewDoubtful(step, receipt, stamp, now) {
  const applied = receiptOf(receipt).batch
  const { doubtful } = step.state
  for (const batch of doubtful) {
    const isInvalidated = etagOf(receipt) !== batch.receiptEtag ||
      now.getTime() > batch.doubtfulUntil
    if (batch.id === applied) await confirm(step, batch, stamp)
    else if (isInvalidated) await remove(step, batch)
  }
  return doubtful.some((batch) => batch.id === applied)
}

/**
 * Detects that the local copy was restored from a backup, which is the case if the server's
 * `receipt` counts more batches than the local state. If so, abandons all pending batches, switches
 * to a new receipt, and returns true.
 */
export async function noticeRestore(step, receipt, stamp) {
  const { state } = step
  if (receiptOf(receipt).number <= state.batches) return false

  if (state.batch) {
    rewind(state.position)
    await abandon(step, state.batch)
  }
  for (const batch of state.doubtful) await remove(step, batch)

  // Use a new receipt, because the device that made the backup may still be using the old one.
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
