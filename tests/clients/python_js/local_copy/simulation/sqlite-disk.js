// A profile's SQLite file, for running the scenarios on the SQLite store. It is a real database in
// memory. A transaction takes effect in one task of its tab.
//
// The store allows only one process, but the scenarios need tabs that can be frozen and killed. So
// each tab has a storage of its own on the same database, with the browser's locks and channels.

import process from 'node:process'
import { sqliteStorage } from './sqlite.js'
import { browserStorage } from './src/local-copy/stores/indexed-db.js'
import { loop, schedule } from './tasks.js'

export class SqliteDisk {
  #settings
  #database = new (process.getBuiltinModule('node:sqlite').DatabaseSync)(':memory:')
  /** The database as of the last commit that a power failure cannot undo. */
  #durable = this.#database.serialize()

  constructor(settings) {
    this.#settings = settings
  }

  newStorage() {
    const { lock, channel, hasTabs, persistence } = browserStorage()
    return { ...sqliteStorage(() => this.#connect()), lock, channel, hasTabs, persistence }
  }

  backUp(isDurableOnly) {
    return isDurableOnly ? this.#durable : this.#database.serialize()
  }

  restore(backup) {
    this.#database.deserialize(this.#durable = backup)
  }

  #connect() {
    const database = this.#database
    let isDurable = true
    let hasWritten = false

    const run = (sql, parameters) => {
      if (sql.startsWith('PRAGMA synchronous')) isDurable = sql.endsWith('FULL')
      hasWritten = sql !== 'BEGIN IMMEDIATE' && (hasWritten || /^(INSERT|UPDATE)/.test(sql))
      const isWriting = sql === 'COMMIT' && hasWritten
      if (isWriting && this.#settings.isFull) throw new Error('database or disk is full')

      const rows = database.prepare(sql).all(...parameters)
      if (isWriting && isDurable) this.#durable = database.serialize()
      return rows
    }

    // The statements that prepare a connection take no time, because scenarios count tasks.
    let isPrepared = false
    const nextTask = (ms) => new Promise((resolve) => schedule(loop.tab, resolve, ms))
    const query = async (sql, parameters) => {
      if (isPrepared && !database.isTransaction) await nextTask(this.#settings.diskMs)
      const rows = run(sql, parameters)
      if (isPrepared && sql === 'COMMIT') await nextTask(0)
      isPrepared ||= sql === 'COMMIT'
      return rows
    }
    return { query, close() {} }
  }
}
