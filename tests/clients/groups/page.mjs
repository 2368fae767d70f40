// Part of members.py: calls the guide's browser module as the user Ann, after the user Bob has
// stored five malicious entries.

import assert from 'node:assert/strict'

const [module, port, cookie, group, bob] = process.argv.slice(2)

// A browser resolves the backend's paths, and adds the session.
const send = fetch
globalThis.fetch = (path, request) => {
  const headers = { ...request.headers, cookie: `session=${cookie}` }
  return send(new URL(path, `http://127.0.0.1:${port}`), { ...request, headers })
}

const { call, openGroup } = await import(module)
const { user: ann } = await call('account')
const store = { bucket: process.env.K2V_BUCKET, endpoints: process.env.K2V_ENDPOINT }
const home = await openGroup(store, group, 2027)
const lists = home.follow()

async function until(isWanted) {
  for (;;) {
    const entry = (await lists.next()).value.find(isWanted)
    if (entry) return entry
  }
}

const { value: first } = await lists.next()
assert.deepEqual(
  first.map(({ author, cents }) => [author, cents]),
  [1, 0, 0, 0, 0].map((cents) => [bob, cents]),
)

const sortKey = await home.add('01-03', 'Bread', 450)
const added = await until(({ author }) => author === ann)
assert.deepEqual(added, { author: ann, sortKey, what: 'Bread', cents: 450, undone: false })

await home.setUndone(sortKey, true)
assert.deepEqual(await until(({ undone }) => undone), { ...added, undone: true })
await lists.return()

await assert.rejects(call('invite', { group, role: 'owner' }), { name: 'Denied' })
