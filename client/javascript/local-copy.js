// @ts-self-types="./local-copy.d.ts"
// Local copies of partitions. local-copy.d.ts documents the exports, and client/local-copies.md
// explains the rules, which the Rust local copy also follows. The modules in src/local-copy/ are:
//
//   copy, items, feed, replica           the public classes, and an open copy in one tab
//   record, receipt, merges              the rules for one item, without I/O
//   editor, seen, groups, moves          the application's edits, and what they are based on
//   indexes, index-keys, reads           the application's queries
//   disk, commit, step, state            atomic changes, which all tabs share
//   rows, database, stores/              what is stored, in IndexedDB or SQLite
//   names, stored                        all local copies of a user
//   leadership, syncer, session          the leader, which is the one tab that syncs
//   directory, visit, tag-watch          which partitions of a prefix the leader syncs
//   sender, planner, turns, batches      sending local edits to the server
//   receiver, intake, position, history  storing the server's changes on disk
//   encryption                           the key ring, and values as the server has them
//   network, own-watch, shared-stream    the connections that receive these changes

import { checkCount, checked } from './src/arguments.js'
import { InvalidRequest } from './src/errors.js'
import { Copy, PrefixCopy } from './src/local-copy/copy.js'
import { Disk } from './src/local-copy/disk.js'
import { checkNotRing, encryptionFor } from './src/local-copy/encryption.js'
import { definitionsOf } from './src/local-copy/indexes.js'
import { RECEIPT_UNUSED_MIN_SECONDS } from './src/local-copy/limits.js'
import { nameOf } from './src/local-copy/names.js'
import { removeReceipts } from './src/local-copy/remote.js'
import { Replica } from './src/local-copy/replica.js'
import { eraseStored, listStored } from './src/local-copy/stored.js'
import { browserStorage } from './src/local-copy/stores/indexed-db.js'
import { callerOf, Prefix } from './src/prefix.js'

export { ChangeFeed } from './src/local-copy/feed.js'
export { mergeFields } from './src/local-copy/merge-fields.js'
export { KEEP_BOTH } from './src/local-copy/merges.js'

export class LocalCopy extends Copy {
  #items

  static async open(source, options) {
    checkCount('LocalCopy.open', arguments, 2)
    const { bucket } = callerOf(source, 'LocalCopy.open')
    const scope = { key: source.key, isPrefix: source instanceof Prefix }
    const names = ['merge', 'indexes', 'newestFirst', 'encryption']
    if (scope.isPrefix) names.push('include')
    const { user, storage, ...rest } = checkedWithUser('LocalCopy.open', options, names)
    const encryption = encryptionFor(rest, scope.key)
    const settings = { ...rest, scope, indexes: definitionsOf(rest.indexes), encryption }
    if (encryption && !scope.isPrefix) checkNotRing(scope.key)

    const disk = await Disk.open(storage, nameOf(user, bucket, scope), settings)
    const replica = new Replica(source, disk)
    return scope.isPrefix ? new PrefixCopy(replica) : new LocalCopy(replica)
  }

  static async listAll(options) {
    checkCount('listAll', arguments, 1)
    const { user, storage } = checkedWithUser('listAll', options, [])
    return await listStored(storage, user)
  }

  static async eraseAll(options) {
    checkCount('eraseAll', arguments, 1)
    const { user, storage, discardUnsent } = checkedWithUser('eraseAll', options, ['discardUnsent'])
    await eraseStored(storage, user, discardUnsent)
  }

  static async removeReceipts(partition, options) {
    checkCount('removeReceipts', arguments, 2)
    const { unusedFor = 0, signal } = checked('removeReceipts', options, ['unusedFor', 'signal'])
    if (unusedFor < RECEIPT_UNUSED_MIN_SECONDS) {
      const rule = `\`unusedFor\` must be at least ${RECEIPT_UNUSED_MIN_SECONDS} seconds`
      throw new InvalidRequest(`${rule}: a device that is in use needs its receipt`)
    }
    return await removeReceipts(partition, unusedFor, signal)
  }

  constructor(replica) {
    super(replica)
    this.#items = replica.itemsOf(replica.scope.key)
  }

  get(...parameters) {
    return this.#items.get(...parameters)
  }

  getMany(...parameters) {
    return this.#items.getMany(...parameters)
  }

  entries(...parameters) {
    return this.#items.entries(...parameters)
  }

  set(...parameters) {
    return this.#items.set(...parameters)
  }

  setMany(...parameters) {
    return this.#items.setMany(...parameters)
  }

  delete(...parameters) {
    return this.#items.delete(...parameters)
  }

  update(...parameters) {
    return this.#items.update(...parameters)
  }

  revert(...parameters) {
    return this.#items.revert(...parameters)
  }

  discardUnreadable(...parameters) {
    return this.#items.discardUnreadable(...parameters)
  }
}

/** Validates the options `names`, `user` and `storage`, and supplies the default storage. */
function checkedWithUser(method, options, names) {
  const present = checked(method, options, ['user', ...names, 'storage'])
  if (!present.user) {
    const why = "otherwise this browser's next user would send the edits of the last"
    throw new InvalidRequest(`${method} needs \`user\`, the id of who is signed in: ${why}`)
  }
  return { ...present, storage: present.storage ?? browserStorage() }
}
