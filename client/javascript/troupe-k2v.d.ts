// Every method throws `InvalidRequest` for an option that it does not know, and for an argument of
// the wrong type. An option that narrows a call (`prefix`, `start`, `end`, `token`, `etag`,
// `condition`, `min`, `max`, an expiry) may be left out, but must not be `undefined` or `null`.
//
// Every duration is in seconds, and may have a fraction.

/**
 * Bytes are stored as they are, a string as UTF-8, and anything else as JSON. What JSON would lose
 * is refused at any depth: `NaN`, `undefined` in an array, a function, nested bytes, and a `Set`, a
 * `Map` or any other instance without `toJSON`.
 */
export type Value = ArrayBuffer | ArrayBufferView | string | number | boolean | object

/**
 * Deletes the item: as the result of the function of `update` or `resolve`, and as the value of an
 * entry of a batch.
 */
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
  /**
   * `k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET`, or `k2vs://…` for TLS. It stands for the next
   * four, unless they are given.
   */
  url?: string
  /** The bucket's name or id. */
  bucket: string
  /**
   * Nodes of one cluster, such as `http://localhost:3904`. A string may list several, with commas
   * between them.
   */
  endpoints: string | readonly string[]
  /**
   * A function is called before the first request, and again when its credentials have expired or
   * were revoked. After `AccessDenied` it is called at most once in ten seconds, because their key
   * may have been replaced. After `timeoutSeconds` its `signal` is aborted. It throws `Denied` if
   * the user is to get none; any other failure is `Unavailable`.
   */
  credentials:
    | Credentials
    | ((options: { signal: AbortSignal }) => Credentials | Promise<Credentials>)
  /** `garage` unless given. */
  region?: string
  /** How long a node may be silent before an attempt fails: 30 unless given, at most a day. */
  timeoutSeconds?: number
  /**
   * For how long a call may go on while no node makes progress, beyond any `wait`: 60 unless given,
   * at most 600. It covers repetitions, rate limits and the wait behind other calls, but not polls
   * and watches. A write with a request id is repeated until then, and its first node gets a quarter
   * of it to answer. All writes have an id, except `insert`, `resolve`, `deleteRange`, `delete` with
   * a token, and `write` without a condition.
   */
  deadlineSeconds?: number
  /** Returns the W3C trace context of a call, for the nodes' logs. */
  traceparent?: () => string | undefined
  /**
   * Whether the small reads and transactions of one turn of the event loop share a request: true
   * unless given. Turn it off behind a proxy that holds answers back, and in a runtime whose
   * requests must not share I/O.
   */
  pipelining?: boolean
}

/**
 * What temporary credentials may use, in positive whole numbers. Their calls wait beyond the two
 * rates.
 */
export interface Limits {
  requestsPerSecond?: number
  bytesPerSecond?: number
  /** A write beyond it is `Denied`, with the code `QuotaExceeded`. */
  storedBytes?: number
}

export interface CallOptions {
  /** Makes the call throw the signal's reason. An aborted write may or may not be stored. */
  signal?: AbortSignal
}

/**
 * When a value expires: at most one of the two. Without either, it stays, unless `update` or
 * `resolve` keeps an expiry.
 */
export interface Expiry {
  /** Seconds from now, to the millisecond. At most 30 years. */
  expiresIn?: number | typeof NEVER
  /**
   * A time by the nodes' clocks, to the millisecond. A number is in Unix seconds, like those of
   * `Content.expires`.
   */
  expiresAt?: Date | number | typeof NEVER
}

export interface WriteOptions extends CallOptions, Expiry {}

/**
 * The keys that begin with `prefix`, from `start` up to, but not including, `end`, in the order of
 * their UTF-8 bytes.
 */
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
export type Scope = { prefix: string; allPartitions?: false } | {
  allPartitions: true
  prefix?: never
}

