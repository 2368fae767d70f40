// Stores any number of local copies in one SQLite file. sqlite-file.js has the schema.
//
// Only text and numbers are passed to the driver, because some drivers convert parameters to JSON. A
// call to a driver may cross to another thread, so each statement handles many rows, which it gets as
// one JSON array.

import { KeyRange } from '../key-range.js'
import { Channels, Locks } from './one-process.js'
import { SqliteFile } from './sqlite-file.js'
import { closedError } from './store.js'

/**
 * @typedef {import('./sqlite-file.js').Query} Query
 * @typedef {import('./store.js').Store} Store
 * @typedef {import('./store.js').Table} Table
 */

/** @type {Table[]} The position of a table in this list is part of the file's format. */
const TABLES = ['items', 'batches', 'history', 'partitions']
/** The number of values of `space` that each copy reserves, which leaves room for more tables. */
const SPACES_PER_COPY = 8

const KEYS = 'SELECT value FROM json_each(?)'
const PAIRS = 'SELECT ?, value ->> 0, value ->> 1 FROM json_each(?)'
const LOOKUPS_IN_RANGE = 'lookups.space = ? AND lookup >= ? AND lookup < ?'

/**
 * @param {ConstructorParameters<typeof SqliteFile>[0]} connect
 * @returns {import('./store.js').Storage}
 */
export function storageOn(connect) {
  const file = new SqliteFile(connect)
  const locks = new Locks()
  const channels = new Channels()

  /**
   * @param {Query} query
   * @param {string} name
   */
  const find = async (query, name) => {
    const [row] = await query('SELECT id FROM copies WHERE name = ?', name)
    return row && new SqliteStore(file, row.id)
  }

  return {
    open: (name) =>
      file.run(async (query) => {
        const existing = await find(query, name)
        if (existing) return existing
        await query('INSERT INTO copies (name) VALUES (?)', name)
        return find(query, name)
      }),
    openExisting: (name) => file.run((query) => find(query, name)),
    names: () =>
      file.run(async (query) => (await query('SELECT name FROM copies')).map(({ name }) => name)),
    lock: (name, options, hold) => locks.request(name, options, hold),
    channel: (name) => channels.open(name),
    hasTabs: false,
    persistence: () => Promise.resolve(true),
  }
}

/** @implements {Store} */
class SqliteStore {
  #file
  #id
  #isClosed = false

  /**
   * @param {SqliteFile} file
   * @param {number} id
   */
  constructor(file, id) {
    this.#file = file
    this.#id = id
    file.setHolder(this, true)
  }

  /** Does nothing, because no other process can change the file while it is open. */
  keepOpen() {}

  /** @type {Store['setSuspended']} */
  setSuspended(isSuspended) {
    return this.#file.setHolder(this, !isSuspended && !this.#isClosed)
  }

  async header() {
    const [row] = await this.#read('SELECT header FROM copies WHERE id = ?', this.#id)
    return row?.header ? JSON.parse(row.header) : undefined
  }

  /** @type {Store['get']} */
  async get(table, keys) {
    const stored = keys.map(escaped)
    const sql = `SELECT key, value FROM entries WHERE space = ? AND key IN (${KEYS})`
    const rows = await this.#read(sql, this.#spaceOf(table), JSON.stringify(stored))
    const values = new Map(rows.map((row) => [row.key, valueOf(row)]))
    return stored.map((key) => values.get(key))
  }

