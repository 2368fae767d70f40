// Never run: strict TypeScript checks it against the package's declarations.

import type { Partition } from 'troupe-k2v'
import { type ChangeEvent, LocalCopy } from 'troupe-k2v/local-copy'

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
