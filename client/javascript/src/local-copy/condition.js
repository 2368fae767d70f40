/** A condition variable: tasks wait until a test holds, which is tried at each `notify`. */
export class Condition {
  #waiters = new Set()

  notify() {
    for (const wake of this.#waiters) wake()
  }

  /** True when `test` holds, and false if `timeoutMs` passes first. */
  async until(test, signal, timeoutMs = Infinity) {
    let isLate = false
    let resume
    const wake = () => resume()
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
