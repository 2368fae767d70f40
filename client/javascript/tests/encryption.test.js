// Tests `KeyRing` with the shared vectors, and on a cluster. tests/clients/python_js/cluster.py
// provides the cluster. The scenarios of a local copy test rollbacks and a dishonest server.

import assert from 'node:assert/strict'
import { Buffer } from 'node:buffer'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { Bucket } from 'troupe-k2v'
import { KeyRing } from 'troupe-k2v/encryption'

const VECTORS = new URL('../../../tests/vectors/encryption.json', import.meta.url)
const vectors = JSON.parse(readFileSync(VECTORS, 'utf8'))
const kv = Bucket.fromEnv()

const bytes = (hex) => new Uint8Array(Buffer.from(hex, 'hex'))
const newPrefix = () => `${crypto.randomUUID()}/`

async function canRead(reader, writer) {
  const value = await writer.seal('p', 's', 'tea')
  return await reader.unseal('p', 's', value).then(() => true, () => false)
}

test('the owner and a member read the shared vectors', async () => {
  for (const { secret, sortKey, ring: stored } of vectors.holders) {
    await kv.partition(`${vectors.prefix}~keys`).set(sortKey, bytes(stored))
    const ring = await KeyRing.open(kv, vectors.prefix, secret, { context: vectors.bucket })
    const unseal = (it) => ring.unseal(it.partitionKey, it.sortKey, bytes(it.value))

    assert.equal(ring.secret, secret)
    assert.deepEqual((await ring.seal('p', 's', '')).slice(1, 9), bytes(vectors.newestKeyId))
    for (const it of vectors.values) assert.deepEqual(await unseal(it), bytes(it.plaintext))
    for (const it of vectors.unreadable) {
      await assert.rejects(unseal(it), { name: 'Conflict', code: 'Unreadable' }, it.why)
    }
    for (const [text, name] of Object.entries(vectors.names)) {
      assert.equal(await ring.name(text), name)
    }
    if (sortKey !== 'ring') continue
    assert.deepEqual(await ring.members(), vectors.members)
    assert.equal(await ring.invite('bob'), vectors.holders[1].secret)
  }

  for (const spelling of vectors.spellings) {
    assert.equal(new KeyRing(kv, '', spelling).secret, vectors.holders[0].secret)
  }
  for (const mistake of [...vectors.mistyped, undefined, null]) {
    assert.throws(() => new KeyRing(kv, '', mistake), { code: 'MistypedSecret' })
  }
})

test('simultaneous creations and rotations lose no key', async () => {
  const prefix = newPrefix()
  assert.throws(() => new KeyRing(kv, 'u/ann', KeyRing.newSecret()), /must end with a separator/)
  await assert.rejects(KeyRing.open(kv, prefix, KeyRing.newSecret()), { code: 'NoKeyRing' })
  const creations = await Promise.allSettled([1, 2, 3].map(() => KeyRing.create(kv, prefix)))
  const failures = creations.flatMap(({ reason }) => reason?.code ?? [])
  assert.deepEqual(failures, ['KeyRingExists', 'KeyRingExists'])
  await assert.rejects(KeyRing.open(kv, prefix, KeyRing.newSecret()), { code: 'WrongSecret' })

  const { secret } = creations.find(({ value }) => value).value
  const values = await Promise.all([1, 2, 3].map(async () => {
    const device = await KeyRing.create(kv, prefix, { secret })
    await device.rotate()
    return await device.seal('p', 's', 'tea')
  }))
  const newDevice = new KeyRing(kv, prefix, secret)
  for (const value of values) {
    assert.equal(Buffer.from(await newDevice.unseal('p', 's', value)).toString(), 'tea')
  }
})

test('a removed member and a former code read no later value', async () => {
  const prefix = newPrefix()
  const owner = await KeyRing.create(kv, prefix)
  const bob = await KeyRing.open(kv, prefix, await owner.invite('bob'))
  const cem = await KeyRing.open(kv, prefix, await owner.invite('cem'))
  const thief = await KeyRing.open(kv, prefix, owner.secret)
  const name = await bob.name('milk')
  await assert.rejects(bob.remove('cem'), { code: 'NotOwner' })
  await assert.rejects(owner.remove('Bob'), { code: 'UnknownMember' })

  await owner.remove('bob')
  assert.deepEqual([await canRead(bob, cem), await canRead(cem, owner)], [false, true])
  await assert.rejects(bob.seal('p', 's', 'tea'), { code: 'NoKeyRing' })

  await owner.changeSecret(KeyRing.newSecret())
  assert.deepEqual([await canRead(thief, owner), await canRead(cem, owner)], [false, false])
  await assert.rejects(thief.rotate(), { code: 'WrongSecret' })
  assert.equal(await new KeyRing(kv, prefix, owner.secret).name('milk'), name)
})
