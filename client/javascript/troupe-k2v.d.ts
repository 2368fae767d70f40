// Every method throws `InvalidRequest` for an unknown option, and for an argument of the wrong
// type. An option that restricts a call (`prefix`, `start`, `end`, `token`, `etag`, `condition`,
// `min`, `max`, an expiry) may be omitted, but must not be `undefined` or `null`.
//
// Every duration is in seconds, and may be fractional.

/**
 * A value to write. Bytes are stored unchanged, a string as UTF-8, and anything else as JSON. Data
 * that JSON cannot represent is rejected at any depth: `NaN`, `undefined` in an array, a function,
 * nested bytes, and a `Set`, a `Map` or any other class instance without `toJSON`.
 */
export type Value = ArrayBuffer | ArrayBufferView | string | number | boolean | object

/**
 * A marker that deletes an item. Return it from the callback of `update` or `resolve`, or use it as
 * the value of a batch entry.
 */
export const DELETE: unique symbol

/**
 * A marker for the `expiresIn` or `expiresAt` option of a write, meaning that the value never
 * expires.
 */
export const NEVER: unique symbol

/** An access key. Temporary credentials also have a session token. */
export interface Credentials {
  accessKeyId: string
  secretAccessKey: string
  sessionToken?: string
}

export interface BucketOptions {
  /**
   * A connection URL: `k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET`, or `k2vs://…` for TLS. It
   * supplies `bucket`, `endpoints`, `credentials` and `region`, unless these options are given
   * explicitly.
   */
  url?: string
  /** The bucket's name or id. */
  bucket: string
  /**
   * The URLs of one or more nodes of the same cluster, such as `http://localhost:3904`. A string
   * may contain several URLs, separated by commas.
   */
  endpoints: string | readonly string[]
  /**
   * The credentials, or a function that fetches them.
   *
   * The function is called before the first request, and again when the credentials have expired or
   * were revoked. It is also called after `AccessDenied`, because the access key may have been
   * replaced, but then at most once every ten seconds. Its `signal` is aborted after
   * `timeoutSeconds`.
   *
   * The function should throw `Denied` if the user must not get credentials. Any other failure is
   * reported as `Unavailable`.
   */
  credentials:
    | Credentials
    | ((options: { signal: AbortSignal }) => Credentials | Promise<Credentials>)
  /** The region that requests are signed for. Defaults to `garage`. */
  region?: string
  /**
   * How long a node may send nothing before an attempt fails, in seconds. Defaults to 30, and can
   * be at most a day.
   */
  timeoutSeconds?: number
  /**
   * How long a call may continue while no node makes progress, in seconds and in addition to any
   * `wait`. Defaults to 60, and can be at most 600. The deadline covers retries, rate limiting and
   * queueing behind other calls. It does not apply to polls and watches.
   *
   * A write with an idempotency key is retried until the deadline, and its first attempt gets a
   * quarter of this time. All writes have an idempotency key, except `insert`, `resolve`,
   * `deleteRange`, `delete` with a token, and `write` without a condition.
   */
  deadlineSeconds?: number
  /**
   * Returns the W3C `traceparent` header to send with a call, so that the call can be found in the
   * nodes' logs.
   */
  traceparent?: () => string | undefined
  /**
   * Whether small reads and transactions that start in the same turn of the event loop share one
   * HTTP request. Defaults to true. Turn it off behind a proxy that buffers responses, and in a
   * runtime whose requests must not share I/O.
   */
  pipelining?: boolean
}

/**
 * Usage limits for temporary credentials, as positive integers. Calls that exceed one of the two
 * rates are delayed.
 */
export interface Limits {
  requestsPerSecond?: number
  bytesPerSecond?: number
  /**
   * The storage quota in bytes. A write that would exceed it throws `Denied` with the code
   * `QuotaExceeded`.
   */
  storedBytes?: number
}

export interface CallOptions {
  /**
   * Cancels the call, which then throws the signal's reason. A cancelled write may or may not be
   * stored.
   */
  signal?: AbortSignal
}

/**
 * When a written value expires. Give at most one of the two options. Without either, the value
 * never expires, except that `update` and `resolve` keep the item's current expiry.
 */
export interface Expiry {
  /** The time to live in seconds, with millisecond precision. At most 30 years. */
  expiresIn?: number | typeof NEVER
  /**
   * The expiry time according to the nodes' clocks, with millisecond precision. A number is in Unix
   * seconds, as in `Content.expires`.
   */
  expiresAt?: Date | number | typeof NEVER
}

export interface WriteOptions extends CallOptions, Expiry {}

