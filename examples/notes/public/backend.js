// Calls the backend. The proxy lets only the calls of a signed-in user through.

import { Bucket, Denied } from './libraries.js'

/** The client waits out a short rate limit by itself. A longer one is shown as an error. */
const DEADLINE_SECONDS = 15

/** The server has not answered, not even with an error. */
export class Unreachable extends Error {}

/** Once it is true no call is sent, because each would open a dialog or begin another sign-in. */
export let isSignedOut = false

export async function call(name, body = {}, signal = undefined) {
  if (isSignedOut) throw new Denied('You are not signed in.')
  // A sign-in service redirects to its own site. Following that would fail like a lost network.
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

/** The backend gives its reason as plain text. The proxy or a sign-in service may send a page. */
async function reasonOf(response) {
  const isText = response.headers.get('content-type')?.startsWith('text/plain')
  const reason = isText && await response.text()
  if (reason) return reason
  if (response.status === 403) return 'Your account may not use this site.'
  return `The backend or the sign-in service has failed with status ${response.status}.`
}

/** Makes no request. The client asks for credentials when it has none that are valid. */
export function partitionOf(user, owner, title) {
  const kv = new Bucket({
    bucket: 'notes',
    endpoints: location.origin,
    credentials: ({ signal }) => call('credentials', { owner, title, forUser: user }, signal),
    deadlineSeconds: DEADLINE_SECONDS,
  })
  return kv.partition(`notebooks/${owner}/${title}/notes`)
}
