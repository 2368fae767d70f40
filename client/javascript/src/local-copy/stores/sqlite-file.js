// The connection to an SQLite file with local copies. It runs one task at a time, and is open only
// while a task runs or a local copy needs it.
//
// The connection locks the file exclusively, because the locks and channels of its local copies do
// not reach other processes.

import { InvalidRequest, K2VError } from '../../errors.js'
import { serialiser } from '../../time.js'
import { deviceFullError, newerVersionError } from './store.js'

/**
 * @typedef {(sql: string, ...parameters: (string | number)[]) => Promise<any[]>} Query
 * @typedef {object} Connection The `SqliteConnection` of sqlite.d.ts.
 * @property {(sql: string, parameters: (string | number)[]) => unknown[] | Promise<unknown[]>} query
 * @property {() => unknown} close
 */

/** The file's `application_id`, which is "TrJs" in ASCII. */
const APPLICATION_ID = 0x54724a73
/** The file's `user_version`. Raise it with each release that changes anything that is stored. */
const VERSION = 1

const SCHEMA = [
  // An id is never used again, so that a store cannot write into the successor of an erased copy.
  `CREATE TABLE copies (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE,
    revision INTEGER NOT NULL DEFAULT 0, header TEXT)`,
  // `space` identifies a copy and one of its tables.
  `CREATE TABLE entries (space INTEGER NOT NULL, key TEXT NOT NULL, value TEXT NOT NULL,
    PRIMARY KEY (space, key))`,
  `CREATE TABLE lookups (space INTEGER NOT NULL, lookup TEXT NOT NULL, key TEXT NOT NULL,
    PRIMARY KEY (space, lookup, key)) WITHOUT ROWID`,
  'CREATE INDEX lookups_by_key ON lookups (space, key)',
  `PRAGMA application_id = ${APPLICATION_ID}`,
  `PRAGMA user_version = ${VERSION}`,
]

export class SqliteFile {
  #connect
  /** @type {Connection | undefined} */
  #connection
  #inTurn = serialiser()
  /** @type {Set<object>} The stores that keep the connection open. */
  #holders = new Set()
  #waitingTasks = 0
  /** The connection's setting of `synchronous`. */
  #synchronous = ''

  /** @param {() => Connection | Promise<Connection>} connect */
  constructor(connect) {
    this.#connect = connect
  }

  /**
   * Makes `holder` keep the connection open or stop doing so. Resolves once the connection is
   * closed, if nothing else needs it.
   *
   * @param {object} holder
   * @param {boolean} holds
   */
  async setHolder(holder, holds) {
    if (holds) return void this.#holders.add(holder)
    this.#holders.delete(holder)
    await this.#inTurn(async () => {
      if (!this.#holders.size) await this.#disconnect()
    })
  }

  /**
   * Calls `task` after all earlier tasks, and returns its result.
   *
   * @template T
   * @param {(query: Query) => Promise<T>} task
   * @returns {Promise<T>}
   */
  run(task) {
    this.#waitingTasks++
    return this.#inTurn(async () => {
      try {
        return await task(await this.#open())
      } catch (error) {
        throw explained(error)
      } finally {
        if (!--this.#waitingTasks && !this.#holders.size) await this.#disconnect()
      }
    })
  }

  /**
   * Calls `task` in a transaction, as `run` does.
   *
   * @template T
   * @param {import('./store.js').Durability} durability
   * @param {(query: Query) => Promise<T>} task
   */
  write(durability, task) {
    return this.run(async (query) => {
      const synchronous = durability === 'strict' ? 'FULL' : 'NORMAL'
      if (synchronous !== this.#synchronous) await query(`PRAGMA synchronous = ${synchronous}`)
      this.#synchronous = synchronous
      return atomically(query, task)
    })
  }

  /** @returns {Promise<Query>} */
  async #open() {
    const isNew = !this.#connection
    const connection = (this.#connection ??= await this.#connect())
    /** @type {Query} */
    const query = async (sql, ...parameters) => await connection.query(sql, parameters)
    try {
      if (isNew) await prepare(query)
      return query
    } catch (error) {
      await this.#disconnect()
      throw error
    }
  }

  async #disconnect() {
    const connection = this.#connection
    this.#connection = undefined
    this.#synchronous = ''
    try {
      await connection?.close()
    } catch {
      // Everything is committed, and the next task opens a new connection.
    }
  }
}

/**
 * Checks and configures a new connection, and creates the tables in an empty file.
 *
 * @param {Query} query
 */
async function prepare(query) {
  await query('PRAGMA locking_mode = EXCLUSIVE')
  const [{ application_id: application }] = await query('PRAGMA application_id')
  const [{ user_version: version }] = await query('PRAGMA user_version')
  const isEmpty = !(await query('SELECT 1 FROM sqlite_schema LIMIT 1')).length
  if (!isEmpty && application !== APPLICATION_ID) {
    const message =
      'the SQLite file belongs to another program: give local copies a file of their own'
    throw new InvalidRequest(message, { code: 'ForeignFile' })
  }
  if (version > VERSION) throw newerVersionError('update the application, or delete the file')

  await query('PRAGMA journal_mode = WAL')
  // Otherwise the data of a user who has signed out would remain in the file's free pages.
  await query('PRAGMA secure_delete = ON')
  // On Apple's systems, an ordinary flush does not reach the disk.
  await query('PRAGMA fullfsync = ON')
  await atomically(query, async () => {
    for (const statement of isEmpty ? SCHEMA : []) await query(statement)
  })
}

/**
 * @template T
 * @param {Query} query
 * @param {(query: Query) => Promise<T>} task
 */
async function atomically(query, task) {
  await query('BEGIN IMMEDIATE')
  try {
    const result = await task(query)
    await query('COMMIT')
    return result
  } catch (error) {
    // After some errors, SQLite has already rolled the transaction back.
    await query('ROLLBACK').catch(() => {})
    throw error
  }
}

/**
 * Converts a driver's error. Drivers have nothing in common but the text of SQLite's message.
 *
 * @param {any} cause
 */
function explained(cause) {
  if (cause instanceof K2VError) return cause
  const text = String(cause?.message ?? cause)
  if (text.includes('database or disk is full')) return deviceFullError(cause)
  if (text.includes('database is locked')) {
    const message = 'another process or storage has the SQLite file open: only one may use it'
    return new K2VError(message, { code: 'StorageBusy', cause })
  }
  return new K2VError(`SQLite has failed: ${text}`, { code: 'StorageUnavailable', cause })
}
