// The page's client for the backend. The proxy forwards calls only from signed-in users.

import { Bucket, Denied } from './libraries.js'

/**
 * The deadline of a K2V request. The client retries a rate-limited request until this deadline, and
 * the page shows an error after that.
 */
const DEADLINE_SECONDS = 15

/** Thrown if the server sent no response at all, not even an error response. */
export class Unreachable extends Error {}

/**
 * Whether the server has asked the user to sign in. Once this is true, no more calls are sent,
 * because each call would open a password dialog or start another sign-in.
 */
export let isSignedOut = false

export async function call(name, body = {}, signal = undefined) {
  if (isSignedOut) throw new Denied('You are not signed in.')
  // Do not follow redirects. A sign-in service redirects to its own site, and following that
  // redirect would fail with the same error as a network outage.
  const request = { method: 'POST', body: JSON.stringify(body), redirect: 'manual', signal }
  const response = await fetch(`/api/${name}`, request).catch((cause) => {
    throw new Unreachable('The server cannot be reached.', { cause })
  })
  if (response.ok) return response.json()

  isSignedOut ||= response.status === 401 || response.type === 'opaqueredirect'
  if (isSignedOut) throw new Denied('You are not signed in.')
  const message = await reasonOf(response)
  throw response.status === 403 ? new Denied(message, { code: 'NotShared' }) : new Error(message)
}

/**
 * Returns the message to show for an error response. The backend sends its reason as plain text,
 * but the proxy or a sign-in service may send an HTML page.
 */
async function reasonOf(response) {
  const isText = response.headers.get('content-type')?.startsWith('text/plain')
  const reason = isText && await response.text()
  if (reason) return reason
  if (response.status === 403) return 'Your account may not use this site.'
  return `The backend or the sign-in service has failed with status ${response.status}.`
}

/**
 * Returns a client whose credentials cover `access`, which is a `scope` or the `owner` and `title`
 * of a notebook. The client fetches credentials whenever it has no valid credentials.
 */
export function bucketFor(user, access) {
  return new Bucket({
    bucket: 'notes',
    endpoints: location.origin,
    credentials: ({ signal }) => call('credentials', { ...access, forUser: user }, signal),
    deadlineSeconds: DEADLINE_SECONDS,
  })
}
