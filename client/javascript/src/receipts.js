// Keeps receipts out of listings. A receipt is the item in which a local copy records its device's
// last batch.

/** The prefix of the sort key of every receipt. */
export const RECEIPTS = '~copy/'

/** The smallest key that is greater than the key of every receipt. */
const AFTER_RECEIPTS = '~copy0'

/** @param {string | null | undefined} sortKey */
export function isReceipt(sortKey) {
  return Boolean(sortKey?.startsWith(RECEIPTS))
}

/**
 * Returns where the next page of a listing begins, if the server suggests `start` and receipts are
 * not wanted.
 *
 * @param {string | null} start
 * @param {boolean | undefined} reverse
 */
export function skipReceipts(start, reverse) {
  if (!isReceipt(start)) return start
  return reverse ? RECEIPTS : AFTER_RECEIPTS
}
