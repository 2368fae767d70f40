// Moves an item so that the server never deletes the source before it has the target.
//
// Within a partition, the deletion and the write form a group (see groups.js). Between partitions,
// and for an item with siblings, which takes several batches, the deletion waits instead. The
// commit in which the target has nothing more to send releases the deletion.
//
// A new value at the source does not wait, because the two writes of a swap would wait for each
// other. The target remembers its `origin` instead, to which a revert returns the moved values.
//
// The target is not sent while a source lacks the ETag of the device's own write. Otherwise another
// device could move the item back, and the new ETag would look like the echo of that write.

import * as groups from './groups.js'
import { NOT_ARRIVING, without } from './record.js'
import { AWAITING_ECHO } from './step.js'

/**
 * @typedef {import('./record.js').Record} Record
 * @typedef {import('./step.js').Step} Step
 * @typedef {[partitionKey: string, sortKey: string]} Place
 * @typedef {{ step: Step, key: string }} Side
 *
 * @typedef {object} Move What a record knows about the move that has deleted its values.
 * @property {Place} to
 * @property {boolean} isWaiting Whether the deletion must not be sent yet.
 */

/**
 * Stores both sides of a move. `edit` of each side returns its new record.
 *
 * @param {Side & { edit: (old: Record) => Record }} source
 * @param {Side & { edit: (old: Record) => Record }} target
 * @param {number} valueCount
 */
export async function store(source, target, valueCount) {
  const [moved] = await source.step.records([source.key])
  // The deletions that have waited for the source must now wait for the target.
  const earlier = (await sourcesOf(source.step, moved))
    .filter(({ step, key }) => step !== target.step || key !== target.key)
  const sources = [source, ...earlier]

  const tied = sources.filter(({ step }) => step === target.step && valueCount === 1)
  const members = await target.step.records([target, ...tied].map(({ key }) => key))
  const group = tied.length ? await groups.join(target.step, members) : 0

  const [replaced] = await target.step.records([target.key])
  const movedFrom = [...replaced.movedFrom, ...sources.map(placeOf)]
  const isOnServer = moved.isSent || moved.base.length > 0 || moved.forgotten.length > 0
  const origin = moved.origin ?? (isOnServer ? placeOf(source) : undefined)
  target.step.store(replaced, target.edit(replaced).with({ group, origin }), { movedFrom })

  for (const side of sources) {
    const [old] = await side.step.records([side.key])
    const record = side === source ? source.edit(old).with(NOT_ARRIVING) : old
    const move = { to: placeOf(target), isWaiting: !tied.includes(side) }
    side.step.store(old, record.with({ group }), { move, movedFrom: [] })
  }
}

/**
 * Returns the items whose unsent deletions belong to moves to the item `record`.
 *
 * @param {Step} step
 * @param {{ key: string, movedFrom: Place[] }} record
 * @returns {Promise<(Side & { record: Record })[]>}
 */
export async function sourcesOf(step, { key: targetKey, movedFrom }) {
  const sources = new Map()
  for (const [partitionKey, key] of movedFrom) {
    const sourceStep = await step.commit.step(partitionKey)
    const [record] = await sourceStep.records([key])
    const [toPartition, toKey] = record.move?.to ?? []
    const isCurrent = toPartition === step.partitionKey && toKey === targetKey
    if (isCurrent) sources.set(record, { step: sourceStep, key, record })
  }
  return [...sources.values()]
}

/**
 * Returns the values that were moved to the reverted record `target` to their origin, unless the
 * origin is among the items whose deletions were `restored`.
 *
 * @param {Step} step
 * @param {Record} target
 * @param {Side[]} restored
 * @param {string} instance
 */
export async function returnToOrigin({ commit }, target, restored, instance) {
  if (!target.origin) return
  const [partitionKey, key] = target.origin
  const step = await commit.step(partitionKey)
  if (restored.some((side) => side.step === step && side.key === key)) return

  const [old] = await step.records([key])
  if (!without(target.arriving, old.local).length) return
  step.store(old, old.returnedFrom(target, step.nextEdit(instance)), { move: null })
}

/**
 * Holds back the records of `unit` if one of them is the target of a move whose source waits for its
 * ETag. Returns whether it has.
 *
 * @param {Step} step
 * @param {Record[]} unit
 */
export async function holdForEcho(step, unit) {
  for (const target of unit.filter(({ arriving }) => arriving.length)) {
    if (!(await sourcesOf(step, target)).some(({ record }) => record.awaitsEcho)) continue
    for (const { key } of unit) step.refuse(key, { code: AWAITING_ECHO })
    return true
  }
  return false
}

/**
 * Releases the deletions whose targets have nothing more to send since `step`. If a source has got
 * its ETag, also lets the planner review the targets that `holdForEcho` has held back.
 *
 * @param {Step} step
 */
export async function releaseArrived(step) {
  for (const target of step.arrived) {
    for (const { step: sourceStep, record } of await sourcesOf(step, target)) {
      const move = { to: placeOf({ step, key: target.key }), isWaiting: false }
      if (record.isWaiting) sourceStep.store(record, record, { move })
    }
  }
  if (step.hasEcho) await step.commit.retry([AWAITING_ECHO])
}

/**
 * @param {Side} side
 * @returns {Place}
 */
function placeOf({ step, key }) {
  return [step.partitionKey, key]
}
