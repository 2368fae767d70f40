import type { BucketOptions } from '../troupe-k2v.js'

/**
 * A storage adapter for one Keyv 6 instance. Entries are stored in the partition
 * `prefix + namespace`. Any string is a valid key. Batches may have any size, and are not atomic.
 * Results whose types differ between Keyv versions are declared as `any`.
 */
export default class KeyvTroupe {
  /**
   * Creates the adapter. `prefix` begins the partition key, and defaults to `keyv/`. The other
   * options are passed to `Bucket.fromEnv`.
   */
  constructor(options?: Partial<BucketOptions> & { prefix?: string })
  capabilities: any
  /**
   * The namespace, which Keyv sets. Changing it to a different name afterwards throws
   * `InvalidRequest`.
   */
  namespace?: string
  get(key: string): Promise<any>
  getMany(keys: string[]): Promise<any[]>
  has(key: string): Promise<boolean>
  hasMany(keys: string[]): Promise<boolean[]>
  /**
   * Stores `value`, which must be a string. `expires` is in Unix milliseconds, and a time in the
   * past deletes the entry.
   */
  set(key: string, value: unknown, expires?: number): Promise<boolean>
  setMany(entries: { key: string; value: unknown; expires?: number }[]): Promise<any>
  delete(key: string): Promise<boolean>
  /** Deletes the entries, and returns for each key whether its entry existed. */
  deleteMany(keys: string[]): Promise<any>
  /**
   * Deletes the entries of this namespace. If the namespace is undefined, other namespaces are not
   * affected either.
   */
  clear(): Promise<void>
  /** Streams pairs of a key and a serialised value. */
  iterator(): AsyncGenerator<string[], void>
  /** Does nothing. The adapter emits no events, because each call throws its own errors. */
  on(event: string, listener: (...values: any[]) => void): this
}

/**
 * A storage adapter for Keyv 4 and 5. Unlike in `KeyvTroupe`, writes take a `ttl` in milliseconds,
 * and `deleteMany` returns whether any of the entries existed.
 */
export class Keyv5Troupe extends KeyvTroupe {
  opts: { url: string }
}
