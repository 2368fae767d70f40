// Calls the backend. The browser asks for the password, and the proxy checks it.

import { Bucket, Denied } from './libraries.js'

/** The client waits out a short rate limit by itself. A longer one is shown as an error. */
const DEADLINE_SECONDS = 15

/** Once the user has declined to sign in, no further call opens the browser's dialog. */
export let isSignedOut = false

export async function call(name, body = {}, signal = undefined) {
  if (isSignedOut) throw new Denied('You are not signed in.')
  const request = { method: 'POST', body: JSON.stringify(body), signal }
  const response = await fetch(`/api/${name}`, request).catch((cause) => {
    throw new Error('The server cannot be reached.', { cause })
  })
  if (response.ok) return response.json()

  isSignedOut ||= response.status === 401
  if (isSignedOut) throw new Denied('You are not signed in.')
  const message = await response.text() || 'The backend does not answer.'
  throw response.status === 403 ? new Denied(message, { code: 'NotShared' }) : new Error(message)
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
