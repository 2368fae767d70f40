// Locks and channels for the users of a storage within one process. They do for it what Web Locks
// and `BroadcastChannel` do for the tabs of a browser, which React Native lacks.

/**
 * @typedef {import('./store.js').Channel} Channel
 * @typedef {{ grant: () => void, lose: () => void }} Request
 */

export class Locks {
  /** @type {Map<string, Request[]>} The requests for each lock. The first one holds it. */
  #queues = new Map()

  /** @type {import('./store.js').Storage['lock']} */
  request(name, { signal, steal }, hold) {
    const queue = this.#queues.get(name) ?? []
    this.#queues.set(name, queue)

    return new Promise((resolve, reject) => {
      signal?.throwIfAborted()
      const leave = () => {
        const at = queue.indexOf(request)
        if (at >= 0) queue.splice(at, 1)
        if (at === 0) queue[0]?.grant()
        if (at >= 0 && !queue.length) this.#queues.delete(name)
      }
      const giveUp = () => {
        leave()
        reject(abortError())
      }
      /** @type {Request} */
      const request = {
        grant() {
          signal?.removeEventListener('abort', giveUp)
          Promise.resolve().then(hold).finally(leave).then(resolve, reject)
        },
        lose: () => reject(abortError()),
      }

      signal?.addEventListener('abort', giveUp)
      if (steal) queue.splice(0, 1, request)[0]?.lose()
      else queue.push(request)
      if (queue[0] === request) request.grant()
    })
  }
}

export class Channels {
  /** @type {Map<Channel, string>} The name of each open channel. */
  #open = new Map()

  /**
   * @param {string} name
   * @returns {Channel}
   */
  open(name) {
    const open = this.#open
    /** @type {Channel} */
    const channel = {
      onmessage: null,
      postMessage(data) {
        for (const [other, otherName] of open) {
          if (other === channel || otherName !== name) continue
          Promise.resolve().then(() => open.has(other) && other.onmessage?.({ data }))
        }
      },
      close: () => void open.delete(channel),
    }
    open.set(channel, name)
    return channel
  }
}

function abortError() {
  return Object.assign(new Error('the lock was stolen or given up'), { name: 'AbortError' })
}
