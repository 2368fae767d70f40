// What a local copy remembers of its past, so that it can repair exactly what a rollback of the
// server has undone.
//
// Each base that a record gets has a "version", counted by `state.versions`. A "checkpoint" is an
// event id that covers all versions up to some number. After a loss, the server can tell which
// checkpoints it still has. The local copy also keeps hashes of the values that its own edits have
// replaced, to recognise them if they return.
//
//   key in the store `history`   value
//   checkpoints                  a list of `Checkpoint`, oldest first
//   checkpoint/VERSION           the checkpoint's event id
//   replaced/SLOT                a `Replacement`, in a ring of `HISTORY_MAX.replacements` slots

import { HISTORY_MAX } from './limits.js'
import { eventIdOf, newPosition } from './position.js'
import { ABSENT, without } from './record.js'

/**
 * @typedef {import('./step.js').Step} Step
 * @typedef {import('./database.js').Database} Database
 * @typedef {import('./state.js').State} State
 *
 * @typedef {object} StoredRecord The fields of a `Record` that this module reads.
 * @property {string} key
 * @property {string[]} base
 * @property {string[]} forgotten
 * @property {string[]} maybeSent
 * @property {string} etag
 * @property {number} version
 * @property {number} firstVersion
 * @property {boolean} isSent
 * @property {object} [deferred]
 * @property {object} [unreadable]
 *
 * @typedef {object} Checkpoint
 * @property {number} version The newest version that the checkpoint's event id covers.
 * @property {number} time When the checkpoint was taken, in Unix seconds. It only decides which
 *   checkpoints are kept.
 *
 * @typedef {object} Replacement The values of one item that an edit of this device has replaced.
 * @property {number} oldVersion
 * @property {number} newVersion
 * @property {string} etag The hash of the ETag that the item had before the edit.
 * @property {string[]} values The hashes of the replaced values.
 *
 * @typedef {object} Recovery What the server still has, during the listing after a watch reset.
 * @property {number} intact The newest version that the server is known to have, or -1.
 * @property {number} common The version of the checkpoint that is closest to the server's state.
 * @property {boolean} doubtsEdits Whether any unsent edit may have been sent, because the local
 *   copy was restored from a backup.
 */

/**
 * Returns a function that finds the values in a server's item that a rollback has brought back,
 * although this device had replaced them.
 *
 * @param {Database} database
 * @param {{ recovery: Recovery, replacements: number }} state
 * @returns {Promise<(key: string, item: { values: string[], etag: string }) => string[]>}
 */
export async function loadReplaced(database, { recovery: { common }, replacements: count }) {
  /** @type {Replacement[]} */
  const replacements = count ? await database.historyUnder('replaced/') : []
  const etags = new Set(replacements.map(({ etag }) => etag))
  // A restore changes all ETags, so values are compared too, but only those from the last common
  // checkpoint. A later value may have been written anew, as when another device counts up from the
  // same number.
  const hashes = new Set(
    replacements.filter(({ oldVersion, newVersion }) => oldVersion <= common && common < newVersion)
      .flatMap(({ values }) => values),
  )

  return (key, { values, etag }) => {
    if (etag !== ABSENT && etags.has(hash(key, etag))) return values
    return hashes.size ? values.filter((value) => hashes.has(hash(key, value))) : []
  }
}

/**
 * Remembers the server's values that the edit in `record` replaces. Call this before the record
 * gets its new base.
 *
 * @param {Step} step
 * @param {StoredRecord} record
 * @param {string[]} kept The values that the edit has not replaced.
 */
export function noteReplacement(step, { key, base, forgotten, etag, firstVersion }, kept) {
  /** @type {string[]} */
  const values = without([...base, ...forgotten], kept)
  if (!values.length) return

  const { state } = step
  step.setHistory(`replaced/${state.replacements++ % HISTORY_MAX.replacements}`, {
    oldVersion: firstVersion,
    newVersion: state.versions + 1,
    etag: hash(key, etag),
    values: values.map((value) => hash(key, value)),
  })
}

/**
 * Saves the current position as a checkpoint if any base has changed. The local copy must have
 * caught up.
 *
 * @param {Step} step
 */
export async function takeCheckpoint(step) {
  const { state } = step
  if (state.batch || state.checkpointed === state.versions) return

  const now = Date.now() / 1000
  const kept = [...(await checkpoints(step)), { version: state.versions, time: now }]
  step.setHistory(`checkpoint/${state.versions}`, eventIdOf(state.position))
  state.checkpointed = state.versions

  // Drop the checkpoint that was the newest for the shortest time, relative to its age. A snapshot
  // of the server is least likely to be from that time.
  if (kept.length > HISTORY_MAX.checkpoints) {
    const worths = kept.slice(1, -1).map(({ time }, at) => {
      return Math.abs(kept[at + 2].time - time) / (Math.abs(now - time) + 1)
    })
    const [dropped] = kept.splice(1 + worths.indexOf(Math.min(...worths)), 1)
    step.setHistory(`checkpoint/${dropped.version}`, undefined)
  }
  step.setHistory('checkpoints', kept)
}

