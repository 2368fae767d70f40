import type { BucketOptions, Partition } from '../troupe-k2v.js'

export interface ItemOptions {
  /**
   * The time to live in seconds. 0 means that the value never expires, and a negative number
   * deletes the item.
   */
  ttl?: number
}

/**
 * An unstorage driver. A key must have 1 to 1,024 bytes, or the call throws `InvalidRequest`.
 * Batches may have any size, and are not atomic.
 */
export interface TroupeDriver {
  name: string
  flags: { ttl: boolean }
  getInstance: () => Partition
  hasItem: (key: string) => Promise<boolean>
  getItem: (key: string) => Promise<string | null>
  getItemRaw: (key: string) => Promise<Uint8Array | null>
  getItems: (items: { key: string }[]) => Promise<{ key: string; value: string | null }[]>
  setItem: (key: string, value: string, options?: ItemOptions) => Promise<void>
  setItemRaw: (
    key: string,
    value: ArrayBuffer | ArrayBufferView | string,
    options?: ItemOptions,
  ) => Promise<void>
  setItems: (
    items: { key: string; value: string; options?: ItemOptions }[],
    options?: ItemOptions,
  ) => Promise<void>
  removeItem: (key: string) => Promise<void>
  getKeys: (base?: string) => Promise<string[]>
  clear: (base?: string) => Promise<void>
}

/**
 * Creates an unstorage driver that stores its items in the partition with the key `partition`.
 * `clear` deletes that whole partition. `ttl` is the default for writes that do not specify one.
 * The other options are passed to `Bucket.fromEnv`.
 */
export default function troupeDriver(
  options: Partial<BucketOptions> & ItemOptions & { partition: string },
): TroupeDriver
