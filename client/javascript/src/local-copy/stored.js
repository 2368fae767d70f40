// Lists and erases the local copies that a storage has for one user.

import { Conflict } from '../errors.js'
import { Disk } from './disk.js'
import { belongsTo, parseName } from './names.js'

/**
 * Returns the bucket, the scope and the number of unsent items of each of the user's local copies.
 * Writes nothing and takes no lock, so it works on a full device, whatever other tabs are doing.
 */
export async function listStored(storage, user) {
  const copies = []
  for (const name of await namesOf(storage, user)) {
    const store = await storage.openExisting(name)
    const header = await store?.header().finally(() => store.close())
    if (!header || header.isErased) continue
    const { bucket, key: partitionKey, isPrefix } = parseName(name)
    copies.push({ bucket, partitionKey, isPrefix, unsent: header.unsent })
  }
  return copies
}

/**
 * Erases all local copies of `user`, including the empty databases that an interrupted `open` or
 * `erase` has left. Throws if there are unsent edits, unless `discardUnsent` is set.
 */
export async function eraseStored(storage, user, discardUnsent) {
  if (!discardUnsent) checkSent(await listStored(storage, user))

  // Continue after a failure, so that one damaged database does not leave the user's other copies
  // on the device.
  const failures = []
  for (const name of await namesOf(storage, user)) {
    await Disk.eraseNamed(storage, name, ({ unsent }) => {
      // Another tab may have made an edit since the first check.
      if (!discardUnsent) checkSent([{ partitionKey: parseName(name).key, unsent }])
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

async function namesOf(storage, user) {
  return (await storage.names()).filter((name) => belongsTo(name, user)).sort()
}
