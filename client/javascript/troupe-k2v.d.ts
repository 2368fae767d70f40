/** Bytes are stored as they are, a string as UTF-8, and anything else as JSON. */
export type Value = ArrayBuffer | ArrayBufferView | string | number | boolean | object

/** An access key. Temporary credentials also have a session token. */
export interface Credentials {
  accessKeyId: string
  secretAccessKey: string
  sessionToken?: string
}

export interface BucketOptions {
  /** The bucket's name or id. */
  bucket: string
  /** Nodes of one cluster, such as `http://localhost:3904`. A string may list several, with commas between them. */
  endpoints: string | readonly string[]
  /** A function is called before the first request, and again when its credentials have expired. */
  credentials: Credentials | (() => Credentials | Promise<Credentials>)
  /** `garage` unless given. */
  region?: string
  /** How many milliseconds a node may be silent before an attempt fails: 30,000 unless given. */
  timeout?: number
}

export interface CallOptions {
  /** Makes the call throw the signal's reason. An aborted write may or may not be stored. */
  signal?: AbortSignal
}

export interface WriteOptions extends CallOptions {
  /** The seconds after which the value expires, rounded up. Without it, the value stays. */
  expiresIn?: number
}

/** The keys that begin with `prefix`, from `start` up to, but not including, `end`, in the order of their UTF-8 bytes. */
export interface RangeOptions extends CallOptions {
  prefix?: string
  start?: string
  end?: string
}

export interface ListOptions extends RangeOptions {
  /** Downwards: `start` is then the highest key. */
  reverse?: boolean
  /** The most entries in all. */
  limit?: number
  /** The most entries of one request: 1,000 unless given. */
  pageSize?: number
}

export interface WatchOptions {
  /** Ends the loop, without an error. */
  signal?: AbortSignal
  /** The `cursor` of the last change that an earlier watch of the same partitions handled. */
  since?: string
  /** Called with each failure after which the watch reconnects. */
  onInterruption?: (error: K2VError) => void
}

/** The values of an item. */
export interface Content {
  readonly partitionKey: string
  readonly sortKey: string
  /** The live values: none if the item is missing, deleted or expired, and several after concurrent writes. */
  readonly values: Uint8Array[]
  /** For each of `values`, when it expires, in Unix seconds. */
  readonly expires: (number | null)[]
  /** Whether the item holds a deletion, possibly beside values that were written concurrently. */
  readonly hasTombstone: boolean
  /** Whether the item has a live value. */
  readonly exists: boolean
  /** The only live value, if there is one. Throws `Conflict` if there are several. */
  value(): Uint8Array | undefined
  /** `value()` decoded as UTF-8. */
  text(): string | undefined
  /** All `values` decoded as UTF-8. */
  texts(): string[]
  /** `value()` parsed as JSON, or `fallback` if there is none. The type is not checked. */
  json<T = any>(): T | undefined
  json<T>(fallback: T): T
}

/** The state of an item that a read or a write has seen. The next write can use it without a read. */
export interface Version {
  /** A write with this causality token replaces exactly these values. */
  readonly token: string
  /** A write with this ETag succeeds only if the item is unchanged. */
  readonly etag: string
}

/** An item as it was read. */
export interface Item extends Content, Version {}

/** One entry of a batch. Without a token or a condition, its value is added beside those that are there. */
export interface Write {
  partitionKey: string
  sortKey: string
  /** `null` deletes, and needs a token or a condition. */
  value: Value | null
  token?: string
  /** `'absent'`, `'exists'`, or an ETag. */
  condition?: string
  /** Seconds. */
  expiresIn?: number
}

/** A partition and its counters: items, items with siblings, live values, and their total length. */
export interface PartitionInfo {
  partitionKey: string
  entries: number
  conflicts: number
  values: number
  bytes: number
}

