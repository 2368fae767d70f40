// Every method throws `InvalidRequest` for an option that it does not know, and for an argument of the wrong type. An
// option that narrows a call (`prefix`, `start`, `end`, `token`, `etag`, `condition`, an expiry) may be left out, but
// must not be `undefined` or `null`.

/**
 * Bytes are stored as they are, a string as UTF-8, and anything else as JSON. What JSON would lose is refused at any depth:
 * `NaN`, `undefined` in an array, a function, nested bytes, and a `Set`, a `Map` or any other instance without `toJSON`.
 */
export type Value = ArrayBuffer | ArrayBufferView | string | number | boolean | object

/** Deletes the item: as the result of the function of `update` or `resolve`, and as the value of an entry of a batch. */
export const DELETE: unique symbol

/** As `expiresIn` or `expiresAt` of a write: the value does not expire. */
export const NEVER: unique symbol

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

/** When a value expires: at most one of the two. Without either, it stays, unless `update` or `resolve` keeps an expiry. */
export interface Expiry {
  /** Seconds from now, rounded up. At most 30 years. */
  expiresIn?: number | typeof NEVER
  /** A time by the nodes' clocks, rounded up to a second. A number is in Unix seconds, like those of `Content.expires`. */
  expiresAt?: Date | number | typeof NEVER
}

export interface WriteOptions extends CallOptions, Expiry {}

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

/** The partitions whose keys begin with `prefix`, which must not be empty, or the whole bucket. */
export type Scope = { prefix: string; allPartitions?: false } | { allPartitions: true; prefix?: never }

export interface WatchOptions {
  /** Ends the loop, without an error. */
  signal?: AbortSignal
  /** The `cursor` of the last change that an earlier watch of the same partitions handled. */
  since?: string | null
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

/** One entry of a batch. It takes a token or a condition. With neither, its value is added beside those that are there. */
export interface Write extends Expiry {
  partitionKey: string
  sortKey: string
  /** `DELETE` needs a token or a condition. */
  value: Value | typeof DELETE
  token?: string
  /** `'absent'`, `'exists'`, or an ETag. */
  condition?: string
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

/**
 * A bucket, reached through one or several nodes of a cluster. If a node refuses a call because this machine's clock is
 * wrong, the call is signed again with the node's time. Later calls, `presign` and `delegate` use that time too.
 */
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
   * In a browser, only a few watches and polls can be open at once: see the README.
   */
  watch(partitions: readonly string[], options?: WatchOptions): AsyncGenerator<Change, void>
  /** The same for the whole bucket, or for the partitions whose keys begin with `prefix`. */
  watch(options: WatchOptions & Scope): AsyncGenerator<Change, void>
  /**
   * Derives temporary credentials for some partitions or all, for `expiresIn` seconds, at most a year. No request is made.
   * They may only read unless `write` is set, and never allow more than the access key does at the time of their use.
   */
  delegate(policy: Scope & { expiresIn: number; read?: boolean; write?: boolean }): Promise<Credentials>
}

/**
 * The items of a bucket that share a partition key. `fetch` cannot send the keys `.` and `..` in a path: for these two,
 * `get`, `poll`, `take`, `presign` and the writes that read first throw `InvalidRequest`.
 */
export interface Partition {
  readonly key: string
  /** Reads an item. A missing one has no values, but a token and an ETag like any other. */
  get(sortKey: string, options?: CallOptions): Promise<Item>
  /**
   * Waits until the item differs from the read or write that returned `token`, and reads it. The result is `undefined` if
   * the node stops, or if nothing changes within `timeout` milliseconds: 300,000 unless given, at most 600,000, rounded
   * up to a second.
   */
  poll(sortKey: string, token: string, options?: CallOptions & { timeout?: number }): Promise<Item | undefined>
  /**
   * Writes a value in place of those that `token` covers. Given no token, it reads the item first. A value that another
   * client writes concurrently remains as a sibling.
   */
  put(sortKey: string, value: Value, options?: WriteOptions & { token?: string }): Promise<Version>
  /** Adds a value without a read. Values that are already there become its siblings. */
  insert(sortKey: string, value: Value, options?: WriteOptions): Promise<Version>
  /**
   * Deletes the values that `token` covers. With `etag` instead, it deletes the item only if that is still its ETag, and
   * otherwise throws `PreconditionFailed`. Given neither, it reads the item first.
   */
  delete(sortKey: string, options?: CallOptions & { token?: string; etag?: string }): Promise<Version>
  /** Writes only if the item has no live value, and otherwise throws `PreconditionFailed`. */
  create(sortKey: string, value: Value, options?: WriteOptions): Promise<Version>
  /** Writes only if `etag` is still the item's ETag, and otherwise throws `PreconditionFailed`. */
  replace(sortKey: string, value: Value, options: WriteOptions & { etag: string }): Promise<Version>
  /**
   * Replaces an item by what `change` makes of it, and returns that. Only `DELETE` deletes: `undefined` and `null` are
   * refused. Unless an expiry is given, the new value expires with the last of the old ones. If another writer was faster,
   * nothing is stored and `change` is called again with the new item. After 64 rounds `PreconditionFailed` is thrown. After
   * `OutcomeUnknown` the last result may be stored, so there is no further round.
   */
  update<T extends Value | typeof DELETE>(sortKey: string, change: (item: Item) => T | Promise<T>, options?: WriteOptions): Promise<T>
  /**
   * Replaces an item's siblings, if it has any, by what `merge` makes of them, and returns the item without siblings.
   * `DELETE` and the expiry are as in `update`. Other clients may merge at the same time, so `merge` must not depend on the
   * order of the values, or on how often they are merged. After 64 rounds against other writers, `Conflict` is thrown.
   */
  resolve<T extends Value | typeof DELETE>(sortKey: string, merge: (item: Item) => T | Promise<T>, options?: WriteOptions): Promise<Item>
  /**
   * Reads and deletes the first items of a range in one step, so that each goes to at most one client. The result may be
   * shorter than `limit` (1 unless given, at most 1,000), and is empty only if the range is. After `OutcomeUnknown` items
   * may have been deleted that no client received. `prefix`, `start` and `end` must not be empty.
   */
  take(options?: RangeOptions & { reverse?: boolean; limit?: number }): Promise<Content[]>
  /**
   * Deletes a range, which needs a `prefix`, `start` or `end` that is not empty, or with `all` the whole partition. Returns
   * how many items it found, as may a concurrent call.
   */
  deleteRange(options: RangeOptions & ({ prefix: string } | { start: string } | { end: string } | { all: true })): Promise<number>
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
  /** The node's time in Unix seconds, if the code is `RequestTimeTooSkewed`. */
  readonly serverTime?: number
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