export interface WatchOptions {
  /** Ends the loop, without an error. */
  signal?: AbortSignal
  /** The `cursor` of the last change that an earlier watch of the same partitions handled. */
  since?: string | null
  /**
   * For a list of partitions: an expired cursor brings only the changed items and changes of the
   * kind `prune`, and no `reset`.
   */
  prune?: boolean
  /** Called with each failure after which the watch reconnects. */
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

/**
 * The state of an item that a read or a write has seen. The next write can use it without a read.
 */
export interface Version {
  /** A write with this causality token replaces exactly these values. */
  readonly token: string
  /** A write with this ETag succeeds only if the item is unchanged. */
  readonly etag: string
}

/** An item as it was read. */
export interface Item extends Content, Version {}

/**
 * One entry of a batch. It takes a token or a condition. With neither, its value is added beside
 * those that are there.
 */
export interface Write extends Expiry {
  partitionKey: string
  sortKey: string
  /** `DELETE` needs a token or a condition. */
  value: Value | typeof DELETE
  token?: string
  /** `'absent'`, `'exists'`, or an ETag. */
  condition?: string
}

/**
 * One step of `transact`, with at most one of `set`, `delete`, `add`, `touch`, `enqueue` and
 * `requeue`.
 */
export interface Operation extends Expiry {
  sortKey: string
  /** `'absent'`, `'exists'`, or an ETag. */
  condition?: string
  /** Asks for the item's values before the operation. */
  get?: boolean
  set?: Value
  delete?: true
  /** With `min`, `max` and the expiry, as in `Partition.incr`. */
  add?: number | bigint
  min?: number | bigint
  max?: number | bigint
  /** Changes only the expiry, which must be given. */
  touch?: true
  /** Adds a job to the partition's `Queue`. `sortKey` is its name, and need not be unique. */
  enqueue?: Value
  /** Makes the job with this `sortKey` due after `delay`. It is refused if the job is gone. */
  requeue?: true
  /** Seconds until the job of `enqueue` or `requeue` is due. */
  delay?: number
  /** For `requeue`, in place of `delay`: the job stays leased. */
  lease?: number
}

/**
 * The version and `expires` are those after the operation. Credentials that may not read get only
 * `sortKey`.
 */
export interface OpResult extends Version {
  /** After `enqueue` and `requeue`, the job's new key. */
  readonly sortKey: string
  /** Whether the item had a live value before. */
  readonly existed: boolean
  /** In Unix seconds. */
  readonly expires?: number
  /** For `set`: higher than that of every earlier `set` in the partition. */
  readonly revision?: number
  /** For `add`, and of the same type. */
  readonly sum?: number | bigint
  /** For `get`. */
  readonly before?: Content
}

/**
 * A partition and its counters: items, items with siblings, live values, and their total length.
 */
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
  /**
   * The present items of this partition follow, or of all if the key is null, and then `ready`.
   * `new`: there was no cursor. `expired`: what the listing lacks was deleted. `lost`: the store
   * may have lost writes, as by a restore, so your copy may be the last of what the listing lacks.
   */
  | {
    kind: 'reset'
    partitionKey: string | null
    reason: 'new' | 'expired' | 'lost'
    cursor: string | undefined
  }
  /**
   * Tells which items of one range of sort keys were deleted. Ask for each item that you hold:
   * outside the range it says no.
   */
  | {
    kind: 'prune'
    partitionKey: string
    /** The range: the keys after `after` and up to `upto`. Null is open. */
    after: string | null
    upto: string | null
    isDeleted(sortKey: string): boolean
    cursor: string | undefined
  }
  /**
   * Only the cursor has changed. Store it like any other: an older one expires sooner, and repeats
   * more.
   */
  | { kind: 'cursor'; cursor: string | undefined }
  /** The watch has caught up. */
  | { kind: 'ready'; cursor: string | undefined }

/**
 * A bucket, reached through one or several nodes of a cluster. If a node refuses a call because
 * this machine's clock is wrong, the call is signed again with the node's time. Later calls,
 * `presign` and `delegate` use that time too.
 */
export class Bucket {
  constructor(options: BucketOptions | (Partial<BucketOptions> & { url: string }))
  /**
   * In Node.js and Deno: takes the options that are not given from `K2V_URL`, or else the other
   * variables of `troupe dev`.
   */
  static fromEnv(options?: Partial<BucketOptions>): Bucket
  readonly name: string
  /** The items with this partition key. No request is made. */
  partition(key: string): Partition
  /**
   * Makes many writes in one request, and returns their versions in order. The writes to one
   * partition are stored together. If any has a condition, all must name the same partition, and
   * `PreconditionFailed` means that none was stored.
   */
  write(writes: Iterable<Write>, options?: CallOptions): Promise<Version[]>
  /**
   * Reads the items with these partition and sort keys in one request. One without a live value is
   * `undefined`.
   */
  read(
    keys: Iterable<readonly [string, string]>,
    options?: CallOptions,
  ): Promise<(Item | undefined)[]>
  /** Streams the partitions that have live items. */
  partitions(options?: ListOptions): AsyncGenerator<PartitionInfo, void>
  /**
   * Streams the content of up to 64 partitions and then every change, on one connection: `reset`,
   * an `item` for each item, `ready`, and more of `item`. After a lost connection it resumes
   * through the next endpoint. It may repeat an item and skip states in between, but always
   * delivers the latest. It throws only if an error is permanent, or if it never connected. In a
   * browser, only a few watches and polls can be open at once: see the README.
   */
  watch(partitions: readonly string[], options?: WatchOptions): AsyncGenerator<Change, void>
  /** The same for the whole bucket, or for the partitions whose keys begin with `prefix`. */
  watch(options: WatchOptions & Scope): AsyncGenerator<Change, void>
  /**
   * Derives temporary credentials for some partitions or all, for `expiresIn` seconds, at most a
   * year. No request is made. They may only read unless `write` is set, and never allow more than
   * the access key does at the time of their use.
   *
   * `subject` names who gets them, in 1 to 256 bytes without control characters. It grants nothing.
   * All credentials of a subject share its rates, and `revoke` can end them together. `storedBytes`
   * still counts the prefix.
   */
  delegate(
    policy: Scope & Limits & {
      expiresIn: number
      subject?: string
      read?: boolean
      write?: boolean
    },
  ): Promise<Credentials>
  /**
   * Ends the temporary credentials that this key has issued so far for exactly this prefix, with or
   * without a subject. Later ones work.
   */
  revoke(prefix: string, options?: CallOptions): Promise<void>
  /** The same for all credentials of this subject in the bucket, whatever their prefix. */
  revoke(options: CallOptions & { subject: string }): Promise<void>
  /**
   * Deletes all partitions whose keys begin with `prefix`, which must not be empty, and returns how
   * many items it found. It needs permission to read and to write them. Credentials for a part of
   * the prefix see and delete only that part.
   *
   * Revoke their writers first. To catch the writes that are still under way, it makes a further
   * pass after a second, and ends only when such a pass finds nothing. A write that is stalled for
   * longer can still arrive. If the tenth pass finds items, it throws `Conflict` with the code
   * `StillWritten`. After any error a part may be deleted. Call it again then.
   */
  deletePartitions(prefix: string, options?: CallOptions): Promise<number>
}

/**
 * The items of a bucket that share a partition key. `fetch` cannot send the keys `.` and `..` in a
 * path: for these two, only `insert`, `create`, `replace`, `delete` with a token, `deleteRange`,
 * listings and watches work.
 */
export interface Partition {
  readonly key: string
  /** Reads an item. A missing one has no values, but a token and an ETag like any other. */
  get(sortKey: string, options?: CallOptions): Promise<Item>
  /**
   * Reads items at one instant, and returns them in the order of the keys. The limits are those of
   * `transact`.
   */
  getMany(sortKeys: Iterable<string>, options?: CallOptions): Promise<Item[]>
  /**
   * Waits until the item differs from the read or write that returned `token`, and reads it. The
   * result is `undefined` only if nothing changes within `timeoutSeconds`: 300 unless given, at
   * most a day, rounded up. If its node stops, the poll goes on through another, and throws
   * `Unavailable` if none answers.
   */
  poll(
    sortKey: string,
    token: string,
    options?: CallOptions & { timeoutSeconds?: number },
  ): Promise<Item | undefined>
  /**
   * Writes a value in place of all that the item has. Credentials that may not read get an empty
   * version.
   */
  set(sortKey: string, value: Value, options?: WriteOptions): Promise<Version>
  /** Sets all of these items or none, with one expiry. The limits are those of `transact`. */
  setMany(entries: Iterable<readonly [string, Value]>, options?: WriteOptions): Promise<Version[]>
  setMany(entries: Record<string, Value>, options?: WriteOptions): Promise<Version[]>
  /** K2V's plain deletion: of the values that `token` covers. */
  delete(sortKey: string, options: CallOptions & { token: string }): Promise<Version>
  /**
   * Deletes the item, and tells credentials that may read whether it existed. If `etag` is not the
   * item's, `PreconditionFailed` is thrown.
   */
  delete(sortKey: string, options?: CallOptions & { etag?: string }): Promise<boolean>
  /** Deletes the item, and returns what it was. Of concurrent callers, one gets the value. */
  pop(sortKey: string, options?: CallOptions): Promise<Content>
  /**
   * Adds `by` (1 unless given) to a decimal integer, and returns the sum. A missing item counts as
   * 0, and only then does the expiry apply. Another value, or a sum beyond `min` or `max`, is
   * `PreconditionFailed`. The bounds are those of safe integers unless given, so a sum is never
   * rounded.
   */
  incr(
    sortKey: string,
    options?: WriteOptions & { by?: number; min?: number; max?: number },
  ): Promise<number>
  /**
   * The same with all 64 bits. Read such an item as `BigInt(item.text())`, because `json()` rounds
   * it.
   */
  incr(
    sortKey: string,
    options: WriteOptions & { by: bigint; min?: number | bigint; max?: number | bigint },
  ): Promise<bigint>
  /**
   * Changes only the expiry, and says whether the item existed. A missing one stays missing. The
   * ETag changes.
   */
  touch(
    sortKey: string,
    options:
      & WriteOptions
      & (Required<Pick<Expiry, 'expiresIn'>> | Required<Pick<Expiry, 'expiresAt'>>),
  ): Promise<boolean>
  /**
   * Carries out all operations in one step, and returns their results in order, or none and throws
   * `PreconditionFailed`. More than 1,000 operations or 16 MiB of items, or a sort key twice, is
   * `InvalidRequest`. `deadlineSeconds` replaces the bucket's.
   */
  transact(
    operations: Iterable<Operation>,
    options?: CallOptions & { deadlineSeconds?: number },
  ): Promise<OpResult[]>
  /**
   * K2V's plain write. It replaces the values that `token` covers, and any others become its
   * siblings.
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
   * Replaces an item by what `change` makes of it, and returns that. Only `DELETE` deletes:
   * `undefined` and `null` are refused. Unless an expiry is given, the new value expires with the
   * last of the old ones. If another writer was faster, nothing is stored and `change` is called
   * again with the new item. After 64 rounds `PreconditionFailed` is thrown. After `OutcomeUnknown`
   * the last result may be stored, so there is no further round.
   */
  update<T extends Value | typeof DELETE>(
    sortKey: string,
    change: (item: Item) => T | Promise<T>,
    options?: WriteOptions,
  ): Promise<T>
  /**
   * Replaces an item's siblings, if it has any, by what `merge` makes of them, and returns the item
   * without siblings. `DELETE` and the expiry are as in `update`. Other clients may merge at the
   * same time, so `merge` must not depend on the order of the values, or on how often they are
   * merged. After 64 rounds against other writers, `Conflict` is thrown.
   */
  resolve<T extends Value | typeof DELETE>(
    sortKey: string,
    merge: (item: Item) => T | Promise<T>,
    options?: WriteOptions,
  ): Promise<Item>
  /**
   * Reads and deletes the first items of a range in one step, so that each goes to at most one
   * client. The result may be shorter than `limit` (1 unless given, at most 1,000), and is empty
   * only if the range stays so for `wait` seconds (0 unless given). The items are lost if the
   * caller crashes or aborts, and after `OutcomeUnknown`: a `Queue` loses none. `prefix`, `start`
   * and `end` must not be empty.
   */
  take(
    options?: RangeOptions & { reverse?: boolean; limit?: number; wait?: number },
  ): Promise<Content[]>
  /**
   * Deletes a range, which needs a `prefix`, `start` or `end` that is not empty, or with `all` the
   * whole partition. Returns how many items it found, as may a concurrent call. An item that is
   * written, touched or leased meanwhile may remain.
   */
  deleteRange(
    options:
      & RangeOptions
      & ({ prefix: string } | { start: string } | { end: string } | { all: true }),
  ): Promise<number>
  /** Streams the live items of a range. */
  items(options?: ListOptions & { conflictsOnly?: boolean }): AsyncGenerator<Item, void>
  /** The same, with one request for each array. */
  pages(options?: ListOptions & { conflictsOnly?: boolean }): AsyncGenerator<Item[], void>
  /** Streams the sort keys of a range's live items. No values are transferred. */
  keys(options?: ListOptions): AsyncGenerator<string, void>
  /** Streams the partition's content, then every change. See `Bucket.watch`. */
  watch(options?: WatchOptions): AsyncGenerator<Change, void>
  /**
   * A URL that allows one method (`GET` unless given) on one item, for an hour unless given, and at
   * most a week.
   */
  presign(
    sortKey: string,
    options?: { method?: 'GET' | 'HEAD' | 'PUT' | 'DELETE'; expiresIn?: number },
  ): Promise<string>
}

export interface LeaseOptions {
  lease?: number
  /**
   * Called with each error that a wait or a job of `jobs` outlasts, and with `LeaseLost`. By
   * default it is `console.warn`.
   */
  onInterruption?: (error: K2VError) => void
}

export interface AcquireOptions extends CallOptions {
  /**
   * Seconds to wait for another holder, rounded up. Then `LockTimeout` is thrown. Without it, the
   * wait has no end.
   */
  wait?: number
}

/**
 * A lock that ends `lease` seconds (30 unless given, at most a day) after its last renewal. It is
 * the item `name`. It is not reentrant, and waiters are served in no order.
 */
export class Lock {
  constructor(partition: Partition, name: string, options?: LeaseOptions)
  /**
   * Acquires the lock, renews it while `work` runs, and releases it. If it was lost before `work`
   * returned, `LockLost` is thrown in place of the result. `work` must leave the event loop time
   * for renewals, and must not release the lock.
   */
  hold<T>(work: (held: HeldLock) => T | Promise<T>, options?: AcquireOptions): Promise<T>
  /**
   * Acquires the lock, which the caller renews and releases. An aborted call may leave it taken for
   * one lease.
   */
  acquire(options?: AcquireOptions): Promise<HeldLock>
}

export interface HeldLock {
  /**
   * Greater than that of every earlier holder. A holder may stall beyond its lease, so have the
   * resource refuse lower ones.
   */
  readonly fencingToken: number
  /**
   * False for good after a release, a refused renewal, or the end of the lease by this machine's
   * monotonic clock.
   */
  readonly isHeld: boolean
  /** Aborted with `LockLost` when `isHeld` becomes false. */
  readonly signal: AbortSignal
  /** Begins a new lease. False if the lock is lost. */
  renew(): Promise<boolean>
  /** False if the lock had ended before. Another holder keeps it. */
  release(): Promise<boolean>
}

/**
 * Jobs in the order in which they become due. A job that is taken returns after `lease` seconds (30
 * unless given, at most a day) unless it is acknowledged, so it may run more than once. After
 * `maxAttempts` it moves to the queue in the partition `deadLetter`, where a crash may leave it
 * twice. Other items of the partition are not touched.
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
  /** Adds a job that is due after `delay` seconds, or at once. Returns its random name. */
  put(value: Value, options?: CallOptions & { delay?: number }): Promise<string>
  /**
   * Leases up to `limit` jobs (1 unless given, at most 1,000). Empty if none is due within `wait`
   * seconds (0 unless given). Each job spends an attempt, so one that was taken before, or has only
   * one attempt, comes alone.
   */
  take(options?: CallOptions & { wait?: number; limit?: number }): Promise<Job[]>
  /**
   * Leases one job after the other, renews it until the next is asked for, and acknowledges none.
   * In an outage the loop waits, and `ack` and `retry` return false. `signal` ends the loop, and an
   * unhandled SIGTERM the process, after the running job or one that is on its way. In process 1 of
   * a container, SIGTERM ends only the loop. Renewals need the event loop, so a job must not block
   * it for most of a lease.
   */
  jobs(options?: CallOptions): AsyncGenerator<Job, void>
  /**
   * Counts the jobs, with one request for each thousand. `oldestAge` is for how many seconds the
   * oldest has been due, or 0.
   */
  stats(
    options?: CallOptions,
  ): Promise<{ due: number; delayed: number; leased: number; dead: number; oldestAge: number }>
}

