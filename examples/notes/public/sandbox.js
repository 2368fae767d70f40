// A member of a notebook can store any bytes, and Yjs trusts its input: a crafted value takes it
// minutes, or leaves a document half changed. So a worker, which can be stopped, reads each first.

/** A merge gets two seconds. They are counted in ticks, so that a device's sleep does not count. */
const TICK_MS = 100
const TICKS_MAX = 20

/** A value is damaged, or takes too long. */
export class Unreadable extends Error {}

/** It starts with the page, because the network may be gone by the first edit. */
let starting = start()
let lastMerge = starting.catch(() => {})

/** Returns one value with the edits of all. It is safe to apply to the document of the first. */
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

/** Returns nothing if the time runs out. */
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
