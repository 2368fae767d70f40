import type { Bucket, Value } from './troupe-k2v.js'

export interface KeyRingOptions {
  /**
   * The name to which values are bound. The default is the bucket's name. Pass the original name if
   * the bucket has another name now, or an alias.
   */
  context?: string
}

export interface KeyRingCallOptions {
  signal?: AbortSignal
}

/**
 * The keys that encrypt the values of one user or group. Pass it to `LocalCopy.open` as
 * `encryption`.
 *
 * The ring is stored in the partition `PREFIX~keys`, sealed with a secret that the server never
 * sees: the owner's recovery code, or a member's invitation. Whoever loses the recovery code and all
 * devices loses the data.
 *
 * Calls that use the server fail with `Denied` and the code `WrongSecret` if the secret does not
 * open the stored ring, or `NoKeyRing` if there is none. Calls that manage the ring fail with
 * `NotOwner` if the secret is an invitation.
 */
export class KeyRing {
  /**
   * Prepares a ring without using the network. It gets its keys from the server when it needs them,
   * and from a local copy that is opened with it. Throws `InvalidRequest` with the code
   * `MistypedSecret` if the checksum of `secret` does not match.
   */
  constructor(bucket: Bucket, prefix: string, secret: string, options?: KeyRingOptions)

  /**
   * Stores a new ring, whose `secret` is the recovery code. Fails with `Conflict` and the code
   * `KeyRingExists` if the prefix has a ring. With a `secret` from `newSecret`, the call can be
   * repeated after any failure.
   */
  static create(
    bucket: Bucket,
    prefix: string,
    options?: KeyRingOptions & KeyRingCallOptions & { secret?: string },
  ): Promise<KeyRing>

  /** Reads the ring from the server, which checks a secret that the user has entered. */
  static open(
    bucket: Bucket,
    prefix: string,
    secret: string,
    options?: KeyRingOptions & KeyRingCallOptions,
  ): Promise<KeyRing>

  /** Returns a new random recovery code. */
  static newSecret(): string

  /** The recovery code or invitation that opens this ring. The application stores it. */
  readonly secret: string

  /** Adds a key for new values. No key is ever removed, and no value is rewritten. */
  rotate(options?: KeyRingCallOptions): Promise<void>

  /**
   * Replaces the recovery code with a result of `newSecret`, ends all invitations, and adds a key.
   * Show and store the new code first, because the change may take effect although the call fails.
   */
  changeSecret(secret: string, options?: KeyRingCallOptions): Promise<void>

  /**
   * Returns the secret of the member with this name, and creates it if the member has none. Put it
   * in the fragment of a link, and never send it to a server. A ring has at most 200 members.
   */
  invite(member: string, options?: KeyRingCallOptions): Promise<string>

  /** Ends a member's invitation, and adds a key. Fails with `UnknownMember` for an unknown name. */
  remove(member: string, options?: KeyRingCallOptions): Promise<void>

  /** Returns the names of the current members. */
  members(options?: KeyRingCallOptions): Promise<string[]>

  /**
   * Returns a keyed hash of `text` in 32 hex digits, for use in a sort key or partition key. It is
   * the same for all members, and after every rotation. Reads the ring only if it has no keys yet.
   */
  name(text: string, options?: KeyRingCallOptions): Promise<string>

  /** Reads the ring, and encrypts a value for one item with the newest key. */
  seal(
    partitionKey: string,
    sortKey: string,
    value: Value,
    options?: KeyRingCallOptions,
  ): Promise<Uint8Array>

  /**
   * Decrypts a value of one item. Fails with `Conflict` and the code `Unreadable` unless the value
   * was encrypted for that item with a key of this ring.
   */
  unseal(
    partitionKey: string,
    sortKey: string,
    value: Uint8Array,
    options?: KeyRingCallOptions,
  ): Promise<Uint8Array>
}
