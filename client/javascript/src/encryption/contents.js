// What a key ring contains. Contents only grow, so two versions of a ring merge by their union.
// They are sealed and stored as this JSON, with all bytes in hex:
//
//   {"keys": {"ID": {"generation": 1, "key": "KEY"}}, "members": {"SECRET": "bob"}, "revoked": ["SECRET"]}

import { decodeText, hex, randomBytes } from '../encoding.js'
import { KEY_ID_BYTES } from './cipher.js'

/**
 * @typedef {object} DataKey
 * @property {number} generation New values use the key with the highest generation. A key of
 *   generation 0 only decrypts.
 * @property {string} key
 */

/**
 * The maximum number of current members. One transaction writes all their copies of the ring, and
 * its 16 MiB then leave room for about 700 keys.
 */
export const MEMBERS_MAX = 200

/** The contents of a key ring. They are immutable: methods return new contents. */
export class Contents {
  /**
   * @param {object} fields
   * @param {Record<string, DataKey>} [fields.keys] The keys by their ids.
   * @param {Record<string, string>} [fields.members] The name of each member who was ever invited,
   *   by the secret of the invitation.
   * @param {string[]} [fields.revoked] The invitations that have ended, and the former recovery
   *   codes.
   */
  constructor({ keys = {}, members = {}, revoked = [] } = {}) {
    this.keys = keys
    this.members = members
    this.revoked = revoked
  }

  /**
   * Returns undefined if `json` is malformed, or if a generation exceeds the number of keys.
   * Otherwise a thief of the recovery code could add a key that no later key can succeed.
   *
   * @param {Uint8Array} json
   */
  static parse(json) {
    try {
      const contents = new Contents(JSON.parse(decodeText(json)))
      const keys = Object.values(contents.keys)
      const isValid = keys.every(({ generation }) => {
        return Number.isInteger(generation) && generation >= 0 && generation <= keys.length
      })
      return isValid ? new Contents().merged(contents) : undefined
    } catch {
      return undefined
    }
  }

  /** The ids of the keys that may encrypt, oldest first. */
  get trustedIds() {
    const ids = Object.keys(this.keys).filter((id) => this.keys[id].generation > 0).sort()
    return ids.sort((one, other) => this.keys[one].generation - this.keys[other].generation)
  }

  /** The secrets of the members whose invitations have not ended. */
  get invitations() {
    return Object.keys(this.members).filter((secret) => !this.revoked.includes(secret)).sort()
  }

  get formerCodes() {
    return this.revoked.filter((secret) => !(secret in this.members))
  }

  /** @param {string} member */
  invitationOf(member) {
    return this.invitations.find((secret) => this.members[secret] === member)
  }

  /** @param {Contents} other */
  includes(other) {
    /** @type {(entry: [string, DataKey]) => boolean} */
    const hasKey = ([id, { generation }]) => this.keys[id]?.generation >= generation
    return Object.entries(other.keys).every(hasKey) &&
      Object.keys(other.members).every((secret) => secret in this.members) &&
      other.revoked.every((secret) => this.revoked.includes(secret))
  }

  /** @param {Partial<Pick<Contents, 'keys' | 'members' | 'revoked'>>} other */
  merged({ keys = {}, members = {}, revoked = [] }) {
    const union = { ...this.keys }
    for (const [id, added] of Object.entries(keys)) {
      // A thief may have chosen the bytes of a distrusted key.
      const isReplaced = union[id]?.generation === 0 && added.generation > 0
      const { key, generation } = isReplaced ? added : union[id] ?? added
      union[id] = { generation: Math.max(generation, added.generation), key }
    }
    return new Contents({
      keys: union,
      members: { ...this.members, ...members },
      revoked: [...new Set([...this.revoked, ...revoked])],
    })
  }

  withNewKey() {
    const newest = Math.max(0, ...Object.values(this.keys).map(({ generation }) => generation))
    const key = { generation: newest + 1, key: hex(randomBytes(32)) }
    return this.merged({ keys: { [hex(randomBytes(KEY_ID_BYTES))]: key } })
  }

  /**
   * Returns what may be taken from a ring that a former recovery code has sealed. A thief may have
   * written that ring, so its keys only decrypt, and its members are ignored.
   */
  distrusted() {
    const keys = Object.entries(this.keys).map(([id, { key }]) => [id, { generation: 0, key }])
    return new Contents({ keys: Object.fromEntries(keys) })
  }
}
