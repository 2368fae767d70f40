// The name under which a storage keeps a local copy. It contains the user, so that all copies of a
// user can be listed and erased. Earlier libraries read the first three elements of any name.

const NAME_PREFIX = 'troupe-k2v '
const FEED_PREFIX = 'troupe-k2v-feed '

/**
 * @typedef {object} Scope The partitions that a local copy covers.
 * @property {string} key A partition key, or a prefix of partition keys.
 * @property {boolean} isPrefix
 */

/**
 * @param {string} user
 * @param {string} bucket
 * @param {Scope} scope
 */
export function nameOf(user, bucket, { key, isPrefix }) {
  return NAME_PREFIX + JSON.stringify([user, bucket, key, ...(isPrefix ? ['prefix'] : [])])
}

/**
 * Returns the name of a change feed, which belongs to no user.
 *
 * @param {string} feed
 * @param {string} bucket
 * @param {string} prefix
 */
export function feedNameOf(feed, bucket, prefix) {
  return FEED_PREFIX + JSON.stringify([feed, bucket, prefix])
}

/**
 * @param {string} name
 * @param {string} user
 */
export function belongsTo(name, user) {
  return name.startsWith(`${NAME_PREFIX}[${JSON.stringify(user)},`)
}

/**
 * @param {string} name A result of `nameOf` or `feedNameOf`.
 * @returns {Scope & { bucket: string }}
 */
export function parseName(name) {
  const [, bucket, key, kind] = JSON.parse(name.slice(name.indexOf('[')))
  return { bucket, key, isPrefix: kind === 'prefix' || name.startsWith(FEED_PREFIX) }
}
