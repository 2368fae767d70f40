import type { BucketOptions, Partition } from '../troupe-k2v.js'

export interface ItemOptions {
  /** Seconds until the value expires: 0 means never, and less deletes. */
  ttl?: number
}

/**
 * Keys have 1 to 1,024 bytes, and others throw `InvalidRequest`. Batches may have any size, and are
 * not atomic.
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
 * A driver for unstorage on the partition with the key `partition`, all of which `clear` deletes.
 * `ttl` applies to the writes that have none. The other options go to `Bucket.fromEnv`.
 */
export default function troupeDriver(
  options: Partial<BucketOptions> & ItemOptions & { partition: string },
): TroupeDriver
