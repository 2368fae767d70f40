/**
 * A condition variable. Tasks wait until a predicate is true, and each `notify` evaluates the
 * predicates again.
 */
export class Condition {
  #waiters = new Set()

  notify() {
    for (const wake of this.#waiters) wake()
  }

  /**
   * Waits until `test` returns true, and then returns true. Returns false if `timeoutMs` passes
   * first, and throws if `signal` is aborted.
   */
  async until(test, signal, timeoutMs = Infinity) {
    let isLate = false
    let resume
    const wake = () => resume?.()
    const timeOut = () => {
      isLate = true
      wake()
    }
    const timer = timeoutMs < Infinity ? setTimeout(timeOut, timeoutMs) : undefined
    this.#waiters.add(wake)
    signal?.addEventListener('abort', wake)

    try {
      for (;;) {
        signal?.throwIfAborted()
        if (test()) return true
        if (isLate) return false
        await new Promise((resolve) => (resume = resolve))
      }
    } finally {
      clearTimeout(timer)
      this.#waiters.delete(wake)
      signal?.removeEventListener('abort', wake)
    }
  }
}
