// The error classes. An error's class tells the caller whether the request may have been applied.

export class K2VError extends Error {
  name = 'K2VError'

  /**
   * @param {string} message
   * @param {{ code?: string, status?: number, cause?: unknown }} [details]
   */
  constructor(message, { code = '', status, ...options } = {}) {
    super(message, options)
    this.code = code
    this.status = status
  }
}

export class InvalidRequest extends K2VError {
  name = 'InvalidRequest'
}

export class Denied extends K2VError {
  name = 'Denied'
}

export class PreconditionFailed extends K2VError {
  name = 'PreconditionFailed'

  constructor(message, failed) {
    super(message, { code: 'PreconditionFailed', status: 412 })
    this.failed = failed
  }
}

export class Unavailable extends K2VError {
  name = 'Unavailable'
}

export class SlowDown extends Unavailable {
  name = 'SlowDown'

  constructor(message, retryAfter) {
    super(message, { code: 'SlowDown', status: 429 })
    this.retryAfter = retryAfter
  }
}

export class OutcomeUnknown extends K2VError {
  name = 'OutcomeUnknown'
}

export class Conflict extends K2VError {
  name = 'Conflict'
}

export class LeaseLost extends K2VError {
  name = 'LeaseLost'
}

export class LockTimeout extends K2VError {
  name = 'LockTimeout'
}

export class LockLost extends K2VError {
  name = 'LockLost'
}

/**
 * Returns whether `error` indicates an outage, so that a retry on another node may succeed. Rate
 * limiting (429), full storage (507) and `ResponseTooLarge` do not count.
 */
export function isTransient(error) {
  const isFailure = error instanceof Unavailable || error instanceof OutcomeUnknown
  return isFailure && ![429, 507].includes(error.status) && error.code !== 'ResponseTooLarge'
}

/**
 * Returns the failed item if `error` is a `PreconditionFailed` for exactly one item with this
 * `reason`. Otherwise rethrows `error`.
 */
export function refusedFor(reason, error) {
  if (
    error instanceof PreconditionFailed && error.failed.length === 1 &&
    error.failed[0].reason === reason
  ) return error.failed[0]
  throw error
}
