// Opens the page's local copies. A "shelf" is the local copy of one prefix. One shelf holds all of
// the user's own notebooks, and another all encrypted notebooks. Each notebook of another owner
// needs its own credentials, and therefore its own shelf.

import { bucketFor } from './backend.js'
import { KeyRing, LocalCopy } from './libraries.js'
import { mergeNotes } from './notebook.js'
import { indexes } from './search.js'

/**
 * @import { PrefixCopy } from './libraries.js'
 *
 * @typedef {object} Shelf
 * @property {object} access What the shelf's credentials are requested for.
 * @property {boolean} mayWrite
 * @property {string} [code] The recovery code, if the shelf is encrypted.
 * @property {Promise<void>} [opening]
 * @property {PrefixCopy} [copy] The local copy, once it is open.
 * @property {boolean} [hasBeenLive] Whether the local copy has caught up since the page opened.
 */

/** The partitions that the page reads. A guest could create others under a notebook's prefix. */
const PARTITIONS = /^(notebooks\/[^/]+\/[^/]+\/notes$|encrypted\/)/

/** @type {Map<string, Shelf>} The shelves by prefix. */
export const shelves = new Map()

/**
 * Opens a shelf. Calls `onChange` once it is open, and whenever its items or its status change.
 *
 * @param {string} user
 * @param {string} prefix
 * @param {Shelf} shelf
 * @param {(hasNewItems: boolean) => void} onChange
 */
export function openShelf(user, prefix, shelf, onChange) {
  async function open() {
    const kv = bucketFor(user, shelf.access)
    const copy = await LocalCopy.open(kv.prefix(prefix), {
      user,
      indexes,
      newestFirst: true,
      include: (partitionKey) => PARTITIONS.test(partitionKey),
      // Only a writer gets a merge function, because a local copy writes the merged value back.
      merge: shelf.mayWrite ? mergeNotes : undefined,
      ...shelf.code && { encryption: new KeyRing(kv, prefix, shelf.code) },
    })
    copy.addEventListener('change', ({ keys }) => {
      shelf.hasBeenLive ||= copy.status.live
      onChange(keys.length > 0)
    })
    shelf.copy = copy
    onChange(true)
  }

  shelves.set(prefix, shelf)
  shelf.opening = open()
  return shelf.opening
}

/**
 * Returns the ids and titles of the encrypted notebooks, ordered by title. Partition keys are not
 * encrypted, so they contain random ids, and the titles are items of the partition `titles`.
 *
 * @param {PrefixCopy} copy
 * @param {string} prefix
 */
export async function encryptedTitlesIn(copy, prefix) {
  const titles = new Map()
  // A note that was edited offline can outlast the deletion of its notebook's title.
  for (const partitionKey of await copy.partitions()) {
    const [kind, id] = partitionKey.slice(prefix.length).split('/')
    if (kind === 'notes') titles.set(id, 'Untitled')
  }
  for (const [id, item] of await copy.partition(`${prefix}titles`).entries()) {
    titles.set(id, item.texts()[0])
  }
  return [...titles].sort(([, one], [, other]) => one.localeCompare(other))
}

/**
 * Erases the local copies of single notebooks that release 0.1.0 made, once their edits are sent.
 *
 * @param {string} user
 */
export async function retirePartitionCopies(user) {
  const stored = (await LocalCopy.listAll({ user })).filter(({ isPrefix }) => !isPrefix)
  await Promise.all(stored.map(async ({ partitionKey, unsent }) => {
    const [, owner, title] = partitionKey.split('/')
    const partition = bucketFor(user, { owner, title }).partition(partitionKey)
    const copy = await LocalCopy.open(partition, { user, merge: mergeNotes })
    if (unsent > 0) await copy.sync()
    await copy.erase()
  }))
}