/**
 * Selects the keys that begin with `prefix`, from `start` (inclusive) to `end` (exclusive). Keys
 * are ordered by their UTF-8 bytes.
 */
export interface RangeOptions extends CallOptions {
  prefix?: string
  start?: string
  end?: string
}

export interface ListOptions extends RangeOptions {
  /** Lists in descending order. `start` is then the highest key. */
  reverse?: boolean
  /** The maximum total number of entries to return. */
  limit?: number
  /** The maximum number of entries to fetch in one request. Defaults to 1,000. */
  pageSize?: number
}

/**
 * Selects either the partitions whose keys begin with `prefix`, which must not be empty, or the
 * whole bucket.
 */
export type Scope = { prefix: string; allPartitions?: false } | {
  allPartitions: true
  prefix?: never
}

/** Selects the partitions of temporary credentials: a `Scope`, or exactly one partition. */
export type DelegationScope = (Scope & { partition?: never }) | {
  partition: string
  prefix?: never
  allPartitions?: false
}

export interface WatchOptions {
  /** Stops the watch. The `for await` loop then ends without an error. */
  signal?: AbortSignal
  /**
   * Where to resume: the `cursor` of the last change that was handled in an earlier watch of the
   * same partitions.
   */
  since?: string | null
  /**
   * If the `since` cursor has expired, deliver only the changed items and `prune` changes, which
   * identify the deleted items, instead of a `reset` and a full listing. Applies only when watching
   * a list of partitions.
   */
  prune?: boolean
  /** Whether to deliver the receipts of local copies too. */
  receipts?: boolean
  /** Called with the error whenever the watch fails and is about to reconnect. */
  onInterruption?: (error: K2VError) => void
}

/** The values of an item. */
export interface Content {
  readonly partitionKey: string
  readonly sortKey: string
  /**
   * The live values: none if the item is missing, deleted or expired, and several after concurrent
   * writes.
   */
  readonly values: Uint8Array[]
  /**
   * The expiry time of each of `values` in Unix seconds, or null for a value that never expires.
   */
  readonly expires: (number | null)[]
  /**
   * Whether the item contains a tombstone (a deletion marker), possibly next to values that were
   * written concurrently.
   */
  readonly hasTombstone: boolean
  /** Whether the item has a live value. */
  readonly exists: boolean
  /**
   * Returns the item's only live value, or undefined if it has none. Throws `Conflict` if it has
   * several.
   */
  value(): Uint8Array | undefined
  /** Returns `value()` decoded as UTF-8. */
  text(): string | undefined
  /** Returns all `values` decoded as UTF-8. */
  texts(): string[]
  /**
   * Returns `value()` parsed as JSON, or `fallback` if the item has no value. The type `T` is not
   * checked.
   */
  json<T = any>(): T | undefined
  json<T>(fallback: T): T
}

/**
 * Identifies the state of an item as a read or a write saw it. Pass the token or the ETag to the
 * next write to avoid reading the item again.
 */
export interface Version {
  /**
   * The causality token. A write with this token replaces exactly the values of this version, and
   * keeps values that were written concurrently.
   */
  readonly token: string
  /** The ETag. A write with this ETag as its condition succeeds only if the item is unchanged. */
  readonly etag: string
}

/** The result of reading an item: its values and its version. */
export interface Item extends Content, Version {}

/**
 * One entry of a `Bucket.write` batch. It takes either a causality token or a condition. With
 * neither, the value is added next to the item's existing values.
 */
export interface Write extends Expiry {
  partitionKey: string
  sortKey: string
  /** The value to write, or `DELETE`. Deleting requires `token` or `condition`. */
  value: Value | typeof DELETE
  token?: string
  /** The condition that the item must meet: `'absent'`, `'exists'`, or an ETag that must match. */
  condition?: string
}

/**
 * One operation of `Partition.transact`, with at most one of the actions `set`, `delete`, `add`,
 * `touch`, `enqueue` and `requeue`.
 */
export interface Operation extends Expiry {
  sortKey: string
  /** The condition that the item must meet: `'absent'`, `'exists'`, or an ETag that must match. */
  condition?: string
  /** Returns the values that the item had before the operation, in `OpResult.before`. */
  get?: boolean
  set?: Value
  delete?: true
  /**
   * Adds this amount to the item's integer value. `min`, `max` and the expiry work as in
   * `Partition.incr`.
   */
  add?: number | bigint
  min?: number | bigint
  max?: number | bigint
  /** Changes only the item's expiry. Requires `expiresIn` or `expiresAt`. */
  touch?: true
  /**
   * Adds a job with this value to the partition's `Queue`. `sortKey` is the job's name, which need
   * not be unique.
   */
  enqueue?: Value
  /**
   * Reschedules the job with this `sortKey` to become due after `delay`. The transaction fails if
   * the job no longer exists under that key.
   */
  requeue?: true
  /** For `enqueue` and `requeue`: the number of seconds until the job becomes due. */
  delay?: number
  /** For `requeue`, instead of `delay`: keeps the job leased for this many seconds. */
  lease?: number
}