/**
 * Returns the version of the newest checkpoint that the server still has, or -1, by a binary
 * search. `resetFor` returns the reset with which a watch from an event id begins, if any.
 *
 * @param {{ database: Database, state: State }} disk
 * @param {(eventId: string) => Promise<{ isForeign: boolean } | undefined>} resetFor
 */
export async function findIntactVersion({ database, state }, resetFor) {
  let candidates = await checkpoints({ database, state })
  let intact = -1
  while (candidates.length) {
    const middle = Math.floor(candidates.length / 2)
    const { version } = candidates[middle]
    const reset = await resetFor(await database.history(`checkpoint/${version}`))
    if (!reset) intact = version

    // A checkpoint is foreign if it is older than the bucket's origin, so a later checkpoint may be
    // intact.
    const isLost = reset && !reset.isForeign
    candidates = isLost ? candidates.slice(0, middle) : candidates.slice(middle + 1)
  }
  return intact
}

/**
 * Prepares for the listing after a reset.
 *
 * @param {Step} step
 * @param {number} intact The result of `findIntactVersion`.
 * @param {boolean} isLoss Whether the reason of the reset is `lost`.
 */
export async function beginRecovery(step, intact, isLoss) {
  const { state } = step
  const taken = await checkpoints(step)
  // If the server has lost even the first checkpoint, that checkpoint is still the closest to the
  // server's state.
  const kept = taken.filter(({ version }, at) => version <= intact || at === 0)
  for (const { version } of taken.slice(kept.length)) {
    step.setHistory(`checkpoint/${version}`, undefined)
  }
  step.setHistory('checkpoints', kept)
  state.checkpointed = kept.at(-1)?.version ?? -1

  // The server may have lost edits that the predecessor's receipt counts as sent.
  const doubtsEdits = Boolean(state.recovery?.doubtsEdits || (isLoss && state.predecessor))
  if (isLoss) state.predecessor = undefined
  state.recovery = { intact, common: state.checkpointed, doubtsEdits }
}

/**
 * Returns whether the server may have lost the version of the item that `record` is based on.
 *
 * @param {{ recovery?: Recovery }} state
 * @param {StoredRecord} record
 */
export function mayHaveLostBase({ recovery }, record) {
  const { base, version, deferred, unreadable, maybeSent, isSent } = record
  const isLater = base.length ? version > (recovery?.intact ?? -1) : Boolean(unreadable)
  // The end of the batch in flight causes another reset, which handles the batch's items.
  return (isLater || Boolean(deferred) || maybeSent.length > 0) && !isSent
}

/**
 * Returns whether `record` has kept its base through a reset, and the listing has not included its
 * item yet.
 *
 * @param {{ recovery?: Recovery }} state
 * @param {StoredRecord} record
 */
export function awaitsListing({ recovery }, { base, version }) {
  return base.length > 0 && version <= (recovery?.intact ?? -1)
}

/**
 * Discards everything that ties the local copy to its store, so that the next sync merges its items
 * into any store.
 *
 * @param {Step} step
 */
export function forgetStore(step) {
  step.clearHistory()
  step.forgetTag()
  step.state.position = newPosition()
  step.state.checkpointed = -1
}

/**
 * @param {{ database: Database, state: State }} source
 * @returns {Promise<Checkpoint[]>}
 */
async function checkpoints({ database, state }) {
  if (state.checkpointed < 0) return []
  return (await database.history('checkpoints')) ?? []
}

/**
 * Returns the 64-bit FNV-1a hash of an item's key with a value or an ETag. Web Crypto is async, and
 * `BigInt` is too slow for large values, so the hash is computed in two halves.
 *
 * @param {string} key
 * @param {string} text
 */
function hash(key, text) {
  const input = `${text} ${key}`
  let high = 0xcbf29ce4
  let low = 0x84222325
  for (let at = 0; at < input.length; at++) {
    // The prime is 2 ** 40 + 0x1b3.
    const mixed = (low ^ input.charCodeAt(at)) >>> 0
    const product = mixed * 0x1b3
    high = (Math.imul(high, 0x1b3) + (mixed << 8) + Math.floor(product / 2 ** 32)) >>> 0
    low = product >>> 0
  }
  return `${high.toString(16)}-${low.toString(16)}`
}