/**
 * A leased job. Its methods return false if it was acknowledged or retried, or if another worker
 * has taken it since. To acknowledge it together with other writes, give `transact`
 * `{ sortKey: job.sortKey, delete: true, condition: 'exists' }`.
 */
export interface Job extends Content {
  /** The same in every attempt, unlike `sortKey`. */
  readonly name: string
  /** How often the job was taken, including this time. */
  readonly attempts: number
  /** Deletes the job. */
  ack(options?: CallOptions): Promise<boolean>
  /**
   * Gives the job back. It is due after `delay` seconds, or at once. After its last attempt it
   * moves to `deadLetter` now.
   */
  retry(options?: CallOptions & { delay?: number }): Promise<boolean>
  /** Keeps the job for `lease` seconds from now: the queue's unless given. */
  extend(options?: CallOptions & { lease?: number }): Promise<boolean>
}

/**
 * Allows each key a cost of `limit` within `window` seconds from its first hit. Around the end of a
 * window, up to twice the limit may pass in a short time. The counters are the items
 * `KEY/LIMIT/WINDOW_MS`.
 */
export class RateLimit {
  constructor(partition: Partition, options: { limit: number; window: number })
  /**
   * Counts `cost` (1 unless given, at most the limit) if it fits. Otherwise nothing is counted,
   * `remaining` is 0, and `retryAfter` has the seconds until the window ends. Test `allowed`: the
   * result itself is always true.
   */
  hit(
    key: string,
    options?: CallOptions & { cost?: number },
  ): Promise<{ allowed: boolean; remaining: number; retryAfter: number }>
  /** Forgets the hits of a key. Its next hit begins a new window. */
  reset(key: string, options?: CallOptions): Promise<void>
}