/**
 * The result of one operation of a transaction. `token`, `etag` and `expires` describe the item
 * after the operation. Credentials without read permission get only `sortKey`.
 */
export interface OpResult extends Version {
  /** The item's sort key. After `enqueue` and `requeue`, this is the job's new key. */
  readonly sortKey: string
  /** Whether the item had a live value before the operation. */
  readonly existed: boolean
  /** The item's expiry time after the operation, in Unix seconds. */
  readonly expires?: number
  /**
   * For a `set` operation: a number that is higher than the revision of every earlier `set` in the
   * partition.
   */
  readonly revision?: number
  /** For an `add` operation: the item's new value. It is a bigint if `add` was a bigint. */
  readonly sum?: number | bigint
  /** For an operation with `get`: the item's values before the operation. */
  readonly before?: Content
}

/**
 * A partition's key and statistics: the number of items (`entries`), of items with concurrent
 * values (`conflicts`) and of live values (`values`), and the total size of these values (`bytes`).
 */
export interface PartitionInfo {
  partitionKey: string
  entries: number
  conflicts: number
  values: number
  bytes: number
}

/** An event that a watch yields. */
export type Change =
  /**
   * The current state of an item. If `item.exists` is false, the item was deleted or has expired.
   */
  | { kind: 'item'; item: Item; cursor: string | undefined }
  /**
   * Starts a full listing of this partition, or of all watched partitions if `partitionKey` is
   * null. The current items follow, and then `ready`. The `reason` is one of:
   *
   * * `new`: the watch had no cursor.
   * * `expired`: the cursor was too old. Items that are missing from the listing were deleted.
   * * `lost`: the server may have lost writes, for example in a restore. You may have the last copy
   *   of items that are missing from the listing.
   */
  | {
    kind: 'reset'
    partitionKey: string | null
    reason: 'new' | 'expired' | 'lost'
    /**
     * Whether the reason is `lost` because the cursor is from another bucket or cluster. Your items
     * may belong to that other store, so do not write them back.
     */
    isForeign: boolean
    cursor: string | undefined
  }
  /**
   * Reports which items in one range of sort keys were deleted. Call `isDeleted` for each item that
   * you have. It returns false for keys outside the range.
   */
  | {
    kind: 'prune'
    partitionKey: string
    /**
     * The range covers the keys from `after` (exclusive) to `upto` (inclusive). Null means
     * unbounded.
     */
    after: string | null
    upto: string | null
    isDeleted(sortKey: string): boolean
    cursor: string | undefined
  }
  /**
   * Only the cursor has changed. Save it like any other cursor, because an older cursor expires
   * sooner and causes more changes to be delivered again.
   */
  | { kind: 'cursor'; cursor: string | undefined }
  /** The watch has caught up with the server. Later events report new changes. */
  | { kind: 'ready'; cursor: string | undefined }

/**
 * A client for one bucket, which connects to one or more nodes of a cluster.
 *
 * If a node rejects a call because this machine's clock is wrong, the call is signed again with the
 * node's time. Later calls, `presign` and `delegate` then use that time too.
 */
