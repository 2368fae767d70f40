import type { BucketOptions } from '../troupe-k2v.js'

/**
 * A store for one Keyv 6. Its namespace is the partition `prefix + namespace`. Any string is a key.
 * Batches may have any size, and are not atomic. Results whose types differ between the versions of
 * Keyv are declared as `any`.
 */
export default class KeyvTroupe {
  /** `prefix` is `keyv/` unless given. The other options go to `Bucket.fromEnv`. */
  constructor(options?: Partial<BucketOptions> & { prefix?: string })
  capabilities: any
  /** Keyv sets it. Another name afterwards throws `InvalidRequest`. */
  namespace?: string
  get(key: string): Promise<any>
  getMany(keys: string[]): Promise<any[]>
  has(key: string): Promise<boolean>
  hasMany(keys: string[]): Promise<boolean[]>
  /** `value` must be a string. `expires` is in Unix milliseconds, and a past time deletes. */
  set(key: string, value: unknown, expires?: number): Promise<boolean>
  setMany(entries: { key: string; value: unknown; expires?: number }[]): Promise<any>
  delete(key: string): Promise<boolean>
  /** Whether each entry existed. */
  deleteMany(keys: string[]): Promise<any>
  /** Deletes the entries of this namespace, also if that is undefined. */
  clear(): Promise<void>
  /** Streams pairs of a key and a serialised value. */
  iterator(): AsyncGenerator<string[], void>
  /** There are no events: each call throws its own errors. */
  on(event: string, listener: (...values: any[]) => void): this
}

/**
 * For Keyv 4 and 5: writes take a `ttl` in milliseconds, and `deleteMany` tells whether any entry
 * existed.
 */
export class Keyv5Troupe extends KeyvTroupe {
  opts: { url: string }
}
