// Turns the page's link into the user's partition, with credentials from the backend.

import { Bucket, Denied, Unavailable } from './troupe-k2v.js'

/** The client waits out a short rate limit by itself. A longer one becomes an error, which the page shows. */
const DEADLINE_MS = 15_000

/** Only a link's first use needs a connection. `onSignOut` is called once the backend refuses the link. */
export async function partitionOf(link, onSignOut) {
  async function session() {
    const old = localStorage.getItem(`replaces ${link}`)
    const headers = { authorization: `Bearer ${link}`, ...(old && { 'x-sign-out': `Bearer ${old}` }) }
    const response = await fetch('/session', { method: 'POST', headers }).catch(() => undefined)
    if (response?.status === 401) {
      onSignOut()
      throw new Denied(await response.text())
    }
    if (!response?.ok) throw new Unavailable('the backend does not answer')
    const { credentials, ...place } = await response.json()
    localStorage.setItem(`place ${link}`, JSON.stringify(place))
    localStorage.removeItem(`replaces ${link}`)
    return credentials
  }

  if (!localStorage.getItem(`place ${link}`)) await session()
  const { prefix, ...options } = JSON.parse(localStorage.getItem(`place ${link}`))
  // Given a function, the client renews credentials that have expired or were revoked.
  return new Bucket({ ...options, credentials: session, deadline: DEADLINE_MS }).partition(`${prefix}notes`)
}

/** Returns a new link, whose first session signs the present one out. So a lost answer locks no user out. */
export function successorOf(link) {
  const successor = `${link.split('.')[0]}.${crypto.randomUUID()}`
  localStorage.setItem(`replaces ${successor}`, link)
  return successor
}