  /** @type {Store['list']} */
  async list(table, range, limit) {
    const sql = `SELECT value FROM entries WHERE space = ? AND key >= ? AND key < ?
      ORDER BY key ${directionOf(range)} LIMIT ?`
    return (await this.#read(sql, ...this.#bounds(table, range), limitOf(limit))).map(valueOf)
  }

  /** @type {Store['find']} */
  async find(range, limit, onHeader) {
    const source = 'value FROM lookups CROSS JOIN entries USING (space, key)'
    return (await this.#withHeader(this.#lookUp(source, range, limit), onHeader)).map(valueOf)
  }

  /** @type {Store['findKeys']} */
  async findKeys(range, limit) {
    return (await this.#lookUp('key FROM lookups', range, limit)).map(({ key }) => unescaped(key))
  }

  /** @type {Store['count']} */
  async count(range, onHeader) {
    const sql = `SELECT count(*) AS count FROM lookups WHERE ${LOOKUPS_IN_RANGE}`
    const counting = this.#read(sql, ...this.#bounds('items', range))
    const [{ count }] = await this.#withHeader(counting, onHeader)
    return count
  }

  /** @type {Store['commit']} */
  commit(header, { clears, rows }, durability) {
    return this.#file.write(durability, async (query) => {
      const [stored] = await query('SELECT revision FROM copies WHERE id = ?', this.#id)
      if (!stored) throw closedError()
      if (stored.revision !== header.revision - 1) return false

      const sql = 'UPDATE copies SET revision = ?, header = ? WHERE id = ?'
      await query(sql, header.revision, JSON.stringify(header), this.#id)
      if (header.isErased) await this.#clearAll(query)
      for (const [table, range] of clears) await this.#clear(query, table, range)
      for (const table of TABLES) {
        // The last write of a key wins.
        const values = new Map()
        for (const [name, key, value] of rows) if (name === table) values.set(escaped(key), value)
        if (values.size) await this.#write(query, table, [...values])
      }
      return true
    })
  }

  close() {
    this.#isClosed = true
    this.#file.setHolder(this, false)
  }

  async delete() {
    try {
      await this.#file.write('strict', async (query) => {
        await this.#clearAll(query)
        await query('DELETE FROM copies WHERE id = ?', this.#id)
      })
      // The log still contains the erased values.
      await this.#file.run((query) => query('PRAGMA wal_checkpoint(TRUNCATE)'))
    } finally {
      this.#isClosed = true
      await this.#file.setHolder(this, false)
    }
  }

  /**
   * @param {Query} query
   * @param {Table} table
   * @param {[string, any][]} rows
   */
  async #write(query, table, rows) {
    const space = this.#spaceOf(table)
    const run = (/** @type {string} */ sql, /** @type {unknown[]} */ list) =>
      list.length && query(sql, space, JSON.stringify(list))

    const deleted = rows.filter(([, value]) => value === undefined).map(([key]) => key)
    const written = rows.filter(([, value]) => value !== undefined)
    await run(`DELETE FROM entries WHERE space = ? AND key IN (${KEYS})`, deleted)
    await run(
      `INSERT INTO entries ${PAIRS} WHERE true ON CONFLICT DO UPDATE SET value = excluded.value`,
      written.map(([key, value]) => [key, JSON.stringify(value)]),
    )
    if (table !== 'items') return

    const lookups = written.flatMap(([key, { lookups = [] }]) =>
      lookups.map((/** @type {string} */ lookup) => [escaped(lookup), key])
    )
    const remove =
      `DELETE FROM lookups INDEXED BY lookups_by_key WHERE space = ? AND key IN (${KEYS})`
    await run(remove, rows.map(([key]) => key))
    await run(`INSERT INTO lookups ${PAIRS}`, lookups)
  }

  /**
   * Returns the result of a `read` that has just been queued. No commit can come between that read
   * and the read of the header, because the file runs its calls in order.
   *
   * @template T
   * @param {Promise<T>} read
   * @param {import('./store.js').OnHeader} [onHeader]
   */
  async #withHeader(read, onHeader) {
    const [result] = await Promise.all([read, onHeader && this.header().then(onHeader)])
    return result
  }

  /** @param {Query} query */
  async #clearAll(query) {
    for (const table of TABLES) await this.#clear(query, table, KeyRange.of())
  }

  /**
   * @param {Query} query
   * @param {Table} table
   * @param {KeyRange} range
   */
  async #clear(query, table, range) {
    for (const name of ['entries', 'lookups']) {
      const sql = `DELETE FROM ${name} WHERE space = ? AND key >= ? AND key < ?`
      await query(sql, ...this.#bounds(table, range))
    }
  }

  /**
   * @param {string} source
   * @param {KeyRange} range
   * @param {number} [limit]
   */
  #lookUp(source, range, limit) {
    const direction = directionOf(range)
    const sql = `SELECT ${source} WHERE ${LOOKUPS_IN_RANGE}
      ORDER BY lookup ${direction}, lookups.key ${direction} LIMIT ?`
    return this.#read(sql, ...this.#bounds('items', range), limitOf(limit))
  }

  /** @type {Query} */
  #read(sql, ...parameters) {
    if (this.#isClosed) return Promise.reject(closedError())
    return this.#file.run((query) => query(sql, ...parameters))
  }

  /**
   * @param {Table} table
   * @param {KeyRange} range
   */
  #bounds(table, { low, high }) {
    return [this.#spaceOf(table), escaped(low), escaped(high)]
  }

  /** @param {Table} table */
  #spaceOf(table) {
    return this.#id * SPACES_PER_COPY + TABLES.indexOf(table)
  }
}

/**
 * Replaces the bytes 0 and 1 with pairs that keep the order, because some drivers end a text at its
 * first 0.
 *
 * @param {string} bytes
 */
function escaped(bytes) {
  return bytes.replaceAll('\x01', '\x01\x02').replaceAll('\0', '\x01\x01')
}

/** @param {string} text */
function unescaped(text) {
  return text.replaceAll('\x01\x01', '\0').replaceAll('\x01\x02', '\x01')
}

/** @param {{ value: string }} row */
function valueOf({ value }) {
  return JSON.parse(value)
}

/** @param {KeyRange} range */
function directionOf({ reverse }) {
  return reverse ? 'DESC' : 'ASC'
}

function limitOf(limit = Infinity) {
  return limit === Infinity ? -1 : limit
}
