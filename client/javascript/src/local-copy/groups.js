// Keeps the edits of one `setMany` together until the server has them.
//
// The unsent items of a call form a "group", which is sent in one batch. Only an item's latest value
// is stored, so calls that share an unsent item share one group. An item leaves its group when it
// has nothing more to send.

import { GROUP_MAX, STEP_MAX } from './limits.js'
import { sizeOf } from './record.js'
import { AWAITING_ECHO, HELD_BACK } from './step.js'

/** @typedef {import('./record.js').Record} Record */
/** @typedef {import('./step.js').Step} Step */

/**
 * Returns the group for an edit of `records`, and moves the members of their present groups into
 * that group.
 *
 * @param {Step} step
 * @param {Record[]} records
 * @returns {Promise<number>}
 */
export async function join(step, records) {
  const present = new Set(records.map(({ group }) => group).filter(Boolean))
  const [group = step.state.lastEdit + 1, ...others] = [...present].sort((a, b) => a - b)
  for (const other of others) {
    for (const member of await step.records(await keysIn(step, other))) {
      step.store(member, member.with({ group }))
    }
  }
  return group
}

/**
 * Returns the records of a group, or undefined if they exceed one batch.
 *
 * @param {Step} step
 * @param {number} group
 * @returns {Promise<Record[] | undefined>}
 */
export async function members(step, group) {
  const keys = await keysIn(step, group, GROUP_MAX.items + 1)
  if (keys.length > GROUP_MAX.items) return undefined

  const records = []
  let size = 0
  while (keys.length) {
    for (const record of await step.records(keys.splice(0, STEP_MAX.items))) {
      size += sizeOf(record.local) + sizeOf(record.base)
      records.push(record)
    }
    if (size > GROUP_MAX.bytes) return undefined
  }
  return records
}

/**
 * Returns the deletions of a group that is sent in parts, if they must wait for one of its writes.
 * Holds the deletions back if all of these writes are rejected or held back.
 *
 * @param {Step} step
 * @param {number} group
 * @returns {Promise<string[]>}
 */
export async function waitingDeletions(step, group) {
  const { blocked } = step.state
  /** @type {string[]} */
  const writes = await step.database.groupKeys('groupWrites', group, blocked.size + 1)
  if (!writes.length) return []

  const deletions = await step.database.groupKeys('groupDeletions', group)
  if (writes.every((key) => blocked.has(key))) holdBack(step, deletions)
  return deletions
}

/**
 * Reports the items `keys` as waiting for their group, unless they have an error of their own.
 *
 * @param {Step} step
 * @param {string[]} keys
 */
export function holdBack(step, keys) {
  for (const key of keys) if (!step.state.blocked.has(key)) step.refuse(key, HELD_BACK)
}

/**
 * Prepares the group of `record` for the loss of that member, and returns the other keys that must
 * be reverted. These are the group's deletions if `record` is a write, which may be the only copy
 * of a deleted value.
 *
 * @param {Step} step
 * @param {Record} record
 * @returns {Promise<string[]>}
 */
export async function prepareRevert(step, record) {
  if (!record.group) return []

  // The group may have been rejected because of this item alone, so the next `sync` must try the
  // rest again.
  const code = step.state.refused.get(record.key)?.code
  if (code && ![HELD_BACK.code, AWAITING_ECHO].includes(code) && record.isSendable) {
    for (const member of await members(step, record.group) ?? []) {
      if (member.key !== record.key && member.isSendable) step.refuse(member.key, HELD_BACK)
    }
  }
  return record.local.length ? await step.database.groupKeys('groupDeletions', record.group) : []
}

/**
 * Returns the keys of a group's writes and then those of its deletions, at most `limit` of each.
 *
 * @param {Step} step
 * @param {number} group
 * @param {number} [limit]
 * @returns {Promise<string[]>}
 */
async function keysIn({ database }, group, limit) {
  const indexes = ['groupWrites', 'groupDeletions']
  return (await Promise.all(indexes.map((index) => database.groupKeys(index, group, limit)))).flat()
}