export class Bucket {
  constructor(options: BucketOptions | (Partial<BucketOptions> & { url: string }))
  /**
   * Creates a `Bucket` from environment variables, in Node.js and Deno. Options that are not given
   * are taken from `K2V_URL`, or else from the other variables that `troupe dev` prints.
   */
  static fromEnv(options?: Partial<BucketOptions>): Bucket
  readonly name: string
  /** Returns a handle for the items with this partition key. Sends no request. */
  partition(key: string): Partition
  /**
   * Returns a handle for all partitions whose keys begin with `prefix`, for `LocalCopy.open` and
   * `ChangeFeed.open`. Sends no request.
   */
  prefix(prefix: string): Prefix
  /**
   * Writes several items in one request, and returns their versions in the same order. The writes
   * to one partition are stored atomically. If any write has a condition, all writes must be to the
   * same partition, and `PreconditionFailed` means that none was stored.
   */
  write(writes: Iterable<Write>, options?: CallOptions): Promise<Version[]>
  /**
   * Reads several items in one request, given pairs of a partition key and a sort key. The result
   * is `undefined` for an item without a live value.
   */
  read(
    keys: Iterable<readonly [string, string]>,
    options?: CallOptions,
  ): Promise<(Item | undefined)[]>
  /** Streams the partitions that have live items. */
  partitions(options?: ListOptions & ReceiptOptions): AsyncGenerator<PartitionInfo, void>
  /**
   * Streams the current content of up to 64 partitions and then every change, over one connection.
   * The events are `reset`, an `item` for each existing item, `ready`, and then an `item` for each
   * change.
   *
   * If the connection is lost, the watch resumes through the next endpoint. It may deliver an item
   * twice and skip intermediate states, but always delivers the latest state. It throws only for a
   * permanent error, or if it never connected. In a browser, only a few watches and polls can be
   * open at once: see the README.
   */
  watch(partitions: readonly string[], options?: WatchOptions): AsyncGenerator<Change, void>
  /**
   * Streams the current content and then every change of the whole bucket, or of the partitions
   * whose keys begin with `prefix`. The events are the same as for a list of partitions.
   */
  watch(options: WatchOptions & Scope): AsyncGenerator<Change, void>
  /**
   * Derives temporary credentials for the partitions under `prefix`, for one `partition`, or for all
   * partitions. `prefix` must end with a separator, which is an ASCII character other than a letter
   * or a digit, such as `/`.
   *
   * They are valid for `expiresIn` seconds, at most a year. Sends no request. The credentials are
   * read-only unless `write` is set, and never allow more than the access key does at the time they
   * are used.
   *
   * `subject` identifies the recipient, in 1 to 256 bytes without control characters, and grants no
   * permission. All credentials of a subject share their rate limits, and `revoke` can revoke them
   * together. `storedBytes` still applies to the prefix, not to the subject.
   */
  delegate(
    policy: DelegationScope & Limits & {
      expiresIn: number
      subject?: string
      read?: boolean
      write?: boolean
    },
  ): Promise<Credentials>
  /**
   * Revokes the temporary credentials that this access key has issued so far for this prefix and
   * everything below it, with or without a subject. The prefix must end with a separator such as
   * `/`. Credentials that are issued later are valid.
   */
  revoke(prefix: string, options?: CallOptions): Promise<void>
  /**
   * Revokes the temporary credentials that this access key has issued so far for one partition,
   * with or without a subject. A key that ends with a separator acts as a prefix.
   */
  revoke(options: CallOptions & { partition: string; subject?: never }): Promise<void>
  /**
   * Revokes the temporary credentials that this access key has issued so far for `subject` in this
   * bucket, whatever their prefix. Credentials that are issued later are valid.
   */
  revoke(options: CallOptions & { subject: string; partition?: never }): Promise<void>
  /**
   * Deletes all partitions whose keys begin with `prefix`, which must end with a separator such as
   * `/`, and returns the number of items that it found. Throws `Denied` unless the credentials may
   * read and write everything under the prefix.
   *
   * Revoke the writers' credentials first. To catch writes that are still in flight, the call makes
   * another pass after a second, and returns only when such a pass finds nothing. A write that is
   * delayed for longer can still arrive afterwards. If the tenth pass still finds items, the call
   * throws `Conflict` with the code `StillWritten`. After any error, some of the items may have
   * been deleted, and you should call it again.
   */
  deletePartitions(prefix: string, options?: CallOptions): Promise<number>
}

/**
 * The items of a bucket that share a partition key.
 *
 * `fetch` cannot send the partition keys `.` and `..` in a URL path. For these two keys, only
 * `insert`, `create`, `replace`, `delete` with a token, `deleteRange`, listings and watches work.
 */