/** The base of all errors. `code` and `status` are the server's, if it answered. */
export class K2VError extends Error {
  constructor(message: string, details?: { code?: string; status?: number; cause?: unknown })
  readonly code: string
  readonly status: number | undefined
  /** The answer's `x-amz-request-id`, by which the nodes' logs name the request. */
  readonly requestId?: string
}

/** The request is wrong. Nothing was stored, and repeating it will not help. */
export class InvalidRequest extends K2VError {
  readonly name: 'InvalidRequest'
}

/** The credentials or a quota do not allow the request. Nothing was stored. */
export class Denied extends K2VError {
  readonly name: 'Denied'
  /** The node's time in Unix seconds, if the code is `RequestTimeTooSkewed`. */
  readonly serverTime?: number
}

/** A condition did not hold, or an addition was refused. Nothing was stored. */
export class PreconditionFailed extends K2VError {
  constructor(message: string, failed: PreconditionFailed['failed'])
  readonly name: 'PreconditionFailed'
  /**
   * The items that caused the refusal, with their present versions, and their expiry in Unix
   * seconds.
   */
  readonly failed: (Version & {
    partitionKey: string
    sortKey: string
    reason: 'condition' | 'notInteger' | 'severalValues' | 'overflow' | 'belowMin' | 'aboveMax'
    expires?: number
  })[]
}

