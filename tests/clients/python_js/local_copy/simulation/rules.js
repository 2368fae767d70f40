// Exposes the pure functions of JavaScript's `LocalCopy` to twin_scenarios.py. Each function takes
// one test case and returns its result.

import { Merges } from './src/local-copy/merges.js'
import * as position from './src/local-copy/position.js'
import { accountFor, receiptOf } from './src/local-copy/receipt.js'
import { Record } from './src/local-copy/record.js'
import { Content } from './src/values.js'
import { DELETE } from './troupe-k2v.js'

export const rules = {
  async record({ before, now, name, parameters }) {
    const record = await changes[name](new Record(before), ...parameters)
    const canWrite = record.differs && (record.base.length < 2 || record.tokens.length)
    return {
      ...record,
      differs: record.differs,
      isUnsent: record.isUnsent,
      isSendable: record.isSendable,
      unmerged: record.unmerged,
      growth: record.growth,
      shown: record.shown(now),
      expiries: record.local.map((value) => record.expiryOf(value)),
      nextWrite: canWrite ? record.nextWrite() : null,
    }
  },

  position({ before, name, parameters }) {
    const [eventId, isReady] = parameters
    position[name](before, eventId, { isReady })
    return { ...before, eventId: position.eventIdOf(before) }
  },

  receipt: (value) => receiptOf(new Content('', { sk: '', v: [value] })),
}

const changes = {
  edited: (record, values, edit, now, isUpdate, hasMerge) =>
    record.edited(values, edit, now, { isUpdate, hasMerge }),
  reverted: (record, edit, refusal) => record.reverted(edit, refusal),
  withoutBase: (record) => record.withoutBase(),
  confirmed: (record, write) => record.confirmed(write),
  accountFor: (record, receipt, item, lastEdit) => accountFor(receipt, record, item, lastEdit),

  async editedConcurrently(record, read, values, edit, now, hasMerge) {
    const merges = new Merges('', merge)
    const offline = new Record({ key: record.key, conflict: record.conflict })
    const mergeValues = hasMerge ? (...sides) => merges.resultFor(offline, sides) : undefined
    record.mergedEdit(read, values, now, mergeValues)
    await merges.run()
    const outcome = record.mergedEdit(read, values, now, mergeValues)
    return outcome ? record.editedConcurrently(outcome, edit, now, { hasMerge }) : record
  },

  async received(record, item, hasMerge, replaced, mayBeSent) {
    const merges = new Merges('', merge)
    const mergeValues = hasMerge ? (...sides) => merges.resultFor(record, sides) : undefined
    record.received(item, mergeValues, { replaced, mayBeSent })
    await merges.run()
    return record.received(item, mergeValues, { replaced, mayBeSent })
  },
}

/** As `merge` of client/local_copy/src/simulation.rs. */
function merge(base, local, remote) {
  const letters = [base, local, remote].map((side) => (side.isUnknown ? '?' : side.text() ?? '-'))
  const digest = letters.reduce((sum, letter, at) => sum + (at + 1) * letter.charCodeAt(0), 0) % 7
  if (digest === 6) throw new Error('this merge fails')
  return 'abcde'[digest] ?? DELETE
}