export interface Partition {
  readonly key: string
  /**
   * Reads an item. A missing item is returned with no values, but still has a token and an ETag.
   */
  get(sortKey: string, options?: CallOptions): Promise<Item>
  /**
   * Reads several items atomically, and returns them in the order of `sortKeys`. The size limits of
   * `transact` apply.
   */
  getMany(sortKeys: Iterable<string>, options?: CallOptions): Promise<Item[]>
  /**
   * Waits until the item has changed since the read or write that returned `token`, and returns the
   * item. Returns `undefined` only if nothing changes within `timeoutSeconds`, which defaults to
   * 300, can be at most a day, and is rounded up. If the node stops, the poll continues on another
   * node. Throws `Unavailable` if no node responds.
   */
  poll(
    sortKey: string,
    token: string,
    options?: CallOptions & { timeoutSeconds?: number },
  ): Promise<Item | undefined>
  /**
   * Replaces all of the item's values with `value`, and returns the new version. For credentials
   * without read permission, the version's fields are undefined.
   */
  set(sortKey: string, value: Value, options?: WriteOptions): Promise<Version>
  /**
   * Sets several items atomically, all with the same expiry. The size limits of `transact` apply.
   */
  setMany(entries: Iterable<readonly [string, Value]>, options?: WriteOptions): Promise<Version[]>
  setMany(entries: Record<string, Value>, options?: WriteOptions): Promise<Version[]>
  /**
   * Deletes the values that the causality token `token` covers, and keeps values that were written
   * concurrently. This is K2V's plain deletion.
   */
  delete(sortKey: string, options: CallOptions & { token: string }): Promise<Version>
  /**
   * Deletes the item. Returns whether it existed, provided that the credentials have read
   * permission. Throws `PreconditionFailed` if `etag` is given and does not match.
   */
  delete(sortKey: string, options?: CallOptions & { etag?: string }): Promise<boolean>
  /**
   * Atomically deletes the item and returns its previous content. If several clients call this
   * concurrently, only one gets the value.
   */
  pop(sortKey: string, options?: CallOptions): Promise<Content>
  /**
   * Atomically adds `by` (default 1) to an item that contains a decimal integer, and returns the
   * sum. A missing item counts as 0, and the expiry applies only in that case.
   *
   * Throws `PreconditionFailed` if the item contains anything else, or if the sum would be below
   * `min` or above `max`. The bounds default to the range of safe integers, so the sum is never
   * rounded.
   */
  incr(
    sortKey: string,
    options?: WriteOptions & { by?: number; min?: number; max?: number },
  ): Promise<number>
  /**
   * Atomically adds the bigint `by` to an item that contains a decimal integer, and returns the
   * sum, using the full 64-bit range. Read such an item with `BigInt(item.text())`, because
   * `json()` would round it.
   */
  incr(
    sortKey: string,
    options: WriteOptions & { by: bigint; min?: number | bigint; max?: number | bigint },
  ): Promise<bigint>
  /**
   * Changes only the item's expiry, and returns whether the item existed. A missing item is not
   * created. The ETag changes.
   */
  touch(
    sortKey: string,
    options:
      & WriteOptions
      & (Required<Pick<Expiry, 'expiresIn'>> | Required<Pick<Expiry, 'expiresAt'>>),
  ): Promise<boolean>
  /**
   * Applies all operations atomically, and returns their results in order. If a condition fails,
   * applies none and throws `PreconditionFailed`.
   *
   * Throws `InvalidRequest` for more than 1,000 operations, more than 16 MiB of items, or a sort
   * key that appears twice. `deadlineSeconds` overrides the bucket's option for this call.
   */
  transact(
    operations: Iterable<Operation>,
    options?: CallOptions & { deadlineSeconds?: number },
  ): Promise<OpResult[]>
  /**
   * Writes a value without a condition (K2V's plain write). The value replaces the values that the
   * causality token `token` covers. Any other values remain next to it as concurrent values.
   *
   * Throws `OutcomeUnknown` if the response is lost. The write is not retried then, because another
   * client may already have deleted the value.
   */
  insert(
    sortKey: string,
    value: Value,
    options?: WriteOptions & { token?: string },
  ): Promise<Version>
  /** Writes only if the item has no live value, and otherwise throws `PreconditionFailed`. */
  create(sortKey: string, value: Value, options?: WriteOptions): Promise<Version>
  /** Writes only if `etag` is still the item's ETag, and otherwise throws `PreconditionFailed`. */
  replace(sortKey: string, value: Value, options: WriteOptions & { etag: string }): Promise<Version>
  /**
   * Reads an item, replaces it with the result of `change`, and returns that result. To delete the
   * item, return `DELETE`: `undefined` and `null` are rejected. Unless an expiry is given, the new
   * value keeps the latest expiry of the old values.
   *
   * If another client writes the item first, nothing is stored and `change` is called again with
   * the new item. After 64 attempts, throws `PreconditionFailed`. `OutcomeUnknown` is thrown
   * without calling `change` again, because the last result may have been stored.
   */
  update<T extends Value | typeof DELETE>(
    sortKey: string,
    change: (item: Item) => T | Promise<T>,
    options?: WriteOptions,
  ): Promise<T>
  /**
   * Replaces an item's concurrent values, if it has any, with the result of `merge`, and returns
   * the item once it has no concurrent values. `DELETE` and the expiry work as in `update`.
   *
   * Other clients may merge at the same time, so the result of `merge` must not depend on the order
   * of the values, or on how often they are merged. Throws `Conflict` if other writers keep adding
   * values for 64 attempts.
   */
  resolve<T extends Value | typeof DELETE>(
    sortKey: string,
    merge: (item: Item) => T | Promise<T>,
    options?: WriteOptions,
  ): Promise<Item>
  /**
   * Atomically reads and deletes the first items of a range, so that each item goes to at most one
   * client. Returns up to `limit` items (default 1, at most 1,000). The result is empty only if the
   * range stays empty for `wait` seconds (default 0). `prefix`, `start` and `end` must not be empty
   * strings.
   *
   * An aborted call puts its items back before it rejects. The items are lost if the caller
   * crashes, and after `OutcomeUnknown`. Use a `Queue` if that is not acceptable.
   */
  take(
    options?: RangeOptions & { reverse?: boolean; limit?: number; wait?: number },
  ): Promise<Content[]>
  /**
   * Deletes the items in a range, which needs a non-empty `prefix`, `start` or `end`. With `all`,
   * deletes the whole partition. Returns the number of deleted items.
   *
   * The deletion is ordered with the partition's transactions, so it leaves no item that existed
   * when the call began. The receipts of local copies stay, unless `prefix` selects them.
   */
  deleteRange(
    options:
      & RangeOptions
      & ({ prefix: string } | { start: string } | { end: string } | { all: true }),
  ): Promise<number>
  /** Streams the live items of a range. */
  items(
    options?: ListOptions & ReceiptOptions & { conflictsOnly?: boolean },
  ): AsyncGenerator<Item, void>
  /** Streams the live items of a range in pages. Each array is fetched with one request. */
  pages(
    options?: ListOptions & ReceiptOptions & { conflictsOnly?: boolean },
  ): AsyncGenerator<Item[], void>
  /** Streams the sort keys of a range's live items. No values are transferred. */
  keys(options?: ListOptions & ReceiptOptions): AsyncGenerator<string, void>
  /** Streams the partition's content, then every change. See `Bucket.watch`. */
  watch(options?: WatchOptions): AsyncGenerator<Change, void>
  /**
   * Returns a presigned URL that allows one HTTP method (default `GET`) on one item. The URL is
   * valid for `expiresIn` seconds: an hour by default, and at most a week.
   */
  presign(
    sortKey: string,
    options?: { method?: 'GET' | 'HEAD' | 'PUT' | 'DELETE'; expiresIn?: number },
  ): Promise<string>
}

