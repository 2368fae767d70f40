// Merges the values of notes in a web worker. A member of a notebook can store any bytes, and Yjs
// trusts its input: a crafted value can keep Yjs busy for minutes, or leave a document partly
// changed. Each value is therefore first read in a worker, which can be terminated.

/**
 * A merge times out after two seconds. The time is counted in timer ticks, so that time during
 * which the device sleeps does not count.
 */
const TICK_MS = 100
const TICKS_MAX = 20

/** Thrown if a value is damaged, or if merging it times out. */
export class Unreadable extends Error {}

/**
 * A promise of the worker. The worker starts when the page loads, because the device may be offline
 * by the first edit.
 */
let starting = start()
let lastMerge = starting.catch(() => {})

/**
 * Merges `values`, and returns the `value` to store, and a Yjs `update` with all their edits. The
 * update is safe to apply to the document that the first value came from.
 */
export function mergeValues(values) {
  const merging = lastMerge.then(() => mergeInWorker(values))
  lastMerge = merging.catch(() => {})
  return merging
}

async function mergeInWorker(values) {
  starting = starting.catch(start)
  const worker = await starting
  const answer = await ask(worker, values)
  if (answer?.merged) return answer.merged

  if (!answer) {
    worker.terminate()
    starting = start()
  }
  throw new Unreadable(`A note cannot be read: ${answer?.problem ?? 'it takes too long'}.`)
}

function start() {
  const worker = new Worker(new URL('yjs-worker.js', import.meta.url), { type: 'module' })
  return new Promise((resolve, reject) => {
    worker.onmessage = () => resolve(worker)
    worker.onerror = () => reject(new Error('A part of the page could not be loaded.'))
  })
}

/** Sends `values` to the worker and returns its reply, or `undefined` after the timeout. */
function ask(worker, values) {
  const { promise, resolve } = Promise.withResolvers()
  let ticks = 0
  const timer = setInterval(() => {
    if (++ticks === TICKS_MAX) resolve()
  }, TICK_MS)

  worker.onmessage = ({ data }) => resolve(data)
  worker.postMessage(values)
  return promise.finally(() => clearInterval(timer))
}
