// Access to runtime features beyond the web platform. No Node.js module is imported statically, so
// web pages need no build step, and bundlers need no polyfills.

import { InvalidRequest } from './errors.js'

const { process, navigator } = globalThis

/** The functions `digest` and `getRandomValues` that the application has supplied, if any. */
let suppliedCrypto

export function setCrypto(crypto) {
  if ([crypto?.digest, crypto?.getRandomValues].some((each) => typeof each !== 'function')) {
    throw new InvalidRequest('setCrypto takes an object with `digest` and `getRandomValues`')
  }
  suppliedCrypto = crypto
}

/**
 * Returns the object that has the function `name`, which is `'digest'`, `'encrypt'` or
 * `'getRandomValues'`. Throws if the runtime lacks it.
 */
export function cryptoFor(name) {
  const { crypto } = globalThis
  const owner = suppliedCrypto ?? (name === 'getRandomValues' ? crypto : crypto?.subtle)
  if (owner?.[name]) return owner
  throw new InvalidRequest(
    'Web Crypto is missing: a page must come from https or localhost, Node.js must be 20 or ' +
      'newer, and React Native needs `setCrypto` with ' + `\`${name}\``,
  )
}

/** Throws if the runtime has the incomplete `AbortSignal` of React Native before version 0.87. */
export function checkAbortSignal() {
  if (globalThis.AbortSignal?.timeout && AbortSignal.prototype.throwIfAborted) return
  throw new InvalidRequest(
    '`AbortSignal.timeout` or `throwIfAborted` is missing: React Native must be 0.87 or newer',
  )
}

export const IS_REACT_NATIVE = navigator?.product === 'ReactNative'

/**
 * Returns the built-in module `name` in Node.js 20.16 or newer, or in a compatible runtime. Returns
 * undefined elsewhere.
 */
export function builtin(name) {
  return process?.versions?.node ? process.getBuiltinModule?.(name) : undefined
}

/**
 * Whether the runtime is Node.js 20.16 or newer, rather than a compatible runtime. Before version
 * 21, Node.js has no `navigator`.
 */
export const IS_NODE = Boolean(builtin('process')) &&
  (!navigator || /^Node\.js/.test(navigator.userAgent))

/**
 * Returns whether requests to `origin` are subject to CORS, so that the browser sends a preflight
 * request first. Only pages and their workers have a location.
 */
export function isCrossOrigin(origin) {
  const page = globalThis.location?.origin
  return Boolean(page) && page !== origin
}

const scheduler = builtin('timers/promises')?.scheduler

/**
 * Resolves once the event loop has handled the events that are ready. Uses neither a timer nor
 * `setImmediate`, because an application's tests may fake them, and hidden tabs delay timers.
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
 * Calls `callback` after `ms`, like `setTimeout`, but is not affected by libraries that fake
 * timers. Returns a function that cancels the timer. The timer never fires without
 * `SharedArrayBuffer`, which most web pages lack.
 */
export function realTimer(callback, ms) {
  if (!globalThis.SharedArrayBuffer || !Atomics.waitAsync || !globalThis.MessageChannel) {
    return () => {}
  }

  // `waitAsync` does not keep the process alive, but an open port does.
  const { port1 } = new MessageChannel()
  port1.onmessage = () => {}
  const cell = new Int32Array(new SharedArrayBuffer(4))
  Atomics.waitAsync(cell, 0, 0, ms).value.then((outcome) => outcome === 'timed-out' && callback())
  return () => {
    port1.close()
    Atomics.notify(cell, 0)
  }
}