/** What a watch yields. */
export type Change =
  /** The present state of an item. It was deleted or has expired unless `item.exists`. */
  | { kind: 'item'; item: Item; cursor: string | undefined }
  /** Drop your copy of this partition, or of all if the key is null. Its present items follow. */
  | { kind: 'reset'; partitionKey: string | null; cursor: string | undefined }
  /** The watch has caught up. */
  | { kind: 'ready'; cursor: string | undefined }

/** A bucket, reached through one or several nodes of a cluster. */
export class Bucket {
  constructor(options: BucketOptions)
  /** In Node.js and Deno: takes the options that are not given from the variables that `troupe dev` prints. */
  static fromEnv(options?: Partial<BucketOptions>): Bucket
  readonly name: string
  /** The items with this partition key. No request is made. */
  partition(key: string): Partition
  /**
   * Makes many writes in one request, and returns their versions in order. The writes to one partition are stored
   * together. If any has a condition, all must name the same partition, and `PreconditionFailed` means that none was stored.
   */
  write(writes: Iterable<Write>, options?: CallOptions): Promise<Version[]>
  /** Reads the items with these partition and sort keys in one request. One without a live value is `undefined`. */
  read(keys: Iterable<readonly [string, string]>, options?: CallOptions): Promise<(Item | undefined)[]>
  /** Streams the partitions that have live items. */
  partitions(options?: ListOptions): AsyncGenerator<PartitionInfo, void>
  /**
   * Streams the content of up to 64 partitions and then every change, on one connection: `reset`, an `item` for each item,
   * `ready`, and more of `item`. After a lost connection it resumes through the next endpoint. It may repeat an item and
   * skip states in between, but always delivers the latest. It throws only if an error is permanent, or if it never connected.
   */
  watch(partitions: readonly string[], options?: WatchOptions): AsyncGenerator<Change, void>
  /** The same for the whole bucket, or for the partitions whose keys begin with `prefix`. */
  watch(options?: WatchOptions & { prefix?: string }): AsyncGenerator<Change, void>
  /**
   * Derives temporary credentials for the partitions whose keys begin with `prefix`, for `expiresIn` seconds. No request
   * is made. They may only read unless `write` is set, and never allow more than the access key does at the time of their use.
   */
  delegate(policy: { expiresIn: number; prefix?: string; read?: boolean; write?: boolean }): Promise<Credentials>
}

/**
 * The items of a bucket that share a partition key. `fetch` cannot send the keys `.` and `..` in a path: for these two,
 * only listings, `deleteRange`, watches and the bucket's batches work, and other calls throw `InvalidRequest`.
 */
