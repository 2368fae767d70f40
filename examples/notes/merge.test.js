import assert from 'node:assert/strict'
import { test } from 'node:test'
import { merge } from './public/merge.js'

let seed = 1
const below = (bound) => (seed = (seed * 48271) % 2147483647) % bound

/** Adds, removes, changes and moves lines, except the title. Empty lines make for repetitions. */
function edited(base, side) {
  const lines = [...base]
  for (let edit = below(4); edit >= 0; edit--) {
    const removed = below(3) ? lines.splice(1 + below(lines.length), 1) : []
    lines.splice(1 + below(lines.length), 0, ...[[], removed, [`${side}${edit}`], ['']][below(4)])
  }
  return lines
}

test('a merge has, once, each line that a side added or that both kept, and no other', () => {
  for (let round = 0; round < 5_000; round++) {
    const base = [
      'title',
      ...Array.from({ length: below(7) }, (_, line) => (below(4) ? `old${line}` : '')),
    ]
    const [mine, theirs] = [edited(base, 'mine'), edited(base, 'theirs')]
    const merged = merge(...[base, mine, theirs].map((lines) => lines.join('\n'))).split('\n')
    const stays = (line) =>
      line && (!base.includes(line) || (mine.includes(line) && theirs.includes(line)))
    const story = JSON.stringify({ base, mine, theirs, merged })
    assert.deepEqual(
      merged.filter(Boolean).sort(),
      [...new Set([...mine, ...theirs])].filter(stays).sort(),
      story,
    )
    assert.equal(merged[0], 'title', story)
  }
})

test('lines keep their places', () => {
  const lines = (text) => text?.replaceAll(' ', '\n')
  for (
    const [base, mine, theirs, merged] of [
      ['a b c', 'A b c', 'a b C', 'A b C'],
      ['a b c d', 'b c d a', 'a B c d', 'B c d a'],
      ['a b', 'a mine', 'a theirs', 'a theirs mine'],
      ['a', 'a x', 'a y x', 'a y x'],
      ['a', undefined, 'b', 'b'],
      [undefined, 'a', 'b', 'b a'],
    ]
  ) {
    assert.equal(merge(lines(base), lines(mine), lines(theirs)), lines(merged))
  }
})

test('a new line that both add stays once in each place', () => {
  assert.equal(merge('Mon\nTue', 'Mon\ngym\nTue', 'Mon\nTue\ngym'), 'Mon\ngym\nTue\ngym')
  assert.equal(merge('Mon\nTue', 'Mon\ngym\nTue', 'Mon\ngym'), 'Mon\ngym')
})
