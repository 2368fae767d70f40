import type { BucketOptions } from '../troupe-k2v.js'

export interface StoreOptions extends Partial<BucketOptions> {
  /** The key of the partition that holds the sessions, and nothing else. */
  partition: string
  /**
   * How many seconds a session lasts after its last request if its cookie has no expiry: a day
   * unless given.
   */
  ttl?: number
}

/**
 * A store with all optional methods. `host` is the module express-session, and the bucket's options
 * go to `Bucket.fromEnv`. If a session was destroyed or has expired since it was read, `set` and
 * `touch` do nothing and report no error. The error of a call without a callback is logged.
 */
export default function troupeStore<Store>(
  host: { Store: abstract new () => Store },
  options: StoreOptions,
): Store
