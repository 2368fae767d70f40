// Where a copy stands in the store's history. It has all changes up to its cursor, and some beyond.
// Each watch has the store check that it lacks none.

export function newPosition(cursor) {
  return {
    cursor,
    /** The cursor when the last batch was prepared. */
    beforeBatch: undefined,
    /** The last event id, also if only some of the items before it are stored. */
    newest: undefined,
    /** They cover the rest: own writes, and what was received before the cursor was set back. */
    stamps: [],
  }
}

/** A watch resumes from its first part, and checks all. */
export function eventIdOf({ cursor, newest, stamps }) {
  const parts = new Set([cursor, newest, ...stamps])
  return cursor && [...parts].filter(Boolean).join('.')
}

/** Some of the items that came before this id are being stored. */
export function see(position, eventId) {
  if (eventId !== eventIdOf(position)) position.newest = eventId
}

/** All of them are. Until a watch sends an id, its changes have the one that it began with. */
export function advance(position, eventId, { isReady = false } = {}) {
  if (eventId === eventIdOf(position)) return
  position.cursor = position.newest = eventId
  if (isReady) position.stamps = []
}

/** Goes back to before the last batch. If a reset came in between, the next watch has another. */
export function rewind(position) {
  if (position.newest) position.stamps.push(position.newest)
  position.cursor = position.newest = position.beforeBatch
}
