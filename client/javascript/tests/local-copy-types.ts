// Never run: strict TypeScript checks it against the package's declarations.

import type { Bucket, Partition } from 'troupe-k2v'
import { type ChangeEvent, ChangeFeed, LocalCopy, mergeFields } from 'troupe-k2v/local-copy'
import { nodeStorage } from 'troupe-k2v/sqlite'

export function aListenerCanBeRemoved(copy: LocalCopy, listener: (event: ChangeEvent) => void) {
  copy.addEventListener('change', listener)
  copy.removeEventListener('change', listener)
}

export async function signingOutNeedsItsUser() {
  const copies = await LocalCopy.listAll({ user: 'ann' })
  await LocalCopy.eraseAll({ user: 'ann', discardUnsent: copies.some(({ unsent }) => unsent > 0) })
  // @ts-expect-error: `user` is missing.
  await LocalCopy.eraseAll({})
}

export async function aCopyNeedsItsUser(partition: Partition) {
  await LocalCopy.open(partition, { user: 'ann' })
  // @ts-expect-error: `user` is missing.
  await LocalCopy.open(partition, {})
}

export async function anEditIsBasedOnAnItem(copy: LocalCopy) {
  const item = await copy.get('milk')
  await copy.set('milk', '2 litres', { basedOn: item })
  await copy.setMany({ milk: '1 litre' }, { basedOn: [item] })
  await copy.update('milk', async (item) => await Promise.resolve(`${item.text()}!`))
  // @ts-expect-error: the base is an item, not its value.
  await copy.delete('milk', { basedOn: '2 litres' })
}

export async function aCopyOfAPrefixNamesItemsByPairs(kv: Bucket) {
  const copy = await LocalCopy.open(kv.prefix('u/ann/'), {
    user: 'ann',
    merge: mergeFields,
    include: (partitionKey) => partitionKey.endsWith('/2026'),
    indexes: {
      byText: { version: 1, keys: (value, { sortKey }) => [[value.text() ?? null, sortKey]] },
    },
  })
  copy.addEventListener('change', ({ keys }) => keys.map(([pk, sk]) => copy.partition(pk).get(sk)))
  const [after] = await copy.index('byText').entries({ prefix: ['tea'], limit: 1 })
  await copy.index('byText').entries({ after })
  await copy.move(['u/ann/a', '1'], ['u/ann/b', '1'])
  // @ts-expect-error: a sort key alone names no item of a prefix.
  await copy.move('1', '2')
}

export async function aFeedIsAcknowledged(kv: Bucket) {
  const feed = await ChangeFeed.open(kv.prefix('u/'), { name: 'a', storage: nodeStorage('a.db') })
  await feed.acknowledge(await feed.next({ limit: 10 }))
}
