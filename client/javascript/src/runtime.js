// What a runtime offers beyond the web platform. Nothing of it is imported, so pages need no build
// step, and bundlers no polyfill.

const { process, navigator } = globalThis

/** A module of Node.js 20.16 and newer, or of a runtime that imitates it. Otherwise undefined. */
export function builtin(name) {
  return process?.versions?.node ? process.getBuiltinModule?.(name) : undefined
}

/** Whether this is Node.js itself. Before version 21 it has no `navigator`. */
export const IS_NODE = Boolean(builtin('process')) &&
  (!navigator || /^Node\.js/.test(navigator.userAgent))

const scheduler = builtin('timers/promises')?.scheduler

/**
 * Resolves once the event loop has handled the events that are ready. It uses no timer and no
 * `setImmediate`, because an application's tests may fake these, and hidden tabs delay timers.
 */
export function endOfTurn() {
  if (scheduler?.yield) return scheduler.yield()
  if (!globalThis.MessageChannel) return Promise.resolve()

  return new Promise((resolve) => {
    const { port1, port2 } = new MessageChannel()
    port1.onmessage = () => {
      // An open port would keep a script from exiting.
      port1.close()
      port2.close()
      resolve()
    }
    port2.postMessage(null)
  })
}

/**
 * Like `setTimeout`, but out of the reach of libraries that fake timers. It returns the function that
 * cancels it. Most pages have no shared memory, and there it never fires.
 */
export function realTimer(callback, ms) {
  if (!globalThis.SharedArrayBuffer || !Atomics.waitAsync || !globalThis.MessageChannel) {
    return () => {}
  }

  // The wait itself would not keep a script from exiting, but an open port does.
  const { port1 } = new MessageChannel()
  port1.onmessage = () => {}
  const cell = new Int32Array(new SharedArrayBuffer(4))
  Atomics.waitAsync(cell, 0, 0, ms).value.then((outcome) => outcome === 'timed-out' && callback())
  return () => {
    port1.close()
    Atomics.notify(cell, 0)
  }
}
