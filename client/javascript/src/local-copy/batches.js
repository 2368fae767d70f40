// The on-disk lifecycle of a batch of edits. A batch is prepared, and then either confirmed or
// abandoned. An abandoned batch that could not be cancelled stays "doubtful" for a while, because
// the server may still apply it.

import { randomName } from '../encoding.js'
import { noteReplacement } from './history.js'
import { BATCH_LIFE_MS, RECEIPT_MAX } from './limits.js'
import { rewind } from './position.js'
import { lastSharedEdit, names, newReceiptKey, receiptOf } from './receipt.js'
import { ABSENT, etagOf, without } from './record.js'
import { HELD_BACK } from './step.js'

/**
 * Creates a batch from `records`, records it as the batch in flight, and returns its writes. The
 * batch is saved in `step`, so that it is on disk before it is sent.
 */
export function prepare(step, records) {
  const writes = records.map((record) => record.nextWrite())
  for (const record of records.filter(({ maybeSent }) => maybeSent.length)) {
    step.store(record, record.with({ maybeSent: [] }))
  }

  const { state } = step
  const { receiptEtag, position } = state
  step.forgetTag()
  state.batches++
  state.batch = { id: randomName().slice(0, 16), receiptEtag, keys: keysOf(records) }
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
  const records = await step.records(keysOf(writes))

  for (const [at, record] of records.entries()) {
    noteReplacement(step, record, record.local)
    const confirmed = record.confirmed(writes[at])
    step.store(record, isInFlight ? confirmed.with({ isSent: false }) : confirmed)
    if (!record.isWaiting) step.forgetRefusal(record.key)
  }
  if (records.some(({ group }) => group)) step.retry([HELD_BACK.code])

  if (isInFlight) state.receiptNumber = state.batches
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
  for (const record of await step.records(keysOf(writes))) {
    step.store(record, record.with({ wasTried: true }))
  }

  if (etagOf(receipt) === batch.receiptEtag) {
    const { id, receiptEtag } = batch
    step.state.doubtful.push({ id, receiptEtag, doubtfulUntil: now.getTime() + BATCH_LIFE_MS })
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
  const { state } = step
  const { batch: applied, number } = receiptOf(receipt)
  if (!isForeign(state, receipt)) state.receiptNumber = Math.max(state.receiptNumber, number)

  const { doubtful } = state
  for (const batch of doubtful) {
    const isInvalidated = etagOf(receipt) !== batch.receiptEtag ||
      now.getTime() > batch.doubtfulUntil
    if (batch.id === applied) await confirm(step, batch, stamp)
    else if (isInvalidated) await remove(step, batch)
  }
  return doubtful.some((batch) => batch.id === applied)
}

/**
 * Returns whether another copy of this database has written the device's receipt `item`. Such a
 * copy may be the original of a backup, or another device. All copies write the receipt on the
 * condition that it is unchanged, so only one of them can continue from the receipt that they had
 * in common.
 */
export function isForeign(state, item) {
  const receipt = receiptOf(item)
  const isNamed = [state.batch, ...state.doubtful].some((batch) =>
    batch && names(receipt, batch.id)
  )
  const isPending = isNamed && receipt.number <= state.batches
  return receipt.number > state.receiptNumber && !isPending
}

export function isRemoved(state, item) {
  return !item?.exists && state.receiptEtag !== ABSENT
}

/**
 * Detects from the device's `receipt` item that the database was restored or copied. If so,
 * abandons all pending batches, switches to a new receipt, and returns true. `lastEdit` is the
 * database's last edit when it was opened.
 */
export async function noticeCopy(step, receipt, lastEdit, stamp) {
  const { state } = step
  if (!isForeign(state, receipt)) {
    state.receiptNumber = Math.max(state.receiptNumber, receiptOf(receipt).number)
    return false
  }

  if (state.batch) {
    rewind(state.position)
    await abandon(step, state.batch)
  }
  for (const batch of state.doubtful) await remove(step, batch)

  // The other copy may still be in use, so leave the old receipt to it.
  await inherit(step, receiptOf(receipt), lastEdit)
  state.receipt = newReceiptKey()
  state.receiptEtag = ABSENT
  if (stamp) state.position.stamps.push(stamp)
  return true
}

/**
 * Detects that the device's `receipt` item was removed. Another copy of the database may have used
 * it before.
 */
export async function noticeRemoval(step, receipt) {
  const { state } = step
  if (!isRemoved(state, receipt)) return
  state.receiptEtag = ABSENT
  if (state.unsent && !state.predecessor) await inherit(step, receiptOf(undefined), state.lastEdit)
}

/**
 * Forgets the predecessor once the local copy has caught up, and holds back the edits that it may
 * still send.
 */
export async function endInheritance(step) {
  const { predecessor } = step.state
  if (!predecessor) return
  step.state.predecessor = undefined
  for (const record of await step.records(await step.database.oldestUnsent())) {
    const isInDoubt = record.isInDoubt || predecessor.number > 0
    if (record.isInherited) step.store(record, record.with({ isInherited: false, isInDoubt }))
  }
}

async function inherit(step, predecessor, lastEdit) {
  step.state.predecessor = predecessor
  // An item's `since` is the number after that of the edit that made the item unsent.
  const lastSince = lastSharedEdit(predecessor, step.state.instances, lastEdit) + 1
  for (const record of await step.records(await step.database.oldestUnsent())) {
    step.store(record, record.with({ isInherited: record.since <= lastSince }))
  }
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
