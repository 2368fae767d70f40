// A user's notes in the browser's storage, and their synchronisation with Troupe. This file has all calls to K2V.

import { merge } from './merge.js'
import { Bucket, DELETE, Denied, InvalidRequest, OutcomeUnknown, Unavailable } from './troupe-k2v.js'

const TYPING_PAUSE_MS = 300
const RETRY_PAUSE_MS = 3000
/** The client waits out a short rate limit by itself. A longer one becomes an error, which the page shows. */
const DEADLINE_MS = 15_000

/** A note is `{ text, base }`: `base` is the text that the cluster had last. They differ while an edit is unsent. */
export class Notebook {
  /** Why the last attempt to reach the cluster failed, if it did. */
  error
  /** Whether the watch has caught up with the cluster. */
  isLive = false
  /** Whether the backend has refused the link. That is final. */
  isSignedOut = false
  #link
  #id
  #onChange
  #kv
  #notes
  #changed = new Set()
  #timer

  constructor(link, onChange) {
    this.#link = link
    this.#id = link.split('.')[0]
    this.#onChange = onChange
    // Another tab has changed the storage.
    addEventListener('storage', () => this.#update())
    addEventListener('online', () => this.#update())
    this.#follow()
  }

  ids() {
    const prefix = `${this.#id}/`
    return Object.keys(localStorage).flatMap((key) => (key.startsWith(prefix) ? [key.slice(prefix.length)] : []))
  }

  note(id) {
    return JSON.parse(localStorage.getItem(`${this.#id}/${id}`)) ?? { text: null, base: null }
  }

  unsent() {
    return this.ids().filter((id) => this.note(id).text !== this.note(id).base)
  }

  /** Saves an edit at once, and sends it when it can. `null` deletes the note. */
  edit(id, text) {
    this.#store(id, text, this.note(id).base)
    this.#update()
  }

  /** Returns a new link, whose first session signs the present one out. So a lost answer locks nobody out. */
  newLink() {
    const link = `${this.#id}.${crypto.randomUUID()}`
    localStorage.setItem(`replaces ${link}`, this.#link)
    return link
  }

  #store(id, text, base) {
    if (text === null && base === null) localStorage.removeItem(`${this.#id}/${id}`)
    else localStorage.setItem(`${this.#id}/${id}`, JSON.stringify({ text, base }))
  }

  async #session() {
    const old = localStorage.getItem(`replaces ${this.#link}`)
    const headers = { authorization: `Bearer ${this.#link}`, ...(old && { 'x-sign-out': `Bearer ${old}` }) }
    const response = await fetch('/session', { method: 'POST', headers }).catch(() => undefined)
    if (response?.status === 401) {
      this.isSignedOut = true
      throw new Denied(await response.text())
    }
    if (!response?.ok) throw new Unavailable('the backend does not answer')
    localStorage.removeItem(`replaces ${this.#link}`)
    return response.json()
  }

  /** Learns which notes have changed. The watch reconnects by itself once it was connected. */
  async #follow() {
    const interrupted = (error) => {
      ;[this.isLive, this.error] = [false, error]
      this.#onChange()
    }
    try {
      const { prefix, ...options } = await this.#session()
      // Given a function, the client renews credentials that have expired or were revoked.
      const credentials = async () => (await this.#session()).credentials
      this.#kv = new Bucket({ ...options, credentials, deadline: DEADLINE_MS })
      this.#notes = this.#kv.partition(`${prefix}notes`)
      for await (const change of this.#notes.watch({ onInterruption: interrupted })) {
        if (change.kind === 'item') this.#changed.add(change.item.sortKey)
        if (change.kind === 'reset') for (const id of this.ids()) this.#changed.add(id)
        if (change.kind === 'ready') [this.isLive, this.error] = [true, undefined]
        this.#update()
      }
    } catch (error) {
      interrupted(error)
      if (!this.isSignedOut) setTimeout(() => this.#follow(), RETRY_PAUSE_MS)
    }
  }

  /** Shows the present state, and synchronises after a pause. The lock lets one tab do that at a time. */
  #update(pause = TYPING_PAUSE_MS) {
    const isDone = !this.#changed.size && !this.unsent().length
    if (isDone && this.isLive) this.error = undefined
    this.#onChange()
    if (isDone || !this.#notes || this.isSignedOut) return
    this.#timer ??= setTimeout(async () => {
      const error = await navigator.locks.request(this.#id, () => this.#synchronise()).catch((error) => error)
      ;[this.#timer, this.error] = [undefined, error]
      this.#update(error ? Math.max(RETRY_PAUSE_MS, (error.retryAfter ?? 0) * 1000) : TYPING_PAUSE_MS)
    }, pause)
  }

  /** Returns the error of a note that the cluster refuses, such as one that is too long. */
  async #synchronise() {
    let refusal
    for (const id of this.unsent()) {
      const { text, base } = this.note(id)
      try {
        // If another device writes in between, `update` merges again. Merging twice does no harm, so after an unknown
        // outcome the note simply stays unsent.
        const merged = await this.#notes.update(id, (item) => merge(base, text, textOf(item)) ?? DELETE)
        this.#receive(id, text, merged === DELETE ? null : merged)
      } catch (error) {
        // The other edits go on: a deletion among them may make room.
        if (!(error instanceof InvalidRequest) && error.code !== 'QuotaExceeded') throw error
        refusal = error
      }
    }
    // A change that the watch delivered may be older than a write above, so the notes are read again.
    const ids = [...this.#changed]
    this.#changed.clear()
    try {
      const items = ids.length ? await this.#kv.read(ids.map((id) => [this.#notes.key, id])) : []
      ids.forEach((id, index) => this.#receive(id, this.note(id).base, textOf(items[index])))
    } catch (error) {
      for (const id of ids) this.#changed.add(id)
      throw error
    }
    return refusal
  }

  /** Takes the cluster's text, and keeps what was typed since `sent`. */
  #receive(id, sent, text) {
    this.#store(id, merge(sent, this.note(id).text, text), text)
  }

  /** Whether `error` is only a matter of the connection. */
  get isOffline() {
    return this.error instanceof Unavailable || this.error instanceof OutcomeUnknown
  }
}

/** This page makes no siblings, but another program's plain writes may. */
function textOf(item) {
  return (item?.texts() ?? []).sort().reduce((merged, text) => merge(null, text, merged), null)
}