export interface ReceiptOptions {
  /**
   * Whether to list or count the receipts of local copies as items. A listing of items also
   * includes them if its `prefix` begins with `~copy/`.
   */
  receipts?: boolean
}

export interface LeaseOptions {
  lease?: number
  /**
   * Called with errors that are not thrown: temporary errors while waiting for a lock or a job,
   * errors while renewing or finishing a job from `Queue.jobs`, and `LeaseLost`. By default, they
   * are logged with `console.warn`.
   */
  onInterruption?: (error: K2VError) => void
}

export interface AcquireOptions extends CallOptions {
  /**
   * How many seconds to wait for the current holder to release the lock, rounded up. After that,
   * `LockTimeout` is thrown. By default, the call waits indefinitely.
   */
  wait?: number
}

/**
 * A distributed lock, stored as the item `name` of a partition. The lock expires `lease` seconds
 * (default 30, at most a day) after its last renewal. It is not reentrant, and waiters acquire it
 * in no particular order.
 */
export class Lock {
  constructor(partition: Partition, name: string, options?: LeaseOptions)
  /**
   * Acquires the lock, renews it while `work` runs, releases it, and returns the result of `work`.
   * Throws `LockLost` instead if the lock was lost before `work` returned. `work` must not block
   * the event loop for so long that renewals stop, and must not release the lock.
   */
  hold<T>(work: (held: HeldLock) => T | Promise<T>, options?: AcquireOptions): Promise<T>
  /**
   * Acquires the lock. The caller must renew and release it. If the call is aborted, the lock may
   * stay taken until one lease has passed.
   */
  acquire(options?: AcquireOptions): Promise<HeldLock>
}

export interface HeldLock {
  /**
   * A number that is greater than the fencing token of every earlier holder. A holder may stall
   * beyond its lease, so the protected resource should reject tokens lower than the highest that it
   * has seen.
   */
  readonly fencingToken: number
  /**
   * Whether the lock is still held. Becomes false permanently after a release, after a rejected
   * renewal, or when the lease ends according to this machine's monotonic clock or wall clock.
   */
  readonly isHeld: boolean
  /** A signal that is aborted with `LockLost` when `isHeld` becomes false. */
  readonly signal: AbortSignal
  /** Restarts the lock's lease. Returns false if the lock has been lost. */
  renew(): Promise<boolean>
  /**
   * Releases the lock. Returns false if the lock had already expired or been released. If another
   * client holds the lock by now, it keeps the lock.
   */
  release(): Promise<boolean>
}

