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
