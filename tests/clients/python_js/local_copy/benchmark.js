// The browser side of benchmark.py. All times are in milliseconds.

import { LocalCopy } from './local-copy.js'
import { Bucket } from './troupe-k2v.js'

const KEYSTROKES = 40
const TYPING_DELAY_MS = 150

export async function measure(options, partitionKeys) {
  const bucket = new Bucket(options)
  const trials = []
  for (const key of partitionKeys) {
    const copy = await LocalCopy.open(bucket.partition(key), { user: 'ann' })
    // The listener of docs/how-to/offline.md.
    copy.addEventListener('change', ({ keys }) => copy.getMany(keys))
    trials.push({ copy, figures: await firstSync(copy), keystrokes: [] })
  }

  // In turns, so that the machine's load is the same for all sizes.
  for (let count = 0; count < KEYSTROKES; count++) {
    for (const { copy, keystrokes } of trials) {
      keystrokes.push(await timed(() => copy.set('typed', count).then(() => copy.get('typed'))))
      await pause()
    }
  }
  return trials.map(({ figures, keystrokes }) => ({ ...figures, keystroke: summaryOf(keystrokes) }))
}

async function firstSync(copy) {
  const calls = [
    () => copy.get('000500'),
    () => copy.entries({ prefix: '000', limit: 50 }),
    () => copy.set('typed', Math.random()),
  ]
  const began = performance.now()
  const waits = []
  let heapBytes = 0

  while (copy.status.progress) {
    waits.push(await timed(calls[waits.length % calls.length]))
    heapBytes = Math.max(heapBytes, performance.memory.usedJSHeapSize)
    await pause()
  }
  return {
    'first sync': `${((performance.now() - began) / 1000).toFixed(1)} s, heap ${
      heapBytes >> 20
    } MiB`,
    'local call meanwhile': summaryOf(waits),
  }
}

function summaryOf(times) {
  times.sort((a, b) => a - b)
  const at = (share) => Math.round(times[Math.ceil(share * times.length) - 1])
  return `median ${at(0.5)} ms, 99 % ${at(0.99)} ms, longest ${at(1)} ms of ${times.length}`
}

async function timed(call) {
  const began = performance.now()
  await call()
  return performance.now() - began
}

function pause() {
  return new Promise((resolve) => setTimeout(resolve, TYPING_DELAY_MS))
}