export interface Partition {
  readonly key: string
  /** Reads an item. A missing one has no values, but a token and an ETag like any other. */
  get(sortKey: string, options?: CallOptions): Promise<Item>
  /**
   * Writes a value in place of those that `token` covers. Given no token, it reads the item first. A value that another
   * client writes concurrently remains as a sibling.
   */
  put(sortKey: string, value: Value, options?: WriteOptions & { token?: string }): Promise<Version>
  /** Adds a value without a read. Values that are already there become its siblings. */
  insert(sortKey: string, value: Value, options?: WriteOptions): Promise<Version>
  /**
   * Deletes the values that `token` covers. With `etag`, it deletes the item only if that is still its ETag, and otherwise
   * throws `PreconditionFailed`. Given neither, it reads the item first.
   */
  delete(sortKey: string, options?: CallOptions & { token?: string; etag?: string }): Promise<Version>
  /** Writes only if the item has no live value, and otherwise throws `PreconditionFailed`. */
  create(sortKey: string, value: Value, options?: WriteOptions): Promise<Version>
  /** Writes only if `etag` is still the item's ETag, and otherwise throws `PreconditionFailed`. */
  replace(sortKey: string, value: Value, options: WriteOptions & { etag: string }): Promise<Version>
  /**
   * Replaces an item by what `change` makes of it, and returns that. `null` deletes. If another writer was faster, nothing
   * is stored and `change` is called again with the new item. After 64 rounds `PreconditionFailed` is thrown. After
   * `OutcomeUnknown` the last result may be stored, so there is no further round.
   */
  update<T extends Value | null>(sortKey: string, change: (item: Item) => T | Promise<T>, options?: WriteOptions): Promise<T>
  /**
   * Replaces an item's siblings, if it has any, by what `merge` makes of them, and returns the item without siblings. `null`
   * deletes. The result expires with the last of the siblings. Other clients may merge at the same time, so `merge` must not
   * depend on the order of the values, or on how often they are merged. After 64 rounds against other writers, `Conflict` is thrown.
   */
  resolve(sortKey: string, merge: (item: Item) => Value | null | Promise<Value | null>, options?: CallOptions): Promise<Item>
  /**
   * Reads and deletes the first items of a range in one step, so that each goes to at most one client. The result may be
   * shorter than `limit` (1 unless given, at most 1,000), and is empty only if the range is. After `OutcomeUnknown` items
   * may have been deleted that no client received.
   */
  take(options?: RangeOptions & { reverse?: boolean; limit?: number }): Promise<Content[]>
  /** Deletes a range, by default the whole partition. Returns how many items it found, as may a concurrent call. */
  deleteRange(options?: RangeOptions): Promise<number>
  /** Streams the live items of a range. */
  items(options?: ListOptions & { conflictsOnly?: boolean }): AsyncGenerator<Item, void>
  /** The same, with one request for each array. */
  pages(options?: ListOptions & { conflictsOnly?: boolean }): AsyncGenerator<Item[], void>
  /** Streams the partition's content, then every change. See `Bucket.watch`. */
  watch(options?: WatchOptions): AsyncGenerator<Change, void>
  /** A URL that allows one method (`GET` unless given) on one item, for an hour unless given, and at most a week. */
  presign(sortKey: string, options?: { method?: 'GET' | 'HEAD' | 'PUT' | 'DELETE'; expiresIn?: number }): Promise<string>
}

/** The base of all errors. `code` and `status` are the server's, if it answered. */
export class K2VError extends Error {
  constructor(message: string, details?: { code?: string; status?: number; cause?: unknown })
  readonly code: string
  readonly status: number | undefined
}

/** The request is wrong. Nothing was stored, and repeating it will not help. */
export class InvalidRequest extends K2VError {
  readonly name: 'InvalidRequest'
}

/** The credentials or the bucket's quota do not allow the request. Nothing was stored. */
export class Denied extends K2VError {
  readonly name: 'Denied'
}

/** A condition did not hold. Nothing was stored. */
export class PreconditionFailed extends K2VError {
  constructor(message: string, failed: PreconditionFailed['failed'])
  readonly name: 'PreconditionFailed'
  /** The items whose conditions did not hold, with their present versions. */
  readonly failed: (Version & { partitionKey: string; sortKey: string })[]
}

/** The cluster could not serve the request. Certainly nothing was stored, so it may be repeated later. */
export class Unavailable extends K2VError {
  readonly name: 'Unavailable'
}

/** The write may or may not be stored, now or a moment later. Read the item to find out. */
export class OutcomeUnknown extends K2VError {
  readonly name: 'OutcomeUnknown'
}

/** An item has several live values where one was asked for. Look at `values`, or call `resolve`. */
export class Conflict extends K2VError {
  readonly name: 'Conflict'
}

/**
 * AWS Signature Version 4 at one moment, for requests that you send yourself. `path` is given as it is sent, header names
 * are in lower case and include `host`, and `bodyHash` is the body's SHA-256 in hex, or `UNSIGNED-PAYLOAD`.
 */
export class Signer {
  constructor(credentials: Credentials, region: string, date: Date, service?: string)
  /** `headers` with the date, the session token and the signature over all of them. */
  headers(method: string, path: string, query: string[][], headers: Record<string, string>, bodyHash: string): Promise<Record<string, string>>
  /** The query string of a presigned URL that is valid for `seconds`. */
  query(method: string, path: string, query: string[][], headers: Record<string, string>, bodyHash: string, seconds: number): Promise<string>
}
