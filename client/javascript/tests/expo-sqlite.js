// A mock of the module `expo-sqlite` on `node:sqlite`, with the real module's peculiarities: calls
// are async, connections are shared by default, a text parameter ends at its first 0, and errors have
// no SQLite code.

import { DatabaseSync } from 'node:sqlite'
import { setImmediate as nextTurn } from 'node:timers/promises'

const shared = new Map()

export async function openDatabaseAsync(name, { useNewConnection } = {}) {
  await nextTurn()
  const database = (!useNewConnection && shared.get(name)) || new DatabaseSync(name)
  if (!useNewConnection) shared.set(name, database)

  const call = async (method, work) => {
    await nextTurn()
    try {
      return work()
    } catch (cause) {
      const message =
        `Call to function '${method}' has been rejected.\n→ Caused by: ${cause.message}`
      throw Object.assign(new Error(message), { code: 'ERR_INTERNAL_SQLITE_ERROR' })
    }
  }
  const bind = (value) => (typeof value === 'string' ? value.split('\0')[0] : value)

  return {
    getAllAsync: (sql, parameters) =>
      call('NativeStatement.runAsync', () => database.prepare(sql).all(...parameters.map(bind))),
    closeAsync: () => call('NativeDatabase.closeAsync', () => database.close()),
  }
}
