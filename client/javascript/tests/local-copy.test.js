// Tests the rules of a local copy that the shared vectors define for JavaScript and Rust.

import assert from 'node:assert/strict'
import { Buffer } from 'node:buffer'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { InvalidRequest } from 'troupe-k2v'
import { KEEP_BOTH, mergeFields } from 'troupe-k2v/local-copy'

const internal = (path) => import(new URL(`src/${path}`, import.meta.resolve('troupe-k2v')))
const { encodeEntry, encodeKey, keyOfEntry } = await internal('local-copy/index-keys.js')
const { Content, encodeValue } = await internal('values.js')

function vectors(name) {
  const text = readFileSync(new URL(`../../../tests/vectors/${name}.json`, import.meta.url), 'utf8')
  return JSON.parse(text, (_, value) => (value?.number ? Number(value.number) : value))
}

const hex = (bytes) => Buffer.from(bytes, 'latin1').toString('hex')

test('index keys have the shared encoding, and are decoded again', () => {
  const { keys, aliases, refused, entries } = vectors('index-keys')
  for (const each of [...keys, ...aliases]) assert.equal(hex(encodeKey(each.key)), each.hex)
  for (const each of entries) assert.equal(hex(encodeEntry(each)), each.hex)
  for (const { key } of keys) {
    assert.deepEqual(keyOfEntry(encodeEntry({ key, partitionKey: 'p', sortKey: 's' })), key)
  }
  for (const key of [...refused, 'text', [undefined], [[]], [1n], ['\ud800'], Array(1)]) {
    assert.throws(() => encodeKey(key), InvalidRequest)
  }
})

test('mergeFields gives the shared results', () => {
  const contentOf = (text) => new Content('p', { sk: 's', v: text ? [encodeValue(text)] : [] })
  for (
    const { name, base, local, remote, merged, isBaseUnknown } of vectors('merge-fields').cases
  ) {
    const ancestor = Object.assign(contentOf(base), { isUnknown: Boolean(isBaseUnknown) })
    for (const sides of [[local, remote], [remote, local]]) {
      assert.equal(mergeFields(ancestor, ...sides.map(contentOf)), merged ?? KEEP_BOTH, name)
    }
  }
})