/**
 * The cluster could not serve the request. Certainly nothing was stored, so it may be repeated
 * later.
 */
export class Unavailable extends K2VError {
  readonly name: 'Unavailable' | 'SlowDown'
}

/**
 * The credentials are beyond their rate, and the deadline leaves no time to wait for `retryAfter`
 * seconds.
 */
export class SlowDown extends Unavailable {
  constructor(message: string, retryAfter: number)
  readonly name: 'SlowDown'
  readonly retryAfter: number
}

/**
 * The write may or may not be stored, now or later. For one with a request id, see
 * `BucketOptions.deadlineSeconds`.
 */
export class OutcomeUnknown extends K2VError {
  readonly name: 'OutcomeUnknown'
}

/**
 * An item has several live values where one was asked for. Look at `values`, or call `resolve`. With
 * the code `StillWritten`, `deletePartitions` has given up, because others keep writing.
 */
export class Conflict extends K2VError {
  readonly name: 'Conflict'
}

/**
 * A job's lease ended before the worker was done, so the job may run again. It is never thrown: the
 * queue's `onInterruption` gets it, once for each delivery.
 */
export class LeaseLost extends K2VError {
  readonly name: 'LeaseLost'
}

/** Another holder kept the lock for the whole `wait`. */
export class LockTimeout extends K2VError {
  readonly name: 'LockTimeout'
}

/** A lock has ended, and may have another holder. */
export class LockLost extends K2VError {
  readonly name: 'LockLost'
}

/**
 * AWS Signature Version 4 at one moment, for requests that you send yourself. `path` is given as it
 * is sent, header names are in lower case and include `host`, and `bodyHash` is the body's SHA-256
 * in hex, or `UNSIGNED-PAYLOAD`.
 */
export class Signer {
  constructor(credentials: Credentials, region: string, date: Date, service?: string)
  /** `headers` with the date, the session token and the signature over all of them. */
  headers(
    method: string,
    path: string,
    query: string[][],
    headers: Record<string, string>,
    bodyHash: string,
  ): Promise<Record<string, string>>
  /** The query string of a presigned URL that is valid for `seconds`. */
  query(
    method: string,
    path: string,
    query: string[][],
    headers: Record<string, string>,
    bodyHash: string,
    seconds: number,
  ): Promise<string>
}
