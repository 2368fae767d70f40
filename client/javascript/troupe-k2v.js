// @ts-self-types="./troupe-k2v.d.ts"
// A client for the K2V API of Troupe. troupe-k2v.d.ts documents everything that is exported.

export { DELETE, NEVER } from './src/arguments.js'
export { Bucket } from './src/bucket.js'
export {
  Conflict,
  Denied,
  InvalidRequest,
  K2VError,
  LeaseLost,
  LockLost,
  LockTimeout,
  OutcomeUnknown,
  PreconditionFailed,
  SlowDown,
  Unavailable,
} from './src/errors.js'
export { Lock } from './src/lock.js'
export { Queue } from './src/queue.js'
export { RateLimit } from './src/rate-limit.js'
export { setCrypto } from './src/runtime.js'
export { Signer } from './src/signer.js'
