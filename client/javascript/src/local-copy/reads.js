// Reads many records, one page at a time, so that an edit never has to wait for a whole read.
//
// A short read can therefore finish before a long read that started earlier. An application that
// renders each result would end up showing the older value. To prevent that, a read ends by
// fetching the records that changed meanwhile again.

import { STEP_MAX } from './limits.js'

export function readKeys(disk, keys) {
  return disk.notingChanges(async (changed) => {
    const records = []
    for (let at = 0; at < keys.length; at += STEP_MAX.items) {
      const page = await disk.database.records(keys.slice(at, at + STEP_MAX.items))
      for (const { key } of page) changed.delete(key)
      records.push(...page)
    }
    return renewed(disk, records, changed)
  })
}

/**
 * Returns the first `limit` records of a `KeyRange` that have an unexpired value at `now`, in Unix
 * seconds.
 */
export function readRange(disk, range, limit, now) {
  const exists = (record) => record.shown(now).length > 0

  return disk.notingChanges(async (changed) => {
    let records = []
    for (
      let size = Math.min(limit, STEP_MAX.items);
      records.length < limit;
      size = STEP_MAX.items
    ) {
      const page = await disk.database.page(range, size)
      for (const { key } of page) changed.delete(key)
      records.push(...page.filter(exists))

      const isLast = page.length < size
      if (isLast || records.length >= limit) {
        records = (await renewed(disk, records, changed)).filter(exists)
      }
      if (isLast) break
      range = range.after(page.at(-1).key)
    }
    return records.slice(0, limit)
  })
}

async function renewed(disk, records, changed) {
  const keys = records.map(({ key }) => key).filter((key) => changed.has(key))
  if (!keys.length) return records
  const latest = new Map((await disk.database.records(keys)).map((record) => [record.key, record]))
  return records.map((record) => latest.get(record.key) ?? record)
}