/**
 * A job queue in a partition. Jobs are delivered in the order in which they become due.
 *
 * A job that is taken but not acknowledged becomes due again after `lease` seconds (default 30, at
 * most a day), so it may run more than once. After `maxAttempts` deliveries, the job moves to the
 * queue in the partition `deadLetter`. A crash during that move may add it there twice. Other items
 * in the partition are not affected.
 */
export class Queue {
  constructor(
    partition: Partition,
    options?:
      & LeaseOptions
      & ({ maxAttempts: number; deadLetter: Partition } | {
        maxAttempts?: never
        deadLetter?: never
      }),
  )
  /**
   * Adds a job that becomes due after `delay` seconds, or at once by default. Returns the job's
   * random name.
   */
  put(value: Value, options?: CallOptions & { delay?: number }): Promise<string>
  /**
   * Leases up to `limit` jobs (default 1, at most 1,000). Returns an empty array if no job becomes
   * due within `wait` seconds (default 0).
   *
   * Every returned job uses up one attempt. So that one failing job cannot use up the attempts of
   * others, a job is returned alone if it was taken before, or if `maxAttempts` is 1.
   */
  take(options?: CallOptions & { wait?: number; limit?: number }): Promise<Job[]>
  /**
   * Yields jobs one at a time, and renews each job's lease until the next job is requested. The
   * caller must acknowledge each job. During an outage, the loop waits, and `ack` and `retry`
   * return false.
   *
   * `signal` ends the loop, and a SIGTERM that the application does not handle ends the process.
   * Both first let the current job finish, including a job whose delivery is in flight. In process
   * 1 of a container, SIGTERM ends only the loop. Renewals run on the event loop, so a job must not
   * block it for most of a lease.
   */
  jobs(options?: CallOptions): AsyncGenerator<Job, void>
  /**
   * Counts the jobs in each state, with one request per 1,000 jobs. `oldestAge` is the number of
   * seconds for which the oldest due job has been due, or 0 if no job is due.
   */
  stats(
    options?: CallOptions,
  ): Promise<{ due: number; delayed: number; leased: number; dead: number; oldestAge: number }>
}

/**
 * A leased job. Its methods return false if the job was already acknowledged or retried, or if
 * another worker has taken it since.
 *
 * To acknowledge the job atomically with other writes, pass the operation
 * `{ sortKey: job.sortKey, delete: true, condition: 'exists' }` to `transact`.
 */
export interface Job extends Content {
  /** The job's name. Unlike `sortKey`, it stays the same across attempts. */
  readonly name: string
  /** How many times the job has been taken, including this delivery. */
  readonly attempts: number
  /** Acknowledges the job, which deletes it from the queue. */
  ack(options?: CallOptions): Promise<boolean>
  /**
   * Returns the job to the queue, where it becomes due after `delay` seconds. The default is 10 s
   * after the first attempt, and doubles with each further attempt, up to an hour. If this was its
   * last attempt, the job moves to `deadLetter` immediately instead.
   */
  retry(options?: CallOptions & { delay?: number }): Promise<boolean>
  /** Extends the job's lease to `lease` seconds from now. Defaults to the queue's `lease`. */
  extend(options?: CallOptions & { lease?: number }): Promise<boolean>
}

/**
 * A fixed-window rate limiter. Each key may use a total cost of `limit` within `window` seconds of
 * its first hit. Around the end of a window, up to twice the limit may therefore pass in a short
 * time. The counters are stored as the items `KEY/LIMIT/WINDOW_MS`.
 */
export class RateLimit {
  constructor(partition: Partition, options: { limit: number; window: number })
  /**
   * Adds `cost` (default 1, at most the limit) to the key's counter if the total stays within the
   * limit. Otherwise nothing is added, `allowed` is false, `remaining` is 0, and `retryAfter` is
   * the number of seconds until the window ends. Check `allowed`, because the result object itself
   * is always truthy.
   */
  hit(
    key: string,
    options?: CallOptions & { cost?: number },
  ): Promise<{ allowed: boolean; remaining: number; retryAfter: number }>
  /** Deletes the key's counter, so that the next hit starts a new window. */
  reset(key: string, options?: CallOptions): Promise<void>
}

/**
 * The base class of the client's errors. If the server responded, `code` and `status` are its error
 * code and HTTP status.
 */
export class K2VError extends Error {
  constructor(message: string, details?: { code?: string; status?: number; cause?: unknown })
  readonly code: string
  readonly status: number | undefined
  /** The response's `x-amz-request-id`, which identifies the request in the nodes' logs. */
  readonly requestId?: string
}

