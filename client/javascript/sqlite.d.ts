import type { LocalStorage } from './local-copy.js'

/** A connection to an SQLite database, version 3.38 or newer. */
export interface SqliteConnection {
  /** Runs one statement with its positional parameters, and returns its rows by column name. */
  query(sql: string, parameters: (string | number)[]): unknown[] | Promise<unknown[]>
  close(): void | Promise<void>
}

/**
 * Returns a storage that keeps local copies in one SQLite file, for the option `storage`. `connect`
 * must open a new connection, which nothing else uses. Create only one storage for each file.
 *
 * The file is locked while any of its local copies is open and not suspended. Another process then
 * gets a `K2VError` with the code `StorageBusy`. The file must not contain the application's tables.
 */
export function sqliteStorage(
  connect: () => SqliteConnection | Promise<SqliteConnection>,
): LocalStorage

/** Returns the storage in the file `path`, using `node:sqlite` of Node.js 22.13 or newer. */
export function nodeStorage(path: string): LocalStorage

/** The part of the module `expo-sqlite` that `expoStorage` uses. */
export interface ExpoSqlite {
  openDatabaseAsync(name: string, options: { useNewConnection: boolean }): Promise<{
    getAllAsync(sql: string, parameters: (string | number)[]): Promise<unknown[]>
    closeAsync(): Promise<void>
  }>
}

/** Returns the storage in the database `name`, using the module `expo-sqlite`. */
export function expoStorage(sqlite: ExpoSqlite, name: string): LocalStorage
