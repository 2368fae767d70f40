// Reads the stored key ring, and changes it with a conditional write.

import { Conflict, Denied, InvalidRequest, PreconditionFailed } from '../errors.js'
import { Contents, MEMBERS_MAX } from './contents.js'
import { noKeyRing } from './keys.js'
import { randomSecret, sortKeyOf } from './secret.js'

/**
 * @typedef {import('./keys.js').Keys} Keys
 * @typedef {import('./primitives.js').Bytes} Bytes
 *
 * @typedef {object} Change
 * @property {boolean} [isCreation] Whether the server is expected to have no ring.
 * @property {string} [newSecret] The secret that seals the ring from now on.
 * @property {(contents: Contents) => Contents} [apply] Returns the changed contents.
 */

/** The number of writes that an update tries. If exceeded, it fails with `Contended`. */
const WRITES_MAX = 16

/**
 * Adds the server's keys to `keys`. For the owner, also applies `change`, and writes back what the
 * server has lost. `keys` gets a new key only once the server has stored that key.
 *
 * @param {Keys} keys
 * @param {AbortSignal | undefined} signal
 * @param {Change} change
 */
export async function update(keys, signal, change = {}) {
  for (let writes = 0; writes < WRITES_MAX; writes++) {
    const sortKey = await sortKeyOf(keys.secret, keys.role)
    const [{ before, etag }] = await keys.partition.transact([{ sortKey, get: true }], { signal })
    const stored = await read(keys, before.values, change)
    if (keys.role === 'member') return

    let contents = change.apply?.(keys.contents) ?? keys.contents
    // Each side of a repair may have keys that a member whom the other side has removed knows. So
    // a repair adds a key too.
    const needsRepair = !stored.includes(keys.contents) || before.values.length !== 1
    if (needsRepair) contents = contents.withNewKey()
    if (stored.includes(contents)) return

    const secret = change.newSecret ?? keys.secret
    const condition = before.exists ? etag : 'absent'
    const operations = await operationsFor(keys, secret, contents, stored, condition)
    try {
      await keys.partition.transact(operations, { signal })
    } catch (error) {
      if (error instanceof PreconditionFailed) continue
      throw error
    }
    keys.secret = change.newSecret ?? keys.secret
    return keys.add(contents)
  }
  const message = 'other devices keep changing the key ring first: try again'
  throw new Conflict(message, { code: 'Contended' })
}

/** @type {Change} */
export const ROTATION = { apply: (contents) => contents.withNewKey() }

/**
 * @param {Keys} keys
 * @param {string} newSecret
 * @returns {Change}
 */
export function changeOfSecret(keys, newSecret) {
  return {
    newSecret,
    apply(contents) {
      if (keys.secret === newSecret) return contents
      if (contents.revoked.includes(newSecret)) throw wrongSecret()
      // Whoever has the old code also knows the secrets of all members.
      return contents.merged({ revoked: [keys.secret, ...contents.invitations] }).withNewKey()
    },
  }
}

/**
 * @param {string} member
 * @returns {Change}
 */
export function invitation(member) {
  return {
    apply(contents) {
      if (contents.invitationOf(member)) return contents
      if (contents.invitations.length >= MEMBERS_MAX) {
        const message = `a key ring has at most ${MEMBERS_MAX} members: remove one first`
        throw new InvalidRequest(message, { code: 'TooManyMembers' })
      }
      return contents.merged({ members: { [randomSecret()]: member } })
    },
  }
}

/**
 * @param {string} member
 * @returns {Change}
 */
export function removal(member) {
  return {
    apply(contents) {
      const { members } = contents
      const revoked = Object.keys(members).filter((secret) => members[secret] === member)
      if (!revoked.length) throw unknownMember(member)
      return contents.merged({ revoked }).withNewKey()
    },
  }
}

/** @param {string} member */
export function unknownMember(member) {
  const message = `nobody named ${JSON.stringify(member)} is invited to this key ring`
  return new InvalidRequest(message, { code: 'UnknownMember' })
}

/**
 * Adds the keys of the server's `rings` to `keys`, and returns what the server has under the
 * current secret. Throws if the device may neither use nor replace the server's ring.
 *
 * @param {Keys} keys
 * @param {Bytes[]} rings
 * @param {Change} change
 */
async function read(keys, rings, { isCreation, newSecret }) {
  // An earlier attempt may have changed the secret, although its response was lost.
  if (newSecret && !keys.contents.revoked.includes(newSecret)) {
    for (const ring of rings) if (await keys.unsealRing(newSecret, ring)) keys.secret = newSecret
  }

  const { current, areAllOpen } = await keys.absorb(rings)
  if (!areAllOpen && isCreation) {
    const message = 'a key ring exists already: open it with its recovery code'
    throw new Conflict(message, { code: 'KeyRingExists' })
  }
  if (!areAllOpen) throw wrongSecret()

  const canWriteBack = keys.role === 'owner' && !keys.isEmpty
  if (!rings.length && !isCreation && !canWriteBack) throw noKeyRing()
  return current
}

/**
 * Returns the transaction that replaces `stored` with `contents`, for the owner and all members.
 *
 * @param {Keys} keys
 * @param {string} secret
 * @param {Contents} contents
 * @param {Contents} stored
 * @param {string} condition
 */
async function operationsFor(keys, secret, contents, stored, condition) {
  const own = await keys.sealRing(secret, 'owner', contents)
  const withoutSecrets = new Contents({ keys: contents.keys })
  const copies = contents.invitations.map(async (secret) => ({
    sortKey: await sortKeyOf(secret, 'member'),
    set: await keys.sealRing(secret, 'member', withoutSecrets),
  }))
  const deletions = stored.invitations.filter((secret) => contents.revoked.includes(secret))
    .map(async (secret) => ({ sortKey: await sortKeyOf(secret, 'member'), delete: true }))

  const sortKey = await sortKeyOf(secret, 'owner')
  return [{ sortKey, set: own, condition }, ...await Promise.all([...copies, ...deletions])]
}

function wrongSecret() {
  const why =
    "it is another ring's secret or was replaced, the context differs, or the ring is damaged"
  return new Denied(`the secret does not open the server's key ring: ${why}`, {
    code: 'WrongSecret',
  })
}
