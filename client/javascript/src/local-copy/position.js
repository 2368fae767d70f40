// The position of a local copy in the server's history. The copy has all changes up to its cursor,
// and possibly some later changes. Each watch asks the server to check that it has not lost any of
// them.

export function newPosition(cursor) {
  return {
    cursor,
    /** The value of `cursor` when the last batch of edits was prepared. */
    beforeBatch: undefined,
    /** The newest event id received, even if only some of the items before it have been stored. */
    newest: undefined,
    /**
     * History stamps for the changes that `cursor` and `newest` do not cover: this device's own
     * writes, and changes that were received before the cursor was rewound.
     */
    stamps: [],
  }
}

/**
 * Returns the event id for opening a watch: the cursor, the newest event id and the history stamps,
 * joined by dots. The server resumes from the first part, and checks that its history contains all
 * parts. Returns undefined if there is no cursor.
 */
export function eventIdOf({ cursor, newest, stamps }) {
  const parts = new Set([cursor, newest, ...stamps])
  return cursor && [...parts].filter(Boolean).join('.')
}

/**
 * Returns an event id that the local copy's store has issued, even after a rewind has cleared the
 * cursor.
 */
export function proofOf({ cursor, stamps }) {
  return cursor ?? stamps[0]
}

/**
 * Records `eventId` as the newest id received, without advancing the cursor. Called when some of
 * the items before that id are stored.
 */
export function see(position, eventId) {
  if (eventId !== eventIdOf(position)) position.newest = eventId
}

/**
 * Advances the cursor to `eventId`, once all items before that id are stored. With `isReady`, also
 * clears the history stamps.
 *
 * Does nothing if `eventId` is the id that the watch was opened with, which changes carry until the
 * server sends a new id.
 */
export function advance(position, eventId, { isReady = false } = {}) {
  if (eventId === eventIdOf(position)) return
  position.cursor = position.newest = eventId
  if (isReady) position.stamps = []
}

/**
 * Moves the cursor back to where it was before the last batch, so that skipped changes are fetched
 * again. If the watch was reset since then, the cursor becomes undefined, and the next watch starts
 * with another reset.
 */
export function rewind(position) {
  if (position.newest) position.stamps.push(position.newest)
  position.cursor = position.newest = position.beforeBatch
}
