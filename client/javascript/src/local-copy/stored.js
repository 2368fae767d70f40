// Lists and erases the local copies that a browser stores for one user. Each local copy is an
// IndexedDB database whose name contains the user.

import { Conflict } from '../errors.js'
import { Database } from './database.js'
import { Disk } from './disk.js'

const NAME_PREFIX = 'troupe-k2v '

export function databaseName(user, bucket, partitionKey) {
  return NAME_PREFIX + JSON.stringify([user, bucket, partitionKey])
}

/**
 * Returns the bucket, the partition key and the number of unsent items of each of the user's local
 * copies. Writes nothing and takes no lock, so it works on a full device, whatever other tabs are
 * doing.
 */
export async function listStored(user) {
  const copies = []
  for (const { name, bucket, partitionKey } of await databasesOf(user)) {
    const database = await Database.openExisting(name)
    const state = await database?.state().finally(() => database.close())
    if (state && !state.isErased) copies.push({ bucket, partitionKey, unsent: state.unsent })
  }
  return copies
}

/**
 * Erases all local copies of `user`, including the empty databases that an interrupted `open` or
 * `erase` has left. Throws if there are unsent edits, unless `discardUnsent` is set.
 */
export async function eraseStored(user, discardUnsent) {
  if (!discardUnsent) checkSent(await listStored(user))

  // Continue after a failure, so that one damaged database does not leave the user's other copies
  // on the device.
  const failures = []
  for (const { name, partitionKey } of await databasesOf(user)) {
    await Disk.eraseNamed(name, ({ unsent }) => {
      // Another tab may have made an edit since the first check.
      if (!discardUnsent) checkSent([{ partitionKey, unsent }])
    }).catch((error) => failures.push(error))
  }
  if (failures.length) throw failures[0]
}

/** Throws `Conflict` with the code `Unsent` if any of these local copies has unsent edits. */
export function checkSent(copies) {
  const counts = copies.filter(({ unsent }) => unsent)
    .map(({ partitionKey, unsent }) => `${unsent} in ${JSON.stringify(partitionKey)}`)
  if (!counts.length) return

  const why = `some items have unsent edits that exist only on this device (${counts.join(', ')})`
  throw new Conflict(`${why}: sync, or pass \`discardUnsent\``, { code: 'Unsent' })
}

async function databasesOf(user) {
  const start = `${NAME_PREFIX}[${JSON.stringify(user)},`
  const names = (await indexedDB.databases()).map(({ name }) => name)

  return names.filter((name) => name.startsWith(start)).sort().map((name) => {
    const [, bucket, partitionKey] = JSON.parse(name.slice(NAME_PREFIX.length))
    return { name, bucket, partitionKey }
  })
}