/** The request is invalid. Nothing was stored, and retrying will not help. */
export class InvalidRequest extends K2VError {
  readonly name: 'InvalidRequest'
}

/** The credentials or a quota do not allow the request. Nothing was stored. */
export class Denied extends K2VError {
  readonly name: 'Denied'
  /** The node's time in Unix seconds, if the code is `RequestTimeTooSkewed`. */
  readonly serverTime?: number
}

/** A write's condition was not met, or an `add` or `incr` was rejected. Nothing was stored. */
export class PreconditionFailed extends K2VError {
  constructor(message: string, failed: PreconditionFailed['failed'])
  readonly name: 'PreconditionFailed'
  /**
   * The items that caused the failure, each with the reason, its current version, and its expiry in
   * Unix seconds.
   */
  readonly failed: (Version & {
    partitionKey: string
    sortKey: string
    reason: 'condition' | 'notInteger' | 'severalValues' | 'overflow' | 'belowMin' | 'aboveMax'
    expires?: number
  })[]
}

/** The cluster could not serve the request. Nothing was stored, so it is safe to retry later. */
export class Unavailable extends K2VError {
  readonly name: 'Unavailable' | 'SlowDown'
}

/**
 * The credentials have exceeded their rate limit, and the call's deadline does not leave time to
 * wait `retryAfter` seconds.
 */
export class SlowDown extends Unavailable {
  constructor(message: string, retryAfter: number)
  readonly name: 'SlowDown'
  readonly retryAfter: number
}

/**
 * The write may or may not have been stored, and may still be stored later. For how long a write
 * with an idempotency key is retried first, see `BucketOptions.deadlineSeconds`.
 */
export class OutcomeUnknown extends K2VError {
  readonly name: 'OutcomeUnknown'
}

/**
 * An item has several live values where a single value was requested. Read `values`, or call
 * `resolve`. With the code `StillWritten`, `deletePartitions` gave up because other clients keep
 * writing.
 */
export class Conflict extends K2VError {
  readonly name: 'Conflict'
}

/**
 * A job's lease expired before the worker finished, so the job may run again. This error is never
 * thrown. It is passed to the queue's `onInterruption`, at most once per delivery.
 */
export class LeaseLost extends K2VError {
  readonly name: 'LeaseLost'
}

/** The lock could not be acquired, because another client held it for the whole `wait`. */
export class LockTimeout extends K2VError {
  readonly name: 'LockTimeout'
}

/** The lock is no longer held, and another client may have acquired it. */
export class LockLost extends K2VError {
  readonly name: 'LockLost'
}

/**
 * Signs requests that you send yourself with AWS Signature Version 4, using `date` as the signing
 * time.
 *
 * In both methods, `path` is the path exactly as it is sent, header names are in lower case and
 * include `host`, and `bodyHash` is the body's SHA-256 in hex, or `UNSIGNED-PAYLOAD`.
 */
export class Signer {
  constructor(credentials: Credentials, region: string, date: Date, service?: string)
  /**
   * Returns a copy of `headers` with the date, any session token, and an `authorization` header
   * that signs all of them.
   */
  headers(
    method: string,
    path: string,
    query: string[][],
    headers: Record<string, string>,
    bodyHash: string,
  ): Promise<Record<string, string>>
  /** Returns the query string of a presigned URL that is valid for `seconds`. */
  query(
    method: string,
    path: string,
    query: string[][],
    headers: Record<string, string>,
    bodyHash: string,
    seconds: number,
  ): Promise<string>
}

/** The partitions whose keys begin with `key`. */
export interface Prefix {
  readonly key: string
  readonly [Symbol.toStringTag]: 'Prefix'
}

/**
 * Supplies the cryptography for a runtime without Web Crypto, such as React Native. The module
 * `expo-crypto` has both functions. Call this before any other function of this package.
 */
export function setCrypto(crypto: {
  // deno-lint-ignore no-explicit-any
  digest(algorithm: any, data: Uint8Array): Promise<ArrayBuffer>
  getRandomValues(bytes: Uint8Array): unknown
  /** Only for a `KeyRing`: AES-256-GCM, as in Web Crypto. The 16-byte tag ends the ciphertext. */
  encrypt?: AesGcm
  /** Must reject if the tag does not match. */
  decrypt?: AesGcm
}): void

export type AesGcm = (
  parameters: { iv: Uint8Array; additionalData: Uint8Array },
  key: Uint8Array,
  data: Uint8Array,
) => Promise<ArrayBuffer | Uint8Array>
