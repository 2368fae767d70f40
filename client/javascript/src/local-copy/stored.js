// The copies that a browser holds for one user. Each is a database, whose name tells whose it is.

import { Conflict } from '../errors.js'
import { Database } from './database.js'
import { Disk } from './disk.js'

const NAME_PREFIX = 'troupe-k2v '

export function databaseName(user, bucket, partitionKey) {
  return NAME_PREFIX + JSON.stringify([user, bucket, partitionKey])
}

/** It writes nothing and waits for no step, so it works on a full device and beside any tab. */
export async function listStored(user) {
  const copies = []
  for (const { name, bucket, partitionKey } of await databasesOf(user)) {
    const database = await Database.openExisting(name)
    const state = await database?.state().finally(() => database.close())
    if (state && !state.isErased) copies.push({ bucket, partitionKey, unsent: state.unsent })
  }
  return copies
}

/** It also removes the empty databases that an interrupted `open` or `erase` has left. */
export async function eraseStored(user, discardUnsent) {
  if (!discardUnsent) checkSent(await listStored(user))

  // One damaged database must not leave the user's other copies on the device.
  const failures = []
  for (const { name, partitionKey } of await databasesOf(user)) {
    await Disk.eraseNamed(name, ({ unsent }) => {
      // Another tab may have made an edit since the first check.
      if (!discardUnsent) checkSent([{ partitionKey, unsent }])
    }).catch((error) => failures.push(error))
  }
  if (failures.length) throw failures[0]
}

/** Throws if any of these copies has unsent edits. */
export function checkSent(copies) {
  const counts = copies.filter(({ unsent }) => unsent)
    .map(({ partitionKey, unsent }) => `${unsent} in ${JSON.stringify(partitionKey)}`)
  if (!counts.length) return

  const why = `only this device has the edits of some items (${counts.join(', ')})`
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
