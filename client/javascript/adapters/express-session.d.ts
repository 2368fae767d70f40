import type { BucketOptions } from '../troupe-k2v.js'

export interface StoreOptions extends Partial<BucketOptions> {
  /** The key of the partition that stores the sessions. The partition must contain nothing else. */
  partition: string
  /**
   * How many seconds a session lasts after its last request, if its cookie has no expiry. Defaults
   * to a day.
   */
  ttl?: number
}

/**
 * Creates a session store for express-session, including all optional methods. `host` is the
 * express-session module, and the bucket options are passed to `Bucket.fromEnv`.
 *
 * If a session was destroyed or has expired since it was read, `set` and `touch` do nothing and
 * report no error. If a call without a callback fails, the error is logged.
 */
export default function troupeStore<Store>(
  host: { Store: abstract new () => Store },
  options: StoreOptions,
): Store
