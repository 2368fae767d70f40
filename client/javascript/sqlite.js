// @ts-self-types="./sqlite.d.ts"
// Storage for local copies in SQLite, and its drivers. sqlite.d.ts documents the exports.

import { describe, isName } from './src/arguments.js'
import { InvalidRequest } from './src/errors.js'
import { storageOn } from './src/local-copy/stores/sqlite.js'
import { builtin } from './src/runtime.js'

/** @typedef {import('./src/local-copy/stores/store.js').Storage} Storage */

/** @type {Map<string, Storage>} The storage of each file, which only one connection can have open. */
const storages = new Map()

/** @param {Parameters<typeof storageOn>[0]} connect */
export function sqliteStorage(connect) {
  if (typeof connect === 'function') return storageOn(connect)
  throw new InvalidRequest(`sqliteStorage takes a function, not ${describe(connect)}`)
}

/** @param {string} path */
export function nodeStorage(path) {
  // An in-memory database would lose everything whenever its connection is closed.
  if (!isName(path) || path === ':memory:') {
    throw new InvalidRequest(`nodeStorage takes the path of a file, not ${describe(path)}`)
  }
  const { DatabaseSync } = builtin('node:sqlite') ?? {}
  if (!DatabaseSync) {
    throw new InvalidRequest('nodeStorage needs `node:sqlite`, which Node.js has since 22.13')
  }

  const absolute = builtin('path').resolve(path)
  return storageOf(`node ${absolute}`, () => {
    const database = new DatabaseSync(absolute)
    const statements = new Map()
    return {
      query(sql, parameters) {
        // A pragma may take effect when it is prepared, so it must be prepared each time.
        if (sql.startsWith('PRAGMA')) return database.prepare(sql).all()
        if (!statements.has(sql)) statements.set(sql, database.prepare(sql))
        return statements.get(sql).all(...parameters)
      },
      close: () => database.close(),
    }
  })
}

/**
 * @param {any} sqlite The module `expo-sqlite`.
 * @param {string} name
 */
export function expoStorage(sqlite, name) {
  if (typeof sqlite?.openDatabaseAsync !== 'function' || !isName(name) || name === ':memory:') {
    throw new InvalidRequest('expoStorage takes the module `expo-sqlite`, and the name of a file')
  }

  return storageOf(`expo ${name}`, async () => {
    // By default, Expo shares one connection among all who open a file, with their transactions.
    const database = await sqlite.openDatabaseAsync(name, { useNewConnection: true })
    return {
      query: (sql, parameters) => database.getAllAsync(sql, parameters),
      close: () => database.closeAsync(),
    }
  })
}

/**
 * @param {string} id
 * @param {Parameters<typeof storageOn>[0]} connect
 */
function storageOf(id, connect) {
  const storage = storages.get(id) ?? storageOn(connect)
  storages.set(id, storage)
  return storage
}
