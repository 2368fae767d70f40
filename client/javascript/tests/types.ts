// Never run: strict TypeScript checks these calls against the package's declarations.

import { Bucket, DELETE, Lock, NEVER, PreconditionFailed, Queue, RateLimit } from 'troupe-k2v'
import type { Change, Credentials, Item, Partition, SlowDown } from 'troupe-k2v'

export async function itemsAreReadAndWritten(items: Partition, signal: AbortSignal) {
  const { token, etag } = await items.set('a', new Uint8Array(1), { expiresIn: 60 })
  await items.setMany({ a: 1, b: { c: null } })
  await items.setMany(new Map([['a', 'x']]), { expiresAt: new Date() })
  await items.insert('a', 'x', { token })
  await items.replace('a', 'x', { etag: (await items.create('b', 0)).etag })
  await items.touch('a', { expiresIn: NEVER })
  await items.update('a', (item) => (item.exists ? item.json(0) + 1 : DELETE))
  await items.resolve('a', async (item) => item.texts().join(''))
  await items.delete('a', { token })
  await items.deleteRange({ all: true })

  const existed: boolean = await items.delete('a', { etag })
  const sums: [number, bigint] = [await items.incr('n'), await items.incr('n', { by: 1n, max: 9 })]
  const changed: Item | undefined = await items.poll('a', token, { timeoutSeconds: 1, signal })
  const [{ before }] = await items.transact([{ sortKey: 'a', get: true, add: 1 }])
  const taken = [await items.pop('a'), ...await items.take({ reverse: true, limit: 2, wait: 1 })]
  for await (const page of items.pages({ pageSize: 2, conflictsOnly: true })) taken.push(...page)
  for await (const key of items.keys({ start: 'b' })) await items.getMany([key])
  return [existed, sums, changed?.value(), before?.text(), await items.presign('a')]
}

export async function aBucketDelegatesAndWatches(credentials: Credentials) {
  const kv = new Bucket({ bucket: 'b', endpoints: ['http://a'], credentials, deadlineSeconds: 1 })
  const issue = () => kv.delegate({ expiresIn: 600, partition: 'a', write: true, storedBytes: 1 })
  const user = new Bucket({ url: 'k2v://a/b', credentials: issue, traceparent: () => undefined })
  await user.write([{ partitionKey: 'p', sortKey: 'a', value: DELETE, condition: 'exists' }])
  await user.read([['p', 'a']])
  for await (const { partitionKey } of kv.partitions({ prefix: 'a' })) {
    await kv.revoke({ partition: partitionKey })
  }
  await kv.revoke('a/')
  await kv.revoke({ subject: 'bob' })
  // @ts-expect-error: the subject is undefined.
  await kv.revoke({ subject: undefined })
  // @ts-expect-error: it names nobody.
  await kv.revoke({})
  // @ts-expect-error: it names both.
  await kv.revoke('a/', { subject: 'bob' })
  // @ts-expect-error: it names both.
  await kv.revoke({ partition: 'a', subject: 'bob' })

  const watches: AsyncGenerator<Change, void>[] = [kv.watch(['a']), kv.watch({ prefix: 'a' })]
  for await (const change of kv.partition('p').watch({ since: undefined, prune: true })) {
    if (change.kind === 'item') return [change.item.sortKey, change.cursor]
    if (change.kind === 'prune') return change.isDeleted('a')
    if (change.kind === 'reset') return change.reason
  }
  return watches
}

export async function workIsCoordinated(items: Partition, deadLetter: Partition) {
  const lock = new Lock(items, 'lock', { lease: 1, onInterruption: (error) => error.requestId })
  const fencingToken: number = await lock.hold((held) => held.fencingToken)
  const held = await lock.acquire({ wait: 0 })
  const queue = new Queue(items, { maxAttempts: 2, deadLetter })
  // @ts-expect-error: `deadLetter` is missing.
  new Queue(items, { maxAttempts: 2 })

  await queue.put(fencingToken, { delay: (await queue.stats()).oldestAge })
  for (const job of await queue.take({ wait: 1, limit: 2 })) {
    await job.retry({ delay: job.attempts })
  }
  for await (const job of queue.jobs({ signal: held.signal })) await job.extend({ lease: 1 })
  return (await new RateLimit(items, { limit: 5, window: 60 }).hit('a', { cost: 2 })).retryAfter
}

export function errorsHaveDetails(error: PreconditionFailed | SlowDown) {
  return error instanceof PreconditionFailed ? error.failed[0].reason : error.retryAfter
}
